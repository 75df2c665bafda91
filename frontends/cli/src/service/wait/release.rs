//! Waits for the outcome of a release, so that the exit code agrees with `stack history`. A service that has converged
//! can still fail, or be changed again, while the others are updated.

use super::stream::RetryState;
use super::{SeenCanaries, WaitOptions};
use crate::output::units::format_duration;
use crate::{Client, ExitStatus, Failure, pb};
use pb::ReleaseOutcome as Outcome;
use std::time::{Duration, Instant};
use tonic::Code;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until a release has finished. `started` is when the command began to wait.
///
/// # Errors
/// If the release did not succeed, or the wait timed out.
pub async fn wait_for_release(
    client: &mut Client,
    (owner, number): (&str, u64),
    started: Instant,
    canaries: SeenCanaries,
    options: &WaitOptions,
) -> Result<(), Failure> {
    if options.detach || number == 0 || canaries.awaits_promotion {
        return Ok(());
    }
    let fail = |exit, message: String| {
        let failure = Failure::new(exit, format!("release {number} of `{owner}` {message}"));
        Err(failure.with_help(format!("see `rswarm stack history {owner}`")))
    };
    let mut retries = RetryState::default();
    loop {
        let sets =
            match client.control.list_sets(pb::ListSetsRequest { owners: vec![owner.to_owned()] }).await {
                Ok(listed) => listed.into_inner().sets,
                Err(status) if status.code() == Code::NotFound => Vec::new(),
                Err(status) => {
                    retries.wait_before_retry(&status).await?;
                    continue;
                }
            };
        retries = RetryState::default();
        let Some(release) = sets.into_iter().flat_map(|set| set.releases).find(|it| it.number == number)
        else {
            return fail(ExitStatus::Superseded, "is no longer in the history".to_owned());
        };
        let reason = &release.reason;
        match release.outcome() {
            Outcome::Succeeded | Outcome::Unspecified => return Ok(()),
            Outcome::Failed => return fail(ExitStatus::NotConverged, format!("failed: {reason}")),
            Outcome::RolledBack => return fail(ExitStatus::RolledBack, format!("was rolled back: {reason}")),
            Outcome::Superseded => return fail(ExitStatus::Superseded, format!("was superseded: {reason}")),
            Outcome::InProgress if started.elapsed() >= options.timeout(canaries) => {
                return fail(
                    ExitStatus::TimedOut,
                    format!("has not finished after {}", format_duration(options.timeout(canaries))),
                );
            }
            Outcome::InProgress => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}
