//! Removes corrupt blobs, so that the next backup uploads them again. The next prune updates the index.

use crate::encoding::Id;
use crate::error::{Error, Result};
use crate::index::Index;
use crate::lock::Lock;
use crate::pack::Pack;
use crate::parallel;
use crate::storage::FileKind;
use crate::store::Store;
use crate::upload::Uploader;
use std::collections::HashSet;

/// Repairs the corrupt packs and returns their number. A shared lock is enough, because every readable blob stays
/// available.
pub fn repair(store: &Store) -> Result<u64> {
    let lock = Lock::shared(store)?;
    let index = Index::load(store)?;
    let mut seen = HashSet::new();
    let packs = index.files.iter().flat_map(|(_, file)| &file.packs);
    let packs: Vec<_> = packs.filter(|pack| index.is_intact(pack) && seen.insert(pack.id)).collect();
    let repaired = parallel::map(&packs, |pack| repair_pack(store, &lock, pack))?;
    Ok(repaired.into_iter().map(u64::from).sum())
}

/// Returns whether the pack was corrupt.
fn repair_pack(store: &Store, lock: &Lock, pack: &Pack) -> Result<bool> {
    let path = FileKind::Pack.path(pack.id);
    let bytes = store.storage.read(&path)?;
    if Id::of(&bytes) == pack.id {
        return Ok(false);
    }
    // Read the pack again to confirm the corruption, so that a transfer error cannot cause good data to be removed.
    if bytes.len() as u64 != pack.size() || store.storage.read(&path)? != bytes {
        return Err(Error::damaged(format!("the file {path} cannot be read reliably")));
    }
    let mut uploader = Uploader::new(store, HashSet::new())?;
    for blob in &pack.blobs {
        let ciphertext = bytes.get(blob.offset as usize..blob.end() as usize).unwrap_or_default();
        if blob.decode(&store.key, ciphertext).is_some() {
            uploader.add_encrypted(blob.key(), ciphertext, blob.uncompressed_length)?;
        }
    }
    uploader.finish()?;
    lock.confirm()?;
    store.remove(FileKind::Pack, pack.id)?;
    Ok(true)
}
