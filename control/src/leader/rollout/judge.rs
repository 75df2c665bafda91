//! Judges a release by the rollouts of its services.

use crate::leader::rollout::{self, AwaitedChange, Stage, Status};
use crate::model::{
    Done, FailureAction, ObjectKind, Observed, Release, ReleaseOutcome, RevisionCause, Service,
};
use crate::reconcile::convergence::NO_AVAILABLE_NODES;
use crate::reconcile::orchestrator::one_shot;
use crate::reconcile::plan::PlanBuilder;
use crate::state::{Change, State};
use crate::time::Timestamp;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum length of the reason stored with a release, in bytes.
const REASON_BYTES_MAX: usize = 512;

/// The state of a rollout. A release has the greatest verdict of its services.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Verdict {
    Succeeded,
    /// All tasks run, but the monitor period has not elapsed.
    Monitoring,
    /// A service waits for its dependencies.
    Waiting,
    /// Some tasks are not running or up to date yet.
    Converging,
    /// A canary waits for a user's decision.
    AwaitingPromotion,
    /// A canary is starting or being evaluated.
    Canary,
    /// A one-shot service runs, which may take any time.
    OneShot,
    /// A new service is still down one monitor period after its first crash.
    Crashing,
    DependencyFailed,
    Failed,
    /// A user has stopped a service, or scaled it to zero, before it had served.
    Stopped,
    /// A service was rolled back automatically.
    RolledBack,
    /// A user has rolled back a canary.
    Aborted,
    /// A service has got another version, or was removed.
    Superseded,
}

pub(crate) struct Judgment {
    pub verdict: Verdict,
    pub reason: String,
    /// When the verdict can next change through the passage of time alone.
    next: Option<Timestamp>,
}

/// Records the outcomes of releases in progress. A stack's latest release can still succeed after it has failed.
pub(crate) fn record_release_outcomes(builder: &mut PlanBuilder) {
    let mut open =
        builder.select(State::release_map, |release| release.outcome == Some(ReleaseOutcome::InProgress));
    let failed =
        builder.select(State::release_map, |release| release.outcome == Some(ReleaseOutcome::Failed));
    let is_latest = |release: &Arc<Release>| {
        builder
            .state()
            .releases_of(&release.set.owner)
            .last()
            .is_some_and(|last| last.number == release.number)
    };
    open.extend(failed.into_iter().filter(is_latest));
    open.sort_by(|one, other| (&one.set.owner, one.number).cmp(&(&other.set.owner, other.number)));
    for release in open {
        let next = builder.state().release_to_judge(&release.set.owner, release.index);
        if next.is_none_or(|next| next.number != release.number) {
            continue;
        }
        let judgment = judge_release(builder.state(), &release, builder.now);
        match outcome_change(&release, judgment.verdict, &judgment.reason) {
            Some(change) => builder.propose(change),
            None => judgment.next.into_iter().for_each(|at| builder.wake_at(at)),
        }
        if judgment.verdict == Verdict::Succeeded {
            let removals = crate::admission::prune_after_success(builder.state(), &release, builder.now);
            removals.into_iter().for_each(|removal| builder.propose(removal));
        }
    }
}

/// The change that stores a final verdict, unless the release has its outcome.
pub(crate) fn outcome_change(release: &Release, verdict: Verdict, reason: &str) -> Option<Change> {
    let outcome = match verdict {
        Verdict::Succeeded => ReleaseOutcome::Succeeded,
        Verdict::DependencyFailed | Verdict::Failed | Verdict::Stopped => ReleaseOutcome::Failed,
        Verdict::RolledBack => ReleaseOutcome::RolledBack,
        Verdict::Aborted | Verdict::Superseded => ReleaseOutcome::Superseded,
        Verdict::Monitoring
        | Verdict::Waiting
        | Verdict::Converging
        | Verdict::AwaitingPromotion
        | Verdict::Canary
        | Verdict::OneShot
        | Verdict::Crashing => return None,
    };
    let stored = release.outcome.filter(|stored| *stored != outcome)?;
    (stored == ReleaseOutcome::InProgress || outcome == ReleaseOutcome::Succeeded).then(|| {
        Change::SetOutcome {
            owner: release.set.owner.clone(),
            index: release.index,
            outcome,
            reason: reason[..reason.floor_char_boundary(REASON_BYTES_MAX)].to_owned(),
        }
    })
}

pub(crate) fn judge_release(state: &State, release: &Release, now: Timestamp) -> Judgment {
    let awaited: BTreeSet<_> = one_shot::awaited_in(&release.set).collect();
    let is_rolled_out =
        |name: &&String| !release.unnamed.contains(*name) && !release.set.cron_jobs.contains_key(*name);
    let names = release.set.services.iter().map(|service| &service.spec.name).filter(is_rolled_out);
    let judgments = names.map(|name| {
        let judgment = state.service_by_name(name).and_then(|service| {
            let must_complete = service.may_complete() && awaited.contains(name.as_str());
            judge_service(state, release, service, must_complete, now)
        });
        judgment.unwrap_or_else(|| Judgment {
            verdict: Verdict::Superseded,
            reason: format!("{name} was removed during the deployment"),
            next: None,
        })
    });
    let judgments: Vec<_> = judgments.chain(judge_services_elsewhere(state, release, now)).collect();

    let next = judgments.iter().filter_map(|judgment| judgment.next).min();
    match judgments.into_iter().min_by_key(|judgment| Reverse(judgment.verdict)) {
        Some(worst) => Judgment { next, ..worst },
        None => Judgment { verdict: Verdict::Succeeded, reason: String::new(), next },
    }
}

/// Judges the services of other stacks that a sync's manifests have restarted, until something else changes them.
fn judge_services_elsewhere(state: &State, release: &Release, now: Timestamp) -> Vec<Judgment> {
    let updated = release.changed_objects().filter(|(object, done)| {
        release.has_synced_manifests() && object.kind == ObjectKind::Service && *done == Done::Updated
    });
    updated
        .filter(|(object, _)| !release.set.declares(*object))
        .filter_map(|(object, _)| {
            judge_service(state, release, state.service_by_name(object.name)?, false, now)
        })
        .filter(|judgment| {
            !matches!(judgment.verdict, Verdict::Stopped | Verdict::Aborted | Verdict::Superseded)
        })
        .collect()
}

fn judge_service(
    state: &State,
    release: &Release,
    service: &Service,
    must_complete: bool,
    now: Timestamp,
) -> Option<Judgment> {
    let is_continued =
        is_continued_without_record(release, service) || continues_commit(state, release, service);
    let version = if is_continued { 0 } else { release.index };
    let awaited = AwaitedChange { version, started_at: release.at, ..AwaitedChange::default() };
    let status = rollout::status_of(state, service, awaited, must_complete, now)?;

    let name = &service.spec.name;
    let described = |verdict| (verdict, describe(name, &status));
    let is_waiting =
        service.is_waiting_for_dependencies() || super::gate::is_takeover_blocked(state, service);
    let is_one_shot = must_complete || service.spec.mode.is_job();
    // A canary that was undone before the release, or before an update that now waits, is not what has ended it.
    let is_aborted =
        service.has_undone_canary() && service.version_since >= release.at && service.pending.is_none();
    let (verdict, reason) = match status.stage {
        Stage::Superseded if is_aborted => {
            (Verdict::Aborted, format!("{name}: its canary was rolled back manually"))
        }
        Stage::Superseded => {
            (Verdict::Superseded, format!("{name} was changed during the deployment, by {}", status.reason))
        }
        Stage::Failed if service.is_stopped() => {
            (Verdict::Stopped, format!("{name} was stopped during the deployment"))
        }
        Stage::RollingBack | Stage::RolledBack => described(Verdict::RolledBack),
        _ if is_stopped(release, service) => {
            (Verdict::Stopped, format!("{name} was scaled to 0 before it had rolled out"))
        }
        Stage::Failed | Stage::TimedOut if is_waiting => described(Verdict::DependencyFailed),
        Stage::Failed | Stage::Paused | Stage::TimedOut => described(Verdict::Failed),
        Stage::CanaryReady | Stage::Inconclusive if service.active_canary().is_some() => {
            let phase = if status.stage == Stage::CanaryReady { "ready" } else { "inconclusive" };
            let reason =
                format!("the canary of {name} is {phase}, and awaits `rswarm service promote {name}`");
            (Verdict::AwaitingPromotion, reason)
        }
        _ if service.active_canary().is_some() => {
            (Verdict::Canary, format!("the canary of {name} is being evaluated"))
        }
        Stage::Succeeded if rollout::is_untried(state, service) => {
            (Verdict::Converging, format!("{name}: {NO_AVAILABLE_NODES}"))
        }
        Stage::Succeeded => (Verdict::Succeeded, String::new()),
        Stage::Stabilizing => (Verdict::Monitoring, String::new()),
        _ if is_one_shot && rollout::has_running_container(state, service) => {
            (Verdict::OneShot, format!("waiting for {name} to finish"))
        }
        _ if is_waiting => described(Verdict::Waiting),
        _ if service.rollout.index >= release.index
            && !is_one_shot
            && keeps_crashing(state, service, &status, now) =>
        {
            described(Verdict::Crashing)
        }
        _ => described(Verdict::Converging),
    };
    let dependency_deadline = rollout::deadline(service).filter(|due| *due > now);
    Some(Judgment { verdict, reason, next: status.next.or(dependency_deadline) })
}

fn is_stopped(release: &Release, service: &Service) -> bool {
    let wants_tasks = || {
        release.set.services.iter().any(|declared| {
            declared.spec.name == service.spec.name && declared.spec.mode.replicas() != Some(0)
        })
    };
    service.meta.version > release.index
        && service.stopped_unproven_at().is_some_and(|at| at >= release.at)
        && wants_tasks()
}

/// Whether a restart or a rotation has continued the release's version below feature level 8, where its rollout does
/// not say so.
fn is_continued_without_record(release: &Release, service: &Service) -> bool {
    service.record.is_none()
        && matches!(service.current_record().cause, RevisionCause::Restart | RevisionCause::Rotation)
        && release.version_of(service) == Some(service.desired_version())
}

/// Whether a workload of a commit has since been restarted, or got new data in its Secrets and ConfigMaps, but is still
/// what the commit declares. That continues the commit, as a restart or `secret update` does in a Compose stack.
fn continues_commit(state: &State, release: &Release, service: &Service) -> bool {
    let name = &service.spec.name;
    let owner = &release.set.owner;
    let is_changed = release.has_synced_manifests() && service.rollout.version_index() > release.index;
    if !is_changed || release.withdrawn_services.contains(name) {
        return false;
    }

    let declared = release.set.services.iter().find(|declared| declared.spec.name == *name);
    let template = service.desired_spec().task.template_hash();
    let has_template = declared.is_some_and(|declared| declared.spec.task.template_hash() == template);
    let stack = state.sync_of(owner).map(|(_, stack)| stack).filter(|stack| stack.release == release.number);
    let has_no_drift = stack
        .zip(release.workload_manifest(name))
        .is_some_and(|(stack, workload)| !stack.drift.contains(&workload.reference()));
    let is_latest = state.releases_of(owner).last().is_some_and(|last| last.number == release.number);
    is_latest && (has_template || has_no_drift)
}

/// Whether a slot of a new service is still down one monitor period after its first crash. This needs its own check,
/// because a new service has no update that could pause on failure.
fn keeps_crashing(state: &State, service: &Service, status: &Status, now: Timestamp) -> bool {
    let update = &service.spec.update;
    let Some(stuck) = status.progress.stuck_task.as_ref().and_then(|stuck| state.task(stuck.task)) else {
        return false;
    };
    let mut attempts = state.tasks_of(service.id).filter(|task| task.slot == stuck.slot);
    service.update_status.is_none()
        && update.failure_action != FailureAction::Continue
        && attempts.any(|task| {
            matches!(task.observed, Observed::Failed | Observed::Completed)
                && now.since(task.status.at) >= update.monitor
        })
}

fn describe(name: &str, Status { progress, reason, .. }: &Status) -> String {
    if reason.is_empty() {
        return format!("{name}: {} of {} tasks are up to date", progress.up_to_date, progress.replicas);
    }
    format!("{name}: {reason}")
}
