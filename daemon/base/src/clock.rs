//! The control plane's only clock.

use rswarm_containers::wall_clock;
use rswarm_control::level;
use rswarm_control::state::State;
use rswarm_control::time::{Timestamp, WallTime};
use rswarm_control::util::monotonic::{self, ClockStatus};
use rustix::time::{ClockId, clock_gettime};
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant, UNIX_EPOCH};

/// The wall clock.
pub fn now() -> Timestamp {
    let since = wall_clock::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    Timestamp(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

/// The cluster time: the wall clock with jumps smoothed out. It is never earlier than `last_seen`, the latest time that the
/// cluster has recorded, unless `last_seen` itself was wrong.
///
/// - If a new leader's clock is behind the old leader's, cluster time continues from the old leader's value at the rate
///   of the new clock, so that timers still expire.
/// - If a leader's clock jumps forward, cluster time slews toward it too slowly to affect any timer, so that nodes do
///   not appear unresponsive for the skipped time.
/// - Shortly after boot, cluster time steps to the wall clock instead, because many machines have a wrong clock until
///   they reach a time server.
/// - It goes backward only in that period, or if it is over a day ahead: once the clock is synchronized, and through
///   [`Change::SetClockBack`](rswarm_control::Change::SetClockBack), which the leader proposes when it sees that
///   cluster time is ahead.
pub fn cluster_time_after(last_seen: Timestamp) -> Timestamp {
    let is_synchronized: &dyn Fn() -> bool =
        &|| CAN_BE_SET_BACK.load(Ordering::Relaxed) && wall_clock::is_synchronized();
    let status = ClockStatus { just_started: uptime() < BOOT_WINDOW, is_synchronized };
    CLOCK.time_after(now(), Instant::now(), last_seen, status)
}

/// Updates the clock from a new cluster state, and resets it if cluster time has been set back from `before`.
pub fn observe_state(before: Timestamp, state: &State) {
    CAN_BE_SET_BACK.store(state.feature_level() >= level::CLOCK_CORRECTION, Ordering::Relaxed);
    if before.is_ahead_of(state.cluster_time()) {
        *CLOCK.0.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }
}

/// Records the offset between the wall clock and the cluster time in a leader's heartbeat. `now_ms` is 0 if the leader
/// did not send its time.
pub fn note_cluster_time(now_ms: u64) {
    let offset = now_ms.checked_signed_diff(now().0).filter(|_| now_ms != 0).unwrap_or(0);
    OFFSET_MS.store(if offset.unsigned_abs() < OFFSET_MIN_MS { 0 } else { offset }, Ordering::Relaxed);
}

/// How far the cluster's time is ahead of the wall clock, in milliseconds.
pub fn offset_ms() -> i64 {
    OFFSET_MS.load(Ordering::Relaxed)
}

/// Records the wall-clock time from a leader's heartbeat, which cron schedules are based on. A `wall_ms` of 0 means
/// that the leader did not send it, and is ignored.
pub fn remember_wall_time(wall_ms: u64) {
    if wall_ms != 0 {
        *WALL_TIME.lock().unwrap_or_else(PoisonError::into_inner) = Some((WallTime(wall_ms), uptime()));
    }
}

/// The last time given to [`remember_wall_time`], plus the time elapsed since. Clock steps do not affect it.
pub fn remembered_wall_time() -> Option<WallTime> {
    let (time, at) = (*WALL_TIME.lock().unwrap_or_else(PoisonError::into_inner))?;
    Some(time.after(uptime().saturating_sub(at)))
}

/// The time since boot, including time spent suspended.
fn uptime() -> Duration {
    clock_gettime(ClockId::Boottime).try_into().unwrap_or_default()
}

/// A wall time from a leader, and the uptime at which it arrived.
static WALL_TIME: Mutex<Option<(WallTime, Duration)>> = Mutex::new(None);

static OFFSET_MS: AtomicI64 = AtomicI64::new(0);
/// Clock offsets below this value are ignored, because they might just be heartbeat latency.
const OFFSET_MIN_MS: u64 = 5_000;

static CLOCK: MonotonicClock = MonotonicClock(Mutex::new(None));
/// Whether all managers support setting cluster time back.
static CAN_BE_SET_BACK: AtomicBool = AtomicBool::new(false);

/// The period after boot during which the wall clock is expected to be set for the first time.
const BOOT_WINDOW: Duration = Duration::from_secs(600);

/// A monotonic clock: the last time returned, in microseconds, and when it was returned.
struct MonotonicClock(Mutex<Option<(Instant, u64)>>);

impl MonotonicClock {
    /// Advances the clock and returns the cluster time.
    fn time_after(
        &self,
        wall: Timestamp,
        at: Instant,
        last_seen: Timestamp,
        status: ClockStatus<'_>,
    ) -> Timestamp {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let before = last.map(|(then, time_us)| (at.saturating_duration_since(then), time_us));
        let time = monotonic::cluster_time_us(before, wall, last_seen, status);
        *last = Some((at, time));
        Timestamp(time / 1000)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A clock for tests that started at a given moment; all times are in milliseconds.
    struct TestClock(MonotonicClock, Instant);

    impl TestClock {
        fn new() -> Self {
            Self(MonotonicClock(Mutex::new(None)), Instant::now())
        }

        fn after(&self, passed: u64, wall: u64, seen: u64) -> u64 {
            let at = self.1 + Duration::from_millis(passed);
            let status = ClockStatus { just_started: false, is_synchronized: &|| true };
            self.0.time_after(Timestamp(wall), at, Timestamp(seen), status).0
        }
    }

    #[test]
    fn a_predecessor_whose_clock_was_ahead_does_not_stop_time() {
        let clock = TestClock::new();
        assert_eq!(clock.after(0, 1_000, 900), 1_000, "the usual case");
        assert_eq!(clock.after(64, 1_064, 9_000), 9_000, "never before what was seen");
        assert_eq!(clock.after(704, 1_704, 9_000), 9_560, "and it goes on, a little slower");
        assert_eq!(clock.after(704, 1_704, 9_900), 9_900);
    }

    #[test]
    fn a_forward_clock_jump_does_not_expire_delays() {
        let clock = TestClock::new();
        let hour = 3_600_000;
        assert_eq!(clock.after(0, 1_000, 0), 1_000);
        assert_eq!(clock.after(6_400, 7_400 + hour, 0), 7_500, "a little faster");
        assert_eq!(clock.after(12_800, 13_800 + hour, 0), 14_000);
        // The time eventually converges, and stays correct.
        assert_eq!(clock.after(70 * hour, 1_000 + 71 * hour, 0), 1_000 + 71 * hour);
        assert_eq!(clock.after(70 * hour + 5, 1_005 + 71 * hour, 0), 1_005 + 71 * hour);
    }

    #[test]
    fn a_clock_that_is_set_back_does_not_stop_time() {
        let clock = TestClock::new();
        assert_eq!(clock.after(0, 9_000_000, 0), 9_000_000);
        assert_eq!(clock.after(6_400, 5_406_400, 0), 9_005_600);
        assert_eq!(clock.after(6_400, 5_406_400, 0), 9_005_600, "nor go back");
    }

    #[test]
    fn a_time_that_is_days_ahead_returns_to_a_synchronized_clock_long_after_boot() {
        let clock = TestClock::new();
        let days_ahead = 48 * 3_600_000;
        assert_eq!(clock.after(0, days_ahead, 0), days_ahead);
        assert_eq!(clock.after(100, 1_000, days_ahead), 1_000);
    }

    #[test]
    fn a_clock_that_was_never_set_is_trusted_once_it_is() {
        let clock = TestClock::new();
        assert_eq!(clock.after(0, 5_000, 0), 5_000, "1970");
        let today = 1_795_000_000_000;
        assert_eq!(clock.after(100, today, 0), today);
    }

    #[test]
    fn a_clock_that_is_set_soon_after_the_machines_start_is_followed_at_once() {
        let clock = MonotonicClock(Mutex::new(None));
        let began = Instant::now();
        let is_synchronized: &dyn Fn() -> bool = &|| false;
        let after = |passed, wall, just_started: bool| {
            let at = began + Duration::from_millis(passed);
            clock
                .time_after(Timestamp(wall), at, Timestamp(0), ClockStatus { just_started, is_synchronized })
                .0
        };
        let day = 24 * 3_600_000;
        assert_eq!(after(0, 1_000, true), 1_000, "the time at which the machine was switched off");
        assert_eq!(after(640, 1_640 + day, true), 1_640 + day, "a time server has answered");
        assert_eq!(after(1_280, 2_280 + 2 * day, false), 2_290 + day, "somebody sets the clock later");
        assert_eq!(after(1_920, 2_920, true), 2_850 + day, "time does not go back");
    }

    #[test]
    fn a_clock_that_was_ahead_at_the_machines_start_is_followed_once_a_time_server_has_answered() {
        let clock = MonotonicClock(Mutex::new(None));
        let began = Instant::now();
        let after = |passed, wall, seen, is_synchronized: bool| {
            let at = began + Duration::from_millis(passed);
            let status = ClockStatus { just_started: true, is_synchronized: &|| is_synchronized };
            clock.time_after(Timestamp(wall), at, Timestamp(seen), status).0
        };
        let hour = 3_600_000;
        assert_eq!(after(0, 1_000 + hour, 0, false), 1_000 + hour, "the clock shows local time");
        let seen = 1_000 + hour;
        assert_eq!(after(800, 1_800, seen, false), 1_700 + hour, "it may have been set to a wrong time");
        assert_eq!(after(1_600, 2_600, seen, true), 2_600);
        assert_eq!(after(2_400, 3_400, 20_000, true), 20_000, "clocks differ a little");
    }
}
