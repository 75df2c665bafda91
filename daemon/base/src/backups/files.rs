//! The repositories in a directory of this machine: `cluster`, and `volumes/NAME` for each volume.

use crate::doctor::disk::disk_usage;
use pb::repository_request::Operation;
use pb::repository_response::{Failure, File};
use rswarm_backup::{DirectoryStorage, Storage as _};
use rswarm_containers::host_path;
use rswarm_control::model::{file_name_of, is_volume_name};
use rswarm_control::rules::disk::{DiskUsage, Thresholds};
use rswarm_proto::v1 as pb;
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

/// The directory of a node's repositories, in its state directory.
pub(super) const STORE_DIR: &str = "backups";
pub(super) const VOLUMES_DIR: &str = "volumes";
const FAILURE_ERROR_KINDS: [(Failure, ErrorKind); 4] = [
    (Failure::NotFound, ErrorKind::NotFound),
    (Failure::AlreadyExists, ErrorKind::AlreadyExists),
    (Failure::Full, ErrorKind::StorageFull),
    (Failure::Full, ErrorKind::QuotaExceeded),
];

#[derive(Clone)]
pub(super) struct LocalRepositories {
    pub(super) root: PathBuf,
    pub(super) thresholds: Thresholds,
}

impl LocalRepositories {
    pub(super) async fn respond(&self, request: pb::RepositoryRequest) -> pb::RepositoryResponse {
        let this = self.clone();
        let place = if request.directory.is_empty() {
            self.root.display().to_string()
        } else {
            request.directory.clone()
        };
        let performed = host_path::run(&place, move || this.perform(request)).await;
        performed.flatten().unwrap_or_else(|error| failure_response(&error))
    }

    fn perform(&self, request: pb::RepositoryRequest) -> io::Result<pb::RepositoryResponse> {
        let root = match request.directory.as_str() {
            "" => self.root.clone(),
            _ => super::directories::check(&self.root, &request)?,
        };
        let storage = DirectoryStorage::new(root.join(repository_path(&request.volume)?));
        let path = request.path.as_str();
        let mut response = pb::RepositoryResponse::default();
        match request
            .operation
            .ok_or_else(|| io::Error::other("unknown repository operation: upgrade the node"))?
        {
            Operation::List(_) => {
                response
                    .files
                    .extend(storage.list(path)?.into_iter().map(|it| File { path: it.path, size: it.size }));
            }
            Operation::Read(_) => response.data = storage.read(path)?,
            Operation::ReadRange(range) => {
                response.data = storage.read_range(path, range.offset, range.length)?
            }
            Operation::Write(bytes) => {
                std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.root)?;
                // Allow lock and index files even under disk pressure, because pruning must write them to free space.
                let is_exempt = path.starts_with("locks/") || path.starts_with("index/");
                if let Some(usage) = disk_usage(&root).filter(|_| !is_exempt) {
                    check_pressure(self.thresholds, usage, bytes.len() as u64)?;
                }
                storage.write(path, bytes)?;
            }
            Operation::Remove(_) => storage.remove(path)?,
            Operation::ListVolumes(_) => {
                let volumes = DirectoryStorage::new(root.join(VOLUMES_DIR)).repositories()?;
                response.files.extend(volumes.into_iter().map(|path| File { path, size: 0 }));
            }
        }
        Ok(response)
    }
}

/// The path of a volume's repository within a destination, or of the cluster's if the name is empty.
pub(super) fn repository_path(volume: &str) -> io::Result<String> {
    match volume {
        "" => Ok("cluster".into()),
        _ if is_volume_name(volume) => Ok(format!("{VOLUMES_DIR}/{}", file_name_of(volume))),
        _ => Err(io::Error::new(ErrorKind::InvalidInput, "invalid volume name")),
    }
}

/// Whether a client with access to a single repository may make this request. Writes and removals require `may_write`.
pub(super) fn is_permitted(request: &pb::RepositoryRequest, may_write: bool) -> bool {
    match request.operation {
        Some(Operation::List(_) | Operation::Read(_) | Operation::ReadRange(_)) => true,
        Some(Operation::Write(_) | Operation::Remove(_)) => may_write,
        Some(Operation::ListVolumes(_)) | None => false,
    }
}

pub(super) fn failure_response(error: &io::Error) -> pb::RepositoryResponse {
    let failure =
        FAILURE_ERROR_KINDS.iter().find(|(_, kind)| *kind == error.kind()).map_or(Failure::Other, |it| it.0);
    pb::RepositoryResponse { failure: failure.into(), error: error.to_string(), ..Default::default() }
}

pub(super) fn into_result(response: pb::RepositoryResponse) -> io::Result<pb::RepositoryResponse> {
    if response.failure == i32::from(Failure::None) {
        return Ok(response);
    }
    let kind = FAILURE_ERROR_KINDS
        .iter()
        .find(|(failure, _)| *failure == response.failure())
        .map_or(ErrorKind::Other, |it| it.1);
    Err(io::Error::new(kind, response.error))
}

fn check_pressure(thresholds: Thresholds, usage: DiskUsage, bytes: u64) -> io::Result<()> {
    let used_bytes = usage.used_bytes.saturating_add(bytes);
    let available_bytes = usage.available_bytes.saturating_sub(bytes);
    // Use the lower threshold, at which disk pressure clears, to leave a margin for concurrent writes.
    let pressure = thresholds.detect_pressure(DiskUsage { used_bytes, available_bytes, ..usage }, true);
    if pressure.is_none() && available_bytes > 0 {
        return Ok(());
    }
    let message = format!(
        "the destination is full: the node has {} MiB free, and more backups would put it under disk pressure; free \
         some space there, or choose another destination",
        usage.available_bytes >> 20
    );
    Err(io::Error::new(ErrorKind::StorageFull, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_that_would_cause_disk_pressure_is_rejected() {
        let usage = DiskUsage { used_bytes: 80, available_bytes: 20, ..DiskUsage::default() };
        for (pressure, bytes, fits) in
            [(None, 10, true), (None, 15, false), (Some(100), 15, true), (Some(100), 21, false)]
        {
            let checked = check_pressure(Thresholds { pressure, image_gc: None }, usage, bytes);
            assert_eq!(checked.is_ok(), fits, "{bytes} bytes at {pressure:?}");
        }
    }

    #[test]
    fn only_the_files_of_repositories_can_be_written() {
        let directory = tempfile::tempdir().expect("a directory");
        let thresholds = Thresholds { pressure: Some(100), image_gc: None };
        let store = LocalRepositories { root: directory.path().join(STORE_DIR), thresholds };
        for (volume, path, is_valid) in [
            ("db", "config", true),
            ("", "config", true),
            ("..", "config", false),
            ("db", "../config", false),
        ] {
            let operation = Some(Operation::Write("x".into()));
            let written = store.perform(pb::RepositoryRequest {
                volume: volume.into(),
                path: path.into(),
                operation,
                ..Default::default()
            });
            assert_eq!(written.is_ok(), is_valid, "{volume} {path}");
        }
    }
}
