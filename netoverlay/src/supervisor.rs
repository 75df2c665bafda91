//! Supervises the overlay's components. A component that panics is restarted after a delay, while the rest keep
//! running. The process's panic hook records the panic.

use futures_util::FutureExt;
use std::{
    panic::AssertUnwindSafe,
    time::{Duration, Instant},
};

/// The initial and the maximum delay before restarting a component that ran only briefly.
const RESTART_DELAYS: (Duration, Duration) = (Duration::from_millis(25), Duration::from_millis(400));
/// A component that has run for this long is restarted immediately.
const STABLE_PERIOD: Duration = Duration::from_secs(10);

/// The backoff between the restarts of a component.
#[derive(Debug, Default)]
pub(crate) struct RestartDelay {
    pause: Duration,
}

impl RestartDelay {
    /// The delay before the next restart, after the component has run for `uptime`.
    pub(crate) fn next_delay(&mut self, uptime: Duration) -> Duration {
        if uptime >= STABLE_PERIOD {
            self.pause = Duration::ZERO;
        }
        let delay = self.pause;
        self.pause = (delay * 2).clamp(RESTART_DELAYS.0, RESTART_DELAYS.1);
        delay
    }
}

/// A component that is restarted when it panics.
pub(crate) struct Supervised {
    name: &'static str,
    restart_delay: RestartDelay,
}

impl Supervised {
    pub(crate) fn new(name: &'static str) -> Self {
        Self { name, restart_delay: RestartDelay::default() }
    }

    /// Runs the component until it exits. Returns `true` if it panicked and should be restarted now.
    pub(crate) async fn run_catching_panic(&mut self, work: impl Future<Output = ()>) -> bool {
        let started_at = Instant::now();
        if AssertUnwindSafe(work).catch_unwind().await.is_ok() {
            return false;
        }
        let pause = self.restart_delay.next_delay(started_at.elapsed());
        tracing::error!(part = self.name, ?pause, "an overlay component panicked; restarting it");
        tokio::time::sleep(pause).await;
        true
    }
}

/// Runs a stateless overlay component, and restarts it whenever it panics.
pub(crate) async fn supervise<W: Future<Output = ()>>(name: &'static str, begin: impl Fn() -> W) {
    let mut part = Supervised::new(name);
    while part.run_catching_panic(begin()).await {}
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU32, Ordering};

    #[tokio::test]
    async fn a_panicking_component_restarts_until_it_finishes() {
        let begun = AtomicU32::new(0);
        supervise("test", || async {
            tokio::task::yield_now().await;
            assert!(begun.fetch_add(1, Ordering::Relaxed) >= 3, "not yet");
        })
        .await;
        assert_eq!(begun.into_inner(), 4);
    }

    #[test]
    fn the_restart_delay_grows_to_its_limit_and_resets_after_a_long_run() {
        let mut restart_delay = RestartDelay::default();
        let mut after = |ran| restart_delay.next_delay(Duration::from_millis(ran)).as_millis();
        assert_eq!([5, 5, 5, 5, 5, 5, 5, 9_999].map(&mut after), [0, 25, 50, 100, 200, 400, 400, 400]);
        assert_eq!([10_000, 5].map(after), [0, 25]);
    }
}
