//! Service specs of Docker's API.

use super::{CHECK, PORT, environment};
use crate::history::{Key, SECRET, Step};
use serde_json::{Value, json};

/// The body of `POST /services/create`. `secret_id` is the ID of [`SECRET`], which clients look up.
pub fn service_spec(step: &Step, secret_id: &str) -> Value {
    let mut container = json!({
        "Image": step.image(Key::Image).map(|image| image.to_string()),
        "Env": environment(&step.target).map(|(name, value)| format!("{name}={value}")),
        "Healthcheck": {"Test": ["CMD", CHECK], "Interval": 1_000_000_000, "Retries": 3},
    });
    if step.has(Key::Secret) {
        let file = json!({"Name": SECRET, "UID": "0", "GID": "0", "Mode": 0o444});
        container["Secrets"] = json!([{"SecretID": secret_id, "SecretName": SECRET, "File": file}]);
    }
    if let Some(source) = volume(step) {
        container["Mounts"] = json!([{"Type": "volume", "Source": source, "Target": "/data"}]);
    }

    let mut spec = json!({"Name": step.target, "TaskTemplate": {"ContainerSpec": container}});
    spec["Mode"] = if step.has(Key::Global) {
        json!({"Global": {}})
    } else {
        json!({"Replicated": {"Replicas": step.get(Key::Replicas).unwrap_or(1)}})
    };
    let order = if step.has(Key::StartFirst) { "start-first" } else { "stop-first" };
    let action = if step.has(Key::AutoRollback) { "rollback" } else { "pause" };
    spec["UpdateConfig"] = json!({"Parallelism": 1, "Order": order, "FailureAction": action});
    spec["RollbackConfig"] = json!({"Parallelism": 1, "Order": order});
    if let Some(port) = step.get::<u16>(Key::Port) {
        spec["EndpointSpec"]["Ports"] = json!([{"PublishedPort": port, "TargetPort": PORT}]);
    }
    if let Some(network) = step.options.get(&Key::Network) {
        spec["TaskTemplate"]["Networks"] = json!([{"Target": network}]);
    }
    spec
}

/// The volume of a single service: its own, or with a value that of `web`.
pub fn volume(step: &Step) -> Option<String> {
    let owner = if step.options.get(&Key::Volume)?.is_empty() { step.local_name() } else { "web" };
    Some(format!("{owner}-data"))
}
