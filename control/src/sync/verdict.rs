//! Determines whether the release that a Git sync is deploying has succeeded, has failed or is still in progress.

use crate::model::{FailureAction, Observed, Release, Service, SyncedStack};
use crate::rollout::{self, AwaitedChange, Stage, Status};
use crate::stability;
use crate::state::State;
use crate::time::Timestamp;

/// The state of a rollout. The variants are ordered, and a release's verdict is the maximum over its services.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Succeeded,
    /// All tasks are running, but the monitor period has not elapsed yet.
    Monitoring,
    /// Some tasks are not running or up to date yet. Contains the reason.
    Converging(String),
    /// A canary is waiting for a user's decision. Contains the status message.
    AwaitingPromotion(String),
    /// A canary is starting or being evaluated. Contains the status message.
    Canary(String),
    Failed(String),
    /// A user has replaced the new tasks, so neither a rollback nor drift correction is safe.
    Overridden(String),
}

pub(super) fn release_verdict(
    state: &State,
    stack: &SyncedStack,
    release: &Release,
    now: Timestamp,
) -> Verdict {
    let names = release.set.services.iter().map(|service| &service.spec.name);
    let names =
        names.filter(|name| !release.unnamed.contains(*name) && !release.set.cron_jobs.contains_key(*name));
    let verdicts = names.map(|name| {
        let verdict =
            state.service_by_name(name).and_then(|it| service_verdict(state, stack, release, it, now));
        verdict.unwrap_or_else(|| Verdict::Overridden(format!("{name} was removed during the deployment")))
    });
    verdicts.max().unwrap_or(Verdict::Succeeded)
}

fn service_verdict(
    state: &State,
    stack: &SyncedStack,
    release: &Release,
    service: &Service,
    now: Timestamp,
) -> Option<Verdict> {
    let name = &service.spec.name;
    let status_since = |version| {
        let awaited = AwaitedChange { version, started_at: release.at, ..AwaitedChange::default() };
        rollout::status(state, service.id, awaited, now)
    };
    let mut status = status_since(release.index)?;
    if status.stage == Stage::Superseded {
        if service.has_rejected_canary() {
            return Some(Verdict::Failed(format!("{name}: its canary was rolled back manually")));
        }
        if stack.release != release.number || stack.drift.contains(&format!("service {name}")) {
            return Some(Verdict::Overridden(format!(
                "{name} was changed during the deployment, by {}",
                status.reason
            )));
        }
        // A restart or secret update superseded the rollout. The service still runs what the commit declares, so follow
        // the latest rollout instead.
        status = status_since(0)?;
    }
    let is_changed = service.rollout.index >= release.index;
    // The rollout of a newly created service has no monitor period, unlike an update, so wait for that period here.
    let monitor = stability::monitor_wait(state, &service.spec.update);
    let is_monitored = is_changed
        && service.update_status.is_none()
        && status.progress.last_started_at.is_some_and(|at| now.since(at) < monitor);
    let reason = || describe(name, &status);
    Some(match status.stage {
        Stage::Failed | Stage::Paused | Stage::TimedOut | Stage::RollingBack | Stage::RolledBack => {
            Verdict::Failed(reason())
        }
        Stage::CanaryReady | Stage::Inconclusive if service.active_canary().is_some() => {
            let phase = if status.stage == Stage::CanaryReady { "ready" } else { "inconclusive" };
            Verdict::AwaitingPromotion(format!(
                "the canary of {name} is {phase}, and awaits `rswarm service promote {name}`"
            ))
        }
        _ if service.active_canary().is_some() => {
            Verdict::Canary(format!("the canary of {name} is being evaluated"))
        }
        Stage::Succeeded if !is_monitored => Verdict::Succeeded,
        Stage::Succeeded | Stage::Stabilizing => Verdict::Monitoring,
        _ if is_changed && stack.good_release != 0 && keeps_crashing(state, service, &status, now) => {
            Verdict::Failed(reason())
        }
        _ => Verdict::Converging(reason()),
    })
}

/// Whether a slot of a new service is still down one monitor period after its first crash. This needs its own check,
/// because a new service has no update that could pause on failure.
fn keeps_crashing(state: &State, service: &Service, status: &Status, now: Timestamp) -> bool {
    let update = &service.spec.update;
    let Some(stuck) = status.progress.stuck_task.as_ref().and_then(|it| state.task(it.task)) else {
        return false;
    };
    let mut attempts = state.tasks_of(service.id).filter(|task| task.slot == stuck.slot);
    service.update_status.is_none()
        && !status.progress.is_job
        && update.failure_action != FailureAction::Continue
        && attempts.any(|it| {
            matches!(it.observed, Observed::Failed | Observed::Completed)
                && now.since(it.status.at) >= update.monitor
        })
}

fn describe(name: &str, Status { progress, reason, .. }: &Status) -> String {
    match reason.is_empty() {
        true => format!("{name}: {} of {} tasks are up to date", progress.up_to_date, progress.replicas),
        false => format!("{name}: {reason}"),
    }
}
