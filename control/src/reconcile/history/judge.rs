//! Decides whether a service's current revision has served.

use crate::ids::ServiceId;
use crate::model::{FailureAction, Observed, RevisionOutcome, Service, Task};
use crate::reconcile::convergence::{self, ConvergenceStatus};
use crate::reconcile::orchestrator::one_shot;
use crate::reconcile::plan::PlanBuilder;
use crate::rules::stability;
use crate::state::{Change, State};
use crate::time::Timestamp;

/// How far a revision has come.
enum Finding {
    Open,
    /// It has served if its tasks still run at that time.
    MonitoredUntil(Timestamp),
    Decided(RevisionOutcome),
}

/// Records the outcome of a service's current revision once it has one.
pub(crate) fn record_revision_outcome(builder: &mut PlanBuilder, id: ServiceId) {
    let Some(service) = builder.state().service(id).cloned() else { return };
    // A large service has few unsettled slots, so this spares most passes a visit of all its tasks.
    if service.update_status.is_none() && !service.held && !service.skips_run {
        let unsettled = builder.unsettled_slots(&service);
        if unsettled.values().flatten().any(|task| is_starting(builder.state(), task)) {
            return;
        }
    }
    match judge(builder.state(), &service, builder.now) {
        Finding::Open => {}
        Finding::MonitoredUntil(due) => builder.wake_at(due),
        Finding::Decided(outcome) => {
            outcome_change(&service, outcome).into_iter().for_each(|change| builder.propose(change))
        }
    }
}

/// The outcomes of the revisions that `changes` replace, if the leader has not recorded them yet.
pub(crate) fn final_outcomes(state: &State, changes: &[Change], now: Timestamp) -> Vec<Change> {
    let outcomes = changes.iter().filter_map(|change| {
        let Change::UpdateService { service, .. } = change else { return None };
        let service = state.service(*service)?;
        let Finding::Decided(outcome) = judge(state, service, now) else { return None };
        outcome_change(service, outcome)
    });
    outcomes.collect()
}

fn outcome_change(service: &Service, outcome: RevisionOutcome) -> Option<Change> {
    let change =
        Change::SetRevisionOutcome { service: service.id, spec_version: service.spec_version, outcome };
    (service.current_outcome() != outcome).then_some(change)
}

fn judge(state: &State, service: &Service, now: Timestamp) -> Finding {
    let update = service.update_status.as_ref();
    let is_rolling_out = service.held || update.is_some_and(|status| status.state.is_in_progress());
    let has_history = state.stores_history() && service.run_of.is_none();
    if !has_history || service.current_outcome() == RevisionOutcome::Served {
        return Finding::Open;
    }
    if service.skips_run {
        return Finding::Decided(RevisionOutcome::Served);
    }
    if is_rolling_out {
        return if has_completed_run(state, service) {
            Finding::Decided(RevisionOutcome::Served)
        } else {
            Finding::Open
        };
    }
    if service.stopped_unproven_at().is_some() || (update.is_none() && has_starting_task(state, service)) {
        return Finding::Open;
    }
    if convergence::lacks_nodes_for_version(state, service) {
        return Finding::Open;
    }
    let Some(progress) = convergence::service_progress(state, service.id) else { return Finding::Open };

    // A completed update has tolerated its failures, and tasks that no node has room for say nothing about the version.
    let was_monitored =
        update.is_some() && service.active_update_config().failure_action != FailureAction::Continue;
    let is_rest_excused =
        service.is_settled() && (was_monitored || progress.status == ConvergenceStatus::Pending);
    let is_rolled_out = match progress.up_to_date + progress.completed {
        0 => progress.is_settled() && service.is_settled(),
        _ => progress.is_settled() || (is_rest_excused && !progress.is_job),
    };
    if !is_rolled_out {
        let has_failed = progress.status == ConvergenceStatus::GivenUp
            || update.is_some_and(|status| {
                status.state.is_paused() && (status.timed_out || status.failed_task.is_some())
            });
        return if has_failed { Finding::Decided(RevisionOutcome::Failed) } else { Finding::Open };
    }

    let monitor = stability::monitor_wait(state, service.active_update_config());
    let due = progress.last_started_at.map(|started_at| started_at.after(monitor));
    match due.filter(|due| *due > now && !(was_monitored && service.is_settled())) {
        Some(due) => Finding::MonitoredUntil(due),
        None if progress.completed < progress.replicas && one_shot::is_awaited(state, service) => {
            Finding::Open
        }
        None => Finding::Decided(RevisionOutcome::Served),
    }
}

/// Whether a one-shot service has done its work, although its update may still be monitored.
fn has_completed_run(state: &State, service: &Service) -> bool {
    service.may_complete()
        && state
            .tasks_of(service.id)
            .any(|task| task.observed == Observed::Completed && task.spec_version == service.spec_version)
        && one_shot::is_one_shot(state, service)
        && convergence::service_progress(state, service.id)
            .is_some_and(|progress| progress.completed >= progress.replicas)
}

fn has_starting_task(state: &State, service: &Service) -> bool {
    state.tasks_of(service.id).any(|task| is_starting(state, task))
}

fn is_starting(state: &State, task: &Task) -> bool {
    task.observed < Observed::Running && task.node.is_some() && task.is_wanted() && !state.is_lost(task)
}
