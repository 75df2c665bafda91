//! Counts the outcomes of upstream request attempts for a canary and for its stable revision. Unlike the request
//! metrics, these counts include failures that a retry hides, and requests that never get a response.

mod counts;
mod ledger;

pub use counts::{CanaryCounts, Outcomes, Quality, SILENCES_MS};
pub use ledger::{AttemptId, CanaryLedger, Outcome, Phase};

use crate::connector::is_unreachable;
use crate::lock::lock;
use crate::task_load::Task;
use crate::upload::Upload;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// How long a new task's refused connections are not counted as failures. Without a health check, a task gets requests
/// before it listens.
const STARTUP_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// A [`CanaryLedger`] that all requests of a service share.
pub(crate) struct CanaryMeter {
    pub(crate) version: u64,
    ledger: Mutex<CanaryLedger>,
}

/// A guard for one attempt to send a request to a task, until the end of the response. The outcome is recorded on drop.
pub(crate) struct Attempt {
    meter: Arc<CanaryMeter>,
    id: AttemptId,
    outcome: Outcome,
}

impl CanaryMeter {
    pub(crate) fn new(version: u64) -> Self {
        Self { version, ledger: Mutex::new(CanaryLedger::new(version, Instant::now())) }
    }

    pub(crate) fn set_tasks(&self, tasks: &[Task]) {
        let versions: Vec<_> = tasks.iter().map(|task| (task.endpoint, task.counters.version)).collect();
        lock(&self.ledger).set_tasks(&versions, Instant::now());
    }

    pub(crate) fn begin(self: &Arc<Self>, task: &Task, upload: Option<Arc<Upload>>) -> Attempt {
        let id = lock(&self.ledger).begin_with_upload(task.endpoint, upload, Instant::now());
        Attempt { meter: self.clone(), id, outcome: Outcome::Aborted }
    }

    pub(crate) fn counts(&self) -> CanaryCounts {
        lock(&self.ledger).counts(Instant::now())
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
    pub(crate) fn begin_response(&self, quality: Quality, next: Phase) {
        lock(&self.meter.ledger).begin_response(self.id, quality, next, Instant::now());
    }

    pub(crate) fn await_data(&self, now: Instant) {
        lock(&self.meter.ledger).await_data(self.id, now);
    }

    pub(crate) fn receive_data(&self, now: Instant) {
        lock(&self.meter.ledger).receive_data(self.id, now);
    }

    pub(crate) fn finish(mut self, outcome: Outcome) {
        self.outcome = outcome;
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        lock(&self.meter.ledger).end(self.id, self.outcome, Instant::now());
    }
}
