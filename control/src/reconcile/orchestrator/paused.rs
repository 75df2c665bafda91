//! Keeps a paused update from spreading when an old task crashes, or its node is lost or drained.

use super::data;
use crate::model::{Observed, Service, Task, UpdateOrder, UpdateState};
use crate::reconcile::plan::PlanBuilder;
use std::sync::Arc;

/// The service at its last good revision, if its update is paused and has not taken over the slot with these `tasks`.
/// Ordered services and those with a [fallback](super::fallback) have their own rules.
pub(super) fn retained_revision(
    builder: &PlanBuilder,
    service: &Service,
    tasks: &[Arc<Task>],
) -> Option<Service> {
    let is_paused = service.update_status.as_ref()?.state == UpdateState::Paused;
    if !is_paused || service.ordering().is_some() || service.falls_back_to_stable_revision() {
        return None;
    }
    let state = builder.state();
    let stable = service.next_stable(state.feature_level());
    let revision = service.revision_for_version(stable.spec_version)?;
    let last_stable = tasks.iter().rposition(|task| task.spec_version == stable.spec_version)?;
    let old = &tasks[last_stable];
    if tasks[last_stable + 1..].iter().any(|new| has_taken_over(builder, service, old, new)) {
        return None;
    }

    let spec = &revision.spec;
    let is_usable = state.unusable_network(spec).is_none()
        && spec.task.payload_ids().all(|payload| state.payload(payload).is_some());
    let mut retained = Service { spec_version: stable.spec_version, ..service.clone() };
    retained.spec.task = spec.task.clone();
    is_usable.then_some(retained)
}

/// Whether `new` has replaced `old`. One that has started in its place may have changed the data, so there is no way back.
fn has_taken_over(builder: &PlanBuilder, service: &Service, old: &Task, new: &Task) -> bool {
    let update = service.active_update_config();
    let runs_beside =
        update.order == UpdateOrder::StartFirst && !data::has_write_conflict(builder.state(), old, &new.spec);
    if !runs_beside {
        return new.observed >= Observed::Starting && new.observed != Observed::Rejected;
    }
    let until = if new.is_live() { builder.now } else { new.status.at };
    new.status.running_at.is_some_and(|at| until.since(at) >= update.healthy_time)
}
