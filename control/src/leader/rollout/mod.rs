//! Rollouts: the progress and outcome of a submitted change. Waiting commands and the release history both use
//! [`status`], so they agree.

mod gate;
pub(crate) mod judge;

pub(crate) use gate::{activate_pending_specs, deadline, dependency_failure};

use crate::ids::ServiceId;
use crate::model::{CanaryPhase, Observed, Release, RevisionCause, RevisionOutcome, Service, UpdateStatus};
use crate::reconcile::convergence::{self, ConvergenceStatus, ServiceProgress, StuckTask};
use crate::reconcile::orchestrator::one_shot;
use crate::rules::stability;
use crate::state::State;
use crate::time::Timestamp;
use gate::DependencyFailure;
use std::time::Duration;

/// How long a task may stay pending or keep failing before a rollout fails.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of failed attempts after which a one-shot service that others depend on is considered failed.
const ATTEMPTS_MAX: u32 = 3;

/// Identifies the Raft log entry that committed a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestCommit {
    /// The entry's index.
    Index(u64),
    /// The log entry's timestamp. Used for a retried request, for which the state does not retain the index.
    At(Timestamp),
}

impl RequestCommit {
    /// The service version that the request's client should wait for. If another change has arrived since the request,
    /// the result is older than the service's rollout, which marks the request as superseded.
    pub fn version(self, service: &Service) -> u64 {
        let rollout = service.rollout;
        let is_superseded = match self {
            Self::Index(index) => rollout.version_index() > index,
            Self::At(at) => rollout.at > at,
        };
        if is_superseded { rollout.version_index().saturating_sub(1) } else { service.meta.version }
    }

    /// Whether the request created this release.
    pub fn created_release(self, release: &Release) -> bool {
        match self {
            Self::Index(index) => release.index == index,
            Self::At(at) => release.index != 0 && release.at == at,
        }
    }
}

/// The change for which a command waits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AwaitedChange {
    /// The [version](RequestCommit::version) of the service after the change; 0 accepts any.
    pub version: u64,
    /// The service's revision after the change; 0 accepts any.
    pub revision: u64,
    /// When the wait began.
    pub started_at: Timestamp,
    /// Whether the change applies to the current spec, so that any pending spec is ignored.
    pub ignores_pending: bool,
}

/// The stage of a rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The rollout may still succeed without intervention.
    Converging,
    /// All tasks are running, but have not yet been up for the stability period.
    Stabilizing,
    /// All tasks have run for long enough, or have completed.
    Succeeded,
    /// Tasks keep failing, are unschedulable or have exhausted their restart policy, or a dependency has failed.
    Failed,
    /// A canary is ready, and the command returns without waiting for it to be promoted.
    CanaryReady,
    /// The canary's analysis period has ended without enough data to promote or reject it. The canary keeps running.
    Inconclusive,
    /// The update is paused.
    Paused,
    /// The update has made no progress within its deadline.
    TimedOut,
    /// The update has failed, and the service is returning to its earlier spec.
    RollingBack,
    /// The service runs its earlier spec again.
    RolledBack,
    /// A later change has superseded the rollout.
    Superseded,
}

/// The status of a rollout.
#[derive(Clone, Debug, PartialEq)]
pub struct Status {
    /// The rollout's stage.
    pub stage: Stage,
    /// The progress of the service's tasks.
    pub progress: ServiceProgress,
    /// Why the rollout has failed, or what it is waiting for; may be empty.
    pub reason: String,
    /// When the stage can next change through the passage of time alone.
    pub next: Option<Timestamp>,
}

/// The status of a change to a service; `None` if the service is gone.
pub fn status(state: &State, id: ServiceId, awaited: AwaitedChange, now: Timestamp) -> Option<Status> {
    let service = state.service(id)?;
    let status = status_of(state, service, awaited, one_shot::is_awaited(state, service), now)?;
    // Paused nodes say nothing against the version, but the command has not done what it was asked to.
    if status.stage == Stage::Succeeded
        && service.spec.mode.is_global()
        && let Some(reason) = convergence::paused_nodes_warning(state, id)
    {
        return Some(Status { stage: Stage::Failed, reason, ..status });
    }
    if status.stage == Stage::Succeeded && is_untried(state, service) {
        return Some(Status {
            stage: Stage::Failed,
            reason: convergence::NO_AVAILABLE_NODES.into(),
            ..status
        });
    }
    Some(status)
}

/// Whether a global service's version has had no chance to run.
fn is_untried(state: &State, service: &Service) -> bool {
    service.record.is_some_and(|record| record.outcome != RevisionOutcome::Served)
        && convergence::lacks_nodes_for_version(state, service)
}

/// Like [`status`]. With `must_complete`, the change succeeds only when the service's tasks have exited.
fn status_of(
    state: &State,
    service: &Service,
    mut awaited: AwaitedChange,
    must_complete: bool,
    now: Timestamp,
) -> Option<Status> {
    // Any command's change to a one-shot service may be pending.
    let is_own_pending =
        service.rollout.index == awaited.version && (must_complete || service.spec.mode.is_job());
    awaited.ignores_pending &= !is_own_pending;
    let status = status_ignoring_other_services(state, service, awaited, must_complete, now)?;
    if status.stage != Stage::Converging || service.is_stopped() || !is_gated(state, service, awaited) {
        return Some(status);
    }
    Some(match gate::check_dependencies(state, service, awaited.started_at, now) {
        Some(DependencyFailure::Failed(reason)) => Status { stage: Stage::Failed, reason, ..status },
        Some(DependencyFailure::Overdue(reason)) => Status { stage: Stage::TimedOut, reason, ..status },
        None => Status { stage: awaited_canary_stage(state, service, now).unwrap_or(status.stage), ..status },
    })
}

/// If the service is blocked on a dependency whose canary awaits a user's decision, returns that canary's stage.
fn awaited_canary_stage(state: &State, service: &Service, now: Timestamp) -> Option<Stage> {
    crate::reconcile::orchestrator::blocking_services(state, service).into_iter().find_map(|(other, _)| {
        other.active_canary()?;
        let stage = status_ignoring_other_services(state, other, AwaitedChange::default(), false, now)?.stage;
        matches!(stage, Stage::CanaryReady | Stage::Inconclusive).then_some(stage)
    })
}

fn is_gated(state: &State, service: &Service, awaited: AwaitedChange) -> bool {
    let is_pending = service.has_pending_update() || gate::is_takeover_blocked(state, service);
    service.held && service.effective_mode().replicas() != Some(0) || is_pending && !awaited.ignores_pending
}

/// The status of a change, ignoring failures of other services.
fn status_ignoring_other_services(
    state: &State,
    service: &Service,
    awaited: AwaitedChange,
    must_complete: bool,
    now: Timestamp,
) -> Option<Status> {
    let mut progress = convergence::service_progress(state, service.id)?;
    let end = |stage, progress, reason| Some(Status { stage, progress, reason, next: None });
    if let Some(stop) = service.stop.filter(|_| service.is_stopped()) {
        return if awaited.version < stop.index {
            end(Stage::Failed, progress, "it was stopped".into())
        } else if progress.is_settled() {
            end(Stage::Succeeded, progress, String::new())
        } else {
            end(Stage::Converging, progress, String::new())
        };
    }
    if let Some(rollback) = automatic_rollback(service, awaited) {
        let failed = rollback.failed_task.and_then(|task| state.task(task));
        progress.stuck_task =
            failed.map(|task| convergence::describe_stuck_task(task)).or(progress.stuck_task);
        let stage = match rollback.state {
            state if state.is_complete() => Stage::RolledBack,
            state if state.is_paused() && rollback.timed_out => Stage::TimedOut,
            state if state.is_paused() => Stage::Paused,
            _ => Stage::RollingBack,
        };
        return end(stage, progress, rollback.message.clone());
    }
    if is_superseded(service, awaited) {
        return end(
            Stage::Superseded,
            ServiceProgress { stuck_task: None, ..progress },
            describe_superseding_change(state, service),
        );
    }
    if is_gated(state, service, awaited) {
        let autoscaled = service.autoscale.as_ref().map(|it| it.replicas);
        let replicas = autoscaled.or(service.desired_spec().mode.replicas()).unwrap_or(progress.replicas);
        let progress =
            ServiceProgress { replicas, up_to_date: 0, completed: 0, stuck_task: None, ..progress };
        return match service.pending.as_ref().filter(|pending| !pending.rejection.is_empty()) {
            Some(pending) => end(Stage::Failed, progress, pending.rejection.clone()),
            None => end(
                Stage::Converging,
                progress,
                convergence::blocked_reason(state, service).unwrap_or_default(),
            ),
        };
    }
    if service.is_update_suspended() && !service.is_settled() {
        return end(Stage::Paused, progress, "its spec pauses updates".into());
    }
    if service.skips_run && progress.is_settled() {
        return end(Stage::Succeeded, progress, one_shot::NOT_RUN_AGAIN.into());
    }
    let update = service.update_status.as_ref();
    if let Some(stage) = canary_stage(service, awaited, &progress) {
        return end(stage, progress, update.map(|status| status.message.clone()).unwrap_or_default());
    }
    let promoted_at =
        update.filter(|status| status.canary.is_some()).map(|status| status.since).unwrap_or_default();
    let mut stability_wait = stability::stability_wait(state);
    // An update includes its monitor period, but the first rollout has no update.
    if update.is_none() && service.current_outcome() != RevisionOutcome::Served {
        stability_wait = stability_wait.max(stability::monitor_wait(state, &service.spec.update));
    }
    let stable_at =
        progress.last_started_at.filter(|_| !progress.is_job).map(|since| since.after(stability_wait));
    let failed_at = awaited.started_at.max(service.version_since).max(promoted_at).after(FAILURE_TIMEOUT);
    let overdue = convergence::deadline_exceeded_message(state, service.id, now);
    let has_running_container = must_complete && has_running_container(state, service);
    let stage = match progress.status {
        ConvergenceStatus::Settled if must_complete && progress.completed < progress.replicas => {
            Stage::Converging
        }
        ConvergenceStatus::Settled if stable_at.is_some_and(|at| at > now) => Stage::Stabilizing,
        ConvergenceStatus::Settled if service.awaits_takeover() && !awaited.ignores_pending => {
            Stage::Stabilizing
        }
        ConvergenceStatus::Settled => Stage::Succeeded,
        ConvergenceStatus::GivenUp => Stage::Failed,
        _ if has_running_container => Stage::Converging,
        _ if must_complete && has_exhausted_attempts(state, service) => Stage::Failed,
        ConvergenceStatus::Paused if update.is_some_and(|status| status.timed_out) => Stage::TimedOut,
        ConvergenceStatus::Paused if !must_complete => Stage::Paused,
        _ if overdue.is_some() => Stage::TimedOut,
        // The failure timeout does not apply to a job, which may run for a long time and retries its failed tasks.
        ConvergenceStatus::Converging if progress.is_job => Stage::Converging,
        _ if progress.stuck_task.is_some() && failed_at <= now => Stage::Failed,
        _ => Stage::Converging,
    };
    if has_running_container {
        progress.stuck_task = None;
    }
    // For a paused or timed-out update, prefer the update's own message, which names the failed task.
    let paused = matches!(stage, Stage::Paused | Stage::TimedOut);
    let reason = update.map(|status| status.message.clone()).or(overdue).filter(|_| paused);
    let problem = progress.stuck_task.as_ref().map(|StuckTask { message, .. }| message.clone());
    let reason = reason.or(problem).or_else(|| progress.blocked_reason.clone()).unwrap_or_default();
    let due = [stable_at, Some(failed_at), convergence::progress_deadline(state, service)];
    let next = due.into_iter().flatten().filter(|at| *at > now).min();
    Some(Status { stage, progress, reason, next })
}

/// The stage of a service with an undecided canary. A command that only scales does not wait for the decision.
fn canary_stage(service: &Service, awaited: AwaitedChange, progress: &ServiceProgress) -> Option<Stage> {
    let canary = service.active_canary()?;
    let before = service.earlier_revision(awaited.revision.saturating_sub(1)).map(|it| &it.spec);
    let only_scales = awaited.ignores_pending
        && service.update_status.as_ref()?.since < service.spec_since
        && before.is_some_and(|it| it.task == service.spec.task && it.mode != service.spec.mode);
    let is_manual = canary.config.duration.is_zero();
    Some(match canary.phase {
        CanaryPhase::Starting => Stage::Converging,
        _ if (only_scales || is_manual) && progress.running == progress.replicas => Stage::CanaryReady,
        CanaryPhase::Inconclusive if !only_scales => Stage::Inconclusive,
        _ => Stage::Converging,
    })
}

/// Whether a container of the current spec is running, healthy or not.
fn has_running_container(state: &State, service: &Service) -> bool {
    state.tasks_of(service.id).any(|task| {
        matches!(task.observed, Observed::Starting | Observed::Running)
            && task.is_wanted()
            && task.spec_version == service.spec_version
            && !state.is_lost(task)
    })
}

/// Whether a slot has exhausted the attempts that a deployment allows.
fn has_exhausted_attempts(state: &State, service: &Service) -> bool {
    let failed = state
        .tasks_of(service.id)
        .filter(|task| matches!(task.observed, Observed::Failed | Observed::Rejected));
    let attempts =
        service.spec.task.restart.max_attempts.map_or(ATTEMPTS_MAX, |retries| retries.saturating_add(1));
    let attempts = if service.spec.task.restart.condition == crate::model::RestartCondition::None {
        1
    } else {
        attempts
    };
    let is_crash_looping = state.tasks_of(service.id).any(|task| {
        task.status.reason == Some(crate::model::TaskReason::Restarting)
            && task.spec_version == service.spec_version
            && task.container_restarts() >= attempts.max(ATTEMPTS_MAX)
    });
    is_crash_looping
        || failed
            // A start after a stop gets another attempt.
            .filter(|task| {
                task.spec_version == service.spec_version && task.status.at >= service.version_since
            })
            .any(|task| task.counted_restarts() >= attempts - 1)
}

/// The status of the automatic rollback that reverted the awaited change, if any.
fn automatic_rollback(service: &Service, awaited: AwaitedChange) -> Option<&UpdateStatus> {
    let is_later = match service.rollout.index {
        0 => awaited.revision != 0 && service.revision > awaited.revision,
        index => awaited.version != 0 && index > awaited.version && service.pending.is_none(),
    };
    service.update_status.as_ref().filter(|status| status.automatic && is_later)
}

/// Whether the tasks have got another version. A change that only scales is also superseded by later scaling.
fn is_superseded(service: &Service, awaited: AwaitedChange) -> bool {
    let revision = |number: u64| service.previous.iter().find(|it| it.number == number).map(|it| &it.spec);
    let own = revision(awaited.revision).zip(revision(awaited.revision.saturating_sub(1)));
    let is_rescaled = own.is_some_and(|(own, before)| {
        own.task == before.task && own.mode != before.mode && own.mode != service.spec.mode
    });
    // The command's own spec may have been pending, and have replaced that revision since.
    let is_own = service
        .record
        .is_some_and(|record| record.cause == RevisionCause::Deploy && record.version <= awaited.version);
    (awaited.version != 0 && service.rollout.version_index() > awaited.version) || (is_rescaled && !is_own)
}

/// Describes the later change that superseded a rollout: `release 3 of ci@build`.
fn describe_superseding_change(state: &State, service: &Service) -> String {
    let releases = service.declaration.as_ref().map(|it| state.releases_of(&it.owner)).unwrap_or_default();
    let (change, author) =
        match releases.into_iter().find(|it| it.index != 0 && it.index == service.rollout.version_index()) {
            Some(release) => (format!("release {}", release.number), &release.author),
            None => (format!("revision {}", service.revision), &service.author),
        };
    if author.is_empty() { change } else { format!("{change} of {author}") }
}
