//! A workload's pod templates as ReplicaSets and ControllerRevisions, which `kubectl rollout` and Helm read.

use super::meta::{self, non_empty};
use super::workload::{Revision, Workload, revision_name};
use crate::object::Object;
use crate::stored::{CHANGE_CAUSE, LAST_APPLIED, REVISION_ANNOTATION};
use serde_json::json;

pub(super) fn replica_sets(workload: &Workload<'_>) -> Vec<Object> {
    let replica_set = |(age, revision): (usize, &Revision<'_>)| {
        let mut object = revision_object(workload, "ReplicaSet", revision);
        let pods = workload.count(|task| revision.matches_task(task));
        let ready = workload.count(|task| revision.matches_task(task) && workload.is_ready(task));
        // Report the latest ReplicaSet as unobserved until all its pods are updated. Otherwise Helm would not wait for
        // a rollout caused by a ConfigMap change, which keeps the same template.
        let is_observed =
            age > 0 || (workload.count(|task| workload.is_updated(task)) == pods && !workload.is_reverted());
        let replicas = if age == 0 { workload.desired_count() } else { pods };
        let spec = json!({"replicas": replicas, "selector": workload.object.0["spec"]["selector"], "template": revision.template});
        meta::set_section(&mut object, "spec", spec);
        for path in ["metadata.labels", "spec.selector.matchLabels", "spec.template.metadata.labels"] {
            meta::set(&mut object, path, "pod-template-hash", non_empty(&revision.hash));
        }
        // `kubectl rollout undo` replaces the Deployment's annotations with these.
        for (name, value) in workload.object.at("metadata.annotations").map() {
            if ![LAST_APPLIED, CHANGE_CAUSE].contains(&name) {
                meta::set(&mut object, "metadata.annotations", name, value.text());
            }
        }
        meta::set(&mut object, "metadata.annotations", REVISION_ANNOTATION, revision.number.to_string());
        meta::set(&mut object, "metadata", "generation", 1);
        let status = json!({
            "observedGeneration": u8::from(is_observed),
            "replicas": pods,
            "fullyLabeledReplicas": pods,
            "readyReplicas": ready,
            "availableReplicas": ready,
        });
        meta::set_section(&mut object, "status", status);
        object
    };
    workload.revisions.iter().rev().enumerate().map(replica_set).collect()
}

pub(super) fn controller_revisions(workload: &Workload<'_>) -> Vec<Object> {
    let controller_revision = |revision: &Revision<'_>| {
        let mut object = revision_object(workload, "ControllerRevision", revision);
        meta::set_section(&mut object, "revision", revision.number.into());
        meta::set_section(&mut object, "data", json!({"spec": {"template": revision.template}}));
        meta::set(&mut object, "data.spec.template", "$patch", "replace");
        object
    };
    workload.revisions.iter().rev().map(controller_revision).collect()
}

fn revision_object(workload: &Workload<'_>, kind: &str, revision: &Revision<'_>) -> Object {
    let mut object =
        workload.child(kind, &revision_name(workload.object.name(), &revision.hash), revision.created_at);
    meta::set(&mut object, "metadata", "labels", revision.template["metadata"]["labels"].clone());
    meta::set(&mut object, "metadata.annotations", CHANGE_CAUSE, non_empty(revision.change_cause));
    meta::set_controller(&mut object, &workload.object);
    object
}
