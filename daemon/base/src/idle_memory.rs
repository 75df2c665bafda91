//! Lets idle threads release memory that they no longer need. The allocator caches freed memory per thread, and
//! releases it only while that thread keeps allocating. Without this, a daemon would hold its peak memory usage until
//! it exits.

use crate::timer::sleep_coalesced;
use std::cell::Cell;
use std::convert::Infallible;
use std::sync::OnceLock;
use std::time::{Duration, Instant};
use tokio::runtime::Builder;

/// How often a thread checks whether to release memory.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// A thread that worked for more than `1 / BUSY_DIVISOR` of the time keeps its memory, because it would need it again
/// immediately. Handling only the heartbeats of a large cluster must stay below this fraction.
const BUSY_DIVISOR: u32 = 2;
/// How long a blocking thread waits for more work before it exits, which releases its memory. Waiting threads take
/// turns, so with Tokio's default of 10 s, a check that runs every 2 s would keep five of them alive.
const BLOCKING_KEEP_ALIVE: Duration = Duration::from_secs(3);

static RELEASE_HOOK: OnceLock<fn()> = OnceLock::new();

thread_local! {
    static BUSY_TIME: Cell<Option<BusyTime>> = const { Cell::new(None) };
}

/// Sets the function that releases the calling thread's free memory. Only the binary knows its allocator.
pub fn set_release_hook(release: fn()) {
    // Ignore a second call: within one process, it can only pass the same function.
    let _ = RELEASE_HOOK.set(release);
}

/// Lets the threads of a runtime return memory while they are idle.
pub fn watch(runtime: &mut Builder) -> &mut Builder {
    // Without optimization, the API's futures need more stack than Rust's default of 2 MiB.
    if cfg!(debug_assertions) {
        runtime.thread_stack_size(8 << 20);
    }
    runtime.thread_keep_alive(BLOCKING_KEEP_ALIVE).on_thread_unpark(resume).on_thread_park(pause)
}

/// Runs work on a blocking thread, which has no hooks of its own. Frequent work keeps such a thread alive indefinitely.
pub(crate) fn run_watched<T>(work: impl FnOnce() -> T) -> T {
    resume();
    let result = work();
    pause();
    result
}

/// Lets the thread that polls this future return memory, such as the one in `block_on`. Never completes.
pub async fn release_periodically() -> Infallible {
    loop {
        sleep_coalesced(CHECK_INTERVAL).await;
        release();
    }
}

fn release() {
    if let Some(release) = RELEASE_HOOK.get() {
        release();
    }
}

fn resume() {
    let now = Instant::now();
    BUSY_TIME
        .set(Some(BUSY_TIME.get().map_or(BusyTime::new(now), |work| BusyTime { resumed_at: now, ..work })));
}

fn pause() {
    let now = Instant::now();
    let (work, is_due) = BUSY_TIME.get().unwrap_or(BusyTime::new(now)).pause(now);
    BUSY_TIME.set(Some(work));
    if is_due {
        release();
    }
}

/// A thread's busy time since it last checked whether to release memory.
#[derive(Clone, Copy)]
struct BusyTime {
    since: Instant,
    /// When the thread last resumed work.
    resumed_at: Instant,
    busy: Duration,
}

impl BusyTime {
    fn new(now: Instant) -> Self {
        Self { since: now, resumed_at: now, busy: Duration::ZERO }
    }

    /// Accounts for a thread going idle. Also returns whether it should release memory now.
    fn pause(self, now: Instant) -> (Self, bool) {
        let busy = self.busy + now.saturating_duration_since(self.resumed_at);
        let elapsed = now.saturating_duration_since(self.since);
        if elapsed < CHECK_INTERVAL {
            (Self { busy, resumed_at: now, ..self }, false)
        } else {
            (Self::new(now), busy * BUSY_DIVISOR <= elapsed)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How often a thread returns memory in a minute in which it works for `busy_ms` of each 100 ms.
    fn releases(busy_ms: u64) -> usize {
        let begun = Instant::now();
        let mut work = BusyTime::new(begun);
        let iterations = (0..600).map(|iteration| {
            let resumed = begun + Duration::from_millis(100 * iteration);
            let (next, is_due) =
                BusyTime { resumed_at: resumed, ..work }.pause(resumed + Duration::from_millis(busy_ms));
            work = next;
            is_due
        });
        iterations.filter(|is_due| *is_due).count()
    }

    #[test]
    fn an_idle_thread_returns_memory_and_a_busy_one_keeps_it() {
        assert_eq!(releases(1), 5);
        assert_eq!(releases(30), 5);
        assert_eq!(releases(60), 0);
    }
}
