//! Build contexts: which of their files a build may see, and their hashes.
//!
//! Paths are relative to the context's root, which is the empty path. They are bytes, since names need not be UTF-8.

mod archive;
mod directory;
mod hash_cache;
mod scan;
#[cfg(test)]
mod tests;

pub use archive::StdinContext;
pub use directory::{CheckoutView, Directory};
pub use hash_cache::HashCache;
pub use scan::resolve;

use anyhow::{Context as _, Result, anyhow, ensure};
use rswarm_dockerfile::IgnoreRules;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io::{self, Read};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;

/// The maximum number of files in a build context, which matches the daemon's limit.
const ENTRIES_MAX: usize = 500_000;
const HASH_THREADS_MAX: usize = 8;

type Sha256 = [u8; 32];
type Entries = BTreeMap<Vec<u8>, Entry>;

/// A tree of files. Callers resolve symbolic links themselves.
pub trait Tree: Send + Sync {
    fn names(&self, directory: &[u8]) -> io::Result<Vec<Vec<u8>>>;
    /// `None` for missing files, sockets, FIFOs and devices.
    fn entry(&self, path: &[u8]) -> io::Result<Option<Entry>>;
    /// Opens a regular file. Fails if any component is a symbolic link.
    fn open(&self, path: &[u8]) -> io::Result<Box<dyn Read + '_>>;
}

#[derive(Clone, Debug)]
pub struct Entry {
    pub kind: Kind,
    pub mode: u32,
    pub modified_seconds: i64,
    pub stamp: Stamp,
    pub sha256: Option<Sha256>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    File,
    Directory,
    Symlink(Vec<u8>),
}

/// The metadata that changes whenever a file's contents do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stamp {
    pub size: u64,
    inode: u64,
    modified_ns: u64,
    changed_ns: u64,
}

/// A tree and its ignore rules.
#[derive(Clone)]
pub struct BuildContext {
    pub tree: Arc<dyn Tree>,
    pub ignore: IgnoreRules,
    pub hash_cache: Option<HashCache>,
}

/// The files that the daemon may request.
pub struct Listing {
    tree: Arc<dyn Tree>,
    pub entries: Entries,
}

impl BuildContext {
    pub fn new(tree: impl Tree + 'static) -> Self {
        Self { tree: Arc::new(tree), ignore: IgnoreRules::default(), hash_cache: None }
    }

    /// Lists and hashes the files that these source patterns can reach.
    pub fn list(&self, patterns: &[String]) -> Result<Listing> {
        self.list_at(patterns, SystemTime::now())
    }

    fn list_at(&self, patterns: &[String], now: SystemTime) -> Result<Listing> {
        let mut entries = scan::scan(&*self.tree, &self.ignore, patterns)?;
        if let Some(cache) = &self.hash_cache {
            cache.fill(&mut entries);
        }
        if hash_missing(&*self.tree, &mut entries)? > 0
            && let Some(cache) = &self.hash_cache
        {
            // Ignore errors: without the hash cache, the next build is merely slower.
            let _ = cache.save(&*self.tree, &entries, now);
        }
        Ok(Listing { tree: self.tree.clone(), entries })
    }
}

impl Listing {
    /// Opens a listed file, up to its listed size.
    pub fn open(&self, path: &[u8]) -> Result<io::Take<Box<dyn Read + '_>>> {
        let entry = self.entries.get(path).filter(|entry| entry.kind == Kind::File);
        let entry = entry.with_context(|| format!("`{}` is not a file of the build context", text(path)))?;
        Ok(self.tree.open(path).map_err(|error| read_error(path, &error))?.take(entry.stamp.size))
    }
}

pub fn read_error(path: &[u8], error: &io::Error) -> anyhow::Error {
    let fix = match error.kind() {
        io::ErrorKind::PermissionDenied => "; make it readable, or add it to .dockerignore",
        _ => "",
    };
    anyhow!(
        "cannot read `{}` in the build context: {error}{fix}",
        text(if path.is_empty() { b"." } else { path })
    )
}

/// Hashes the files that have no hash yet, in parallel. Returns their number.
fn hash_missing(tree: &dyn Tree, entries: &mut Entries) -> Result<usize> {
    let missing = entries.iter_mut().filter(|(_, entry)| entry.kind == Kind::File && entry.sha256.is_none());
    let missing: Vec<_> = missing.collect();
    let count = missing.len();
    let queue = Mutex::new(missing);
    let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).pop();
    let work = || {
        let mut buffer = vec![0; 128 << 10];
        while let Some((path, entry)) = next() {
            let hash = tree.open(path).and_then(|file| hash(file.take(entry.stamp.size), &mut buffer));
            entry.sha256 = Some(hash.map_err(|error| read_error(path, &error))?);
        }
        anyhow::Ok(())
    };
    let threads =
        std::thread::available_parallelism().map_or(1, usize::from).min(HASH_THREADS_MAX).min(count);
    std::thread::scope(|scope| {
        let workers: Vec<_> =
            (1..threads).flat_map(|_| std::thread::Builder::new().spawn_scoped(scope, work)).collect();
        work()?;
        workers
            .into_iter()
            .try_for_each(|thread| thread.join().map_err(|_| anyhow!("a hashing thread panicked"))?)
    })?;
    Ok(count)
}

fn hash(mut file: impl Read, buffer: &mut [u8]) -> io::Result<Sha256> {
    let mut hasher = ring::digest::Context::new(&ring::digest::SHA256);
    while let count @ 1.. = file.read(buffer)? {
        hasher.update(&buffer[..count]);
    }
    hasher.finish().as_ref().try_into().map_err(io::Error::other)
}

fn check_entry_limit(entries: usize) -> Result<()> {
    ensure!(
        entries <= ENTRIES_MAX,
        "the build context has more than {ENTRIES_MAX} files; exclude some in .dockerignore"
    );
    Ok(())
}

fn text(path: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(path)
}

fn components(path: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    path.split(|byte| *byte == b'/').filter(|name| !matches!(*name, b"" | b"."))
}

fn join(directory: &[u8], name: &[u8]) -> Vec<u8> {
    if directory.is_empty() { name.to_vec() } else { [directory, b"/", name].concat() }
}

/// Splits a path into its parent directory and its file name.
fn split(path: &[u8]) -> (&[u8], &[u8]) {
    path.iter().rposition(|byte| *byte == b'/').map_or((&[], path), |at| (&path[..at], &path[at + 1..]))
}
