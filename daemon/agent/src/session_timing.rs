//! The timeouts of a node's session. In a large cluster they adapt to a slow leader: if thousands of nodes gave up on
//! it and reconnected at once, that alone would keep it slow.

use rswarm_control::reconcile::liveness::{HEARTBEAT_INTERVAL, HEARTBEAT_INTERVAL_MAX};
use std::ops::Range;
use std::time::Duration;

/// The bounds of the timeout for messages from the leader, which grows with the heartbeat interval up to a second.
pub(super) const LEADER_TIMEOUT: Range<Duration> = Duration::from_millis(1500)..Duration::from_millis(2500);
/// The maximum timeout for messages from a leader that has recently been slow.
const SLOW_LEADER_TIMEOUT_MAX: Duration = Duration::from_secs(15);
/// The bounds of the exponential backoff between connection attempts.
pub(super) const RECONNECT_BACKOFF: Range<Duration> = Duration::from_millis(50)..Duration::from_millis(500);
const JITTER_MAX: Duration = Duration::from_secs(30);
/// The number of consecutive timeouts at which the connect timeout and jitter stop growing.
const TIMEOUTS_MAX: u32 = 7;

/// The leader's observed responsiveness, which is kept across sessions to adapt timeouts.
pub(super) struct SessionTiming {
    /// The heartbeat interval that the leader has requested, which grows with the cluster.
    interval: Duration,
    /// The longest recent time without a message from the leader; decays with each heartbeat.
    longest_gap: Duration,
    /// The number of timeouts since the leader's last reply. Only counted in a large cluster.
    timeouts: u32,
}

impl Default for SessionTiming {
    fn default() -> Self {
        Self { interval: HEARTBEAT_INTERVAL, longest_gap: Duration::ZERO, timeouts: 0 }
    }
}

impl SessionTiming {
    /// Records the leader's reply to a heartbeat, and returns the interval for the next ones.
    pub(super) fn record_reply(&mut self, requested: Duration) -> Duration {
        self.longest_gap = self.longest_gap.mul_f32(0.9);
        self.timeouts = 0;
        self.interval = requested.clamp(HEARTBEAT_INTERVAL, HEARTBEAT_INTERVAL_MAX);
        self.interval
    }

    /// Records that the leader has sent nothing for this long.
    pub(super) fn record_message_gap(&mut self, gap: Duration) {
        self.longest_gap = self.longest_gap.max(gap.min(SLOW_LEADER_TIMEOUT_MAX));
    }

    /// How long the leader may send nothing before the node looks for another one.
    pub(super) fn leader_timeout(&self) -> Duration {
        let timeout = (self.interval * 4).clamp(LEADER_TIMEOUT.start, LEADER_TIMEOUT.end);
        let timeout = timeout.max(self.interval * 5 / 2);
        let delay = self.longest_gap.saturating_sub(self.interval);
        if self.interval > HEARTBEAT_INTERVAL {
            (timeout + delay * 4).min(SLOW_LEADER_TIMEOUT_MAX)
        } else {
            timeout
        }
    }

    /// Records a session or connection attempt that failed after `after`. Quick failures are ignored, because they do
    /// not indicate overload.
    pub(super) fn record_failure(&mut self, after: Duration) {
        if self.interval > HEARTBEAT_INTERVAL && after >= RECONNECT_BACKOFF.end {
            self.timeouts = (self.timeouts + 1).min(TIMEOUTS_MAX);
        }
    }

    /// The minimum timeout for the next connection attempt. It grows with repeated timeouts, because giving up too
    /// early wastes the leader's work.
    pub(super) fn connect_timeout(&self) -> Duration {
        (LEADER_TIMEOUT.end * self.timeouts.saturating_sub(1)).min(SLOW_LEADER_TIMEOUT_MAX)
    }

    /// A random delay that spreads out reconnections in a large cluster. Its range doubles with each timeout, until
    /// nodes reconnect no faster than the managers can handle.
    pub(super) fn jitter(&self, random: u8) -> Duration {
        let range = (self.interval - HEARTBEAT_INTERVAL) * (1 << self.timeouts);
        range.min(JITTER_MAX) * u32::from(random) / 255
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_cluster_backs_off_after_timeouts_until_the_next_reply() {
        let mut timing = SessionTiming::default();
        let interval = Duration::from_millis(500);
        let delays = |it: &SessionTiming| (it.connect_timeout().as_secs(), it.jitter(u8::MAX).as_secs());
        timing.record_reply(interval);
        (0..20).for_each(|_| timing.record_failure(Duration::ZERO));
        assert_eq!(delays(&timing), (0, 0));
        (0..20).for_each(|_| timing.record_failure(Duration::from_secs(2)));
        assert_eq!(delays(&timing), (15, 30));
        timing.record_reply(interval);
        assert_eq!(delays(&timing), (0, 0));
    }

    #[test]
    fn only_large_clusters_wait_for_a_slow_leader_and_spread_their_attempts() {
        let intervals = [(250, 1_500, 1_500, 0), (1_000, 2_500, 6_500, 750), (2_000, 5_000, 5_000, 1_750)];
        for (interval_ms, calm_ms, slow_ms, jitter_ms) in intervals {
            let mut timing = SessionTiming::default();
            let interval = Duration::from_millis(interval_ms);
            timing.record_reply(interval);
            assert_eq!(timing.jitter(u8::MAX).as_millis(), jitter_ms);
            timing.record_message_gap(Duration::from_secs(2));
            assert_eq!(timing.leader_timeout().as_millis(), slow_ms);
            for _ in 0..10 {
                timing.record_reply(interval);
            }
            assert_eq!(timing.leader_timeout().as_millis(), calm_ms);
        }
    }
}
