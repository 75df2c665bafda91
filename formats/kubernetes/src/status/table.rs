//! The columns that `kubectl get` and k9s show for each kind.

use self::Cell::{Age, Computed, Count, Flag, Labels, Length, Ratio, Text};
use super::cells::{self, join_values, or_none, values};
use crate::json::Json;
use crate::object::Object;
use crate::resource::Resource;
use rswarm_control::Timestamp;
use serde_json::{Value, json};

/// How a cell is read from an object. The strings are [paths](values).
#[derive(Clone, Copy)]
enum Cell {
    Text(&'static str),
    Count(&'static str),
    Length(&'static str),
    Flag(&'static str),
    Ratio(&'static str, &'static str),
    Labels(&'static str),
    Age(&'static str),
    Computed(fn(&Value, Timestamp) -> String),
}

/// A column's heading and cell definition. The heading starts with `+` if only `-o wide` shows the column.
type Column = (&'static str, Cell);

const NAME: Column = ("Name", Text("metadata.name"));
const AGE: Column = ("Age", Age("metadata.creationTimestamp"));
const READY: Column = ("Ready", Ratio("status.readyReplicas", "spec.replicas"));
const PHASE: Column = (
    "Status",
    Computed(|it, _| {
        let is_deleted = it["metadata"]["deletionTimestamp"].is_string();
        if is_deleted { "Terminating" } else { it["status"]["phase"].as_str().unwrap_or_default() }.into()
    }),
);
const CONTAINERS: Column = ("+Containers", Text("spec.template.spec.containers.name"));
const IMAGES: Column = ("+Images", Text("spec.template.spec.containers.image"));
const SELECTOR: Column = ("+Selector", Labels("spec.selector.matchLabels"));
const DATA: Column = ("Data", Length("data binaryData"));
const MODES: Column = ("Access Modes", Computed(cells::access_modes));
const CLASS: Column = ("StorageClass", Text("spec.storageClassName"));
const ADDRESSES: Cell = Computed(cells::external_addresses);

#[rustfmt::skip]
const TABLES: &[(&str, &[Column])] = &[
    ("Pod", &[NAME, ("Ready", Computed(cells::pod_readiness)), ("Status", Computed(cells::pod_status)),
        ("Restarts", Computed(cells::restarts)), AGE, ("+IP", Text("status.podIP")), ("+Node", Text("spec.nodeName"))]),
    ("Deployment", &[NAME, READY, ("Up-to-date", Count("status.updatedReplicas")),
        ("Available", Count("status.availableReplicas")), AGE, CONTAINERS, IMAGES, SELECTOR]),
    ("StatefulSet", &[NAME, READY, AGE, CONTAINERS, IMAGES]),
    ("ReplicaSet ReplicationController", &[NAME, ("Desired", Count("spec.replicas")), ("Current", Count("status.replicas")),
        ("Ready", Count("status.readyReplicas")), AGE, CONTAINERS, IMAGES]),
    ("DaemonSet", &[NAME, ("Desired", Count("status.desiredNumberScheduled")),
        ("Current", Count("status.currentNumberScheduled")), ("Ready", Count("status.numberReady")),
        ("Up-to-date", Count("status.updatedNumberScheduled")), ("Available", Count("status.numberAvailable")),
        ("Node Selector", Labels("spec.template.spec.nodeSelector")), AGE, CONTAINERS, IMAGES, SELECTOR]),
    ("ControllerRevision", &[NAME, ("Controller", Text("metadata.ownerReferences.name")), ("Revision", Count("revision")), AGE]),
    ("Job", &[NAME, ("Status", Computed(cells::job_status)), ("Completions", Ratio("status.succeeded", "spec.completions")),
        ("Duration", Computed(cells::job_duration)), AGE, CONTAINERS, IMAGES, SELECTOR]),
    ("CronJob", &[NAME, ("Schedule", Text("spec.schedule")), ("Timezone", Text("spec.timeZone")), ("Suspend", Flag("spec.suspend")),
        ("Active", Length("status.active.name")), ("Last Schedule", Age("status.lastScheduleTime")), AGE]),
    ("Service", &[NAME, ("Type", Text("spec.type")), ("Cluster-IP", Text("spec.clusterIP")), ("External-IP", ADDRESSES),
        ("Port(s)", Computed(cells::service_ports)), AGE, ("+Selector", Labels("spec.selector"))]),
    ("Endpoints", &[NAME, ("Endpoints", Computed(cells::endpoints)), AGE]),
    ("EndpointSlice", &[NAME, ("AddressType", Text("addressType")), ("Ports", Text("ports.port")),
        ("Endpoints", Text("endpoints.addresses")), AGE]),
    ("Ingress", &[NAME, ("Class", Text("spec.ingressClassName")), ("Hosts", Text("spec.rules.host")), ("Address", ADDRESSES),
        ("Ports", Computed(|it, _| if it["spec"]["tls"].is_null() { "80" } else { "80, 443" }.into())), AGE]),
    ("HTTPRoute", &[NAME, ("Hostnames", Text("spec.hostnames")), AGE]),
    ("NetworkPolicy", &[NAME, ("Pod-Selector", Labels("spec.podSelector.matchLabels")), AGE]),
    ("ConfigMap", &[NAME, DATA, AGE]),
    ("Secret", &[NAME, ("Type", Text("type")), DATA, AGE]),
    ("PersistentVolumeClaim", &[NAME, PHASE, ("Volume", Text("spec.volumeName")), ("Capacity", Text("status.capacity.storage")),
        MODES, CLASS, AGE]),
    ("PersistentVolume", &[NAME, ("Capacity", Text("spec.capacity.storage")), MODES,
        ("Reclaim Policy", Text("spec.persistentVolumeReclaimPolicy")), PHASE, ("Claim", Computed(cells::claim_of_volume)), CLASS, AGE]),
    ("StorageClass", &[NAME, ("Provisioner", Text("provisioner")), ("ReclaimPolicy", Text("reclaimPolicy")), AGE]),
    ("IngressClass", &[NAME, ("Controller", Text("spec.controller")), AGE]),
    ("Lease", &[NAME, ("Holder", Text("spec.holderIdentity")), AGE]),
    ("Namespace", &[NAME, PHASE, AGE]),
    ("Node", &[NAME, ("Status", Computed(cells::node_status)), ("Roles", Computed(cells::node_roles)), AGE,
        ("Version", Text("status.nodeInfo.kubeletVersion")),
        ("+Internal-IP", Computed(|it, _| join_values(&it["status"]["addresses"][0], "address"))),
        ("+Kernel-Version", Text("status.nodeInfo.kernelVersion"))]),
    ("Event", &[("Last Seen", Age("lastTimestamp")), ("Type", Text("type")), ("Reason", Text("reason")),
        ("Object", Computed(|it, _| cells::reference(&it["involvedObject"]).to_lowercase())), ("Message", Text("message")),
        ("+Name", NAME.1)]),
    ("HorizontalPodAutoscaler", &[NAME, ("Reference", Computed(|it, _| cells::reference(&it["spec"]["scaleTargetRef"]))),
        ("Targets", Computed(cells::targets)), ("MinPods", Text("spec.minReplicas")), ("MaxPods", Count("spec.maxReplicas")),
        ("Replicas", Count("status.currentReplicas")), AGE]),
    ("PodDisruptionBudget", &[NAME, ("Min Available", Text("spec.minAvailable")), ("Max Unavailable", Text("spec.maxUnavailable")),
        ("Allowed Disruptions", Count("status.disruptionsAllowed")), AGE]),
    ("ResourceQuota", &[NAME, ("Used", Labels("status.used")), ("Hard", Labels("status.hard")), AGE]),
    ("RoleBinding ClusterRoleBinding", &[NAME, ("Role", Computed(|it, _| cells::reference(&it["roleRef"]))), AGE]),
    ("PriorityClass", &[NAME, ("Value", Count("value")), AGE]),
];

/// A `meta.k8s.io/v1` Table whose rows include the whole objects.
pub fn table(resource: &Resource, objects: &[Object], now: Timestamp) -> Value {
    let definition = TABLES.iter().find(|(kinds, _)| kinds.split(' ').any(|kind| kind == resource.kind));
    let columns = definition.map_or(&[NAME, AGE][..], |(_, columns)| columns);
    let definitions = columns.iter().map(|(heading, cell)| {
        let name = heading.trim_start_matches('+');
        json!({
            "name": name,
            "type": if matches!(cell, Count(_) | Length(_)) { "integer" } else { "string" },
            "format": if name == "Name" { "name" } else { "" },
            "description": "",
            "priority": u8::from(heading.starts_with('+')),
        })
    });
    let rows = objects.iter().map(|Object(object)| {
        json!({"cells": Vec::from_iter(columns.iter().map(|(_, cell)| cell.read(object, now))), "object": object})
    });
    json!({
        "apiVersion": "meta.k8s.io/v1",
        "kind": "Table",
        "metadata": {},
        "columnDefinitions": Vec::from_iter(definitions),
        "rows": Vec::from_iter(rows),
    })
}

impl Cell {
    fn read(self, object: &Value, now: Timestamp) -> Value {
        let first = |path: &str| values(object, path).first().copied().unwrap_or(&Value::Null);
        let text = match self {
            Count(path) => return first(path).as_i64().unwrap_or(0).into(),
            Length(path) => {
                return values(object, path)
                    .iter()
                    .map(|it| it.as_object().map_or(1, |map| map.len()))
                    .sum::<usize>()
                    .into();
            }
            Text(path) => join_values(object, path),
            Flag(path) => if first(path).is_true() { "True" } else { "False" }.into(),
            Ratio(part, total) => {
                format!("{}/{}", first(part).as_i64().unwrap_or(0), first(total).as_i64().unwrap_or(1))
            }
            Labels(path) => {
                cells::join(first(path).entries().map(|(key, value)| format!("{key}={}", value.text())))
            }
            Age(path) => {
                cells::parse_time(first(path)).map(|at| cells::format_age(now.since(at))).unwrap_or_default()
            }
            Computed(compute) => compute(object, now),
        };
        or_none(text).into()
    }
}
