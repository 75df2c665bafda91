//! Measures how long a response keeps its client waiting for more data. Time in which the client does not read is not
//! the task's silence.

use std::time::Duration;
use tokio::time::Instant;

#[derive(Clone, Copy, Default)]
pub(crate) struct Silence {
    since: Option<Instant>,
    /// The longest wait that has ended.
    longest: Duration,
}

impl Silence {
    pub(crate) fn begin(&mut self, now: Instant) {
        self.since.get_or_insert(now);
    }

    pub(crate) fn end(&mut self, now: Instant) {
        self.longest = self.longest(now);
        self.since = None;
    }

    /// When the current wait began, if there is one.
    pub(crate) fn since(&self) -> Option<Instant> {
        self.since
    }

    pub(crate) fn current(&self, now: Instant) -> Duration {
        self.since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }

    pub(crate) fn longest(&self, now: Instant) -> Duration {
        self.longest.max(self.current(now))
    }

    /// Whether the current wait is too long to be the response's usual pace.
    pub(crate) fn is_stall(&self, now: Instant) -> bool {
        const STALL_MIN: Duration = Duration::from_millis(500);
        self.current(now) >= STALL_MIN.max(2 * self.longest)
    }
}
