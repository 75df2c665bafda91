//! Persists each volume's latest backup run, so that a restarted daemon can report it and run its `after` hook.

use super::super::volumes::run_blocking;
use anyhow::Result;
use prost::Message;
use rswarm_containers::disk::write_atomically;
use rswarm_proto::v1 as pb;
use std::path::Path;
use std::time::Duration;

/// Records of finished backups that are older than this are deleted when the daemon starts.
const RECORD_AGE_MAX: Duration = Duration::from_secs(30 * 24 * 3600);

#[derive(Clone, Message)]
pub(super) struct RunRecord {
    #[prost(string, tag = "1")]
    pub(super) volume: String,
    /// The errors and snapshots so far.
    #[prost(message, required, tag = "2")]
    pub(super) result: pb::BackupResult,
    #[prost(bool, tag = "3")]
    pub(super) is_finished: bool,
    /// The pending `after` hook. Set just before the `before` hook starts, and cleared once the `after` hook has run.
    #[prost(message, optional, tag = "4")]
    pub(super) owed_hook: Option<OwedHook>,
}

#[derive(Clone, Message)]
pub(super) struct OwedHook {
    #[prost(string, repeated, tag = "1")]
    pub(super) command: Vec<String>,
    #[prost(uint64, tag = "2")]
    pub(super) timeout_ms: u64,
    #[prost(string, tag = "3")]
    pub(super) service: String,
    /// The container that ran the `before` hook.
    #[prost(string, tag = "4")]
    pub(super) container: String,
}

impl RunRecord {
    pub(super) async fn load_all(directory: &Path) -> Vec<Self> {
        let directory = directory.to_owned();
        let loaded = rswarm_base::background::spawn_blocking(move || {
            let files = std::fs::read_dir(directory).into_iter().flatten().flatten();
            files.filter_map(|file| Self::read_or_expire(&file.path())).collect()
        });
        loaded.await.unwrap_or_default()
    }

    pub(super) async fn save(&self, directory: &Path) -> Result<()> {
        let path = directory.join(format!("{}.pb", self.volume));
        let bytes = self.encode_to_vec();
        run_blocking(move || write_atomically(&path, &bytes)).await
    }

    /// Saves the record if possible. A full disk must not prevent a backup.
    pub(super) async fn save_or_warn(&self, directory: &Path) {
        if let Err(error) = self.save(directory).await {
            tracing::warn!(volume = self.volume, "cannot record the state of a backup: {error:#}");
        }
    }

    pub(super) fn add_error(&mut self, error: &anyhow::Error) {
        let separator = if self.result.error.is_empty() { "" } else { "; " };
        self.result.error.extend([separator, &super::describe(error)]);
    }

    fn read_or_expire(path: &Path) -> Option<Self> {
        let age = path.metadata().ok()?.modified().ok()?.elapsed().unwrap_or_default();
        let record = Self::decode(&std::fs::read(path).ok()?[..]).ok()?;
        if path.extension()? != "pb" || record.is_finished && age > RECORD_AGE_MAX {
            let _ = std::fs::remove_file(path);
            return None;
        }
        Some(record)
    }
}
