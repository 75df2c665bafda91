//! The manifest of a directory tree that is uploaded to the cluster. It lists the files without timestamps, so that a
//! fresh checkout has the same digest.

use ring::digest::{Context, SHA256};
use rswarm_control::model::Upload;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::ops::Bound;

/// The maximum size of an upload, in bytes.
pub const BYTES_MAX: u64 = 1 << 30;
/// The maximum number of files, directories and links in an upload.
pub const FILES_MAX: usize = 100_000;
/// The largest encoded manifest, in bytes.
pub const MANIFEST_BYTES_MAX: usize = 48 << 20;
const PLACEHOLDERS: [&str; 3] = [".gitignore", ".gitkeep", ".keep"];
/// The directories in which tools keep what they can derive from other files.
const CACHES: [&str; 9] = [
    "__pycache__",
    ".mypy_cache",
    ".next/cache",
    ".parcel-cache",
    ".pytest_cache",
    ".ruff_cache",
    ".sass-cache",
    "node_modules/.cache",
    "tmp/cache",
];

/// A tree of files, by their paths. The path of the root is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the names and types say it")]
pub struct Manifest {
    pub entries: BTreeMap<String, Entry>,
    /// Paths that are kept even if a later upload lacks them: the topmost git-ignored paths, and mount points.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub untracked: BTreeSet<String>,
    /// Identifies the checkout (project directory) from which this tree was first uploaded.
    #[serde(default)]
    pub checkout: String,
}

/// A file, a directory or a symbolic link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the names and types say it")]
pub struct Entry {
    pub content: Content,
    /// The permission bits.
    pub mode: u32,
    /// The owner's user ID and group ID.
    pub owner: (u32, u32),
}

/// An entry's type and data, as opposed to its metadata. Only content can conflict in a merge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs, reason = "the names and types say it")]
pub enum Content {
    Directory,
    File { digest: String, size: u64 },
    Link { target: String },
}

impl Entry {
    /// Whether the entry is a directory.
    pub fn is_directory(&self) -> bool {
        self.content == Content::Directory
    }
}

impl Manifest {
    /// Encodes the manifest. The digest of these bytes identifies the upload.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a manifest's map keys are strings")
    }

    /// Decodes an untrusted manifest. No path in the result escapes the tree or passes through a symlink.
    pub fn decode(bytes: &[u8]) -> io::Result<Self> {
        let invalid =
            |reason: &str| io::Error::new(io::ErrorKind::InvalidData, format!("invalid manifest: {reason}"));
        if bytes.len() > MANIFEST_BYTES_MAX {
            return Err(invalid("the manifest is too large"));
        }
        let manifest: Self = serde_json::from_slice(bytes).map_err(|error| invalid(&error.to_string()))?;
        for (path, entry) in &manifest.entries {
            let is_inside = match path.as_str() {
                "" => entry.is_directory(),
                path => {
                    path.split('/').all(|name| !matches!(name, "" | "." | ".."))
                        && manifest.has_directory(split(path).0)
                }
            };
            let has_digest =
                !matches!(&entry.content, Content::File { digest, .. } if !Upload::is_digest(digest));
            if !is_inside
                || !has_digest
                || entry.mode > 0o7777
                || entry.owner.0.max(entry.owner.1) == u32::MAX
            {
                return Err(invalid(&format!("entry `{}`", path.escape_debug())));
            }
        }
        Ok(manifest)
    }

    /// The sizes of the files' contents, by digest.
    pub fn blobs(&self) -> BTreeMap<&str, u64> {
        let blobs = self.entries.values().filter_map(|entry| match &entry.content {
            Content::File { digest, size } => Some((digest.as_str(), *size)),
            Content::Directory | Content::Link { .. } => None,
        });
        blobs.collect()
    }

    /// The total size of all files and links, excluding placeholders such as `.gitkeep`. A tree of size 0 is considered
    /// empty.
    pub fn bytes(&self) -> u64 {
        self.subtree_bytes("")
    }

    fn subtree_bytes(&self, root: &str) -> u64 {
        let sizes = self.subtree(root).map(|(path, entry)| match &entry.content {
            Content::File { size, .. } if !is_placeholder(path) => *size,
            Content::Link { target } => target.len() as u64,
            Content::File { .. } | Content::Directory => 0,
        });
        sizes.fold(0, u64::saturating_add)
    }

    /// The entry at a path and all entries below it.
    pub fn subtree<'a>(&'a self, root: &str) -> impl Iterator<Item = (&'a String, &'a Entry)> + use<'a> {
        let prefix = if root.is_empty() { String::new() } else { format!("{root}/") };
        let descendants = self.entries.range((Bound::Excluded(prefix.clone()), Bound::Unbounded));
        self.entries
            .get_key_value(root)
            .into_iter()
            .chain(descendants.take_while(move |(path, _)| path.starts_with(&prefix)))
    }

    /// Removes placeholders such as `.gitkeep` from an otherwise empty tree, because databases only initialize an empty
    /// directory.
    pub fn drop_placeholders(&mut self) {
        if self.bytes() == 0 {
            self.entries.retain(|path, entry| entry.is_directory() || !is_placeholder(path));
        }
    }

    /// Merges this manifest over `base`, the tree that a volume already has. A missing or empty entry does not delete
    /// or truncate an existing file if it is the root, an untracked path, or in a directory with a placeholder.
    pub fn merge_over(&self, base: &Self) -> Self {
        let mut merged = self.clone();
        let placeholders = self.entries.keys().filter(|path| is_placeholder(path)).map(|path| split(path).0);
        let roots: BTreeSet<&str> =
            base.untracked.iter().map(String::as_str).chain(placeholders).chain([""]).collect();
        for root in roots.into_iter().filter(|root| self.subtree_bytes(root) == 0) {
            let ancestors =
                root.match_indices('/').filter_map(|(end, _)| base.entries.get_key_value(&root[..end]));
            for (path, entry) in ancestors.chain(base.subtree(root)) {
                let is_emptied = |new: &Entry| {
                    !entry.is_directory()
                        && !is_placeholder(path)
                        && new.content != entry.content
                        && matches!(new.content, Content::File { size: 0, .. })
                };
                if merged.entries.get(path).is_none_or(is_emptied) && merged.has_directory(split(path).0) {
                    merged.entries.insert(path.clone(), entry.clone());
                }
            }
            merged.untracked.extend(base.untracked.get(root).cloned());
        }
        merged
    }

    /// Copies owners and modes, which git does not track, from `previous`, an upload from another checkout. Applies only
    /// to entries with `default_owner` or a default mode. A new entry gets the owner of its directory.
    pub fn inherit_metadata(&mut self, previous: &Self, default_owner: (u32, u32)) {
        self.checkout.clone_from(&previous.checkout);
        for (path, entry) in &mut self.entries {
            let ancestors = path.rmatch_indices('/').map(|(end, _)| &path[..end]).chain([""]);
            let nearest =
                [path.as_str()].into_iter().chain(ancestors).find_map(|path| previous.entries.get(path));
            if let Some(nearest) = nearest.filter(|_| entry.owner == default_owner) {
                entry.owner = nearest.owner;
            }
            let is_alike = |previous_entry: &&Entry| {
                previous_entry.is_directory() == entry.is_directory()
                    && (previous_entry.mode ^ entry.mode) & 0o100 == 0
            };
            let previous_entry = previous.entries.get(path).filter(is_alike);
            if let Some(previous_entry) =
                previous_entry.filter(|_| [0o644, 0o664, 0o755, 0o775].contains(&entry.mode))
            {
                entry.mode = previous_entry.mode;
            }
        }
    }

    /// Whether the trees differ at most in [volatile](is_volatile) paths.
    pub fn is_equivalent_to(&self, other: &Self) -> bool {
        let [entries, other_entries] =
            [self, other].map(|tree| tree.entries.iter().filter(|(path, _)| !is_volatile(path)));
        let [untracked, other_untracked] =
            [self, other].map(|tree| tree.untracked.iter().filter(|path| !is_volatile(path)));
        entries.eq(other_entries) && untracked.eq(other_untracked)
    }

    fn has_directory(&self, path: &str) -> bool {
        self.entries.get(path).is_some_and(Entry::is_directory)
    }
}

/// Whether a file, such as `.gitkeep`, exists only to keep its directory in git.
pub fn is_placeholder(path: &str) -> bool {
    PLACEHOLDERS.contains(&split(path).1)
}

/// Whether a path is a cache or inside `.git`, which change as a side effect of running tools. `.git` itself is not
/// volatile, so that excluding it from an upload is a change.
pub fn is_volatile(path: &str) -> bool {
    let mut suffixes = path.match_indices('/').map(|(slash, _)| &path[slash + 1..]).chain([path]);
    suffixes.any(|suffix| {
        let mut remainders = CACHES.iter().filter_map(|cache| suffix.strip_prefix(cache));
        suffix.starts_with(".git/") || remainders.any(|rest| rest.is_empty() || rest.starts_with('/'))
    })
}

/// Splits a path into its parent directory and its file name.
pub fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

/// The SHA-256 of some bytes, in hexadecimal.
pub fn digest(bytes: &[u8]) -> String {
    hex(ring::digest::digest(&SHA256, bytes))
}

/// Computes the size and digest of a file.
pub fn hash(mut file: impl Read) -> io::Result<Content> {
    let mut context = Context::new(&SHA256);
    let mut size = 0;
    let mut buffer = [0; 32 << 10];
    loop {
        match file.read(&mut buffer) {
            Ok(0) => return Ok(Content::File { digest: hex(context.finish()), size }),
            Ok(length) => {
                context.update(&buffer[..length]);
                size += length as u64;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

/// A digest in hexadecimal.
pub fn hex(digest: ring::digest::Digest) -> String {
    let digits = digest.as_ref().iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect()
}
