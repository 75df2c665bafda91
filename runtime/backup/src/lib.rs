//! Backup repositories in [restic's format](https://restic.readthedocs.io/en/stable/100_references.html), version 2,
//! in a directory or in S3-compatible storage. The API is synchronous. It takes and yields streams of entries, and
//! never touches the files that are backed up.
//!
//! Files are never modified. They are written in the order pack, index, snapshot, and removed in the opposite order,
//! so an interruption at any point leaves all remaining snapshots intact.
//!
//! # Limits
//!
//! An operation needs up to about 150 MiB of buffers, and 200 bytes for each blob in the repository. A blob is a
//! small file, a directory, or about 256 KiB of a large file. The metadata of the directories on the current path and
//! of all hard-linked files is also in memory. One directory, not counting its subdirectories, can hold about a
//! million files or 800 GB.

mod chunker;
mod crypto;
mod directory;
mod download;
mod encoding;
mod error;
mod index;
mod init;
mod lock;
mod pack;
mod parallel;
mod prune;
mod reader;
mod repair;
mod repository;
mod s3;
mod snapshot;
mod storage;
mod store;
mod tree;
mod upload;
mod writer;

pub use directory::DirectoryStorage;
pub use error::{Error, Result};
pub use prune::PruneOutcome;
pub use reader::Item;
pub use repository::Repository;
pub use s3::{S3Config, S3Storage};
pub use snapshot::NewSnapshot;
pub use storage::{FILE_BYTES_MAX, Storage, StoredFile};
pub use tree::Entry;
pub use writer::SnapshotWriter;

#[cfg(test)]
mod tests;
