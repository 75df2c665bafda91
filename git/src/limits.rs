//! The limits of a fetch.

pub(crate) const DOWNLOAD_BYTES_MAX: usize = 100 << 20;
/// The maximum size of a ref listing. It is large because a server without protocol v2 lists all of its refs.
pub(crate) const REFS_BYTES_MAX: usize = 16 << 20;
/// The maximum total size of a pack's objects after decompression.
pub(crate) const EXPANDED_BYTES_MAX: usize = 64 << 20;
pub(crate) const OBJECTS_MAX: u32 = 50_000;
pub(crate) const FILES_MAX: usize = 5_000;
pub(crate) const DIRECTORIES_MAX: usize = 10_000;
/// The maximum total size of a commit's files.
pub(crate) const FILES_BYTES_MAX: usize = 20 << 20;
pub(crate) const PATH_BYTES_MAX: usize = 1024;

/// The error for an exceeded limit. Fetching the same commit again cannot succeed.
#[derive(Debug)]
pub struct TooLarge(String);

impl TooLarge {
    pub(crate) fn bytes(subject: &str, limit: usize) -> Self {
        Self(format!("{subject} exceeds the limit of {} MiB", limit >> 20))
    }

    pub(crate) fn count(unit: &str, limit: usize) -> Self {
        Self(format!("it exceeds the limit of {limit} {unit}"))
    }
}

impl std::fmt::Display for TooLarge {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "the repository is too large: {}; keep the stacks in a smaller branch or repository",
            self.0
        )
    }
}

impl std::error::Error for TooLarge {}
