//! Linux kernel interfaces: network namespaces, links, routes, TUN devices, nftables and conntrack.
//!
//! All requests go directly to the kernel; no external command is run. Operations named `ensure_…` are idempotent, and
//! change only what differs.

use std::{fmt, io};

pub mod changes;
pub mod conntrack;
pub mod link;
mod netlink;
pub mod netns;
pub mod nft;
pub mod tun;

/// A failed kernel operation: the action, its location, and the kernel's error as the source.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action} in {location}")]
pub struct Error {
    action: String,
    location: String,
    source: io::Error,
}

/// The result of a device operation.
pub type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    /// Creates the error for a failed `action` ("create link ov0") at `location` ("netns /run/…").
    pub fn new(action: impl Into<String>, location: impl fmt::Display, source: impl Into<io::Error>) -> Self {
        Self { action: action.into(), location: location.to_string(), source: source.into() }
    }

    /// The kernel's error number, if the error came from the kernel.
    pub fn errno(&self) -> Option<i32> {
        self.source.raw_os_error()
    }

    /// Whether the target of the operation does not exist.
    pub fn is_missing(&self) -> bool {
        self.source.kind() == io::ErrorKind::NotFound
            || matches!(self.errno(), Some(libc::ENOENT | libc::ENODEV | libc::ESRCH | libc::EADDRNOTAVAIL))
    }

    /// Whether the object to be created already exists.
    pub fn already_exists(&self) -> bool {
        self.errno() == Some(libc::EEXIST)
    }
}

/// Formats an error and its chain of sources, separated by colons.
pub(crate) fn format_error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        text = format!("{text}: {error}");
        source = error.source();
    }
    text
}
