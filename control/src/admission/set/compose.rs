//! The defaults for which `rswarm up` follows Docker Compose instead of Swarm. They apply only to new services, so
//! projects deployed by earlier versions are unaffected.

use crate::model::{
    Condition, Declaration, DeclaredSet, Mount, Observed, RestartCondition, Service, ServiceSpec, Task,
    VolumeOrigin,
};
use crate::reconcile::orchestrator::{has_finished, open_slots, will_not_restart};
use crate::rules::stability::STABILITY_PERIOD;
use crate::state::{Change, Object, State};
use crate::time::Timestamp;
use crate::{rules::support, rules::uploads};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Applies Compose's defaults to the fields that a new service does not declare.
pub(super) fn apply_defaults(
    state: &State,
    set: &DeclaredSet,
    fields: &BTreeSet<String>,
    spec: &mut ServiceSpec,
) {
    if set.compose.is_none() {
        return;
    }
    let task = Arc::make_mut(&mut spec.task);
    if !fields.contains("restart") && !set.cron_jobs.contains_key(&spec.name) {
        task.restart.condition = RestartCondition::OnFailure;
    }
    if !fields.contains("on-unhealthy") && support::supports_compose(state) {
        task.containers.iter_mut().for_each(|container| container.keeps_unhealthy = true);
    }
}

/// Whether a deployment reruns a failed service even though its spec is unchanged. Compose projects rerun services
/// that are no longer being restarted, and servers that have shut down. If other services wait for a service to
/// complete, it is rerun until it does.
pub(super) fn should_rerun(state: &State, set: &DeclaredSet, service: &Service, is_awaited: bool) -> bool {
    (is_awaited || set.compose.is_some()) && has_exited(state, service, is_awaited)
}

/// Whether one of a migration's dependencies is created again with an empty volume, or was since the migration was
/// deployed. A dependency without volumes, such as a cache, has nothing that the migration could have left there.
pub(super) fn has_emptied_dependency(before: &State, set: &DeclaredSet, migration: &Service) -> bool {
    let deployed_at = migration.spec_since.max(migration.version_since);
    let is_emptied = |spec: &ServiceSpec| {
        let created_at = before.service_by_name(&spec.name).map(|service| service.meta.created_at);
        created_at.is_none_or(|time| time > deployed_at)
            && spec.task.mounts().any(|mount| starts_empty(before, mount, created_at))
    };
    let is_server_dependency = |spec: &&ServiceSpec| {
        migration.spec.depends_on.get(&spec.name).is_some_and(|condition| *condition != Condition::Completed)
    };
    set.compose.is_some()
        && set.services.iter().map(|declared| &declared.spec).filter(is_server_dependency).any(is_emptied)
}

/// Whether a mount is a data volume that is no older than its service. `created_at` is `None` for a service that is
/// about to be created.
fn starts_empty(state: &State, mount: &Mount, created_at: Option<Timestamp>) -> bool {
    let Mount::Volume { source, read_only: false, spec, upload: None, .. } = mount else { return false };
    // The state does not tell what is on another file system, or in the volumes that a template stands for.
    if !spec.options.is_empty() || source.contains("{{") {
        return false;
    }
    let is_new = state
        .volume(source)
        .zip(created_at)
        .is_some_and(|(volume, time)| volume.placed_at >= time && volume.origin != VolumeOrigin::Copy);
    source.is_empty() || is_new || uploads::nodes_with_copy(state, source).is_empty()
}

/// Whether a service has ended for good, other than by completing its work.
pub(super) fn has_exited(state: &State, service: &Service, is_awaited: bool) -> bool {
    if service.spec.task.restart.condition == RestartCondition::Any {
        return false;
    }
    open_slots(state, service.id).values().any(|tasks| {
        let last = tasks.iter().rfind(|task| task.observed >= Observed::Starting);
        let has_failed = last.is_some_and(|task| {
            matches!(task.observed, Observed::Failed | Observed::Rejected)
                && task.spec_version == service.spec_version
        });
        let has_shut_down = !is_awaited
            && has_finished(state, service, tasks)
            && last.is_some_and(|task| is_server(service, task));
        has_shut_down || has_failed && (is_awaited || will_not_restart(service, tasks))
    })
}

/// Whether an exited task was a server rather than a one-shot command: it ran long enough for a deployment to
/// consider it stable, or its service has external clients.
fn is_server(service: &Service, task: &Task) -> bool {
    let has_run = task.status.running_at.is_some_and(|since| task.status.at.since(since) >= STABILITY_PERIOD);
    has_run || service.spec.endpoint.is_exposed_externally()
}

/// Whether a change does nothing but adopt a service, deployed by an earlier version, into a Compose project.
pub(super) fn is_adoption_only(state: &State, change: &Change) -> bool {
    let Change::Declare { object: Object::Service(id), declaration } = change else { return false };
    let previous = state.service(*id).and_then(|service| service.declaration.as_ref());
    previous.is_some_and(|previous| {
        *previous == Declaration { origin: previous.origin.clone(), compose: None, ..declaration.clone() }
    })
}
