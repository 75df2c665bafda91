//! Where a repository's files are stored, and under which paths.

use crate::encoding::Id;
use bytes::Bytes;
use std::io;

/// The maximum size of a file that is written or read at once.
pub const FILE_BYTES_MAX: u64 = 128 << 20;
pub const CONFIG: &str = "config";

/// The files of one repository: `config`, `data/ab/ID`, `index/ID`, `keys/ID`, `locks/ID` and `snapshots/ID`.
///
/// A completed change must be visible to all clients. Errors have the kind `NotFound` only for a missing file, and
/// `StorageFull` if there is no space.
pub trait Storage: Send + Sync {
    /// Lists a top-level directory recursively. A missing directory is empty.
    fn list(&self, directory: &str) -> io::Result<Vec<StoredFile>>;
    /// Reads a file of at most [`FILE_BYTES_MAX`].
    fn read(&self, path: &str) -> io::Result<Bytes>;
    /// Reads a part of a file.
    fn read_range(&self, path: &str, offset: u64, length: u64) -> io::Result<Bytes>;
    /// Writes a file atomically and durably.
    fn write(&self, path: &str, bytes: Bytes) -> io::Result<()>;
    /// Removes a file durably, if it exists.
    fn remove(&self, path: &str) -> io::Result<()>;
}

/// A file in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredFile {
    /// The path from the root of the repository.
    pub path: String,
    /// The size in bytes.
    pub size: u64,
}

/// The kinds of files that are named after their hash.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum FileKind {
    Pack,
    Index,
    Key,
    Lock,
    Snapshot,
}

impl FileKind {
    pub const ALL: [Self; 5] = [Self::Pack, Self::Index, Self::Key, Self::Lock, Self::Snapshot];

    pub fn directory(self) -> &'static str {
        match self {
            Self::Pack => "data",
            Self::Index => "index",
            Self::Key => "keys",
            Self::Lock => "locks",
            Self::Snapshot => "snapshots",
        }
    }

    pub fn path(self, id: Id) -> String {
        match self {
            Self::Pack => format!("data/{:02x}/{id}", id.0[0]),
            _ => format!("{}/{id}", self.directory()),
        }
    }

    pub fn parse_path(self, path: &str) -> Option<Id> {
        Id::parse(path.rsplit('/').next()?).filter(|id| self.path(*id) == path)
    }

    /// Lists IDs and sizes in order. Files with other names are not part of the repository.
    pub fn list(self, storage: &dyn Storage) -> io::Result<Vec<(Id, u64)>> {
        let files = storage.list(self.directory())?.into_iter();
        let mut files: Vec<_> =
            files.filter_map(|file| Some((self.parse_path(&file.path)?, file.size))).collect();
        files.sort_unstable();
        files.dedup_by_key(|file| file.0);
        Ok(files)
    }
}

/// Turns `NotFound` into `None`.
pub fn ignore_not_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
