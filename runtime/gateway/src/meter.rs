//! Measures the demand for autoscaled services. Requests are counted on arrival, because counting responses would
//! understate the load on a saturated service.

use crate::canary::CanaryCounts;
use crate::gateway::Gateway;
use crate::view::Task;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// The shortest reported idle time after which the leader might scale a service to zero.
const REPORTED_IDLE_TIME_MIN: Duration = Duration::from_secs(1);

/// The counts for autoscaling and canaries, by service ID.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadCounts {
    /// The request counts of autoscaled services, by service ID.
    pub demand: BTreeMap<u64, DemandCounts>,
    /// The attempt counts of services with a canary, by service ID.
    pub canaries: BTreeMap<u64, CanaryCounts>,
}

/// A service's request counts since the gateway learned that it is autoscaled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DemandCounts {
    /// A number that changes when counting restarts.
    pub series: u64,
    /// The time since counting began.
    pub age: Duration,
    /// The requests that were forwarded or queued.
    pub started: u64,
    /// The requests that failed or got a 5xx response.
    pub errors: u64,
    /// The requests in progress, including queued ones and tunnels.
    pub open: u64,
    /// How long the service has had no requests in progress.
    pub idle_for: Duration,
    /// The client of the latest request.
    pub last_client: Option<IpAddr>,
}

pub(crate) struct DemandMeter(Mutex<State>);

struct State {
    counts: DemandCounts,
    created_at: Instant,
    active_at: Instant,
    is_reported_idle: bool,
}

/// Counts a request as open until it is dropped.
pub(crate) struct OpenRequest {
    meter: Arc<DemandMeter>,
    /// Whether this is the first request since the service was reported as idle.
    pub(crate) is_first_after_idle: bool,
}

impl Gateway {
    /// The current counts for autoscaling and canaries.
    pub fn load_counts(&self) -> LoadCounts {
        let mut counts = LoadCounts::default();
        for service in &self.view().services {
            counts.demand.extend(service.demand.as_ref().map(|it| (service.id, it.counts(&service.tasks))));
            counts.canaries.extend(service.canary.as_ref().map(|it| (service.id, it.counts())));
        }
        counts
    }
}

impl Default for DemandMeter {
    fn default() -> Self {
        let counts = DemandCounts { series: new_series(), ..DemandCounts::default() };
        let now = Instant::now();
        Self(Mutex::new(State { counts, created_at: now, active_at: now, is_reported_idle: false }))
    }
}

impl DemandMeter {
    pub(crate) fn begin(self: &Arc<Self>, client: IpAddr) -> OpenRequest {
        let mut state = lock(&self.0);
        state.counts.started += 1;
        state.counts.open += 1;
        state.counts.last_client = Some(client);
        OpenRequest { meter: self.clone(), is_first_after_idle: std::mem::take(&mut state.is_reported_idle) }
    }

    fn counts(&self, tasks: &[Task]) -> DemandCounts {
        // Also use the per-task in-flight counts, which include tunnels opened before this meter was created.
        let in_flight_at_tasks: usize = tasks.iter().map(Task::in_flight_requests).sum();
        let mut state = lock(&self.0);
        let now = Instant::now();
        let open = state.counts.open.max(in_flight_at_tasks as u64);
        if open > 0 {
            state.active_at = now;
        }
        let idle_for = now - state.active_at;
        state.is_reported_idle = idle_for >= REPORTED_IDLE_TIME_MIN;
        DemandCounts { age: now - state.created_at, open, idle_for, ..state.counts }
    }
}

impl OpenRequest {
    pub(crate) fn record_error(&self) {
        lock(&self.meter.0).counts.errors += 1;
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        let now = Instant::now();
        let mut state = lock(&self.meter.0);
        state.counts.open -= 1;
        state.active_at = now;
    }
}

/// Returns a random ID for a new set of counters, so that readers can detect a counter reset.
pub(crate) fn new_series() -> u64 {
    RandomState::new().hash_one(())
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
