//! A number on the node's disk that rises while the node has volumes. The leader remembers it, and so notices when the
//! disk is reverted to an earlier state.

use rswarm_base::background::spawn_blocking;
use rswarm_containers::disk::write_atomically;
use rswarm_control::dispatch::assignment::Assignment;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

const INTERVAL: Duration = Duration::from_secs(5);

/// The value that is known to be on disk, or 0; clones share it.
#[derive(Clone, Default)]
pub struct DiskCounter(Arc<AtomicU64>);

impl DiskCounter {
    pub(crate) async fn load(path: &Path) -> Self {
        let stored = tokio::fs::read_to_string(path).await.ok().and_then(|text| text.parse().ok());
        Self(Arc::new(AtomicU64::new(stored.unwrap_or(0))))
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Raises the counter until `stop` is canceled.
    pub(crate) async fn run(
        self,
        path: PathBuf,
        mut assignment: watch::Receiver<Arc<Assignment>>,
        mut leader_contact: watch::Receiver<Option<Instant>>,
        stop: CancellationToken,
    ) {
        loop {
            let due = async {
                assignment.wait_for(|assignment| !assignment.volumes.is_empty()).await.ok()?;
                // Without a leader to see it first, a reverted counter would catch up unnoticed.
                leader_contact.changed().await.ok()
            };
            if stop.run_until_cancelled(due).await.flatten().is_none() {
                return;
            }
            let next = self.get().saturating_add(1);
            let path = path.clone();
            // A full or failing disk is reported as a condition of the node.
            if let Ok(Ok(())) =
                spawn_blocking(move || write_atomically(&path, next.to_string().as_bytes())).await
            {
                self.0.store(next, Ordering::Relaxed);
            }
            stop.run_until_cancelled(tokio::time::sleep(INTERVAL)).await;
        }
    }
}
