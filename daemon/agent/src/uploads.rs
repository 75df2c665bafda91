//! Provides a task with the files that were uploaded for its deployment.

use super::host_paths::ProgressCallback;
use super::task_runner::TaskRunner;
use anyhow::{Context as _, Result, ensure};
use rswarm_base::background::spawn_blocking;
use rswarm_control::dispatch::assignment::AssignedTask;
use rswarm_control::model::Upload;
use rswarm_control::rules::uploads;
use std::path::PathBuf;
use std::time::Duration;

/// How long a task waits for its files before its status reports the wait.
const WAIT_NOTICE_DELAY: Duration = Duration::from_secs(2);
/// The delays between attempts to fetch files. Together they outlast a leader election.
const RETRY_DELAYS: [Duration; 3] =
    [Duration::from_millis(500), Duration::from_secs(2), Duration::from_secs(5)];

impl TaskRunner {
    /// Fetches and unpacks uploaded files, and returns the host path to mount read-only.
    pub(super) async fn prepare_immutable_copy(
        &self,
        upload: &Upload,
        progress: ProgressCallback<'_>,
    ) -> Result<PathBuf> {
        self.fetch(upload, progress).await?;
        let store = self.upload_fetcher.store().clone();
        let digest = upload.digest.clone();
        let tree =
            spawn_blocking(move || store.ensure_tree(&digest)).await.context("the upload store panicked")?;
        mount_source(tree.with_context(|| format!("cannot write the files of {}", upload.path))?, upload)
            .await
    }

    /// Fetches an upload for the volume at `data`, and returns the mount source. The merge waits until the task starts,
    /// after the slot's previous task has stopped. Only a single-file upload must exist earlier.
    pub(super) async fn prepare_merge(
        &self,
        task: &AssignedTask,
        (volume, upload): (&str, &Upload),
        data: PathBuf,
        progress: ProgressCallback<'_>,
    ) -> Result<PathBuf> {
        match self.pending_merge(task, volume, upload).await? {
            Some(PendingMerge::First) if upload.is_file => self.merge(volume, upload, progress).await?,
            Some(_) => self.fetch(upload, progress).await?,
            None => {}
        }
        mount_source(data, upload).await
    }

    /// Merges the task's uploaded files into their volumes. The caller must hold the volumes' mount permits.
    pub(super) async fn merge_uploads(
        &self,
        task: &AssignedTask,
        progress: ProgressCallback<'_>,
    ) -> Result<()> {
        for (volume, upload) in uploads::spec_uploads(&task.spec).filter(|(volume, _)| !volume.is_empty()) {
            if self.pending_merge(task, volume, upload).await?.is_some() {
                self.merge(volume, upload, progress).await?;
            }
            mount_source(self.volumes.data_path(volume)?, upload).await?;
        }
        Ok(())
    }

    async fn pending_merge(
        &self,
        task: &AssignedTask,
        volume: &str,
        upload: &Upload,
    ) -> Result<Option<PendingMerge>> {
        let volumes = self.volumes.clone();
        let name = volume.to_owned();
        let digest = upload.digest.clone();
        let is_superseded = task.storage.superseded_uploads.contains(volume);
        let pending = spawn_blocking(move || {
            anyhow::Ok(match volumes.upload_target(&name)? {
                Some(target) if !target.has_base() => Some(PendingMerge::First),
                Some(target) if !target.is_last_merged(&digest) && !is_superseded => {
                    Some(PendingMerge::Later)
                }
                _ => None,
            })
        });
        pending.await.context("the volume store panicked")?
    }

    async fn merge(&self, volume: &str, upload: &Upload, progress: ProgressCallback<'_>) -> Result<()> {
        self.fetch(upload, progress).await?;
        let volumes = self.volumes.clone();
        let store = self.upload_fetcher.store().clone();
        // Pin the volume so that it cannot move during the merge, which continues even if the task is removed.
        let pin = volumes.pin_volume(volume);
        let name = volume.to_owned();
        let upload = upload.clone();
        let merged = spawn_blocking(move || {
            let _pin = pin;
            volumes.merge(&name, &store, &upload, rswarm_base::clock::now().0)
        });
        Ok(merged.await.context("the volume store panicked")??)
    }

    async fn fetch(&self, upload: &Upload, progress: ProgressCallback<'_>) -> Result<()> {
        let mut fetched = std::pin::pin!(async {
            for pause in RETRY_DELAYS {
                match self.upload_fetcher.ensure_present(&upload.digest).await {
                    Ok(()) => return Ok(()),
                    Err(_) => tokio::time::sleep(pause).await,
                }
            }
            self.upload_fetcher.ensure_present(&upload.digest).await
        });
        let result = match tokio::time::timeout(WAIT_NOTICE_DELAY, &mut fetched).await {
            Ok(result) => result,
            Err(_) => {
                progress(format!("the files of {}", upload.path));
                fetched.await.inspect(|()| progress(String::new()))
            }
        };
        result.with_context(|| format!("cannot fetch the uploaded files of {}", upload.path))
    }
}

/// Whether an upload that has yet to be merged into its volume is the volume's first upload, or a later one.
enum PendingMerge {
    First,
    Later,
}

/// The path to mount for an upload in `directory`. Rejects a symlink, which would resolve to a file on the host.
async fn mount_source(directory: PathBuf, upload: &Upload) -> Result<PathBuf> {
    if !upload.is_file {
        return Ok(directory);
    }
    let file = directory.join(Upload::SINGLE_FILE_NAME);
    let is_regular = tokio::fs::symlink_metadata(&file).await.is_ok_and(|metadata| metadata.is_file());
    ensure!(is_regular, "the copy of {} is missing: {} is not a regular file", upload.path, file.display());
    Ok(file)
}
