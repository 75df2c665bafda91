//! Detects a log whose committed entries are no longer being applied.

use std::time::{Duration, Instant};

/// Multiplies the timeout while the state machine is working. Reopening the log would only apply the same slow entries
/// again, on every member.
const BUSY_TIMEOUT_FACTOR: u32 = 60;

pub(crate) struct StallDetector {
    timeout: Duration,
    applied: u64,
    progress_at: Instant,
    busy_at: Instant,
}

impl StallDetector {
    pub(crate) fn new(timeout: Duration, now: Instant) -> Self {
        Self { timeout, applied: 0, progress_at: now, busy_at: now }
    }

    /// Records the log's current indexes, and returns whether it has stalled.
    pub(crate) fn is_stalled(&mut self, applied: u64, committed: u64, is_busy: bool, now: Instant) -> bool {
        if applied != self.applied || committed <= applied {
            self.applied = applied;
            self.progress_at = now;
        }
        if is_busy {
            self.busy_at = now;
        }
        now - self.progress_at.max(self.busy_at) >= self.timeout
            || now - self.progress_at >= self.timeout * BUSY_TIMEOUT_FACTOR
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_entry_is_no_stall_unless_it_never_ends() {
        for (committed, busy_seconds, expected) in
            [(0, 0, None), (1, 0, Some(5)), (1, 30, Some(35)), (1, 999, Some(300))]
        {
            let start = Instant::now();
            let mut detector = StallDetector::new(Duration::from_secs(5), start);
            let stalled_after = (0..400).find(|second| {
                detector.is_stalled(
                    0,
                    committed,
                    *second <= busy_seconds,
                    start + Duration::from_secs(*second),
                )
            });
            assert_eq!(stalled_after, expected);
        }
    }
}
