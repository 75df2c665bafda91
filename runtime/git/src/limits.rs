//! The limits of a fetch.

pub(crate) const DOWNLOAD_BYTES_MAX: usize = 100 << 20;
/// The maximum size of a download that adds files to a partial clone: [`FILES_BYTES_MAX`], with room for trees and
/// framing.
pub(crate) const ADDITION_BYTES_MAX: usize = 32 << 20;
/// The maximum size of a ref listing. It is large because a server without protocol v2 lists all of its refs.
pub(crate) const REFS_BYTES_MAX: usize = 16 << 20;
/// The maximum total size of a pack's objects after decompression. They are only hashed, so this bounds time.
pub(crate) const EXPANDED_BYTES_MAX: usize = 2 << 30;
/// The most memory that decoding one object may take.
pub(crate) const DECODE_BYTES_MAX: usize = 64 << 20;
pub(crate) const OBJECTS_MAX: u32 = 500_000;
/// The maximum size of the packs that are kept for the next fetch of the same commit.
pub(crate) const KEPT_BYTES_MAX: usize = 24 << 20;
pub(crate) const KEPT_PACKS_MAX: usize = 64;

pub(crate) const FILES_MAX: usize = 5_000;
pub(crate) const DIRECTORIES_MAX: usize = 10_000;
/// The most files and directories that a selection can have.
pub(crate) const ENTRIES_MAX: usize = FILES_MAX + DIRECTORIES_MAX;
/// The maximum total size of the selected files.
pub(crate) const FILES_BYTES_MAX: usize = 20 << 20;
/// The most names in a checkout, including those of placeholders.
pub(crate) const NAMES_MAX: usize = 200_000;
/// The maximum total length of the paths in a checkout.
pub(crate) const NAMES_BYTES_MAX: usize = 16 << 20;
pub(crate) const PATH_BYTES_MAX: usize = 1024;

/// The error for an exceeded limit. Fetching the same commit again cannot succeed.
#[derive(Debug)]
pub struct TooLarge {
    cause: String,
    pub(crate) fix: Fix,
}

/// What the user can do about an exceeded limit.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fix {
    ShrinkRepository,
    ShrinkSelection,
    SetPath,
    AllowPartialClones,
}

impl TooLarge {
    pub(crate) fn bytes(subject: &str, limit: usize, fix: Fix) -> Self {
        Self { cause: format!("{subject} exceeds the limit of {} MiB", limit >> 20), fix }
    }

    pub(crate) fn count(subject: &str, limit: usize, unit: &str, fix: Fix) -> Self {
        Self { cause: format!("{subject} exceeds the limit of {limit} {unit}"), fix }
    }

    pub(crate) fn selection(limit: usize, unit: &str) -> Self {
        Self::count("what the sync reads of the commit", limit, unit, Fix::ShrinkSelection)
    }
}

impl std::fmt::Display for TooLarge {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let fix = match self.fix {
            Fix::ShrinkRepository => "keep the stacks in a smaller branch or repository",
            Fix::ShrinkSelection => {
                "narrow --path, or move files out of it and out of the paths that the stacks refer to"
            }
            Fix::SetPath => "select the directory of the stacks with --path",
            Fix::AllowPartialClones => {
                "the server sends whole commits, so allow partial clones there (uploadpack.allowFilter and \
                 uploadpack.allowAnySHA1InWant), or keep the stacks in a smaller branch or repository"
            }
        };
        write!(f, "{}; {fix}", self.cause)
    }
}

impl std::error::Error for TooLarge {}
