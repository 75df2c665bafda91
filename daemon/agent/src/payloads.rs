//! The payloads that the leader has sent for this node's tasks: secrets, configs and credentials. They are stored
//! only in memory, and only as long as the assignment references them.

use anyhow::{Context, Result};
use rswarm_containers::memory::{FileOwnership, MemoryDirectory};
use rswarm_control::ids::PayloadId;
use rswarm_proto::v1 as pb;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The in-memory store for the data of this node's secrets, configs and credentials.
pub struct PayloadStore {
    directory: MemoryDirectory,
    stored_ids: Mutex<BTreeSet<PayloadId>>,
}

impl PayloadStore {
    /// Opens the payload store in the run directory. Payloads from a previous daemon stay until the next assignment.
    pub fn new(run_dir: &Path) -> Self {
        let directory = MemoryDirectory::new(run_dir.join("payloads"));
        let mut stored_ids = BTreeSet::new();
        for name in directory.list_names().unwrap_or_default() {
            match name.parse::<PayloadId>() {
                Ok(id) => {
                    stored_ids.insert(id);
                }
                // Remove a partially received payload from before the daemon restarted.
                Err(_) => remove(&directory, &name),
            }
        }
        Self { directory, stored_ids: Mutex::new(stored_ids) }
    }

    /// Stores the next chunk of a payload. A restored cluster may reuse an ID, so the latest data wins.
    pub fn put(&self, chunk: &pb::PayloadChunk) -> Result<()> {
        let id: PayloadId = chunk.payload.parse()?;
        let new = partial_file_name(id);
        let mut stored_ids = self.lock_stored_ids();
        let written = if chunk.continued {
            self.directory.append(&new, &chunk.bytes)
        } else {
            self.directory.write(&new, &chunk.bytes, FileOwnership::ROOT_ONLY)
        };
        written.context("cannot store a payload in memory")?;
        // Track even a partial payload, so that `retain` can remove it.
        stored_ids.insert(id);
        if !chunk.more {
            std::fs::rename(self.directory.path(new), self.directory.path(id.to_string()))?;
        }
        Ok(())
    }

    /// Removes all payloads except the `needed` ones.
    pub fn retain(&self, needed: &BTreeSet<PayloadId>) {
        self.lock_stored_ids().retain(|id| {
            let is_needed = needed.contains(id);
            if !is_needed {
                remove(&self.directory, &id.to_string());
                remove(&self.directory, &partial_file_name(*id));
            }
            is_needed
        });
    }

    /// Opens payloads, each with a description for errors.
    pub fn open(&self, payloads: impl Iterator<Item = (PayloadId, String)>) -> Result<OpenPayloads> {
        let mut opened = BTreeMap::new();
        for (id, description) in payloads {
            let file = File::open(self.directory.path(id.to_string()));
            opened.insert(id, file.with_context(|| format!("this node has not received {description}"))?);
        }
        Ok(OpenPayloads(opened))
    }

    /// Reads a certificate or another text file for this node's gateway.
    pub fn read_gateway_file(&self, id: PayloadId) -> Option<String> {
        let read =
            self.open(std::iter::once((id, "a gateway file".to_owned()))).and_then(|open| open.read(id));
        let text =
            read.and_then(|bytes| String::from_utf8(bytes).ok().context("the file is not valid UTF-8"));
        text.inspect_err(|error| tracing::warn!(payload = %id, "cannot read a gateway file: {error:#}")).ok()
    }

    fn lock_stored_ids(&self) -> MutexGuard<'_, BTreeSet<PayloadId>> {
        self.stored_ids.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The name of a payload's file until all chunks have arrived.
fn partial_file_name(id: PayloadId) -> String {
    format!("{id}.new")
}

/// Open payload files, which stay readable even if the assignment drops them. They are not read into memory in
/// advance, since this process's own memory may be swapped out.
pub struct OpenPayloads(BTreeMap<PayloadId, File>);

impl OpenPayloads {
    /// The bytes of a payload.
    pub fn read(&self, id: PayloadId) -> Result<Vec<u8>> {
        let file = self.0.get(&id).context("cannot read a secret or config whose payload was not opened")?;
        let mut bytes = vec![0; file.metadata()?.len() as usize];
        file.read_exact_at(&mut bytes, 0)?;
        Ok(bytes)
    }
}

fn remove(directory: &MemoryDirectory, name: &str) {
    if let Err(error) = directory.remove(name) {
        tracing::warn!(payload = name, %error, "cannot remove a payload that is no longer needed");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payloads_survive_a_daemon_restart_and_are_removed_with_their_assignment() {
        if !rustix::process::geteuid().is_root() {
            rswarm_testing::skip!("a mount needs root");
            return;
        }
        let directory = tempfile::tempdir().unwrap();
        let payload = |id: u64, text: &'static str| pb::PayloadChunk {
            payload: PayloadId(id).to_string(),
            bytes: text.into(),
            ..Default::default()
        };
        let open = |payloads: &PayloadStore, id: u64| {
            payloads.open([(PayloadId(id), format!("secret {id}"))].into_iter())
        };
        let payloads = PayloadStore::new(directory.path());
        payloads.put(&payload(1, "one")).unwrap();
        payloads.put(&payload(2, "two")).unwrap();
        payloads.put(&pb::PayloadChunk { more: true, ..payload(2, "another ") }).unwrap();
        assert_eq!(open(&payloads, 2).unwrap().read(PayloadId(2)).unwrap(), b"two");
        payloads.put(&pb::PayloadChunk { continued: true, ..payload(2, "two") }).unwrap();
        payloads.put(&pb::PayloadChunk { more: true, ..payload(4, "some of it") }).unwrap();
        assert!(open(&payloads, 4).is_err());
        assert!(payloads.put(&pb::PayloadChunk::default()).is_err());

        let payloads = PayloadStore::new(directory.path());
        let first = open(&payloads, 1).unwrap();
        payloads.retain(&[PayloadId(2), PayloadId(3)].into());
        assert_eq!(first.read(PayloadId(1)).unwrap(), b"one", "a task that is being made needs it");
        assert_eq!(open(&payloads, 2).unwrap().read(PayloadId(2)).unwrap(), b"another two");
        let error = open(&payloads, 1).err().map(|error| format!("{error:#}")).unwrap();
        assert!(error.contains("this node has not received secret 1"), "{error}");
        payloads.retain(&BTreeSet::new());
        assert!(!directory.path().join("payloads").exists(), "the mount is left");
    }
}
