//! Decides what a checkout contains: the selection, then whatever lies near it and has been downloaded, and placeholders
//! for the rest. A tree can contain the same object many times, so the limits of a pack bound nothing here.

use crate::files::{FileKind, ListedFile};
use crate::limits::{
    DIRECTORIES_MAX, ENTRIES_MAX, FILES_BYTES_MAX, FILES_MAX, Fix, NAMES_BYTES_MAX, NAMES_MAX,
    PATH_BYTES_MAX, TooLarge,
};
use crate::objects::{Extent, Objects};
use crate::selection::Selection;
use anyhow::{Context as _, Result, ensure};
use gix_hash::ObjectId;
use gix_object::Kind;
use std::collections::{BTreeMap, BTreeSet};

/// The size of the largest directory that is listed in full because a needed path is in it. Each placeholder costs time
/// in every process that checks it out.
const NEARBY_ENTRIES_MAX: usize = 2_000;

/// A path from the top of the commit; empty for the top itself.
type RepositoryPath = Vec<u8>;

pub(crate) struct Listing {
    entries: BTreeMap<RepositoryPath, Entry>,
    name_bytes: usize,
    /// Where the selection's path leads.
    start: RepositoryPath,
    required_files: BTreeSet<RepositoryPath>,
    required_directories: BTreeSet<RepositoryPath>,
}

struct Entry {
    kind: FileKind,
    id: ObjectId,
    /// As in [`ListedFile`].
    contents: Option<Vec<u8>>,
}

impl Listing {
    /// Finds the selected files. This needs only trees.
    pub fn new(objects: &Objects, tree: ObjectId, selection: &Selection) -> Result<Self> {
        let top = Entry { kind: FileKind::Directory, id: tree, contents: None };
        let mut listing = Self {
            entries: BTreeMap::from([(RepositoryPath::new(), top)]),
            name_bytes: 0,
            start: RepositoryPath::new(),
            required_files: BTreeSet::new(),
            required_directories: BTreeSet::new(),
        };
        listing.open(objects, b"")?;

        if let Some(start) = listing.resolve(objects, selection)? {
            listing.start = start.clone();
            let mut pending = vec![start];
            while let Some(path) = pending.pop() {
                listing.require(objects, &path)?;
                pending.extend(listing.children(&path));
            }
        }
        for path in selection.needed.iter() {
            for ancestor in ancestors(path) {
                listing.open(objects, ancestor)?;
            }
            listing.require(objects, path)?;
        }
        Ok(listing)
    }

    /// The blobs of the selection that have not been downloaded.
    pub fn missing_blobs(&self, objects: &Objects) -> BTreeSet<ObjectId> {
        self.required_files.iter().filter_map(|path| self.missing_blob(objects, path)).collect()
    }

    /// The trees whose small files are worth downloading along with the needed files.
    pub fn trees_to_read_ahead(
        &self,
        objects: &Objects,
        selection: &Selection,
    ) -> Result<BTreeSet<ObjectId>> {
        let missing = selection.needed.iter().filter(|path| self.missing_blob(objects, path).is_some());
        let directories = self.surroundings(objects, missing, selection.read_ahead.entries())?;
        Ok(directories.into_values().collect())
    }

    /// Reads the files, and serializes the list. Also returns whether it has placeholders.
    pub fn finish(mut self, objects: &Objects, selection: &Selection) -> Result<(Vec<u8>, bool)> {
        let bytes = self.read_required(objects)?;
        let nearby = self.open_nearby(objects, selection)?;
        self.read_optional(objects, nearby, FILES_BYTES_MAX as u64 - bytes);

        let mut list = Vec::new();
        for (path, entry) in self.entries.iter().filter(|(path, _)| !path.is_empty()) {
            ListedFile { kind: entry.kind, path, contents: entry.contents.as_deref() }.put(&mut list);
        }
        let has_placeholders = self.entries.values().any(|entry| entry.contents.is_none());
        Ok((list, has_placeholders))
    }

    /// Follows the selection's path through directories. If it leads anywhere else, such as through a link, the reader
    /// of the checkout finds out what is there.
    fn resolve(&mut self, objects: &Objects, selection: &Selection) -> Result<Option<RepositoryPath>> {
        let mut path = RepositoryPath::new();
        for name in selection.components() {
            path = join(&path, name.as_bytes());
            if self.entries.get(&path).is_none_or(|entry| entry.kind != FileKind::Directory) {
                return Ok(None);
            }
            self.open(objects, &path)?;
        }
        Ok(Some(path))
    }

    fn require(&mut self, objects: &Objects, path: &[u8]) -> Result<()> {
        if self.entry(path)?.kind != FileKind::Directory {
            self.required_files.insert(path.to_vec());
        } else if !path.is_empty() {
            self.required_directories.insert(path.to_vec());
        }
        ensure!(self.required_files.len() <= FILES_MAX, TooLarge::selection(FILES_MAX, "files"));
        ensure!(
            self.required_directories.len() <= DIRECTORIES_MAX,
            TooLarge::selection(DIRECTORIES_MAX, "directories")
        );
        self.open(objects, path)
    }

    /// Replaces the placeholder of a directory with placeholders for its entries. Does nothing for other paths.
    fn open(&mut self, objects: &Objects, directory: &[u8]) -> Result<()> {
        const SUBJECT: &str = "the listing of the directories that the sync passes through";
        let entry = self.entry(directory)?;
        if entry.kind != FileKind::Directory || entry.contents.is_some() {
            return Ok(());
        }
        let id = entry.id;
        let children = objects.read_tree(id, NAMES_MAX.saturating_sub(self.entries.len()))?;
        let children =
            children.ok_or_else(|| TooLarge::count(SUBJECT, NAMES_MAX, "names", Fix::ShrinkRepository))?;

        for child in children {
            let path = join(directory, &child.name);
            ensure!(path.len() <= PATH_BYTES_MAX, "a path is longer than {PATH_BYTES_MAX} bytes");
            let is_valid = is_file_name(&child.name) && !self.entries.contains_key(&path);
            ensure!(is_valid, "invalid path `{}`", path.escape_ascii());
            self.name_bytes += path.len();
            ensure!(
                self.name_bytes <= NAMES_BYTES_MAX,
                TooLarge::bytes(SUBJECT, NAMES_BYTES_MAX, Fix::ShrinkRepository)
            );
            let contents = (child.kind == FileKind::Submodule).then(Vec::new);
            self.entries.insert(path, Entry { kind: child.kind, id: child.id, contents });
        }
        let opened = Entry { kind: FileKind::Directory, id, contents: Some(Vec::new()) };
        self.entries.insert(directory.to_vec(), opened);
        Ok(())
    }

    /// Returns the total size of the files.
    fn read_required(&mut self, objects: &Objects) -> Result<u64> {
        let sizes = self.sizes(objects, &self.required_files);
        let bytes = sizes.iter().map(|(size, _)| size).sum();
        if let Some((_, largest)) = sizes.last().filter(|_| bytes > FILES_BYTES_MAX as u64) {
            let subject = format!(
                "what the sync reads of the commit, where `{}` is the largest file,",
                String::from_utf8_lossy(largest)
            );
            return Err(TooLarge::bytes(&subject, FILES_BYTES_MAX, Fix::ShrinkSelection).into());
        }

        for path in &self.required_files {
            if let Some(entry) = self.entries.get_mut(path) {
                entry.read(objects).with_context(|| format!("cannot read `{}`", path.escape_ascii()))?;
            }
        }
        Ok(bytes)
    }

    /// Opens the directories in which the reader will probably look next, and returns their files. That is the whole
    /// commit, if it is small.
    fn open_nearby(&mut self, objects: &Objects, selection: &Selection) -> Result<Vec<RepositoryPath>> {
        let start = (objects.extent == Extent::Whole).then_some(&self.start[..]);
        let centers: Vec<&[u8]> = selection.needed.iter().chain(start).collect();
        if centers.is_empty() {
            return Ok(Vec::new());
        }
        let mut directories = self.surroundings(objects, [&b""[..]], ENTRIES_MAX)?;
        if directories.is_empty() {
            let entries_max = NEARBY_ENTRIES_MAX.max(selection.read_ahead.entries());
            directories = self.surroundings(objects, centers, entries_max)?;
        }

        let mut pending: Vec<RepositoryPath> = directories.into_keys().collect();
        let mut files = Vec::new();
        while let Some(path) = pending.pop() {
            self.open(objects, &path)?;
            pending.extend(self.children(&path));
            if self.entry(&path)?.contents.is_none() {
                files.push(path);
            }
        }
        Ok(files)
    }

    /// Adds downloaded files while the limits allow it, the smallest first.
    fn read_optional(&mut self, objects: &Objects, paths: Vec<RepositoryPath>, mut free_bytes: u64) {
        let free_files = FILES_MAX - self.required_files.len();
        for (size, path) in self.sizes(objects, &paths).into_iter().take(free_files) {
            let Some(rest) = free_bytes.checked_sub(size) else { break };
            free_bytes = rest;
            if let Some(entry) = self.entries.get_mut(&path) {
                // A file that cannot be read stays a placeholder, so the error comes up if it is ever needed.
                let _ = entry.read(objects);
            }
        }
    }

    /// For each path, the outermost directory around it that has at most `entries_max` entries below it.
    fn surroundings<'a>(
        &self,
        objects: &Objects,
        paths: impl IntoIterator<Item = &'a [u8]>,
        entries_max: usize,
    ) -> Result<BTreeMap<RepositoryPath, ObjectId>> {
        let mut found = BTreeMap::new();
        let mut too_large = BTreeSet::new();
        let mut room = ENTRIES_MAX;
        for path in paths {
            for directory in ancestors(path).chain([path]) {
                let entry = self.entry(directory)?;
                if entry.kind != FileKind::Directory || found.contains_key(directory) {
                    break;
                }
                if too_large.contains(directory) {
                    continue;
                }
                if let Some(count) = count_entries(objects, entry.id, entries_max.min(room))? {
                    room -= count;
                    found.insert(directory.to_vec(), entry.id);
                    break;
                }
                too_large.insert(directory);
            }
        }
        Ok(found)
    }

    /// The downloaded files among `paths`, sorted by size.
    fn sizes<'a>(
        &self,
        objects: &Objects,
        paths: impl IntoIterator<Item = &'a RepositoryPath>,
    ) -> Vec<(u64, RepositoryPath)> {
        let size = |path: &RepositoryPath| {
            let entry = self.entries.get(path).filter(|entry| entry.kind.has_blob())?;
            Some((objects.size(entry.id)?, path.clone()))
        };
        let mut sizes: Vec<_> = paths.into_iter().filter_map(size).collect();
        sizes.sort();
        sizes
    }

    fn missing_blob(&self, objects: &Objects, path: &[u8]) -> Option<ObjectId> {
        let entry = self.entries.get(path)?;
        (entry.kind.has_blob() && objects.size(entry.id).is_none()).then_some(entry.id)
    }

    fn entry(&self, path: &[u8]) -> Result<&Entry> {
        self.entries.get(path).with_context(|| format!("the commit has no `{}`", path.escape_ascii()))
    }

    /// The known entries of a directory.
    fn children(&self, directory: &[u8]) -> Vec<RepositoryPath> {
        let prefix = join(directory, b"");
        let following = self.entries.range(prefix.clone()..).map(|(path, _)| path);
        let below = following.take_while(|path| path.starts_with(&prefix));
        below
            .filter(|path| path.len() > prefix.len() && !path[prefix.len()..].contains(&b'/'))
            .cloned()
            .collect()
    }
}

impl Entry {
    fn read(&mut self, objects: &Objects) -> Result<()> {
        if self.contents.is_some() {
            return Ok(());
        }
        let data = objects.read(self.id, Kind::Blob)?;
        let is_target = || (1..=PATH_BYTES_MAX).contains(&data.len()) && !data.contains(&0);
        ensure!(self.kind != FileKind::Link || is_target(), "invalid symbolic link");
        self.contents = Some(data);
        Ok(())
    }
}

/// Counts everything below a tree. Returns `None` if that is more than `max`.
fn count_entries(objects: &Objects, tree: ObjectId, max: usize) -> Result<Option<usize>> {
    let mut count = 0;
    let mut pending = vec![tree];
    while let Some(tree) = pending.pop() {
        let Some(entries) = objects.read_tree(tree, max - count)? else { return Ok(None) };
        count += entries.len();
        let directories = entries.iter().filter(|entry| entry.kind == FileKind::Directory);
        pending.extend(directories.map(|entry| entry.id));
    }
    Ok(Some(count))
}

/// The directories above a path, from the top.
fn ancestors(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    let ends = (0..path.len()).filter(|end| *end == 0 || path[*end] == b'/');
    ends.map(|end| &path[..end])
}

fn join(directory: &[u8], name: &[u8]) -> RepositoryPath {
    if directory.is_empty() { name.to_vec() } else { [directory, b"/", name].concat() }
}

fn is_file_name(name: &[u8]) -> bool {
    let is_reserved = matches!(name, b"" | b"." | b"..") || name.eq_ignore_ascii_case(b".git");
    !is_reserved && name.len() <= 255 && !name.contains(&b'/')
}
