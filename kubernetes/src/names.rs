//! The names and labels that link services and tasks to their workloads.

use serde_json::Value;
use sha2::{Digest, Sha256};

pub use rswarm_control::model::TEMPLATE_HASH_LABEL;

/// Marks a placeholder: an rswarm service without tasks that only holds a Kubernetes Service's name, or routes that
/// have no backend.
pub(crate) const PLACEHOLDER_LABEL: &str = "rswarm.kubernetes.service";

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

fn short_hash(text: &str) -> String {
    Sha256::digest(text).iter().take(5).map(|byte| format!("{byte:02x}")).collect()
}
