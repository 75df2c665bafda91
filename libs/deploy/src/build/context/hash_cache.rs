//! Caches file hashes between builds, in one file per build context.
//!
//! The file holds the SHA-256 of its records, followed by the records. A record consists of the size, inode, mtime,
//! ctime and path length as little-endian 64-bit numbers, then the hash and the path.

use super::{Entries, Sha256, Stamp, Tree};
use ring::digest::{SHA256, digest};
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const BYTES_MAX: u64 = 128 << 20;
const CONTEXTS_MAX: usize = 100;
const UNUSED_AGE_MAX: Duration = Duration::from_hours(30 * 24);

#[derive(Clone)]
pub struct HashCache {
    directory: PathBuf,
    file: PathBuf,
}

impl HashCache {
    /// The cache for a context, in the user's cache directory.
    pub fn for_user(context: &Path) -> Option<Self> {
        let variable = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
        let default = if cfg!(target_os = "macos") { "Library/Caches" } else { ".cache" };
        let base = variable("XDG_CACHE_HOME").or_else(|| Some(variable("HOME")?.join(default)))?;
        // Under `sudo -E`, root must neither trust nor take over another user's cache.
        let owner = base.ancestors().find_map(|path| path.metadata().ok())?.uid();
        [0, rustix::process::geteuid().as_raw()]
            .contains(&owner)
            .then(|| Self::new(base.join("rswarm/build-hashes"), context))
    }

    pub(super) fn new(directory: PathBuf, context: &Path) -> Self {
        let name = rswarm_system::manifest::digest(context.as_os_str().as_bytes());
        Self { file: directory.join(format!("{name:.32}.v1")), directory }
    }

    /// Sets the hashes of unchanged files.
    pub(super) fn fill(&self, entries: &mut Entries) {
        for (path, stamp, hash) in decode(&self.read().unwrap_or_default()) {
            if let Some(entry) = entries.get_mut(path).filter(|entry| entry.stamp == stamp) {
                entry.sha256 = Some(hash);
            }
        }
    }

    /// Saves the hashes of the scanned files. Cached hashes of other files in the context are kept if those files are
    /// unchanged.
    pub(super) fn save(&self, tree: &dyn Tree, entries: &Entries, scan_start: SystemTime) -> io::Result<()> {
        // Serialize saves, because the services of a Compose project build concurrently and often share a context.
        static SAVING: Mutex<()> = Mutex::new(());
        let _guard = SAVING.lock();
        let mut records = Vec::new();
        for (path, stamp, hash) in decode(&self.read().unwrap_or_default()) {
            if !entries.contains_key(path)
                && matches!(tree.entry(path), Ok(Some(entry)) if entry.stamp == stamp)
            {
                encode(&mut records, path, stamp, &hash);
            }
        }
        for (path, entry) in entries.iter().filter(|(_, entry)| !is_racy(entry.stamp, scan_start)) {
            if let Some(hash) = &entry.sha256 {
                encode(&mut records, path, entry.stamp, hash);
            }
        }
        DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
        let mut file = tempfile::NamedTempFile::new_in(&self.directory)?;
        file.write_all(digest(&SHA256, &records).as_ref())?;
        file.write_all(&records)?;
        file.persist(&self.file)?;
        self.prune()
    }

    /// Reads the file, and marks it as used.
    fn read(&self) -> io::Result<Vec<u8>> {
        let file = File::open(&self.file)?;
        let mut bytes = Vec::new();
        let _ = file.set_modified(SystemTime::now());
        file.take(BYTES_MAX).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn prune(&self) -> io::Result<()> {
        let age = |file: &fs::DirEntry| file.metadata().ok()?.modified().ok()?.elapsed().ok();
        let mut files: Vec<_> =
            fs::read_dir(&self.directory)?.flatten().map(|file| (age(&file), file.path())).collect();
        files.sort();
        let mut old = files
            .iter()
            .enumerate()
            .filter(|(rank, (age, _))| *rank >= CONTEXTS_MAX || *age > Some(UNUSED_AGE_MAX));
        old.try_for_each(|(_, (_, path))| fs::remove_file(path))
    }
}

/// Whether the file could change again within the same tick of the file system's clock, leaving its timestamps
/// unchanged. Git calls such a file "racily clean".
fn is_racy(stamp: Stamp, scan_start: SystemTime) -> bool {
    let is_coarse = stamp.changed_ns.is_multiple_of(10_000_000);
    let margin = Duration::from_millis(if is_coarse { 2100 } else { 100 });
    UNIX_EPOCH + Duration::from_nanos(stamp.changed_ns.max(stamp.modified_ns)) + margin >= scan_start
}

fn encode(records: &mut Vec<u8>, path: &[u8], stamp: Stamp, hash: &Sha256) {
    for number in [stamp.size, stamp.inode, stamp.modified_ns, stamp.changed_ns, path.len() as u64] {
        records.extend_from_slice(&number.to_le_bytes());
    }
    records.extend_from_slice(hash);
    records.extend_from_slice(path);
}

/// Decodes the records of a hash cache file. Yields nothing if the checksum does not match.
fn decode(file: &[u8]) -> impl Iterator<Item = (&[u8], Stamp, Sha256)> {
    let verified =
        file.split_at_checked(32).filter(|(sum, records)| digest(&SHA256, records).as_ref() == *sum);
    let (_, mut rest) = verified.unwrap_or_default();
    std::iter::from_fn(move || {
        let mut number = || Some(u64::from_le_bytes(rest.split_off(..8)?.try_into().ok()?));
        let stamp =
            Stamp { size: number()?, inode: number()?, modified_ns: number()?, changed_ns: number()? };
        let length = usize::try_from(number()?).ok()?;
        let hash = rest.split_off(..32)?.try_into().ok()?;
        Some((rest.split_off(..length)?, stamp, hash))
    })
}
