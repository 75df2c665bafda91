//! Turns a snapshot into a stream of entries and contents. It takes no lock, so that it works on full and read-only
//! storage, and reloads the index if a prune has moved a blob.

use crate::download::{self, BATCH_BYTES, TreeCache};
use crate::encoding::Id;
use crate::error::{Error, Result};
use crate::index::Index;
use crate::pack::{BLOB_BYTES_MAX, BlobKind};
use crate::snapshot::Snapshot;
use crate::store::Store;
use crate::tree::{self, DEPTH_MAX, Entry, NamedNode};
use bytes::Bytes;
use std::collections::{HashMap, HashSet};
use std::{io, mem};

const BLOCK_BYTES: usize = 128 << 10;
static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];
/// The maximum total size of the trees on one path.
const OPEN_TREE_BYTES_MAX: usize = 4 * BLOB_BYTES_MAX;
const RELOADS_MAX: usize = 3;

/// A part of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Item {
    /// The next entry, in the order in which a backup adds them.
    Entry(Entry),
    /// A block of the contents of the most recent entry. Blocks of zeros are omitted.
    Data {
        /// The position in the file.
        offset: u64,
        /// The file data, at most 128 KiB.
        bytes: Bytes,
    },
}

pub fn restore(
    store: &Store,
    snapshot: &Snapshot,
    sink: &mut dyn FnMut(Item) -> io::Result<()>,
) -> Result<()> {
    let mut reader = Reader {
        store,
        sink,
        index: None,
        queue: vec![Step::Entry(Box::new(snapshot.root()?))],
        queued_bytes: 0,
        needed: HashSet::new(),
        holes: HashMap::new(),
        offset: 0,
        size: 0,
    };
    reader.walk(snapshot.tree)?;
    reader.flush()?;
    check_size(reader.offset == reader.size)
}

enum Step {
    Entry(Box<Entry>),
    Blob(Id),
}

struct Reader<'a> {
    store: &'a Store,
    sink: &'a mut dyn FnMut(Item) -> io::Result<()>,
    index: Option<Index>,
    /// The entries and blobs that have yet to be passed to the sink. Queuing them lets the blobs of many files be
    /// fetched together.
    queue: Vec<Step>,
    queued_bytes: u64,
    needed: HashSet<Id>,
    /// The lengths of the blobs that have turned out to be all zeros.
    holes: HashMap<Id, u64>,
    /// The position in the file that is being restored, whose length is `size`.
    offset: u64,
    size: u64,
}

impl Reader<'_> {
    fn walk(&mut self, root: Id) -> Result<()> {
        let store = self.store;
        let mut cache = TreeCache::default();
        let mut open = |reader: &mut Self, id, path: Vec<u8>, depth, parent_bytes: usize| {
            let json = reader.with_index(|index| cache.read(store, index, id))?;
            if depth > DEPTH_MAX || parent_bytes + json.len() > OPEN_TREE_BYTES_MAX {
                return Err(Error::damaged(format!("tree {id} is nested too deeply")));
            }
            Ok((path, tree::parse(id, &json)?.into_iter(), parent_bytes + json.len()))
        };
        let mut first_paths = HashMap::new();
        let mut stack = vec![open(self, root, Vec::new(), 0, 0)?];
        while let Some(&mut (ref directory, ref mut nodes, tree_bytes)) = stack.last_mut() {
            let Some(NamedNode { name, mut node }) = nodes.next() else {
                stack.pop();
                continue;
            };
            let Some(mut entry) = node.to_entry(tree::join(directory, &name)) else { continue };
            if let Some(subtree) = node.subtree {
                stack.push(open(self, subtree, entry.path.clone(), stack.len(), tree_bytes)?);
            } else if entry.has_links {
                let first =
                    first_paths.entry((node.device_id, node.inode)).or_insert_with(|| entry.path.clone());
                if *first != entry.path {
                    entry = Entry {
                        is_link: true,
                        has_links: false,
                        target: first.clone(),
                        xattrs: Vec::new(),
                        ..entry
                    };
                    node.content.clear();
                }
            }
            let xattr_bytes: usize = entry.xattrs.iter().map(|(name, value)| name.len() + value.len()).sum();
            let bytes = size_of::<Entry>() + entry.path.len() + entry.target.len() + xattr_bytes;
            self.enqueue(Step::Entry(Box::new(entry)), bytes)?;
            node.content.into_iter().try_for_each(|id| self.enqueue_blob(id))?;
        }
        Ok(())
    }

    fn enqueue_blob(&mut self, id: Id) -> Result<()> {
        let is_new = !self.holes.contains_key(&id) && self.needed.insert(id);
        let length =
            if is_new { self.with_index(|index| index.locate((BlobKind::Data, id)))?.blob.length } else { 0 };
        self.enqueue(Step::Blob(id), length as usize)
    }

    fn enqueue(&mut self, step: Step, bytes: usize) -> Result<()> {
        self.queue.push(step);
        self.queued_bytes += (size_of::<Step>() + bytes) as u64;
        if self.queued_bytes >= BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<()> {
        let store = self.store;
        let needed = mem::take(&mut self.needed);
        let blobs = self.with_index(|index| {
            let locations = needed.iter().map(|id| index.locate((BlobKind::Data, *id)));
            download::fetch(store, locations.collect::<Result<_>>()?)
        })?;
        let blobs: HashMap<_, _> = blobs.into_iter().map(|blob| (blob.location.blob.id, blob)).collect();
        self.queued_bytes = 0;
        for step in mem::take(&mut self.queue) {
            match step {
                Step::Entry(entry) => {
                    check_size(self.offset == self.size)?;
                    self.offset = 0;
                    self.size = if entry.is_link { 0 } else { entry.size };
                    (self.sink)(Item::Entry(*entry))?;
                }
                Step::Blob(id) => match self.holes.get(&id) {
                    Some(length) => self.offset += length,
                    None => self.emit(id, blobs[&id].decode(store)?.into())?,
                },
            }
        }
        Ok(())
    }

    fn emit(&mut self, id: Id, mut plaintext: Bytes) -> Result<()> {
        let length = plaintext.len() as u64;
        let mut is_hole = true;
        check_size(self.offset + length <= self.size)?;
        while !plaintext.is_empty() {
            let offset = self.offset;
            let bytes = plaintext.split_to(plaintext.len().min(BLOCK_BYTES - offset as usize % BLOCK_BYTES));
            self.offset += bytes.len() as u64;
            if bytes != ZEROS[..bytes.len()] {
                is_hole = false;
                (self.sink)(Item::Data { offset, bytes })?;
            }
        }
        self.holes.extend(is_hole.then_some((id, length)));
        Ok(())
    }

    fn with_index<T>(&mut self, mut read: impl FnMut(&Index) -> Result<T>) -> Result<T> {
        let mut reloads = 0;
        loop {
            let result = match &self.index {
                Some(index) => read(index),
                None => Index::load(self.store).and_then(|index| read(self.index.insert(index))),
            };
            let may_have_moved = |error: &Error| error.is_not_found() || matches!(error, Error::Damaged(_));
            if reloads == RELOADS_MAX || !result.as_ref().is_err_and(may_have_moved) {
                return result;
            }
            self.index = None;
            reloads += 1;
        }
    }
}

fn check_size(matches: bool) -> Result<()> {
    if matches { Ok(()) } else { Err(Error::damaged("the contents of a file do not match its size")) }
}
