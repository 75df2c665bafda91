//! Disk space in use, by images, volumes and containers.

use rswarm_proto::v1 as pb;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

/// The names of the measured directories.
pub const IMAGES_LABEL: &str = "images";
pub const VOLUMES_LABEL: &str = "volumes";
pub const CONTAINERS_LABEL: &str = "containers";

/// The directory in the image store whose entries never change once they exist.
const LAYERS_DIR: &str = "layers";
/// The unit of the kernel's block counts, whatever the file system's block size.
const SECTOR_BYTES: u64 = 512;

/// The sizes of unpacked layers in bytes, by the names of their directories. Each is measured only once.
#[derive(Debug, Default)]
pub struct LayerSizeCache(Mutex<BTreeMap<OsString, u64>>);

/// The error when measuring takes too long.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct DeadlineExceeded;

/// The free space on the file systems of these directories. With a `deadline`, also the size of each directory that
/// can be measured in time.
pub fn measure_disks(
    directories: &BTreeMap<&'static str, PathBuf>,
    layers: &LayerSizeCache,
    deadline: Option<Instant>,
) -> Vec<pb::DiskUse> {
    let disk = |(name, path): (&&'static str, &PathBuf)| {
        let stats = rustix::fs::statvfs(path).ok()?;
        let used_bytes = deadline.and_then(|deadline| {
            let disk_usage = if *name == IMAGES_LABEL {
                image_store_usage(path, layers, deadline)
            } else {
                disk_usage(path, deadline)
            };
            disk_usage.ok()
        });
        Some(pb::DiskUse {
            of: (*name).to_owned(),
            total_bytes: stats.f_blocks.saturating_mul(stats.f_frsize),
            free_bytes: stats.f_bavail.saturating_mul(stats.f_frsize),
            used_bytes,
        })
    };
    directories.iter().filter_map(disk).collect()
}

fn image_store_usage(
    path: &Path,
    cached: &LayerSizeCache,
    deadline: Instant,
) -> Result<u64, DeadlineExceeded> {
    let mut sum = 0;
    for entry in fs::read_dir(path).into_iter().flatten().flatten() {
        if entry.file_name() == LAYERS_DIR {
            sum += cached.disk_usage(&entry.path(), deadline)?;
        } else {
            sum += disk_usage(&entry.path(), deadline)?;
        }
    }
    Ok(sum)
}

impl LayerSizeCache {
    fn disk_usage(&self, path: &Path, deadline: Instant) -> Result<u64, DeadlineExceeded> {
        let present: BTreeSet<OsString> =
            fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.file_name()).collect();
        let mut sum = 0;
        for name in &present {
            let cached = self.lock().get(name).copied();
            sum += match cached {
                Some(bytes) => bytes,
                None => {
                    let bytes = disk_usage(&path.join(name), deadline)?;
                    self.lock().insert(name.clone(), bytes);
                    bytes
                }
            };
        }
        self.lock().retain(|name, _| present.contains(name));
        Ok(sum)
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<OsString, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The disk space used by a file, or by a directory with its contents on the same file system. Files that
/// disappear meanwhile are not counted, and a hard-linked file is counted once.
pub(super) fn disk_usage(path: &Path, deadline: Instant) -> Result<u64, DeadlineExceeded> {
    let Ok(root) = fs::symlink_metadata(path) else { return Ok(0) };
    let mut linked = BTreeSet::new();
    let mut sum = root.blocks() * SECTOR_BYTES;
    let mut pending_dirs = Vec::from_iter(root.is_dir().then(|| path.to_path_buf()));
    while let Some(directory) = pending_dirs.pop() {
        let Ok(entries) = fs::read_dir(&directory) else { continue };
        for entry in entries.map_while(io::Result::ok) {
            if Instant::now() >= deadline {
                return Err(DeadlineExceeded);
            }
            let Ok(metadata) = entry.metadata() else { continue };
            let should_count = metadata.is_dir() || metadata.nlink() == 1 || linked.insert(metadata.ino());
            if metadata.dev() != root.dev() || !should_count {
                continue;
            }
            sum += metadata.blocks() * SECTOR_BYTES;
            if metadata.is_dir() {
                pending_dirs.push(entry.path());
            }
        }
    }
    Ok(sum)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn soon() -> Instant {
        Instant::now() + Duration::from_secs(10)
    }

    #[test]
    fn hard_links_are_counted_once_and_symlinks_are_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let empty = disk_usage(dir.path(), soon()).unwrap();
        fs::create_dir(dir.path().join("a")).unwrap();
        fs::write(dir.path().join("a/one"), vec![1; 1 << 20]).unwrap();
        fs::hard_link(dir.path().join("a/one"), dir.path().join("two")).unwrap();
        std::os::unix::fs::symlink("/proc", dir.path().join("elsewhere")).unwrap();
        let sum = disk_usage(dir.path(), soon()).unwrap() - empty;
        assert!(((1 << 20)..(1 << 20) + (64 << 10)).contains(&sum), "{sum}");
        assert_eq!(disk_usage(dir.path(), Instant::now()), Err(DeadlineExceeded));
        assert_eq!(disk_usage(&dir.path().join("absent"), soon()), Ok(0));
    }

    #[test]
    fn layer_sizes_are_cached_until_the_layer_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let layer = dir.path().join(LAYERS_DIR).join("aa");
        fs::create_dir_all(&layer).unwrap();
        fs::write(layer.join("one"), vec![1; 1 << 20]).unwrap();
        let cached = LayerSizeCache::default();
        let first = image_store_usage(dir.path(), &cached, soon()).unwrap();
        assert!(first >= 1 << 20, "{first}");
        // A second measurement would show the new file.
        fs::write(layer.join("two"), vec![1; 1 << 20]).unwrap();
        assert_eq!(image_store_usage(dir.path(), &cached, soon()).unwrap(), first);
        fs::remove_dir_all(&layer).unwrap();
        assert!(image_store_usage(dir.path(), &cached, soon()).unwrap() < 1 << 20);
        assert!(cached.lock().is_empty());
    }

    #[test]
    fn free_space_is_known_without_measuring_files() {
        let dir = tempfile::tempdir().unwrap();
        let directories = [(VOLUMES_LABEL, dir.path().to_path_buf())].into();
        let disks = measure_disks(&directories, &LayerSizeCache::default(), None);
        assert!(disks[0].total_bytes > disks[0].free_bytes && disks[0].used_bytes.is_none(), "{disks:?}");
    }
}
