//! Trees of files, and the changes that COPY makes to them.
//!
//! Paths are relative to the root of their tree. Only [`resolve`] follows symlinks, and never out of the tree. Paths
//! that are passed to the kernel contain no symlinks.

pub mod archive;
mod changes;
mod disk;
pub mod mount_points;
pub mod select;
#[cfg(test)]
mod tests;
pub mod users;
mod write;

use std::ffi::OsString;
use std::fs::File;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use anyhow::{Result, ensure};
use ring::digest::{Algorithm, Context, SHA256};
use rswarm_containers::image::Xattrs;
use rustix::fs::{FileType, Timespec};

use crate::cache::{Cache, Key};
pub use changes::{Attributes, Changes};
pub use disk::{DiskTree, descriptor_path};

/// The maximum number of files in a build context, and in one COPY or ADD.
pub const ENTRIES_MAX: usize = 500_000;
/// The memory limit for the paths, link targets and extended attributes of one build context, COPY or ADD.
const METADATA_BYTES_MAX: usize = 128 << 20;
/// The maximum length of a path. It must still fit into PATH_MAX when prefixed with the cache's directory.
pub const PATH_BYTES_MAX: usize = 3500;
/// The kernel's limit on symlinks in one path.
const LINKS_MAX: usize = 40;

pub type Sha256 = [u8; 32];

pub trait Tree {
    /// Returns the entry at `path`, without following symlinks in any component.
    fn get(&self, path: &Path) -> Result<Option<Entry>>;
    /// The names in a directory, sorted.
    fn names(&self, directory: &Path) -> Result<Vec<OsString>>;
}

#[derive(Clone, Debug)]
pub struct Entry {
    pub kind: Kind,
    pub mode: u32,
    pub owner: (u32, u32),
    /// The modification time, or `None` to use the time at which the entry is written.
    pub modified: Option<Timespec>,
    pub xattrs: Xattrs,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Kind {
    Directory,
    /// Files with the same `inode` are hard links.
    File {
        data: Data,
        size: u64,
        inode: Option<(u64, u64)>,
    },
    Symlink(PathBuf),
    /// A FIFO, a socket, or a device with its number.
    Special(FileType, u64),
}

/// Where a file's content is.
#[derive(Clone, Debug, PartialEq)]
pub enum Data {
    /// A build context file in the build cache, identified by its hash.
    Cached(Sha256),
    Disk(PathBuf),
    Inline(String),
}

/// Limits the number and metadata size of the file entries that are held in memory.
#[derive(Default)]
pub struct EntryBudget {
    count: usize,
    bytes: usize,
}

impl Entry {
    pub fn new(kind: Kind, mode: u32) -> Self {
        Self { kind, mode, owner: (0, 0), modified: None, xattrs: Xattrs::new() }
    }

    pub fn is_directory(&self) -> bool {
        self.kind == Kind::Directory
    }
}

impl Data {
    pub fn open(&self, cache: &Cache) -> Result<Box<dyn Read + '_>> {
        Ok(match self {
            Self::Cached(hash) => Box::new(File::open(cache.file_path(hash))?),
            Self::Disk(path) => Box::new(File::open(path)?),
            Self::Inline(text) => Box::new(text.as_bytes()),
        })
    }
}

impl EntryBudget {
    pub fn add(&mut self, path: &Path, entry: &Entry) -> Result<()> {
        let target = if let Kind::Symlink(target) = &entry.kind { target.as_os_str().len() } else { 0 };
        let xattrs: usize = entry.xattrs.iter().map(|(name, value)| name.len() + value.len() + 48).sum();
        self.count += 1;
        self.bytes += path.as_os_str().len() + target + xattrs;
        ensure!(path.as_os_str().len() <= PATH_BYTES_MAX, "a path is longer than {PATH_BYTES_MAX} bytes");
        ensure!(
            self.count <= ENTRIES_MAX && self.bytes <= METADATA_BYTES_MAX,
            "too many files (at most {ENTRIES_MAX}, with {} MiB of names): exclude some, for example in .dockerignore",
            METADATA_BYTES_MAX >> 20
        );
        Ok(())
    }
}

/// Follows the symlinks in a path as if the tree were the root directory. The result need not exist.
pub fn resolve(get: &dyn Fn(&Path) -> Result<Option<Entry>>, path: &Path) -> Result<PathBuf> {
    let reversed = |path: &Path| path.iter().rev().map(OsString::from).collect::<Vec<_>>();
    let mut resolved = PathBuf::new();
    let mut pending = reversed(path);
    let mut links = 0;
    while let Some(name) = pending.pop() {
        match name.as_bytes() {
            b"." => {}
            b"/" => resolved.clear(),
            b".." => _ = resolved.pop(),
            _ => {
                resolved.push(name);
                ensure!(
                    resolved.as_os_str().len() <= PATH_BYTES_MAX,
                    "a path is longer than {PATH_BYTES_MAX} bytes"
                );
                if let Some(Entry { kind: Kind::Symlink(target), .. }) = get(&resolved)? {
                    links += 1;
                    ensure!(links <= LINKS_MAX, "`{}`: too many levels of symbolic links", path.display());
                    resolved.pop();
                    pending.extend(reversed(&target));
                }
            }
        }
    }
    Ok(resolved)
}

/// Follows the symlinks in `path`, and returns the resolved path and its entry.
pub fn follow_symlinks(tree: &dyn Tree, path: &Path) -> Result<Option<(PathBuf, Entry)>> {
    let resolved = resolve(&|path| tree.get(path), path)?;
    Ok(tree.get(&resolved)?.map(|entry| (resolved, entry)))
}

/// Makes a path relative, and removes `.` and `..` without looking at any files.
pub fn normalize(path: &Path) -> PathBuf {
    let mut normal = PathBuf::new();
    for component in path.components() {
        match component {
            Component::Normal(name) => normal.push(name),
            Component::ParentDir => _ = normal.pop(),
            Component::RootDir | Component::CurDir | Component::Prefix(_) => {}
        }
    }
    normal
}

pub fn hash_file(path: &Path, algorithm: &'static Algorithm) -> Result<ring::digest::Digest> {
    let mut file = File::open(path)?;
    let mut hasher = Context::new(algorithm);
    let mut buffer = [0; 32 << 10];
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(hasher.finish()),
            length => hasher.update(&buffer[..length]),
        }
    }
}

/// Hashes everything about some entries except their timestamps.
pub fn content_key(entries: &mut dyn Iterator<Item = (&Path, &Entry)>) -> Result<Key> {
    let mut hasher = Context::new(&SHA256);
    let mut add = |bytes: &[u8]| {
        hasher.update(&(bytes.len() as u64).to_le_bytes());
        hasher.update(bytes);
    };
    let mut first_links = std::collections::HashMap::new();
    for (path, entry) in entries {
        add(path.as_os_str().as_bytes());
        add([entry.mode, entry.owner.0, entry.owner.1, entry.xattrs.len() as u32]
            .map(u32::to_le_bytes)
            .as_flattened());
        entry.xattrs.iter().flat_map(|(name, value)| [name.as_bytes(), value]).for_each(&mut add);
        let mut add_kind =
            |kind: &str, content: &[u8]| [kind.as_bytes(), content].into_iter().for_each(&mut add);
        match &entry.kind {
            Kind::Directory => add_kind("directory", b""),
            Kind::Symlink(target) => add_kind("symlink", target.as_os_str().as_bytes()),
            Kind::Special(kind, device) => add_kind(&kind.as_raw_mode().to_string(), &device.to_le_bytes()),
            Kind::File { data, inode, .. } => {
                let first = inode.map(|inode| *first_links.entry(inode).or_insert(path));
                match (first.filter(|first| *first != path), data) {
                    (Some(first), _) => add_kind("link", first.as_os_str().as_bytes()),
                    (None, Data::Cached(hash)) => add_kind("file", hash),
                    (None, Data::Disk(path)) => add_kind("file", hash_file(path, &SHA256)?.as_ref()),
                    (None, Data::Inline(text)) => add_kind("text", text.as_bytes()),
                }
            }
        }
    }
    Ok(hasher.into())
}
