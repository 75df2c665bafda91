//! Ordered services: slots are added from the lowest number up, and updated and removed from the highest down.
//! Restarts ignore the order, since a quorum system could not otherwise recover from a power failure.

use super::pass_budget::PassBudget;
use super::slots::{self, Slots};
use crate::model::{Desired, Service, Slot, SlotOrdering, Task, UpdateState};
use crate::reconcile::plan::{PlanBuilder, StartSchedule, WaitReason, WaitSubject};
use crate::state::State;
use std::sync::Arc;

/// Scales an ordered service: adds slots from the lowest up and removes them from the highest down, one at a time
/// unless `ordering.parallel` is set.
pub(super) fn scale(builder: &mut PlanBuilder, service: &Service, ordering: SlotOrdering, replicas: u32) {
    let slots = builder.slots(service.id);
    let slot_numbers = service.spec.slot_numbers(replicas);
    let share = builder.cache_and_state::<PassBudget>().0.slots_for(service.id);
    let mut removed = builder.tasks_to_remove(service.id);
    removed.retain(|task| builder.state().may_be_running(task));
    let occupied = removed.iter().map(|task| task.slot).collect();
    for number in slot_numbers.clone().filter(|it| !slots.contains_key(&Slot::Replica(*it))).take(share) {
        let predecessor = number.checked_sub(1).and_then(|it| slots.get(&Slot::Replica(it)));
        let is_next = number == slot_numbers.start
            || predecessor.is_some_and(|it| is_healthy(builder.state(), service, it));
        if !ordering.parallel && !is_next {
            builder.record_wait(WaitSubject::Service(service.id), WaitReason::SlotOrder);
            break;
        }
        let slot = Slot::Replica(number);
        let start = StartSchedule { not_before: builder.now, ..Default::default() };
        let stable = slots::retained_revision(service, slot, &[]);
        builder.create_task(stable.as_ref().unwrap_or(service), slot, start, &occupied);
    }
    for (slot, tasks) in slots.range(Slot::Replica(slot_numbers.end)..).rev().take(share) {
        let is_stopping = |task: &Arc<Task>| {
            task.slot > *slot && task.is_live() && task.node.is_some() && !builder.state().is_lost(task)
        };
        if !ordering.parallel && removed.iter().any(is_stopping) {
            builder.record_wait(WaitSubject::Service(service.id), WaitReason::SlotOrder);
            break;
        }
        tasks.iter().for_each(|task| builder.set_desired_state(task.id, Desired::Remove));
        removed.extend(tasks.iter().cloned());
    }
}

/// Whether an update must not take a healthy slot down now, because another is unhealthy or is being scaled.
pub(super) fn is_degraded(state: &State, service: &Service, slots: &Slots) -> bool {
    slots.len() != super::desired_task_count(state, service) as usize
        || !slots.values().all(|tasks| is_healthy(state, service, tasks))
        || state.possibly_running_tasks(service.id).any(|task| !task.is_wanted() && !state.is_lost(task))
}

/// The service at its stable revision, if a restarting slot should stay on that revision because no task with the new
/// spec is serving yet.
pub(super) fn stable_revision_for_restart(
    state: &State,
    service: &Service,
    tasks: &[Arc<Task>],
) -> Option<Service> {
    awaits_healthy_new_spec(state, service, tasks).then(|| service.at_stable_revision())?
}

/// Whether a slot has been healthy with the stable revision, while the new spec is being tried in another slot and no
/// task with it is serving yet. A restart does not update such a slot ahead of the update order.
pub(super) fn awaits_healthy_new_spec(state: &State, service: &Service, tasks: &[Arc<Task>]) -> bool {
    let Some(stable) = service.ordering().and(service.stable_revision()) else { return false };
    let is_tried =
        |task: &&Arc<Task>| task.spec_version == service.spec_version && task.desired != Desired::Remove;
    let tried = || state.tasks_of(service.id).filter(is_tried);
    service.update_status.as_ref().is_some_and(|status| status.state == UpdateState::Updating)
        && tasks.last().is_some_and(|task| task.spec == stable.spec.task)
        && tasks.iter().rev().take(2).any(|task| task.status.running_at.is_some())
        && tried().next().is_some()
        && !tried().any(|task| task.is_serving())
}

fn is_healthy(state: &State, service: &Service, tasks: &[Arc<Task>]) -> bool {
    tasks.iter().any(|task| task.is_wanted() && task.is_serving() && !state.is_lost(task))
        || slots::has_finished(state, service, tasks)
}
