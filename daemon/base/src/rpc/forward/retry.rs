//! Which calls go to the leader, which are sent again when it changes under them, and for how long.

use std::time::{Duration, Instant};

/// The services and methods that only the leader can handle; the first match counts. The request of an idempotent one is
/// a single message.
const LEADER_CALLS: &[(&str, Option<Idempotency>)] = &[
    ("/rswarm.v1.Accounts/", Some(Idempotency::RequestId)),
    ("/rswarm.v1.Alerts/", Some(Idempotency::RequestId)),
    ("/rswarm.v1.Audit/", None),
    ("/rswarm.v1.Autolock/", Some(Idempotency::RequestId)),
    ("/rswarm.v1.Autoscaling/", Some(Idempotency::RequestId)),
    ("/rswarm.v1.Backups/ResumeCluster", Some(Idempotency::RequestId)),
    ("/rswarm.v1.Backups/ChangeBackupPolicy", Some(Idempotency::RequestId)),
    ("/rswarm.v1.Backups/ListBackupSnapshots", Some(Idempotency::ReadOnly)),
    ("/rswarm.v1.Backups/", None),
    ("/rswarm.v1.Canaries/", Some(Idempotency::RequestId)),
    ("/rswarm.v1.Control/", Some(Idempotency::RequestId)),
    ("/rswarm.v1.CronJobs/", Some(Idempotency::RequestId)),
    ("/rswarm.v1.Insight/ApplyPlan", Some(Idempotency::RequestId)),
    ("/rswarm.v1.Insight/", Some(Idempotency::ReadOnly)),
    ("/rswarm.v1.Join/", Some(Idempotency::RequestId)),
    ("/rswarm.v1.Kubernetes/", Some(Idempotency::RequestId)),
    ("/rswarm.v1.Login/", Some(Idempotency::RequestId)),
    ("/rswarm.v1.Namespaces/", Some(Idempotency::RequestId)),
    ("/rswarm.v1.NetworkShares/", Some(Idempotency::RequestId)),
    ("/rswarm.v1.Syncs/", Some(Idempotency::RequestId)),
    ("/rswarm.v1.Tasks/", None),
];
/// The number of elections that one call outlasts.
const ELECTIONS_MAX: u32 = 3;

/// Why a call may be sent again although a leader may have received it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Idempotency {
    ReadOnly,
    /// The cluster executes it only once for each request ID.
    RequestId,
}

impl Idempotency {
    pub(super) fn of(path: &str) -> Option<Self> {
        LEADER_CALLS.iter().find(|(prefix, _)| path.starts_with(prefix))?.1
    }
}

pub(super) fn needs_leader(path: &str) -> bool {
    LEADER_CALLS.iter().any(|(prefix, _)| path.starts_with(prefix))
}

/// The time in which a call is retried. It starts again with each election, however long the call has run by then.
pub(super) struct RetryWindow {
    opened_at: Instant,
    term: Option<u64>,
    elections: u32,
}

impl RetryWindow {
    pub(super) fn new(now: Instant) -> Self {
        Self { opened_at: now, term: None, elections: 0 }
    }

    pub(super) fn observe_term(&mut self, term: u64, now: Instant) {
        let is_new_term = self.term.replace(term).is_some_and(|before| before < term);
        if is_new_term && self.elections < ELECTIONS_MAX {
            self.opened_at = now;
            self.elections += 1;
        }
    }

    pub(super) fn is_open(&self, length: Duration, now: Instant) -> bool {
        now - self.opened_at < length
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_call_is_retried_after_each_of_three_elections() {
        let start = Instant::now();
        let mut window = RetryWindow::new(start);
        let steps =
            [(0, 1, true), (9, 1, false), (10, 2, true), (20, 3, true), (30, 4, true), (40, 5, false)];
        for (second, term, expected) in steps {
            let now = start + Duration::from_secs(second);
            window.observe_term(term, now);
            assert_eq!(window.is_open(Duration::from_secs(3), now), expected, "after {second} s");
        }
    }
}
