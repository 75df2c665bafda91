//! Dry runs of requests, and saved plans, which are applied only if their outcome has not changed.

use super::control::{Control, is_already_applied, rejected};
use super::file_objects;
use super::requests::{Committed, Purpose, wire};
use super::set::{self, declared_set};
use prost::Message;
use rswarm_base::clock;
use rswarm_control::PayloadId;
use rswarm_control::admission::{Request as AdmissionRequest, RequestResult, authorize, find_file_object};
use rswarm_control::report::dry_run::{DiffDepth, DryRunOutcome};
use rswarm_control::rules::access::View;
use rswarm_control::state::{RequestId, State, UNREFERENCED_PAYLOAD_TTL};
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::planned_request::What;
use tonic::Status;

/// The format version of plan files.
const PLAN_FORMAT: u32 = 1;

impl Control {
    pub(super) async fn plan(
        &self,
        origin_node: &str,
        request: pb::PlannedRequest,
    ) -> Result<pb::DryRunResult, Status> {
        let depth = if request.preview { DiffDepth::Preview } else { DiffDepth::Complete };
        let mut message = wire::planned_message(request)?;
        let view = self.read_linearizable().await?;
        let prepared =
            self.prepare(Purpose::DryRun, origin_node, &view, wire::parse(message.clone())?).await?;
        let state = self.unrestricted_state()?;
        let (outcome, warnings) = self.simulate_with_warnings(&prepared, depth).await?;
        let response = match depth {
            DiffDepth::Preview => pb::DryRunResult { index: state.applied_index(), ..(&outcome).into() },
            DiffDepth::Complete => {
                wire::copy_resolved(&prepared.request, &mut message);
                dry_run_response(&self.view_of(&state)?, message, &outcome)
            }
        };
        Ok(pb::DryRunResult { warnings: [prepared.resolved.warnings, warnings].concat(), ..response })
    }

    pub(super) async fn execute_plan(
        &self,
        request_id: Option<RequestId>,
        plan: &[u8],
    ) -> Result<pb::ApplyPlanResponse, Status> {
        let plan = pb::Plan::decode(plan).map_err(|_| Status::invalid_argument("not a valid plan file"))?;
        if plan.format != PLAN_FORMAT {
            let message = format!(
                "the plan has format {}, but this version only supports format {PLAN_FORMAT}",
                plan.format
            );
            return Err(Status::invalid_argument(message));
        }
        let cluster = cluster_id(&*self.cluster()?.unrestricted().read_linearizable().await?);
        if plan.cluster != cluster {
            let message =
                format!("the plan was created for cluster {}, but this is cluster {cluster}", plan.cluster);
            return Err(Status::failed_precondition(message));
        }
        let missing = || Status::invalid_argument("the plan is empty");
        let planned = DryRunOutcome::try_from(plan.outcome.ok_or_else(missing)?)
            .map_err(|error| Status::invalid_argument(format!("outcome.{error}")))?;
        let message = wire::planned_message(plan.request.ok_or_else(missing)?)?;
        if let What::WriteObjects(request) = &message {
            return self.apply_planned_objects(request_id, request, &planned).await;
        }
        let request = wire::parse(message)?.request;
        let state = self.unrestricted_state()?;
        authorize(&state, self.caller(), &request).map_err(rejected)?;
        if !is_already_applied(&state, request_id) {
            check_payloads(&self.cluster()?.state(), &request)?;
        }
        let prepared = self.prepare_resolved(Purpose::Commit(request_id), request).await?;
        self.check_plan(&prepared, &planned).await?;

        // The plan may be for a namespace other than the selected one.
        let unscoped = self.without_scope();
        let before = unscoped.cluster()?.state();
        let set = declared_set(&prepared.request, &before);
        let Committed { result, entry, .. } = self.commit(&prepared).await?;
        let full_state = self.unrestricted_state()?;
        let state = unscoped.view_of(&full_state)?;
        let mut response = pb::ApplyPlanResponse::default();
        match result {
            RequestResult::Service(id) => {
                if let Some(service) = state.service(id) {
                    response.name.clone_from(&service.spec.name);
                    response.service = Some(pb::UpdateServiceResponse {
                        id: id.to_string(),
                        changed: true,
                        warnings: Vec::new(),
                        version: entry.version(service),
                        revision: service.revision,
                        images: Vec::new(),
                    });
                }
            }
            RequestResult::Node(id) => {
                response.name = state.node(id).map(|node| node.hostname.clone()).unwrap_or_default()
            }
            RequestResult::Done => match set {
                Some(set) => {
                    response.set = Some(set::apply_set_response(&before, &state, &full_state, entry, &set));
                    response.name = set.owner;
                }
                None => "cluster".clone_into(&mut response.name),
            },
            RequestResult::FileObject(id) => {
                response.name =
                    state.file_object(id).map(|file_object| file_object.name.clone()).unwrap_or_default();
                response.file_object = Some(file_objects::update_file_object_response(&before, &state, id));
            }
            RequestResult::Network(_) | RequestResult::Payload(_) | RequestResult::Session { .. } => {}
        }
        Ok(response)
    }
}

/// The response to a dry run, with a plan that the client can save.
pub(super) fn dry_run_response(state: &View, message: What, outcome: &DryRunOutcome) -> pb::DryRunResult {
    let index = state.applied_index();
    let plan = pb::Plan {
        format: PLAN_FORMAT,
        cluster: cluster_id(state),
        index,
        at_ms: clock::cluster_time_after(state.cluster_time()).0,
        request: Some(pb::PlannedRequest { what: Some(message), preview: false }),
        outcome: Some(outcome.into()),
    };
    let encoded = plan.encode_to_vec();
    pb::DryRunResult { index, plan: encoded.into(), ..plan.outcome.unwrap_or_default() }
}

fn cluster_id(state: &State) -> String {
    state.cluster().map(|cluster| cluster.id.to_string()).unwrap_or_default()
}

/// Checks that the payloads of planned secrets and configs still exist: a plan only references them.
fn check_payloads(state: &View, operation: &AdmissionRequest) -> Result<(), Status> {
    match referenced_payloads(operation, state)
        .into_iter()
        .find(|(_, payload)| state.payload(*payload).is_none())
    {
        None => Ok(()),
        Some((object, _)) => Err(Status::failed_precondition(format!(
            "the plan is out of date: the data of {object} has expired, because the cluster keeps it for only {} \
            minutes unless the plan is applied\nhelp: create a new plan, and apply it sooner",
            UNREFERENCED_PAYLOAD_TTL.as_secs() / 60
        ))),
    }
}

/// The payloads that a request references, with the objects that they belong to.
fn referenced_payloads(operation: &AdmissionRequest, state: &State) -> Vec<(String, PayloadId)> {
    match operation.inner() {
        AdmissionRequest::UpdateFileObject { kind, file_object, payload, .. } => {
            let existing = find_file_object(state, *kind, file_object);
            let name = existing.map_or_else(|_| file_object.clone(), |existing| existing.name.clone());
            payload.iter().map(|payload| (format!("{kind} {name}"), *payload)).collect()
        }
        _ => {
            let file_objects = declared_set(operation, state).into_iter().flat_map(|set| set.file_objects);
            file_objects
                .map(|file_object| {
                    (format!("{} {}", file_object.kind, file_object.name), file_object.payload)
                })
                .collect()
        }
    }
}
