//! Prepares a new container's mount sources: creates the directories that hold its secrets and configs, and makes
//! its empty volumes writable.

use super::{ContainerRequest, Mount, logs};
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

/// The name of the directory that backs the [`Mount::Empty`] at `index`, relative to the container's directory.
pub(super) fn empty_source_name(index: usize) -> String {
    format!("empty-{index}")
}

/// Creates the source of each [`Mount::Empty`], with the mount points inside it, since it is read-only later.
pub(super) fn create_empty_sources(directory: &Path, request: &ContainerRequest) -> io::Result<()> {
    let is_file = |mount: &Mount| {
        let Mount::Bind { source, target, .. } = mount else { return false };
        let path = request.options.subpaths.get(target).map_or_else(|| source.clone(), |it| source.join(it));
        fs::metadata(path).is_ok_and(|metadata| !metadata.is_dir())
    };
    for (index, mount) in request.mounts.iter().enumerate() {
        let Mount::Empty { target } = mount else { continue };
        let files = request.memory_files.iter().map(|file| &file.target).chain(&request.api_socket_paths);
        let mounts = request.mounts.iter().map(|mount| (mount.target(), is_file(mount)));
        for (inner, is_file) in mounts.chain(files.map(|path| (path.as_str(), true))) {
            let Ok(relative) = Path::new(inner).strip_prefix(target) else { continue };
            let path = directory.join(empty_source_name(index)).join(relative);
            for parent in path.ancestors().skip(is_file.into()).take_while(|parent| *parent != directory) {
                fs::create_dir_all(parent)?;
                fs::set_permissions(parent, Permissions::from_mode(0o755))?;
            }
            if is_file {
                fs::write(path, "")?;
            }
        }
    }
    Ok(())
}

/// Lets every user write to the container's volumes that are still as they were created, as Kubernetes' local provisioners
/// do.
pub(super) fn open_empty_volumes(request: &ContainerRequest) -> io::Result<()> {
    for (_, path) in request.local_volumes.iter().filter(|_| request.options.opens_empty_volumes) {
        let metadata = fs::metadata(path)?;
        let is_untouched = metadata.is_dir() && metadata.uid() == 0 && metadata.mode() & 0o7777 == 0o755;
        if is_untouched && fs::read_dir(path)?.next().is_none() {
            fs::set_permissions(path, Permissions::from_mode(0o777))?;
        }
    }
    Ok(())
}

/// Lets the container's `fs_group` write to its empty volumes. Existing data is left alone, with a warning in the log.
pub(super) fn apply_fs_group(directory: &Path, request: &ContainerRequest) -> io::Result<()> {
    let Some(group) = request.options.fs_group else { return Ok(()) };
    for (name, path) in &request.local_volumes {
        let metadata = fs::metadata(path)?;
        if metadata.gid() == group || !metadata.is_dir() {
            continue;
        }
        if fs::read_dir(path)?.next().is_some() {
            let warning = format!("volume {name} already has files, so its group is not changed to {group}");
            logs::append_warning(directory, &warning);
            continue;
        }
        fs::set_permissions(path, Permissions::from_mode((metadata.mode() & 0o7777) | 0o2070))?;
        std::os::unix::fs::chown(path, None, Some(group))?;
    }
    Ok(())
}
