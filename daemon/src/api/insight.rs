//! Diagnostics: explains the state of services, tasks and nodes, and performs dry runs. The leader serves these
//! calls, because only it receives the nodes' heartbeats.

use super::control::{Control, rejected, request_id};
use rswarm_base::clock;
use rswarm_base::rpc::Reply;
use rswarm_control::admission::{find_any, find_cron_job};
use rswarm_control::reconcile::liveness::Heartbeats;
use rswarm_control::report::explain::{ObjectRef, explain_cron_job, explain_in_view, route_facts};
use rswarm_control::state::State;
use rswarm_control::time::Timestamp;
use rswarm_proto::v1 as pb;
use std::sync::Arc;
use tonic::{Request, Response, Status};

/// The inputs to the leader's decisions at one point in time.
pub(super) struct DecisionInputs {
    /// The state of all namespaces, which share the nodes.
    pub(super) state: Arc<State>,
    pub(super) heartbeats: Heartbeats,
    pub(super) now: Timestamp,
}

impl Control {
    pub(super) async fn decision_inputs(&self) -> Result<DecisionInputs, Status> {
        let state = self.cluster()?.unrestricted().read_linearizable().await?;
        let leadership = self.manager()?.leadership();
        let leadership = leadership
            .ok_or_else(|| Status::unavailable("this manager is no longer the leader; try again"))?;
        let now = clock::cluster_time_after(state.cluster_time());
        Ok(DecisionInputs { state, heartbeats: leadership.heartbeats.heartbeats(), now })
    }
}

#[tonic::async_trait]
impl pb::insight_server::Insight for Control {
    async fn why(&self, request: Request<pb::WhyRequest>) -> Reply<pb::Explanation> {
        let pb::WhyRequest { of, r#type } = request.into_inner();
        let DecisionInputs { state, heartbeats, now } = self.decision_inputs().await?;
        let view = rswarm_control::rules::access::view(&state, self.caller());
        let failed = |error| Status::internal(format!("cannot compute the explanation: {error}"));
        let removed = || Status::not_found(format!("`{of}` has just been removed"));
        if r#type == "cron" || r#type.is_empty() && view.cron_job(&of).is_some() {
            let job = find_cron_job(&view, &of).map_err(rejected)?;
            let response = rswarm_base::background::DIAGNOSTICS
                .run(move || explain_cron_job(&state, &view, &heartbeats, now, &job.name))
                .await;
            let response = response.map_err(failed)?.ok_or_else(removed)?;
            return Ok(Response::new(pb::Explanation { r#type: "cron".into(), ..response.into() }));
        }
        if r#type == "sync"
            || r#type.is_empty() && view.sync(&of).is_some() && find_any(&view, &of, "").is_err()
        {
            let sync = rswarm_control::admission::find_sync(&view, &of).map_err(rejected)?;
            let explanation = rswarm_control::report::explain::explain_sync(&view, &sync, now);
            return Ok(Response::new(pb::Explanation { r#type: "sync".into(), ..explanation.into() }));
        }
        let object = find_any(&view, &of, &r#type).map_err(rejected)?;
        let mut canary_facts = Vec::new();
        if let ObjectRef::Service(id) = object
            && let Some(service) = state.service(id)
        {
            canary_facts = self.manager()?.cluster().load().inspect(|reports, _| {
                rswarm_control::reconcile::canary::describe(&state, reports, service, now)
            });
        }
        // Use a blocking thread, because in a large cluster the explanation takes milliseconds and would delay other
        // calls.
        let response = rswarm_base::background::DIAGNOSTICS
            .run(move || {
                let mut explanation = explain_in_view(&state, &view, &heartbeats, now, object)?;
                if let ObjectRef::Service(service) = object {
                    let (certificates, _) = rswarm_base::host_certificates::load_all(&state);
                    explanation.facts.extend(route_facts(&state, &certificates, clock::now(), service));
                }
                Some(explanation)
            })
            .await;
        let response = response.map_err(failed)?;
        let mut response = response.ok_or_else(removed)?;
        if let ObjectRef::Service(id) = object {
            let load = self.manager()?.cluster().load().inspect(|_, autoscaler| autoscaler.describe(id));
            response.facts.extend(load.map(|load| ("Load", load)));
        }
        response.facts.extend(canary_facts);
        let kind = match object {
            ObjectRef::Task(_) => "task",
            ObjectRef::Service(_) => "service",
            ObjectRef::Node(_) => "node",
        };
        Ok(Response::new(pb::Explanation { r#type: kind.into(), ..response.into() }))
    }

    async fn dry_run(&self, request: Request<pb::PlannedRequest>) -> Reply<pb::DryRunResult> {
        let origin_node = self.origin_node(&request);
        self.plan(&origin_node, request.into_inner()).await.map(Response::new)
    }

    async fn apply_plan(&self, request: Request<pb::ApplyPlanRequest>) -> Reply<pb::ApplyPlanResponse> {
        self.execute_plan(request_id(&request)?, &request.get_ref().plan).await.map(Response::new)
    }

    async fn doctor(&self, request: Request<pb::DoctorRequest>) -> Reply<pb::DoctorReport> {
        self.diagnose_network(request.into_inner().throughput).await.map(Response::new)
    }

    async fn usage(&self, request: Request<pb::UsageRequest>) -> Reply<pb::UsageReport> {
        self.collect_usage(request.into_inner()).await.map(Response::new)
    }

    async fn get_stack_source(
        &self,
        request: Request<pb::StackSourceRequest>,
    ) -> Reply<pb::StackSourceResponse> {
        let owner = rswarm_control::model::QualifiedName::normalize(&request.get_ref().owner);
        self.authorize_object(rswarm_control::rules::access::Action::WriteStack, owner)?;
        let state = self.read_linearizable().await?;
        let last = state.releases_of(owner).pop().map(|release| {
            let pb::DeclaredSet { source, compose, .. } = (&release.set).into();
            pb::StackSourceResponse { release: release.number, source, compose }
        });
        Ok(Response::new(last.unwrap_or_default()))
    }

    async fn look_up_image(&self, request: Request<pb::LookUpRequest>) -> Reply<pb::LookUpResponse> {
        let origin_node = self.origin_node(&request);
        self.resolve_image(&origin_node, &request.into_inner().name).await.map(Response::new)
    }
}
