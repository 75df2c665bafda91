//! The names and labels that link services and tasks to their workloads.

use crate::object::Field;
use rswarm_control::model::{Manifest, TaskSpec};
use rswarm_control::state::State;
use serde_json::Value;
use sha2::{Digest, Sha256};

pub use rswarm_control::model::TEMPLATE_HASH_LABEL;

pub(crate) const PLACEHOLDER_LABEL: &str = Manifest::PLACEHOLDER_LABEL;

/// The name of the rswarm service that runs a workload. It equals the workload's name unless that has dots or more than
/// 63 characters.
pub fn service_name(workload: &str) -> String {
    if workload.len() <= 63 && !workload.contains('.') {
        return workload.to_owned();
    }
    let prefix: String = workload.replace('.', "-").chars().take(40).collect();
    format!("{prefix}-{}", short_hash(workload))
}

/// Hashes a pod template. A standalone Pod's metadata is excluded, so labeling a Pod does not restart it.
pub fn template_hash(template: &Value) -> String {
    let metadata = if template["kind"].is_null() { &template["metadata"] } else { &Value::Null };
    short_hash(&format!("{}{}{}", metadata["labels"], metadata["annotations"], template["spec"]))
}

/// The hash that a template's tasks carry. A native change that replaces no task alters a template, but not its hash,
/// so the stored one takes precedence.
pub(crate) fn revision_hash(state: &State, template: &Field<'_>) -> String {
    let object = template.object;
    let manifest = state.manifest(object.namespace(), object.kind(), object.name());
    let revisions = manifest.map_or(&[][..], |manifest| &manifest.revisions);

    let mut hash = template_hash(template);
    let is_same = |json: &str| json.parse().is_ok_and(|stored| template_hash(&stored) == hash);
    if let Some(revision) = revisions.iter().rfind(|revision| is_same(&revision.json)) {
        return revision.hash.clone();
    }
    while revisions.iter().any(|revision| revision.hash == hash) {
        hash = short_hash(&hash);
    }
    hash
}

/// The hash of the pod template that `spec` was translated from; `None` if it did not come from Kubernetes.
pub(crate) fn template_hash_of(spec: &TaskSpec) -> Option<&str> {
    spec.containers.first()?.labels.get(TEMPLATE_HASH_LABEL).map(String::as_str)
}

fn short_hash(text: &str) -> String {
    Sha256::digest(text).iter().take(5).map(|byte| format!("{byte:02x}")).collect()
}
