//! Why an operation on a repository failed.

use std::fmt::Display;
use std::io;

const MESSAGE_CHARS_MAX: usize = 300;

/// The result of an operation on a repository.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A failure, described in one line that is safe to print. The caller adds the name of the destination.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An I/O error from the storage, or from the sink that receives restored files.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// No key matches the password.
    #[error("wrong password: set RESTIC_PASSWORD to the password that the repository was created with")]
    WrongPassword,
    /// Stored data is missing or invalid. Managers of 0.2.0 recognize this error by its first four words.
    #[error("the repository is damaged: {0}; examine it with `restic check`, or use another destination")]
    Damaged(String),
    /// The repository's format version is not 2.
    #[error("the repository has format version {0}, but only version 2 is supported; see `restic migrate`")]
    UnsupportedVersion(u32),
    /// Another process holds a conflicting lock.
    #[error("the repository is locked by {0}; try again later, or run `restic unlock` if it has exited")]
    Locked(String),
    /// Another process has removed our lock.
    #[error("another process removed the lock on the repository; check the nodes' clocks and try again")]
    LockLost,
    /// No snapshot has this ID.
    #[error("the repository has no snapshot {0}")]
    SnapshotNotFound(String),
    /// Several snapshots have this ID prefix.
    #[error("several snapshot IDs start with {0}; use a longer prefix")]
    AmbiguousSnapshot(String),
    /// An entry cannot be stored.
    #[error("cannot back up /{path}: {reason}")]
    InvalidEntry {
        /// The escaped path in the snapshot.
        path: String,
        /// Why the entry cannot be stored.
        reason: &'static str,
    },
}

impl Error {
    /// Whether the destination is out of space or over its quota.
    pub fn is_full(&self) -> bool {
        matches!(self.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
    }

    pub(crate) fn is_not_found(&self) -> bool {
        self.kind() == io::ErrorKind::NotFound
    }

    pub(crate) fn damaged(description: impl Display) -> Self {
        Self::Damaged(printable(&description.to_string()))
    }

    pub(crate) fn invalid_entry(path: &[u8], reason: &'static str) -> Self {
        Self::InvalidEntry { path: printable(&String::from_utf8_lossy(path)), reason }
    }

    fn kind(&self) -> io::ErrorKind {
        if let Self::Io(error) = self { error.kind() } else { io::ErrorKind::Other }
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        if let Error::Io(error) = error { error } else { Self::other(error) }
    }
}

/// Truncates untrusted text, and escapes it for terminals.
pub fn printable(text: &str) -> String {
    let mut escaped = String::new();
    for character in text.chars().take(MESSAGE_CHARS_MAX) {
        match character {
            '"' | '\'' | '\\' => escaped.push(character),
            _ => escaped.extend(character.escape_debug()),
        }
    }
    escaped
}
