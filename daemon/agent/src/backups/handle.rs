//! The status of a backup run. It outlives the RPC that started the run, so that a new leader can resume watching it.

use super::{REPORT_INTERVAL, locked};
use rswarm_base::rpc::Sink;
use rswarm_proto::v1 as pb;
use std::sync::{Arc, Mutex};
use std::time::Instant;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// The progress message for the first step of a backup run.
pub(super) const CHECKING_STEP: &str = "checking the volume and the destinations";

/// A handle through which the leader watches or cancels a backup run.
pub(super) struct RunHandle {
    pub(super) id: u64,
    pub(super) cancel: CancellationToken,
    pub(super) status: watch::Sender<pb::VolumeBackupStatus>,
    pub(super) last_watched_at: Mutex<Instant>,
}

impl RunHandle {
    pub(super) fn new(id: u64) -> Arc<Self> {
        let (cancel, status) = Default::default();
        let handle = Arc::new(Self { id, cancel, status, last_watched_at: Mutex::new(Instant::now()) });
        handle.begin_step(CHECKING_STEP, 0);
        handle
    }

    /// Streams status updates to `sink` until the backup finishes or the caller disconnects.
    pub(super) async fn report_to(&self, sink: Sink<pb::VolumeBackupStatus>) {
        let mut changes = self.status.subscribe();
        loop {
            let status = changes.borrow_and_update().clone();
            let is_last = status.result.is_some();
            if sink.send(Ok(status)).await.is_err() || is_last {
                return;
            }
            *locked(&self.last_watched_at) = Instant::now();
            let _ = timeout(REPORT_INTERVAL, changes.changed()).await;
        }
    }

    pub(super) fn begin_step(&self, step: &str, total_bytes: u64) {
        let progress = pb::BackupProgress { step: step.into(), bytes: 0, total_bytes };
        self.status.send_modify(|status| status.progress = Some(progress));
    }

    /// Awaits `work`, and reports `step` as the backup's progress only if it takes longer than one report interval.
    pub(super) async fn report_if_slow<T>(&self, step: &str, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        if let Ok(output) = timeout(REPORT_INTERVAL, &mut work).await {
            return output;
        }
        self.begin_step(step, 0);
        work.await
    }

    /// Updates the progress without waking watchers, who see it in the next periodic report.
    pub(super) fn update_progress(&self, update: impl FnOnce(&mut pb::BackupProgress)) {
        self.status.send_if_modified(|status| {
            update(status.progress.get_or_insert_default());
            false
        });
    }

    pub(super) fn set_needs_writers_stopped(&self, is_needed: bool) {
        self.status.send_if_modified(|status| {
            std::mem::replace(&mut status.needs_writers_stopped, is_needed) != is_needed
        });
    }
}
