//! Caches the JSON of services between requests: Traefik, Portainer and Prometheus list all services every few
//! seconds, and few change in between.
//!
//! The cache key covers every input of the JSON. Entries therefore need no invalidation, and clients with different
//! views of a service get separate entries.

use rswarm_control::NetworkId;
use rswarm_control::model::Network;
use rswarm_proto::convert::service_bytes;
use rswarm_proto::v1 as pb;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};

/// The maximum bytes of JSON cached in each of the two generations.
const GENERATION_BYTES: usize = 1 << 20;

/// All sockets share one cache.
static CACHE: LazyLock<Cache> = LazyLock::new(Cache::default);

/// A service ID, and a hash of the inputs of the service's JSON.
pub(crate) type Key = (String, u64);

#[derive(Default)]
struct Cache {
    /// Randomly keyed, so that nobody can craft a collision between two versions of a service.
    hasher: RandomState,
    generations: Mutex<Generations>,
}

/// A two-generation cache. When full, the young generation replaces the old. A hit makes an entry young again.
#[derive(Default)]
struct Generations {
    young: BTreeMap<Key, Arc<str>>,
    young_bytes: usize,
    old: BTreeMap<Key, Arc<str>>,
}

/// A view of the cache for one set of networks, because the JSON of virtual IPs depends on the networks.
pub(crate) struct ServiceCache {
    cache: &'static Cache,
    networks: u64,
}

impl ServiceCache {
    /// Creates the cache view for these networks.
    pub(crate) fn for_networks(networks: &BTreeMap<NetworkId, Network>) -> Self {
        // The JSON of an address contains its network's prefix.
        let prefixes: Vec<(NetworkId, u8)> =
            networks.values().map(|network| (network.id, network.subnet.prefix_len())).collect();
        Self { cache: &CACHE, networks: CACHE.hasher.hash_one(prefixes) }
    }

    /// The cache key of a service in a response. Its JSON contains the status, if there is one.
    pub(crate) fn key(&self, service: &pb::Service, status: Option<&pb::ServiceStatus>) -> Key {
        let status = status.map(|status| (status.running, status.desired, status.completed, status.total));
        (service.id.clone(), self.cache.hasher.hash_one((self.networks, status, service_bytes(service))))
    }

    /// The JSON of a service, if it is cached.
    pub(crate) fn get(&self, key: &Key) -> Option<Arc<str>> {
        let mut generations = self.cache.generations.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(json) = generations.young.get(key) {
            return Some(json.clone());
        }
        let json = generations.old.remove(key)?;
        generations.add(key.clone(), json.clone());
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
        if let Some(before) = self.young.insert(key, json) {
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
        let key = |number: u64| ("web".to_owned(), number);
        for number in 0..100 {
            cache.add(key(number), text.clone());
            cache.add(key(number), text.clone());
            assert!(cache.young_bytes <= GENERATION_BYTES && cache.young.len() + cache.old.len() <= 8);
        }
        assert!(cache.young.contains_key(&key(99)) && !cache.old.contains_key(&key(9)));
        cache.add(key(100), "x".repeat(GENERATION_BYTES + 1).into());
        assert!(!cache.young.contains_key(&key(100)), "one service must not displace all others");
    }

    #[test]
    fn each_rendered_value_changes_the_cache_key() {
        let known = ServiceCache::for_networks(&BTreeMap::new());
        let service = pb::Service { id: "one".into(), revision: 1, ..Default::default() };
        let status = pb::ServiceStatus { running: 1, ..Default::default() };
        let key = known.key(&service, None);
        assert_eq!(known.key(&service, None), key);
        assert_ne!(known.key(&service, Some(&status)), key);
        assert_ne!(known.key(&pb::Service { revision: 2, ..service }, None), key);
        assert_eq!(known.get(&key), None);
        assert_eq!(known.add(key.clone(), "{}".to_owned()), known.get(&key).expect("it is kept"));
    }
}
