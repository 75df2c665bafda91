//! This daemon's [queue](Queue) of audit records, which `api::audit` hands to the leader.

use crate::clock;
use rswarm_control::WallTime;
use rswarm_control::model::AuditRecord;
use rswarm_control::rules::audit::Queue;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;

/// The maximum number of audit records in one Raft log entry.
const BATCH_MAX: usize = 64;

static QUEUE: LazyLock<Mutex<Queue>> = LazyLock::new(Mutex::default);
static PUSHED: Notify = Notify::const_new();

fn queue() -> MutexGuard<'static, Queue> {
    QUEUE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Queues an audit record for a request that does not change the cluster state.
pub fn push(record: AuditRecord) {
    queue().push(record, WallTime(clock::now().0));
    PUSHED.notify_one();
}

/// Waits until audit records are queued, and takes the next batch.
pub async fn next_batch() -> Vec<AuditRecord> {
    loop {
        let batch = queue().take(BATCH_MAX, WallTime(clock::now().0));
        if !batch.is_empty() {
            return batch;
        }
        let has_aggregates = queue().has_aggregates();
        tokio::select! {
            () = PUSHED.notified() => {}
            () = tokio::time::sleep(Duration::from_secs(1)), if has_aggregates => {}
        }
    }
}
