//! What a node reports about the services that have a canary or are autoscaled.

use crate::ids::{ServiceId, TaskId};
use std::time::Duration;

/// The upper bounds of the latency buckets, in milliseconds. One more bucket holds slower requests.
pub const LATENCY_BOUNDS_MS: [u32; 13] = [1, 2, 5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000];

/// The upper bounds of the buckets for a stream's silence, in milliseconds. Each is twice the one before.
pub const SILENCE_BOUNDS_MS: [u32; LATENCY_BOUNDS_MS.len()] = [
    600, 1_200, 2_400, 4_800, 9_600, 19_200, 38_400, 76_800, 153_600, 307_200, 614_400, 1_228_800, 2_457_600,
];

/// A number of requests for each bucket.
pub type Histogram = [u64; LATENCY_BOUNDS_MS.len() + 1];

/// A node's report, which replaces its previous one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoadReport {
    /// The CPU usage of the node's tasks that belong to autoscaled services.
    pub cpu: Vec<CpuSample>,
    /// The request load of every autoscaled service in the routing table of the node's gateway.
    pub requests: Vec<RequestLoad>,
    /// The traffic of every service with a canary in the routing table of the node's gateway.
    pub canaries: Vec<CanaryTraffic>,
    /// Whether the node runs no gateway and therefore receives no requests.
    pub has_no_gateway: bool,
}

/// A task's latest usage of CPU time and memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CpuSample {
    /// The task.
    pub task: TaskId,
    /// The average usage, in thousandths of a core.
    pub millicores: u64,
    /// The memory usage at the end of the measurement. Nodes below feature level 8 report none.
    pub memory_bytes: Option<u64>,
    /// How long before the report the measurement began.
    pub window: Duration,
}

/// The requests for a service at one gateway.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestLoad {
    /// The service.
    pub service: ServiceId,
    /// The period before the report that `started` and `errors` cover.
    pub window: Duration,
    /// The requests that were forwarded or queued.
    pub started: u64,
    /// The requests that failed or got a 5xx response.
    pub errors: u64,
    /// The requests in progress now, including queued ones and WebSockets.
    pub open: u64,
    /// The time since a request was last open, or else since the gateway began counting.
    pub idle_for: Duration,
    /// The client address of the latest request, if any.
    pub last_client: String,
}

/// The traffic of a canary and its stable revision at one gateway.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CanaryTraffic {
    /// The service.
    pub service: ServiceId,
    /// The canary's spec version.
    pub spec_version: u64,
    /// The traffic since the canary began.
    pub total: Comparison,
    /// The traffic of the last minute.
    pub recent: Comparison,
}

/// The request outcomes of the stable and canary revisions during the same period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Comparison {
    /// The stable tasks' outcomes.
    pub stable: Outcomes,
    /// The canary tasks' outcomes.
    pub canary: Outcomes,
}

/// Statistics on the attempts to forward requests to a revision's tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Outcomes {
    /// A latency histogram of the responses, measured until their headers arrived.
    pub responses: Histogram,
    /// How many of the responses had a 5xx status or its gRPC equivalent, or broke off.
    pub server_errors: u64,
    /// The attempts without a response that were the task's fault, even if a retry succeeded.
    pub failed_attempts: u64,
    /// A histogram of the requests that clients abandoned, by how long they had waited after sending the full request.
    pub aborts: Histogram,
    /// How many of the `aborts` are still waiting, and only count as such for the analysis.
    pub waiting: u64,
    /// How many of the responses had a 4xx status or its gRPC equivalent, or began a tunnel that ended at once.
    pub rejections: u64,
    /// A histogram of the responses, measured until their end or else until now.
    pub durations: Histogram,
    /// How many of the responses had a 3xx status other than 304.
    pub redirects: u64,
    /// A histogram of the streams, which are the responses and tunnels that lasted a second, by their longest silence.
    pub longest_silences: Histogram,
    /// A histogram of the streams, by how long they had been silent at their end, or else are now.
    pub final_silences: Histogram,
}

impl Comparison {
    /// Applies an operation to each pair of counts.
    #[must_use]
    pub fn combine(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        let histogram =
            |a: Histogram, b: Histogram| std::array::from_fn(|bucket| operation(a[bucket], b[bucket]));
        let outcomes = |a: Outcomes, b: Outcomes| Outcomes {
            responses: histogram(a.responses, b.responses),
            server_errors: operation(a.server_errors, b.server_errors),
            failed_attempts: operation(a.failed_attempts, b.failed_attempts),
            aborts: histogram(a.aborts, b.aborts),
            waiting: operation(a.waiting, b.waiting),
            rejections: operation(a.rejections, b.rejections),
            durations: histogram(a.durations, b.durations),
            redirects: operation(a.redirects, b.redirects),
            longest_silences: histogram(a.longest_silences, b.longest_silences),
            final_silences: histogram(a.final_silences, b.final_silences),
        };
        Self { stable: outcomes(self.stable, other.stable), canary: outcomes(self.canary, other.canary) }
    }
}
