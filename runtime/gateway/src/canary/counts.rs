//! What a gateway tells its daemon about a canary.

use crate::counts::LATENCIES_MS;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The upper bounds of the buckets for a stream's silence, in milliseconds. They lie just above common heartbeat
/// intervals.
pub const SILENCES_MS: [u32; LATENCIES_MS.len()] = [
    600, 1_200, 2_400, 4_800, 9_600, 19_200, 38_400, 76_800, 153_600, 307_200, 614_400, 1_228_800, 2_457_600,
];

type Histogram = [u64; LATENCIES_MS.len() + 1];

/// Counts of upstream request attempts since the gateway learned of a canary. Arrays are `[stable, canary]`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CanaryCounts {
    /// A number that changes when counting restarts.
    pub series: u64,
    /// The time since counting began.
    pub age: Duration,
    /// The canary's spec version.
    pub version: u64,
    /// The finished attempts.
    pub outcomes: [Outcomes; 2],
    /// The attempts that are waiting for a response now, by latency bucket.
    pub waiting: [Histogram; 2],
    /// What the responses in progress would add to `outcomes` if their clients left now.
    #[serde(default)]
    pub unfinished: [Outcomes; 2],
}

/// The attempts of one revision. Latencies start when the client has sent its whole request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Outcomes {
    /// The responses, by latency bucket.
    pub responses: Histogram,
    /// The number of responses that had a 5xx status or its gRPC equivalent, or broke off.
    pub server_errors: u64,
    /// The attempts that failed with a refused or closed connection, an invalid HTTP response, or the route's timeout.
    pub failed_attempts: u64,
    /// The attempts that were abandoned, by latency bucket.
    pub aborts: Histogram,
    /// The number of responses with a 4xx status or its gRPC equivalent, and of tunnels that ended at once.
    pub rejections: u64,
    /// The number of responses with a 3xx status other than 304.
    pub redirects: u64,
    /// The responses, by the time until they ended or their client left.
    pub durations: Histogram,
    /// The streams, by their longest silence, in the buckets of [`SILENCES_MS`].
    pub longest_silences: Histogram,
    /// The streams, by how long they had been silent at their end.
    pub final_silences: Histogram,
}

/// What a response means to its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quality {
    /// It is what the client has asked for.
    Good,
    /// It sends the client elsewhere. Only a comparison between revisions shows a fault.
    Redirected,
    /// It blames the client, so only a comparison between revisions shows a fault.
    Rejected,
    /// It is an error of the server.
    Failed,
}

impl Outcomes {
    pub(super) fn count_quality(&mut self, quality: Quality) {
        match quality {
            Quality::Good => {}
            Quality::Redirected => self.redirects += 1,
            Quality::Rejected => self.rejections += 1,
            Quality::Failed => self.server_errors += 1,
        }
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.server_errors += other.server_errors;
        self.failed_attempts += other.failed_attempts;
        self.rejections += other.rejections;
        self.redirects += other.redirects;
        for bucket in 0..self.responses.len() {
            self.responses[bucket] += other.responses[bucket];
            self.aborts[bucket] += other.aborts[bucket];
            self.durations[bucket] += other.durations[bucket];
            self.longest_silences[bucket] += other.longest_silences[bucket];
            self.final_silences[bucket] += other.final_silences[bucket];
        }
    }
}

pub(super) fn silence_bucket(silence: Duration) -> usize {
    SILENCES_MS.partition_point(|bound| Duration::from_millis((*bound).into()) < silence)
}
