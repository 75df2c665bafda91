//! The public handle to the Raft log: opening it, proposing commands, watching its status and shutting it down.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use openraft::errors::{InitializeError, RaftError};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use crate::disk::{self, DiskFull, DiskStatus};
use crate::engine::{Core, ProposalResult, Raft};
use crate::network::Network;
use crate::peer_context::{LeaderContact, PeerContext};
use crate::peers::Peers;
use crate::reads::ReadQueue;
use crate::revert_guard::RevertGuard;
use crate::storage::log::LogStore;
use crate::storage::machine::Machine;
use crate::storage::snapshot::Snapshots;
use crate::storage::wal::{RecoveredLog, Wal};
use crate::storage::{Dir, Identity, run_blocking};
use crate::timing::Timing;
use crate::types::position;
use crate::wire::ClusterIdentity;
use crate::{
    ChangeError, ClusterEpoch, Config, Member, MemberRole, OpenError, ProposeError, RaftId, Role,
    StateMachine, Status, TransferError, Transport, compaction, membership, monitor, reads, status,
};

/// A manager's handle to the replicated log; clones share it.
///
/// The log runs on the tokio runtime on which it was opened, until [`Log::shutdown`] is called or the last
/// clone is dropped. If it fails ([`Status::fatal_error`]), shut it down and open it again: everything
/// acknowledged is on disk.
#[derive(Clone)]
pub struct Log(Arc<Handle>);

struct Handle {
    core: Arc<Core>,
    reads: ReadQueue,
    /// The log's runtime, kept because the last clone can be dropped outside of it.
    runtime: tokio::runtime::Handle,
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        drop(self.stop_tasks());
        // Stop the log in the background. Callers that need to wait for it use `shutdown`.
        let core = self.core.clone();
        self.runtime.spawn(async move { core.stop().await });
    }
}

impl Handle {
    fn stop_tasks(&self) -> Vec<JoinHandle<()>> {
        let tasks = std::mem::take(&mut *self.tasks.lock().expect("nothing panics while it holds this lock"));
        tasks.iter().for_each(JoinHandle::abort);
        tasks
    }
}

impl Log {
    /// Opens the existing log in [`Config::dir`], or creates an empty one, which then waits for
    /// [`Log::bootstrap`] or for a leader that [adds](Log::add) it.
    ///
    /// # Errors
    /// See [`OpenError`]. A torn last write is truncated; any other corruption is an error.
    pub async fn open(
        config: Config,
        machine: impl StateMachine,
        transport: Arc<dyn Transport>,
    ) -> Result<Self, OpenError> {
        Self::open_boxed(config, Box::new(machine), transport).await
    }

    /// The future is boxed so that openraft is monomorphized once in this crate, not in every crate that awaits it.
    fn open_boxed(
        config: Config,
        machine: Box<dyn StateMachine>,
        transport: Arc<dyn Transport>,
    ) -> BoxFuture<'static, Result<Self, OpenError>> {
        Box::pin(Self::start(config, machine, transport))
    }

    async fn start(
        config: Config,
        machine: Box<dyn StateMachine>,
        transport: Arc<dyn Transport>,
    ) -> Result<Self, OpenError> {
        let settings = Arc::new(config.to_openraft()?);
        let (store, snapshots, epoch) = {
            let config = config.clone();
            run_blocking(move || open_storage(&config))
                .await
                .map_err(|error| OpenError::Start { dir: Default::default(), reason: error.to_string() })??
        };
        let machine = Machine::new(machine, snapshots.clone());
        let peers = Arc::<Peers>::default();
        let context = Arc::new(PeerContext {
            local_id: config.id,
            identity: ClusterIdentity { cluster: config.cluster, epoch },
            #[cfg(feature = "sim")]
            injected_faults: config.sim.injected_faults,
            transport,
            append_timeout: config.append_timeout,
            snapshot_timeout: config.snapshot_timeout,
            snapshots: snapshots.clone(),
            log: store.clone(),
            snapshots_sent: AtomicU64::new(0),
            removed_by: AtomicU64::new(0),
            leader_contact: LeaderContact::default(),
            members: Mutex::default(),
            peers: peers.clone(),
            timing: Timing::new(&config),
            revert_guard: Arc::new(RevertGuard::new(store.clone(), machine.applied(), peers)),
            applied: machine.applied(),
            durable_position: OnceLock::new(),
            superseded_by: AtomicU64::new(0),
            disks: Mutex::default(),
            disk_full_members: Mutex::default(),
        });
        let is_applying = machine.busy_probe();
        let starting = Raft::new(config.id.0, settings, Network(context.clone()), store.clone(), machine);
        let raft = match context.timing.clock.scope(starting).await {
            Ok(raft) => raft,
            Err(error) => {
                drop(run_blocking(move || store.close()).await);
                snapshots.close();
                return Err(OpenError::Start { dir: config.dir, reason: error.to_string() });
            }
        };

        let progress = raft.watch_log_progress();
        let durable_position = move || {
            let flushed = progress.get()?;
            Some(position(flushed.vote.leader_id, flushed.last_log_id))
        };
        context.durable_position.get_or_init(|| Box::new(durable_position));

        let voters = raft
            .with_raft_state(|state| state.membership_state.effective().voter_ids().map(RaftId).collect());
        let mut peers: BTreeSet<RaftId> = voters.await.unwrap_or_default();
        let is_voter = peers.remove(&config.id);
        if is_voter && peers.is_empty() && raft.trigger().elect(false).await.is_ok() {
            tracing::debug!("starting an election immediately as the only voter");
        }

        let first = Status {
            id: config.id,
            role: Role::Learner,
            epoch,
            heartbeat_interval: config.heartbeat_interval,
            ..Status::default()
        };
        let (publisher, status) = watch::channel(first);
        let publisher = Arc::new(publisher);
        let metrics = raft.metrics();
        let server_metrics = raft.server_metrics();
        let publishing = status::publish(
            metrics,
            server_metrics,
            publisher.clone(),
            context.clone(),
            config.stall_timeout,
            is_applying,
        );
        let mut tasks = vec![tokio::spawn(publishing)];
        let (reads, read_requests) = ReadQueue::new();
        let core = Arc::new(Core {
            proposals: Semaphore::new(config.proposals_max),
            membership_lock: tokio::sync::Mutex::new(()),
            config,
            raft,
            context,
            status,
            status_sender: publisher,
            store,
            snapshots,
        });
        tasks.push(tokio::spawn(reads::serve(core.clone(), read_requests)));
        tasks.push(tokio::spawn(membership::finish_interrupted_changes(core.clone())));
        tasks.push(tokio::spawn(compaction::limit_memory(core.clone())));
        tasks.push(tokio::spawn(step_down_on_bad_disk(core.clone())));
        tasks.push(tokio::spawn(monitor::run(core.clone())));
        tasks.push(tokio::spawn(core.context.revert_guard.clone().check_after_start(peers)));
        let runtime = tokio::runtime::Handle::current();
        Ok(Self(Arc::new(Handle { core, reads, runtime, tasks: Mutex::new(tasks) })))
    }

    /// Makes this manager the first and only member of a new cluster, and waits until it leads. Does nothing
    /// if the log is not empty.
    ///
    /// # Errors
    /// [`OpenError::Start`] if the manager does not become leader.
    pub async fn bootstrap(&self, local_member: Member) -> Result<(), OpenError> {
        let core = &self.0.core;
        let failed = |reason: String| OpenError::Start { dir: core.config.dir.clone(), reason };
        if local_member.id != core.config.id {
            return Err(failed(format!(
                "the log belongs to manager {}, not {}",
                core.config.id, local_member.id
            )));
        }
        let members = BTreeMap::from([(local_member.id.0, local_member.contact())]);
        match core.raft.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
            Err(error) => return Err(failed(error.to_string())),
        }
        // Also wait for the first entry to be applied: a leader cannot add members until that entry is committed.
        let ready = |status: &Status| status.leader.is_some() && status.applied > 0;
        if core.wait(core.config.request_timeout, ready).await.is_none() {
            return Err(failed("no leader was elected".into()));
        }
        Ok(())
    }

    /// Appends a command, and returns once a quorum has it on disk and it was applied here. Many proposals
    /// may be in progress at once; they are committed in batches.
    ///
    /// # Errors
    /// See [`ProposeError`], which tells whether the command may still be committed.
    pub async fn propose(&self, command: Bytes) -> Result<ProposalResult, ProposeError> {
        self.0.core.propose(command).await
    }

    /// Waits until everything acknowledged before this call has been applied locally, and returns that index. Reading
    /// the state machine afterward is linearizable. Works on any member.
    ///
    /// # Errors
    /// See [`crate::ReadError`]; a linearizable read needs a quorum.
    pub async fn read_index(&self) -> Result<u64, crate::ReadError> {
        self.0.reads.send_request(self.0.core.config.request_timeout).await
    }

    /// Watches the status for changes.
    pub fn watch(&self) -> watch::Receiver<Status> {
        self.0.core.status.clone()
    }

    /// The current status.
    pub fn status(&self) -> Status {
        self.0.core.status()
    }

    /// When this member last heard from a leader other than itself; `None` if it has not since it started.
    pub fn leader_seen_at(&self) -> Option<std::time::Instant> {
        self.0.core.context.leader_contact.last_contact()
    }

    /// The time since the last message from member `id`. All members ping each other once a second.
    pub fn time_since_contact(&self, id: RaftId) -> Option<Duration> {
        self.0.core.context.peers.silence(id)
    }

    /// Another voter that gets heartbeats from a leader, if enough of them say so to form a quorum with that leader.
    pub fn member_with_leader(&self) -> Option<RaftId> {
        let status = self.status();
        let voters = status.voters.iter().map(|voter| voter.id);
        let followers: Vec<RaftId> = voters.filter(|id| self.0.core.context.peers.has_leader(*id)).collect();
        followers.first().copied().filter(|_| followers.len() >= status.voters.len() / 2)
    }

    /// Whether this manager leads, and a quorum has acknowledged that too recently for another leader to exist. That
    /// is judged by the shortest timeouts, because a follower may use those at any time.
    pub fn has_lease(&self) -> bool {
        const LEASE: Duration = Duration::from_millis(300);
        let lease = LEASE.min(self.0.core.config.election_max * 3 / 4);
        let status = self.status();
        status.is_leader() && status.quorum_seen_at.is_some_and(|at| at.elapsed() < lease)
    }

    /// The state of the disk that holds this log.
    pub fn disk_status(&self) -> DiskStatus {
        self.0.core.disk_status()
    }

    /// The log's directory and the space it needs, if the disk is full. Proposals are rejected until there is space.
    pub fn disk_full(&self) -> Option<DiskFull> {
        self.0.core.disk_full()
    }

    /// The other members that are known to have a full disk.
    pub fn members_with_full_disk(&self) -> BTreeSet<RaftId> {
        self.0.core.context.members_with_full_disk(self.status().is_leader())
    }

    /// Waits until the status satisfies `predicate`, and returns it; `None` after `max_wait`.
    pub async fn wait(&self, max_wait: Duration, predicate: impl FnMut(&Status) -> bool) -> Option<Status> {
        self.0.core.wait(max_wait, predicate).await
    }

    /// Total payload of the entries held in memory, in bytes.
    pub fn bytes_in_memory(&self) -> usize {
        self.0.core.store.bytes()
    }

    /// Requests a snapshot now, and the removal of the entries that it covers, except for the last
    /// [`Config::keep_entries`].
    ///
    /// # Errors
    /// [`ProposeError::Stopped`].
    pub async fn snapshot(&self) -> Result<(), ProposeError> {
        let triggered = self.0.core.raft.trigger().snapshot().await;
        triggered.map_err(|error| ProposeError::Stopped(error.to_string()))
    }

    /// Makes `member` a voter or a learner, and returns once the change is committed. A new voter must catch up with
    /// the log before the `max_wait` timeout, or it is removed again. For an existing member, this changes the address
    /// or role, and a timeout does not remove the member. Works on any member, by forwarding to the leader.
    pub async fn add(&self, member: Member, role: MemberRole, max_wait: Duration) -> Result<(), ChangeError> {
        self.0.core.add(member, role, max_wait).await
    }

    /// Removes a member, and returns once that is committed. The leader hands over before it is removed
    /// itself. Works on any member. Removing an id that is not a member succeeds.
    ///
    /// # Errors
    /// See [`ChangeError`]; the last voter cannot be removed.
    pub async fn remove(&self, id: RaftId) -> Result<(), ChangeError> {
        self.0.core.remove(id).await
    }

    /// Transfers leadership to `to`, or to the voter with the most complete log, and returns the new leader.
    /// Proposals in the meantime fail with [`ProposeError::NotLeader`].
    pub async fn transfer_leadership(&self, to: Option<RaftId>) -> Result<Member, TransferError> {
        self.0.core.transfer_leadership(to).await
    }

    /// Transfers leadership if this manager has it and another can take it, stops the log, and unlocks the
    /// directory. Everything acknowledged is on disk.
    pub async fn shutdown(&self) {
        let core = &self.0.core;
        if self.status().is_leader()
            && let Err(error) = core.transfer_leadership(None).await
        {
            tracing::info!(reason = %error, "shutting down without handing over leadership");
        }
        for task in self.0.stop_tasks() {
            // Wait for the aborted task to exit, so that it cannot publish a status afterward.
            drop(task.await);
        }
        core.stop().await;
    }

    /// Simulates a crash: stops the log without transferring leadership. The disk must already have stopped writing.
    #[cfg(feature = "sim")]
    pub async fn kill(&self) {
        for task in self.0.stop_tasks() {
            drop(task.await);
        }
        self.0.core.stop().await;
    }

    pub(crate) fn core(&self) -> &Arc<Core> {
        &self.0.core
    }
}

pub(crate) fn open_wal(dir: &Dir, config: &Config) -> Result<(Wal, RecoveredLog), OpenError> {
    let backend = config.storage_backend(dir.gauge.clone());
    Wal::open(&dir.path, dir.identity, dir.key.clone(), config.segment_bytes, config.epoch, &backend)
}

fn open_storage(config: &Config) -> Result<(LogStore, Snapshots, ClusterEpoch), OpenError> {
    let identity = Identity { cluster: config.cluster, id: config.id };
    let dir = Arc::new(Dir::open(&config.dir, identity, config.wrapping_key.as_ref())?);
    let snapshots = Snapshots::open(dir.clone())?;
    let (wal, recovered) = open_wal(&dir, config)?;
    let epoch = recovered.epoch;
    if epoch.precedes(config.epoch) {
        let known = config.epoch;
        return Err(OpenError::Outdated { dir: config.dir.clone(), found: epoch, known });
    }
    snapshots.check_covers(recovered.purged)?;
    Ok((LogStore::new(wal, recovered, dir.gauge.clone()), snapshots, epoch))
}

/// A background task that transfers leadership if the leader's disk is stalled, full, or much slower than its peers'.
async fn step_down_on_bad_disk(core: Arc<Core>) {
    let mut status = core.status.clone();
    loop {
        let Ok(term) = status.wait_for(Status::is_leader).await.map(|status| status.term) else { return };
        let since = Instant::now();
        let has_stepped_down = |status: &Status| !status.is_leader() || status.term != term;
        let interval = 2 * core.config.heartbeat_interval;
        while timeout(interval, status.wait_for(has_stepped_down)).await.map(drop).is_err() {
            let mine = core.disk_status();
            let peer_disks = core.disks_of_voters();
            let Some(to) = disk::choose_successor(mine, &peer_disks, since.elapsed()) else { continue };
            tracing::warn!(%to, ?mine, "transferring leadership because the disk is full or slow");
            if let Err(error) = core.transfer_leadership(Some(to)).await {
                tracing::warn!(%error, "cannot transfer leadership");
            }
        }
    }
}
