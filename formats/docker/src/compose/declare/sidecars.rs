//! `network_mode: service:NAME`: the service becomes another container in the tasks of the service that it names.

use super::names::sanitize_for_display;
use super::{Cursor, Draft};
use crate::draft::ServiceDraft;
use rswarm_control::model::{API_LABEL, Condition, ContainerResources, ContainerRole, ServiceSpec};
use std::collections::BTreeMap;
use std::sync::Arc;

const ROLES: [(&str, ContainerRole); 3] =
    [("main", ContainerRole::Main), ("init", ContainerRole::Init), ("sidecar", ContainerRole::Sidecar)];

/// Keys that apply to a whole service, and so are rejected together with `network_mode: service:NAME`. The same holds
/// for all `deploy` keys except `resources` and `restart_policy`.
const OWNER_ONLY_KEYS: &str = "networks platform ports scale x-autoscale x-canary x-cron x-endpoints x-http \
    x-max-disrupted x-on-node-loss x-order x-preempt x-priority x-restart-in-place";

/// A Compose service with `network_mode: service:NAME`, which runs as an extra container in the tasks of that service,
/// its `owner`.
pub(super) struct SidecarService<'a> {
    key: &'a str,
    owner: &'a str,
    from: Cursor<'a>,
    /// The Compose keys of the containers in the same task that must start first.
    after: Vec<String>,
}

/// The key of the service whose network namespace a service joins.
pub(super) fn owner_key<'a>(from: &Cursor<'a>) -> Option<&'a str> {
    let mode = from.get("network_mode")?;
    // Discard type errors here, because the `network_mode` parser reports them.
    from.scope.capture_diagnostics(|| mode.text()).0?.strip_prefix("service:")
}

/// Returns the services with `network_mode: service:NAME` in start order, and moves their aliases and dependencies to
/// the service whose tasks they join.
pub(super) fn link<'a>(
    services: &[(&'a str, Cursor<'a>)],
    drafts: &mut BTreeMap<&'a str, Draft>,
) -> Vec<SidecarService<'a>> {
    let mut members = Vec::new();
    for (key, from) in services {
        let Some(owner) = owner_key(from) else {
            from.get("x-role")
                .iter()
                .for_each(|role| role.reject("`x-role` needs `network_mode: service:NAME`"));
            continue;
        };
        let name = sanitize_for_display(owner);
        match services.iter().find(|(other, _)| *other == owner) {
            None => from.reject(format!("`network_mode`: the file has no service `{name}`")),
            Some((_, other)) if owner_key(other).is_some() => {
                from.reject(format!(
                    "`network_mode`: `{name}` has no network of its own; name the service whose network it joins"
                ));
            }
            Some(_) => members.push(SidecarService { key, owner, from: from.clone(), after: Vec::new() }),
        }
    }
    let owners: BTreeMap<&str, &str> = members.iter().map(|it| (it.key, it.owner)).collect();
    for SidecarService { key, owner, from, .. } in &members {
        reject_owner_only_keys(from, owner);
        let is_job = drafts
            .get(*owner)
            .is_some_and(|it| it.mode.is_job() || it.cron.is_some() || it.is_completion_awaited);
        let Some(draft) = drafts.get_mut(*key) else { continue };
        let default = if is_job { ContainerRole::Sidecar } else { ContainerRole::Main };
        draft.container.role = from.get("x-role").and_then(|it| it.parse_one_of(&ROLES)).unwrap_or(default);
        draft.networks.clear();
        let mut aliases = std::mem::take(&mut draft.aliases);
        aliases.extend(super::names::check_dns_label("service", key).is_ok().then(|| (*key).to_owned()));
        if let Some(owner) = drafts.get_mut(*owner) {
            owner.aliases.extend(aliases);
        }
    }
    if !members.is_empty() {
        move_dependencies(services, &owners, drafts, &mut members);
    }
    let mut ordered = Vec::new();
    let can_start = |member: &SidecarService<'_>, remaining: &[SidecarService<'_>]| {
        !remaining.iter().any(|it| member.after.iter().any(|key| key == it.key))
    };
    while let Some(next) = members.iter().position(|it| can_start(it, &members)) {
        ordered.push(members.remove(next));
    }
    members.iter().for_each(|it| it.from.reject("dependency cycle among the containers of a task"));
    ordered
}

/// Turns `depends_on` between containers of one task into a start order, and moves all other dependencies to the
/// services that own the tasks.
fn move_dependencies(
    services: &[(&str, Cursor<'_>)],
    owners: &BTreeMap<&str, &str>,
    drafts: &mut BTreeMap<&str, Draft>,
    members: &mut [SidecarService<'_>],
) {
    let owner_of = |key: &str| owners.get(key).copied().unwrap_or(key).to_owned();
    let roles: BTreeMap<String, _> =
        drafts.iter().map(|(key, it)| ((*key).to_owned(), it.container.role)).collect();
    let mut moved = Vec::new();
    for (key, from) in services {
        let Some(draft) = drafts.get_mut(*key) else { continue };
        let optional = std::mem::take(&mut draft.optional_dependencies);
        for (other, condition) in std::mem::take(&mut draft.depends_on) {
            let role = roles.get(&other).copied().unwrap_or_default();
            let name = sanitize_for_display(&other);
            let is_same_task = owner_of(key) == owner_of(&other) && *key != other;
            let is_shared = is_same_task || owners.contains_key(other.as_str());
            let member = members.iter_mut().find(|it| it.key == *key);
            if condition == Condition::Completed && is_shared && role != ContainerRole::Init {
                from.reject(format!(
                    "cannot wait for `{name}` to complete, because it shares a task; use `x-role: init`"
                ));
            } else if !is_same_task {
                // To wait for another task's init container, wait for that task to be healthy, which implies that its
                // init containers have completed.
                let condition = if role == ContainerRole::Init { Condition::Healthy } else { condition };
                moved.push((owner_of(key), owner_of(&other), condition, optional.contains(&other)));
            } else if role == ContainerRole::Main && (member.is_none() || draft.container.role != role) {
                from.reject(format!(
                    "cannot depend on `{name}`, which starts later in the same task; change `x-role`"
                ));
            } else if let Some(member) = member {
                draft.container.awaits_healthy |=
                    role == ContainerRole::Main && condition == Condition::Healthy;
                member.after.push(other);
            }
        }
    }
    for (key, other, condition, is_optional) in moved {
        let Some(draft) = drafts.get_mut(key.as_str()) else { continue };
        if !is_optional {
            draft.optional_dependencies.remove(&other);
        } else if !draft.depends_on.contains_key(&other) {
            draft.optional_dependencies.insert(other.clone());
        }
        let existing = draft.depends_on.entry(other).or_insert(condition);
        if *existing == Condition::Started {
            *existing = condition;
        }
    }
}

fn reject_owner_only_keys(from: &Cursor<'_>, owner: &str) {
    let deploy = from.get("deploy").filter(Cursor::is_map).map(|it| it.entries()).unwrap_or_default();
    let deploy = deploy
        .into_iter()
        .filter(|(key, _)| !["resources", "restart_policy"].contains(key))
        .map(|(_, at)| at);
    for at in OWNER_ONLY_KEYS.split(' ').filter_map(|key| from.get(key)).chain(deploy) {
        at.reject(format!(
            "this service runs in the tasks of `{}`; set this key on that service",
            sanitize_for_display(owner)
        ));
    }
    if let Some(build) = from.get("build") {
        build.reject(
            "`build` cannot be combined with `network_mode: service:NAME`; run `rswarm build`, and set `image`",
        );
    }
}

/// Moves the container of each service with `network_mode: service:NAME` into the task spec of the named service.
pub(super) fn merge(members: &[SidecarService<'_>], services: &mut BTreeMap<String, ServiceDraft>) {
    for SidecarService { key, owner: owner_key, from, .. } in members {
        let Some(mut member) = services.remove(&from.scope.service_name(key)) else { continue };
        let Some(owner) = services.get_mut(&from.scope.service_name(owner_key)) else { continue };
        name_container(&mut member.spec, key);
        name_container(&mut owner.spec, owner_key);
        let labels = &mut Arc::make_mut(&mut member.spec.task).containers[0].labels;
        super::sidecar_routes::move_to_owner(from, labels, &mut owner.spec);
        let is_on_host = owner.spec.task.uses_host_network();
        let task = Arc::make_mut(&mut owner.spec.task);
        let member_task = &member.spec.task;
        // Restart containers in place by default, so that, as in Docker, one container's exit does not stop the others.
        task.restart.in_place |= owner.fields.insert("restart-in-place".into());
        let name = sanitize_for_display(owner_key);
        let mut container = member_task.containers[0].clone();
        let has_other_policy = (member_task.restart.condition, member_task.restart.max_attempts)
            != (task.restart.condition, task.restart.max_attempts);
        if member.fields.contains("restart") && container.role == ContainerRole::Main && has_other_policy {
            from.warn(format!(
                "this service's restart policy is ignored; that of `{name}` applies to the whole task"
            ));
        }
        let has_own_bounds = member_task.resources.bounds != Default::default()
            && member_task.resources.bounds != task.resources.bounds;
        if has_own_bounds || !member_task.resources.generic.is_empty() {
            from.reject(format!(
                "only CPU and memory can be set for each container; set other resources for `{name}`"
            ));
        }
        let limits = member_task.resources.limits;
        let reservations = member_task.resources.reservations;
        container.resources = ContainerResources { limits, reservations, ..ContainerResources::default() };
        container.options.host_network = is_on_host;
        task.containers.push(container);
    }
}

/// Names a service's first container, and confines the service's API role to it.
fn name_container(spec: &mut ServiceSpec, key: &str) {
    let container = &mut Arc::make_mut(&mut spec.task).containers[0];
    key.clone_into(&mut container.name);
    container.labels.extend(spec.labels.remove_entry(API_LABEL));
}
