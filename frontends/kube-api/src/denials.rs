//! Describes denied requests for the audit log, as the same action in another client would be.

use crate::call::{Call, Target};
use crate::error::ApiError;
use crate::reviews::required_action;
use http::{Method, StatusCode};
use rswarm_control::model::{AuditRecord, is_namespace_name, qualify};
use rswarm_control::rules::access::Action;
use rswarm_control::rules::audit;

const WORKLOADS: [&str; 7] =
    ["deployments", "statefulsets", "daemonsets", "jobs", "pods", "replicasets", "replicationcontrollers"];

/// The record of a failed request, if it was denied and has none yet.
pub(crate) fn record(call: &Call, error: &ApiError) -> Option<AuditRecord> {
    if error.status != StatusCode::FORBIDDEN || error.is_audited {
        return None;
    }
    let name = &call.target.name;
    let namespace = call.target.namespace.as_deref().filter(|namespace| is_namespace_name(namespace));
    let object = namespace
        .filter(|_| !name.is_empty())
        .map_or_else(|| name.clone(), |namespace| qualify(namespace, name));

    let record = audit::record(
        &call.caller.identity,
        action(&call.method, &call.target),
        namespace.unwrap_or_default(),
        &object,
    );
    Some(AuditRecord { denied: true, detail: error.message.clone(), ..record })
}

fn action(method: &Method, target: &Target) -> &'static str {
    let verb = match *method {
        Method::GET => "get",
        Method::POST => "create",
        Method::DELETE => "delete",
        _ => "update",
    };
    let is_workload = WORKLOADS.contains(&target.plural.as_str());
    match required_action(verb, &target.plural, &target.subresource) {
        Action::WriteStack if is_workload && verb == "update" => "service.update",
        Action::WriteStack if is_workload => Action::WriteService.word(),
        Action::WriteStack if target.plural == "cronjobs" => Action::WriteCronJob.word(),
        other => other.word(),
    }
}
