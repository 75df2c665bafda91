//! Records the outcome of each release, derived from the rollouts of its services.

use super::{AwaitedChange, Stage, status_ignoring_other_services};
use crate::model::{Condition, Release, ReleaseOutcome};
use crate::plan::PlanBuilder;
use crate::state::{Change, State};
use crate::time::Timestamp;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum length of the reason stored with a release, in bytes.
const REASON_BYTES_MAX: usize = 512;

/// The outcome of a release so far.
enum ReleaseAssessment {
    /// The release is in progress. The timestamp, if any, is when to reevaluate it even if the state is unchanged.
    InProgress(Option<Timestamp>),
    /// The release has finished, with this outcome and reason.
    Finished(ReleaseOutcome, String),
}

/// Records the outcomes of releases in progress. A stack's latest release is rechecked even after it has failed, since
/// it can still succeed.
pub(crate) fn record_outcomes(builder: &mut PlanBuilder) {
    let state = builder.state();
    let is_open = |release: &&Arc<Release>| match release.outcome {
        Some(ReleaseOutcome::InProgress) => true,
        Some(ReleaseOutcome::Failed) => {
            state.releases_of(&release.set.owner).last().is_some_and(|last| last.number == release.number)
        }
        _ => false,
    };
    for release in state.releases().filter(is_open).cloned().collect::<Vec<_>>() {
        let next = builder.state().release_to_judge(&release.set.owner, release.index);
        if next.is_none_or(|next| next.number != release.number) {
            continue;
        }
        match assess_release(builder.state(), &release, builder.now) {
            ReleaseAssessment::InProgress(next) => next.into_iter().for_each(|at| builder.wake_at(at)),
            ReleaseAssessment::Finished(outcome, mut reason) => {
                if release.outcome == Some(ReleaseOutcome::InProgress) || outcome == ReleaseOutcome::Succeeded
                {
                    reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
                    let (owner, index) = (release.set.owner.clone(), release.index);
                    builder.propose(Change::SetOutcome { owner, index, outcome, reason });
                }
            }
        }
    }
}

fn assess_release(state: &State, release: &Release, now: Timestamp) -> ReleaseAssessment {
    let specs = || release.set.services.iter().map(|service| &service.spec);
    let dependencies = specs().flat_map(|spec| &spec.depends_on);
    let completing: BTreeSet<&String> = dependencies
        .filter(|(_, condition)| **condition == Condition::Completed)
        .map(|(name, _)| name)
        .collect();
    let awaited =
        AwaitedChange { version: release.index, started_at: release.at, ..AwaitedChange::default() };
    let (mut is_open, mut next, mut superseded) = (false, None, None);
    let is_rolled_out =
        |name: &&String| !release.unnamed.contains(*name) && !release.set.cron_jobs.contains_key(*name);
    for name in specs().map(|spec| &spec.name).filter(is_rolled_out) {
        let status = state.service_by_name(name).and_then(|service| {
            status_ignoring_other_services(
                state,
                service,
                awaited,
                service.may_complete() && completing.contains(name),
                now,
            )
        });
        let Some(status) = status else {
            superseded.get_or_insert_with(|| format!("{name} was removed"));
            continue;
        };
        let finish = |outcome| ReleaseAssessment::Finished(outcome, format!("{name}: {}", status.reason));
        match status.stage {
            Stage::Failed | Stage::Paused | Stage::TimedOut => return finish(ReleaseOutcome::Failed),
            Stage::RollingBack | Stage::RolledBack => return finish(ReleaseOutcome::RolledBack),
            Stage::Superseded => drop(superseded.get_or_insert_with(|| format!("by {}", status.reason))),
            Stage::Converging | Stage::Stabilizing | Stage::CanaryReady | Stage::Inconclusive => {
                (is_open, next) = (true, next.into_iter().chain(status.next).min());
            }
            Stage::Succeeded => {}
        }
    }
    match superseded {
        Some(reason) => ReleaseAssessment::Finished(ReleaseOutcome::Superseded, reason),
        None if is_open => ReleaseAssessment::InProgress(next),
        None => ReleaseAssessment::Finished(ReleaseOutcome::Succeeded, String::new()),
    }
}
