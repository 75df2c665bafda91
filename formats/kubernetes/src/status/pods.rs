//! Presents tasks as Kubernetes Pods.

use super::meta::{self, Scope, condition, non_empty, time};
use super::workload::{self, Workload, is_on_lost_node, revision_name, template_hash_of};
use super::{cluster, containers, job, native};
use crate::json::{Json, object_mut, remove};
use crate::object::Object;
use crate::stored::{self, POD_METADATA};
use crate::translate::labels;
use rswarm_control::Timestamp;
use rswarm_control::model::{Desired, Observed, Service, Step, Task, TaskField, local_name};
use rswarm_control::state::State;
use serde_json::{Value, json};
use std::sync::Arc;

pub(super) fn find_task<'a>(state: &'a State, namespace: &str, pod: &str) -> Option<&'a Arc<Task>> {
    let workloads = Workload::list(state, workload::KINDS, Scope { namespace: Some(namespace), name: None });
    workloads
        .iter()
        .find_map(|it| it.tasks.iter().copied().find(|task| pod_name_in_workload(it, task) == pod))
}

pub(super) fn pod_name(state: &State, task: &Task) -> String {
    match template_hash_of(&task.spec)
        .and_then(|_| native::manifest_of(state, workload::KINDS, &task.service_name))
    {
        Some(manifest) => name(&manifest.kind, &manifest.name, task),
        None => {
            let kind = state.service(task.service).map_or("", |it| native::kind(&it.spec));
            name(kind, local_name(&task.service_name), task)
        }
    }
}

/// A workload's pods, or only the one with this name.
pub(super) fn list(workload: &Workload<'_>, name: Option<&str>) -> Vec<Object> {
    if workload.object.kind() == "Pod" && workload.tasks.is_empty() {
        let mut pod = workload.object.clone();
        meta::set_section(
            &mut pod,
            "status",
            json!({"phase": "Pending", "message": workload.blocked_reason()}),
        );
        return vec![pod];
    }
    let tasks = workload
        .tasks
        .iter()
        .filter(|task| name.is_none_or(|name| pod_name_in_workload(workload, task) == name));
    tasks.filter_map(|task| Some(pod(workload, workload.service?, task))).collect()
}

/// Builds a Pod object for a task, with at least its name and UID filled in.
pub(super) fn pod_stub(workload: &Workload<'_>, task: &Task) -> Object {
    if workload.object.kind() == "Pod" {
        return workload.object.clone();
    }
    let name = pod_name_in_workload(workload, task);
    meta::derived_object(
        "Pod",
        (workload.object.namespace(), &name),
        &task.id.to_string(),
        task.meta.created_at,
        task.meta.version,
    )
}

fn pod_name_in_workload(workload: &Workload<'_>, task: &Task) -> String {
    name(workload.object.kind(), workload.object.name(), task)
}

pub(super) fn name(kind: &str, workload: &str, task: &Task) -> String {
    match kind {
        "Pod" => workload.to_owned(),
        "StatefulSet" => format!("{workload}-{}", task.slot),
        _ => format!("{workload}-{}", task.id),
    }
}

fn pod(workload: &Workload<'_>, service: &Service, task: &Task) -> Object {
    let state = workload.state;
    let mut pod = pod_stub(workload, task);
    if workload.object.kind() != "Pod" {
        apply_template(&mut pod, workload, service, task);
        apply_manual_changes(&mut pod, state, task);
        let stop = task
            .history
            .iter()
            .find(|it| matches!(it.to, Step::Desired(Desired::Shutdown | Desired::Remove)));
        if let Some(stop) = stop.filter(|_| task.is_live()) {
            mark_terminating(&mut pod, task, stop.at);
        }
    }
    add_status(&mut pod, state, Some(service), task);
    pod
}

pub(super) fn mark_terminating(pod: &mut Object, task: &Task, since: Timestamp) {
    let grace = task.spec.containers.iter().map(|container| container.stop_grace).max().unwrap_or_default();
    meta::set(pod, "metadata", "deletionTimestamp", time(since.after(grace)));
    meta::set(pod, "metadata", "deletionGracePeriodSeconds", grace.as_secs());
}

/// Fills in a pod's node and status. It has no `service` if its workload has been deleted.
pub(super) fn add_status(pod: &mut Object, state: &State, service: Option<&Service>, task: &Task) {
    let node = task.node.and_then(|node| state.node(node));
    meta::set(pod, "spec", "nodeName", node.map(|node| cluster::node_name(state, node)));
    let host_ip = node.and_then(|node| cluster::address(node));
    let own_ip = task.addresses.first().map(|(_, address)| address.to_string());
    let pod_ip = own_ip.or(host_ip.clone().filter(|_| task.spec.uses_host_network()));
    let is_final = service.is_some_and(|service| {
        service.spec.mode.is_job() || service.may_complete() && task.observed == Observed::Completed
    });
    let previous = (task.failures > 0).then(|| previous_attempt(state, task)).flatten();
    let statuses = |key: &str| {
        let container_statuses = pod.0["spec"][key]
            .items()
            .iter()
            .filter_map(|it| containers::status(task, previous, it["name"].text(), is_final));
        Some(Vec::from_iter(container_statuses))
            .filter(|container_statuses| !container_statuses.is_empty() && task.node.is_some())
    };
    let phase = match task.observed {
        _ if task.is_live() && is_on_lost_node(state, task) => "Unknown",
        Observed::Completed if is_final => "Succeeded",
        _ if is_final && !task.is_live() => "Failed",
        Observed::Rejected => "Pending",
        _ if containers::is_initialized(task) => "Running",
        _ => "Pending",
    };
    let is_late = phase == "Failed"
        && !pod.0["spec"]["activeDeadlineSeconds"].is_null()
        && service.is_some_and(job::is_past_deadline);
    let status = json!({
        "phase": phase,
        "reason": is_late.then_some("DeadlineExceeded"),
        "message": non_empty(&task.status.error),
        "conditions": conditions(state, task),
        "startTime": node.map(|_| time(task.meta.created_at)),
        "hostIP": host_ip,
        "podIP": pod_ip,
        "qosClass": qos_class(&pod.0["spec"]),
        "podIPs": pod_ip.as_ref().map(|ip| json!([{"ip": ip}])),
        "initContainerStatuses": statuses("initContainers"),
        "containerStatuses": statuses("containers"),
    });
    meta::set_section(pod, "status", status);
}

/// See <https://kubernetes.io/docs/concepts/workloads/pods/pod-qos/>.
fn qos_class(spec: &Value) -> &'static str {
    let containers = ["containers", "initContainers"].into_iter().flat_map(|list| spec[list].items());
    let amounts: Vec<_> = containers
        .flat_map(|container| {
            ["cpu", "memory"].map(|name| {
                (&container["resources"]["requests"][name], &container["resources"]["limits"][name])
            })
        })
        .collect();
    if amounts.iter().all(|(request, limit)| request.is_null() && limit.is_null()) {
        "BestEffort"
    } else if amounts
        .iter()
        .all(|(request, limit)| !limit.is_null() && (request.is_null() || request == limit))
    {
        "Guaranteed"
    } else {
        "Burstable"
    }
}

/// Applies what `kubectl label` and `annotate` have done to a workload's pod.
fn apply_manual_changes(pod: &mut Object, state: &State, task: &Task) {
    let Some(manifest) = state.manifest(pod.namespace(), POD_METADATA, pod.name()) else { return };
    let Object(stored) = stored::parse(manifest);
    if stored["task"] != task.id.to_string() {
        return;
    }
    for (map, changes) in stored["changes"].entries() {
        for (key, value) in changes.entries() {
            let entries = object_mut(object_mut(&mut pod.0, "metadata"), map);
            if value.is_null() {
                remove(entries, key);
            } else {
                entries[key] = value.clone();
            }
        }
    }
    meta::raise_version(pod, manifest.version);
}

fn previous_attempt<'a>(state: &'a State, task: &Task) -> Option<&'a Task> {
    let earlier_tasks = state.tasks_of(task.service).filter(|it| {
        (it.slot, it.spec_version) == (task.slot, task.spec_version) && it.meta.number < task.meta.number
    });
    earlier_tasks.max_by_key(|it| it.meta.number).map(|it| &**it)
}

/// Fills in a pod's spec, labels, annotations and owner reference from its workload.
fn apply_template(pod: &mut Object, workload: &Workload<'_>, service: &Service, task: &Task) {
    let owner = &workload.object;
    let name = pod.name().to_owned();
    let revision =
        workload.manifest.and_then(|_| workload.revisions.iter().rfind(|it| it.matches_task(task)));
    let template =
        revision.map_or_else(|| native::template(&service.spec, &task.spec), |it| it.template.clone());
    for key in ["labels", "annotations"] {
        meta::set(pod, "metadata", key, template["metadata"][key].clone());
    }
    meta::set_section(pod, "spec", template["spec"].clone());
    meta::set_controller(pod, owner);
    let hash = template_hash_of(&task.spec).unwrap_or_default();
    match owner.kind() {
        "Deployment" => meta::set_controller(
            pod,
            &workload.child("ReplicaSet", &revision_name(owner.name(), hash), task.meta.created_at),
        ),
        "StatefulSet" => {
            meta::set(pod, "spec", "hostname", name.as_str());
            meta::set(pod, "spec", "subdomain", non_empty(owner.at("spec.serviceName").text()));
        }
        _ => {}
    }
    let is_indexed = task
        .spec
        .containers
        .iter()
        .any(|container| container.options.field_env.values().any(|field| *field == TaskField::Index));
    if let Some(index) = job::completion_index(task).filter(|_| is_indexed) {
        for map in ["metadata.labels", "metadata.annotations"] {
            meta::set(pod, map, labels::COMPLETION_INDEX, index.to_string());
        }
    }
    let labels = labels::controller_labels(owner.kind(), owner.name(), hash, &task.slot.to_string());
    labels.iter().for_each(|(key, value)| meta::set(pod, "metadata.labels", key, non_empty(value)));
}

fn conditions(state: &State, task: &Task) -> Value {
    let created_at = task.meta.created_at;
    let changed_at = task.status.at;
    if task.node.is_none() {
        let reason = if task.note.is_empty() { "" } else { "Unschedulable" };
        return json!([condition("PodScheduled", false, reason, &task.note, created_at)]);
    }
    let is_ready = workload::is_ready(state, task);
    let reason = match task.observed {
        _ if is_ready => "",
        Observed::Completed => "PodCompleted",
        _ => "ContainersNotReady",
    };
    json!([
        condition("Initialized", containers::is_initialized(task), "", "", created_at),
        condition("Ready", is_ready, reason, "", changed_at),
        condition("ContainersReady", is_ready, reason, "", changed_at),
        condition("PodScheduled", true, "", "", created_at),
    ])
}
