//! Shows services and cron jobs that have no manifest as workloads. Environment variables and mounts are left out.

use super::meta::{self, byte_quantity, cpu_quantity, without_nulls};
use crate::json::Json as _;
use crate::object::Object;
use crate::translate;
use rswarm_control::Timestamp;
use rswarm_control::model::{
    ContainerRole, CronJob, Manifest, Mode, Overlap, Resources, Service, ServiceSpec, TaskSpec,
};
use rswarm_control::model::{local_name, namespace_of};
use rswarm_control::state::State;
use serde_json::{Value, json};

/// The pod selector label of a native service, meaning one that was not created from a Kubernetes manifest.
const SERVICE_LABEL: &str = "rswarm/service";

/// The name of a task's container in its pod.
pub fn container_name(spec: &TaskSpec, index: usize) -> String {
    spec.containers.get(index).and_then(|it| meta::non_empty(&it.name)).unwrap_or("main").to_owned()
}

pub(super) fn kind(spec: &ServiceSpec) -> &'static str {
    match spec.mode {
        Mode::Replicated { .. } if spec.ordering().is_some() => "StatefulSet",
        Mode::Replicated { .. } => "Deployment",
        Mode::Global => "DaemonSet",
        Mode::ReplicatedJob { .. } | Mode::GlobalJob { .. } => "Job",
    }
}

/// The stored object from which the service or cron job with this name was translated.
pub(super) fn manifest_of<'a>(state: &'a State, kinds: &[&str], name: &str) -> Option<&'a Manifest> {
    let namespace = namespace_of(name);
    let name = local_name(name);
    let is_renamed = |it: &Manifest| {
        it.namespace == namespace
            && kinds.contains(&it.kind.as_str())
            && translate::service_name(&it.name) == name
    };
    let same_name = kinds.iter().find_map(|kind| state.manifest(namespace, kind, name));
    same_name.or_else(|| state.manifests().find(|it| is_renamed(it))).map(|it| &**it)
}

pub(super) fn workload(state: &State, service: &Service) -> Object {
    let spec = &service.spec;
    let kind = kind(&service.spec);
    let name = (namespace_of(&spec.name), local_name(&spec.name));
    let mut object = meta::derived_object(
        kind,
        name,
        &service.id.to_string(),
        service.meta.created_at,
        service.meta.version,
    );
    meta::set(&mut object, "metadata", "generation", service.revision);
    meta::set(&mut object, "metadata", "labels", json!(spec.labels));
    let rolling = json!({"type": "RollingUpdate"});
    let fields = json!({
        "selector": {"matchLabels": {SERVICE_LABEL: name.1}},
        "template": template(spec, &spec.task),
        "strategy": (kind == "Deployment").then_some(&rolling),
        "updateStrategy": matches!(kind, "StatefulSet" | "DaemonSet").then_some(&rolling),
        "completions": spec.mode.replicas().filter(|_| kind == "Job"),
        "parallelism": (kind == "Job").then(|| spec.mode.replicas().unwrap_or(1).min(spec.mode.max_concurrency())),
    });
    meta::set_section(&mut object, "spec", fields);
    if let Some(job) = service.run_of.as_ref().and_then(|name| state.cron_job(name)) {
        let stored = manifest_of(state, &["CronJob"], &job.name).map(|it| meta::stored(state, it));
        if let Some(owner) = stored.or_else(|| cron_job(state, job)) {
            meta::set_controller(&mut object, &owner);
            for map in ["labels", "annotations"] {
                for (key, value) in owner.at("spec.jobTemplate.metadata").value[map].entries() {
                    meta::set(&mut object, &format!("metadata.{map}"), key, value.clone());
                }
            }
        }
    }
    object
}

/// Presents a native cron job as a CronJob object. Returns `None` if the job already has a manifest.
pub(super) fn cron_job(state: &State, job: &CronJob) -> Option<Object> {
    if manifest_of(state, &["CronJob"], &job.name).is_some() {
        return None;
    }
    let name = (namespace_of(&job.name), local_name(&job.name));
    let mut object =
        meta::derived_object("CronJob", name, &job.name, Timestamp(job.created_at.0), job.version);
    let policy = match job.spec.overlap {
        Overlap::Allow => "Allow",
        Overlap::Replace => "Replace",
        Overlap::Skip | Overlap::Queue => "Forbid",
    };
    let spec = json!({
        "schedule": job.spec.schedule.expressions.join("; "),
        "timeZone": meta::non_empty(&job.spec.schedule.timezone),
        "concurrencyPolicy": policy,
        "suspend": job.suspended,
        "jobTemplate": {"spec": {"template": template(&job.job, &job.job.task)}},
    });
    meta::set_section(&mut object, "spec", spec);
    Some(object)
}

/// The pod template for one of a service's task specs.
pub(super) fn template(service: &ServiceSpec, spec: &TaskSpec) -> Value {
    let mut labels = spec.containers.first().map(|it| it.labels.clone()).unwrap_or_default();
    labels.insert(SERVICE_LABEL.into(), local_name(&service.name).into());
    let mut pod = pod_spec(spec);
    pod["restartPolicy"] = if service.mode.is_job() { "Never" } else { "Always" }.into();
    json!({"metadata": {"labels": labels}, "spec": pod})
}

/// The containers of a task, in the form of a pod's spec.
pub(super) fn pod_spec(spec: &TaskSpec) -> Value {
    let amounts = |it: Resources| {
        json!({
            "cpu": cpu_quantity(it.nano_cpus).filter(|_| it.nano_cpus > 0),
            "memory": byte_quantity(it.memory_bytes).filter(|_| it.memory_bytes > 0),
        })
    };
    let mut main = Vec::new();
    let mut init = Vec::new();
    for (index, container) in spec.containers.iter().enumerate() {
        let (limits, requests) = spec.container_resources(index);
        let list = if container.role == ContainerRole::Main { &mut main } else { &mut init };
        list.push(json!({
            "name": container_name(spec, index),
            "image": container.image,
            "command": Some(&container.command).filter(|it| !it.is_empty()),
            "args": Some(&container.args).filter(|it| !it.is_empty()),
            "resources": {"limits": amounts(limits), "requests": amounts(requests)},
            "restartPolicy": (container.role == ContainerRole::Sidecar).then_some("Always"),
        }));
    }
    without_nulls(json!({"containers": main, "initContainers": Some(init).filter(|init| !init.is_empty())}))
}
