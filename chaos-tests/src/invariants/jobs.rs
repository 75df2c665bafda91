//! Checks that jobs finish, and that completed work is not repeated.

use super::placement::is_eligible;
use super::{CheckResult, Step, fail, is_lost};
use rswarm_control::model::{Desired, Mode, Observed, RestartCondition, Service, Slot, Task};
use rswarm_control::{Change, State, TaskId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Checks that a job has finished, or that each remaining slot is running, waiting for a reason, or abandoned.
pub(super) fn check_job_converged(
    state: &State,
    service: &Service,
    slots: &BTreeMap<Slot, Vec<&Arc<Task>>>,
) -> CheckResult {
    let name = &service.spec.name;
    let has_completed =
        |tasks: &Vec<&Arc<Task>>| tasks.iter().any(|task| task.observed == Observed::Completed);
    let is_active = |task: &Task| task.is_live() && task.is_wanted() && !is_lost(state, task);
    let mut idle =
        slots.values().filter(|tasks| !has_completed(tasks) && !tasks.iter().any(|task| is_active(task)));
    let active_task = slots.values().flatten().find(|task| is_active(task));
    if service.expired_at.is_some() {
        return active_task
            .map_or(Ok(()), |task| fail(format!("{} outlives its job's deadline", task.name())));
    }
    if service.skips_run {
        return active_task.map_or(Ok(()), |task| fail(format!("a rollback has rerun {}", task.name())));
    }
    let complete = match service.spec.mode {
        Mode::ReplicatedJob { completions, .. } => slots.len() == completions as usize,
        _ => state.nodes().all(|n| !is_eligible(n, service) || slots.contains_key(&Slot::Node(n.id))),
    };
    let has_deadline = !service.spec.mode.deadline().is_zero();
    if has_deadline && !slots.values().all(has_completed) {
        return fail(format!("{name} is not over yet, and its deadline is still to come"));
    }
    if !complete && active_task.is_none() && !has_deadline {
        return fail(format!("{name} has {} slots, and no task is active", slots.len()));
    }
    let policy = &service.spec.task.restart;
    let may_give_up = policy.condition == RestartCondition::None || policy.max_attempts.is_some();
    let is_unavailable = |tasks: &Vec<&Arc<Task>>| {
        let node = tasks.first().and_then(|task| task.slot.node()).and_then(|node| state.node(node));
        node.is_some_and(|node| !is_eligible(node, service))
    };
    match idle.find(|tasks| !may_give_up && !is_unavailable(tasks)) {
        None => Ok(()),
        Some(tasks) => fail(format!("{name} does not restart slot {:?}", tasks.last().map(|task| task.slot))),
    }
}

/// Checks that a prepared task is not started in a job's slot that has completed.
fn check_completed_slot_stays_idle(state: &State, started: TaskId) -> CheckResult {
    let Some(task) = state.task(started) else { return Ok(()) };
    let is_job = state.service(task.service).is_some_and(|service| service.spec.mode.is_job());
    let has_completed_slot = |other: &Task| {
        (other.slot, other.spec_version) == (task.slot, task.spec_version)
            && other.observed == Observed::Completed
            && other.desired != Desired::Remove
    };
    if is_job && state.tasks_of(task.service).any(|other| has_completed_slot(other)) {
        return fail(format!("{} is started again", task.name()));
    }
    Ok(())
}

pub(super) fn check_jobs_not_rerun(step: &Step<'_>) -> CheckResult {
    for change in &step.proposal.changes {
        if let Change::SetDesired { task, desired: Desired::Running } = change {
            check_completed_slot_stays_idle(step.before, *task)?;
        }
        let Change::CreateTask(new) = change else { continue };
        let Some(service) = step.after.service(new.service).filter(|service| service.spec.mode.is_job())
        else {
            continue;
        };
        let of_run = |state: &State| {
            let tasks = state.tasks_of(new.service).filter(|task| task.spec_version == new.spec_version);
            tasks.filter(|task| task.desired != Desired::Remove).cloned().collect::<Vec<_>>()
        };
        let is_completed = |task: &Arc<Task>| task.slot == new.slot && task.observed == Observed::Completed;
        // A task may complete while the plan that stops it is in flight. Its replacement then must not start.
        let known = if new.desired == Desired::Ready { step.planned_from } else { step.before };
        if of_run(known).iter().any(is_completed) {
            return fail(format!("{}.{} is run again", service.spec.name, new.slot));
        }
        let active = |state: &State| {
            let live = of_run(state).into_iter().filter(|task| task.is_live() && task.is_wanted());
            live.filter(|task| !is_lost(state, task)).map(|task| task.slot).collect::<BTreeSet<_>>().len()
        };
        let before = active(step.before);
        let after = active(step.after);
        if let Mode::ReplicatedJob { max_concurrent: max @ 1.., .. } = service.spec.mode
            && after > before
            && after > max as usize
        {
            return fail(format!(
                "{after} tasks of {} are active, but the limit is {max}",
                service.spec.name
            ));
        }
    }
    Ok(())
}
