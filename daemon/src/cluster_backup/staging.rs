//! The temporary directory of a cluster backup or restore.

use anyhow::{Context as _, Result};
use rswarm_base::background::spawn_blocking;
use rswarm_proto::secret::random_bytes;
use std::fs;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

/// A directory that is removed when the value is dropped. A daemon uses one at a time.
pub(super) struct Staging(pub(super) PathBuf);

impl Staging {
    /// Creates the directory, and removes any that a crash has left.
    pub(super) async fn create(state_dir: &Path) -> Result<Self> {
        let parent = state_dir.join("cluster-backup.tmp");
        let staging = Self(parent.join(u64::from_le_bytes(random_bytes()).to_string()));
        let created = staging.blocking(move |path| {
            let _ = fs::remove_dir_all(parent);
            let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
            created.with_context(|| format!("cannot create {}", path.display()))
        });
        created.await?;
        Ok(staging)
    }

    /// Runs `work` with the directory on a blocking thread.
    pub(super) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Path) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let path = self.0.clone();
        spawn_blocking(move || work(&path)).await?
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.0);
        spawn_blocking(move || fs::remove_dir_all(path));
    }
}
