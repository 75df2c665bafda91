//! Ends an update: completes it, or detects its failure and pauses it or rolls it back.

use super::{awaits_first_start, awaits_recovery, is_current};
use crate::ids::TaskId;
use crate::model::{
    FailureAction, Observed, Service, Slot, Step, Task, Transition, UpdateState, UpdateStatus, matching,
};
use crate::reconcile::orchestrator::slots::{Slots, has_exited_early};
use crate::reconcile::orchestrator::{AdmitRollback, data, global};
use crate::reconcile::plan::{PlanBuilder, WaitReason, WaitSubject};
use crate::rules::stability;
use crate::state::{Change, Rollback, State};
use crate::time::Timestamp;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The author name recorded on a service revision that an automatic rollback creates.
pub const AUTO_ROLLBACK_AUTHOR: &str = "rswarm";

/// The reason why an update cannot continue.
pub(super) struct UpdateFailure {
    /// The cause, worded to follow "update paused", such as `due to …`.
    reason: String,
    failed_task: Option<TaskId>,
    /// Whether the update failed by missing its progress deadline, rather than because a task failed.
    timed_out: bool,
}

pub(super) fn detect_failure(
    builder: &mut PlanBuilder,
    service: &Service,
    status: &UpdateStatus,
    slots: &Slots,
    stalled: &BTreeSet<Slot>,
) -> Option<UpdateFailure> {
    if let Some(failure) = task_failure(builder.state(), service, status, slots) {
        return Some(failure);
    }
    if let Some(failure) = platform_failure(builder.state(), service, slots) {
        return Some(failure);
    }
    let due = progress_deadline(builder.state(), service, status, slots)?;
    let outdated = |task: &Arc<Task>| {
        task.is_live()
            && task.is_wanted()
            && !builder.state().is_lost(task)
            && !is_current(builder.state(), service, task)
            && global::can_slot_get_task(builder.state(), service, task.slot)
    };
    let is_failing = slots.values().any(|tasks| awaits_recovery(builder.state(), service, tasks));
    let is_unfinished = is_failing
        || awaits_first_start(builder.state(), slots, stalled)
        || slots.values().flatten().any(outdated);
    if !is_unfinished {
        return None;
    }
    if due > builder.now {
        builder.defer_until(WaitSubject::Service(service.id), due, WaitReason::Deadline);
        return None;
    }
    let deadline = service.active_update_config().progress_deadline;
    let current = slots.values().flatten().filter(|task| task.spec_version == service.spec_version);
    let waiting = current.filter(|task| task.is_live() && task.status.running_at.is_none());
    let waiting = waiting.min_by_key(|task| task.meta.number);
    let waiting_note =
        waiting.map_or(String::new(), |task| format!("; task {} waits: {}", task.name(), task.status_text()));
    let reason = format!("because no task started within {}{waiting_note}", format_seconds(deadline));
    Some(UpdateFailure { reason, failed_task: waiting.map(|task| task.id), timed_out: true })
}

/// A failure if a global service's task could never be replaced, because the new image does not run on its node.
fn platform_failure(state: &State, service: &Service, slots: &Slots) -> Option<UpdateFailure> {
    let placement = &service.spec.task.placement;
    let bound = slots.iter().filter(|(slot, _)| slot.node().is_some()).flat_map(|(_, tasks)| tasks);
    let present = bound.filter(|task| task.is_live() && task.is_wanted() && !state.is_lost(task));
    let node = present
        .filter_map(|task| state.node_of_task(task))
        .find(|node| !matching::supports_node_platform(placement, node))?;
    let host = &node.description;
    let reason = format!(
        "because the image is not built for node {} ({}/{}); build it for that, or exclude the node with a constraint",
        node.hostname, host.os, host.arch
    );
    Some(UpdateFailure { reason, failed_task: None, timed_out: false })
}

pub(super) fn task_failure(
    state: &State,
    service: &Service,
    status: &UpdateStatus,
    slots: &Slots,
) -> Option<UpdateFailure> {
    let failed = too_many_failures(state, service, status, slots)?;
    let name = failed.name();
    let reason = exit_reason(failed);
    let reason = format!("due to failure or early termination of task {name} ({}): {reason}", failed.id);
    Some(UpdateFailure { reason, failed_task: Some(failed.id), timed_out: false })
}

/// When the update fails unless a task starts first; `None` without a progress deadline.
fn progress_deadline(
    state: &State,
    service: &Service,
    status: &UpdateStatus,
    slots: &Slots,
) -> Option<Timestamp> {
    let update_config = service.active_update_config();
    let firsts = || slots.values().filter_map(|tasks| tasks.first());
    if update_config.progress_deadline.is_zero()
        || firsts().any(|task| data::moving_volume(state, service, task).is_some())
    {
        return None;
    }
    let current = slots.values().flatten().filter(|task| task.spec_version == service.spec_version);
    let start_times = current.filter_map(|task| task.status.running_at);
    let present = slots.values().flatten().filter(|task| task.is_live() && task.is_wanted());
    let moved = firsts().filter_map(|task| data::last_volume_move_at(state, service, task));
    let last =
        start_times.chain(present.filter_map(|task| node_available_since(state, task))).chain(moved).max();
    let last = status
        .since
        .max(last.unwrap_or_default())
        .after(update_config.delay_between_slots().max(update_config.monitor));
    Some(last.after(update_config.progress_deadline))
}

/// When a node became available for the task. Before that, the task could neither start nor be replaced. A retry in the
/// same slot does not reset this time.
fn node_available_since(state: &State, task: &Task) -> Option<Timestamp> {
    let node = state.node_of_task(task).filter(|node| !node.status.is_lost())?;
    let assigned = |step: &&Transition| step.to == Step::Observed(Observed::Assigned);
    let assigned = task.history.iter().find(assigned).filter(|_| task.failures == 0).map(|step| step.at);
    Some(node.status_since.max(assigned.unwrap_or_default()))
}

pub(crate) fn format_seconds(time: Duration) -> String {
    match time.as_secs() {
        whole if whole >= 120 && whole % 60 == 0 => format!("{} min", whole / 60),
        _ => format!("{} s", time.as_secs_f64()),
    }
}

pub(crate) fn exit_reason(task: &Task) -> String {
    if let Some(text) = task.describe_restarts().filter(|_| task.is_live()) {
        return text;
    }
    match (task.status.error.as_str(), task.status.exit_code) {
        ("", Some(code)) => format!("exited with code {code}"),
        ("", None) => task.observed.to_string(),
        (error, _) => error.to_owned(),
    }
}

/// The latest failed task with the new spec, if more slots have failed than the update allows. Each slot
/// counts once, however often its task is restarted.
fn too_many_failures<'a>(
    state: &State,
    service: &Service,
    status: &UpdateStatus,
    slots: &'a Slots,
) -> Option<&'a Arc<Task>> {
    let update_config = service.active_update_config();
    if update_config.failure_action == FailureAction::Continue {
        return None;
    }
    let is_from_update =
        |task: &Task| task.spec_version == service.spec_version && task.meta.created_at >= status.since;
    let failed = |task: &&Arc<Task>| is_from_update(task) && has_failed_early(state, service, task);
    let failures: Vec<_> = slots.values().filter_map(|tasks| tasks.iter().find(failed)).collect();
    let affected = |tasks: &&Vec<Arc<Task>>| {
        tasks.iter().any(|task| is_from_update(task) || task.is_live() && !is_current(state, service, task))
    };
    let allowed = slots.values().filter(affected).count() * usize::from(update_config.max_failure_permille);
    let last = failures.iter().max_by_key(|task| (task.status.at, task.meta.number));
    last.filter(|_| failures.len() * 1000 > allowed).copied()
}

/// Whether a task exited within the monitor period, or keeps running although it has never become healthy.
fn has_failed_early(state: &State, service: &Service, task: &Task) -> bool {
    let monitor = service.active_update_config().monitor;
    let early = task.status.running_at.is_none_or(|started_at| task.status.at.since(started_at) < monitor);
    match task.observed {
        _ if task.status.preempted_at.is_some() => false,
        _ if task.has_restarted_within(monitor) => true,
        Observed::Failed | Observed::Rejected => early,
        Observed::Completed => early && !service.may_complete() || has_exited_early(state, service, task),
        Observed::Starting => task.is_kept_unhealthy(),
        _ => false,
    }
}

/// Pauses an update that cannot continue, or rolls it back to the last good spec if the service asks for
/// that. A failed rollback is only paused.
pub(super) fn pause_or_roll_back(
    builder: &mut PlanBuilder,
    service: &Service,
    status: UpdateStatus,
    problem: UpdateFailure,
    admit_rollback: AdmitRollback,
) {
    let UpdateFailure { reason: why, failed_task, timed_out } = problem;
    let should_roll_back = status.state == UpdateState::Updating
        && service.spec.update.failure_action == FailureAction::Rollback
        && !(service.record.is_some() && service.has_returned());
    let mut rollback_note = String::new();
    if should_roll_back {
        let rollback =
            Rollback { message: format!("update rolled back {why}"), failed_task, automatic: true };
        match admit_rollback(builder.state(), service, rollback, builder.now) {
            Ok(changes) => return changes.into_iter().for_each(|change| builder.propose(change)),
            Err(reason) => rollback_note = format!("; it cannot be rolled back: {reason}"),
        }
    }
    let (operation, state) = match status.state {
        UpdateState::RollbackStarted => ("rollback", UpdateState::RollbackPaused),
        _ => ("update", UpdateState::Paused),
    };
    let message = format!("{operation} paused {why}{rollback_note}");
    propose_status(builder, service, UpdateStatus { state, message, failed_task, timed_out, ..status });
}

/// Completes an update that has nothing left to replace, after the monitor period of the last new tasks.
/// Returns whether it has ended.
pub(super) fn complete_update(
    builder: &mut PlanBuilder,
    service: &Service,
    status: UpdateStatus,
    slots: &Slots,
    stalled: &BTreeSet<Slot>,
) -> bool {
    // If the spec has not run anywhere because no node is available, the update stays in progress until its deadline,
    // so that its first tasks are still monitored if a node becomes available.
    let is_waiting = !stalled.is_empty() || has_outdated_on_lost_node(builder.state(), service, slots);
    if is_waiting && !has_ever_run(builder.state(), service, slots) {
        match progress_deadline(builder.state(), service, &status, slots) {
            Some(due) if due <= builder.now => {}
            Some(due) => {
                builder.defer_until(WaitSubject::Service(service.id), due, WaitReason::Deadline);
                return false;
            }
            None => return false,
        }
    }
    let newest = slots
        .values()
        .flatten()
        .filter(|task| task.is_live() && task.spec_version == service.spec_version)
        .filter_map(|task| task.status.running_at)
        .max();
    let monitor = stability::monitor_wait(builder.state(), service.active_update_config());
    if let Some(due) = newest.map(|at| at.after(monitor)).filter(|due| *due > builder.now) {
        builder.defer_until(WaitSubject::Service(service.id), due, WaitReason::MonitorPeriod);
        return false;
    }
    let (state, message) = match status.state {
        // An automatic rollback keeps its message, which contains the reason.
        UpdateState::RollbackStarted if status.automatic => {
            (UpdateState::RollbackCompleted, status.message.clone())
        }
        UpdateState::RollbackStarted => (UpdateState::RollbackCompleted, "rollback completed".into()),
        _ => (UpdateState::Completed, "update completed".into()),
    };
    let completed_at = Some(builder.now);
    propose_status(builder, service, UpdateStatus { state, completed_at, message, ..status });
    true
}

fn propose_status(builder: &mut PlanBuilder, service: &Service, status: UpdateStatus) {
    let service_id = service.id;
    let spec_version = service.spec_version;
    let was = service.update_status.as_ref().map_or(status.state, |status| status.state);
    builder.propose(Change::SetUpdateStatus { service: service_id, spec_version, was, status });
}

/// Whether a task that must be replaced is on a lost node. Such a task is replaced when its node returns.
fn has_outdated_on_lost_node(state: &State, service: &Service, slots: &Slots) -> bool {
    let mut wanted_tasks = slots.values().flatten().filter(|task| task.is_live() && task.is_wanted());
    wanted_tasks.any(|task| state.keeps_slot(task) && !is_current(state, service, task))
}

/// Whether the current spec has run in any slot. A rollback keeps the tasks that the update had not reached; they run
/// the current spec although their spec version is older.
fn has_ever_run(state: &State, service: &Service, slots: &Slots) -> bool {
    let is_kept = |task: &Task| task.is_live() && task.is_wanted() && !state.is_lost(task);
    let current = |task: &&Arc<Task>| {
        task.spec_version == service.spec_version || is_kept(task) && is_current(state, service, task)
    };
    slots.values().flatten().filter(current).any(|task| task.status.running_at.is_some())
}
