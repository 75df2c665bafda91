//! The operations on a repository.

use crate::error::{Error, Result, printable};
use crate::lock::LockFile;
use crate::prune::{self, PruneOutcome};
use crate::reader::{self, Item};
use crate::snapshot::{NewSnapshot, Snapshot};
use crate::storage::{FileKind, Storage};
use crate::store::Store;
use crate::writer::SnapshotWriter;
use crate::{init, parallel, repair};
use rswarm_control::reconcile::backups::SnapshotInfo;
use std::io;
use std::sync::Arc;

/// An open repository. All methods block.
#[derive(Clone)]
pub struct Repository {
    pub(crate) store: Store,
}

impl Repository {
    /// Opens the repository without writing anything. Returns `None` if there is none.
    pub fn open(storage: Arc<dyn Storage>, password: &str) -> Result<Option<Self>> {
        Ok(init::open(&*storage, password)?.map(|key| Self { store: Store { storage, key } }))
    }

    /// Opens the repository, or creates it if the storage is empty. Several processes may do so at once.
    pub fn open_or_init(storage: Arc<dyn Storage>, password: &str) -> Result<Self> {
        Ok(Self { store: Store { key: init::open_or_init(&*storage, password)?, storage } })
    }

    /// Lists the snapshots, oldest first. A corrupt one is an error, because it could be the newest.
    pub fn snapshots(&self) -> Result<Vec<SnapshotInfo>> {
        let snapshots = parallel::map(&self.store.list(FileKind::Snapshot)?, |id| {
            match self.store.load::<Snapshot>(FileKind::Snapshot, *id) {
                Err(error) if error.is_not_found() => Ok(None),
                Err(Error::Damaged(what)) => {
                    Err(Error::Damaged(format!("{what} (move it away to use the others)")))
                }
                snapshot => Ok(Some(snapshot?.info(*id))),
            }
        })?;
        let mut snapshots: Vec<_> = snapshots.into_iter().flatten().collect();
        snapshots.sort_by_key(|snapshot| snapshot.time);
        Ok(snapshots)
    }

    /// Whether there is a snapshot, readable or not.
    pub fn has_snapshots(&self) -> Result<bool> {
        Ok(!self.store.list(FileKind::Snapshot)?.is_empty())
    }

    /// Reads all packs, and replaces the corrupt ones with their intact blobs. Returns how many were corrupt.
    pub fn repair(&self) -> Result<u64> {
        repair::repair(&self.store)
    }

    /// Checks that files can be written and removed.
    pub fn check_writable(&self) -> Result<()> {
        let (id, _) = self.store.save(FileKind::Lock, &LockFile::new(false))?;
        self.store.remove(FileKind::Lock, id)
    }

    /// Starts a backup. It waits up to 160 s for a prune to finish.
    pub fn backup(&self, description: NewSnapshot) -> Result<SnapshotWriter> {
        SnapshotWriter::start(&self.store, description)
    }

    /// Passes the verified contents of the snapshot with this ID or ID prefix to `sink`.
    pub fn restore(&self, id: &str, sink: &mut dyn FnMut(Item) -> io::Result<()>) -> Result<()> {
        let mut matches = self.store.list(FileKind::Snapshot)?;
        matches.retain(|candidate| !id.is_empty() && candidate.to_string().starts_with(id));
        let found = match matches[..] {
            [] => return Err(Error::SnapshotNotFound(printable(id))),
            [found] => found,
            _ => return Err(Error::AmbiguousSnapshot(printable(id))),
        };
        let is_forgotten = || self.store.list(FileKind::Snapshot).is_ok_and(|ids| !ids.contains(&found));
        match reader::restore(&self.store, &self.store.load(FileKind::Snapshot, found)?, sink) {
            Err(Error::Damaged(_)) if is_forgotten() => Err(Error::SnapshotNotFound(printable(id))),
            result => result,
        }
    }

    /// Removes the snapshots with these full IDs, and the data that no other snapshot needs.
    pub fn prune(&self, forget: &[String]) -> Result<PruneOutcome> {
        prune::prune(&self.store, forget)
    }
}
