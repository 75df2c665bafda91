//! Fast hash maps for per-packet lookups. Keys come from the managers, so an attacker cannot choose colliding keys.

use std::{
    collections::HashMap,
    hash::{BuildHasherDefault, Hasher},
};

/// A map whose keys are numbers or addresses.
pub type FastMap<K, V> = HashMap<K, V, BuildHasherDefault<FastHasher>>;

/// A multiplicative hash, much cheaper than a hash that resists hash flooding.
#[derive(Debug, Clone, Copy, Default)]
pub struct FastHasher(u64);

impl FastHasher {
    fn add(&mut self, word: u64) {
        self.0 = (self.0.rotate_left(5) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
}

impl Hasher for FastHasher {
    fn finish(&self) -> u64 {
        // Fold the high bits into the low ones: the map indexes by the low bits, but multiplication mixes the high bits
        // best.
        self.0 ^ (self.0 >> 32)
    }

    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.add(u64::from_le_bytes(word));
        }
    }

    fn write_u32(&mut self, number: u32) {
        self.add(number.into());
    }

    fn write_u64(&mut self, number: u64) {
        self.add(number);
    }

    fn write_usize(&mut self, number: usize) {
        self.add(number as u64);
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, hash::BuildHasher, net::Ipv4Addr};

    use super::*;

    #[test]
    fn adjacent_addresses_are_spread() {
        let build = BuildHasherDefault::<FastHasher>::default();
        let buckets: BTreeSet<u64> =
            (0..=255).map(|last| build.hash_one(Ipv4Addr::new(10, 50, 0, last)) % 1024).collect();
        assert!(buckets.len() > 150, "{} of 1024 buckets for 256 addresses", buckets.len());
    }
}
