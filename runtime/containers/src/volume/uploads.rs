//! Merges uploaded project files (the sources of relative bind mounts) into a volume.

use super::{DATA_DIR, Error, Result, UPLOAD_DIR, VolumeStore, io_context, validate_name};
use crate::upload::{MergeTarget, Store};
use rswarm_control::model::{OnConflict, Upload};
use std::io;
use std::path::Path;
use std::sync::{Arc, PoisonError};

impl VolumeStore {
    /// The merge target for a volume's uploads. A volume that was imported from a directory has none.
    pub fn upload_target(&self, name: &str) -> Result<Option<MergeTarget>> {
        validate_name(name)?;
        let record = self.record(name)?.filter(|record| !record.imported && record.options.is_empty());
        let data = self.path(name).join(DATA_DIR);
        let records = self.path(name).join(UPLOAD_DIR);
        Ok(record.map(|record| MergeTarget { data, records_dir: records, is_restored: record.unpacked }))
    }

    /// Checks that a snapshot of the volume fits on its disk.
    pub fn check_snapshot_space(&self, name: &str) -> Result<()> {
        const REFLINK_FS_MAGICS: [u32; 2] = [0x5846_5342, 0x9123_683e]; // XFS and btrfs
        let check = |data: &Path| {
            let disk = rustix::fs::statfs(data)?;
            let needed = super::sync::measure_tree(data)?.bytes;
            let free = disk.f_bavail.saturating_mul(disk.f_frsize as u64);
            if needed <= free || REFLINK_FS_MAGICS.contains(&(disk.f_type as u32)) {
                return Ok(());
            }
            Err(io::Error::other(format!(
                "{} MiB needed, but only {} MiB free; delete old snapshots with `rswarm volume rm --snapshot` on that node, or \
                 sync the files with `rswarm cp`",
                needed.div_ceil(1 << 20),
                free >> 20
            )))
        };
        io_context(name, "take a snapshot before its files are replaced", check(&self.data_path(name)?))
    }

    /// Merges an upload from `store` into a volume. Does nothing if it is the most recently merged upload.
    ///
    /// # Errors
    /// [`Error::Conflict`], after which nothing has changed.
    pub fn merge(self: &Arc<Self>, name: &str, store: &Store, upload: &Upload, now_ms: u64) -> Result<()> {
        let _merging = self.merge_lock.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(target) = self.upload_target(name)?.filter(|target| !target.is_last_merged(&upload.digest))
        else {
            return Ok(());
        };
        let snapshot = || self.snapshot(name, &format!("before-upload-{now_ms}")).map_err(io::Error::other);
        let policy = target.conflict_policy(upload);
        let merged = target.merge(store, upload, snapshot);
        let conflicts = io_context(name, &format!("copy {} into it", upload.path), merged)?;
        match (conflicts.count, policy) {
            (0, _) => Ok(()),
            (_, OnConflict::Reject) => Err(Error::upload_conflict(name, upload, &conflicts)),
            (_, policy) => {
                tracing::info!(volume = name, ?policy, %conflicts, "resolved conflicts with an upload");
                Ok(())
            }
        }
    }
}

impl Error {
    /// The error for files that have changed both in the project and in the volume.
    pub fn upload_conflict(volume: &str, upload: &Upload, conflicts: &crate::upload::PathSample) -> Self {
        let path = upload.path.escape_debug();
        let message = if upload.is_file {
            format!("{path} has changed both in the project and in volume {volume}")
        } else {
            format!("files in {path} have changed both in the project and in volume {volume}: {conflicts}")
        };
        Self::Conflict(message)
    }
}
