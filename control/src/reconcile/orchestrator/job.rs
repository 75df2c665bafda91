//! Jobs: tasks that run to completion, once for each version of the task spec.

use super::pass_budget::SLOTS_PER_PASS_MAX;
use super::slots::{Slots, open_slots, will_not_restart};
use super::{global, one_shot, update};
use crate::model::{Desired, Mode, Observed, RestartCondition, Service, Slot, Task};
use crate::reconcile::plan::{OccupiedSlots, PlanBuilder, StartSchedule};
use crate::state::{Change, State};
use crate::time::Timestamp;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Creates the next slots, and stops tasks that the job no longer needs. Returns whether the job continues.
pub(super) fn run(builder: &mut PlanBuilder, service: &Service) -> bool {
    let is_outdated =
        |task: &&Arc<Task>| task.spec_version != service.spec_version && task.desired != Desired::Remove;
    for task in builder.state().tasks_of(service.id).filter(is_outdated).cloned().collect::<Vec<_>>() {
        builder.set_desired_state(task.id, Desired::Remove);
    }
    if expire_if_overdue(builder, service) || expire_if_exhausted(builder, service) {
        let live = |task: &&Arc<Task>| task.is_live() && task.is_wanted();
        for task in builder.state().tasks_of(service.id).filter(live).cloned().collect::<Vec<_>>() {
            builder.stop_or_remove_task(&task);
        }
        return false;
    }
    for tasks in open_slots(builder.state(), service.id).values() {
        let is_complete = is_done(tasks);
        for task in tasks.iter().filter(|task| task.is_live() && task.is_wanted()) {
            // A completed slot can still have a live replacement task, if the original finished while its node seemed
            // lost. Stop such tasks, and those on drained nodes.
            if is_complete
                || update::is_drained(builder.state(), task)
                    && !update::is_blocked_by_disruption_budget(builder.state(), task)
            {
                builder.stop_or_remove_task(task);
            }
        }
    }
    match service.spec.mode {
        Mode::GlobalJob { .. } if is_past_deadline(service, builder.now) => {}
        Mode::GlobalJob { .. } => global::scale(builder, service),
        _ => scale_slots(builder, service),
    }
    true
}

/// Gives each slot of a job that was restored as completed a task that says so. Docker's clients wait for those, and a
/// scale-up then runs only the slots that it adds.
pub(super) fn complete_without_running(builder: &mut PlanBuilder, service: &Service) {
    let Mode::ReplicatedJob { completions, .. } = service.spec.mode else { return };
    let current_task = |state: &State, slot| {
        let mut tasks = state.tasks_in_slot(service.id, slot);
        tasks.find(|task| task.spec_version == service.spec_version).map(|task| task.id)
    };
    let slots = (1..=completions).map(Slot::Replica);
    let empty = slots.filter(|slot| current_task(builder.state(), *slot).is_none());
    for slot in empty.take(SLOTS_PER_PASS_MAX).collect::<Vec<_>>() {
        let start = StartSchedule { not_before: builder.now, ..StartSchedule::default() };
        builder.create_task(service, slot, start, &OccupiedSlots::new());
        if let Some(task) = current_task(builder.state(), slot) {
            builder.propose(Change::EndTask {
                task,
                observed: Observed::Completed,
                message: one_shot::NOT_RUN_AGAIN.into(),
            });
        }
    }
}

/// Creates slots, lowest free number first, up to the concurrency limit. Removes slots that the spec no longer
/// requires.
fn scale_slots(builder: &mut PlanBuilder, service: &Service) {
    let completions = service.spec.mode.replicas().unwrap_or(0);
    let concurrency = service.spec.mode.max_concurrency();
    let mut slots = open_slots(builder.state(), service.id);
    let surplus = slots.split_off(&Slot::Replica(completions.saturating_add(1)));
    for task in surplus.values().flatten() {
        builder.set_desired_state(task.id, Desired::Remove);
    }
    let active_slots = active_slot_count(builder.state(), service, &slots);
    let budget = (concurrency as usize).saturating_sub(active_slots).min(SLOTS_PER_PASS_MAX);
    let free = (1..=completions).map(Slot::Replica).filter(|slot| !slots.contains_key(slot));
    let free: Vec<Slot> = free.take(budget).collect();
    let occupied = builder.state().occupied_slots(service.id);
    for slot in free {
        builder.create_task(
            service,
            slot,
            StartSchedule { not_before: builder.now, ..StartSchedule::default() },
            &occupied,
        );
    }
}

/// The number of slots that have neither completed nor exhausted their restart policy, plus the tasks of earlier runs
/// that have not stopped yet.
fn active_slot_count(state: &State, service: &Service, slots: &Slots) -> usize {
    let stopping_tasks =
        state.possibly_running_tasks(service.id).filter(|task| task.desired == Desired::Remove);
    let open = slots.values().filter(|tasks| !is_done(tasks) && !will_not_restart(service, tasks));
    stopping_tasks.count() + open.count()
}

/// Whether a job's slot has completed. All of `tasks` must have the current spec version.
pub(crate) fn is_done(tasks: &[Arc<Task>]) -> bool {
    tasks.iter().any(|task| task.observed == Observed::Completed)
}

pub(crate) fn completed_slot_count(state: &State, service: &Service) -> u32 {
    if service.skips_run {
        return service.spec.mode.replicas().unwrap_or_else(|| global::eligible_node_count(state, service));
    }
    let completed = state
        .tasks_of(service.id)
        .filter(|task| task.observed == Observed::Completed && task.spec_version == service.spec_version)
        .filter(|task| task.desired != Desired::Remove)
        .map(|task| task.slot);
    u32::try_from(completed.collect::<std::collections::BTreeSet<_>>().len()).unwrap_or(u32::MAX)
}

/// The number of failed attempts in all slots of a job's run, including those whose tasks are no longer recorded.
pub fn failed_attempt_count(state: &State, service: &Service) -> u32 {
    let mut slots: BTreeMap<Slot, u32> = BTreeMap::new();
    for task in state.tasks_of(service.id).filter(|task| task.spec_version == service.spec_version) {
        let has_failed = matches!(task.observed, Observed::Failed | Observed::Rejected)
            || task.observed == Observed::Shutdown && task.is_wanted();
        let count = slots.entry(task.slot).or_default();
        *count = task.counted_restarts().saturating_add(has_failed.into()).max(*count);
    }
    slots.into_values().fold(0, u32::saturating_add)
}

/// Whether a job was stopped because it exhausted the retry limit that its slots share.
pub(crate) fn has_exhausted_attempts(service: &Service) -> bool {
    service.spec.task.restart.shares_attempts
        && service.expired_at.is_some_and(|at| service.job_deadline_at().is_none_or(|due| at < due))
}

/// Stops a job's run if it has exhausted the retry limit that its slots share, and returns whether it did.
fn expire_if_exhausted(builder: &mut PlanBuilder, service: &Service) -> bool {
    let state = builder.state();
    let policy = &service.spec.task.restart;
    let retries = if policy.condition == RestartCondition::None { Some(0) } else { policy.max_attempts };
    let is_exhausted = policy.shares_attempts
        && retries.is_some_and(|max| {
            failed_attempt_count(state, service) > max || max == 0 && was_evicted(state, service)
        })
        && global::desired_task_count(state, service) > 0;
    if is_exhausted {
        builder.propose(Change::ExpireJob { service: service.id, spec_version: service.spec_version });
    }
    is_exhausted
}

/// Whether the latest task of a slot was stopped after it had started. Running it again would be a retry.
fn was_evicted(state: &State, service: &Service) -> bool {
    let is_evicted = |task: &Arc<Task>| task.desired == Desired::Shutdown && task.status.running_at.is_some();
    open_slots(state, service.id)
        .values()
        .any(|tasks| !is_done(tasks) && tasks.last().is_some_and(is_evicted))
}

/// Whether a job's run has passed its deadline; if so, the expiry is recorded. A run that completed before its deadline
/// is not affected.
fn expire_if_overdue(builder: &mut PlanBuilder, service: &Service) -> bool {
    if service.expired_at.is_some() {
        return true;
    }
    let Some(due) = service.job_deadline_at() else { return false };
    let slots = open_slots(builder.state(), service.id);
    let is_complete = match service.spec.mode.replicas() {
        Some(completions) => completed_slot_count(builder.state(), service) >= completions,
        None => slots.values().all(|tasks| is_done(tasks)),
    };
    if is_complete {
        return false;
    }
    if due > builder.now {
        builder.wake_at(due);
        return false;
    }
    builder.propose(Change::ExpireJob { service: service.id, spec_version: service.spec_version });
    true
}

/// Whether a job run's deadline has passed, so that no tasks are started on further nodes.
pub(crate) fn is_past_deadline(service: &Service, now: Timestamp) -> bool {
    service.expired_at.is_some() || service.job_deadline_at().is_some_and(|due| due <= now)
}

#[cfg(test)]
mod tests {
    use crate::model::{Mode, NodeStatus, Observed, RestartCondition};
    use crate::testing::{spec, testbed, with_task};
    use std::time::Duration;

    #[test]
    fn a_replacement_is_stale_once_the_lost_task_has_completed() {
        let mut testbed = testbed();
        let mut job =
            with_task(spec("migrate", 1), |task| task.restart.condition = RestartCondition::OnFailure);
        job.mode = Mode::ReplicatedJob { completions: 1, max_concurrent: 0, deadline: Duration::ZERO };
        let job = testbed.service(job);
        testbed.settle();
        let task = testbed.tasks(job).remove(0);
        let node = task.node.expect("it runs");
        let since = testbed.now;
        testbed.alter(node, |node| (node.status, node.status_since) = (NodeStatus::Down, since));
        testbed.heartbeats.remove_node(node);

        let plan = crate::tick(&testbed.state, &testbed.heartbeats, testbed.now);
        testbed.report(task.id, Observed::Completed);
        let stale = testbed.commit(plan.changes).expect_err("the plan starts another task");
        assert!(stale.to_string().contains("has completed"), "{stale}");
        testbed.tick();
        assert_eq!(testbed.tasks(job).len(), 1);
    }
}
