//! The list of files that passes between processes. A directory precedes its entries, and all of them are listed, if only
//! as placeholders.

use crate::wire;
use anyhow::{Context as _, Result};

/// One entry of the list.
pub(crate) struct ListedFile<'a> {
    pub kind: FileKind,
    pub path: &'a [u8],
    /// `None` for a placeholder. Empty for a directory whose entries are listed.
    pub contents: Option<&'a [u8]>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileKind {
    Directory,
    Submodule,
    Regular,
    Executable,
    Link,
}

impl<'a> ListedFile<'a> {
    /// Appends the entry to a list.
    pub fn put(&self, list: &mut Vec<u8>) {
        let header = [self.kind as u8, u8::from(self.contents.is_some())];
        wire::put(list, &[&header, self.path, self.contents.unwrap_or_default()]);
    }

    /// Removes the first entry from a list. Returns `None` at its end.
    pub fn take(list: &mut &'a [u8]) -> Result<Option<Self>> {
        if list.is_empty() {
            return Ok(None);
        }
        Self::parse(list).map(Some).context("the list of files is malformed")
    }

    fn parse(list: &mut &'a [u8]) -> Option<Self> {
        let [header, path, contents] = wire::take(list)?;
        let &[code, has_contents] = header else { return None };
        let kind = FileKind::ALL.into_iter().find(|kind| *kind as u8 == code)?;
        Some(Self { kind, path, contents: (has_contents != 0).then_some(contents) })
    }
}

impl FileKind {
    const ALL: [Self; 5] = [Self::Directory, Self::Submodule, Self::Regular, Self::Executable, Self::Link];

    /// Whether the contents are a blob.
    pub fn has_blob(self) -> bool {
        matches!(self, Self::Regular | Self::Executable | Self::Link)
    }
}
