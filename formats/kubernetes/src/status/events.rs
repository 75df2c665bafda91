//! Events, derived from the histories of tasks and from the warnings of stored objects.

use super::meta::{self, Scope, time};
use super::workload::{self, Workload};
use super::{cluster, pods};
use crate::object::Object;
use rswarm_control::Timestamp;
use rswarm_control::model::{Desired, Observed, Step, Task, TaskReason};
use rswarm_control::state::State;
use serde_json::json;

/// The event reasons of type `Normal`. All others are of type `Warning`.
const NORMAL_REASONS: [&str; 6] = ["Scheduled", "Started", "Killing", "Completed", "Rollout", "Scaled"];

pub(super) fn list(state: &State, scope: Scope<'_>) -> Vec<Object> {
    let mut events = Vec::new();
    for manifest in scope.manifests(state).filter(|it| !it.blocked.is_empty() || !it.warnings.is_empty()) {
        let object = meta::stored(state, manifest);
        let at =
            (manifest.revisions.last().map_or(manifest.created_at, |it| it.created_at), manifest.version);
        events.extend(meta::non_empty(&manifest.blocked).map(|why| event(&object, "FailedCreate", why, at)));
        events.extend(manifest.warnings.iter().map(|warning| event(&object, "Unsupported", warning, at)));
    }
    for workload in Workload::list(state, workload::KINDS, scope) {
        let Some(service) = workload.service else { continue };
        if let Some(status) = &service.update_status {
            let reason =
                if status.state.is_paused() || status.automatic { "RolloutFailed" } else { "Rollout" };
            let at = (status.completed_at.unwrap_or(status.since), service.meta.version);
            events.push(event(&workload.object, reason, &status.message, at));
        }
        if let Some(decision) = service.last_scale_decision() {
            let message = format!("from {} to {}: {}", decision.from, decision.to, decision.reason);
            events.push(event(&workload.object, "Scaled", &message, (decision.at, service.meta.version)));
        }
        for task in &workload.tasks {
            add_task_events(state, task, &pods::pod_stub(&workload, task), &mut events);
        }
    }
    events
}

fn add_task_events(state: &State, task: &Task, pod: &Object, events: &mut Vec<Object>) {
    for step in &task.history {
        let (reason, message) = match step.to {
            Step::Observed(Observed::Assigned) => {
                let node =
                    task.node.and_then(|node| state.node(node)).map(|node| cluster::node_name(state, node));
                ("Scheduled", format!("assigned to {}", node.as_deref().unwrap_or("a node that was removed")))
            }
            Step::Observed(Observed::Running) => ("Started", "the containers are running".into()),
            Step::Observed(Observed::Completed) => ("Completed", "exited with code 0".into()),
            Step::Observed(Observed::Failed | Observed::Rejected | Observed::Orphaned) => {
                ("Failed", task.status_text())
            }
            Step::Desired(Desired::Shutdown | Desired::Remove) if task.is_live() => {
                ("Killing", step.why.to_string())
            }
            Step::Observed(_) | Step::Desired(_) => continue,
        };
        events.push(event(pod, reason, &message, (step.at, step.index)));
    }
    let latest = (task.meta.updated_at, task.meta.version);
    events.extend(meta::non_empty(&task.note).map(|note| event(pod, "FailedScheduling", note, latest)));
    events.extend(task.describe_restarts().map(|text| event(pod, "BackOff", &text, latest)));
    if task.is_live() && task.reason().is_some_and(|it| TaskReason::PROBE_FAILURES.contains(&it)) {
        events.push(event(pod, "Unhealthy", &task.status_text(), latest));
    }
}

fn event(involved_object: &Object, reason: &str, message: &str, (at, index): (Timestamp, u64)) -> Object {
    let identity = meta::uid(&format!("{} {reason} {message}", involved_object.0["metadata"]["uid"]));
    // The name includes the Raft log index, so that an object's events sort chronologically.
    let name = format!("{}.{index:010x}{identity:.8}", involved_object.name());
    let namespace =
        meta::non_empty(involved_object.namespace()).unwrap_or(rswarm_control::model::DEFAULT_NAMESPACE);
    let mut event = meta::derived_object("Event", (namespace, &name), &identity, at, index);
    for (key, value) in [
        ("involvedObject", meta::reference(involved_object)),
        ("type", if NORMAL_REASONS.contains(&reason) { "Normal" } else { "Warning" }.into()),
        ("reason", reason.into()),
        ("message", message.into()),
        ("source", json!({"component": "rswarm"})),
        ("count", 1.into()),
        ("firstTimestamp", time(at).into()),
        ("lastTimestamp", time(at).into()),
    ] {
        meta::set_section(&mut event, key, value);
    }
    event
}
