//! The build cache's index of records and their keys. An unreadable index is treated as an empty cache, so its format
//! may change freely.

use std::collections::BTreeMap;
use std::path::Path;

use ring::digest::{Context, SHA256};
use rswarm_containers::image::PackedLayer;
use serde::{Deserialize, Serialize};

/// Increment this to invalidate existing caches when a build operation starts to produce different files.
const FORMAT_VERSION: u32 = 1;
/// How many of its most recent keys a record keeps.
const KEYS_MAX: usize = 12;

/// A cache key: the SHA-256 hash of all inputs that a cached result depends on.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Key(String);

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Record {
    pub keys: Vec<Key>,
    pub description: String,
    /// The hash of the operation that created the record.
    pub definition: Key,
    pub bytes: u64,
    pub is_empty: bool,
    pub is_mount: bool,
    pub is_synced: bool,
    pub created_ms: u64,
    /// When a command last produced this layer or used this cache mount, in Unix milliseconds.
    pub ran_ms: u64,
    pub used_ms: u64,
    /// The `ETag` of a download.
    pub etag: Option<String>,
    /// The layer in the image store, with the key of the options that it was packed with.
    pub packed: Option<(Key, PackedLayer)>,
    #[serde(skip)]
    pub leases: usize,
}

#[derive(Default, Serialize, Deserialize)]
pub struct Index {
    format: u32,
    boot_id: String,
    pub records: BTreeMap<String, Record>,
    /// The disk space used by cached build context files. If it is 0 at startup, any such files are deleted.
    pub files_bytes: u64,
    pub files_used_ms: u64,
    /// The start times of the running builds.
    #[serde(skip)]
    pub active_builds: BTreeMap<String, u64>,
}

impl Key {
    pub fn of(value: &impl Serialize) -> Self {
        let mut hasher = Context::new(&SHA256);
        hasher.update(&serde_json::to_vec(value).expect("cache key inputs serialize to JSON"));
        hasher.into()
    }
}

impl From<Context> for Key {
    fn from(hasher: Context) -> Self {
        Self(crate::hex(hasher.finish().as_ref()))
    }
}

impl Index {
    pub fn load(directory: &Path) -> Self {
        let boot_id =
            std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_else(|_| crate::random_id());
        let stored = std::fs::read(directory.join("index.json"))
            .ok()
            .and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let mut index = stored.filter(|index: &Self| index.format == FORMAT_VERSION).unwrap_or_default();
        if index.boot_id != boot_id {
            index.records.retain(|_, record| record.is_synced);
            index.files_bytes = 0;
        }
        Self { format: FORMAT_VERSION, boot_id, ..index }
    }

    pub fn save(&self, directory: &Path) {
        let bytes = serde_json::to_vec(self).expect("the index has only string map keys");
        if let Err(error) = rswarm_containers::disk::write_without_sync(&directory.join("index.json"), &bytes)
        {
            tracing::warn!("cannot save the build cache's index: {error:#}");
        }
    }

    pub fn add_keys(&mut self, id: &str, keys: &[Key]) {
        self.records.values_mut().for_each(|record| record.keys.retain(|key| !keys.contains(key)));
        if let Some(record) = self.records.get_mut(id) {
            record.keys.splice(..0, keys.iter().cloned());
            record.keys.truncate(KEYS_MAX);
        }
    }
}
