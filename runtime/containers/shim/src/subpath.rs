//! Opens a path inside the source of a mount. Other containers may change the source at any time, so the kernel
//! confines the lookup, and the result is only used by descriptor (CVE-2017-1002101, CVE-2021-25741).

use std::fs::{File, Metadata, Permissions};
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::Path;

use crate::paths::create_dir_or_file;
use crate::sys::{self, RESOLVE_BENEATH, RESOLVE_NO_MAGICLINKS, RESOLVE_NO_SYMLINKS, Result, StartFailure};

/// A detached mount of `source`, or of `subpath` in it.
pub fn clone_source(source: &Path, subpath: Option<&String>, recursive: bool) -> Result<OwnedFd> {
    let Some(subpath) = subpath else {
        return sys::open_tree(libc::AT_FDCWD, &source.to_string_lossy(), recursive);
    };
    let root = File::from(sys::open(source, libc::O_PATH | libc::O_DIRECTORY)?);
    let subpath_fd = open_or_create(&root, subpath).map_err(|error| match error.raw_os_error() {
        Some(libc::EXDEV) => StartFailure::setup_error(format!(
            "subpath {subpath:?} leads out of its volume; remove the symbolic link"
        )),
        _ => StartFailure::from_io(format_args!("subpath {subpath:?}"), &error),
    })?;
    sys::open_tree(subpath_fd.as_raw_fd(), "", recursive)
}

fn open_or_create(root: &File, subpath: &str) -> io::Result<OwnedFd> {
    let open = |path: &str| {
        sys::open_beneath(root.as_fd(), path, libc::O_PATH, RESOLVE_BENEATH | RESOLVE_NO_MAGICLINKS)
    };
    let mut path = String::from(".");
    let mut current = open(".")?;
    for name in subpath.split('/').filter(|name| !name.is_empty()) {
        path.extend(["/", name]);
        current = match open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                create_directory(&current, name, &root.metadata()?)?;
                open(&path)?
            }
            other => other?,
        };
    }
    Ok(current)
}

/// Creates a directory with the owner and mode of the volume's root, so that the same users can write to it.
fn create_directory(parent: &OwnedFd, name: &str, root: &Metadata) -> io::Result<()> {
    match create_dir_or_file(parent, name, true) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(()),
        other => other?,
    }
    let flags = libc::O_RDONLY | libc::O_DIRECTORY;
    let resolve = RESOLVE_BENEATH | RESOLVE_NO_SYMLINKS;
    let directory = File::from(sys::open_beneath(parent.as_fd(), name, flags, resolve)?);
    // Ignore errors, because a network file system may not let root change ownership.
    let _ = fchown(&directory, Some(root.uid()), Some(root.gid()));
    directory.set_permissions(Permissions::from_mode(root.mode() & 0o7777))
}
