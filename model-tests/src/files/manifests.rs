//! Kubernetes manifests.

use super::{CHECK, PORT, environment, host};
use crate::history::{Key, Step};
use crate::image::CONFIG_PREFIX;
use crate::verb::{Role, Verb};
use rswarm_control::model::{local_name, qualify};
use rswarm_kubernetes::json::remove;
use serde_json::{Value, json};

/// The name of the Service that workloads share, and of its Ingress.
pub const FRONT: &str = "front";
/// The name and path of an Ingress with an allow list, on the host of [`FRONT`].
pub const GUARDED: &str = "admin";
/// The key that a second client adds to a ConfigMap.
pub const EXTRA_KEY: &str = "extra";

/// The objects that a step applies or deletes, in order.
pub fn manifests(step: &Step) -> Vec<Value> {
    let name = step.local_name();
    match step.verb {
        Verb::KubectlBind | Verb::KubectlUnbind => vec![role_binding(step)],
        Verb::KubectlExpose => vec![cluster_ip_service(&format!("{name}-internal"), name)],
        Verb::KubectlAddKey => vec![object("v1", "ConfigMap", name, json!({"data": {EXTRA_KEY: "added"}}))],
        Verb::KubectlAddVolume => vec![persistent_volume(name)],
        Verb::KubectlRoute => front(step, name),
        Verb::KubectlIsolate | Verb::KubectlUnisolate => vec![network_policy(name)],
        Verb::KubectlCreateNamespace | Verb::KubectlDeleteNamespace => {
            vec![object("v1", "Namespace", name, json!({}))]
        }
        _ => workloads(step),
    }
}

fn workloads(step: &Step) -> Vec<Value> {
    let mut objects = Vec::new();
    for key in [Key::Image, Key::Web, Key::Api].into_iter().filter(|key| step.has(*key)) {
        let mut workload = deployment(step, key);
        if key != Key::Api {
            objects.extend(add_options(step, local_name(&step.service(key)), &mut workload));
        }
        objects.push(workload);
    }
    objects.extend(step.image(Key::Migrate).map(|_| migration(step)));
    objects
}

fn migration(step: &Step) -> Value {
    let mut job = deployment(step, Key::Migrate);
    let mut pod = job["spec"]["template"]["spec"].take();
    pod["restartPolicy"] = "Never".into();
    remove(&mut pod["containers"][0], "readinessProbe");
    job["apiVersion"] = "batch/v1".into();
    job["kind"] = "Job".into();
    job["metadata"]["annotations"] = json!({"argocd.argoproj.io/sync-wave": "-1"});
    job["spec"] = json!({"backoffLimit": 0, "template": {"spec": pod}});
    job
}

fn cluster_ip_service(name: &str, app: &str) -> Value {
    object("v1", "Service", name, json!({"spec": {"selector": {"app": app}, "ports": [{"port": PORT}]}}))
}

/// The guarded path leads to the Service of `kubectl-expose`, which need not exist.
fn front(step: &Step, app: &str) -> Vec<Value> {
    let mut service = cluster_ip_service(FRONT, app);
    service["spec"]["type"] = "NodePort".into();
    if step.options.get(&Key::Route).is_some_and(|value| !value.is_empty()) {
        service["spec"]["selector"] = json!({"tier": FRONT});
    }
    let mut guarded = ingress(step, GUARDED, &format!("/{GUARDED}"), &format!("{app}-internal"));
    guarded["metadata"]["annotations"] =
        json!({"nginx.ingress.kubernetes.io/allowlist-source-range": "10.0.0.0/8"});
    vec![service, guarded, ingress(step, FRONT, "/", FRONT)]
}

fn ingress(step: &Step, name: &str, path: &str, service: &str) -> Value {
    let backend = json!({"service": {"name": service, "port": {"number": PORT}}});
    let paths = json!([{"path": path, "pathType": "Prefix", "backend": backend}]);
    let rule = json!({"host": host(&qualify(step.namespace(), FRONT)), "http": {"paths": paths}});
    object("networking.k8s.io/v1", "Ingress", name, json!({"spec": {"rules": [rule]}}))
}

fn network_policy(app: &str) -> Value {
    let spec = json!({"podSelector": {"matchLabels": {"app": app}}});
    object("networking.k8s.io/v1", "NetworkPolicy", app, json!({"spec": spec}))
}

fn persistent_volume(name: &str) -> Value {
    let spec = json!({
        "accessModes": ["ReadWriteOnce"],
        "capacity": {"storage": "1Gi"},
        "hostPath": {"path": format!("/srv/{name}")},
    });
    object("v1", "PersistentVolume", name, json!({"spec": spec}))
}

fn role_binding(step: &Step) -> Value {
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
    let labels = json!({"app": local_name(&service), "tier": FRONT});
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
    if step.has(Key::Route) {
        others.extend(front(step, name));
    }
    if step.has(Key::Isolated) {
        others.push(network_policy(name));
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
    }
    if step.has(Key::Config) || step.has(Key::OtherConfig) {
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
    if step.has(Key::Privileged) {
        pod["containers"][0]["securityContext"] = json!({"privileged": true});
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
