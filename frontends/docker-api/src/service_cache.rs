//! Caches the JSON of services between requests: Traefik, Portainer and Prometheus list all services every few
//! seconds, and few change in between.
//!
//! The cache key covers every input of the JSON. Entries therefore need no invalidation, and clients with different
//! views of a service get separate entries.

use rswarm_control::NetworkId;
use rswarm_control::model::{Network, Service};
use rswarm_proto::convert::service_bytes;
use rswarm_proto::v1 as pb;
use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, LazyLock, Mutex, PoisonError, Weak};

/// The maximum bytes of JSON cached in each of the two generations.
const GENERATION_BYTES: usize = 1 << 20;

/// All sockets share one cache.
static CACHE: LazyLock<Cache> = LazyLock::new(Cache::default);

/// Identifies the inputs of a service's JSON.
#[derive(Clone, Debug)]
pub(crate) struct Key {
    hash: u64,
    /// Keeps the service's allocation alive, so that its memory address, which is part of the hash, is not reused.
    _service: Weak<Service>,
}

impl From<u64> for Key {
    fn from(hash: u64) -> Self {
        Self { hash, _service: Weak::new() }
    }
}

#[derive(Default)]
struct Cache {
    /// Randomly keyed, so that nobody can craft a collision between two versions of a service.
    hasher: RandomState,
    generations: Mutex<Generations>,
}

/// A two-generation cache. When full, the young generation replaces the old. A hit makes an entry young again.
#[derive(Default)]
struct Generations {
    young: HashMap<u64, (Key, Arc<str>)>,
    young_bytes: usize,
    old: HashMap<u64, (Key, Arc<str>)>,
}

/// A view of the cache for one set of networks, because the JSON of virtual IPs depends on the networks.
pub(crate) struct ServiceCache {
    cache: &'static Cache,
    networks: u64,
}

impl ServiceCache {
    /// Creates the cache view for these networks.
    pub(crate) fn for_networks(networks: &BTreeMap<NetworkId, Network>) -> Self {
        // Hash the subnet prefix lengths, because a service's JSON shows virtual IPs in CIDR notation.
        let prefixes: Vec<(NetworkId, u8)> =
            networks.values().map(|network| (network.id, network.subnet.prefix_len())).collect();
        Self { cache: &CACHE, networks: CACHE.hasher.hash_one(prefixes) }
    }

    /// The cache key of a service from a daemon response. It covers `status`, which is part of the cached JSON.
    pub(crate) fn key(&self, service: &pb::Service, status: Option<&pb::ServiceStatus>) -> Key {
        self.cache.hasher.hash_one((self.networks, status, service_bytes(service))).into()
    }

    /// The JSON of a service from a snapshot of the cluster state, from the cache or from `serialize`. Hashing the
    /// pointer is enough, because changing or masking a service allocates a new `Arc`.
    pub(crate) fn get_by_pointer(
        &self,
        service: &Arc<Service>,
        status: Option<&pb::ServiceStatus>,
        serialize: impl FnOnce() -> String,
    ) -> Arc<str> {
        let hash = self.cache.hasher.hash_one((self.networks, status, Arc::as_ptr(service)));
        let cached = self.get(&hash.into());
        cached.unwrap_or_else(|| self.add(Key { hash, _service: Arc::downgrade(service) }, serialize()))
    }

    /// The JSON of a service, if it is cached.
    pub(crate) fn get(&self, key: &Key) -> Option<Arc<str>> {
        let mut generations = self.cache.generations.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, json)) = generations.young.get(&key.hash) {
            return Some(json.clone());
        }
        let (key, json) = generations.old.remove(&key.hash)?;
        generations.add(key, json.clone());
        Some(json)
    }

    pub(crate) fn add(&self, key: Key, json: String) -> Arc<str> {
        let json: Arc<str> = json.into();
        self.cache.generations.lock().unwrap_or_else(PoisonError::into_inner).add(key, json.clone());
        json
    }
}

impl Generations {
    fn add(&mut self, key: Key, json: Arc<str>) {
        if json.len() > GENERATION_BYTES {
            return;
        }
        if self.young_bytes + json.len() > GENERATION_BYTES {
            self.old = std::mem::take(&mut self.young);
            self.young_bytes = 0;
        }
        self.young_bytes += json.len();
        if let Some((_, before)) = self.young.insert(key.hash, (key, json)) {
            self.young_bytes -= before.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requested_services_stay_cached_and_others_are_evicted() {
        let mut cache = Generations::default();
        let text: Arc<str> = "x".repeat(GENERATION_BYTES / 4).into();
        let key = <Key as From<u64>>::from;
        for number in 0..100 {
            cache.add(key(number), text.clone());
            cache.add(key(number), text.clone());
            assert!(cache.young_bytes <= GENERATION_BYTES && cache.young.len() + cache.old.len() <= 8);
        }
        assert!(cache.young.contains_key(&99) && !cache.old.contains_key(&9));
        cache.add(key(100), "x".repeat(GENERATION_BYTES + 1).into());
        assert!(!cache.young.contains_key(&100), "one service must not displace all others");
    }

    #[test]
    fn each_rendered_value_changes_the_cache_key() {
        let known = ServiceCache::for_networks(&BTreeMap::new());
        let service = pb::Service { id: "one".into(), revision: 1, ..Default::default() };
        let status = pb::ServiceStatus { running: 1, ..Default::default() };
        let key = known.key(&service, None);
        assert_eq!(known.key(&service, None).hash, key.hash);
        assert_ne!(known.key(&service, Some(&status)).hash, key.hash);
        assert_ne!(known.key(&pb::Service { revision: 2, ..service }, None).hash, key.hash);
        assert_eq!(known.get(&key), None);
        assert_eq!(known.add(key.clone(), "{}".to_owned()), known.get(&key).expect("it is kept"));
    }
}
