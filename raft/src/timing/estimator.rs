//! Derives the election timeout that a manager needs from what it has measured.
//!
//! A single slow round trip or late timer changes nothing: every pause and partition ends with one, and the next
//! failover must still be fast.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::RaftId;

/// The election timeout in round trips. A heartbeat must be answered within a quarter of it.
pub(super) const ROUND_TRIPS_PER_TIMEOUT: u32 = 10;
/// The election timeout as a multiple of the delay of timers.
const TIMER_DELAYS_PER_TIMEOUT: u32 = 4;
/// How long a measurement counts.
const MEASUREMENT_LIFETIME: Duration = Duration::from_secs(30);
/// How long the timeout stays doubled after a spurious election.
const SPURIOUS_ELECTION_LIFETIME: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(super) struct Estimator {
    timeouts: RecentMax,
    timer_delays: RecentMax,
    last_round_trips: BTreeMap<RaftId, Duration>,
}

impl Estimator {
    pub(super) fn needed_timeout(&self, now: Instant) -> Duration {
        self.timeouts.get(now)
    }

    pub(super) fn record_round_trip(&mut self, peer: RaftId, round_trip: Duration, now: Instant) {
        let previous = self.last_round_trips.insert(peer, round_trip).unwrap_or_default();
        let repeated = round_trip.min(previous);
        self.timeouts.insert(repeated * ROUND_TRIPS_PER_TIMEOUT, now, MEASUREMENT_LIFETIME);
    }

    pub(super) fn record_timer_delay(&mut self, delay: Duration, now: Instant) {
        let repeated = delay.min(self.timer_delays.get(now));
        self.timer_delays.insert(delay, now, MEASUREMENT_LIFETIME);
        self.timeouts.insert(repeated * TIMER_DELAYS_PER_TIMEOUT, now, MEASUREMENT_LIFETIME);
    }

    /// Records that a working leader was replaced while the election timeout was `timeout`.
    pub(super) fn record_spurious_election(&mut self, timeout: Duration, now: Instant) {
        self.timeouts.insert(timeout * 2, now, SPURIOUS_ELECTION_LIFETIME);
    }
}

/// The maximum of values that expire.
#[derive(Default)]
pub(super) struct RecentMax(Vec<(Duration, Instant)>);

impl RecentMax {
    pub(super) fn insert(&mut self, value: Duration, now: Instant, lifetime: Duration) {
        let expiry = now + lifetime;
        self.0.retain(|(other, until)| *until > now && (*other > value || *until > expiry));
        self.0.push((value, expiry));
    }

    pub(super) fn get(&self, now: Instant) -> Duration {
        let current = self.0.iter().filter(|(_, until)| *until > now);
        current.map(|(value, _)| *value).max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_consecutive_slow_round_trips_count() {
        for (round_trips, expected) in [(&[900][..], 0), (&[1, 900, 1, 900], 10), (&[1, 200, 180, 1], 1800)] {
            let mut estimator = Estimator::default();
            let now = Instant::now();
            for millis in round_trips {
                estimator.record_round_trip(RaftId(2), Duration::from_millis(*millis), now);
            }
            assert_eq!(estimator.needed_timeout(now).as_millis(), expected, "{round_trips:?}");
            assert_eq!(estimator.needed_timeout(now + MEASUREMENT_LIFETIME), Duration::ZERO);
        }
    }

    #[test]
    fn a_late_timer_counts_when_it_is_the_second_in_half_a_minute() {
        for (seconds_apart, expected) in [(29, 1200), (31, 0)] {
            let mut estimator = Estimator::default();
            let first = Instant::now();
            let second = first + Duration::from_secs(seconds_apart);
            estimator.record_timer_delay(Duration::from_millis(300), first);
            estimator.record_timer_delay(Duration::from_millis(500), second);
            assert_eq!(estimator.needed_timeout(second).as_millis(), expected);
        }
    }
}
