//! A fixed-window rate limit per client address, with bounded memory.

use super::locked;
use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Mutex;
use std::time::{Duration, Instant};

const WINDOW: Duration = Duration::from_secs(60);
/// The maximum number of tracked addresses. At the limit, the address with the oldest window is evicted.
const SOURCES_MAX: usize = 4096;

/// The key by which clients are limited: an IPv4 address, or an IPv6 /64, because one host often controls a whole /64.
/// All local clients share `None`.
pub type Source = Option<IpAddr>;

/// Maps a client address to its rate limit key.
pub fn source_of(address: &str) -> Source {
    Some(match address.parse::<IpAddr>().ok()?.to_canonical() {
        IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() & (u128::MAX << 64)).into(),
        ip => ip,
    })
}

/// Counts events per source.
pub struct RateLimiter {
    limit: u32,
    windows: Mutex<Windows>,
}

struct Windows {
    counts: BTreeMap<Source, u32>,
    /// The start time of each source's window, oldest first.
    starts: VecDeque<(Instant, Source)>,
}

impl RateLimiter {
    /// Allows each source this many events per minute.
    pub const fn per_minute(limit: u32) -> Self {
        Self { limit, windows: Mutex::new(Windows { counts: BTreeMap::new(), starts: VecDeque::new() }) }
    }

    /// Counts an event, and returns whether it is within the limit.
    pub fn try_acquire(&self, address: &str, now: Instant) -> bool {
        let windows = &mut *locked(&self.windows);
        let source = source_of(address);
        windows.evict_windows(now);
        let count = windows.counts.entry(source).or_default();
        if *count == 0 {
            windows.starts.push_back((now, source));
        }
        *count = count.saturating_add(1);
        *count <= self.limit
    }

    /// Whether the next event would exceed the limit.
    pub fn is_exhausted(&self, address: &str, now: Instant) -> bool {
        let mut windows = locked(&self.windows);
        windows.evict_windows(now);
        windows.counts.get(&source_of(address)).is_some_and(|count| *count >= self.limit)
    }
}

impl Windows {
    fn evict_windows(&mut self, now: Instant) {
        while let Some(&(start, source)) = self.starts.front()
            && (start + WINDOW <= now || self.starts.len() >= SOURCES_MAX)
        {
            self.starts.pop_front();
            self.counts.remove(&source);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ipv6_prefix_shares_one_limit_for_a_minute() {
        let limiter = RateLimiter::per_minute(10);
        let now = Instant::now();
        assert_eq!((0..20).filter(|host| limiter.try_acquire(&format!("2001:db8::{host}"), now)).count(), 10);
        assert!(limiter.is_exhausted("2001:db8::1", now) && limiter.try_acquire("2001:db8:0:1::1", now));
        assert!(limiter.try_acquire("2001:db8::1", now + WINDOW));
        assert_eq!(source_of("::ffff:192.0.2.1"), source_of("192.0.2.1"));
    }

    #[test]
    fn memory_is_bounded() {
        let limiter = RateLimiter::per_minute(10);
        let now = Instant::now();
        assert!((0..20_000).all(|net| limiter.try_acquire(&format!("2001:db8:{net:x}::1"), now)));
        assert!(locked(&limiter.windows).counts.len() <= SOURCES_MAX);
    }
}
