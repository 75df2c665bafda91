//! Decides from periodic samples whether the path to a peer has a lasting fault. A restart or a short stall also
//! loses packets and shrinks the MTU for a while, and must not be reported.

use std::time::{Duration, Instant};

/// Loss is measured over windows of this length, and reported after two consecutive bad windows.
const WINDOW: Duration = Duration::from_secs(30);
/// A window is bad if at least this many packets, and at least this percentage, were lost.
const LOST_PACKETS_MIN: u64 = 3;
const LOSS_PERCENT_MIN: u64 = 2;
/// How long the MTU must stay too small before it is reported. After a burst of loss, QUIC falls back to its smallest
/// packets for a minute.
const SMALL_MTU_REPORT_DELAY: Duration = Duration::from_secs(75);

/// The counters of a working connection.
#[derive(Debug, Clone, Copy)]
pub struct Sample {
    /// Packets sent since the connection was established.
    pub sent: u64,
    /// How many of the sent packets were lost.
    pub lost: u64,
    /// Whether the path MTU is below the MTU of an overlay network.
    pub is_mtu_too_small: bool,
}

/// The history of one path since the peer was last suspect.
#[derive(Debug)]
pub struct PathHealth {
    window_start: (Instant, Sample),
    bad_windows: u8,
    mtu_too_small_since: Option<Instant>,
}

impl PathHealth {
    /// Starts tracking a path, with `sample` as the baseline of the first loss window.
    pub fn new(sample: Sample, now: Instant) -> Self {
        Self { window_start: (now, sample), bad_windows: 0, mtu_too_small_since: None }
    }

    /// Adds a sample.
    pub fn observe(&mut self, sample: Sample, now: Instant) {
        self.mtu_too_small_since = sample.is_mtu_too_small.then(|| self.mtu_too_small_since.unwrap_or(now));
        let (started, first) = self.window_start;
        if now.saturating_duration_since(started) >= WINDOW {
            // Saturate, because the counters reset when the peer reconnects.
            let sent = sample.sent.saturating_sub(first.sent);
            let lost = sample.lost.saturating_sub(first.lost);
            let is_bad = lost >= LOST_PACKETS_MIN && lost * 100 >= sent * LOSS_PERCENT_MIN;
            self.bad_windows = if is_bad { self.bad_windows.saturating_add(1) } else { 0 };
            self.window_start = (now, sample);
        }
    }

    /// Whether the path keeps losing packets.
    pub fn is_lossy(&self) -> bool {
        self.bad_windows >= 2
    }

    /// Whether the path's MTU has stayed too small.
    pub fn has_small_mtu(&self, now: Instant) -> bool {
        self.mtu_too_small_since
            .is_some_and(|since| now.saturating_duration_since(since) >= SMALL_MTU_REPORT_DELAY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_faults_are_reported() {
        let mut now = Instant::now();
        let mut sample = Sample { sent: 0, lost: 0, is_mtu_too_small: false };
        let mut path = PathHealth::new(sample, now);
        for (lost, is_mtu_too_small, expected) in [
            (20, true, (false, false)),
            (1, true, (false, false)),
            (20, false, (false, false)),
            (20, true, (true, false)),
            (20, true, (true, false)),
            (2, true, (false, false)),
            (0, true, (false, true)),
            (0, false, (false, false)),
        ] {
            now += WINDOW;
            sample = Sample { sent: sample.sent + 200, lost: sample.lost + lost, is_mtu_too_small };
            path.observe(sample, now);
            assert_eq!((path.is_lossy(), path.has_small_mtu(now)), expected, "{sample:?}");
        }
    }
}
