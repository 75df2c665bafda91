//! The files of relative bind mounts, which a deployment copies into the cluster.
//!
//! A [`Manifest`] describes a directory tree. The [`Store`] holds manifests and file contents, keyed by SHA-256. A
//! read-only mount gets an immutable tree from the store. A writable mount is [merged](MergeTarget) into its volume.

mod directory;
mod merge;
mod new_files;
mod plan;
mod store;
mod tree;

pub use manifest::{
    BYTES_MAX, Content, Entry, FILES_MAX, MANIFEST_BYTES_MAX, Manifest, digest, hash, is_placeholder,
};
pub use merge::MergeTarget;
use rswarm_system::manifest;
pub use rswarm_system::paths::PathSample;
pub use store::{BlobReceiver, Store};

#[cfg(test)]
mod tests;
