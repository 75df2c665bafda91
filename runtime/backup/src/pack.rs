//! Pack files: individually encrypted blobs, followed by an encrypted header that lists them, and its length.

use crate::crypto::{Key, OVERHEAD_BYTES};
use crate::encoding::{Id, nullable};
use crate::error::Result;
use serde::{Deserialize, Serialize};
use std::num::NonZeroU32;

/// The size at which a pack is complete.
pub const PACK_BYTES: u64 = if cfg!(test) { 512 << 10 } else { 8 << 20 };
/// The maximum size of a blob's plaintext. Only the trees of huge directories come close.
pub const BLOB_BYTES_MAX: usize = 256 << 20;
const PACK_BLOBS_MAX: usize = 10_000;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BlobKind {
    Data = 0,
    Tree = 1,
}

pub type BlobKey = (BlobKind, Id);

/// A blob's position in its pack.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Blob {
    pub id: Id,
    #[serde(rename = "type")]
    pub kind: BlobKind,
    pub offset: u32,
    pub length: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uncompressed_length: Option<NonZeroU32>,
}

impl Blob {
    pub fn key(&self) -> BlobKey {
        (self.kind, self.id)
    }

    pub fn end(&self) -> u64 {
        u64::from(self.offset) + u64::from(self.length)
    }

    /// The number of bytes that the blob occupies in the pack, including its header entry.
    pub fn packed_size(&self) -> u64 {
        u64::from(self.length) + if self.uncompressed_length.is_some() { 41 } else { 37 }
    }

    /// Returns the plaintext, if both the MAC and the hash match.
    pub fn decode(&self, key: &Key, ciphertext: &[u8]) -> Option<Vec<u8>> {
        let mut plaintext = key.decrypt(ciphertext)?;
        if let Some(length) = self.uncompressed_length {
            plaintext = zstd::bulk::decompress(&plaintext, BLOB_BYTES_MAX.min(length.get() as usize)).ok()?;
        }
        (Id::of(&plaintext) == self.id).then_some(plaintext)
    }
}

/// A pack as an index describes it.
#[derive(Clone, Serialize, Deserialize)]
pub struct Pack {
    pub id: Id,
    #[serde(deserialize_with = "nullable")]
    pub blobs: Vec<Blob>,
}

impl Pack {
    pub fn size(&self) -> u64 {
        self.blobs.iter().map(Blob::packed_size).sum::<u64>() + OVERHEAD_BYTES + 4
    }
}

#[derive(Default)]
pub struct PackBuilder {
    bytes: Vec<u8>,
    blobs: Vec<Blob>,
}

impl PackBuilder {
    pub fn add(&mut self, (kind, id): BlobKey, ciphertext: &[u8], uncompressed_length: Option<NonZeroU32>) {
        let offset = self.bytes.len() as u32;
        let length = ciphertext.len() as u32;
        self.blobs.push(Blob { id, kind, offset, length, uncompressed_length });
        self.bytes.extend_from_slice(ciphertext);
    }

    pub fn is_empty(&self) -> bool {
        self.blobs.is_empty()
    }

    pub fn is_full(&self) -> bool {
        self.bytes.len() as u64 >= PACK_BYTES || self.blobs.len() >= PACK_BLOBS_MAX
    }

    pub fn finish(mut self, key: &Key) -> Result<(Pack, Vec<u8>)> {
        let mut header = Vec::new();
        for blob in &self.blobs {
            header.push(blob.kind as u8 | u8::from(blob.uncompressed_length.is_some()) << 1);
            header.extend(blob.length.to_le_bytes());
            header.extend(blob.uncompressed_length.iter().flat_map(|length| length.get().to_le_bytes()));
            header.extend(blob.id.0);
        }
        let header = key.encrypt(&header)?;
        self.bytes.extend(&header);
        self.bytes.extend((header.len() as u32).to_le_bytes());
        Ok((Pack { id: Id::of(&self.bytes), blobs: self.blobs }, self.bytes))
    }
}
