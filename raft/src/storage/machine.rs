//! Implements openraft's state machine trait: applies entries in batches, and stores snapshots as files.

use std::io::{self, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use openraft::OptionalSend;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine, Snapshot};
use tokio::sync::watch;

use super::snapshot::{SnapshotFile, Snapshots};
use crate::failpoint::check_failpoint;
use crate::types::{LogId, Payload, SnapshotMeta, StoredMembership, Types};
use crate::{Entry, Frozen, StateMachine};

/// Maximum number of entries that are applied before their proposers get a response.
const BATCH_ENTRIES: usize = 1024;

/// A handle to the state machine; clones share it.
#[derive(Clone)]
pub(crate) struct Machine {
    shared: Arc<Mutex<State>>,
    /// The last applied index, for tasks that wait for it.
    applied: Arc<watch::Sender<u64>>,
    snapshots: Snapshots,
}

struct State {
    machine: Box<dyn StateMachine>,
    applied: Option<LogId>,
    membership: StoredMembership,
    /// Whether a panic has left the state machine in an unknown state.
    poisoned: bool,
}

impl Machine {
    pub(crate) fn new(machine: Box<dyn StateMachine>, snapshots: Snapshots) -> Self {
        let state =
            State { machine, applied: None, membership: StoredMembership::default(), poisoned: false };
        Self { shared: Arc::new(Mutex::new(state)), applied: Arc::default(), snapshots }
    }

    /// Subscribes to the index of the last applied entry, which is updated right after each batch.
    pub(crate) fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// Returns a function that tells whether the state machine is applying entries or restoring a snapshot right now.
    pub(crate) fn busy_probe(&self) -> impl Fn() -> bool + Send + use<> {
        let shared = Arc::downgrade(&self.shared);
        move || {
            shared
                .upgrade()
                .is_some_and(|state| matches!(state.try_lock(), Err(std::sync::TryLockError::WouldBlock)))
        }
    }

    fn publish_applied(&self, id: Option<LogId>) {
        self.applied.send_replace(id.map_or(0, |id| id.index));
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Ignore lock poisoning: state machine panics are caught where they occur, and recorded in `poisoned`.
        self.shared.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

impl State {
    fn run_catching_panic<T>(
        &mut self,
        description: &str,
        operation: impl FnOnce(&mut dyn StateMachine) -> T,
    ) -> io::Result<T> {
        if self.poisoned {
            return Err(io::Error::other("the state machine panicked before; the log must be reopened"));
        }
        let machine = &mut *self.machine;
        catch_unwind(AssertUnwindSafe(|| operation(machine))).map_err(|_| {
            self.poisoned = true;
            io::Error::other(format!("the state machine panicked while trying to {description}"))
        })
    }

    /// Applies a batch and returns the response for the proposer of each entry.
    fn apply(&mut self, batch: Vec<crate::types::Entry>) -> io::Result<Vec<Bytes>> {
        let count = batch.len();
        let mut responses = vec![Bytes::new(); count];
        let mut positions = Vec::with_capacity(count);
        let mut entries = Vec::with_capacity(count);
        let mut applied = self.applied;
        let mut membership = None;
        for (position, entry) in batch.into_iter().enumerate() {
            applied = Some(entry.log_id);
            match entry.payload {
                Payload::Blank => {}
                Payload::Normal(command) => {
                    positions.push(position);
                    let index = entry.log_id.index;
                    let term = entry.log_id.leader_id.term;
                    entries.push(Entry { index, term, bytes: command.0 });
                }
                Payload::Membership(new) => membership = Some(StoredMembership::new(applied, new)),
            }
        }
        if !entries.is_empty() {
            let results = self.run_catching_panic("apply entries", |machine| machine.apply(entries))?;
            if results.len() != positions.len() {
                self.poisoned = true;
                return Err(io::Error::other("the state machine did not return a response for each entry"));
            }
            for (position, response) in positions.into_iter().zip(results) {
                responses[position] = response;
            }
        }
        self.applied = applied;
        if let Some(membership) = membership {
            self.membership = membership;
        }
        Ok(responses)
    }
}

/// Writes a snapshot of a frozen state.
pub(crate) struct Builder {
    /// The state to write. The mutex exists only because openraft requires builders to be `Sync`, although it never
    /// shares them.
    frozen: Mutex<Option<io::Result<Box<dyn Frozen>>>>,
    meta: SnapshotMeta,
    snapshots: Snapshots,
}

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> io::Result<openraft::alias::SnapshotOf<Types, SnapshotFile>> {
        let frozen = self.frozen.get_mut().unwrap_or_else(std::sync::PoisonError::into_inner).take();
        let frozen = frozen.ok_or_else(|| io::Error::other("the snapshot builder was already used"))??;
        let meta = self.meta.clone();
        let snapshots = self.snapshots.clone();
        let file = blocking(move || {
            let mut writer = snapshots.create_waiting_for_space(meta)?;
            frozen.write(&mut writer)?;
            writer.flush()?;
            snapshots.install(writer.finish()?)
        })
        .await?;
        Ok(Snapshot { meta: file.meta.clone(), snapshot: file })
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let state = self.state();
        Ok((state.applied, state.membership.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        let mut batches = entries.ready_chunks(BATCH_ENTRIES);
        while let Some(batch) = batches.next().await {
            let mut entries = Vec::with_capacity(batch.len());
            let mut responders = Vec::with_capacity(batch.len());
            for item in batch {
                let (entry, responder) = item?;
                entries.push(entry);
                responders.push(responder);
            }
            check_failpoint("apply")?;
            // Apply on a blocking thread, because even a small entry can be slow. On an async worker, this would stall
            // the tasks that it has just woken, which other workers cannot steal, and so delay the heartbeats.
            let machine = self.clone();
            let (responses, applied) = blocking(move || {
                let mut state = machine.state();
                Ok((state.apply(entries)?, state.applied))
            })
            .await?;
            self.publish_applied(applied);
            check_failpoint("applied")?;
            for (responder, response) in responders.into_iter().zip(responses) {
                if let Some(responder) = responder {
                    responder.send(response);
                }
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        let mut state = self.state();
        let meta = SnapshotMeta { last_log_id: state.applied, last_membership: state.membership.clone() };
        let frozen = state.run_catching_panic("freeze its state", |machine| machine.freeze());
        Builder { frozen: Mutex::new(Some(frozen)), meta, snapshots: self.snapshots.clone() }
    }

    async fn install_snapshot(&mut self, _: &SnapshotMeta, snapshot: SnapshotFile) -> io::Result<()> {
        let machine = self.clone();
        blocking(move || {
            let file = machine.snapshots.install(snapshot)?;
            let mut reader = machine.snapshots.read(&file)?;
            let index = file.meta.last_log_id.map_or(0, |id| id.index);
            let mut state = machine.state();
            check_failpoint("state.restore")?;
            let restored = state
                .run_catching_panic("restore a snapshot", |machine| machine.restore(index, &mut reader))?;
            if let Err(error) = restored {
                // Poison the state machine, because it may be only partly restored.
                state.poisoned = true;
                let path = file.path.display();
                return Err(io::Error::new(error.kind(), format!("cannot restore {path}: {error}")));
            }
            check_failpoint("state.restored")?;
            state.applied = file.meta.last_log_id;
            state.membership = file.meta.last_membership;
            machine.publish_applied(state.applied);
            Ok(())
        })
        .await
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> io::Result<Option<openraft::alias::SnapshotOf<Types, SnapshotFile>>> {
        Ok(self.snapshots.newest().map(|file| Snapshot { meta: file.meta.clone(), snapshot: file }))
    }
}

/// Runs a blocking I/O operation without blocking the async runtime. A join error is returned as an I/O error.
pub(crate) async fn blocking<T: Send + 'static>(
    operation: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    super::run_blocking(operation).await.unwrap_or_else(|error| Err(io::Error::other(error)))
}
