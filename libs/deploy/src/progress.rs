//! The progress of a deployment's slow steps.

use rswarm_formats::short::size;
use std::fmt;

/// What a deployment is busy with. A `path` is the source of a relative bind mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "each variant describes its fields")]
pub enum Progress<'a> {
    /// `done` of `total` files have been hashed.
    Scanning { path: &'a str, done: usize, total: usize },
    /// `sent` of `total` bytes have been uploaded.
    Uploading { path: &'a str, sent: u64, total: u64 },
    /// The uploaded files are being copied to the managers.
    ReplicatingUpload { path: &'a str },
    /// A built image is being copied to a second manager. This is reported at most once for each image.
    ReplicatingImage { image: &'a str },
}

impl fmt::Display for Progress<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Scanning { path, done, total } => write!(f, "{path}: reading, {done} of {total} files"),
            Self::Uploading { path, sent, total } => {
                write!(f, "{path}: uploading, {}% of {}", sent * 100 / total.max(1), size(total))
            }
            Self::ReplicatingUpload { path } => write!(f, "{path}: copying to the managers"),
            Self::ReplicatingImage { image } => write!(f, "Copying {image} to another manager"),
        }
    }
}
