//! Resumes following a container's log after its node was unreachable, without losing or repeating lines.

use rswarm_control::model::Task;
use rswarm_control::state::State;
use rswarm_manager::cluster::StateView;
use rswarm_proto::v1 as pb;
use std::time::{Duration, Instant, UNIX_EPOCH};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long to keep retrying for the last lines of a log that can no longer grow. Long enough for the node's daemon to
/// restart.
const FINISHED_LOG_RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// The position in one container's log.
pub(super) struct Cursor {
    /// The request for the lines from this position on.
    pub(super) request: pb::TaskLogsRequest,
    /// The time of the last line that was sent, and the number of lines with that time.
    last: (u64, u64),
    /// After a reconnect, the number of already sent lines with the timestamp in `last` that must still be skipped.
    duplicates: u64,
    started_at_ms: u64,
    failed_at: Option<Instant>,
}

impl Cursor {
    pub(super) fn new(request: pb::TaskLogsRequest) -> Self {
        Self { request, last: (0, 0), duplicates: 0, started_at_ms: now_ms(), failed_at: None }
    }

    /// Records that the node has accepted the request.
    pub(super) fn mark_connected(&mut self) {
        self.failed_at = None;
        self.duplicates = self.last.1;
    }

    /// Whether the node has been unreachable since an earlier attempt.
    pub(super) fn is_retrying(&self) -> bool {
        self.failed_at.is_some()
    }

    /// Moves past a line, and returns whether it is new.
    pub(super) fn advance(&mut self, at_ns: u64) -> bool {
        let (last_ns, count) = self.last;
        if self.duplicates > 0 && at_ns <= last_ns {
            self.duplicates -= u64::from(at_ns == last_ns);
            return false;
        }
        self.duplicates = 0;
        self.last = (at_ns, if at_ns == last_ns { count + 1 } else { 1 });
        true
    }

    pub(super) fn is_past_deadline(&self) -> bool {
        (1..now_ms()).contains(&self.request.until_ms)
    }

    /// Waits until the log's node is worth retrying, however long it is down. Returns `false` to give up, which happens
    /// only once the task is deleted, `is_over` is true, or the request's end time has passed.
    pub(super) async fn wait_for_retry(
        &mut self,
        view: &StateView,
        task: &Task,
        is_over: impl Fn(&State) -> bool,
    ) -> bool {
        let failed_at = *self.failed_at.get_or_insert_with(Instant::now);
        self.update_request();
        loop {
            tokio::time::sleep(RETRY_INTERVAL).await;
            let state = view.state();
            let is_lost = task.node.and_then(|id| state.node(id)).is_none_or(|it| it.status.is_lost());
            let is_final = state.task(task.id).is_none() || is_over(&state) || self.is_past_deadline();
            if is_final && (is_lost || failed_at.elapsed() >= FINISHED_LOG_RETRY_TIMEOUT) {
                return false;
            }
            if !is_lost {
                return true;
            }
        }
    }

    fn update_request(&mut self) {
        let request = &mut self.request;
        request.since_ms = match self.last {
            (at_ns, 1..) => at_ns / 1_000_000,
            // Resume from when following began, because repeating `tail = 0` would skip what the task wrote during the
            // outage.
            _ if request.tail == 0 => request.since_ms.max(self.started_at_ms),
            _ => return,
        };
        request.tail = -1;
        if let Some(filter) = &mut request.filter {
            filter.tail = None;
        }
    }
}

/// The current system time in Unix milliseconds. Log timestamps use the system clock, not cluster time.
fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}
