//! The repository index, which maps each blob to the pack file that contains it.

use crate::encoding::{Id, nullable};
use crate::error::{Error, Result};
use crate::pack::{Blob, BlobKey, Pack};
use crate::parallel;
use crate::storage::FileKind;
use crate::store::Store;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;

/// The number of blobs at which an index file is complete.
const BLOBS_PER_INDEX_FILE: usize = if cfg!(test) { 8 } else { 30_000 };
const BLOBS_MAX: usize = 64 << 20;

#[derive(Default, Serialize, Deserialize)]
pub struct IndexFile {
    #[serde(deserialize_with = "nullable")]
    pub packs: Vec<Pack>,
}

impl IndexFile {
    pub fn is_full(&self) -> bool {
        self.packs.iter().map(|pack| pack.blobs.len()).sum::<usize>() >= BLOBS_PER_INDEX_FILE
    }
}

#[derive(Clone, Copy)]
pub struct Location {
    pub pack: Id,
    pub blob: Blob,
}

/// All index files, checked against the packs that exist.
#[derive(Default)]
pub struct Index {
    pub files: Vec<(Id, IndexFile)>,
    /// The sizes of all stored packs, whether or not they are indexed.
    pub pack_sizes: HashMap<Id, u64>,
    /// The error from a corrupt index file that was skipped. It is not always fatal: a backup uploads the affected
    /// blobs again, and a restore may not need them.
    pub damage: Option<Error>,
    /// For each blob, the position of its index file in `files`, of its pack in that file, and of the blob in that
    /// pack.
    positions: HashMap<BlobKey, [u32; 3]>,
}

impl Index {
    pub fn load(store: &Store) -> Result<Self> {
        // Packs are written before their index file, so list the index files first to be sure of seeing all their
        // packs.
        let ids = store.list(FileKind::Index)?;
        let pack_sizes = FileKind::Pack.list(&*store.storage)?.into_iter().collect();
        let mut index = Self { pack_sizes, ..Self::default() };
        let mut blob_count = 0;
        for batch in ids.chunks(parallel::THREADS) {
            for (id, file) in
                parallel::map(batch, |id| Ok((*id, store.load::<IndexFile>(FileKind::Index, *id))))?
            {
                match file {
                    Ok(file) => {
                        blob_count += file.packs.iter().map(|pack| pack.blobs.len() + 1).sum::<usize>();
                        index.insert(id, file);
                    }
                    Err(error @ Error::Damaged(_)) => index.damage = Some(error),
                    Err(error) => return Err(error),
                }
            }
            if blob_count > BLOBS_MAX {
                return Err(Error::damaged(format!("its index has more than {BLOBS_MAX} entries")));
            }
        }
        Ok(index)
    }

    pub fn into_keys(self) -> impl Iterator<Item = BlobKey> {
        self.positions.into_keys()
    }

    pub fn locate(&self, key: BlobKey) -> Result<Location> {
        let missing =
            || Error::damaged(format!("the pack or index with blob {} is missing or corrupt", key.1));
        let [file, pack, blob] =
            self.positions.get(&key).ok_or_else(missing)?.map(|position| position as usize);
        let pack = &self.files[file].1.packs[pack];
        Ok(Location { pack: pack.id, blob: pack.blobs[blob] })
    }

    /// Whether the pack is stored with the size that its description implies.
    pub fn is_intact(&self, pack: &Pack) -> bool {
        let size = pack.size();
        self.pack_sizes.get(&pack.id) == Some(&size) && pack.blobs.iter().all(|blob| blob.end() <= size)
    }

    fn insert(&mut self, id: Id, file: IndexFile) {
        for (pack_position, pack) in (0..).zip(&file.packs) {
            if self.is_intact(pack) {
                for (blob_position, blob) in (0..).zip(&pack.blobs) {
                    self.positions
                        .insert(blob.key(), [self.files.len() as u32, pack_position, blob_position]);
                }
            }
        }
        self.files.push((id, file));
    }
}
