//! Marks containers that are stopped by a machine shutdown. After the next boot, the marker file lets the daemon
//! distinguish such an exit from a failure or completion, regardless of which version started the container.

use std::fs::File;
use std::sync::atomic::Ordering;

use super::{Executor, Result, io_error, run_blocking};

/// The marker file in the directory of an evicted container.
pub(super) const EVICTED_FILE: &str = "evicted";

impl Executor {
    /// Records that a container is about to be stopped because the machine shuts down.
    pub async fn mark_evicted(&self, id: &str) -> Result<()> {
        let entry = self.entry(id)?;
        entry.stopped_by_shutdown.store(true, Ordering::Relaxed);
        let written = run_blocking(move || File::create(entry.directory.join(EVICTED_FILE))).await;
        written.map(drop).map_err(io_error(format!("cannot mark container {id} as evicted")))
    }

    /// Whether a container is marked as evicted.
    pub fn is_evicted(&self, id: &str) -> bool {
        self.entry(id).is_ok_and(|entry| entry.stopped_by_shutdown.load(Ordering::Relaxed))
    }
}
