//! Timer coalescing. Waking up costs an idle daemon more than its periodic checks do, so they share their wakeups.

use std::sync::LazyLock;
use std::time::Duration;
use tokio::time::Instant;

const TICK_MAX: Duration = Duration::from_secs(1);

/// The instant from which timer ticks are counted. It differs between processes, so that the nodes of a cluster do not
/// wake in lockstep.
static EPOCH: LazyLock<Instant> = LazyLock::new(|| std::time::Instant::now().into());

/// Sleeps for `interval`, rounded to the nearest shared tick. Ticks are `interval` apart, or a second if that is less.
pub async fn sleep_coalesced(interval: Duration) {
    tokio::time::sleep_until(*EPOCH + nearest_tick(EPOCH.elapsed(), interval)).await;
}

fn nearest_tick(now: Duration, interval: Duration) -> Duration {
    let tick = interval.clamp(Duration::from_millis(1), TICK_MAX);
    let latest = now + interval + tick / 2;
    latest - Duration::from_nanos((latest.as_nanos() % tick.as_nanos()) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_with_different_intervals_wake_together() {
        for (now, interval) in [(2_003, 1_000), (1_700, 1_000), (400, 3_000), (2_501, 500)] {
            let tick = nearest_tick(Duration::from_millis(now), Duration::from_millis(interval));
            assert_eq!(tick, Duration::from_secs(3), "{interval} ms after {now} ms");
        }
    }
}
