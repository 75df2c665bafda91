//! Checks that the containers of a task fit together.

use crate::model::{CONTAINERS_MAX, ContainerResources, ContainerRole, ContainerSpec, HealthTest, TaskSpec};
use std::collections::BTreeSet;

const NAME_LEN_MAX: usize = 63;

/// Checks that a task's containers are compatible with each other. The error is the reason for the rejection.
pub(super) fn check_compatible(task: &TaskSpec) -> Result<(), String> {
    let [first, others @ ..] = &task.containers[..] else {
        return Err("a service needs a container image".into());
    };
    if task.containers.len() > CONTAINERS_MAX.into() {
        return Err(format!("too many containers in a task (maximum {CONTAINERS_MAX})"));
    }
    if first.role != ContainerRole::Main || first.awaits_healthy {
        return Err(
            "the first container must be a main container, and cannot wait for another main container".into(),
        );
    }
    if first.resources != ContainerResources::default() {
        return Err("the first container uses the resources of the task; set them on the task instead".into());
    }
    if !task.is_group() {
        return Ok(());
    }
    let mut names = BTreeSet::new();
    for name in task.containers.iter().map(|it| &it.name) {
        let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        if !is_plain || !(1..=NAME_LEN_MAX).contains(&name.len()) {
            return Err(format!(
                "invalid container name `{:.80}`: use 1 to {NAME_LEN_MAX} letters, digits, `-`, `_` and `.`",
                name.escape_debug().to_string()
            ));
        }
        if !names.insert(name) {
            return Err(format!("two containers are named {name}; rename one"));
        }
    }
    others.iter().try_for_each(|it| {
        check_additional_container(first, it).map_err(|reason| format!("container {}: {reason}", it.name))
    })
}

fn check_additional_container(first: &ContainerSpec, other: &ContainerSpec) -> Result<(), String> {
    fn overrides<T: Default + PartialEq>(own: &T, shared: &T) -> bool {
        *own != T::default() && own != shared
    }
    let own = &other.options;
    let shared = &first.options;
    let conflicts = [
        ("hostname", overrides(&other.hostname, &first.hostname)),
        ("domain name", overrides(&own.domainname, &shared.domainname)),
        ("DNS settings", overrides(&own.dns, &shared.dns)),
        ("size of /dev/shm", overrides(&own.shm_bytes, &shared.shm_bytes)),
        ("network mode", own.host_network != shared.host_network),
        ("IPC mode", own.host_ipc != shared.host_ipc),
        ("user namespace mode", own.userns != shared.userns),
    ];
    if let Some((setting, _)) = conflicts.iter().find(|(_, differs)| *differs) {
        return Err(format!(
            "the containers of a task share the {setting}; use the same as for {}",
            first.name
        ));
    }
    let has_checks = other.readiness.is_some() || matches!(other.health.test, HealthTest::Probe(_));
    if other.role == ContainerRole::Init && has_checks {
        return Err(
            "an init container cannot have a health check or a readiness probe; make it a sidecar".into()
        );
    }
    if other.role != ContainerRole::Main && other.awaits_healthy {
        return Err(
            "an init container or sidecar starts before the main containers, so it cannot wait for them"
                .into(),
        );
    }
    Ok(())
}
