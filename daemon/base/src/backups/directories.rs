//! Guards the directories that users name as destinations. Without its mount, such a path is an empty directory on the
//! node's own disk. So the first write leaves a marker there, and the node and the cluster remember that it has.

use rswarm_proto::v1 as pb;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::{fs, io};

const MARKER_FILE: &str = ".rswarm-backups";
/// Has a file for each directory that the node has written to.
const RECORDS_DIR: &str = "directories";

/// Returns the request's directory if it is safe to use. `store` is the node's own backup directory. No error has the
/// kind `NotFound`, which would mean an empty repository.
pub(super) fn check(store: &Path, request: &pb::RepositoryRequest) -> io::Result<PathBuf> {
    let directory = PathBuf::from(&request.directory);
    let checked = check_mount(store, &directory, request);
    checked.map_err(|error| io::Error::other(format!("directory {}: {error}", request.directory)))?;
    Ok(directory)
}

fn check_mount(store: &Path, directory: &Path, request: &pb::RepositoryRequest) -> io::Result<()> {
    if !directory.is_absolute() || !directory.is_dir() {
        return Err(io::Error::other("it does not exist on its node; mount or create it"));
    }
    let marker = directory.join(MARKER_FILE);
    let records = store.join(RECORDS_DIR);
    let record = records.join(rswarm_containers::upload::digest(request.directory.as_bytes()));
    let is_known = record.try_exists()?;
    if (is_known || request.was_used) && !marker.try_exists()? {
        return Err(io::Error::other(format!(
            "its mount has gone; mount it again, or create the file {} to use it as it is",
            marker.display()
        )));
    }
    if !matches!(request.operation, Some(pb::repository_request::Operation::Write(_))) {
        return Ok(());
    }
    fs::DirBuilder::new().recursive(true).mode(0o700).create(&records)?;
    if request.needs_other_disk
        && directory.metadata()?.dev() == store.parent().unwrap_or(store).metadata()?.dev()
    {
        return Err(io::Error::other(
            "it is on the same file system as the data; mount another disk or a NAS there",
        ));
    }
    if !is_known {
        create_durably(&marker, directory)?;
        create_durably(&record, &records)?;
    }
    Ok(())
}

fn create_durably(file: &Path, parent: &Path) -> io::Result<()> {
    match fs::File::create_new(file) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => fs::File::open(parent)?.sync_all(),
    }
}
