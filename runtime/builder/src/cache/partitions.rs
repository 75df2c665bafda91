//! A separate cache for each namespace, so that no build can read or poison the layers, cache mounts and context files
//! of another. All of them share one size budget.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex};

use anyhow::{Result, ensure};
use rswarm_control::model::is_namespace_name;
use rswarm_proto::v1 as pb;

use super::Cache;
use super::prune::total_bytes;
use crate::lock;

const NAMESPACES_DIRECTORY: &str = "namespaces";

pub struct Partitions {
    /// The cache for builds whose images are not private to a namespace.
    pub shared: Arc<Cache>,
    private: Mutex<BTreeMap<String, Arc<Cache>>>,
}

impl Partitions {
    pub fn open(directory: &Path, budget_bytes: Option<u64>) -> Result<Self> {
        let partitions = Self { shared: Cache::open(directory, budget_bytes)?, private: Mutex::default() };
        for entry in fs::read_dir(directory.join(NAMESPACES_DIRECTORY)).into_iter().flatten().flatten() {
            if let Some(namespace) = entry.file_name().to_str().filter(|name| is_namespace_name(name)) {
                partitions.open_private(namespace)?;
            }
        }
        Ok(partitions)
    }

    pub fn open_private(&self, namespace: &str) -> Result<Arc<Cache>> {
        ensure!(is_namespace_name(namespace), "invalid namespace {namespace:?}");
        let mut private = lock(&self.private);
        let parent = self.shared.directory.join(NAMESPACES_DIRECTORY);
        if let Some(cache) = private.get(namespace) {
            return Ok(cache.clone());
        }
        fs::create_dir_all(&parent)?;
        let cache = Cache::open(&parent.join(namespace), Some(self.shared.budget_bytes))?;
        private.insert(namespace.to_owned(), cache.clone());
        Ok(cache)
    }

    /// The namespaces whose caches are not empty.
    pub fn namespaces(&self) -> Vec<String> {
        let mut private = lock(&self.private).clone();
        private.retain(|_, cache| !cache.list().records.is_empty());
        private.into_keys().collect()
    }

    pub fn list(&self) -> pb::BuildCacheRecords {
        let records = self.largest_first().iter().flat_map(|(_, cache)| cache.list().records).collect();
        pb::BuildCacheRecords { records, budget_bytes: self.shared.budget_bytes }
    }

    /// Prunes the largest cache first, so that one busy namespace does not evict the records of the others.
    pub fn prune(&self, request: &pb::PruneBuildCacheRequest) -> pb::BuildCacheRecords {
        let caches = self.largest_first();
        let mut records = Vec::new();
        let mut total: u64 = caches.iter().map(|(bytes, _)| bytes).sum();
        let fair_share = request.keep_bytes.div_ceil(caches.len() as u64);
        for (bytes, cache) in caches {
            let other_bytes = total - bytes;
            let keep_bytes = request.keep_bytes.saturating_sub(other_bytes).max(fair_share);
            records
                .extend(cache.prune(&pb::PruneBuildCacheRequest { keep_bytes, ..request.clone() }).records);
            total = other_bytes + total_bytes(&lock(&cache.index));
        }
        pb::BuildCacheRecords { records, budget_bytes: self.shared.budget_bytes }
    }

    pub fn enforce_budget(&self) {
        let keep_bytes = self.shared.budget_bytes;
        if self.largest_first().iter().map(|(bytes, _)| bytes).sum::<u64>() > keep_bytes {
            self.prune(&pb::PruneBuildCacheRequest { keep_bytes, ..Default::default() });
        }
    }

    fn largest_first(&self) -> Vec<(u64, Arc<Cache>)> {
        let caches: Vec<_> = lock(&self.private).values().chain([&self.shared]).cloned().collect();
        let mut caches: Vec<_> =
            caches.iter().map(|cache| (total_bytes(&lock(&cache.index)), cache.clone())).collect();
        caches.sort_by_key(|(bytes, _)| std::cmp::Reverse(*bytes));
        caches
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::Key;

    #[test]
    fn namespaces_share_only_the_budget() {
        let root = tempfile::tempdir().unwrap();
        let all = Partitions::open(&root.path().join("builds"), Some(1 << 20)).unwrap();
        for (namespace, bytes) in [("blog", 300 << 10), ("shop", 900 << 10)] {
            let cache = all.open_private(namespace).unwrap();
            let key = Key::of(&"step");
            let _active = cache.begin_build().unwrap();
            assert!(cache.find(&key).is_none());
            let layer = cache.temp_directory().unwrap();
            fs::write(layer.0.join("file"), vec![1; bytes]).unwrap();
            cache.insert(&layer, "step", &key).unwrap().add_keys(&[key]);
            cache.save();
        }
        all.enforce_budget();
        assert_eq!(Partitions::open(&root.path().join("builds"), None).unwrap().namespaces(), ["blog"]);
    }
}
