//! Expands a pack in memory. Objects are found by the hash of their contents, so a commit's ID authenticates its files.

use crate::limits::{EXPANDED_BYTES_MAX, OBJECTS_MAX, TooLarge};
use anyhow::{Context as _, Result, ensure};
use gix_hash::{Kind::Sha1, ObjectId};
use gix_object::Kind;
use gix_pack::cache::DecodeEntry;
use gix_pack::data::{Entry, File, decode::entry::ResolvedBase, entry::Header};
use gix_zlib::Inflate;
use std::collections::BTreeMap;

const HEADER_BYTES: u64 = 12;

#[derive(Default)]
pub(crate) struct Objects {
    entries: BTreeMap<ObjectId, Entry>,
    contents: Contents,
}

/// The decoded objects, by the offsets of their data.
#[derive(Default)]
struct Contents(BTreeMap<u64, (Kind, Vec<u8>)>);

/// The delta base of a pack entry, which must be decoded before the entry.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Base {
    None,
    Offset(u64),
    Id(ObjectId),
}

impl Objects {
    pub fn expand(pack: Vec<u8>) -> Result<Self> {
        let pack =
            File::from_data(pack, "pack".into(), Sha1)?.with_alloc_limit_bytes(Some(EXPANDED_BYTES_MAX));
        let (mut objects, mut inflate, mut buffer) = (Self::default(), Inflate::default(), Vec::new());
        let (mut waiting, mut ready, mut total) = (list_entries(&pack)?, vec![Base::None], 0);
        while let Some(base) = ready.pop() {
            for entry in waiting.remove(&base).unwrap_or_default() {
                let Self { entries, contents } = &mut objects;
                let decoded = pack.decode_entry(
                    entry.clone(),
                    &mut buffer,
                    &mut inflate,
                    &|id, _| Ok(entries.get(&id.to_owned()).cloned().map(ResolvedBase::InPack)),
                    contents,
                );
                let kind = decoded.context("the pack has an object that is corrupt or too large")?.kind;
                add_size(&mut total, buffer.len() as u64)?;
                let id = gix_object::compute_hash(Sha1, kind, &buffer)?;
                ready.extend([Base::Id(id), Base::Offset(entry.pack_offset())]);
                contents.0.insert(entry.data_offset, (kind, buffer.clone()));
                entries.insert(id, entry);
            }
        }
        ensure!(waiting.is_empty(), "the pack has a delta without its base");
        Ok(objects)
    }

    pub fn get(&self, id: ObjectId, kind: Kind) -> Result<&[u8]> {
        let found = self.entries.get(&id).and_then(|entry| self.contents.0.get(&entry.data_offset));
        let found = found.filter(|(actual, _)| *actual == kind);
        Ok(&found.with_context(|| format!("the server did not send the {kind} {id}"))?.1)
    }
}

impl DecodeEntry for Contents {
    fn put(&mut self, _: u32, _: u64, _: &[u8], _: Kind, _: usize) {}

    fn get(&mut self, _: u32, offset: u64, out: &mut Vec<u8>) -> Option<(Kind, usize)> {
        let (kind, data) = self.0.get(&offset)?;
        out.clone_from(data);
        Some((*kind, 0))
    }
}

/// Groups the entries by their bases, because a delta may precede its base.
fn list_entries(pack: &File<Vec<u8>>) -> Result<BTreeMap<Base, Vec<Entry>>> {
    ensure!(pack.num_objects() <= OBJECTS_MAX, TooLarge::count("objects", OBJECTS_MAX as usize));
    let (mut entries, mut offset, mut total) = (BTreeMap::<_, Vec<_>>::new(), HEADER_BYTES, 0);
    let (mut inflate, mut buffer) = (Inflate::default(), Vec::new());
    for _ in 0..pack.num_objects() {
        let entry = pack.entry(offset)?;
        let base = match entry.header {
            Header::OfsDelta { base_distance } => Base::Offset(offset.saturating_sub(base_distance)),
            Header::RefDelta { base_id } => Base::Id(base_id),
            Header::Commit | Header::Tree | Header::Blob | Header::Tag => Base::None,
        };
        add_size(&mut total, entry.decompressed_size)?;
        buffer.resize(entry.decompressed_size as usize, 0);
        // Only decompression reveals where an entry ends.
        offset = entry.data_offset + pack.decompress_entry(&entry, &mut inflate, &mut buffer)? as u64;
        entries.entry(base).or_default().push(entry);
    }
    Ok(entries)
}

fn add_size(total: &mut u64, bytes: u64) -> Result<()> {
    *total = total.saturating_add(bytes);
    ensure!(*total <= EXPANDED_BYTES_MAX as u64, TooLarge::bytes("the expanded pack", EXPANDED_BYTES_MAX));
    Ok(())
}
