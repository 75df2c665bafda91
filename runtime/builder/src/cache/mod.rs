//! The node's build cache:
//!
//! ```text
//! index.json      the records, and the keys that lead to them
//! records/<id>    a layer, a cache mount or a download
//! files/<sha256>  files of build contexts
//! tmp/            unfinished and deleted directories
//! namespaces/     a cache like this one for each namespace
//! ```
//!
//! Builds do not wait for the cache to reach the disk. It is synced afterward, and after a reboot only what was synced
//! is kept.

mod index;
mod partitions;
mod prune;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use rswarm_containers::image::discard_path;
use rswarm_system::tree_usage::measure_tree;
use rswarm_system::wall_clock::now_ms;
use tokio::sync::RwLock;

use crate::files::Sha256;
use crate::{hex, lock, random_id};
use index::Index;
pub use index::{Key, Record};
pub use partitions::Partitions;

const DEFAULT_BUDGET_MAX: u64 = 20 << 30;
/// The disk space that builds leave free for services and the Raft log, capped at 5% of the disk.
const RESERVED_BYTES: u64 = 1 << 30;

pub struct Cache {
    directory: PathBuf,
    budget_bytes: u64,
    index: Mutex<Index>,
    locks: Mutex<BTreeMap<Key, Weak<RwLock<()>>>>,
}

/// A record that is in use, and is therefore not pruned.
pub struct Lease<'a> {
    cache: &'a Cache,
    pub id: String,
}

/// A path in `tmp/`, which is removed when this is dropped.
pub struct TempPath(pub PathBuf);

/// A guard for a running build. Cached context files that are used during its lifetime are not pruned.
pub struct ActiveBuild<'a> {
    cache: &'a Cache,
    id: String,
}

impl Cache {
    pub fn open(directory: &Path, budget_bytes: Option<u64>) -> Result<Arc<Self>> {
        let (_, disk_bytes) = free_and_total_bytes(directory.parent().unwrap_or(directory))?;
        let cache = Self {
            directory: directory.into(),
            budget_bytes: budget_bytes.unwrap_or(DEFAULT_BUDGET_MAX.min(disk_bytes / 10)),
            index: Mutex::new(Index::load(directory)),
            locks: Mutex::default(),
        };
        cache.remove_leftovers()?;
        Ok(Arc::new(cache))
    }

    pub fn begin_build(&self) -> Result<ActiveBuild<'_>> {
        for name in ["records", "files", "tmp", "empty"] {
            fs::create_dir_all(self.directory.join(name)).context("cannot create the build cache")?;
        }
        // Restrict the cache to its owner, because layers contain source code and setuid binaries.
        fs::set_permissions(&self.directory, Permissions::from_mode(0o700))?;
        let id = random_id();
        lock(&self.index).active_builds.insert(id.clone(), now_ms());
        Ok(ActiveBuild { cache: self, id })
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    pub fn empty_directory(&self) -> PathBuf {
        self.directory.join("empty")
    }

    pub fn temp_path(&self) -> TempPath {
        TempPath(self.directory.join("tmp").join(random_id()))
    }

    pub fn temp_directory(&self) -> Result<TempPath> {
        let path = self.temp_path();
        fs::create_dir(&path.0).context("cannot create a directory in the build cache")?;
        fs::set_permissions(&path.0, Permissions::from_mode(0o755))?;
        Ok(path)
    }

    /// The disk space that builds may still use: the free space minus the node's reserve.
    pub fn available_bytes(&self) -> Result<u64> {
        let (free, total) = free_and_total_bytes(&self.directory)?;
        Ok(free.saturating_sub(RESERVED_BYTES.min(total / 20)))
    }

    /// Fails if writing this many bytes would leave the node short of disk space.
    pub fn check_space(&self, bytes: u64) -> Result<()> {
        ensure!(
            self.available_bytes()? > bytes,
            "the build would fill the node's disk: free space with `rswarm builder prune` and `rswarm image prune`"
        );
        Ok(())
    }

    /// The lock that all builds share for a key.
    pub fn lock_for(&self, key: &Key) -> Arc<RwLock<()>> {
        let mut locks = lock(&self.locks);
        locks.retain(|_, lock| lock.strong_count() > 0);
        let key_lock = locks.get(key).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(key.clone(), Arc::downgrade(&key_lock));
        key_lock
    }

    pub fn any(&self, matches: impl Fn(&Record) -> bool) -> bool {
        lock(&self.index).records.values().any(matches)
    }

    pub fn find(&self, key: &Key) -> Option<Lease<'_>> {
        let mut index = lock(&self.index);
        let (id, record) = index.records.iter_mut().find(|(_, record)| record.keys.contains(key))?;
        record.leases += 1;
        record.used_ms = now_ms();
        Some(Lease { cache: self, id: id.clone() })
    }

    /// Moves a directory into the cache. It cannot be found until it has [keys](Lease::add_keys).
    pub fn insert(&self, directory: &TempPath, description: &str, definition: &Key) -> Result<Lease<'_>> {
        let id = random_id();
        let now = now_ms();
        let record = Record {
            description: description.into(),
            definition: definition.clone(),
            bytes: measure_tree(&directory.0)?.bytes,
            is_empty: fs::read_dir(&directory.0)?.next().is_none(),
            created_ms: now,
            ran_ms: now,
            used_ms: now,
            leases: 1,
            ..Record::default()
        };
        fs::rename(&directory.0, self.record_path(&id)).context("cannot add a layer to the build cache")?;
        lock(&self.index).records.insert(id.clone(), record);
        Ok(Lease { cache: self, id })
    }

    pub fn file_path(&self, hash: &Sha256) -> PathBuf {
        self.directory.join("files").join(hex(hash))
    }

    /// Returns whether a build context file is cached. If so, protects it from pruning until the running builds finish.
    pub fn retain_file(&self, hash: &Sha256, size: u64) -> bool {
        let mut index = lock(&self.index);
        let Ok(file) = File::open(self.file_path(hash)) else { return false };
        file.metadata().is_ok_and(|metadata| metadata.len() == size) && mark_used(&mut index, &file).is_ok()
    }

    pub fn insert_file(&self, path: &TempPath, file: &File, hash: &Sha256) -> Result<()> {
        let mut index = lock(&self.index);
        let target = self.file_path(hash);
        if !target.exists() {
            index.files_bytes += prune::disk_bytes(&file.metadata()?);
        }
        mark_used(&mut index, file)?;
        Ok(fs::rename(&path.0, target)?)
    }

    /// Writes the index, so that the records survive a restart of the daemon.
    pub fn save(&self) {
        lock(&self.index).save(&self.directory);
    }

    /// Makes the records survive a power failure.
    pub fn sync(&self) {
        let is_pending = |record: &Record| !(record.is_synced || record.is_mount && record.leases > 0);
        let pending: Vec<(String, u64)> = lock(&self.index)
            .records
            .iter()
            .filter(|(_, record)| is_pending(record))
            .map(|(id, record)| (id.clone(), record.ran_ms))
            .collect();
        if pending.is_empty()
            || File::open(&self.directory).and_then(|any| Ok(rustix::fs::syncfs(any)?)).is_err()
        {
            return;
        }
        let mut index = lock(&self.index);
        for (id, ran_ms) in pending {
            index.records.entry(id).and_modify(|record| record.is_synced |= record.ran_ms == ran_ms);
        }
        index.save(&self.directory);
    }

    fn record_path(&self, id: &str) -> PathBuf {
        self.directory.join("records").join(id)
    }
}

impl Lease<'_> {
    pub fn directory(&self) -> PathBuf {
        self.cache.record_path(&self.id)
    }

    pub fn record(&self) -> Record {
        lock(&self.cache.index).records[&self.id].clone()
    }

    pub fn update(&self, change: impl FnOnce(&mut Record)) {
        lock(&self.cache.index).records.entry(self.id.clone()).and_modify(change);
    }

    /// Maps these cache keys to this record, and removes them from any other record.
    pub fn add_keys(&self, keys: &[Key]) {
        lock(&self.cache.index).add_keys(&self.id, keys);
    }
}

impl Drop for Lease<'_> {
    fn drop(&mut self) {
        self.update(|record| record.leases -= 1);
    }
}

impl Drop for ActiveBuild<'_> {
    fn drop(&mut self) {
        lock(&self.cache.index).active_builds.remove(&self.id);
    }
}

impl Drop for TempPath {
    fn drop(&mut self) {
        if let Err(error) = discard_path(&self.0) {
            tracing::warn!("cannot remove {}: {error}", self.0.display());
        }
    }
}

/// Marks a cached context file as used by setting its modification time, which pruning reads as the time of last use.
fn mark_used(index: &mut Index, file: &File) -> std::io::Result<()> {
    index.files_used_ms = index.active_builds.values().copied().fold(now_ms(), u64::max);
    file.set_modified(UNIX_EPOCH + Duration::from_millis(index.files_used_ms))
}

fn free_and_total_bytes(path: &Path) -> Result<(u64, u64)> {
    let disk = rustix::fs::statvfs(path)?;
    Ok((disk.f_bavail.saturating_mul(disk.f_frsize), disk.f_blocks.saturating_mul(disk.f_frsize)))
}
