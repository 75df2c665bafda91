//! Request metrics for each version of each service: counts, status classes and latencies. Requests that no task
//! responded to are attributed to the service, without a version.

use http::StatusCode;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// The upper bounds of the latency buckets, in milliseconds. Slower responses go into an overflow bucket.
pub const LATENCIES_MS: [u32; 13] = [1, 2, 5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000];
/// The maximum number of versions per service whose counters are retained.
const VERSIONS_MAX: usize = 8;

/// The request metrics of one version of a service since the gateway started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestCounts {
    /// The service's name.
    pub service: String,
    /// The spec version of the tasks that responded; 0 for requests that no task responded to.
    pub version: u64,
    /// The number of responses in each status class, from `1xx` to `5xx`.
    pub classes: [u64; 5],
    /// The number of responses in each bucket of [`LATENCIES_MS`], and in the overflow bucket.
    pub latencies: [u64; LATENCIES_MS.len() + 1],
    /// The sum of all latencies, in microseconds.
    pub latency_us: u64,
    /// The number of requests that the client abandoned before the response. Not counted in any status class.
    #[serde(default)]
    pub aborted: u64,
    /// The number of responses that broke off, stalled or had a gRPC server error, although their status was no error.
    #[serde(default)]
    pub broken: u64,
    /// The number of responses in progress that would be broken if they stalled.
    #[serde(default)]
    pub unfinished: u64,
}

/// The live request counters for one spec version of a service.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) service: String,
    pub(crate) version: u64,
    status_classes: [AtomicU64; 5],
    latencies: [AtomicU64; LATENCIES_MS.len() + 1],
    latency_us: AtomicU64,
    aborted: AtomicU64,
    broken: AtomicU64,
    unfinished: AtomicU64,
}

impl Counters {
    /// Records a response whose headers were ready after `latency`.
    pub(crate) fn add(&self, status: StatusCode, latency: Duration) {
        let increment = |counts: &[AtomicU64], at: usize| {
            if let Some(count) = counts.get(at) {
                count.fetch_add(1, Ordering::Relaxed);
            }
        };
        increment(&self.status_classes, usize::from(status.as_u16() / 100).saturating_sub(1));
        increment(&self.latencies, bucket(latency));
        let latency = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
        self.latency_us.fetch_add(latency, Ordering::Relaxed);
    }

    pub(crate) fn add_aborted(&self) {
        self.aborted.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn add_broken(&self) {
        self.broken.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn begin_body(&self) {
        self.unfinished.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn end_body(&self) {
        self.unfinished.fetch_sub(1, Ordering::Relaxed);
    }

    fn count(&self) -> RequestCounts {
        let load = |count: &AtomicU64| count.load(Ordering::Relaxed);
        RequestCounts {
            service: self.service.clone(),
            version: self.version,
            classes: self.status_classes.each_ref().map(load),
            latencies: self.latencies.each_ref().map(load),
            latency_us: load(&self.latency_us),
            aborted: load(&self.aborted),
            broken: load(&self.broken),
            unfinished: load(&self.unfinished),
        }
    }
}

/// The index of a latency's bucket.
pub(crate) fn bucket(latency: Duration) -> usize {
    LATENCIES_MS.partition_point(|bound| Duration::from_millis((*bound).into()) < latency)
}

/// The counters of all services and versions.
#[derive(Debug, Default)]
pub(crate) struct CounterRegistry(Mutex<BTreeMap<(String, u64), Arc<Counters>>>);

impl CounterRegistry {
    /// The counters of a version, created on first use.
    pub(crate) fn for_version(&self, service: &str, version: u64) -> Arc<Counters> {
        let mut by_version = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let new = || Arc::new(Counters { service: service.to_owned(), version, ..Counters::default() });
        by_version.entry((service.to_owned(), version)).or_insert_with(new).clone()
    }

    /// Drops the counters of services that are not in `services`, and of each service's oldest versions.
    pub(crate) fn retain_services(&self, services: &BTreeSet<&str>) {
        let mut by_version = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        by_version.retain(|(service, _), _| services.contains(service.as_str()));
        for service in services {
            let key_range = ((*service).to_owned(), 1)..=((*service).to_owned(), u64::MAX);
            let versions: Vec<u64> = by_version.range(key_range).map(|((_, version), _)| *version).collect();
            for old in &versions[..versions.len().saturating_sub(VERSIONS_MAX)] {
                by_version.remove(&((*service).to_owned(), *old));
            }
        }
    }

    /// The metrics of the versions that have received requests.
    pub(crate) fn snapshot(&self) -> Vec<RequestCounts> {
        let by_version = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        by_version
            .values()
            .map(|counters| counters.count())
            .filter(|count| count.classes != [0; 5] || count.aborted > 0)
            .collect()
    }
}

/// Returns a random ID for a new set of counters, so that readers can detect a counter reset.
pub(crate) fn new_series() -> u64 {
    RandomState::new().hash_one(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_are_counted_by_version_class_and_latency() {
        let counts = CounterRegistry::default();
        let ms = Duration::from_millis;
        for (version, status, latency) in
            [(1, 200, ms(1)), (1, 204, ms(3)), (1, 503, ms(60_000)), (2, 101, ms(0)), (0, 404, ms(10))]
        {
            counts.for_version("web", version).add(StatusCode::from_u16(status).expect("a status"), latency);
        }
        counts.for_version("idle", 1);
        let all = counts.snapshot();
        let rendered: Vec<_> = all.iter().map(|count| (count.version, count.classes)).collect();
        assert_eq!(rendered, [(0, [0, 0, 0, 1, 0]), (1, [0, 2, 0, 0, 1]), (2, [1, 0, 0, 0, 0])]);
        assert_eq!(all[1].latencies, [1, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]);
        assert_eq!(all[1].latency_us, 60_004_000);
    }

    #[test]
    fn few_versions_are_remembered_and_only_those_of_present_services() {
        let counts = CounterRegistry::default();
        for version in 0..20 {
            counts.for_version("web", version).add(StatusCode::OK, Duration::ZERO);
        }
        counts.for_version("gone", 1).add(StatusCode::OK, Duration::ZERO);
        counts.retain_services(&["web"].into());
        let left: Vec<u64> = counts.snapshot().iter().map(|count| count.version).collect();
        assert_eq!(left, [0, 12, 13, 14, 15, 16, 17, 18, 19]);
    }
}
