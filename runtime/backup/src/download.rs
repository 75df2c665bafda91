//! Reads blobs with few requests.

use crate::encoding::Id;
use crate::error::{Error, Result};
use crate::index::{Index, Location};
use crate::pack::BlobKind;
use crate::parallel;
use crate::storage::FileKind;
use crate::store::Store;
use bytes::Bytes;
use std::collections::VecDeque;

/// The number of bytes of blobs that callers fetch in one batch.
pub const BATCH_BYTES: u64 = if cfg!(test) { 2 << 20 } else { 32 << 20 };
/// Reading this many unneeded bytes is cheaper than another request.
const GAP_BYTES_MAX: u64 = 512 << 10;
/// Packs are divided into sections of this size. A range request only covers blobs that start in the same section.
const SECTION_BYTES: u32 = 8 << 20;
const WINDOW_BYTES: u64 = 512 << 10;
const WINDOWS_MAX: usize = 64;

/// A blob that has been read but not yet verified.
pub struct FetchedBlob {
    pub location: Location,
    pub ciphertext: Vec<u8>,
}

impl FetchedBlob {
    pub fn decode(&self, store: &Store) -> Result<Vec<u8>> {
        let corrupt =
            || Error::damaged(format!("the file {} is corrupt", FileKind::Pack.path(self.location.pack)));
        self.location.blob.decode(&store.key, &self.ciphertext).ok_or_else(corrupt)
    }

    /// Copies the blob out of a range that begins at `start`. If the range is too short, decoding fails.
    fn extract(location: Location, start: u64, range: &[u8]) -> Self {
        let blob = (u64::from(location.blob.offset) - start) as usize..(location.blob.end() - start) as usize;
        Self { location, ciphertext: range.get(blob).unwrap_or_default().to_vec() }
    }
}

/// Reads blobs in parallel, and adjacent ones with a single request.
pub fn fetch(store: &Store, mut locations: Vec<Location>) -> Result<Vec<FetchedBlob>> {
    locations.sort_unstable_by_key(|location| (location.pack, location.blob.offset));
    let is_adjacent = |a: &Location, b: &Location| {
        (a.pack, a.blob.offset / SECTION_BYTES) == (b.pack, b.blob.offset / SECTION_BYTES)
            && u64::from(b.blob.offset) <= a.blob.end() + GAP_BYTES_MAX
    };
    let groups = parallel::map(&locations.chunk_by(is_adjacent).collect::<Vec<_>>(), |group| {
        let start = u64::from(group[0].blob.offset);
        let end = group[group.len() - 1].blob.end();
        let range = store.storage.read_range(&FileKind::Pack.path(group[0].pack), start, end - start)?;
        Ok(group.iter().map(|location| FetchedBlob::extract(*location, start, &range)).collect::<Vec<_>>())
    })?;
    Ok(groups.into_iter().flatten().collect())
}

/// An LRU cache of aligned ranges of packs. Trees are discovered one at a time, but stored next to each other.
#[derive(Default)]
pub struct TreeCache {
    windows: VecDeque<((Id, u64), Bytes)>,
}

impl TreeCache {
    pub fn read(&mut self, store: &Store, index: &Index, id: Id) -> Result<Vec<u8>> {
        let location = index.locate((BlobKind::Tree, id))?;
        let Location { pack, blob } = location;
        let path = FileKind::Pack.path(pack);
        let offset = u64::from(blob.offset);
        let start = offset - offset % WINDOW_BYTES;
        let end = index.pack_sizes.get(&pack).map_or(0, |size| (start + WINDOW_BYTES).min(*size));
        if blob.end() > end {
            let ciphertext = store.storage.read_range(&path, offset, blob.length.into())?.into();
            return FetchedBlob { location, ciphertext }.decode(store);
        }
        let position = self.windows.iter().position(|(key, _)| *key == (pack, start));
        let window = match position.and_then(|position| self.windows.remove(position)) {
            Some((_, window)) => window,
            None => store.storage.read_range(&path, start, end - start)?,
        };
        let plaintext = FetchedBlob::extract(location, start, &window).decode(store)?;
        self.windows.push_front(((pack, start), window));
        self.windows.truncate(WINDOWS_MAX);
        Ok(plaintext)
    }
}
