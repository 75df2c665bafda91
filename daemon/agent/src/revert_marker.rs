//! A file that exists from when a node learns that its disk was reverted until a leader has acted on that. The node may
//! restart, be demoted or enter another cluster epoch in between.

use rswarm_base::background::spawn_blocking;
use rswarm_containers::disk::write_atomically;
use std::path::{Path, PathBuf};

/// The path of the file. The default is never set.
#[derive(Clone, Default)]
pub struct RevertMarker(PathBuf);

impl RevertMarker {
    pub(crate) fn new(dir: &Path) -> Self {
        Self(dir.join("disk-reverted"))
    }

    pub(crate) async fn set(&self) -> anyhow::Result<()> {
        let path = self.0.clone();
        spawn_blocking(move || write_atomically(&path, b"")).await?
    }

    pub(crate) async fn is_set(&self) -> bool {
        tokio::fs::metadata(&self.0).await.is_ok()
    }

    pub(crate) async fn clear(&self) {
        if let Err(error) = tokio::fs::remove_file(&self.0).await {
            tracing::warn!(%error, "cannot record that the leader knows of the reverted disk");
        }
    }
}
