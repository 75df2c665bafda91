//! Caches the hashes of uploaded files. buildx lists files without hashes, so otherwise every build would upload them
//! all. Like BuildKit, we assume that a file is unchanged if its size and modification time are the same.

use super::messages::Stat;
use bytes::Bytes;
use ring::digest::{Digest, SHA256, digest};
use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

/// The capacity of each of the hash cache's two generations. A full one takes about 6 MB.
const GENERATION_ENTRIES_MAX: usize = 100_000;

type Key = [u8; 16];
type Generations = [HashMap<Key, [u8; 32]>; 2];

/// An approximate LRU cache: when the current generation is full, it replaces the previous one.
#[derive(Default)]
pub(crate) struct HashCache(Mutex<Generations>);

impl HashCache {
    /// The file's SHA-256; empty if it is unknown.
    pub(super) fn get(&self, shared_key: &str, file: &Stat) -> Bytes {
        let Some(key) = key(shared_key, file) else { return Bytes::new() };
        let mut generations = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(&hash) = generations.iter().find_map(|hashes| hashes.get(&key)) else { return Bytes::new() };
        insert(&mut generations, key, hash);
        Bytes::copy_from_slice(&hash)
    }

    pub(super) fn insert(&self, shared_key: &str, file: &Stat, hash: Digest) {
        if let (Some(key), Some(hash)) = (key(shared_key, file), hash.as_ref().first_chunk()) {
            insert(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner), key, *hash);
        }
    }
}

fn insert([current, previous]: &mut Generations, key: Key, hash: [u8; 32]) {
    current.insert(key, hash);
    if current.len() >= GENERATION_ENTRIES_MAX {
        *previous = std::mem::take(current);
    }
}

/// Derives a file's cache key. Returns `None` without a shared key, because the files of different clients could then
/// be confused, and for an mtime in whole seconds, which a tool set and may have reused for different contents.
fn key(shared_key: &str, file: &Stat) -> Option<Key> {
    let prefix = format!("{shared_key:?} {} {} ", file.size, file.modified_ns);
    let hash = digest(&SHA256, &[prefix.as_bytes(), &file.path].concat());
    hash.as_ref()
        .first_chunk()
        .copied()
        .filter(|_| !shared_key.is_empty() && file.modified_ns % 1_000_000_000 != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_applies_only_to_the_same_file_of_the_same_client() {
        let file = |path: &'static str, size, modified_ns| Stat {
            path: path.into(),
            size,
            modified_ns,
            ..Default::default()
        };
        let cache = HashCache::default();
        let hash = digest(&SHA256, b"x");
        cache.insert("app", &file("a", 1, 1), hash);
        cache.insert("", &file("a", 1, 1), hash);
        cache.insert("app", &file("a", 1, 0), hash);
        assert!(cache.get("app", &file("a", 1, 0)).is_empty(), "a normalized time says nothing");
        assert_eq!(cache.get("app", &file("a", 1, 1)), hash.as_ref());
        for (key, path, size, time) in
            [("", "a", 1, 1), ("web", "a", 1, 1), ("app", "b", 1, 1), ("app", "a", 2, 1), ("app", "a", 1, 2)]
        {
            assert!(cache.get(key, &file(path, size, time)).is_empty());
        }
    }
}
