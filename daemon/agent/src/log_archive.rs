//! Keeps the logs of removed containers for searches. Each has a directory with its files and a record. They go with
//! the agent's other files when the node leaves its cluster. All methods block.

use crate::group_store;
use prost::Message as _;
use rswarm_base::clock;
use rswarm_base::config::Config;
use rswarm_containers::executor::{
    CREATED_LABEL, Container, Executor, LogQuery, LogReceiver, NAME_LABEL, read_saved_log,
};
use rswarm_control::ids::ContainerId;
use rswarm_control::model::STACK_LABEL;
use rswarm_proto::v1 as pb;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

const RECORD_FILE: &str = "record";
/// Bounds the work of a search, and the size of a listing.
const LOGS_MAX: usize = 5_000;
/// A directory that has no record after this time was left by a crash.
const SAVE_TIME_MAX: Duration = Duration::from_secs(600);

/// The logs of this node's removed containers.
#[derive(Clone)]
pub struct LogArchive {
    directory: PathBuf,
    retention: Duration,
    bytes_max: u64,
}

impl LogArchive {
    /// The archive in the node's state directory.
    pub fn new(config: &Config) -> Self {
        Self {
            directory: config.state_dir.join("agent/logs"),
            retention: config.log_retention,
            bytes_max: config.log_retention_bytes,
        }
    }

    /// Keeps the log of a container that is about to be removed, unless it is empty.
    pub(super) fn save(&self, executor: &Executor, id: &str) -> io::Result<()> {
        let is_enabled = !self.retention.is_zero() && self.bytes_max > 0;
        let container = executor.inspect(id).ok().filter(|_| is_enabled);
        let Some(mut record) = container.as_ref().and_then(describe) else { return Ok(()) };
        let directory = self.directory.join(id);
        // An interrupted removal may have saved it before.
        if directory.exists() {
            fs::remove_dir_all(&directory)?;
        }
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
        record.removed_at_ms = clock::now().0;
        let saved = executor.save_log(id, &directory).and_then(|bytes| {
            record.bytes = bytes;
            fs::write(directory.join(RECORD_FILE), record.encode_to_vec())
        });
        if saved.is_err() || record.bytes == 0 {
            fs::remove_dir_all(&directory)?;
        }
        saved
    }

    /// The logs of all containers. Existing ones come first, so that none is missed while it is being removed.
    pub(super) fn list(&self, executor: &Executor) -> Vec<pb::StoredLog> {
        let mut logs: Vec<_> = executor.list().iter().filter_map(describe).collect();
        logs.extend(
            self.directories().filter_map(|path| read_record(&path)).filter(|log| !self.is_expired(log)),
        );
        logs
    }

    /// Reads a removed container's log; `None` if it is not kept.
    pub(super) fn read(&self, id: &str, query: LogQuery) -> Option<io::Result<LogReceiver>> {
        let directory = self.directory.join(id);
        read_record(&directory).map(|_| read_saved_log(&directory, query))
    }

    /// Deletes logs, oldest first, while they exceed a limit or the disk needs space. Returns how many.
    pub fn prune(&self, needs_space: impl Fn() -> bool) -> io::Result<usize> {
        let mut logs = Vec::new();
        for directory in self.directories() {
            let age = || directory.metadata().ok()?.modified().ok()?.elapsed().ok();
            match read_record(&directory) {
                Some(record) => logs.push((record, directory)),
                None if age() > Some(SAVE_TIME_MAX) => fs::remove_dir_all(&directory)?,
                None => {}
            }
        }
        // One log that can never fit must not push out all others.
        logs.sort_by_key(|(log, _)| (log.bytes <= self.bytes_max, log.removed_at_ms));
        let mut bytes: u128 = logs.iter().map(|(log, _)| u128::from(log.bytes)).sum();
        for (deleted, (log, directory)) in logs.iter().enumerate() {
            let fits = bytes <= self.bytes_max.into() && logs.len() - deleted <= LOGS_MAX;
            if fits && !self.is_expired(log) && !needs_space() {
                return Ok(deleted);
            }
            fs::remove_dir_all(directory)?;
            bytes -= u128::from(log.bytes);
        }
        Ok(logs.len())
    }

    fn directories(&self) -> impl Iterator<Item = PathBuf> {
        fs::read_dir(&self.directory).into_iter().flatten().flatten().map(|entry| entry.path())
    }

    fn is_expired(&self, log: &pb::StoredLog) -> bool {
        Duration::from_millis(clock::now().0.saturating_sub(log.removed_at_ms)) >= self.retention
    }
}

fn read_record(directory: &Path) -> Option<pb::StoredLog> {
    let bytes = fs::read(directory.join(RECORD_FILE)).ok()?;
    pb::StoredLog::decode(bytes.as_slice()).ok().filter(|record| record.bytes > 0)
}

/// `None` for a container that belongs to no task, such as a build step.
fn describe(container: &Container) -> Option<pb::StoredLog> {
    let id: ContainerId = container.id.parse().ok()?;
    let layout = group_store::parse_layout(container).unwrap_or_default();
    Some(pb::StoredLog {
        container_id: container.id.clone(),
        service_name: container.labels.get("rswarm.service")?.clone(),
        task_name: container.labels.get(NAME_LABEL)?.clone(),
        container_name: layout
            .containers
            .get(usize::from(id.index))
            .map(|spec| spec.name.clone())
            .unwrap_or_default(),
        created_at_ms: container.labels.get(CREATED_LABEL).and_then(|time| time.parse().ok()).unwrap_or(0),
        stack: container.labels.get(STACK_LABEL).cloned().unwrap_or_default(),
        ..pb::StoredLog::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_logs_go_for_their_age_their_size_or_a_full_disk() {
        let root = tempfile::tempdir().unwrap();
        let mut archive = LogArchive {
            directory: root.path().into(),
            retention: Duration::from_secs(5 * 3600),
            bytes_max: 100,
        };
        for (name, hours, bytes) in [("a", 6, 1), ("b", 4, 30), ("c", 3, 30), ("d", 2, 30), ("huge", 1, 101)]
        {
            let record = pb::StoredLog {
                removed_at_ms: clock::now().0 - hours * 3_600_000,
                bytes,
                ..Default::default()
            };
            fs::create_dir(root.path().join(name)).unwrap();
            fs::write(root.path().join(name).join(RECORD_FILE), record.encode_to_vec()).unwrap();
        }
        let kept = || {
            String::from_iter(
                ["a", "b", "c", "d", "huge"].into_iter().filter(|name| root.path().join(name).exists()),
            )
        };
        archive.prune(|| false).unwrap();
        assert_eq!(kept(), "bcd");
        archive.bytes_max = 60;
        archive.prune(|| false).unwrap();
        assert_eq!(kept(), "cd");
        archive.prune(|| kept().len() > 1).unwrap();
        assert_eq!(kept(), "d");
    }
}
