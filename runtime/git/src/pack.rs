//! Indexes a pack in memory, and decodes its objects on demand. Objects are found by the hash of their contents, so a
//! commit's ID authenticates its files.

use crate::limits::{DECODE_BYTES_MAX, EXPANDED_BYTES_MAX, Fix, OBJECTS_MAX, TooLarge};
use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use gix_hash::{Kind::Sha1, ObjectId};
use gix_object::Kind;
use gix_pack::cache::DecodeEntry;
use gix_pack::data::{Entry, File, decode::entry::ResolvedBase, entry::Header};
use gix_zlib::{Inflate, Status};
use std::collections::BTreeMap;

const HEADER_BYTES: u64 = 12;
const CHUNK_BYTES: usize = 64 << 10;
const CACHE_BYTES_MAX: usize = 8 << 20;
/// What an entry of the cache costs besides its data.
const CACHE_ENTRY_BYTES: usize = 100;
const CORRUPT: &str = "the pack has an object that is corrupt";

pub(crate) struct Pack {
    pub bytes: Bytes,
    /// Whether some deltas are missing from the index because they could not be decoded. That matters only if one of
    /// them is needed.
    pub has_skipped: bool,
    file: File<Bytes>,
    objects: BTreeMap<ObjectId, Object>,
}

pub(crate) struct Object {
    pub kind: Kind,
    pub size: u64,
    entry: Entry,
}

/// The buffers that all packs share.
#[derive(Default)]
pub(crate) struct Decoder {
    inflate: Inflate,
    cache: Cache,
}

/// Recently decoded deltas by pack and offset, because each is usually the base of the next.
#[derive(Default)]
struct Cache {
    objects: BTreeMap<(u32, u64), (Kind, Vec<u8>)>,
    bytes: usize,
}

/// The base of a delta, which must be indexed before the delta.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Base {
    Offset(u64),
    Id(ObjectId),
}

/// The state of indexing.
#[derive(Default)]
struct Progress {
    /// The deltas by their bases, because a delta may precede its base.
    waiting: BTreeMap<Base, Vec<Entry>>,
    /// The indexed objects whose deltas have not been looked at.
    ready: Vec<Base>,
    expanded_bytes: u64,
}

impl Pack {
    /// Hashes all objects, one at a time. `number` must differ between the packs of one `decoder`.
    pub fn index(bytes: Bytes, number: u32, decoder: &mut Decoder) -> Result<Self> {
        let mut file = File::from_data(bytes.clone(), "pack".into(), Sha1)?;
        file.id = number;
        let count = file.num_objects();
        ensure!(
            count <= OBJECTS_MAX,
            TooLarge::count("the download", OBJECTS_MAX as usize, "objects", Fix::ShrinkRepository)
        );

        let file = file.with_alloc_limit_bytes(Some(DECODE_BYTES_MAX));
        let mut pack = Self { bytes, has_skipped: false, file, objects: BTreeMap::new() };
        let mut progress = Progress::default();
        pack.index_whole_objects(&mut progress, &mut decoder.inflate)?;
        pack.index_deltas(&mut progress, decoder)?;
        ensure!(progress.waiting.is_empty() || pack.has_skipped, "the pack has a delta without its base");
        Ok(pack)
    }

    pub fn find(&self, id: ObjectId) -> Option<&Object> {
        self.objects.get(&id)
    }

    pub fn read(&self, object: &Object, decoder: &mut Decoder) -> Result<Vec<u8>> {
        let mut data = Vec::new();
        self.decode(&object.entry, &mut data, decoder)?;
        // Deltas are applied in a buffer that can be much larger than their result.
        data.shrink_to_fit();
        Ok(data)
    }

    fn index_whole_objects(&mut self, progress: &mut Progress, inflate: &mut Inflate) -> Result<()> {
        let mut offset = HEADER_BYTES;
        let mut chunk = vec![0; CHUNK_BYTES];
        for _ in 0..self.file.num_objects() {
            let entry = self.file.entry(offset)?;
            let size = entry.decompressed_size;
            progress.add_size(size)?;

            let Some(kind) = entry.header.as_kind() else {
                let base = match entry.header {
                    Header::OfsDelta { base_distance } => Base::Offset(offset.saturating_sub(base_distance)),
                    Header::RefDelta { base_id } => Base::Id(base_id),
                    Header::Commit | Header::Tree | Header::Blob | Header::Tag => bail!(CORRUPT),
                };
                offset = self.stream(&entry, inflate, &mut chunk, |_| ())?;
                progress.waiting.entry(base).or_default().push(entry);
                continue;
            };
            let mut hasher = gix_hash::hasher(Sha1);
            hasher.update(&gix_object::encode::loose_header(kind, size));
            offset = self.stream(&entry, inflate, &mut chunk, |data| hasher.update(data))?;
            self.add(hasher.try_finalize()?, Object { kind, size, entry }, progress);
        }
        Ok(())
    }

    fn index_deltas(&mut self, progress: &mut Progress, decoder: &mut Decoder) -> Result<()> {
        let mut data = Vec::new();
        while let Some(base) = progress.ready.pop() {
            for entry in progress.waiting.remove(&base).unwrap_or_default() {
                let Ok(kind) = self.decode(&entry, &mut data, decoder) else {
                    self.has_skipped = true;
                    continue;
                };
                let size = data.len() as u64;
                progress.add_size(size)?;
                let id = gix_object::compute_hash(Sha1, kind, &data)?;
                self.add(id, Object { kind, size, entry }, progress);
            }
        }
        Ok(())
    }

    fn add(&mut self, id: ObjectId, object: Object, progress: &mut Progress) {
        progress.ready.extend([Base::Id(id), Base::Offset(object.entry.pack_offset())]);
        // Keep the first copy of an object, because a later one could be a delta against itself.
        self.objects.entry(id).or_insert(object);
    }

    /// Decompresses an entry in chunks, and returns the offset of the next one, which nothing else reveals.
    fn stream(
        &self,
        entry: &Entry,
        inflate: &mut Inflate,
        chunk: &mut [u8],
        mut visit: impl FnMut(&[u8]),
    ) -> Result<u64> {
        let mut offset = entry.data_offset;
        let mut remaining = entry.decompressed_size;
        inflate.reset();
        loop {
            let input = self.bytes.get(offset as usize..).context(CORRUPT)?;
            let (status, read, written) = inflate.once(input, chunk).context(CORRUPT)?;
            offset += read as u64;
            remaining = remaining.checked_sub(written as u64).context(CORRUPT)?;
            visit(&chunk[..written]);
            if status == Status::StreamEnd {
                ensure!(remaining == 0, CORRUPT);
                return Ok(offset);
            }
            ensure!(read + written > 0, CORRUPT);
        }
    }

    fn decode(&self, entry: &Entry, data: &mut Vec<u8>, decoder: &mut Decoder) -> Result<Kind> {
        let decoded = self.file.decode_entry(
            entry.clone(),
            data,
            &mut decoder.inflate,
            &|id, _| Ok(self.find(id.to_owned()).map(|base| ResolvedBase::InPack(base.entry.clone()))),
            &mut decoder.cache,
        );
        Ok(decoded.context("the pack has an object that is corrupt or too large")?.kind)
    }
}

impl Progress {
    fn add_size(&mut self, bytes: u64) -> Result<()> {
        self.expanded_bytes = self.expanded_bytes.saturating_add(bytes);
        ensure!(
            self.expanded_bytes <= EXPANDED_BYTES_MAX as u64,
            TooLarge::bytes("the expanded download", EXPANDED_BYTES_MAX, Fix::ShrinkRepository)
        );
        Ok(())
    }
}

impl DecodeEntry for Cache {
    fn put(&mut self, pack: u32, offset: u64, data: &[u8], kind: Kind, _: usize) {
        let cost = data.len() + CACHE_ENTRY_BYTES;
        if cost > CACHE_BYTES_MAX {
            return;
        }
        if self.bytes + cost > CACHE_BYTES_MAX {
            *self = Self::default();
        }
        self.bytes += cost;
        self.objects.insert((pack, offset), (kind, data.to_vec()));
    }

    fn get(&mut self, pack: u32, offset: u64, out: &mut Vec<u8>) -> Option<(Kind, usize)> {
        let (kind, data) = self.objects.get(&(pack, offset))?;
        out.clone_from(data);
        Some((*kind, 0))
    }
}
