//! The pods of a deleted workload, which stay `Terminating` until their tasks have stopped. Their manifest and their service
//! are gone by then, so a small record keeps what identifies them.

use super::meta::{self, Scope};
use super::workload::{self, is_on_lost_node};
use super::{native, pods};
use crate::json::Json as _;
use crate::object::Object;
use crate::stored;
use rswarm_control::model::{Manifest, Task, local_name, namespace_of};
use rswarm_control::state::State;
use serde_json::{Value, json};
use std::sync::Arc;

/// The record to store for a workload that is being deleted, if it has pods that take time to stop.
pub(crate) fn deletion_record(state: &State, workload: &Manifest) -> Option<Object> {
    let service = workload::translated_service(state, workload)
        .filter(|_| workload::KINDS.contains(&workload.kind.as_str()))?;
    state.tasks_of(service.id).find(|task| is_stopping(state, task))?;
    let object = stored::parse(workload);
    let labels = object.pod_template()?.at("metadata.labels").value.clone();
    Some(Object(json!({
        "kind": Manifest::DELETED_WORKLOAD,
        "metadata": {"namespace": workload.namespace, "name": local_name(&service.spec.name)},
        "service": service.id.to_string(),
        "workload": {"kind": workload.kind, "name": workload.name, "uid": object.0["metadata"]["uid"]},
        "podLabels": labels,
    })))
}

pub(crate) fn has_terminating_pods(state: &State, record: &Manifest) -> bool {
    !tasks(state, &stored::parse(record).0).is_empty()
}

/// Whether a pod's workload has been deleted. Its name is then free for a new pod.
pub fn is_orphaned(state: &State, pod: &Object) -> bool {
    let scope = Scope { namespace: Some(pod.namespace()), name: Some(pod.name()) };
    let uid = &pod.0["metadata"]["uid"];
    pod.kind() == "Pod" && list(state, scope).iter().any(|orphan| orphan.0["metadata"]["uid"] == *uid)
}

pub(super) fn list(state: &State, scope: Scope<'_>) -> Vec<Object> {
    let mut found = Vec::new();
    for manifest in records(state, scope.namespace) {
        let Object(record) = stored::parse(manifest);
        for task in tasks(state, &record) {
            let name = name(&record, task);
            if scope.contains(&manifest.namespace, &name) {
                found.push(pod(state, manifest, &record, task, &name));
            }
        }
    }
    found
}

pub(super) fn find_task<'a>(state: &'a State, namespace: &str, pod: &str) -> Option<&'a Arc<Task>> {
    records(state, Some(namespace)).find_map(|manifest| {
        let Object(record) = stored::parse(manifest);
        tasks(state, &record).into_iter().find(|task| name(&record, task) == pod)
    })
}

pub(super) fn pod_name(state: &State, task: &Task) -> Option<String> {
    let service = &task.service_name;
    let Object(record) = stored::parse(state.manifest(
        namespace_of(service),
        Manifest::DELETED_WORKLOAD,
        local_name(service),
    )?);
    (record["service"] == task.service.to_string()).then(|| name(&record, task))
}

fn records<'a>(state: &'a State, namespace: Option<&str>) -> impl Iterator<Item = &'a Manifest> {
    let is_record = move |manifest: &&Manifest| {
        manifest.kind == Manifest::DELETED_WORKLOAD
            && namespace.is_none_or(|namespace| namespace == manifest.namespace)
    };
    state.manifests().map(Arc::as_ref).filter(is_record)
}

fn tasks<'a>(state: &'a State, record: &Value) -> Vec<&'a Arc<Task>> {
    let Ok(service) = record["service"].text().parse() else { return Vec::new() };
    state.tasks_of(service).filter(|task| is_stopping(state, task)).collect()
}

fn is_stopping(state: &State, task: &Task) -> bool {
    task.is_live() && task.node.is_some() && !is_on_lost_node(state, task)
}

fn name(record: &Value, task: &Task) -> String {
    pods::name(record["workload"]["kind"].text(), record["workload"]["name"].text(), task)
}

fn pod(state: &State, manifest: &Manifest, record: &Value, task: &Task, name: &str) -> Object {
    let version = task.meta.version.max(manifest.version);
    let mut pod = meta::derived_object(
        "Pod",
        (&manifest.namespace, name),
        &task.id.to_string(),
        task.meta.created_at,
        version,
    );
    if record["workload"]["kind"] == "Pod" {
        meta::set(&mut pod, "metadata", "uid", record["workload"]["uid"].clone());
    }
    meta::set(&mut pod, "metadata", "labels", record["podLabels"].clone());
    meta::set_section(&mut pod, "spec", native::pod_spec(&task.spec));
    pods::mark_terminating(&mut pod, task, manifest.created_at);
    pods::add_status(&mut pod, state, None, task);
    pod
}
