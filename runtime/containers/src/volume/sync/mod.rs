//! Synchronizes one directory tree to another, like rsync, in incremental rounds. It preserves owners, modes,
//! modification times, extended attributes, hard links, holes and device files; sockets are skipped.
//!
//! A [`Scanner`] reads the source and tracks what the target already has. A [`Writer`] applies the scanner's changes.
//! Neither follows symbolic links, so a malicious container or peer cannot make them escape their trees.

pub mod archive;
mod scanner;
mod writeback;
mod writer;

pub use rswarm_system::tree_usage::{Usage, find_file_open_for_writing, measure_tree};
pub use scanner::{KnownFile, Scanner};
pub use writer::Writer;

use bytes::Bytes;
use rustix::fs::FileType;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

/// The unit in which files are compared and sent, in bytes.
pub const BLOCK_BYTES: usize = 256 << 10;
/// The maximum directory depth that can be scanned.
const DEPTH_MAX: usize = 400;
/// The largest extended attribute, and the longest list of their names, in bytes.
const XATTR_MAX: usize = 64 << 10;

/// One change of a tree. Paths are relative to its root, whose own path is empty.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names and types say it")]
pub enum Change {
    /// Create or update a file of any type. A regular file keeps its contents up to its new size.
    Entry(Entry),
    /// Write data to the file of the most recent `Entry`.
    Data { offset: u64, bytes: Bytes },
    /// Punch a hole in the file of the most recent `Entry`.
    Hole { offset: u64, length: u64 },
    /// Remove a file, or a directory with its contents.
    Remove(Vec<u8>),
}

/// The path and metadata of a file of any type.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names and types say it")]
pub struct Entry {
    pub path: Vec<u8>,
    /// The type and the permissions.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// The modification time, in seconds and nanoseconds.
    pub mtime: (i64, u32),
    pub size: u64,
    pub device: u64,
    /// The target of a symbolic link, or the path of an earlier entry if this is a hard link.
    pub target: Vec<u8>,
    pub is_link: bool,
    /// Whether later entries can be hard links to this file. [`Writer`] ignores this field.
    pub has_links: bool,
    pub xattrs: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Entry {
    fn file_type(&self) -> FileType {
        FileType::from_raw_mode(self.mode)
    }
}

/// Whether an extended attribute is copied. Security labels are not, because they depend on the machine's policy.
fn is_portable_xattr(name: &[u8]) -> bool {
    !name.is_empty() && (!name.starts_with(b"security.") || name == b"security.capability")
}

/// An error with the path at which it occurred.
fn error_with_path(path: &[u8], error: impl Into<std::io::Error>) -> std::io::Error {
    rswarm_system::files::walk::error_at(Path::new(OsStr::from_bytes(path)), error)
}

#[cfg(test)]
mod tests;
