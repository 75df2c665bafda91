//! Resolves paths beneath the container's root. No symlink in the image can make them escape it.

use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};

use crate::sys::{self, RESOLVE_IN_ROOT, RESOLVE_NO_MAGICLINKS, RESOLVE_NO_SYMLINKS, Result, StartFailure};

/// Opens `path` beneath the root, creating it and its parent directories if missing. Dangling symlinks are followed
/// too.
pub fn create_path(root: &OwnedFd, path: &str, directory: bool) -> io::Result<OwnedFd> {
    create_path_with_links(root, path, directory, LINKS_MAX)
}

/// The kernel's limit on symlinks followed in one path.
const LINKS_MAX: usize = 40;

fn create_path_with_links(root: &OwnedFd, path: &str, directory: bool, links: usize) -> io::Result<OwnedFd> {
    let resolve = RESOLVE_IN_ROOT | RESOLVE_NO_MAGICLINKS;
    let open = |path: &str| sys::open_beneath(root.as_fd(), path, libc::O_PATH, resolve);
    let names: Vec<&str> = path.split('/').filter(|name| !name.is_empty() && *name != ".").collect();
    if names.contains(&"..") {
        return Err(io::Error::from_raw_os_error(libc::EINVAL));
    }
    let mut current_path = String::from("/");
    let mut parent = open("/")?;
    for (index, name) in names.iter().enumerate() {
        current_path.push_str(name);
        let opened = match open(&current_path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let is_last = index + 1 == names.len();
                match read_symlink(&parent, name)? {
                    Some(_) if links == 0 => return Err(io::Error::from_raw_os_error(libc::ELOOP)),
                    Some(target) => {
                        let target = resolve_link_target(&current_path, &target);
                        create_path_with_links(root, &target, directory || !is_last, links - 1)?
                    }
                    None => {
                        create_dir_or_file(&parent, name, directory || !is_last)?;
                        open(&current_path)?
                    }
                }
            }
            other => other?,
        };
        parent = opened;
        current_path.push('/');
    }
    Ok(parent)
}

/// The target of the link at `name`; none if there is no link.
fn read_symlink(parent: &OwnedFd, name: &str) -> io::Result<Option<String>> {
    let name = std::ffi::CString::new(name).map_err(|_| io::Error::from_raw_os_error(libc::EINVAL))?;
    let mut buffer = [0_u8; libc::PATH_MAX as usize];
    // SAFETY: `name` is a C string that outlives the call; the buffer has the given length.
    let length = unsafe {
        libc::readlinkat(parent.as_raw_fd(), name.as_ptr(), buffer.as_mut_ptr().cast(), buffer.len())
    };
    match usize::try_from(length) {
        Ok(length) => Ok(Some(String::from_utf8_lossy(&buffer[..length]).into_owned())),
        Err(_) => match io::Error::last_os_error() {
            error if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::EINVAL)) => Ok(None),
            error => Err(error),
        },
    }
}

/// Resolves the target of the symlink at `path` to a path without `..`. As in the kernel, the root is its own parent.
fn resolve_link_target(path: &str, target: &str) -> String {
    let mut names: Vec<&str> = if target.starts_with('/') { Vec::new() } else { path.split('/').collect() };
    names.pop();
    for name in target.split('/') {
        match name {
            "" | "." => {}
            ".." => drop(names.pop()),
            name => names.push(name),
        }
    }
    format!("/{}", names.join("/").trim_start_matches('/'))
}

/// Creates a directory or an empty file.
pub fn create_dir_or_file(parent: &OwnedFd, name: &str, directory: bool) -> io::Result<()> {
    let name = std::ffi::CString::new(name).map_err(|_| io::Error::from_raw_os_error(libc::EINVAL))?;
    let at = parent.as_raw_fd();
    // SAFETY: `name` is a C string that outlives the calls; `at` is an open directory. Neither call follows a
    // link at `name`.
    let result = unsafe {
        if directory {
            libc::mkdirat(at, name.as_ptr(), 0o755)
        } else {
            libc::mknodat(at, name.as_ptr(), libc::S_IFREG | 0o644, 0)
        }
    };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Opens the file or directory at `path`, if it exists. Fails if any path component is a symlink.
pub fn open_if_exists(root: &OwnedFd, path: &str) -> Result<Option<OwnedFd>> {
    match sys::open_beneath(root.as_fd(), path, libc::O_PATH, RESOLVE_IN_ROOT | RESOLVE_NO_SYMLINKS) {
        Ok(target) => Ok(Some(target)),
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENOTDIR)) => Ok(None),
        Err(error) => Err(StartFailure::from_io(format_args!("protect {path}"), &error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn symlinks_resolve_beneath_the_root() {
        for (path, target, expected) in [
            (
                "/etc/resolv.conf",
                "../run/systemd/resolve/stub-resolv.conf",
                "/run/systemd/resolve/stub-resolv.conf",
            ),
            ("/etc/localtime", "/usr/share/zoneinfo/UTC", "/usr/share/zoneinfo/UTC"),
            ("/etc/a", "./b//c", "/etc/b/c"),
            ("/a", "../../../b", "/b"),
        ] {
            assert_eq!(resolve_link_target(path, target), expected);
        }
    }
}
