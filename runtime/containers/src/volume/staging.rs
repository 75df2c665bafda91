//! Temporary copies of volumes, from which backups are uploaded and into which they are downloaded.

use super::sync::{Change, Scanner, Writer, measure_tree};
use super::{DATA_DIR, Result, TMP_DIR, UPLOAD_DIR, VolumeStore, io_context, validate_name};
use crate::upload::MergeTarget;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

/// A temporary volume copy must leave 2% of the disk free for running tasks, or this many bytes if that is less.
const RESERVED_BYTES_MAX: u64 = 1 << 30;
/// Free space is checked again after this many bytes, since others write to the disk too.
const SPACE_CHECK_BYTES: u64 = 16 << 20;
const REMOVAL_ATTEMPTS: u32 = 50;

/// A temporary directory in the volume store. It is deleted on drop, or else at the next daemon start.
pub struct TemporaryCopy(PathBuf);

/// A temporary copy of a volume that is updated in incremental rounds. It must not be used after an error.
pub struct StagedCopy {
    store: Arc<VolumeStore>,
    scanner: Scanner,
    writer: Writer,
    copy: TemporaryCopy,
    uploads: Option<MergeTarget>,
    /// The size of the volume before copying began.
    pub total_bytes: u64,
}

impl VolumeStore {
    /// Creates an empty temporary directory to hold a copy of a volume.
    pub fn create_temporary_copy(&self) -> io::Result<TemporaryCopy> {
        let copy = TemporaryCopy(self.temp_path());
        fs::DirBuilder::new().recursive(true).mode(0o700).create(copy.data())?;
        Ok(copy)
    }

    /// Stores files restored from a backup as a stale (inactive) copy of a volume, and returns its generation. The
    /// files must already be on disk.
    pub fn keep_as_stale(&self, name: &str, copy: TemporaryCopy, now_ms: u64) -> Result<u64> {
        validate_name(name)?;
        let target =
            MergeTarget { data: copy.data(), records_dir: copy.0.join(UPLOAD_DIR), is_restored: true };
        io_context(name, "restore its merge base", target.import_base())?;
        let shared =
            fs::metadata(&self.directory).and_then(|it| fs::set_permissions(&copy.0, it.permissions()));
        io_context(name, "store the restored files", shared)?;
        self.store_import(name, &copy.0, true, true, now_ms)
    }

    /// Whether copies of volumes share their blocks, and so need no space. This writes a file to find out.
    pub fn has_reflinks(&self) -> io::Result<bool> {
        self.create_temporary_copy()?.try_reflink()
    }

    /// The space that temporary copies may take, including what they take now.
    pub fn space_for_copies(&self) -> io::Result<u64> {
        let taken_bytes = || measure_tree(&self.directory.join(TMP_DIR)).map_or(0, |usage| usage.bytes);
        // A copy that grows or is removed meanwhile must not count as missing space.
        let taken_before = taken_bytes();
        let space = DiskSpace::of(&self.directory)?;
        Ok(space
            .free_bytes
            .saturating_add(taken_before.max(taken_bytes()))
            .saturating_sub(space.reserved_bytes))
    }

    /// Prepares a copy of the volume files in `data`, which uses reflinks if the file system has them.
    pub fn begin_staging(self: &Arc<Self>, name: &str, data: &Path) -> io::Result<StagedCopy> {
        let uploads = self.upload_target(name).map_err(io::Error::other)?;
        let copy = self.create_temporary_copy()?;
        let total_bytes = measure_tree(data)?.bytes;
        let mut scanner = Scanner::open(data)?;
        if copy.try_reflink().unwrap_or(false) {
            scanner.clone_files_into(&copy.data())?;
        } else {
            check_free_space(&copy.0, total_bytes)?;
        }
        let writer = Writer::open(&copy.data())?.without_sync();
        Ok(StagedCopy { store: self.clone(), scanner, writer, copy, uploads, total_bytes })
    }
}

impl StagedCopy {
    /// Copies what has changed since the last round. Unless `is_live`, no container may write meanwhile. `progress`
    /// receives the bytes copied so far, and can abort the round.
    pub fn copy_changes(
        &mut self,
        is_live: bool,
        progress: &dyn Fn(u64) -> io::Result<()>,
    ) -> io::Result<()> {
        // Block upload merges during the final round, because they write to the volume even when no container does.
        let _merging =
            (!is_live).then(|| self.store.merge_lock.lock().unwrap_or_else(PoisonError::into_inner));
        let mut copied = 0;
        let mut checked = 0;
        self.scanner.scan_round(is_live, &mut |change| {
            copied += if let Change::Data { bytes, .. } = &change { bytes.len() as u64 } else { 0 };
            if copied - checked >= SPACE_CHECK_BYTES {
                checked = copied;
                check_free_space(&self.copy.0, 0)?;
            }
            progress(copied)?;
            self.writer.apply(change)
        })?;
        self.writer.finish_round()?;
        self.uploads.iter().filter(|_| !is_live).try_for_each(|it| it.export_base(&self.copy.data()))
    }

    /// Ends staging, and returns the copy as of the last round.
    pub fn finish(self) -> TemporaryCopy {
        self.copy
    }
}

impl TemporaryCopy {
    /// The directory that holds the copied files.
    pub fn data(&self) -> PathBuf {
        self.0.join(DATA_DIR)
    }

    fn try_reflink(&self) -> io::Result<bool> {
        let original = self.0.join("original");
        fs::write(&original, [0; 4096])?;
        Ok(rustix::fs::ioctl_ficlone(File::create(self.0.join("clone"))?, File::open(original)?).is_ok())
    }
}

impl Drop for TemporaryCopy {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.0);
        let _ = std::thread::Builder::new().name("remove-copy".into()).spawn(move || {
            // Retry the removal, because a canceled download may still be creating files.
            for _ in 0..REMOVAL_ATTEMPTS {
                if fs::remove_dir_all(&path).is_ok() || !path.exists() {
                    return;
                }
                std::thread::sleep(Duration::from_millis(100));
            }
            tracing::warn!(path = %path.display(), "cannot remove a temporary copy of a volume");
        });
    }
}

/// Fails with [`io::ErrorKind::StorageFull`] unless `bytes` fit on the disk of `path`, with a reserve for running tasks.
pub fn check_free_space(path: &Path, bytes: u64) -> io::Result<()> {
    let DiskSpace { free_bytes: free, reserved_bytes } = DiskSpace::of(path)?;
    let needed = bytes.saturating_add(reserved_bytes);
    if needed <= free {
        return Ok(());
    }
    let message = format!(
        "not enough disk space: {} MiB are needed, and {} MiB are free",
        needed.div_ceil(1 << 20),
        free >> 20
    );
    Err(io::Error::new(io::ErrorKind::StorageFull, message))
}

struct DiskSpace {
    free_bytes: u64,
    /// The part of the free space that is left to running tasks.
    reserved_bytes: u64,
}

impl DiskSpace {
    fn of(path: &Path) -> io::Result<Self> {
        let disk = rustix::fs::statvfs(path)?;
        let [free_bytes, size] =
            [disk.f_bavail, disk.f_blocks].map(|blocks| blocks.saturating_mul(disk.f_frsize));
        Ok(Self { free_bytes, reserved_bytes: (size / 50).min(RESERVED_BYTES_MAX) })
    }
}
