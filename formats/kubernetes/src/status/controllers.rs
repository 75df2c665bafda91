//! The status of Deployments, StatefulSets, DaemonSets and Jobs, in the terms that kubectl and Helm wait for.

use super::meta::{self, condition};
use super::workload::{Workload, revision_name, template_hash_of};
use crate::json::Json;
use crate::object::Object;
use crate::stored::REVISION_ANNOTATION;
use crate::translate::labels;
use rswarm_control::reconcile::convergence;
use serde_json::{Value, json};

pub(super) fn with_status(workload: &Workload<'_>) -> Object {
    let mut object = workload.object.clone();
    let name = workload.object.name();
    if object.kind() == "Job" {
        if object.0["spec"]["selector"].is_null() {
            meta::set(&mut object, "spec.selector.matchLabels", labels::JOB_NAME, name);
        }
        meta::set_section(&mut object, "status", super::job::status(workload));
        return object;
    }
    let desired = workload.desired_count();
    let pods = workload.count(|_| true);
    let ready = workload.count(|it| workload.is_ready(it));
    let updated = workload.count(|it| workload.is_updated(it));
    let unavailable = Some(desired.saturating_sub(ready)).filter(|count| *count > 0);
    let mut status = match workload.object.kind() {
        "DaemonSet" => json!({
            "desiredNumberScheduled": desired,
            "currentNumberScheduled": pods.min(desired),
            "updatedNumberScheduled": updated,
            "numberMisscheduled": 0,
            "numberReady": ready.min(desired),
            // Subtract surge pods, so that an old pod on the same node does not make its replacement count as
            // available.
            "numberAvailable": ready.saturating_sub(pods.saturating_sub(desired)),
            "numberUnavailable": unavailable,
        }),
        "StatefulSet" => {
            let latest = workload.revisions.last().map_or("", |it| it.hash.as_str());
            let mut hashes =
                workload.tasks.iter().map(|task| template_hash_of(&task.spec).unwrap_or_default());
            let current = hashes.find(|hash| *hash != latest).unwrap_or(latest);
            // Clients treat equal revisions as a finished rollout. A ConfigMap change replaces pods without changing
            // the template, so add a suffix to keep the revisions different.
            let suffix = if current == latest && updated < pods { "-outdated" } else { "" };
            json!({
                "updatedReplicas": updated,
                "currentReplicas": if updated < pods { pods - updated } else { pods },
                "currentRevision": revision_name(name, current) + suffix,
                "updateRevision": revision_name(name, latest),
            })
        }
        "Deployment" => {
            let number = workload.revisions.last().map(|it| it.number.to_string());
            meta::set(&mut object, "metadata.annotations", REVISION_ANNOTATION, number);
            let conditions = deployment_conditions(workload, ready, [pods, ready, updated] == [desired; 3]);
            json!({"updatedReplicas": updated, "unavailableReplicas": unavailable, "conditions": conditions})
        }
        _ => json!({"fullyLabeledReplicas": pods}),
    };
    status["observedGeneration"] = object.0["metadata"]["generation"].clone();
    if object.kind() != "Deployment" && workload.is_reverted() {
        // Only a Deployment can report a failure. The clients of other kinds wait until they time out.
        status["observedGeneration"] =
            status["observedGeneration"].as_u64().map(|generation| generation.saturating_sub(1)).into();
    }
    if object.kind() != "DaemonSet" {
        meta::set(&mut object, "spec", "replicas", desired);
        for (key, count) in [("replicas", pods), ("readyReplicas", ready), ("availableReplicas", ready)] {
            status[key] = count.into();
        }
    }
    meta::set_section(&mut object, "status", status);
    object
}

fn deployment_conditions(workload: &Workload<'_>, ready: usize, is_complete: bool) -> Value {
    let state = workload.state;
    let desired = workload.desired_count();
    let since = workload.service.map_or(workload.created_at(), |it| it.spec_since);
    let tolerance = workload.object.at("spec.strategy.rollingUpdate.maxUnavailable");
    let tolerated =
        crate::quantity::number_or_percentage(&tolerance, desired as u32, false).unwrap_or(0) as usize;
    let is_available = ready + tolerated >= desired && (ready > 0 || desired == 0);
    let failure = workload.service.and_then(|service| match &service.update_status {
        Some(status) => (status.state.is_paused() || workload.is_reverted()).then(|| status.message.clone()),
        None if ready > 0 => None,
        None => convergence::deadline_exceeded_message(state, service.id, state.cluster_time()),
    });
    let progressing = match failure {
        _ if workload.object.at("spec.paused").is_true() => {
            let mut paused =
                condition("Progressing", true, "DeploymentPaused", "Deployment is paused", since);
            paused["status"] = "Unknown".into();
            paused
        }
        _ if is_complete && !workload.is_reverted() => {
            condition("Progressing", true, "NewReplicaSetAvailable", "", since)
        }
        // Report every failure as `ProgressDeadlineExceeded`, the only reason that makes clients stop waiting.
        Some(message) => condition("Progressing", false, "ProgressDeadlineExceeded", &message, since),
        None => condition("Progressing", true, "ReplicaSetUpdated", "", since),
    };
    let reason = if is_available { "MinimumReplicasAvailable" } else { "MinimumReplicasUnavailable" };
    let blocked =
        workload.blocked_reason().map(|why| condition("ReplicaFailure", true, "FailedCreate", why, since));
    json!([condition("Available", is_available, reason, "", since), progressing, blocked])
}
