//! Turns a stream of entries and contents into a snapshot.

use crate::chunker::{Chunker, LONG_HOLE_BYTES};
use crate::encoding::{Id, quote, to_json};
use crate::error::{Error, Result};
use crate::index::Index;
use crate::lock::Lock;
use crate::pack::{BLOB_BYTES_MAX, BlobKind};
use crate::snapshot::{NewSnapshot, Snapshot, Summary};
use crate::storage::FileKind;
use crate::store::Store;
use crate::tree::{self, DEPTH_MAX, DIRECTORY, Entry, Node, NodeKind, TYPE_MASK};
use crate::upload::Uploader;
use rswarm_control::reconcile::backups::SnapshotInfo;
use std::collections::HashMap;
use std::{io, mem};

const TREE_START: &[u8] = b"{\"nodes\":[";
const TREE_END: &[u8] = b"]}\n";
/// The maximum size of a backed-up file. The blob IDs of a larger file would not fit into a tree, even if the file were
/// entirely sparse.
const FILE_SIZE_MAX: u64 = BLOB_BYTES_MAX as u64 / 64 * LONG_HOLE_BYTES;

/// A backup in progress. Dropping it aborts the backup, and so does any error.
pub struct SnapshotWriter {
    store: Store,
    description: NewSnapshot,
    root: Option<Entry>,
    root_tree: OpenTree,
    /// The directories between the root and the current entry.
    directories: Vec<(Node, OpenTree)>,
    file: Option<OpenFile>,
    link_targets: HashMap<Vec<u8>, Node>,
    total_bytes: u64,
    has_failed: bool,
    chunker: Chunker,
    uploader: Uploader,
    /// Declared last, so that the lock is dropped only after the uploads have stopped.
    lock: Lock,
}

#[derive(Default)]
struct OpenTree {
    path: Vec<u8>,
    last_name: Vec<u8>,
    /// The JSON of the nodes so far, separated by commas.
    nodes: Vec<u8>,
}

struct OpenFile {
    path: Vec<u8>,
    node: Node,
    offset: u64,
}

impl SnapshotWriter {
    pub(crate) fn start(store: &Store, description: NewSnapshot) -> Result<Self> {
        let lock = Lock::shared(store)?;
        Ok(Self {
            store: store.clone(),
            description,
            root: None,
            root_tree: OpenTree::default(),
            directories: Vec::new(),
            file: None,
            link_targets: HashMap::new(),
            total_bytes: 0,
            has_failed: false,
            chunker: Chunker::new(store.key.derive("chunker").truncate()),
            uploader: Uploader::new(store, Index::load(store)?.into_keys().collect())?,
            lock,
        })
    }

    /// Adds an entry. The root comes first, and the others follow depth-first, sorted by the bytes of their names.
    pub fn add(&mut self, entry: Entry) -> Result<()> {
        self.run_unless_failed(|writer| writer.add_entry(entry))
    }

    /// Adds contents to the last entry, at increasing offsets. Whatever is not written is a hole.
    pub fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<()> {
        self.run_unless_failed(|writer| {
            let file = writer
                .file
                .as_mut()
                .ok_or_else(|| io::Error::other("received file contents without a preceding file entry"))?;
            let end = offset.saturating_add(bytes.len() as u64);
            if offset < file.offset || end > file.node.size {
                return Err(Error::invalid_entry(
                    &file.path,
                    "the file's contents overlap or exceed its size",
                ));
            }
            writer.chunker.write_hole(&mut writer.uploader, offset - mem::replace(&mut file.offset, end))?;
            writer.chunker.write(&mut writer.uploader, bytes)
        })
    }

    /// Completes all uploads, and then writes the snapshot file that refers to them.
    pub fn finish(mut self) -> Result<SnapshotInfo> {
        self.run_unless_failed(|writer| writer.close_until(b""))?;
        let root = self.root.take().ok_or_else(|| Error::invalid_entry(b"", "the root is missing"))?;
        let tree = self.root_tree.save(&mut self.uploader)?;
        self.lock.confirm()?;
        let summary =
            Summary { total_bytes_processed: self.total_bytes, data_added_packed: self.uploader.finish()? };
        let snapshot = Snapshot::new(&self.description, &root, tree, summary);
        self.lock.confirm()?;
        let (id, _) = self.store.save(FileKind::Snapshot, &snapshot)?;
        // If the lock still exists now, every prune will see the snapshot.
        if let Err(error) = self.lock.confirm() {
            let _ = self.store.remove(FileKind::Snapshot, id);
            return Err(error);
        }
        Ok(snapshot.info(id))
    }

    fn run_unless_failed(&mut self, action: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        if self.has_failed {
            return Err(io::Error::other("the backup has already failed").into());
        }
        self.lock.ensure_not_lost().and_then(|()| action(self)).inspect_err(|_| self.has_failed = true)
    }

    fn add_entry(&mut self, entry: Entry) -> Result<()> {
        let invalid = |reason| Error::invalid_entry(&entry.path, reason);
        if self.root.is_none() {
            if !entry.path.is_empty() || entry.mode & TYPE_MASK != DIRECTORY {
                return Err(invalid("the first entry must be the root directory"));
            }
            self.root = Some(entry);
            return Ok(());
        }
        let mut parts = entry.path.rsplitn(2, |byte| *byte == b'/');
        let name = parts.next().unwrap_or_default();
        let parent_path = parts.next().unwrap_or_default();
        self.close_until(parent_path)?;
        let parent = self.current_tree();
        if !tree::is_valid_name(name)
            || tree::join(&parent.path, name) != entry.path
            || *name <= *parent.last_name
        {
            return Err(invalid("the path is invalid or out of order"));
        }
        parent.last_name = name.to_vec();
        if entry.is_link {
            let target =
                self.link_targets.get(&entry.target).ok_or_else(|| invalid("unknown hard link target"))?;
            let mut node = target.clone();
            node.name = quote(name);
            return self.current_tree().push(&node);
        }
        let node = Node::from_entry(name, &entry).ok_or_else(|| invalid("the file type is not supported"))?;
        if node.size > FILE_SIZE_MAX {
            return Err(invalid("the file is larger than 32 TiB"));
        } else if node.kind != NodeKind::Dir {
            self.file = Some(OpenFile { path: entry.path, node, offset: 0 });
        } else if self.directories.len() < DEPTH_MAX {
            self.directories.push((node, OpenTree { path: entry.path, ..OpenTree::default() }));
        } else {
            return Err(invalid("the directory is nested too deeply"));
        }
        Ok(())
    }

    /// Completes the current file, and the open directories below `directory`.
    fn close_until(&mut self, directory: &[u8]) -> Result<()> {
        if let Some(OpenFile { path, mut node, offset }) = self.file.take() {
            self.chunker.write_hole(&mut self.uploader, node.size - offset)?;
            node.content = self.chunker.finish(&mut self.uploader)?;
            self.total_bytes = self.total_bytes.saturating_add(node.size);
            self.current_tree().push(&node)?;
            if node.links > 1 {
                self.link_targets.insert(path, node);
            }
        }
        while let Some((mut node, tree)) = self.directories.pop_if(|(_, tree)| tree.path != directory) {
            node.subtree = Some(tree.save(&mut self.uploader)?);
            self.current_tree().push(&node)?;
        }
        Ok(())
    }

    fn current_tree(&mut self) -> &mut OpenTree {
        self.directories.last_mut().map_or(&mut self.root_tree, |(_, tree)| tree)
    }
}

impl OpenTree {
    fn push(&mut self, node: &Node) -> Result<()> {
        self.nodes.extend((!self.nodes.is_empty()).then_some(b','));
        self.nodes.extend(to_json(node)?);
        if TREE_START.len() + self.nodes.len() + TREE_END.len() > BLOB_BYTES_MAX {
            return Err(Error::invalid_entry(
                &self.path,
                "the directory is too large; split it into subdirectories",
            ));
        }
        Ok(())
    }

    fn save(&self, uploader: &mut Uploader) -> Result<Id> {
        uploader.add(BlobKind::Tree, &[TREE_START, &self.nodes, TREE_END].concat())
    }
}
