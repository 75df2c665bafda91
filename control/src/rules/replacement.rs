//! When a task stays although its slot has a successor.

use crate::model::{Availability, Service, Task, TaskSpec, UpdateOrder};
use crate::state::State;
use std::sync::Arc;

/// Whether a stop-first update keeps `old` until its successor is prepared, because that may take long or never happen: it
/// needs another image, or another node. Workloads and ordered services stop first, as in Kubernetes.
pub(crate) fn stays_until_prepared(state: &State, service: &Service, old: &Task) -> bool {
    let is_in_doubt = || match state.node_of_task(old).map(|node| node.availability) {
        Some(Availability::Active | Availability::Drain) => needs_other_image(&old.spec, &service.spec.task),
        Some(Availability::Pause) => old.spec_version != service.spec_version,
        None => false,
    };
    service.active_update_config().order == UpdateOrder::StopFirst
        && old.is_serving()
        && old.is_wanted()
        && !service.has_manifest()
        && service.ordering().is_none()
        && is_in_doubt()
}

/// The task that [stays](stays_until_prepared) until `new` is prepared.
pub(crate) fn staying_predecessor<'a>(state: &'a State, new: &Task) -> Option<&'a Arc<Task>> {
    let service = state.service(new.service).filter(|service| service.traffic_split().is_none())?;
    if service.update_status.is_none() || new.spec_version != service.spec_version {
        return None;
    }
    state
        .tasks_in_slot(new.service, new.slot)
        .find(|old| !state.is_lost(old) && stays_until_prepared(state, service, old))
}

/// Whether `new` is to start beside a task that still holds its slot, as in a start-first update.
pub(crate) fn is_surge(state: &State, new: &Task) -> bool {
    let starts_first =
        |service: &Arc<Service>| service.active_update_config().order == UpdateOrder::StartFirst;
    let holds_slot =
        |old: &Arc<Task>| old.node.is_some() && old.is_live() && old.is_wanted() && !state.is_lost(old);
    state.service(new.service).is_some_and(starts_first)
        && state.tasks_in_slot(new.service, new.slot).any(holds_slot)
}

fn needs_other_image(old: &TaskSpec, new: &TaskSpec) -> bool {
    new.containers.iter().any(|container| {
        old.containers
            .iter()
            .all(|running| running.image != container.image || running.image_digest != container.image_digest)
    })
}
