//! Derives an isolated container from a service's spec. The container cannot reach the service's peers or change its
//! data.

use super::Verification;
use crate::ids::TaskId;
use crate::model::{
    HOST_GATEWAY_ADDR, Mode, Mount, OnConflict, Placement, Propagation, RestartCondition, Service,
    ServiceSpec, Upload, VolumeScope, VolumeSpec,
};
use crate::rejection::Rejection;
use crate::rules::template::Placeholders;
use crate::rules::volume_use::VolumeSlot;
use crate::state::State;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Linux capabilities that let a container reach host files outside its mounts.
const HOST_CAPABILITIES: [&str; 5] = ["ALL", "DAC_READ_SEARCH", "SYS_ADMIN", "SYS_MODULE", "SYS_RAWIO"];
/// The interval between health checks while the container starts.
const START_INTERVAL: Duration = Duration::from_millis(500);
/// The longest valid start period, for a service that is never stopped for being unhealthy.
const START_PERIOD_MAX: Duration = Duration::from_secs(24 * 3600);

/// The spec of the container, still with the writer's mounts and constraints. It has no labels, ports, routes or aliases.
pub(super) fn isolated_spec(writer: &Service, name: &str) -> Result<ServiceSpec, Rejection> {
    let refuse = |why: &str| {
        Err(Rejection::FailedPrecondition(format!(
            "service {} cannot be isolated, because it {why}\nhelp: `rswarm volume restore --as NEW` lets you examine \
             the files",
            writer.spec.name
        )))
    };
    let original = &writer.spec.task;
    let [container] = &original.containers[..] else { return refuse("has several containers") };
    let mut container = container.clone();
    let options = &mut container.options;
    if options.privileged {
        return refuse("is privileged");
    }
    if let Some(device) = options.devices.first() {
        return refuse(&format!("uses the device {}", device.source));
    }
    if let Some(capability) = options.cap_add.iter().find(|it| HOST_CAPABILITIES.contains(&it.as_str())) {
        return refuse(&format!("has the capability {capability}"));
    }
    options.host_network = false;
    options.host_pid = false;
    options.host_ipc = false;
    (options.api, options.replaces_any_socket, options.log, options.dns) = Default::default();
    options.standalone = true;
    options.awaits_listener = false;
    options.hosts.retain(|(_, address)| *address != HOST_GATEWAY_ADDR);
    // If the node runs out of memory, this container is killed before the real one.
    options.oom_score_adj = 1000;
    // The health check decides the verification result, so the container must not count as healthy before its first
    // check.
    options.liveness_only = false;
    container.labels.clear();
    container.stop_grace = Duration::ZERO;
    container.readiness = None;
    if container.health.test != crate::model::HealthTest::None {
        container.health.start_interval = Some(START_INTERVAL);
        if container.keeps_unhealthy {
            container.health.start_period = Some(START_PERIOD_MAX);
        }
    }
    container.keeps_unhealthy = false;

    let mut spec = ServiceSpec::new(name, 1, container);
    spec.mode = Mode::ReplicatedJob { completions: 1, max_concurrent: 0, deadline: Duration::ZERO };
    let task = Arc::make_mut(&mut spec.task);
    let Placement { constraints, platforms, tolerations, .. } = original.placement.clone();
    task.placement = Placement { constraints, platforms, tolerations, ..Placement::default() };
    task.resources = original.resources.clone();
    task.restart.condition = RestartCondition::None;
    Ok(spec)
}

impl Verification {
    /// Replaces the mounts of live data with scratch volumes, and expands placeholders as for the writer's slot.
    /// Read-only mounts are replaced too, because sockets and FIFOs work through them.
    pub(super) fn replace_mounts(&mut self, state: &State, writer: &VolumeSlot, volume: &str) {
        let Self { name: owner, node, restores, spec, warnings, .. } = self;
        let service = &writer.service;
        let node_id = node.id.to_string();
        let placeholders = Placeholders::from_parts(
            (service.id, &service.spec.name),
            (writer.slot, TaskId(0)),
            (&node_id, &node.hostname),
        );
        let mut scratch = BTreeMap::new();
        for container in &mut Arc::make_mut(&mut spec.task).containers {
            let templates = container.env.iter_mut().filter(|_| !container.options.expands_variables);
            for text in templates.map(|it| &mut it.value).chain(&mut container.hostname) {
                *text = placeholders.expand(text);
            }
            container.mounts.retain_mut(|mount| {
                if let Mount::Bind { source, .. } | Mount::Volume { source, .. } = mount {
                    *source = placeholders.expand(source);
                }
                let Mount::Volume { source, target, no_copy, spec, scope, upload, .. } = mount else {
                    return isolate_host_path(mount, warnings);
                };
                let is_named = !source.is_empty();
                let is_restored = is_named && (source == volume || state.backup_policy(source).is_some());
                if !is_named && spec.options.is_empty() {
                    return true;
                }
                let next = format!("{owner}-{}", scratch.len());
                let key = if is_named { source.clone() } else { target.clone() };
                let replacement = scratch.entry(key).or_insert(next).clone();
                if is_restored {
                    restores.insert(source.clone(), replacement.clone());
                    // Neither the image nor the project may supply files that the snapshot lacks.
                    *no_copy = true;
                    *upload = upload
                        .take()
                        .filter(|it| it.is_file)
                        .map(|it| Upload { on_conflict: OnConflict::Keep, ..it });
                } else {
                    warnings.push(format!(
                        "{target} starts without its data, because its volume has no backup policy"
                    ));
                }
                *source = replacement;
                *spec = VolumeSpec::default();
                *scope = VolumeScope::Auto;
                true
            });
            container.remove_unused_subpaths();
        }
    }
}

/// Replaces a bind mount with an anonymous volume, and returns whether to keep the mount. Only the time zone files stay
/// bound (read-only), because they are known to be regular files.
fn isolate_host_path(mount: &mut Mount, warnings: &mut Vec<String>) -> bool {
    let is_output = mount.writable_data_path().is_some();
    let Mount::Bind { source, target, read_only, propagation, .. } = mount else { return true };
    if ["/etc/localtime", "/etc/timezone"].contains(&source.as_str()) {
        *read_only = true;
        *propagation = Propagation::Private;
        return true;
    }
    warnings.push(format!("the host path {source} is not mounted at {target}"));
    *mount = Mount::anonymous(target);
    is_output
}
