//! Counts the outcomes of upstream request attempts for a canary and for its stable revision. Unlike the request
//! metrics, these counts include failures that a retry hides, and requests that never get a response.

use crate::connector::is_unreachable;
use crate::counts::{LATENCIES_MS, bucket};
use crate::meter::{lock, new_series};
use crate::upload::Upload;
use crate::view::Task;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// How long a new task's refused connections are not counted as failures. Without a health check, a task gets requests
/// before it listens.
const STARTUP_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// In-flight attempts that have waited less than this are not reported, because they do not indicate a slow task.
const REPORTED_WAIT_MIN: Duration = Duration::from_millis(100);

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
}

/// The finished attempts of one revision. Latencies start when the client has sent its whole request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcomes {
    /// The responses, by latency bucket.
    pub responses: Histogram,
    /// The number of responses with a 5xx status.
    pub server_errors: u64,
    /// The attempts that failed with a refused or closed connection, an invalid HTTP response, or the route's timeout.
    pub failed_attempts: u64,
    /// The attempts that were abandoned, by latency bucket.
    pub aborts: Histogram,
}

pub(crate) struct CanaryMeter {
    pub(crate) version: u64,
    series: u64,
    created_at: Instant,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    outcomes: [Outcomes; 2],
    open: BTreeMap<u64, OpenAttempt>,
    last_key: u64,
}

struct OpenAttempt {
    revision: usize,
    started_at: Instant,
    upload: Option<Arc<Upload>>,
}

/// A guard for one attempt to send a request to a task. The outcome is recorded on drop.
pub(crate) struct Attempt {
    meter: Arc<CanaryMeter>,
    key: u64,
    outcome: Outcome,
}

#[derive(Clone, Copy)]
pub(crate) enum Outcome {
    Response(StatusCode),
    Failed,
    Aborted,
    /// A failure that is not counted, because it does not indicate a faulty revision.
    Ignored,
}

impl CanaryMeter {
    pub(crate) fn new(version: u64) -> Self {
        Self { version, series: new_series(), created_at: Instant::now(), state: Mutex::default() }
    }

    pub(crate) fn begin(self: &Arc<Self>, task: &Task, upload: Option<Arc<Upload>>) -> Attempt {
        let revision = usize::from(task.counters.version == self.version);
        let attempt = OpenAttempt { revision, started_at: Instant::now(), upload };
        let mut state = lock(&self.state);
        state.last_key += 1;
        let key = state.last_key;
        state.open.insert(key, attempt);
        Attempt { meter: self.clone(), key, outcome: Outcome::Aborted }
    }

    pub(crate) fn counts(&self) -> CanaryCounts {
        let (state, now, mut waiting) = (lock(&self.state), Instant::now(), <[Histogram; 2]>::default());
        for attempt in state.open.values() {
            if let Some(waited) = attempt.wait_time(now).filter(|waited| *waited > REPORTED_WAIT_MIN) {
                waiting[attempt.revision][bucket(waited)] += 1;
            }
        }
        let age = now - self.created_at;
        CanaryCounts { series: self.series, age, version: self.version, outcomes: state.outcomes, waiting }
    }
}

impl OpenAttempt {
    /// How long the task has had the whole request; `None` while the client is still sending it.
    fn wait_time(&self, now: Instant) -> Option<Duration> {
        match &self.upload {
            Some(upload) => Some(now - *upload.completed_at.get()?),
            None => Some(now - self.started_at),
        }
    }
}

impl Outcome {
    pub(crate) fn from_connect_error(task: &Task, error: &io::Error) -> Self {
        match error.kind() {
            // Count a connect timeout as slowness rather than failure, because the task's accept queue may just be
            // full.
            io::ErrorKind::TimedOut => Self::Aborted,
            io::ErrorKind::ConnectionRefused if task.added_at.elapsed() < STARTUP_GRACE_PERIOD => {
                Self::Ignored
            }
            _ if is_unreachable(error) => Self::Ignored,
            _ => Self::Failed,
        }
    }
}

impl Attempt {
    pub(crate) fn finish(mut self, outcome: Outcome) {
        self.outcome = outcome;
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        let (now, mut state) = (Instant::now(), lock(&self.meter.state));
        let Some(attempt) = state.open.remove(&self.key) else { return };
        if attempt.upload.as_ref().is_some_and(|upload| upload.error().is_some()) {
            return;
        }
        let outcomes = &mut state.outcomes[attempt.revision];
        match (self.outcome, attempt.wait_time(now)) {
            (Outcome::Response(status), waited) => {
                outcomes.responses[bucket(waited.unwrap_or_default())] += 1;
                outcomes.server_errors += u64::from(status.is_server_error());
            }
            (Outcome::Failed, _) => outcomes.failed_attempts += 1,
            (Outcome::Aborted, Some(waited)) => outcomes.aborts[bucket(waited)] += 1,
            (Outcome::Aborted, None) | (Outcome::Ignored, _) => {}
        }
    }
}
