//! Size-based log compaction. openraft compacts by entry count, but a thousand entries may take a kilobyte or a
//! gigabyte.
//!
//! Above [`Config::log_bytes_max`](crate::Config::log_bytes_max), entries that are already in a snapshot are purged.
//! The newest entries, up to half that size, are kept for slightly lagging followers. If most entries are newer than
//! the snapshot, a new snapshot is taken. A snapshot writes the whole state, so this happens only if the new entries
//! amount to at least a quarter of the last snapshot's size.
//!
//! Once the log is idle, [`Config::quiet_bytes_max`](crate::Config::quiet_bytes_max) is the limit instead: entries are
//! held in memory, and an idle manager should not keep the entries from its peak load.

use std::sync::Arc;

use tokio::sync::watch;
use tokio::time::timeout;

use crate::Status;
use crate::engine::Core;

/// Maximum number of already snapshotted entries that are kept when the log is large.
const LARGE_LOG_RETAINED_MAX: u64 = 1000;

/// A background task that compacts the log early whenever its entries, which are all held in memory, exceed the size
/// limit.
pub(crate) async fn limit_memory(core: Arc<Core>) {
    let mut status = core.status.clone();
    while let Some(max_bytes) = wait_until_over_limit(&core, &mut status).await {
        let now = status.borrow_and_update().clone();
        let keep = core.config.keep_entries.min(LARGE_LOG_RETAINED_MAX);
        let surplus = core.store.purge_index_for_size(max_bytes / 2).max(now.applied.saturating_sub(keep));
        let upto = surplus.min(now.snapshot).min(now.applied);
        let trigger = core.raft.trigger();
        let triggered = if upto > now.purged {
            trigger.purge_log(upto).await
        } else if core.store.bytes_after(now.snapshot) > max_bytes.max(core.snapshots.newest_bytes() / 4) {
            trigger.snapshot().await
        } else {
            Ok(())
        };
        if triggered.is_err() || status.changed().await.is_err() {
            return;
        }
    }
}

/// Waits until the log exceeds its size limit, and returns that limit; `None` once the log is closed.
async fn wait_until_over_limit(core: &Core, status: &mut watch::Receiver<Status>) -> Option<u64> {
    let max_bytes = core.config.log_bytes_max;
    let quiet_max_bytes = core.config.quiet_bytes_max.min(max_bytes);
    loop {
        let last = status.borrow_and_update().last_log;
        if core.store.bytes() as u64 > max_bytes {
            return Some(max_bytes);
        }
        let has_grown = |now: &Status| now.last_log != last;
        let growth = timeout(core.config.quiet_after, status.wait_for(has_grown)).await;
        let growth = growth.map(|grown| grown.map(drop));
        match growth {
            Ok(grown) => grown.ok()?,
            Err(_) if core.store.bytes() as u64 > quiet_max_bytes => return Some(quiet_max_bytes),
            Err(_) => status.wait_for(has_grown).await.map(drop).ok()?,
        }
    }
}
