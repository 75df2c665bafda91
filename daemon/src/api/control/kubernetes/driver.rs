//! Executes deferred rollouts, pending deletions and updates of manifests on the leader, when they are due.

use super::super::Control;
use super::write::Mode;
use crate::leader_runner::{Controller, Due, Term};
use rswarm_control::{State, Timestamp};
use rswarm_kubernetes::write::{FollowUp, due_follow_ups, has_follow_ups, next_job_expiry};
use std::time::Duration;
use tokio::time::sleep;

/// The delay before a deferred rollout or deletion is repeated after a success, such as while a namespace's deletion
/// waits for nodes.
const REPEAT_DELAY: Duration = Duration::from_secs(1);
/// The delay before a failed deferred rollout or deletion is retried.
const RETRY_DELAY: Duration = Duration::from_secs(5);

pub(in crate::api) struct ManifestController(pub Control);

impl Controller for ManifestController {
    type Work = FollowUp;

    const SCAN_INTERVAL: Duration = Duration::from_millis(200);

    fn due(state: &State, now: Timestamp) -> Due<FollowUp> {
        if !has_follow_ups(state) {
            let expiry = next_job_expiry(state);
            if expiry.is_none_or(|expiry| now < expiry) {
                return Due { work: Default::default(), wake_at: expiry };
            }
        }
        Due { work: due_follow_ups(state, now), wake_at: Some(now.after(Self::SCAN_INTERVAL)) }
    }

    async fn execute(&self, _: &Term, name: &str, work: FollowUp) {
        let result = match work {
            FollowUp::Write(write) => self.0.write_locally(*write, Mode::Commit(None)).await.map(drop),
            FollowUp::Request(request) => Box::pin(self.0.admit(None, *request)).await.map(drop),
        };
        if let Err(error) = &result {
            tracing::warn!(error = error.message(), "cannot {name}, trying again");
        }
        sleep(if result.is_ok() { REPEAT_DELAY } else { RETRY_DELAY }).await;
    }
}
