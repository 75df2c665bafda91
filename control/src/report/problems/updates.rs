//! Updates that were paused or rolled back, or that are blocked by their dependencies.

use super::{Kind, Problem, Severity, Subject};
use crate::model::{Canary, CanaryPhase, Service, SyncState, UpdateState};
use crate::reconcile::orchestrator::one_shot;
use crate::state::State;
use crate::time::Timestamp;
use crate::{leader::rollout, reconcile::convergence, report::route_status};
use std::time::Duration;

/// Time for which a completed automatic rollback is reported.
const ROLLBACK_RETENTION: Duration = Duration::from_secs(24 * 3600);

pub(super) fn update_problem(state: &State, service: &Service, now: Timestamp) -> Option<Problem> {
    let blocked = service.pending.as_ref().and_then(|_| rollout::dependency_failure(state, service, now));
    let blocked = blocked
        .map(|reason| (Kind::UpdatePaused, service.rollout.at, format!("update not started: {reason}")));
    let (kind, since, text) = (blocked
        .or_else(|| awaited_run_problem(state, service))
        .or_else(|| outdated_payload_problem(state, service)))
    .or_else(|| classify_update(state, service, now))
    .or_else(|| rejected_payload_problem(state, service))?;
    let name = &service.spec.name;
    Some(Problem {
        severity: Severity::Warning,
        kind,
        subject: Subject::Service(name.clone(), service.id),
        since: Some(since),
        message: text,
        command: format!("rswarm why {name}"),
    })
}

fn awaited_run_problem(state: &State, service: &Service) -> Option<(Kind, Timestamp, String)> {
    let text = "its update waits for the current run to finish; repeat its command with --interrupt to stop that run";
    one_shot::blocks_pending_spec(state, service).then(|| (Kind::Slow, service.rollout.at, text.to_owned()))
}

fn classify_update(state: &State, service: &Service, now: Timestamp) -> Option<(Kind, Timestamp, String)> {
    let status = service.update_status.as_ref()?;
    let has_completed = || {
        let progress = convergence::service_progress(state, service.id);
        progress.is_some_and(|progress| progress.is_settled() && progress.completed > 0)
    };
    let needs_decision = |canary: Canary| match canary.phase {
        CanaryPhase::Analyzing => canary.config.duration.is_zero(),
        phase => phase == CanaryPhase::Inconclusive,
    };
    let (kind, since) = match status.state {
        UpdateState::Updating if status.canary.is_some_and(needs_decision) => (Kind::Canary, status.since),
        // Do not report a paused update if the service's tasks have since completed on a retry.
        UpdateState::Paused if has_completed() => return None,
        UpdateState::Paused | UpdateState::RollbackPaused => {
            (Kind::UpdatePaused, status.completed_at.unwrap_or(service.meta.updated_at))
        }
        UpdateState::RollbackStarted if status.automatic => (Kind::RolledBack, status.started_at),
        UpdateState::RollbackCompleted if status.automatic && !is_declared_again(state, service) => {
            let completed_at = status.completed_at.unwrap_or(service.meta.updated_at);
            (
                Kind::RolledBack,
                Some(completed_at).filter(|completed_at| now < completed_at.after(ROLLBACK_RETENTION))?,
            )
        }
        UpdateState::Updating
        | UpdateState::Completed
        | UpdateState::RollbackStarted
        | UpdateState::RollbackCompleted => return None,
    };
    let mut message = status.message.clone();
    if status.automatic {
        message = route_status::with_rollback_warnings(state, service, message);
    }
    Some((kind, since, message))
}

/// Whether a sync has deployed a commit since the service was rolled back, so that the repository has what runs.
fn is_declared_again(state: &State, service: &Service) -> bool {
    let synced = service.declaration.as_ref().and_then(|declaration| state.sync_of(&declaration.owner));
    synced.is_some_and(|(_, stack)| {
        stack.state == SyncState::Synced && !stack.paused && stack.since > service.spec_since
    })
}

/// Reports a service that uses a secret or config version that another service's canary rejected. A service that
/// received the version without a canary keeps it after the rejection.
fn rejected_payload_problem(state: &State, service: &Service) -> Option<(Kind, Timestamp, String)> {
    service.spec.task.file_references().filter(|_| !service.spec.mode.is_job()).find_map(|file| {
        let file_object = state.file_object(file.file_object)?;
        file_object.rejected_payloads().find(|it| *it == file.payload && !one_shot::keeps_its_data(state, service))?;
        let kind = file_object.kind;
        let name = &file_object.name;
        let version = file.version;
        let text = format!("uses version {version} of {kind} {name}, which a canary rejected; `rswarm {kind} update` replaces it");
        Some((Kind::Canary, file_object.meta.updated_at, text))
    })
}

/// Reports a service that is left on an old secret or config version, because the new version reached only a canary
/// that was then rolled back.
fn outdated_payload_problem(state: &State, service: &Service) -> Option<(Kind, Timestamp, String)> {
    let file = state.files_outdated_by_canary_rollback(service).next()?;
    let file_object = state.file_object(file.file_object)?;
    let kind = file_object.kind;
    let name = &file_object.name;
    let version = file.version;
    let text = format!(
        "its canary was rolled back, so it still uses version {version} of {kind} {name}; repeat `rswarm {kind} update`"
    );
    Some((Kind::Canary, service.spec_since, text))
}
