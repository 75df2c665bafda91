//! The downloaded objects of one commit. They can pass between processes, so that a later fetch downloads only what is
//! new.

use crate::files::FileKind;
use crate::limits::{KEPT_BYTES_MAX, KEPT_PACKS_MAX};
use crate::pack::{Decoder, Pack};
use crate::wire;
use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use gix_hash::{Kind::Sha1, ObjectId};
use gix_object::{Kind, TreeRefIter, tree::EntryKind};
use std::cell::RefCell;

const WHOLE: &[u8] = b"whole";
const PARTIAL: &[u8] = b"partial";

pub(crate) struct Objects {
    pub extent: Extent,
    /// The first pack has the commit and all of its trees.
    packs: Vec<Pack>,
    decoder: RefCell<Decoder>,
}

/// How much of a commit the first pack has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Extent {
    Whole,
    /// Everything except the blobs.
    Partial,
}

pub(crate) struct TreeEntry {
    pub name: Vec<u8>,
    pub kind: FileKind,
    pub id: ObjectId,
}

impl Objects {
    pub fn new(extent: Extent, first_pack: Bytes) -> Result<Self> {
        let mut objects = Self { extent, packs: Vec::new(), decoder: RefCell::default() };
        objects.add(first_pack)?;
        Ok(objects)
    }

    /// Reads the output of [`Self::encode`]. Returns `None` if that kept nothing.
    pub fn decode(encoded: &Bytes) -> Result<Option<Self>> {
        const TRUNCATED: &str = "the list of packs is truncated";
        if encoded.is_empty() {
            return Ok(None);
        }
        let mut rest = &encoded[..];
        let [extent, first_pack] = wire::take(&mut rest).context(TRUNCATED)?;
        let extent = if extent == WHOLE { Extent::Whole } else { Extent::Partial };
        let mut objects = Self::new(extent, encoded.slice_ref(first_pack))?;
        while !rest.is_empty() {
            let [pack] = wire::take(&mut rest).context(TRUNCATED)?;
            objects.add(encoded.slice_ref(pack))?;
        }
        Ok(Some(objects))
    }

    /// Serializes the first pack and the newest of the others, as far as they fit.
    pub fn encode(&self) -> Bytes {
        let Some((first, others)) = self.packs.split_first() else { return Bytes::new() };
        let Some(mut room) = KEPT_BYTES_MAX.checked_sub(first.bytes.len()) else { return Bytes::new() };
        let mut kept = Vec::new();
        for pack in others.iter().rev().take(KEPT_PACKS_MAX) {
            if pack.bytes.len() <= room {
                room -= pack.bytes.len();
                kept.push(&pack.bytes[..]);
            }
        }
        kept.reverse();

        let extent = match self.extent {
            Extent::Whole => WHOLE,
            Extent::Partial => PARTIAL,
        };
        let mut encoded = Vec::new();
        wire::put(&mut encoded, &[extent, &first.bytes]);
        wire::put(&mut encoded, &kept);
        encoded.into()
    }

    pub fn add(&mut self, pack: Bytes) -> Result<()> {
        let pack = Pack::index(pack, self.packs.len() as u32, self.decoder.get_mut())?;
        self.packs.push(pack);
        Ok(())
    }

    /// The size of an object, if it has been downloaded.
    pub fn size(&self, id: ObjectId) -> Option<u64> {
        self.packs.iter().find_map(|pack| Some(pack.find(id)?.size))
    }

    pub fn read(&self, id: ObjectId, kind: Kind) -> Result<Vec<u8>> {
        for pack in &self.packs {
            if let Some(object) = pack.find(id).filter(|object| object.kind == kind) {
                return pack.read(object, &mut self.decoder.borrow_mut());
            }
        }
        if self.packs.iter().any(|pack| pack.has_skipped) {
            bail!("the {kind} {id} is missing, corrupt or too large");
        }
        bail!("the server did not send the {kind} {id}")
    }

    /// Reads a tree. Returns `None` if it has more than `entries_max` entries.
    pub fn read_tree(&self, id: ObjectId, entries_max: usize) -> Result<Option<Vec<TreeEntry>>> {
        let data = self.read(id, Kind::Tree)?;
        let mut entries = Vec::new();
        for entry in TreeRefIter::from_bytes(&data, Sha1) {
            if entries.len() == entries_max {
                return Ok(None);
            }
            let entry = entry?;
            let kind = match entry.mode.kind() {
                EntryKind::Tree => FileKind::Directory,
                EntryKind::Commit => FileKind::Submodule,
                EntryKind::Blob => FileKind::Regular,
                EntryKind::BlobExecutable => FileKind::Executable,
                EntryKind::Link => FileKind::Link,
            };
            entries.push(TreeEntry { name: entry.filename.to_vec(), kind, id: entry.oid.to_owned() });
        }
        Ok(Some(entries))
    }
}
