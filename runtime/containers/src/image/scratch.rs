//! The store's temporary state: locks, partially written blobs, and directories that are removed unless committed.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use nix::libc;
use rustix::fs::{FlockOperation, flock, syncfs};
use rustix::io::Errno;

use super::digest::Hasher;
use super::incoming::ProgressPublisher;
use super::{Digest, IoContext, Result, Store, rejected_error};

/// The maximum number of directories and small files in a tree that is synced file by file.
const INDIVIDUAL_SYNC_FILES_MAX: usize = 64;
/// From this size on, writing a file to disk takes longer than the rest of its sync.
pub(super) const LARGE_FILE_BYTES: u64 = 256 << 10;
/// How much of a blob is written before it is sent to the disk.
const WRITEBACK_BYTES: u64 = 8 << 20;

/// A shared lock that blocks garbage collection of the image store while blobs or layers are added or read.
pub(super) type AddLock = FileLock;

/// A held `flock`. It is unlocked explicitly rather than by closing, because a child process that is being spawned can
/// briefly share the descriptor.
pub(super) struct FileLock(File);

impl FileLock {
    /// Acquires the lock. Returns `None` if `operation` is non-blocking and the lock is held elsewhere.
    pub fn take(path: &Path, operation: FlockOperation) -> Result<Option<Self>> {
        let file = File::options().create(true).truncate(false).write(true).open(path);
        let file = file.io_context(|| format!("open {}", path.display()))?;
        loop {
            match flock(&file, operation) {
                Ok(()) => return Ok(Some(Self(file))),
                Err(Errno::WOULDBLOCK) => return Ok(None),
                Err(Errno::INTR) => {}
                Err(error) => return Err(error).io_context(|| format!("lock {}", path.display())),
            }
        }
    }
}

impl Drop for FileLock {
    fn drop(&mut self) {
        let _ = flock(&self.0, FlockOperation::Unlock);
    }
}

/// A blob that is being written. It is hashed meanwhile, and removed unless it is committed.
pub(super) struct BlobWriter {
    /// Declared first, so that the blob is unpublished before its file is removed.
    publisher: Option<ProgressPublisher>,
    store: Store,
    temp_path: TempPath,
    file: File,
    hasher: Hasher,
    size: u64,
    max_bytes: u64,
}

impl BlobWriter {
    /// Starts a blob of at most `max` bytes.
    pub fn new(store: &Store, max: u64) -> Result<Self> {
        let scratch = TempPath(store.tmp_path());
        let file = File::options().read(true).write(true).create_new(true).open(&scratch.0);
        let file = file.io_context(|| format!("create {}", scratch.0.display()))?;
        Ok(Self {
            store: store.clone(),
            temp_path: scratch,
            file,
            hasher: Hasher::default(),
            size: 0,
            max_bytes: max,
            publisher: None,
        })
    }

    /// Bytes written so far.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Lets the unpacker and peer nodes read the blob, under `digest`, while it is still being written.
    pub fn publish(&mut self, digest: &Digest) {
        if self.publisher.is_none() {
            self.publisher =
                self.store.inner.incoming_blobs.publish(digest, self.temp_path.0.clone(), self.size);
        }
    }

    /// Discards all bytes. Readers of the unfinished blob have to start again, too.
    pub fn restart(&mut self) -> io::Result<()> {
        self.publisher = None;
        self.file.set_len(0)?;
        io::Seek::rewind(&mut self.file)?;
        self.hasher = Hasher::default();
        self.size = 0;
        Ok(())
    }

    /// Moves the blob into the store, if its digest matches `expected`.
    pub fn commit(self, expected: Option<&Digest>) -> Result<Digest> {
        let digest = self.hasher.clone().finish();
        if let Some(expected) = expected.filter(|expected| **expected != digest) {
            return rejected_error(format!("blob {expected}"), format!("digest mismatch: got {digest}"));
        }
        let path = self.store.blob_path(&digest);
        if !path.is_file() {
            let publish = || {
                self.file.sync_all()?;
                fs::rename(&self.temp_path.0, &path)?;
                sync_directory(path.parent().expect("a blob path has a parent"))
            };
            publish().io_context(|| format!("create {}", path.display()))?;
        }
        if let Some(publisher) = &self.publisher {
            publisher.set_progress(self.size, true);
        }
        Ok(digest)
    }
}

impl Write for BlobWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.size + bytes.len() as u64 > self.max_bytes {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("the blob is larger than {} bytes", self.max_bytes),
            ));
        }
        let n = self.file.write(bytes)?;
        self.hasher.update(&bytes[..n]);
        if self.size % WRITEBACK_BYTES + n as u64 >= WRITEBACK_BYTES {
            start_writeback(&self.file);
        }
        self.size += n as u64;
        if let Some(publisher) = &self.publisher {
            publisher.set_progress(self.size, false);
        }
        Ok(n)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// A path in `tmp` that is removed recursively on drop, unless it has been renamed.
pub(super) struct TempPath(pub PathBuf);

impl Drop for TempPath {
    fn drop(&mut self) {
        if let Err(error) = discard_path(&self.0) {
            tracing::warn!("cannot remove {}: {error}", self.0.display());
        }
    }
}

/// Removes a file or a tree of any depth, if it exists.
pub fn discard_path(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => remove_tree(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Whether an error was caused by this machine's disk and not by the unpacked bytes.
pub(super) fn is_disk_error(error: &io::Error) -> bool {
    use io::ErrorKind::{PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    matches!(error.kind(), PermissionDenied | QuotaExceeded | ReadOnlyFilesystem | StorageFull)
}

/// Lets the disk write a file while other work goes on, so that its sync has less to wait for.
pub(super) fn start_writeback(file: &File) {
    // SAFETY: the call takes no pointer. An error in writing is reported by the sync.
    unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
}

pub(super) fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Syncs a directory tree to disk. One with few small files is synced file by file, because syncing the whole file
/// system also waits for everything else that was written, such as a build's cache.
pub(super) fn sync_tree(root: &Path) -> io::Result<()> {
    match sync_small_tree(root) {
        Ok(true) => Ok(()),
        // On a permission error, fall back to `syncfs`: without root privileges, some files of an image cannot be
        // opened.
        Err(error) if error.kind() != io::ErrorKind::PermissionDenied => Err(error),
        Ok(false) | Err(_) => Ok(syncfs(File::open(root)?)?),
    }
}

/// Syncs a tree file by file. Returns `false` if it has too many small ones.
fn sync_small_tree(root: &Path) -> io::Result<bool> {
    let mut waiting = vec![root.to_path_buf()];
    let mut files = Vec::new();
    let mut large_files = 0;
    while let Some(directory) = waiting.pop() {
        for entry in fs::read_dir(&directory)? {
            let entry = entry?;
            let kind = entry.file_type()?;
            if kind.is_dir() {
                waiting.push(entry.path());
            } else if kind.is_file() {
                files.push(entry.path());
                large_files += usize::from(entry.metadata()?.len() >= LARGE_FILE_BYTES);
            }
            if files.len() - large_files + waiting.len() > INDIVIDUAL_SYNC_FILES_MAX {
                return Ok(false);
            }
        }
        files.push(directory);
    }
    files.iter().try_for_each(|path| File::open(path)?.sync_all())?;
    Ok(true)
}

/// The disk space of a tree in bytes, without files that cannot be read.
pub(super) fn tree_bytes(root: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt as _;
    let mut waiting = vec![root.to_path_buf()];
    let mut linked_inodes = std::collections::BTreeSet::new();
    let mut bytes = 0_u64;
    while let Some(directory) = waiting.pop() {
        for entry in fs::read_dir(&directory).into_iter().flatten().flatten() {
            let Ok(metadata) = entry.metadata() else { continue };
            if metadata.is_dir() || metadata.nlink() == 1 || linked_inodes.insert(metadata.ino()) {
                bytes += metadata.blocks() * 512;
            }
            if metadata.is_dir() {
                waiting.push(entry.path());
            }
        }
    }
    bytes
}

/// The names in a directory that are valid UTF-8; the store creates no others.
pub(super) fn list_file_names(directory: &Path) -> Result<Vec<String>> {
    let list = || -> io::Result<Vec<String>> {
        let entries = fs::read_dir(directory)?;
        entries
            .filter_map(|entry| entry.map(|entry| entry.file_name().into_string().ok()).transpose())
            .collect()
    };
    list().io_context(|| format!("list {}", directory.display()))
}

/// A name that is unique across processes.
pub(super) fn unique_name() -> String {
    static NEXT_SERIAL: AtomicU64 = AtomicU64::new(0);
    let mut random = [0; 8];
    // Even without random bytes, the PID and serial number keep the name unique. The call never fails on supported
    // kernels.
    let _ = rustix::rand::getrandom(&mut random, rustix::rand::GetRandomFlags::empty());
    let serial = NEXT_SERIAL.fetch_add(1, Ordering::Relaxed);
    format!("{:016x}-{}-{serial}", u64::from_ne_bytes(random), std::process::id())
}

/// Removes a directory tree without following symlinks. Subdirectories are first moved to the top level, so that at
/// most two directories are open at once, regardless of depth.
fn remove_tree(path: &Path) -> io::Result<()> {
    let parent = path.parent().ok_or_else(|| io::Error::other("cannot remove the root directory"))?;
    let unique = unique_name();
    let mut serial = 0_u64;
    let mut waiting = vec![path.to_path_buf()];
    while let Some(directory) = waiting.pop() {
        let entries = match std::fs::read_dir(&directory) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error),
        };
        for entry in entries {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                serial += 1;
                let moved = parent.join(format!("gone-{unique}-{serial}"));
                std::fs::rename(entry.path(), &moved)?;
                waiting.push(moved);
            } else {
                std::fs::remove_file(entry.path())?;
            }
        }
        match std::fs::remove_dir(&directory) {
            // Some file systems skip entries while others are removed, so the directory is read again.
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => waiting.push(directory),
            result => result?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_with_several_links_counts_once() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("busybox"), [1; 100_000]).unwrap();
        let size = tree_bytes(directory.path());
        fs::hard_link(directory.path().join("busybox"), directory.path().join("sh")).unwrap();
        assert!(size >= 100_000);
        assert_eq!(tree_bytes(directory.path()), size);
    }
}
