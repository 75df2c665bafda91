//! Translates a pod template into a task spec, and ConfigMaps and Secrets into the configs and secrets that tasks use.

mod claims;
mod env;
mod fields;
mod file_objects;
mod identity;
mod links;
mod probes;
mod resources;
mod runtime;
mod security;
#[cfg(test)]
mod tests;
mod volumes;

pub use claims::check_claims;
pub(crate) use fields::FIELDS;
pub use file_objects::{file_object_name, file_objects};
pub(crate) use links::service_links;

use super::context::{Context, Workload};
use crate::diagnostic::Diagnostics;
use crate::json::Json;
use crate::object::Field;
use rswarm_control::model::{
    CONTAINERS_MAX, ContainerResources, ContainerRole, ContainerSpec, Mount, TaskSpec,
};
use runtime::Runtime;
use std::sync::Arc;
use std::time::Duration;

/// Fills in the workload's containers, resources and host ports.
pub fn translate(context: &Context<'_>, workload: &mut Workload<'_>, diagnostics: &mut Diagnostics) {
    let template = workload.template.clone();
    let service = &mut workload.service.spec;
    let spec = template.at("spec");
    let main = spec.at("containers").list();
    let init = spec.at("initContainers").list();
    if main.is_empty() || main.len() + init.len() > CONTAINERS_MAX.into() {
        let message = format!("a pod needs 1 to {CONTAINERS_MAX} containers, including init containers");
        return diagnostics.error(&spec.at("containers"), message);
    }
    let task = Arc::make_mut(&mut service.task);
    task.containers.clear();
    let runtime = Runtime::select(context, &template);
    let mut pod = PodTranslator { context, template, spec, runtime, task, diagnostics };
    if pod.is_indexed() && !runtime.is_current() {
        pod.diagnostics
            .error(&pod.template.object.at("spec"), "an Indexed Job needs all nodes to run rswarm 0.3.0");
    }
    for (index, from) in main.iter().chain(&init).enumerate() {
        let role = match (index < main.len(), from["restartPolicy"].text()) {
            (true, "") => ContainerRole::Main,
            (false, "") => ContainerRole::Init,
            (false, "Always") => ContainerRole::Sidecar,
            _ => {
                let message =
                    "only an init container can have its own restart policy, `Always`; set the pod's instead";
                pod.diagnostics.error(&from.at("restartPolicy"), message);
                ContainerRole::Main
            }
        };
        pod.add_container(from, role);
        if role != ContainerRole::Init {
            pod.add_host_ports(from, &mut service.endpoint.ports);
        }
    }
    pod.check_service_account();
}

/// A pod template that is being translated.
struct PodTranslator<'a> {
    context: &'a Context<'a>,
    template: Field<'a>,
    spec: Field<'a>,
    runtime: Runtime<'a>,
    task: &'a mut TaskSpec,
    diagnostics: &'a mut Diagnostics,
}

impl PodTranslator<'_> {
    /// Whether the pods belong to a Job that gives each a completion index.
    fn is_indexed(&self) -> bool {
        super::workloads::job_spec(self.template.object)["completionMode"] == "Indexed"
    }

    fn add_container(&mut self, from: &Field<'_>, role: ContainerRole) {
        let grace = self.spec["terminationGracePeriodSeconds"].as_u64().unwrap_or(30);
        let mut container = ContainerSpec {
            name: from["name"].text().into(),
            role,
            command: from["command"].strings(),
            args: from["args"].strings(),
            workdir: Some(from["workingDir"].text()).filter(|it| !it.is_empty()).map(absolute_path),
            tty: from["tty"].is_true(),
            stop_grace: Duration::from_secs(grace),
            stop_signal: from["lifecycle"]["stopSignal"].as_str().map(str::to_owned),
            ..ContainerSpec::new(from["image"].text().trim())
        };
        container.options.stdin = from["stdin"].is_true();
        if from["imagePullPolicy"] == "Never" {
            self.diagnostics
                .warn(&from.at("imagePullPolicy"), "ignored: the image is pulled if no node has it");
        }
        self.set_security(from, &mut container);
        self.set_env(from, &mut container);
        self.add_service_links(&mut container);
        self.set_probes(from, &mut container);
        self.set_mounts(from, &mut container);
        if self.runtime.is_current() {
            let mounts_volume = container.mounts.iter().any(|mount| matches!(mount, Mount::Volume { .. }));
            let options = &mut container.options;
            options.one_address = true;
            options.loopback_ports = probes::loopback_ports(from);
            options.follows_tag = from["imagePullPolicy"] == "Always" && !container.image.contains('@');
            options.opens_empty_volumes = mounts_volume;
        }
        self.set_resources(from, &mut container);
        if self.task.containers.is_empty() {
            self.set_hostname(&mut container);
            self.set_dns(&mut container.options);
            let ContainerResources { limits, reservations, .. } = std::mem::take(&mut container.resources);
            self.task.resources.limits = limits;
            self.task.resources.reservations = reservations;
        }
        self.task.containers.push(container);
    }
}

/// Makes a path absolute and drops empty and `.` components. Container runtimes also resolve a relative path from the
/// root.
fn absolute_path(path: &str) -> String {
    let names: Vec<_> = path.split('/').filter(|name| !matches!(*name, "" | ".")).collect();
    format!("/{}", names.join("/"))
}
