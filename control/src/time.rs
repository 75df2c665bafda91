//! Timestamps. This crate reads no clock: the leader does, once per reconcile pass, and passes the time in.

use std::fmt;
use std::time::Duration;

/// A timestamp more than this far ahead of a correct clock must have come from a wrong clock.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(60);

/// Milliseconds since the Unix epoch, by the clock of the leader that wrote the entry.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// The point in time `delay` later, rounded down to a millisecond.
    pub fn after(self, delay: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(delay.as_millis()).unwrap_or(u64::MAX)))
    }

    /// The time since `earlier`; zero if that is in the future, as can happen after a change of leader.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }

    /// Whether this time comes from a clock that was ahead, assuming that `now` is correct.
    pub fn is_ahead_of(self, now: Self) -> bool {
        self.since(now) > CLOCK_SKEW_MAX
    }
}

/// Milliseconds since the Unix epoch, by the managers' wall clocks. Schedules use it, because a [`Timestamp`] follows
/// a clock step only gradually.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WallTime(pub u64);

impl WallTime {
    /// The point in time `delay` later, rounded down to a millisecond.
    pub fn after(self, delay: Duration) -> Self {
        Self(Timestamp(self.0).after(delay).0)
    }

    /// The time since `earlier`; zero if that is in the future.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

impl fmt::Debug for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:03}s", self.0 / 1000, self.0 % 1000)
    }
}
