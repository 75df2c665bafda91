//! Monotonic cluster time on one machine: it slews toward the wall clock instead of following its jumps. The daemon
//! reads the real clocks, and the simulator has its own.

use crate::time::Timestamp;
use std::time::Duration;

/// Cluster time runs faster by 1/N of the elapsed time while the wall clock is ahead. That is small compared with the
/// 5% clock drift that fencing tolerates.
const SPEEDUP_DIVISOR: u64 = 64;
/// Cluster time runs slower by 1/N while the wall clock is behind. That only makes delays longer.
const SLOWDOWN_DIVISOR: u64 = 8;
/// A forward jump larger than this means that the clock was previously unset, as on machines that boot in 1970. Ten
/// years, in milliseconds.
const UNSET_CLOCK_JUMP_MS: u64 = 10 * 365 * 24 * 3600 * 1000;
/// How far cluster time may be ahead of a correct clock before it is set back. Slewing this much takes over a week.
const SLEWED_LEAD_MAX: Duration = Duration::from_secs(24 * 3600);

/// What is known about a machine's wall clock.
#[derive(Clone, Copy)]
pub struct ClockStatus<'a> {
    /// Whether the machine has started so recently that the clock may be set for the first time.
    pub just_started: bool,
    /// Returns whether the clock is known to be correct.
    pub is_synchronized: &'a dyn Fn() -> bool,
}

/// Computes the cluster time in microseconds from the `wall` clock and the latest cluster time `last_seen`. `last` holds the
/// time elapsed since the previous call on this machine, and that call's result.
pub fn cluster_time_us(
    last: Option<(Duration, u64)>,
    wall: Timestamp,
    last_seen: Timestamp,
    status: ClockStatus<'_>,
) -> u64 {
    let ClockStatus { just_started, is_synchronized } = status;
    let is_wrong = |time: Timestamp| {
        let is_too_far_ahead =
            if just_started { time.is_ahead_of(wall) } else { time.since(wall) > SLEWED_LEAD_MAX };
        is_too_far_ahead && is_synchronized()
    };
    let last_seen = if is_wrong(last_seen) { Timestamp(0) } else { last_seen };
    let wall_us = wall.0.saturating_mul(1000);
    let time = match last {
        None => wall_us,
        Some((_, last_us)) if is_wrong(Timestamp(last_us / 1000)) => wall_us,
        Some((elapsed, last_us)) => {
            let elapsed = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
            let expected = last_us.saturating_add(elapsed);
            match wall_us.checked_sub(expected) {
                Some(ahead) if just_started || ahead > UNSET_CLOCK_JUMP_MS * 1000 => wall_us,
                Some(ahead) => expected.saturating_add(ahead.min(elapsed / SPEEDUP_DIVISOR)),
                None => expected - (expected - wall_us).min(elapsed / SLOWDOWN_DIVISOR),
            }
        }
    };
    time.max(last_seen.0.saturating_mul(1000))
}
