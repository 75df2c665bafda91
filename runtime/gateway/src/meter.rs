//! Measures the demand for autoscaled services. Requests are counted on arrival, because counting responses would
//! understate the load on a saturated service.

use crate::counts::new_series;
use crate::lock::lock;
use crate::task_load::Task;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// The shortest reported idle time after which the leader might scale a service to zero.
const REPORTED_IDLE_TIME_MIN: Duration = Duration::from_secs(1);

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

    pub(crate) fn counts(&self, tasks: &[Task]) -> DemandCounts {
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
