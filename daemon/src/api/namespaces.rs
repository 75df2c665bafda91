//! Handles requests about namespaces, their usage, and the cluster's admission policies.

use super::control::{Control, rejected, request_id};
use super::fan_out;
use rswarm_agent::add_usage;
use rswarm_base::rpc::Reply;
use rswarm_control::admission::Request as AdmissionRequest;
use rswarm_control::model::{
    ALL_NAMESPACES, AdmissionPolicy, DEFAULT_NAMESPACE, Namespace, NodeStatus, QuotaResource, Settings,
};
use rswarm_control::reconcile::namespaces::{NamespaceAction, demand, find_namespace};
use rswarm_control::report::problems::rule_warnings;
use rswarm_control::state::State;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::change_namespace_request::Action;
use std::collections::BTreeSet;
use tonic::{Request, Response, Status};

/// The longest usage period that can be queried, which is how long nodes keep their samples.
const PERIOD_SECONDS_MAX: u32 = 24 * 3600;
/// A gap in a node's usage samples is reported only if it is longer than this, which is one sampling interval.
const GAP_SECONDS_MIN: u64 = 10;

#[tonic::async_trait]
impl pb::namespaces_server::Namespaces for Control {
    async fn list_namespaces(
        &self,
        request: Request<pb::ListNamespacesRequest>,
    ) -> Reply<pb::ListNamespacesResponse> {
        let view = self.read_state(&request).await?;
        let mut names: BTreeSet<&str> = request.get_ref().namespaces.iter().map(String::as_str).collect();
        for name in &names {
            self.caller()
                .require(rswarm_control::rules::access::Action::ReadObjects, name)
                .map_err(rejected)?;
        }
        // Ignore the call's namespace scope, because the list shows all namespaces that the caller can select.
        let state = self.cluster()?.unrestricted().state();
        if names.is_empty() {
            names.extend(state.namespaces().map(|it| it.name.as_str()).chain([DEFAULT_NAMESPACE]));
            names.retain(|name| self.caller().role_in(name).is_some());
        }
        let response = pb::ListNamespacesResponse {
            namespaces: names.into_iter().map(|name| status(&state, name)).collect::<Result<_, _>>()?,
            cluster_policy: state.cluster().map(|it| (&it.settings.policy).into()),
            cluster_version: state.cluster().map_or(0, |it| it.meta.version),
        };
        view.respond(response)
    }

    async fn change_namespace(
        &self,
        request: Request<pb::ChangeNamespaceRequest>,
    ) -> Reply<pb::ChangeNamespaceResponse> {
        let id = request_id(&request)?;
        let parse = |wire: pb::Namespace| Namespace::try_from(wire).map(Box::new).map_err(invalid);
        let (name, action) = match request.into_inner().action.ok_or_else(|| invalid("action: is missing"))? {
            Action::Create(wire) => (wire.name.clone(), NamespaceAction::Create(parse(wire)?)),
            Action::Update(wire) => (wire.name.clone(), NamespaceAction::Update(parse(wire)?)),
            Action::Remove(name) => (name, NamespaceAction::Remove),
        };
        self.admit(id, AdmissionRequest::ChangeNamespace { name: name.clone(), action }).await?;
        let warnings = rule_warnings(&self.cluster()?.unrestricted().state(), Some(&name));
        Ok(Response::new(pb::ChangeNamespaceResponse { warnings }))
    }

    async fn set_cluster_policy(
        &self,
        request: Request<pb::SetClusterPolicyRequest>,
    ) -> Reply<pb::ChangeNamespaceResponse> {
        let id = request_id(&request)?;
        let pb::SetClusterPolicyRequest { policy, cluster_version } = request.into_inner();
        let policy = AdmissionPolicy::try_from(policy.unwrap_or_default()).map_err(invalid)?;
        let state = self.cluster()?.unrestricted().read_linearizable().await?;
        let settings =
            Settings { policy, ..state.cluster().map(|it| it.settings.clone()).unwrap_or_default() };
        self.admit(id, AdmissionRequest::UpdateSettings { version: Some(cluster_version), settings }).await?;
        let warnings = rule_warnings(&self.cluster()?.unrestricted().state(), None);
        Ok(Response::new(pb::ChangeNamespaceResponse { warnings }))
    }

    async fn get_namespace_usage(
        &self,
        request: Request<pb::NamespaceUsageRequest>,
    ) -> Reply<pb::NamespaceUsageResponse> {
        let seconds = request.get_ref().period_seconds.max(1);
        if seconds > PERIOD_SECONDS_MAX {
            return Err(invalid(
                "nodes keep usage for 24h; for longer periods, use the rswarm_namespace_* metrics",
            ));
        }
        let view = self.read_state(&request).await?;
        let nodes = view.state.nodes().filter(|it| it.status != NodeStatus::Left).cloned();
        let (down, nodes): (Vec<_>, Vec<_>) = nodes.partition(|it| it.status == NodeStatus::Down);
        let gaps = down.iter().map(|it| format!("node {}: it is down", it.hostname)).collect();
        let mut response = pb::NamespaceUsageResponse { gaps, ..Default::default() };
        let query = pb::UseRequest { namespace_seconds: seconds, files: true, ..Default::default() };
        let reports =
            fan_out::call_each(&self.dialer()?, nodes, |mut agent| async move { agent.r#use(query).await })
                .await;
        let responding: Vec<_> = reports.iter().filter(|it| it.1.is_ok()).map(|it| it.0.clone()).collect();
        for (node, report) in reports {
            if let Err(gap) = report.and_then(|report| add_report(&mut response, report, seconds)) {
                response.gaps.push(format!("node {}: {gap}", node.hostname));
            }
        }
        response.namespaces.retain(|name, _| self.caller().role_in(name).is_some());
        response.volume_bytes.retain(|name, _| self.caller().role_in(name).is_some());
        if self.caller().role_in(ALL_NAMESPACES).is_some() {
            return view.respond(response);
        }
        // Limit the period to each namespace's age: nodes key samples by name, so older ones belong to a deleted
        // namespace with the same name.
        let now = rswarm_base::clock::cluster_time_after(view.state.cluster_time());
        for namespace in view.state.namespaces() {
            let name = &namespace.name;
            let age = now.since(namespace.created_at).as_secs();
            let window_seconds = u32::try_from(age.saturating_sub(GAP_SECONDS_MIN)).unwrap_or(u32::MAX);
            if window_seconds >= seconds || response.namespaces.remove(name).is_none() || window_seconds == 0
            {
                continue;
            }
            let query = pb::UseRequest { namespace_seconds: window_seconds, ..Default::default() };
            let reports = fan_out::call_each(&self.dialer()?, responding.clone(), |mut agent| async move {
                agent.r#use(query).await
            })
            .await;
            for (node, report) in reports {
                match report.map(|it| it.namespaces.unwrap_or_default().namespaces) {
                    Ok(used) => add_usage(&mut response.namespaces, used.get_key_value(name), 1.0),
                    Err(gap) => response.gaps.push(format!("node {}: {gap}", node.hostname)),
                }
            }
        }
        view.respond(response)
    }
}

fn status(state: &State, name: &str) -> Result<pb::NamespaceStatus, Status> {
    let namespace = find_namespace(state, name).map_err(rejected)?;
    let used = demand(state, name);
    let resources = QuotaResource::ALL.iter().filter(|it| **it != QuotaResource::VolumeBytes);
    let used = resources.map(|it| (it.to_string(), used[*it])).collect();
    Ok(pb::NamespaceStatus { namespace: Some((&*namespace).into()), used })
}

/// Adds a node's usage report to `sum`. Returns an error that describes any missing measurements.
fn add_report(sum: &mut pb::NamespaceUsageResponse, report: pb::NodeUse, seconds: u32) -> Result<(), String> {
    let period = report.namespaces.ok_or("its rswarm version does not measure usage by namespace")?;
    add_usage(&mut sum.namespaces, &period.namespaces, 1.0);
    for (name, bytes) in report.volumes.iter().flat_map(|it| &it.bytes) {
        let total = sum.volume_bytes.entry(name.clone()).or_default();
        *total = total.saturating_add(*bytes);
    }
    match u64::from(seconds).saturating_sub(period.sampled_ms / 1000) {
        _ if period.sampled_ms == 0 => Err("no usage samples are available yet".into()),
        missing if missing > GAP_SECONDS_MIN => {
            Err(format!("its usage history has no samples for {missing} of {seconds} seconds"))
        }
        _ if report.volumes.is_none() => Err("volume sizes are still being measured".into()),
        _ => Ok(()),
    }
}

fn invalid(error: impl ToString) -> Status {
    Status::invalid_argument(error.to_string())
}
