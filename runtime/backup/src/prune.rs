//! Removes snapshots, and the data that no remaining snapshot needs.
//!
//! Nothing is removed until the indexes and all remaining snapshots and trees have been read, and all their blobs
//! located. Unused packs are removed first, so that a nearly full destination has space for repacking.

use crate::download::{self, BATCH_BYTES, FetchedBlob, TreeCache};
use crate::encoding::Id;
use crate::error::{Error, Result};
use crate::index::{Index, IndexFile, Location};
use crate::lock::Lock;
use crate::pack::{BlobKey, BlobKind, PACK_BYTES};
use crate::snapshot::Snapshot;
use crate::storage::FileKind;
use crate::store::Store;
use crate::upload::Uploader;
use crate::{parallel, tree};
use std::collections::{HashMap, HashSet};
use std::mem;

/// The maximum number of bytes that one prune repacks, which bounds its duration and extra space. The rest is left to
/// the next prune.
const REPACK_BYTES_MAX: u64 = 2 << 30;
/// Small packs and index files are merged once there are more of them than this.
const SMALL_FILES_MAX: usize = 16;
const REMOVALS_PER_LOCK_CHECK: usize = 60;

/// The outcome of a prune.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PruneOutcome {
    /// The snapshots are removed.
    Done {
        /// The reduction in the total size of the pack files.
        freed_bytes: u64,
    },
    /// Nothing is removed, because another process holds a lock.
    Skipped,
}

pub fn prune(store: &Store, forget: &[String]) -> Result<PruneOutcome> {
    match Lock::exclusive(store) {
        Ok(lock) => Ok(PruneOutcome::Done { freed_bytes: Pruner { store, lock }.run(forget)? }),
        Err(Error::Locked(_)) => Ok(PruneOutcome::Skipped),
        Err(error) => Err(error),
    }
}

struct Pruner<'a> {
    store: &'a Store,
    lock: Lock,
}

impl Pruner<'_> {
    fn run(&self, forget: &[String]) -> Result<u64> {
        let snapshots = self.store.list(FileKind::Snapshot)?.into_iter();
        let (forgotten, retained): (Vec<_>, Vec<_>) =
            snapshots.partition(|id| forget.contains(&id.to_string()));
        let index = self.load_index()?;
        let used = self.find_used(&index, &retained)?;
        let mut used_bytes = HashMap::new();
        for key in &used {
            let Location { pack, blob } = index.locate(*key)?;
            *used_bytes.entry(pack).or_default() += blob.packed_size();
        }
        let sparse = select_for_repacking(&index.pack_sizes, &used_bytes);
        let locations = used.iter().filter_map(|key| index.locate(*key).ok());
        let moved: Vec<_> = locations.filter(|location| sparse.contains(&location.pack)).collect();
        // Verify duplicated blobs before removing their other copies, one of which may be the only intact copy.
        self.read_verified(find_duplicated(&index, &used), |_| Ok(()))?;

        self.remove(FileKind::Snapshot, &forgotten)?;
        let freed_bytes = self.retain_packs(index, |pack| used_bytes.contains_key(pack))?;
        if moved.is_empty() {
            return Ok(freed_bytes);
        }
        let added_bytes = match self.repack(moved) {
            Err(error) if error.is_full() => return Ok(freed_bytes),
            result => result?,
        };
        let repacked_bytes = self.retain_packs(self.load_index()?, |pack| !sparse.contains(pack))?;
        Ok(freed_bytes.saturating_add(repacked_bytes).saturating_sub(added_bytes))
    }

    fn load_index(&self) -> Result<Index> {
        let mut index = Index::load(self.store)?;
        index.damage.take().map_or(Ok(index), Err)
    }

    fn find_used(&self, index: &Index, snapshots: &[Id]) -> Result<HashSet<BlobKey>> {
        let mut trees =
            parallel::map(snapshots, |id| Ok(self.store.load::<Snapshot>(FileKind::Snapshot, *id)?.tree))?;
        let mut used = HashSet::new();
        let mut cache = TreeCache::default();
        while let Some(id) = trees.pop() {
            self.lock.ensure_not_lost()?;
            if used.insert((BlobKind::Tree, id)) {
                for child in tree::parse(id, &cache.read(self.store, index, id)?)? {
                    trees.extend(child.node.subtree);
                    used.extend(child.node.content.into_iter().map(|id| (BlobKind::Data, id)));
                }
            }
        }
        Ok(used)
    }

    fn repack(&self, locations: Vec<Location>) -> Result<u64> {
        let mut uploader = Uploader::new(self.store, HashSet::new())?;
        self.read_verified(locations, |FetchedBlob { location, ciphertext }| {
            uploader.add_encrypted(location.blob.key(), &ciphertext, location.blob.uncompressed_length)
        })?;
        uploader.finish()
    }

    fn read_verified(
        &self,
        mut locations: Vec<Location>,
        mut sink: impl FnMut(FetchedBlob) -> Result<()>,
    ) -> Result<()> {
        locations.sort_unstable_by_key(|location| (location.pack, location.blob.offset));
        let mut bytes = 0;
        let batches = locations.split_inclusive(|location| {
            bytes = bytes % BATCH_BYTES + u64::from(location.blob.length);
            bytes >= BATCH_BYTES
        });
        for batch in batches {
            self.lock.ensure_not_lost()?;
            for blob in download::fetch(self.store, batch.to_vec())? {
                blob.decode(self.store)?;
                sink(blob)?;
            }
        }
        Ok(())
    }

    /// Removes the packs that `is_retained` rejects, after removing the index files that mention them. Returns the
    /// total size of those packs.
    fn retain_packs(&self, index: Index, is_retained: impl Fn(&Id) -> bool) -> Result<u64> {
        let indexed: HashSet<_> =
            index.files.iter().flat_map(|(_, file)| &file.packs).map(|pack| pack.id).collect();
        let removed = index.pack_sizes.keys().copied().filter(|pack| !is_retained(pack));
        let (unused, orphans): (Vec<_>, Vec<_>) = removed.clone().partition(|pack| indexed.contains(pack));
        self.remove(FileKind::Pack, &orphans)?;
        for obsolete in self.rewrite_index(&index, &is_retained)? {
            self.remove(FileKind::Index, &[obsolete])?;
        }
        self.remove(FileKind::Pack, &unused)?;
        Ok(removed.map(|pack| index.pack_sizes[&pack]).fold(0, u64::saturating_add))
    }

    /// Writes replacements for the index files that change, and returns the IDs of the replaced ones.
    fn rewrite_index(&self, index: &Index, is_retained: impl Fn(&Id) -> bool) -> Result<Vec<Id>> {
        let should_merge = index.files.iter().filter(|(_, file)| !file.is_full()).count() > SMALL_FILES_MAX;
        let mut seen = HashSet::new();
        let mut obsolete = Vec::new();
        let mut replacement = IndexFile::default();
        for (id, file) in &index.files {
            let packs = file.packs.iter().filter(|pack| is_retained(&pack.id) && index.is_intact(pack));
            let packs: Vec<_> = packs.filter(|pack| seen.insert(pack.id)).collect();
            if packs.len() == file.packs.len() && (file.is_full() || !should_merge) {
                continue;
            }
            obsolete.push(*id);
            for pack in packs {
                replacement.packs.push(pack.clone());
                if replacement.is_full() {
                    self.store.save(FileKind::Index, &mem::take(&mut replacement))?;
                }
            }
        }
        if !replacement.packs.is_empty() {
            self.store.save(FileKind::Index, &replacement)?;
        }
        Ok(obsolete)
    }

    fn remove(&self, kind: FileKind, ids: &[Id]) -> Result<()> {
        for batch in ids.chunks(REMOVALS_PER_LOCK_CHECK) {
            self.lock.confirm()?;
            parallel::map(batch, |id| self.store.remove(kind, *id))?;
        }
        Ok(())
    }
}

/// The preferred copies of the used blobs that are also in another pack.
fn find_duplicated(index: &Index, used: &HashSet<BlobKey>) -> Vec<Location> {
    let mut duplicated = Vec::new();
    for pack in index.files.iter().flat_map(|(_, file)| &file.packs) {
        let keys = pack.blobs.iter().map(|blob| blob.key()).filter(|key| used.contains(key));
        duplicated.extend(keys.filter_map(|key| index.locate(key).ok()).filter(|copy| copy.pack != pack.id));
    }
    duplicated
}

/// Selects the packs that are less than half used, and the small ones if there are many, cheapest first.
fn select_for_repacking(sizes: &HashMap<Id, u64>, used_bytes: &HashMap<Id, u64>) -> HashSet<Id> {
    let is_small = |pack: &Id| sizes[pack] < PACK_BYTES / 16;
    let should_merge = used_bytes.keys().filter(|pack| is_small(pack)).count() > SMALL_FILES_MAX;
    let mut candidates: Vec<_> = used_bytes.iter().map(|(pack, used)| (*used, *pack)).collect();
    candidates.retain(|(used, pack)| *used < sizes[pack] / 2 || (should_merge && is_small(pack)));
    candidates.sort_unstable();
    let within_limit = candidates.into_iter().scan(0, |total, (used, pack)| {
        *total += used;
        (*total <= REPACK_BYTES_MAX).then_some(pack)
    });
    within_limit.collect()
}
