//! Decides whether a run has succeeded or failed.

use crate::model::{Availability, Service, Slot, Task};
use crate::reconcile::convergence::{blocked_reason, total_task_count};
use crate::reconcile::orchestrator::{
    format_seconds, is_done, open_slots, was_interrupted, will_not_restart,
};
use crate::reconcile::scheduler::satisfies_constraints;
use crate::rules::volume_use::list;
use crate::state::State;
use crate::time::Timestamp;
use std::sync::Arc;

/// The result of a run, with the reason for a failure; `None` while the run can still make progress.
pub(super) fn outcome(state: &State, service: &Service, now: Timestamp) -> Option<Result<(), String>> {
    let slots = open_slots(state, service.id);
    let unfinished: Vec<&Vec<Arc<Task>>> = slots.values().filter(|tasks| !is_done(tasks)).collect();
    let mut attempts = unfinished.iter().filter_map(|tasks| tasks.last());
    let is_interrupted = |task: &&Arc<Task>| {
        if task.is_live() && task.is_wanted() {
            state.is_lost(task)
                || state.node_of_task(task).is_some_and(|it| it.availability == Availability::Drain)
        } else {
            was_interrupted(task)
        }
    };
    if let Some(task) = attempts.clone().find(is_interrupted).filter(|_| state.runs_at_most_once(service)) {
        return Some(Err(format!(
            "{}, and --at-most-once forbids another attempt",
            describe_failure(state, task)
        )));
    }
    let failed: Vec<&Arc<Task>> = unfinished
        .iter()
        .filter(|tasks| has_failed(state, service, tasks))
        .filter_map(|tasks| tasks.last())
        .collect();
    let is_working = |task: &Arc<Task>| task.is_live() && task.is_wanted() && !state.is_lost(task);
    // This can exceed a global job's total task count, which excludes nodes that are no longer eligible.
    let finished_count = slots.len() - unfinished.len() + failed.len();
    if !slots.is_empty()
        && finished_count >= total_task_count(state, service) as usize
        && !attempts.clone().any(is_working)
    {
        let culprit = failed.first().copied().or_else(|| attempts.next());
        return Some(culprit.map_or(Ok(()), |task| Err(describe_failure(state, task))));
    }
    if crate::reconcile::orchestrator::has_exhausted_attempts(service) {
        return Some(Err("stopped after too many failures".into()));
    }
    let is_overdue = service.expired_at.is_some() || service.job_deadline_at().is_some_and(|due| due <= now);
    is_overdue.then(|| {
        let waiting = attempts.find(|task| !task.note.is_empty()).map(|task| format!(": {}", task.note));
        let waiting = waiting.or_else(|| Some(format!(": it {}", blocked_reason(state, service)?)));
        let deadline = format_seconds(service.spec.mode.deadline());
        Err(format!("stopped at its deadline after {deadline}{}", waiting.unwrap_or_default()))
    })
}

/// Names the lost nodes that a global run has left out, if there are any.
pub(super) fn describe_omitted_nodes(state: &State, service: &Service) -> Option<String> {
    let slots = service.spec.mode.is_global().then(|| open_slots(state, service.id))?;
    let omitted = state.nodes().filter(|node| {
        node.status.is_lost()
            && node.availability == Availability::Active
            && satisfies_constraints(&service.spec.task.placement, node)
            && !slots.contains_key(&Slot::Node(node.id))
    });
    let names = list(omitted.map(|node| &node.hostname));
    (!names.is_empty()).then(|| format!("left out nodes that were down: {names}"))
}

/// Whether a slot has exhausted its restart policy. Earlier attempts on lost nodes do not matter.
fn has_failed(state: &State, service: &Service, tasks: &[Arc<Task>]) -> bool {
    let known_tasks: Vec<_> =
        tasks.iter().filter(|task| !task.is_live() || !state.is_lost(task)).cloned().collect();
    tasks.last().is_some_and(|task| !task.is_live()) && will_not_restart(service, &known_tasks)
}

fn describe_failure(state: &State, task: &Task) -> String {
    match state.node_of_task(task) {
        None if was_interrupted(task) => "its node was removed".into(),
        None => task.status_text(),
        Some(node) if !was_interrupted(task) => format!("{} (on {})", task.status_text(), node.hostname),
        Some(node) if node.status.is_lost() => format!("its node {} was lost", node.hostname),
        Some(node) if node.availability == Availability::Drain => {
            format!("its node {} was drained", node.hostname)
        }
        Some(node) => format!("its task on {} was stopped", node.hostname),
    }
}
