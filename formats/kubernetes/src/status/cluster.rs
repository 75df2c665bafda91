//! Nodes, Namespaces, and the objects that exist without being created.

use super::meta::{self, byte_quantity, condition, cpu_quantity, non_empty};
use crate::object::Object;
use rswarm_control::model::{Availability, DEFAULT_NAMESPACE, Effect, Node, NodeStatus, Role};
use rswarm_control::report::problems::Kind;
use rswarm_control::state::State;
use serde_json::json;
use std::net::SocketAddr;
use std::sync::Arc;

pub(super) const DEFAULT_CLASS: &str = "rswarm";

/// A node's name: its hostname, followed by its ID if a newer node has the same hostname.
pub fn node_name(state: &State, node: &Node) -> String {
    if state.nodes().any(|it| it.meta.number > node.meta.number && it.hostname == node.hostname) {
        format!("{}-{}", node.hostname, node.id)
    } else {
        node.hostname.clone()
    }
}

/// The node with this [name](node_name).
pub fn find_node<'a>(state: &'a State, name: &str) -> Option<&'a Arc<Node>> {
    state.nodes().find(|node| name.starts_with(&node.hostname) && node_name(state, node) == name)
}

pub(super) fn address(node: &Node) -> Option<String> {
    node.addr.parse::<SocketAddr>().ok().map(|it| it.ip().to_string())
}

pub(super) fn node(state: &State, node: &Node) -> Object {
    let name = node_name(state, node);
    let machine = &node.description;
    let mut object = meta::derived_object(
        "Node",
        ("", &name),
        &node.id.to_string(),
        node.meta.created_at,
        node.meta.version,
    );
    let arch = match machine.arch.as_str() {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    meta::set(&mut object, "metadata", "labels", json!(node.labels));
    for (key, value) in [("hostname", node.hostname.as_str()), ("os", &machine.os), ("arch", arch)] {
        meta::set(&mut object, "metadata.labels", &format!("kubernetes.io/{key}"), value);
    }
    meta::set(
        &mut object,
        "metadata.labels",
        "node-role.kubernetes.io/control-plane",
        (node.role == Role::Manager).then_some(""),
    );
    let taints = node.taints.iter().map(|taint| {
        let effect = match taint.effect {
            Effect::PreferNoSchedule => "PreferNoSchedule",
            Effect::NoSchedule => "NoSchedule",
            Effect::NoExecute => "NoExecute",
        };
        json!({"key": taint.key, "value": non_empty(&taint.value), "effect": effect})
    });
    let spec = json!({
        "unschedulable": (node.availability != Availability::Active).then_some(true),
        "taints": Some(Vec::from_iter(taints)).filter(|it| !it.is_empty()),
    });
    meta::set_section(&mut object, "spec", spec);
    let capacity = json!({"cpu": cpu_quantity(machine.capacity.nano_cpus), "memory": byte_quantity(machine.capacity.memory_bytes)});
    let disk = match node.conditions.iter().find(|it| it.kind == Kind::Disk.word()) {
        Some(disk) => condition("DiskPressure", true, "DiskNearlyFull", &disk.message, disk.since),
        None => condition("DiskPressure", false, "", "", node.meta.created_at),
    };
    let ready = condition(
        "Ready",
        node.status == NodeStatus::Ready,
        &format!("Node{:?}", node.status),
        &node.message,
        node.status_since,
    );
    let status = json!({
        "capacity": capacity,
        "allocatable": capacity,
        "conditions": [disk, ready],
        "addresses": [address(node).map(|ip| json!({"type": "InternalIP", "address": ip})), {"type": "Hostname", "address": node.hostname}],
        "nodeInfo": {
            "architecture": arch,
            "operatingSystem": machine.os,
            "kernelVersion": machine.kernel,
            "osImage": machine.os,
            "machineID": node.id.to_string(),
            "systemUUID": "",
            "bootID": "",
            "kubeProxyVersion": "",
            "kubeletVersion": format!("v{}+rswarm", machine.engine_version),
            "containerRuntimeVersion": format!("rswarm://{}", machine.engine_version),
        },
    });
    meta::set_section(&mut object, "status", status);
    object
}

/// The cluster's Namespace objects. `default` is always included, even if it is not stored.
pub(super) fn namespaces(state: &State) -> impl Iterator<Item = Object> {
    let cluster_created_at = state.cluster().map(|it| it.meta.created_at).unwrap_or_default();
    let recorded = state.namespaces().map(|it| (it.name.as_str(), it.created_at, it.created_index));
    [(DEFAULT_NAMESPACE, cluster_created_at, 0)].into_iter().chain(recorded).map(
        |(name, created_at, index)| {
            let mut object =
                meta::derived_object("Namespace", ("", name), &index.to_string(), created_at, index);
            meta::set(&mut object, "metadata.labels", "kubernetes.io/metadata.name", name);
            meta::set_section(&mut object, "spec", json!({}));
            object
        },
    )
}

/// The StorageClass or IngressClass that stands for what rswarm does with every claim or Ingress.
pub(super) fn default_class(state: &State, kind: &str) -> Object {
    let created_at = state.cluster().map(|cluster| cluster.meta.created_at).unwrap_or_default();
    let mut class = meta::derived_object(kind, ("", DEFAULT_CLASS), "", created_at, 0);
    let annotation = format!("{}.kubernetes.io/is-default-class", kind.to_lowercase());
    meta::set(&mut class, "metadata.annotations", &annotation, "true");
    if kind == "IngressClass" {
        meta::set(&mut class, "spec", "controller", "rswarm/gateway");
    } else {
        class.0["provisioner"] = "rswarm/local".into();
        class.0["reclaimPolicy"] = "Delete".into();
        class.0["volumeBindingMode"] = "Immediate".into();
    }
    class
}

/// The ServiceAccount that every namespace has.
pub(super) fn default_account(namespace: &Object) -> Object {
    let metadata = &namespace.0["metadata"];
    let name = (namespace.name(), "default");
    let identity = metadata["uid"].to_string();
    let mut account =
        meta::derived_object("ServiceAccount", name, &identity, Default::default(), meta::version(namespace));
    meta::set(&mut account, "metadata", "creationTimestamp", metadata["creationTimestamp"].clone());
    account
}
