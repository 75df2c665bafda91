//! Sets the cluster time back. A clock is most often ahead right after boot, until NTP corrects it. Timestamps written
//! in those minutes could otherwise stay hours in the future, and delays would expire that much later.

use super::Transaction;
use crate::state::{Snapshot, State};
use crate::time::Timestamp;
use std::sync::Arc;

impl Transaction {
    pub(super) fn set_clock_back(&mut self) {
        if self.state.clock > self.proposed_at {
            self.state = State::restore(rewind_timestamps(self.state.snapshot(), self.proposed_at));
        }
    }
}

/// Moves back every timestamp that is later than `now`. Timestamps up to the snapshot's clock become `now`. Later
/// timestamps are deadlines, and keep their remaining time.
fn rewind_timestamps(mut snapshot: Snapshot, now: Timestamp) -> Snapshot {
    let clock = snapshot.clock;
    let certificates = snapshot.certificates.clone();
    snapshot.times(&|at| *at = (*at).min(now.after(at.since(clock))));
    // Keep each certificate's original expiry and renewal times, since they are based on the CA's clock.
    for (moved, before) in snapshot.certificates.iter_mut().zip(certificates) {
        let moved = Arc::make_mut(moved);
        moved.expires_at = before.expires_at;
        moved.renew_at = before.renew_at;
    }
    snapshot
}

#[cfg(test)]
mod tests {
    use crate::ids::{FileObjectId, PayloadId};
    use crate::model::{Desired, HostCertificate, Observed};
    use crate::rules::certificates::OrderError;
    use crate::state::Change;
    use crate::testing::{Testbed, spec};
    use crate::time::Timestamp;
    use std::time::Duration;

    /// Extracts every time, in seconds, from text such as the `Debug` output of a state.
    fn times(text: &str) -> impl Iterator<Item = f64> {
        let message = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '.');
        message.filter(|word| word.contains('.')).filter_map(|word| word.strip_suffix('s')?.parse().ok())
    }

    #[test]
    fn clock_correction_leaves_no_future_timestamps_and_extends_no_delays() {
        let mut testbed = Testbed::new();
        let began = testbed.now;
        testbed.upgrade();
        testbed.pass(Duration::from_secs(3 * 3600));
        testbed.heartbeats.record_leader_resume(testbed.now);
        testbed.node("n1", 1024);
        testbed.upgrade();
        let service = testbed.service(spec("web", 1));
        testbed.settle();
        let failed = testbed.tasks(service)[0].id;
        testbed.report(failed, Observed::Failed);
        testbed.tick();
        let waiting = |testbed: &Testbed| {
            let tasks = testbed.tasks(service);
            let task = tasks.last().expect("the failed task has a successor").clone();
            assert_eq!(task.desired, Desired::Ready);
            task.start_at.since(testbed.now)
        };
        let delay = waiting(&testbed);
        assert!(!delay.is_zero());

        testbed.now = began.after(Duration::from_secs(60));
        testbed.heartbeats.set_back(testbed.now);
        let plan = testbed.tick();
        assert_eq!(plan.changes.first(), Some(&Change::SetClockBack));
        assert_eq!(testbed.state.cluster_time(), testbed.now);
        assert_eq!(waiting(&testbed), delay);
        let latest = times(&format!("{:?}", testbed.state.snapshot())).fold(0.0, f64::max);
        assert_eq!(latest, testbed.now.after(delay).0 as f64 / 1000.0, "the start of the next task");
        assert_eq!(testbed.state.cluster().expect("a cluster").meta.created_at, began, "the past stays");
        assert!(testbed.tick().changes.is_empty(), "once is enough");
    }

    #[test]
    fn orders_of_certificates_wait_no_longer_because_a_clock_was_ahead() {
        const MINUTE: Duration = Duration::from_secs(60);
        let mut testbed = Testbed::new();
        let began = testbed.now;
        testbed.upgrade();
        testbed.pass(180 * MINUTE);
        let ahead = testbed.now;
        let expires_at = testbed.now.after(129_600 * MINUTE);
        let busy = OrderError { pause: Some(10 * MINUTE), is_final: true, ..OrderError::default() };
        let failed = HostCertificate::new("a.test").begin(PayloadId(1), ahead).with_failure(&busy, ahead);
        let issued = HostCertificate::new("b.test").issue(FileObjectId(1), expires_at, expires_at, ahead);
        testbed.commit(vec![failed.into_change(), issued.into_change()]).expect("nobody else writes");

        testbed.now = began.after(MINUTE);
        testbed.heartbeats.set_back(testbed.now);
        testbed.tick();
        let now = testbed.now;
        let existing = |host| testbed.state.certificate(host).expect("it is remembered").clone();
        let failed = existing("a.test");
        let issued = existing("b.test");
        assert_eq!(failed.ordered, [now]);
        let failure = failed.failure.as_ref().expect("it has failed");
        assert_eq!((failure.since, failure.at, failure.retry_at), (now, now, now.after(10 * MINUTE)));
        assert_eq!((issued.issued_at, issued.renew_at, issued.expires_at), (now, expires_at, expires_at));
    }

    #[test]
    fn small_clock_skew_is_not_corrected() {
        let mut testbed = Testbed::new();
        testbed.upgrade();
        let now = Timestamp(testbed.now.0 - 30_000);
        let plan = crate::tick(&testbed.state, &testbed.heartbeats, now);
        assert!(!plan.changes.contains(&Change::SetClockBack), "{plan:?}");
    }
}
