//! Makes clients wait for a rollout that a changed ConfigMap or Secret is about to start.

use super::meta;
use crate::json::Json;
use crate::object::Object;
use rswarm_control::model::Manifest;
use rswarm_control::state::State;
use serde_json::Value;

/// Lowers `observedGeneration` for workloads that use a ConfigMap or Secret whose change is deferred, so that kubectl
/// and Helm keep waiting.
pub(super) fn mark_deferred_as_unobserved(state: &State, workloads: &mut [Object]) {
    for source in state.manifests().filter(|it| it.deferred_at.is_some()) {
        for workload in workloads.iter_mut().filter(|it| it.namespace() == source.namespace) {
            if refers_to(&workload.at("spec.template.spec"), source) {
                let previous = workload.at("metadata.generation").as_u64().map(|it| it.saturating_sub(1));
                meta::set(workload, "status", "observedGeneration", previous);
                meta::raise_version(workload, source.version);
            }
        }
    }
}

fn refers_to(value: &Value, source: &Manifest) -> bool {
    // The fields are `secret`, `secretRef` and `secretKeyRef`, and likewise for ConfigMaps.
    let prefix = if source.kind == "Secret" { "secret" } else { "configMap" };
    let names = |it: &Value| it["name"] == *source.name || it["secretName"] == *source.name;
    value.items().iter().any(|it| refers_to(it, source))
        || value.entries().any(|(key, it)| key.starts_with(prefix) && names(it) || refers_to(it, source))
}
