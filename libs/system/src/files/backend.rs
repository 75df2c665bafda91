//! The file operations that differ between operating systems.

use rustix::fs::{Mode, OFlags, Stat};
use rustix::io::Result;
use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

/// The flags for reading a file of unknown type.
pub const READ_FLAGS: OFlags =
    OFlags::RDONLY.union(OFlags::NONBLOCK).union(OFlags::NOCTTY).union(OFlags::CLOEXEC);

/// OS-specific file operations that resolve paths without escaping a root directory.
pub trait Backend {
    /// A file of any type that has been located, but not opened for reading.
    type Handle;

    /// The flags for opening a directory in which paths are resolved.
    const DIRECTORY_FLAGS: OFlags;

    /// Resolves `path` as if `root` were the root directory. `flags` may contain `NOFOLLOW` and `DIRECTORY`.
    fn find(root: &OwnedFd, path: &Path, flags: OFlags) -> Result<Self::Handle>;

    /// Locates an entry of a directory, without following it if it is a symlink.
    fn find_entry(directory: &OwnedFd, name: &CStr) -> Result<Self::Handle>;

    fn stat(file: &Self::Handle) -> Result<Stat>;

    fn read_link(file: &Self::Handle) -> Result<CString>;

    /// Opens the file for reading, with additional `flags`.
    fn open(file: &Self::Handle, flags: OFlags) -> Result<OwnedFd>;

    fn into_directory(file: Self::Handle) -> Result<OwnedFd>;

    /// Opens a relative path. Fails if it contains a symlink or leaves the directory.
    fn open_beneath(directory: &OwnedFd, path: &[u8], flags: OFlags, mode: Mode) -> Result<OwnedFd>;

    fn create_fifo(parent: &OwnedFd, name: &[u8], mode: Mode) -> io::Result<()>;

    /// Removes a directory recursively. Fails at a mount point, so that the files of a mounted volume are never
    /// deleted.
    fn remove_tree(parent: &OwnedFd, name: &[u8], depth_max: usize) -> io::Result<()>;
}
