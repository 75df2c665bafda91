//! Rate limiters and concurrency limiters. Their counters are local to each node.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::{BuildHasher as _, Hash, RandomState};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// The maximum number of clients whose rates are tracked.
const CLIENTS_MAX: usize = 100_000;
/// A request over the rate limit is delayed instead of rejected if the wait is at most this long, as in Traefik.
const DELAY_MAX: Duration = Duration::from_millis(500);

/// The state of all rate and concurrency limits, keyed by a hash of the limit and the client.
#[derive(Default)]
pub(crate) struct Limiters {
    hasher: RandomState,
    /// Each key's theoretical arrival time for rate limiting with the generic cell rate algorithm (GCRA).
    arrivals: Mutex<HashMap<u64, Instant>>,
    in_flight: Arc<Mutex<HashMap<u64, u32>>>,
}

/// A guard that counts a request as in flight until it is dropped.
pub(crate) struct InFlight(Arc<Mutex<HashMap<u64, u32>>>, u64);

impl Limiters {
    /// Applies a rate limit. Returns the delay before the request can proceed, or `Err` with the time to retry after.
    pub(crate) fn admit(&self, key: impl Hash, interval: Duration, burst: u32) -> Result<Duration, Duration> {
        let key = self.hasher.hash_one(key);
        let now = Instant::now();
        let mut arrivals = self.arrivals.lock().unwrap_or_else(PoisonError::into_inner);
        if arrivals.len() >= CLIENTS_MAX {
            // Evict idle clients first, then also active clients, so that evictions stay rare even if all are active.
            let mut active_count = 0;
            arrivals.retain(|_, arrival| {
                active_count += usize::from(*arrival > now);
                *arrival > now && active_count <= CLIENTS_MAX / 2
            });
        }
        let arrival = arrivals.entry(key).or_insert(now);
        let ahead = arrival.saturating_duration_since(now);
        let delay = ahead.saturating_sub(interval.saturating_mul(burst.saturating_sub(1)));
        if delay > (interval / 2).min(DELAY_MAX) {
            return Err(delay);
        }
        *arrival = now.checked_add(ahead + interval).ok_or(interval)?;
        Ok(delay)
    }

    /// Counts a request, unless `max` are in flight.
    pub(crate) fn try_acquire(&self, key: impl Hash, max: u32) -> Option<InFlight> {
        let key = self.hasher.hash_one(key);
        let mut in_flight = self.in_flight.lock().unwrap_or_else(PoisonError::into_inner);
        let count = in_flight.get(&key).copied().unwrap_or_default();
        (count < max).then(|| {
            in_flight.insert(key, count + 1);
            InFlight(self.in_flight.clone(), key)
        })
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        if let Entry::Occupied(mut count) =
            self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(self.1)
        {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_client_gets_its_burst_and_then_its_rate() {
        let limiters = Limiters::default();
        let interval = Duration::from_secs(10);
        let admitted = |client: u32| (0..9).filter(|_| limiters.admit(client, interval, 3).is_ok()).count();
        assert_eq!([admitted(1), admitted(1), admitted(2)], [3, 0, 3]);
        assert_eq!(limiters.admit(1_u32, interval, 3), Err(interval));
        tokio::time::advance(2 * interval).await;
        assert_eq!(admitted(1), 2);
    }

    #[test]
    fn a_finished_request_frees_its_slot() {
        let limiters = Limiters::default();
        let first = limiters.try_acquire("a", 1);
        assert!(
            first.is_some()
                && limiters.try_acquire("a", 1).is_none()
                && limiters.try_acquire("b", 1).is_some()
        );
        drop(first);
        assert!(limiters.try_acquire("a", 1).is_some());
    }
}
