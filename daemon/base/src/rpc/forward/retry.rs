//! Which calls are sent again when the leader changes under them, and for how long.

use std::time::{Duration, Instant};

/// Services and methods that the cluster executes only once for each request ID. Each request is a single message.
const DEDUPLICATED: &[&str] = &[
    "/rswarm.v1.Accounts/",
    "/rswarm.v1.Alerts/",
    "/rswarm.v1.Autolock/",
    "/rswarm.v1.Autoscaling/",
    "/rswarm.v1.Backups/ChangeBackupPolicy",
    "/rswarm.v1.Canaries/",
    "/rswarm.v1.Control/",
    "/rswarm.v1.CronJobs/",
    "/rswarm.v1.Insight/ApplyPlan",
    "/rswarm.v1.Join/",
    "/rswarm.v1.Kubernetes/",
    "/rswarm.v1.Login/",
    "/rswarm.v1.Namespaces/",
    "/rswarm.v1.NetworkShares/",
    "/rswarm.v1.Syncs/",
];
/// Other services and methods with single-message requests, which change nothing.
const READ_ONLY: &[&str] = &["/rswarm.v1.Backups/ListBackupSnapshots", "/rswarm.v1.Insight/"];
/// The number of elections that one call outlasts.
const ELECTIONS_MAX: u32 = 3;

/// Why a call may be sent again although a leader may have received it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Idempotency {
    ReadOnly,
    RequestId,
}

impl Idempotency {
    pub(super) fn of(path: &str) -> Option<Self> {
        let is_in = |prefixes: &[&str]| prefixes.iter().any(|prefix| path.starts_with(prefix));
        if is_in(DEDUPLICATED) { Some(Self::RequestId) } else { is_in(READ_ONLY).then_some(Self::ReadOnly) }
    }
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
