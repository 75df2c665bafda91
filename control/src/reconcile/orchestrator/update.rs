//! Replaces tasks slot by slot: tasks with an outdated spec during an update, and tasks on drained nodes at any time.
//! The service's settings decide how many are replaced at once, whether the order is stop-first or start-first, and
//! what happens on failures.

mod deadlock;
mod outcome;
mod spares;

pub(crate) use deadlock::resolve_deadlocks;
pub(crate) use outcome::{AUTO_ROLLBACK_AUTHOR, exit_reason, format_seconds};

use super::fallback::Fallback;
use super::restart::{self, RestartDecision};
use super::slots::{Slots, inherit_restart_counters, retained_revision};
use super::stall::stalled_slots;
use super::{AdmitRollback, data, global, ordered};
use crate::ids::ServiceId;
use crate::model::{
    Availability, FailureAction, Node, Observed, OnNodeLoss, Service, Slot, Task, TaskSpec, UpdateOrder,
    matching,
};
use crate::reconcile::plan::{OccupiedSlots, PlanBuilder, StartSchedule, WaitReason, WaitSubject};
use crate::rules::replacement::stays_until_prepared;
use crate::state::{Change, State};
use crate::{level, rules::stability, rules::volume_use};
use outcome::{complete_update, detect_failure, pause_or_roll_back, task_failure};
use spares::Spares;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Takes the next step of an update. Returns whether it has changed the service itself, so that all slots
/// must be examined again.
pub(super) fn advance_update(
    builder: &mut PlanBuilder,
    id: ServiceId,
    admit_rollback: AdmitRollback,
) -> bool {
    let Some(service) = builder.state().service(id).cloned() else { return false };
    update_in_place(builder, &service);
    let unsettled = builder.unsettled_slots(&service);
    let stalled = stalled_slots(builder, &service, &unsettled);
    let status = service.update_status.clone().filter(|_| is_updating(&service));
    if let Some(status) = &status
        && let Some(problem) = detect_failure(builder, &service, status, &unsettled, &stalled)
    {
        pause_or_roll_back(builder, &service, status.clone(), problem, admit_rollback);
        return true;
    }
    let busy: Vec<Slot> = unsettled
        .iter()
        .filter(|(_, t)| is_slot_updating(builder, &service, t))
        .map(|(slot, _)| *slot)
        .collect();
    // Each unschedulable slot lowers the number of tasks that may give up their nodes, since their replacements could
    // be unschedulable too.
    let waiting = busy.iter().filter(|slot| stalled.contains(slot)).count();
    let busy = busy.len() - waiting;
    let mut outdated_slots: Vec<OutdatedSlot> = unsettled
        .iter()
        .filter_map(|(slot, tasks)| OutdatedSlot::from_slot(builder.state(), &service, *slot, tasks))
        .collect();
    // Only outdated tasks keep the update from finishing; an up-to-date task that is leaving a drained node does not.
    let is_old = |task: &Arc<Task>| !is_current(builder.state(), &service, task);
    let replaced = !outdated_slots.iter().flat_map(|slot| &slot.tasks).any(is_old);
    let is_finished = replaced && busy == 0 && !awaits_first_start(builder.state(), &unsettled, &stalled);
    if let Some(status) = status.filter(|_| is_finished)
        && complete_update(builder, &service, status, &unsettled, &stalled)
    {
        return !outdated_slots.is_empty();
    }
    outdated_slots.retain(|slot| !slot.has_successor);
    if is_updating(&service) && is_in_monitor_period(builder, &service, &unsettled) {
        outdated_slots.retain(|slot| slot.must_move);
    }
    // Slots without a running task, or with an unhealthy one, come first.
    outdated_slots.sort_by_key(|slot| {
        (slot.is_running() && !slot.tasks.iter().any(|task| task.is_kept_unhealthy()), slot.slot)
    });
    if service.ordering().is_some() && !outdated_slots.is_empty() {
        outdated_slots.sort_by_key(|slot| (slot.is_serving(), std::cmp::Reverse(slot.slot)));
        if ordered::is_degraded(builder.state(), &service, &unsettled) {
            builder.record_wait(WaitSubject::Service(id), WaitReason::SlotOrder);
            let state = builder.state();
            outdated_slots.retain(|slot| {
                slot.must_move
                    || !(slot.is_serving()
                        || ordered::awaits_healthy_new_spec(state, &service, &unsettled[&slot.slot]))
            });
        }
    }
    let parallelism = match service.active_update_config().parallelism {
        0 => usize::MAX,
        parallelism => parallelism as usize,
    };
    let mut budget = parallelism.saturating_sub(busy);
    let fallback = Fallback::new(builder, &service);
    let mut spares = Spares::count(builder.state(), &service, &unsettled, &stalled);
    for slot in outdated_slots {
        let tasks = &unsettled[&slot.slot];
        let fallback = fallback.as_ref();
        let stops_first = service.active_update_config().order != UpdateOrder::StartFirst;
        let state = builder.state();
        let is_disrupted = |task: &Task| stops_first || volume_use::is_pinned(state, task);
        if budget > 0
            && slot
                .tasks
                .iter()
                .any(|task| is_blocked_by_disruption_budget(state, task) && is_disrupted(task))
        {
            builder.record_wait(WaitSubject::Slot(id, slot.slot), WaitReason::DisruptionBudget);
            continue;
        }
        let spares = spares.as_mut().filter(|_| stops_first);
        if slot.is_serving() && spares.as_deref().is_some_and(Spares::are_exhausted) {
            builder.record_wait(WaitSubject::Slot(id, slot.slot), WaitReason::ParallelismLimit);
            continue;
        }
        // A slot whose tasks never ran is replaced regardless of the parallelism limit, since that interrupts nothing.
        let uses_budget = slot
            .tasks
            .iter()
            .any(|task| task.status.running_at.is_some() || fallback.is_some_and(|it| it.is_starting(task)));
        let is_retry = awaits_recovery(state, &service, tasks);
        let concurrent_fallback = fallback.filter(|it| it.runs_both_revisions(state, tasks));
        let interrupted = fallback.filter(|_| is_retry && concurrent_fallback.is_none());
        if let Some(due) = interrupted.and_then(|it| it.protected_until(&slot.tasks)) {
            builder.defer_until(WaitSubject::Slot(id, slot.slot), due, WaitReason::Restart);
            continue;
        }
        let gives_up_node = slot.tasks.iter().any(|task| {
            is_drained(state, task) || task.is_serving() && !can_replace_on_node(state, &service, task)
        });
        let budget_left = if gives_up_node { budget.saturating_sub(waiting) } else { budget };
        if budget_left > 0 || !uses_budget || is_retry {
            // With start-first, the old task stays until a successor with the current spec serves.
            let stable = retained_revision(&service, slot.slot, tasks).or_else(|| {
                super::paused::retained_revision(builder, &service, tasks).filter(|_| stops_first)
            });
            let paused =
                fallback.filter(|it| !replaces_outdated(&service) && it.applies_to_slot(state, tasks));
            let revision = stable.as_ref().or(paused.map(|it| &it.stable)).unwrap_or(&service);
            let blocks_other_slots = replace(builder, revision, &slot, tasks, concurrent_fallback);
            if let Some(spares) = spares.filter(|_| blocks_other_slots) {
                spares.record_replacement(&slot);
            }
            // A slot that the previous release has taken down counts, or each quick update would take down one more.
            let has_predecessor = tasks.len() > slot.tasks.len();
            let is_trial = has_predecessor && slot.tasks.iter().any(|task| task.node.is_some());
            budget = budget.saturating_sub(usize::from(blocks_other_slots && (uses_budget || is_trial)));
        } else {
            builder.record_wait(WaitSubject::Slot(id, slot.slot), WaitReason::ParallelismLimit);
        }
    }
    false
}

/// Ends the update of a one-shot service that was restored as completed. The tasks of its last run stay for their logs.
pub(super) fn skip_run(builder: &mut PlanBuilder, service: &Service) {
    let slots = builder.slots(service.id);
    for task in
        slots.values().flatten().filter(|task| task.is_wanted() && task.observed != Observed::Completed)
    {
        builder.set_desired_state(task.id, crate::model::Desired::Shutdown);
    }
    if let Some(status) = service.update_status.clone().filter(|_| is_updating(service)) {
        complete_update(builder, service, status, &Slots::new(), &BTreeSet::new());
    }
}

/// Pauses or rolls back a rolling update if too many of its tasks have failed. Returns whether it did.
pub(super) fn stop_if_tasks_failed(
    builder: &mut PlanBuilder,
    service: &Service,
    admit_rollback: AdmitRollback,
) -> bool {
    let is_rolling = is_updating(service) && service.traffic_split().is_none();
    let Some(status) = service.update_status.as_ref().filter(|_| is_rolling) else { return false };
    let slots = builder.slots(service.id);
    let Some(failure) = task_failure(builder.state(), service, status, &slots) else { return false };
    pause_or_roll_back(builder, service, status.clone(), failure, admit_rollback);
    true
}

/// Updates running tasks in place if only their limits, or files that need no restart, have changed. All such tasks are
/// updated at once, since none has to restart. If a task's node lacks the capacity, the task is replaced as usual.
fn update_in_place(builder: &mut PlanBuilder, service: &Arc<Service>) {
    if builder.state().feature_level() < level::RUNTIME_OPTIONS || !replaces_outdated(service) {
        return;
    }
    // A task that is not running yet is replaced instead, because its node may still be writing its files.
    let has_files = |task: &Task| {
        task.observed == Observed::Running || task.spec.payload_ids().eq(service.spec.task.payload_ids())
    };
    let can_update = |task: &Task| {
        task.is_live()
            && task.is_wanted()
            && has_files(task)
            && !service.keeps_slot_on_old_revision(task.slot)
            && task.spec_version != service.spec_version
            && task.spec != service.spec.task
            && task.spec.can_update_in_place_to(&service.spec.task)
    };
    let tasks = builder.unsettled_slots(service);
    for task in tasks.values().flatten().filter(|task| can_update(task)) {
        let state = builder.state();
        if !state.is_lost(task) && !is_drained(state, task) && has_capacity(state, service, task) {
            builder.propose(Change::UpdateInPlace { task: task.id, spec_version: service.spec_version });
        }
    }
}

/// Whether a task's node has capacity for the service's new reservations, besides those of its other tasks.
fn has_capacity(state: &State, service: &Service, task: &Task) -> bool {
    let Some(node) = state.node_of_task(task) else { return false };
    let requested = service.spec.task.total_reservations();
    let current = task.spec.total_reservations();
    let other_tasks = state.tasks_on(node.id).filter(|other| other.is_live() && other.id != task.id);
    let (cpus, memory) = other_tasks.fold((0_u64, 0_u64), |(cpus, memory), other| {
        let reserved = other.spec.total_reservations();
        (cpus.saturating_add(reserved.nano_cpus), memory.saturating_add(reserved.memory_bytes))
    });
    if !level::node_supports(node, &service.spec.task) {
        return false;
    }
    let capacity = node.description.capacity;
    let fits = |used: u64, current: u64, requested: u64, capacity: u64| {
        requested <= current || used.saturating_add(requested) <= capacity
    };
    fits(cpus, current.nano_cpus, requested.nano_cpus, capacity.nano_cpus)
        && fits(memory, current.memory_bytes, requested.memory_bytes, capacity.memory_bytes)
}

fn is_updating(service: &Service) -> bool {
    service.update_status.as_ref().is_some_and(|status| status.state.is_in_progress())
        && !service.is_update_suspended()
}

/// Whether tasks with an outdated spec should be replaced. This stays true after an update completes, for tasks that
/// could not be replaced because their node was paused or lost.
pub(super) fn replaces_outdated(service: &Service) -> bool {
    service.update_status.as_ref().is_none_or(|status| !status.state.is_paused())
        && !service.is_update_suspended()
}

/// A slot with tasks that must be replaced.
struct OutdatedSlot {
    slot: Slot,
    tasks: Vec<Arc<Task>>,
    /// Whether the tasks must move regardless of their spec: their node is drained, or they are being rebalanced.
    must_move: bool,
    /// Whether the slot already has a replacement for its outdated tasks.
    has_successor: bool,
}

impl OutdatedSlot {
    fn from_slot(state: &State, service: &Service, slot: Slot, tasks: &[Arc<Task>]) -> Option<Self> {
        let should_update = replaces_outdated(service) && global::can_slot_get_task(state, service, slot);
        let present = tasks.iter().filter(|task| task.is_live() && task.is_wanted() && !state.is_lost(task));
        let mut outgoing = Vec::new();
        let mut drained = false;
        let mut has_successor = false;
        for task in present {
            let must_leave = must_leave_node(state, service, task);
            if must_leave || should_update && !is_current(state, service, task) {
                drained |= must_leave;
                outgoing.push(task.clone());
            } else {
                has_successor = true;
            }
        }
        let tasks = outgoing;
        (!tasks.is_empty()).then_some(Self { slot, tasks, must_move: drained, has_successor })
    }

    fn is_serving(&self) -> bool {
        self.tasks.iter().any(|task| task.is_serving())
    }

    fn is_running(&self) -> bool {
        self.tasks.iter().any(|task| task.observed == Observed::Running)
    }
}

/// Whether a task's node is drained.
pub(super) fn is_drained(state: &State, task: &Task) -> bool {
    state.node_of_task(task).is_some_and(|node| node.availability == Availability::Drain)
}

/// Whether a task's node would accept its replacement, given the capacity.
fn can_replace_on_node(state: &State, service: &Service, task: &Task) -> bool {
    let is_bound = service.spec.mode.is_global() || volume_use::is_pinned(state, task);
    state.node_of_task(task).is_some_and(|node| {
        global::is_eligible_node(node, &service.spec.task) && (is_bound || !node.has_disk_pressure())
    })
}

/// Whether a task leaves its drained node although the restart policy has given up on `tried`. It stays only if its
/// replacement has to run first, and one has exited since the node last changed.
fn is_drain_unattempted(state: &State, service: &Service, task: &Task, tried: &[Arc<Task>]) -> bool {
    let stops_first = service.active_update_config().order != UpdateOrder::StartFirst
        && !stays_until_prepared(state, service, task);
    let changed_later = |node: &Arc<Node>| tried.iter().all(|ended| ended.meta.version < node.meta.version);
    is_drained(state, task) && (stops_first || state.node_of_task(task).is_some_and(changed_later))
}

/// A later task of the same slot that has exited by itself, and that the restart policy has not replaced.
pub(crate) fn exited_replacement<'a>(state: &'a State, task: &Task) -> Option<&'a Arc<Task>> {
    let newest = state.tasks_in_slot(task.service, task.slot).max_by_key(|other| other.meta.number)?;
    (newest.id != task.id && newest.is_wanted() && !newest.is_live()).then_some(newest)
}

/// Whether a task stays on a drained node for now, because its service's disruption budget is used up.
pub(crate) fn is_blocked_by_disruption_budget(state: &State, task: &Task) -> bool {
    let is_used_up =
        |service: &Arc<Service>| crate::rules::disruption::remaining_budget(state, service) == Some(0);
    task.is_serving() && is_drained(state, task) && state.service(task.service).is_some_and(is_used_up)
}

/// Whether a task must leave its node: the node is drained, or the task is being rebalanced.
pub(super) fn must_leave_node(state: &State, service: &Service, task: &Task) -> bool {
    is_drained(state, task) || service.move_reason(task.id).is_some()
}

/// Whether a task is due to be replaced. If its update is paused, the replacement waits until the update resumes.
pub(super) fn needs_replacement(state: &State, service: &Service, task: &Task) -> bool {
    must_leave_node(state, service, task) || !is_current(state, service, task)
}

/// Whether a task runs the service's current spec. Two kinds of difference are ignored: placement rules that still
/// allow the task's node, and the restart and node-loss policies.
pub(crate) fn is_current(state: &State, service: &Service, task: &Task) -> bool {
    // Compare the versions first, which avoids the node lookup for most tasks.
    task.spec_version == service.spec_version
        || runs_spec_of(service, task, state.node_of_task(task).map(|node| &**node))
}

/// As [`is_current`], for clients without the cluster's state. `node` is the task's node.
pub(crate) fn runs_spec_of(service: &Service, task: &Task, node: Option<&Node>) -> bool {
    if task.spec_version == service.spec_version
        || service.keeps_slot_on_old_revision(task.slot)
        || service.spec.update.on_delete && task.spec.force == service.spec.task.force
        || task.spec == service.spec.task
    {
        return true;
    }
    // Turning fencing on or off requires a new task, because a node must know at task start whether to fence it.
    if task.spec.is_fenced() != service.spec.task.is_fenced() {
        return false;
    }
    let placement = service.spec.task.placement.clone();
    let restart = service.spec.task.restart.clone();
    let on_node_loss = service.spec.task.on_node_loss;
    let placed_well = placement == task.spec.placement
        || node.is_some_and(|node| matching::may_stay_on_node(&placement, node));
    placed_well
        && TaskSpec { placement, restart, on_node_loss, ..TaskSpec::clone(&task.spec) } == *service.spec.task
}

/// Whether a task runs the service's current spec, or cannot be replaced before its node accepts tasks again.
pub(crate) fn is_current_or_unreplaceable(state: &State, service: &Service, task: &Task) -> bool {
    let suits_image = |node: &Arc<Node>| matching::supports_node_platform(&service.spec.task.placement, node);
    is_current(state, service, task)
        || !global::can_slot_get_task(state, service, task.slot)
            && state.node_of_task(task).is_none_or(suits_image)
}

/// Creates a slot's next task. The old task stops now, or once the new one is prepared or runs. If the new spec has already
/// failed in this slot, the restart policy decides whether to try again. A slot that a lost task reserves gets no new
/// task. Returns whether other slots must wait for this slot; they do not wait for a slot that failed. With
/// `concurrent_fallback`, a fallback task that is still starting stays too.
fn replace(
    builder: &mut PlanBuilder,
    service: &Service,
    outdated: &OutdatedSlot,
    tasks: &[Arc<Task>],
    concurrent_fallback: Option<&Fallback<'_>>,
) -> bool {
    if outdated.tasks.iter().any(|task| data::awaits_volume_move(builder.state(), task, true)) {
        return true;
    }
    let is_replaced = |task: &Task| outdated.tasks.iter().any(|old| old.id == task.id);
    // An exit that a later task of the same spec has outlived says nothing about that task's replacement.
    let is_outlived = |task: &Task| {
        let is_later =
            |old: &Arc<Task>| old.spec_version == task.spec_version && old.meta.number > task.meta.number;
        task.is_wanted() && !task.is_live() && outdated.tasks.iter().any(is_later)
    };
    let tried: Vec<_> = tasks
        .iter()
        .filter(|task| task.spec_version == service.spec_version && !is_replaced(task) && !is_outlived(task))
        .cloned()
        .collect();
    let now = StartSchedule { not_before: builder.now, ..StartSchedule::default() };
    let Some(old) = outdated.tasks.last() else { return false };
    let first_attempt = inherit_restart_counters(old, service.spec_version, now);
    let start = match restart::decide_restart(service, &tried, builder.now) {
        _ if tried.is_empty() => first_attempt,
        RestartDecision::At(start) => start,
        RestartDecision::Wait(until) => {
            builder.defer_until(WaitSubject::Slot(service.id, outdated.slot), until, WaitReason::Restart);
            return false;
        }
        RestartDecision::Never if is_drain_unattempted(builder.state(), service, old, &tried) => {
            first_attempt
        }
        RestartDecision::Never => return false,
    };
    // A task that is pinned by its volume can only be replaced on the drained node, so it stops without waiting for
    // its replacement.
    let state = builder.state();
    let is_bound = |task: &Arc<Task>| {
        state.node_loss_policy(task) == OnNodeLoss::Wait && volume_use::is_pinned(state, task)
    };
    let is_pinned = outdated.must_move && outdated.tasks.iter().any(is_bound);
    let is_kept = |task: &Task| {
        task.observed == Observed::Running || concurrent_fallback.is_some_and(|it| it.is_starting(task))
    };
    let may_stay = !is_pinned && crate::reconcile::quota::allows_overlap(state, service);
    let overlaps = service.active_update_config().order == UpdateOrder::StartFirst
        && outdated.tasks.iter().any(|task| is_kept(task))
        && may_stay;
    let awaits_successor = |task: &Task| may_stay && stays_until_prepared(state, service, task);
    let stays = |task: &Task| overlaps && is_kept(task) || awaits_successor(task);
    for task in Vec::from_iter(outdated.tasks.iter().filter(|task| !stays(task))) {
        builder.stop_or_remove_task(task);
    }
    if tasks.iter().any(|task| task.is_live() && task.is_wanted() && builder.state().keeps_slot(task)) {
        return false;
    }
    let collides =
        outdated.tasks.iter().any(|old| data::has_write_conflict(builder.state(), old, &service.spec.task));
    let occupied =
        if overlaps && !collides { OccupiedSlots::new() } else { builder.state().occupied_slots(service.id) };
    builder.create_task(service, outdated.slot, start, &occupied);
    let first_try = start.failures == 0;
    for exited_task in tried.iter().filter(|task| !task.is_live() && task.is_wanted()) {
        builder.set_desired_state(exited_task.id, crate::model::Desired::Shutdown);
    }
    first_try
}

/// Whether a slot has a new task that is not running yet, or has not run for long enough. A slot whose new task has
/// failed does not block other slots, unless the update [waits for it](awaits_recovery).
fn is_slot_updating(builder: &mut PlanBuilder, service: &Service, tasks: &[Arc<Task>]) -> bool {
    let state = builder.state();
    if awaits_recovery(state, service, tasks) {
        return true;
    }
    let new = tasks.iter().rfind(|task| {
        task.is_live()
            && task.is_wanted()
            && !state.is_lost(task)
            && !must_leave_node(state, service, task)
            && is_current(state, service, task)
    });
    let Some(new) = new else { return false };
    let is_fallback =
        |task: &Arc<Task>| service.falls_back_to_stable_revision() && !is_current(state, service, task);
    let has_predecessor = tasks.first().is_some_and(|first| first.meta.number < new.meta.number)
        || tasks.iter().any(is_fallback);
    if new.failures > 0 || !has_predecessor {
        return false;
    }
    let running_at = new.status.running_at.filter(|_| new.observed == Observed::Running);
    let Some(running_at) = running_at else { return true };
    let due = running_at.after(service.active_update_config().delay_between_slots());
    if due > builder.now {
        builder.defer_until(WaitSubject::Slot(service.id, new.slot), due, WaitReason::UpdateDelay);
    }
    due > builder.now
}

/// Whether an update must wait for a slot in which the new spec has failed. This applies only to services whose
/// containers restart in place, as in Kubernetes.
fn awaits_recovery(state: &State, service: &Service, tasks: &[Arc<Task>]) -> bool {
    let tried = || tasks.iter().filter(|task| task.spec_version == service.spec_version);
    service.spec.task.restart.in_place
        && is_updating(service)
        && service.active_update_config().failure_action != FailureAction::Continue
        && tried().any(|task| {
            matches!(task.observed, Observed::Failed | Observed::Rejected) || task.container_restarts() > 0
        })
        && !tried().any(|task| task.is_serving() || task.observed == Observed::Completed)
        && tried().all(|task| global::can_slot_get_task(state, service, task.slot))
}

/// Whether new tasks wait for the old tasks of all slots to stop, as in Kubernetes' `Recreate` strategy.
pub(super) fn awaits_all_stopped(state: &State, service: &Service) -> bool {
    let config = service.active_update_config();
    let is_stopping = |task: &Arc<Task>| !task.is_wanted() && !state.is_lost(task);
    service.spec.task.restart.in_place
        && is_updating(service)
        && (config.order, config.parallelism) == (UpdateOrder::StopFirst, 0)
        && state.possibly_running_tasks(service.id).any(is_stopping)
}

/// Whether any slot has a task that may still start for the first time; `stalled` slots do not count.
fn awaits_first_start(state: &State, slots: &Slots, stalled: &BTreeSet<Slot>) -> bool {
    let progressing = slots.iter().filter(|(slot, _)| !stalled.contains(slot));
    progressing.flat_map(|(_, tasks)| tasks).any(|task| {
        task.is_live()
            && task.is_wanted()
            && !state.is_lost(task)
            && task.failures == 0
            && task.status.running_at.is_none()
    })
}

/// Whether the first tasks with a new spec are still in their monitor period. Until one of them has run long
/// enough, no other slot is replaced.
fn is_in_monitor_period(builder: &mut PlanBuilder, service: &Service, slots: &Slots) -> bool {
    let update_config = service.active_update_config();
    if update_config.failure_action == FailureAction::Continue {
        return false;
    }
    let state = builder.state();
    let runs = |task: &&Arc<Task>| {
        task.observed == Observed::Running
            && !service.keeps_slot_on_old_revision(task.slot)
            && task.is_wanted()
            && !state.is_lost(task)
            && is_current(state, service, task)
    };
    let first = slots.values().flatten().filter(runs).filter_map(|task| task.status.running_at).min();
    let monitor = stability::monitor_wait(state, update_config);
    match first.map(|first| first.after(monitor)).filter(|due| *due > builder.now) {
        Some(due) => {
            builder.defer_until(WaitSubject::Service(service.id), due, WaitReason::MonitorPeriod);
            true
        }
        None => false,
    }
}

#[cfg(test)]
mod tests;
