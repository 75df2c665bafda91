//! Container images on this machine: naming, pulling, verifying, unpacking and removing them.
//!
//! A [`Store`] is a directory. Each file in it is first checked against its digest and then renamed into
//! place, so that a crash leaves no partial files. See [`Store`] for the layout.

mod assemble;
mod backoff;
mod builtin;
mod collect;
mod compression;
mod config;
mod credentials;
mod digest;
mod directory;
mod endpoint;
mod evict;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod incoming;
mod index;
mod load;
pub mod login_file;
mod lookup;
mod namespaces;
mod pack;
mod peers;
mod pull;
mod push;
mod reference;
mod registries;
mod registry;
mod retained;
mod save;
mod scratch;
mod store;
mod unpack;

pub use assemble::{ImageWriter, PackedLayer};
pub use builtin::{BUILTIN_IMAGE, is_builtin};
pub use collect::{PruneResult, SweepResult};
pub use config::{Healthcheck, ImageConfig};
pub use credentials::{Credentials, find as find_credentials};
pub use digest::Digest;
pub use evict::{DiskFullPull, EvictableImage};
pub use incoming::{BlobProgress, IncomingBlob};
pub use load::LoadedImage;
pub use lookup::{ResolvedImage, UnresponsiveHosts};
pub use pack::{PackOptions, Xattrs, is_image_xattr, read_xattrs};
pub use peers::{BlobPeers, ChunkStream, DownloadPermit, NodeAddress};
pub use platform::{ParsePlatformError, Platform};
pub use pull::PullProgress;
pub use push::PushResult;
pub use reference::{Reference, ReferenceError};
pub use registries::{RegistrySettings, normalize_host};
pub use retained::ServiceImage;
use rswarm_system::{platform, tarball};
pub use save::{ImageDetails, LayerDetails};
pub use scratch::discard_path;
pub use store::{Image, SizeLimits, Store, StoredImage};
pub use unpack::describe_error;

use std::io;

/// The reasons why an operation on images failed.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the names and types say it")]
pub enum Error {
    /// The string is not a valid image reference.
    #[error(transparent)]
    Reference(#[from] ReferenceError),
    #[error("no image `{0}` on this node: get it with `rswarm image pull` or `rswarm image load`")]
    NotFound(String),
    #[error("image ID prefix `{0}` is ambiguous: use a longer prefix")]
    Ambiguous(String),
    #[error(
        "image `{0}` is shared by all namespaces: only a cluster admin can remove it, without --namespace"
    )]
    Shared(String),
    #[error("image `{image}` is used by {holders}: remove them first, or force the removal")]
    InUse {
        /// The image, as the caller named it.
        image: String,
        /// The containers and services that use the image, comma separated.
        holders: String,
    },
    /// The data is corrupt, malicious or does not match its digest.
    #[error("{what}: {why}")]
    Refused { what: String, why: String },
    /// The registry could not be reached, or rejected the request.
    #[error("cannot {operation} {registry}: {why}")]
    Registry {
        /// The attempted operation, as a message fragment such as "pull `nginx` from".
        operation: String,
        registry: String,
        why: String,
    },
    #[error("cannot log in to {registry}: {why}")]
    Login { registry: String, why: String },
    #[error("image store: cannot {what}: {error}")]
    Io { what: String, error: io::Error },
}

/// The result type of image operations.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Adds the attempted operation to an I/O error.
trait IoContext<T> {
    fn io_context(self, what: impl FnOnce() -> String) -> Result<T>;
}

impl<T, E: Into<io::Error>> IoContext<T> for std::result::Result<T, E> {
    fn io_context(self, what: impl FnOnce() -> String) -> Result<T> {
        self.map_err(|error| Error::Io { what: what(), error: error.into() })
    }
}

fn rejected_error<T>(what: impl Into<String>, why: impl Into<String>) -> Result<T> {
    Err(Error::Refused { what: what.into(), why: why.into() })
}
