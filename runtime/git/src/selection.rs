//! Which parts of a commit to fetch.

use crate::files::ListedFile;
use crate::limits::{ENTRIES_MAX, PATH_BYTES_MAX, TooLarge};
use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

const READ_AHEAD_ENTRIES_MIN: usize = 16;
const READ_AHEAD_GROWTH: usize = 4;
const SHOWN_PATHS_MAX: usize = 3;

/// The parts of a commit that a fetch must deliver. Only they count toward the limits on files.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// A directory that is needed with all that is below it; empty for the whole commit.
    pub path: String,
    /// Further files, and directories of which only the names of the entries are needed.
    pub needed: Paths,
    /// How much to download along with a needed file.
    pub read_ahead: ReadAhead,
}

/// Paths from the top of a commit, without links on the way.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Paths(BTreeSet<Vec<u8>>);

/// The size of the largest directory whose small files are downloaded along with a needed file in it. It grows with
/// each download, so that a reader that asks for one file after another needs few of them.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ReadAhead {
    entries: usize,
    can_grow: bool,
}

impl Selection {
    pub(crate) fn components(&self) -> impl Iterator<Item = &str> {
        self.path.split('/').filter(|name| !matches!(*name, "" | "."))
    }
}

impl Paths {
    /// Whether there are no paths.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Serializes the paths, each followed by a zero byte.
    pub fn encode(&self) -> Vec<u8> {
        self.iter().flat_map(|path| path.iter().copied().chain([0])).collect()
    }

    /// Reads the output of [`Self::encode`], which need not be trusted.
    pub fn decode(encoded: &[u8]) -> Result<Self> {
        let mut paths = Self::default();
        for path in encoded.split(|byte| *byte == 0).filter(|path| !path.is_empty()) {
            paths.insert(path)?;
        }
        Ok(paths)
    }

    /// Adds paths. Fails if there are more than a selection can have.
    pub fn add(&mut self, other: &Self) -> Result<()> {
        other.iter().try_for_each(|path| self.insert(path))
    }

    /// Whether a list of files has all of the paths, and none as a placeholder.
    pub fn are_fetched(&self, mut files: &[u8]) -> bool {
        let mut missing: BTreeSet<&[u8]> = self.iter().collect();
        while let Ok(Some(file)) = ListedFile::take(&mut files) {
            if file.contents.is_some() {
                missing.remove(file.path);
            }
        }
        missing.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.0.iter().map(Vec::as_slice)
    }

    fn insert(&mut self, path: &[u8]) -> Result<()> {
        ensure!(path.len() <= PATH_BYTES_MAX, "a path is longer than {PATH_BYTES_MAX} bytes");
        self.0.insert(path.to_vec());
        ensure!(self.0.len() <= ENTRIES_MAX, TooLarge::selection(ENTRIES_MAX, "files and directories"));
        Ok(())
    }
}

impl<'a> FromIterator<&'a [u8]> for Paths {
    fn from_iter<T: IntoIterator<Item = &'a [u8]>>(paths: T) -> Self {
        Self(paths.into_iter().map(Vec::from).collect())
    }
}

impl std::fmt::Display for Paths {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for (index, path) in self.iter().take(SHOWN_PATHS_MAX).enumerate() {
            let separator = if index == 0 { "" } else { ", " };
            write!(f, "{separator}`{}`", String::from_utf8_lossy(path))?;
        }
        match self.0.len().saturating_sub(SHOWN_PATHS_MAX) {
            0 => Ok(()),
            hidden => write!(f, " and {hidden} more"),
        }
    }
}

impl ReadAhead {
    pub(crate) fn entries(self) -> usize {
        self.entries.min(ENTRIES_MAX)
    }

    pub(crate) fn grow(&mut self) {
        if self.can_grow {
            self.entries = self.entries() * READ_AHEAD_GROWTH;
        }
    }

    /// Returns to the previous size for good, after a download that was too large or was refused.
    pub(crate) fn shrink(&mut self) {
        self.entries = self.entries() / READ_AHEAD_GROWTH;
        self.can_grow = false;
    }
}

impl Default for ReadAhead {
    fn default() -> Self {
        Self { entries: READ_AHEAD_ENTRIES_MIN, can_grow: true }
    }
}
