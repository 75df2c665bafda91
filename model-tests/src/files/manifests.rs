//! Kubernetes manifests.

use super::{CHECK, PORT, environment};
use crate::history::{Key, Step};
use crate::image::CONFIG_PREFIX;
use crate::verb::Role;
use rswarm_control::model::local_name;
use serde_json::{Value, json};

/// The objects of a step's workloads, in the order in which they are applied.
pub fn manifests(step: &Step) -> Vec<Value> {
    let mut objects = Vec::new();
    for key in [Key::Image, Key::Web, Key::Api].into_iter().filter(|key| step.has(*key)) {
        let mut workload = deployment(step, key);
        if key != Key::Api {
            objects.extend(add_options(step, local_name(&step.service(key)), &mut workload));
        }
        objects.push(workload);
    }
    objects
}

pub fn cluster_ip_service(name: &str, app: &str) -> Value {
    object("v1", "Service", name, json!({"spec": {"selector": {"app": app}, "ports": [{"port": PORT}]}}))
}

pub fn role_binding(step: &Step) -> Value {
    let group = "rbac.authorization.k8s.io";
    let role = if step.get(Key::Role) >= Some(Role::Editor) { "edit" } else { "view" };
    let fields = json!({
        "roleRef": {"apiGroup": group, "kind": "ClusterRole", "name": role},
        "subjects": [{"apiGroup": group, "kind": "User", "name": step.target}],
    });
    object(&format!("{group}/v1"), "RoleBinding", &step.target, fields)
}

fn deployment(step: &Step, key: Key) -> Value {
    let service = step.service(key);
    let labels = json!({"app": local_name(&service)});
    let container = json!({
        "name": "app",
        "image": step.image(key).map(|image| image.to_string()),
        "env": environment(&service).map(|(name, value)| json!({"name": name, "value": value})),
        "readinessProbe": {"exec": {"command": [CHECK]}, "periodSeconds": 1},
    });
    let spec = json!({
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": {"containers": [container]}},
    });
    object("apps/v1", "Deployment", local_name(&service), json!({"spec": spec}))
}

/// Adds a step's options to a workload, and returns the other objects that they need.
fn add_options(step: &Step, name: &str, workload: &mut Value) -> Vec<Value> {
    let mut others = Vec::new();
    if step.has(Key::Global) {
        workload["kind"] = "DaemonSet".into();
    } else if let Some(replicas) = step.get::<u32>(Key::Replicas) {
        workload["spec"]["replicas"] = replicas.into();
    }
    if let Some(port) = step.get::<u16>(Key::Port) {
        let mut service = cluster_ip_service(name, name);
        service["spec"]["type"] = "LoadBalancer".into();
        service["spec"]["ports"] = json!([{"port": port, "targetPort": PORT}]);
        others.push(service);
    }

    let mut volumes = Vec::new();
    let mut mounts = Vec::new();
    if let Some(text) = step.options.get(&Key::Config) {
        others.push(object(
            "v1",
            "ConfigMap",
            name,
            json!({"data": {"text": format!("{CONFIG_PREFIX}{text}")}}),
        ));
        volumes.push(json!({"name": "settings", "configMap": {"name": name}}));
        mounts.push(json!({"name": "settings", "mountPath": "/settings"}));
    }
    if step.has(Key::Volume) {
        let claim = format!("{name}-data");
        let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
        let mut kept = object("v1", "PersistentVolumeClaim", &claim, json!({"spec": spec}));
        kept["metadata"]["annotations"] = json!({"helm.sh/resource-policy": "keep"});
        others.push(kept);
        volumes.push(json!({"name": "data", "persistentVolumeClaim": {"claimName": claim}}));
        mounts.push(json!({"name": "data", "mountPath": "/data"}));
    }
    let pod = &mut workload["spec"]["template"]["spec"];
    if !volumes.is_empty() {
        pod["volumes"] = volumes.into();
        pod["containers"][0]["volumeMounts"] = mounts.into();
    }
    if step.has(Key::ServiceLinks) {
        pod["enableServiceLinks"] = true.into();
    }
    others
}

fn object(version: &str, kind: &str, name: &str, mut fields: Value) -> Value {
    fields["apiVersion"] = version.into();
    fields["kind"] = kind.into();
    fields["metadata"] = json!({"name": name});
    fields
}
