//! Deletes the directories of removed containers in the background. Each deletion can take milliseconds of disk I/O,
//! and each container has several directories.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::entry::{now_unix_ns, remove_directory};

/// The maximum number of concurrent deletions. Further removals wait for a permit.
const CONCURRENT_DELETIONS: u32 = 16;

/// The directory that holds removed containers until they are deleted.
pub(super) struct TrashDirectory {
    directory: PathBuf,
    permits: Arc<Semaphore>,
    next_serial: AtomicU64,
}

/// A path to which one directory can be moved for deletion.
pub(super) struct DeletionPath {
    path: PathBuf,
    _permit: OwnedSemaphorePermit,
}

impl TrashDirectory {
    pub(super) fn new(root_dir: &Path) -> Self {
        let permits = Arc::new(Semaphore::new(CONCURRENT_DELETIONS as usize));
        Self { directory: root_dir.join("removed"), permits, next_serial: AtomicU64::new(0) }
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Creates the directory, and deletes anything that a previous daemon left in it.
    pub(super) async fn open(&self) -> io::Result<()> {
        fs::create_dir_all(&self.directory)?;
        for leftover in fs::read_dir(&self.directory)? {
            let leftover = DeletionPath { path: leftover?.path(), _permit: self.acquire_permit().await };
            tokio::task::spawn_blocking(move || leftover.clear());
        }
        Ok(())
    }

    pub(super) async fn reserve_path(&self) -> DeletionPath {
        let acquire_permit = self.acquire_permit().await;
        let number = self.next_serial.fetch_add(1, Ordering::Relaxed);
        // The timestamp avoids collisions with paths created by an earlier daemon.
        DeletionPath {
            path: self.directory.join(format!("{:x}-{number}", now_unix_ns())),
            _permit: acquire_permit,
        }
    }

    /// Waits until everything is deleted.
    pub(super) async fn wait_until_empty(&self) {
        let _all =
            self.permits.acquire_many(CONCURRENT_DELETIONS).await.expect("the semaphore is never closed");
    }

    async fn acquire_permit(&self) -> OwnedSemaphorePermit {
        self.permits.clone().acquire_owned().await.expect("the semaphore is never closed")
    }
}

impl DeletionPath {
    /// Moves a directory to this path. Succeeds if the directory does not exist.
    pub(super) fn move_here(&self, directory: &Path) -> io::Result<()> {
        match fs::rename(directory, &self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Deletes one file of the directory that was moved here, if it exists.
    pub(super) fn delete_file(&self, name: &str) -> io::Result<()> {
        match fs::remove_file(self.path.join(name)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Deletes the directory that was moved here. Blocks.
    pub(super) fn clear(self) {
        if let Err(error) = remove_directory(&self.path) {
            tracing::warn!(path = %self.path.display(), %error, "cannot delete the files of a removed container");
        }
    }
}
