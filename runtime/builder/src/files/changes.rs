//! The files that a step adds to a root file system, collected in memory before anything is written.
//!
//! **Invariant:** the parent of every entry is a directory among the entries, and a directory is never replaced. Writing
//! the entries to an empty directory therefore never passes through a symlink.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use rswarm_dockerfile::{Chmod, IgnoreRules};
use rustix::fs::FileType;

use super::{Entry, EntryBudget, Kind, Tree, content_key, resolve};
use crate::cache::Key;

/// The values of `--chown` and `--chmod`.
#[derive(Clone, Copy, Default)]
pub struct Attributes<'a> {
    pub owner: Option<(u32, u32)>,
    pub chmod: Option<&'a Chmod>,
}

#[derive(Default)]
pub struct Changes<'a> {
    lower: Option<&'a dyn Tree>,
    attributes: Attributes<'a>,
    /// The entries sorted by path, so parents come before their children. The keys are `OsString`s, which compare
    /// faster than paths.
    entries: BTreeMap<OsString, Entry>,
    budget: EntryBudget,
}

impl<'a> Changes<'a> {
    pub fn new(lower: &'a dyn Tree, attributes: Attributes<'a>) -> Self {
        Self { lower: Some(lower), attributes, ..Self::default() }
    }

    pub fn entries(&self) -> impl DoubleEndedIterator<Item = (&Path, &Entry)> {
        self.entries.iter().map(|(path, entry)| (Path::new(path), entry))
    }

    pub fn content_key(&self) -> Result<Key> {
        content_key(&mut self.entries())
    }

    /// The entry at a path, with the changes applied.
    pub fn get(&self, path: &Path) -> Result<Option<Entry>> {
        match (self.entries.get(path.as_os_str()), self.lower) {
            (Some(entry), _) => Ok(Some(entry.clone())),
            (None, Some(lower)) => lower.get(path),
            (None, None) => Ok(None),
        }
    }

    pub fn resolve(&self, path: &Path) -> Result<PathBuf> {
        resolve(&|path| self.get(path), path)
    }

    /// Adds a directory and its parents, and returns its resolved path. Those that exist keep their metadata.
    pub fn create_directories(&mut self, path: &Path) -> Result<PathBuf> {
        if self.entries.get(path.as_os_str()).is_some_and(Entry::is_directory) {
            return Ok(path.into());
        }
        let mut current = PathBuf::new();
        for name in &self.resolve(path)? {
            current.push(name);
            let owner = self.attributes.owner.unwrap_or_default();
            let entry = self.get(&current)?.unwrap_or(Entry { owner, ..Entry::new(Kind::Directory, 0o755) });
            ensure!(entry.is_directory(), "`/{}` exists and is not a directory", current.display());
            if !self.entries.contains_key(current.as_os_str()) {
                self.store(&current, Entry { modified: None, ..entry })?;
            }
        }
        Ok(current)
    }

    /// Adds an entry and its missing parents. A directory merges into an existing one, even through a symlink.
    pub fn add(&mut self, path: &Path, mut entry: Entry) -> Result<()> {
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
            ensure!(entry.is_directory(), "cannot replace the directory `/` with a file");
            return Ok(());
        };
        let path = self.create_directories(parent)?.join(name);
        match (self.get(&path)?.map(|existing| existing.kind), &entry.kind) {
            // Skip sockets, which images cannot contain, and the character device 0:0, which overlayfs would treat as a
            // whiteout.
            (_, Kind::Special(FileType::Socket, _) | Kind::Special(FileType::CharacterDevice, 0)) => {
                return Ok(());
            }
            (None, _) | (Some(Kind::Directory), Kind::Directory) => {}
            (Some(_), Kind::Directory) => return self.create_directories(&path).map(drop),
            (Some(Kind::Directory), _) => {
                bail!("cannot replace the directory `/{}` with a file or a link", path.display())
            }
            (Some(_), _) => {}
        }
        entry.owner = self.attributes.owner.unwrap_or(entry.owner);
        if let Some(chmod) = self.attributes.chmod {
            entry.mode = chmod.apply(entry.mode, entry.is_directory());
        }
        self.store(&path, entry)
    }

    /// Recursively copies the contents of the directory `from` into `to`. `excludes` are matched against paths with
    /// `from` replaced by `prefix`.
    pub fn add_children(
        &mut self,
        tree: &dyn Tree,
        from: &Path,
        to: &Path,
        excludes: &IgnoreRules,
        prefix: &Path,
    ) -> Result<()> {
        let mut pending = vec![(from.to_owned(), to.to_owned(), prefix.to_owned())];
        while let Some((from, to, prefix)) = pending.pop() {
            for name in tree.names(&from)? {
                let from = from.join(&name);
                let to = to.join(&name);
                let relative = prefix.join(&name);
                let Some(entry) = tree.get(&from)? else { continue };
                let is_directory = entry.is_directory();
                let text = relative.to_string_lossy();
                let is_included = !excludes.is_ignored(&text);
                if is_included {
                    self.add(&to, entry)?;
                }
                if is_directory && (is_included || excludes.may_include_below(&text)) {
                    pending.push((from, to, relative));
                }
            }
        }
        Ok(())
    }

    fn store(&mut self, path: &Path, entry: Entry) -> Result<()> {
        self.budget.add(path, &entry)?;
        self.entries.insert(path.into(), entry);
        Ok(())
    }
}
