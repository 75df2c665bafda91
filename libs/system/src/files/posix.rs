//! Confines paths to a root directory without `openat2`, for clients on non-Linux systems. It opens one component at a
//! time with `O_NOFOLLOW`, so the kernel never sees `..` or follows a symlink. Every directory on a path must be
//! readable.

use super::backend::{Backend, READ_FLAGS};
use super::needs_linux;
use rustix::fs::{AtFlags, FileType, Mode, OFlags, Stat, openat, readlinkat, statat};
use rustix::io::{Errno, Result, fcntl_dupfd_cloexec};
use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

/// The maximum number of symlinks followed while resolving one path, as in Linux.
const SYMLINKS_MAX: usize = 40;

pub struct Posix;

/// A file identified by its open parent directory and its name.
pub struct DirectoryEntry {
    parent: OwnedFd,
    name: Vec<u8>,
    stat: Stat,
}

impl Backend for Posix {
    type Handle = DirectoryEntry;

    const DIRECTORY_FLAGS: OFlags = READ_FLAGS.union(OFlags::DIRECTORY);

    fn find(root: &OwnedFd, path: &Path, flags: OFlags) -> Result<DirectoryEntry> {
        let mut pending = reversed_components(path.as_os_str().as_bytes());
        let mut ancestors = Vec::new();
        let mut symlinks = 0;
        while let Some(name) = pending.pop() {
            if name == b".." {
                ancestors.pop();
            }
            if matches!(&name[..], b"" | b"." | b"..") {
                continue;
            }
            let entry = look_up(ancestors.last().unwrap_or(root), &name)?;
            let is_last = pending.is_empty();
            let is_symlink = FileType::from_raw_mode(entry.stat.st_mode) == FileType::Symlink;
            if is_symlink && !(is_last && flags.contains(OFlags::NOFOLLOW)) {
                symlinks += 1;
                if symlinks > SYMLINKS_MAX {
                    return Err(Errno::LOOP);
                }
                let target = Self::read_link(&entry)?;
                if target.as_bytes().starts_with(b"/") {
                    ancestors.clear();
                }
                pending.extend(reversed_components(target.as_bytes()));
            } else if is_last && !flags.contains(OFlags::DIRECTORY) {
                return Ok(entry);
            } else {
                ancestors.push(Self::into_directory(entry)?);
            }
        }
        look_up(ancestors.last().unwrap_or(root), b".")
    }

    fn find_entry(directory: &OwnedFd, name: &CStr) -> Result<DirectoryEntry> {
        look_up(directory, name.to_bytes())
    }

    fn stat(file: &DirectoryEntry) -> Result<Stat> {
        Ok(file.stat)
    }

    fn read_link(file: &DirectoryEntry) -> Result<CString> {
        readlinkat(&file.parent, &file.name[..], Vec::new())
    }

    fn open(file: &DirectoryEntry, flags: OFlags) -> Result<OwnedFd> {
        Self::open_beneath(&file.parent, &file.name, READ_FLAGS | flags, Mode::empty())
    }

    fn into_directory(file: DirectoryEntry) -> Result<OwnedFd> {
        Self::open(&file, OFlags::DIRECTORY)
    }

    fn open_beneath(directory: &OwnedFd, path: &[u8], flags: OFlags, mode: Mode) -> Result<OwnedFd> {
        let mut names = path.split(|byte| *byte == b'/').peekable();
        let mut opened = None;
        while let Some(name) = names.next() {
            if matches!(name, b"" | b"..") {
                return Err(Errno::XDEV);
            }
            let flags = if names.peek().is_some() { Self::DIRECTORY_FLAGS } else { flags };
            opened =
                Some(openat(opened.as_ref().unwrap_or(directory), name, flags | OFlags::NOFOLLOW, mode)?);
        }
        opened.ok_or(Errno::NOENT)
    }

    // Unsupported, because macOS has no `mkfifoat` before version 13.
    fn create_fifo(_: &OwnedFd, _: &[u8], _: Mode) -> io::Result<()> {
        Err(needs_linux("extracting a named pipe"))
    }

    // Unsupported, because POSIX cannot detect bind mounts. Only the daemon, which runs on Linux, replaces directories.
    fn remove_tree(_: &OwnedFd, _: &[u8], _: usize) -> io::Result<()> {
        Err(needs_linux("replacing a directory"))
    }
}

fn look_up(parent: &OwnedFd, name: &[u8]) -> Result<DirectoryEntry> {
    let stat = statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)?;
    Ok(DirectoryEntry { parent: fcntl_dupfd_cloexec(parent, 3)?, name: name.to_vec(), stat })
}

/// Splits a path into its components, last first. Empty components are kept, so that a trailing slash requires a
/// directory.
fn reversed_components(path: &[u8]) -> Vec<Vec<u8>> {
    path.rsplit(|byte| *byte == b'/').map(<[u8]>::to_vec).collect()
}
