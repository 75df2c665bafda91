//! Storage together with its master key. Indexes, locks and snapshots are compressed and encrypted JSON files.

use crate::crypto::Key;
use crate::encoding::{Id, from_json, to_json};
use crate::error::{Error, Result};
use crate::storage::{FILE_BYTES_MAX, FileKind, Storage};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io::Read as _;
use std::sync::Arc;

pub const COMPRESSION_LEVEL: i32 = 3;
/// The first byte of a compressed document.
const COMPRESSED_MARKER: u8 = 2;

#[derive(Clone)]
pub struct Store {
    pub storage: Arc<dyn Storage>,
    pub key: Key,
}

impl Store {
    pub fn list(&self, kind: FileKind) -> Result<Vec<Id>> {
        // Skip empty files, which servers without atomic writes leave behind when their disk is full.
        Ok(kind.list(&*self.storage)?.into_iter().filter(|(_, size)| *size > 0).map(|(id, _)| id).collect())
    }

    pub fn load<T: DeserializeOwned>(&self, kind: FileKind, id: Id) -> Result<T> {
        let path = kind.path(id);
        let bytes = self.storage.read(&path)?;
        let json = self.key.decrypt(&bytes).filter(|_| Id::of(&bytes) == id).and_then(decompress);
        from_json(&path, &json.ok_or_else(|| Error::damaged(format!("the file {path} is corrupt")))?)
    }

    /// Returns the ID and the size of the new file.
    pub fn save(&self, kind: FileKind, document: &impl Serialize) -> Result<(Id, u64)> {
        let mut plaintext = vec![COMPRESSED_MARKER];
        plaintext.extend(zstd::bulk::compress(&to_json(document)?, COMPRESSION_LEVEL)?);
        let bytes = self.key.encrypt(&plaintext)?;
        let id = Id::of(&bytes);
        let size = bytes.len() as u64;
        let written = self.storage.write(&kind.path(id), bytes.into());
        // A failed write may still have created the file, so remove it. Index files are kept, because another backup
        // may already rely on them.
        if written.is_err() && kind != FileKind::Index {
            let _ = self.remove(kind, id);
        }
        written?;
        Ok((id, size))
    }

    pub fn remove(&self, kind: FileKind, id: Id) -> Result<()> {
        Ok(self.storage.remove(&kind.path(id))?)
    }
}

fn decompress(plaintext: Vec<u8>) -> Option<Vec<u8>> {
    let Some(compressed) = plaintext.strip_prefix(&[COMPRESSED_MARKER]) else { return Some(plaintext) };
    let mut json = Vec::new();
    zstd::Decoder::with_buffer(compressed).ok()?.take(FILE_BYTES_MAX).read_to_end(&mut json).ok()?;
    Some(json)
}
