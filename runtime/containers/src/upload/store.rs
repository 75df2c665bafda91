//! The uploads on this machine, readable only by root. Methods block on the disk.
//!
//! ```text
//! manifests/<digest>  stored first, to protect the manifest's blobs from garbage collection
//! blobs/<digest>      the contents of files; renamed into place once they are on disk
//! trees/<digest>/     the files of a read-only mount
//! tmp/                unfinished blobs and trees
//! ```

use super::manifest::{BYTES_MAX, FILES_MAX, Manifest, digest, hex};
use super::merge::{MergeTarget, remove};
use ring::digest::{Context, SHA256};
use rswarm_control::model::Upload;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

const MANIFESTS_DIR: &str = "manifests";
const BLOBS_DIR: &str = "blobs";
const TREES_DIR: &str = "trees";
const TMP_DIR: &str = "tmp";
/// An upload must leave 5% of the disk free, or this many bytes if that is less.
const RESERVE_BYTES: u64 = 1 << 30;
/// Received blobs are committed to the store after this many bytes, so that an interrupted transfer keeps most of its
/// progress.
const COMMIT_BYTES: u64 = 128 << 20;

/// A content-addressed store for uploaded bind mount files: manifests, blobs, and the directory trees of read-only
/// mounts.
pub struct Store {
    directory: PathBuf,
    next_serial: AtomicU64,
    /// Held while a manifest is added, and during garbage collection.
    gc_lock: Mutex<()>,
    /// Held while a tree is built.
    build_lock: Mutex<()>,
}

/// Stores a stream of blobs. Dropping the receiver discards any incomplete or uncommitted blobs.
pub struct BlobReceiver {
    store: Arc<Store>,
    directory: PathBuf,
    open: Option<IncomingBlob>,
    received: BTreeSet<String>,
    bytes: u64,
}

struct IncomingBlob {
    digest: String,
    file: File,
    hash: Context,
    bytes: u64,
}

impl Store {
    /// Opens the store in `directory`, which is created with the first upload.
    pub fn open(directory: PathBuf) -> io::Result<Self> {
        remove(&directory.join(TMP_DIR))?;
        Ok(Self {
            directory,
            next_serial: AtomicU64::new(0),
            gc_lock: Mutex::default(),
            build_lock: Mutex::default(),
        })
    }

    /// Stores a manifest, or restarts its garbage collection grace period, and returns its digest.
    pub fn add_manifest(&self, bytes: &[u8]) -> io::Result<String> {
        let manifest = Manifest::decode(bytes)?;
        let digest = digest(bytes);
        // The limit is doubled, because a manifest holds mount points as well as the user's files.
        if manifest.entries.len() > 2 * FILES_MAX || manifest.bytes() > BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the upload is too large"));
        }
        let _gc_guard = lock(&self.gc_lock);
        let staged = self.temp_path()?;
        let path = self.path(MANIFESTS_DIR, &digest)?;
        let written = File::create_new(&staged).and_then(|mut file| {
            file.write_all(bytes)?;
            file.sync_all()?;
            fs::rename(&staged, path)?;
            File::open(self.directory.join(MANIFESTS_DIR))?.sync_all()
        });
        written.map(|()| digest).inspect_err(|_| drop(remove(&staged)))
    }

    /// Reads the raw bytes of a stored manifest.
    pub fn manifest_bytes(&self, digest: &str) -> io::Result<Vec<u8>> {
        fs::read(self.path(MANIFESTS_DIR, digest)?)
    }

    /// A stored manifest.
    pub fn manifest(&self, digest: &str) -> io::Result<Manifest> {
        Manifest::decode(&self.manifest_bytes(digest)?)
    }

    /// The blobs of a stored manifest that are missing locally. Fails if they would not fit on the disk.
    pub fn missing_blobs(&self, digest: &str) -> io::Result<Vec<String>> {
        let manifest = self.manifest(digest)?;
        let blobs = self.directory.join(BLOBS_DIR);
        let mut missing = manifest.blobs();
        missing.retain(|blob, _| !blobs.join(blob).exists());
        let disk = rustix::fs::statvfs(&self.directory)?;
        let [free, total] = [disk.f_bavail, disk.f_blocks].map(|blocks| blocks.saturating_mul(disk.f_frsize));
        let needed = missing.values().copied().fold(0, u64::saturating_add);
        let available = free.saturating_sub(RESERVE_BYTES.min(total / 20));
        if needed > available {
            let needed = needed.div_ceil(1 << 20);
            let available = available >> 20;
            let path = self.directory.display();
            let message = format!(
                "not enough disk space: the files need {needed} MiB, and {path} has {available} MiB available"
            );
            return Err(io::Error::new(io::ErrorKind::StorageFull, message));
        }
        Ok(missing.into_keys().map(str::to_owned).collect())
    }

    /// Opens a blob.
    pub fn blob(&self, digest: &str) -> io::Result<File> {
        File::open(self.blob_path(digest)?)
    }

    pub(super) fn blob_path(&self, digest: &str) -> io::Result<PathBuf> {
        self.path(BLOBS_DIR, digest)
    }

    /// Begins to receive blobs.
    pub fn receive(self: &Arc<Self>) -> io::Result<BlobReceiver> {
        let directory = self.temp_path()?;
        fs::create_dir(&directory)?;
        Ok(BlobReceiver { store: self.clone(), directory, open: None, received: BTreeSet::new(), bytes: 0 })
    }

    /// Returns the path of the immutable directory tree for a stored upload, building it on first use.
    pub fn ensure_tree(&self, digest: &str) -> io::Result<PathBuf> {
        let path = self.path(TREES_DIR, digest)?;
        let _building = lock(&self.build_lock);
        if !path.exists() {
            let staged = self.temp_path()?;
            let target = MergeTarget {
                data: staged.join("data"),
                records_dir: staged.join("records"),
                is_restored: false,
            };
            let built = fs::create_dir_all(&target.data).and_then(|()| {
                target.merge(self, &Upload { digest: digest.to_owned(), ..Upload::default() }, || Ok(()))?;
                fs::rename(&target.data, &path)?;
                File::open(self.directory.join(TREES_DIR))?.sync_all()
            });
            remove(&staged)?;
            built?;
        }
        Ok(path)
    }

    /// Removes uploads that are not `retained` and trees that are not `mounted`, once they are older than `grace`.
    pub fn collect(
        &self,
        retained: &BTreeSet<String>,
        mounted: &BTreeSet<String>,
        grace: Duration,
    ) -> io::Result<()> {
        let _gc_guard = lock(&self.gc_lock);
        let is_recent = |digest: &str| {
            let added =
                self.directory.join(MANIFESTS_DIR).join(digest).metadata().and_then(|it| it.modified());
            added.is_ok_and(|added| SystemTime::now().duration_since(added).is_ok_and(|age| age < grace))
        };
        for (digest, path) in self.list(TREES_DIR)? {
            if !mounted.contains(&digest) && !is_recent(&digest) {
                let trash = self.temp_path()?;
                fs::rename(path, &trash).and_then(|()| remove(&trash))?;
            }
        }
        let (in_use, unused): (Vec<_>, Vec<_>) = self
            .list(MANIFESTS_DIR)?
            .into_iter()
            .partition(|(digest, _)| retained.contains(digest) || is_recent(digest));
        if unused.is_empty() {
            return Ok(());
        }
        let mut needed = BTreeSet::new();
        for (digest, _) in in_use {
            needed.extend(self.manifest(&digest)?.blobs().into_keys().map(str::to_owned));
        }
        let blobs = self.list(BLOBS_DIR)?.into_iter().filter(|(digest, _)| !needed.contains(digest));
        blobs.chain(unused).try_for_each(|(_, path)| remove(&path))
    }

    fn list(&self, kind: &str) -> io::Result<Vec<(String, PathBuf)>> {
        let entries = match fs::read_dir(self.directory.join(kind)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        entries
            .map(|entry| entry.map(|it| (it.file_name().to_string_lossy().into_owned(), it.path())))
            .collect()
    }

    fn path(&self, kind: &str, digest: &str) -> io::Result<PathBuf> {
        if Upload::is_digest(digest) {
            Ok(self.directory.join(kind).join(digest))
        } else {
            Err(io::Error::new(io::ErrorKind::InvalidInput, "invalid SHA-256 digest"))
        }
    }

    fn temp_path(&self) -> io::Result<PathBuf> {
        for kind in [MANIFESTS_DIR, BLOBS_DIR, TREES_DIR, TMP_DIR] {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(self.directory.join(kind))?;
        }
        Ok(self.directory.join(TMP_DIR).join(self.next_serial.fetch_add(1, Ordering::Relaxed).to_string()))
    }
}

impl BlobReceiver {
    /// Appends a chunk to a blob. If `is_last` is set, verifies the digest and completes the blob.
    pub fn add(&mut self, digest: &str, bytes: &[u8], is_last: bool) -> io::Result<()> {
        let invalid =
            |reason: &str| io::Error::new(io::ErrorKind::InvalidData, format!("blob {digest} {reason}"));
        self.store.path(BLOBS_DIR, digest)?;
        let mut blob = match self.open.take() {
            Some(blob) if blob.digest == digest => blob,
            Some(_) => return Err(invalid("started before the previous blob was complete")),
            None => {
                self.received.remove(digest);
                let file = File::create(self.directory.join(digest))?;
                IncomingBlob { digest: digest.to_owned(), file, hash: Context::new(&SHA256), bytes: 0 }
            }
        };
        blob.bytes += bytes.len() as u64;
        if blob.bytes > BYTES_MAX {
            return Err(invalid("is too large"));
        }
        blob.file.write_all(bytes)?;
        blob.hash.update(bytes);
        if !is_last {
            self.open = Some(blob);
            return Ok(());
        }
        if hex(blob.hash.finish()) != digest {
            return Err(invalid("does not match its digest"));
        }
        self.received.insert(blob.digest);
        self.bytes += blob.bytes;
        if self.bytes >= COMMIT_BYTES { self.commit() } else { Ok(()) }
    }

    /// Puts the complete blobs into the store, durably.
    pub fn commit(&mut self) -> io::Result<()> {
        sync(&self.directory)?;
        for digest in std::mem::take(&mut self.received) {
            fs::rename(self.directory.join(&digest), self.store.path(BLOBS_DIR, &digest)?)?;
        }
        self.bytes = 0;
        sync(&self.directory)
    }
}

impl Drop for BlobReceiver {
    fn drop(&mut self) {
        // Ignore errors, since leftover temporary files are removed at the next daemon start.
        let _ = fs::remove_dir_all(&self.directory);
    }
}

fn sync(directory: &Path) -> io::Result<()> {
    Ok(rustix::fs::syncfs(File::open(directory)?)?)
}

fn lock(mutex: &Mutex<()>) -> MutexGuard<'_, ()> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
