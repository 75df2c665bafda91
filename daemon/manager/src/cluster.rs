//! Access to the replicated state for the rest of a manager: read it, wait for it, and change it by requests.

mod caller;
mod id_lock;
mod views;
mod voters;

pub use caller::CallerCluster;

use super::load::LoadMonitor;
use crate::state_history::StateHistory;
use arc_swap::ArcSwap;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use id_lock::{IdGuard, IdLock};
use rswarm_base::background::{INLINE_OBJECTS_MAX, spawn_blocking};
use rswarm_base::blobs::ReplicatedState;
use rswarm_base::clock;
use rswarm_control::admission::{self, Rejection, Request, RequestResult};
use rswarm_control::level;
use rswarm_control::rules::access::{Caller, View};
use rswarm_control::state::{Change, Proposal, RequestId, State};
use rswarm_control::time::Timestamp;
use rswarm_proto::store;
use rswarm_raft::{COMMAND_BYTES_MAX, DiskFull, Entry, Frozen, Log, ProposeError, StateMachine};
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tonic::Status;
use views::ViewCache;

/// How many times a request is retried after a concurrent state change.
const RETRIES_MAX: usize = 16;
/// The number of lock stripes for requests about a single object. Two objects rarely share a lock.
const OBJECT_LOCKS: usize = 64;
/// How long a write may take, including a change of leader.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// A handle on this manager's replicated state, cheap to clone.
#[derive(Clone)]
pub struct Cluster {
    log: Arc<Log>,
    view: StateView,
    /// The client as whom requests are admitted. Set only inside a [`CallerCluster`].
    caller: Option<Arc<Caller>>,
    views: Arc<ViewCache>,
    id_allocation_lock: Arc<IdLock>,
    /// Lets one new request at a time run admission, so that a burst of requests cannot occupy all runtime threads.
    admission_lock: Arc<Mutex<()>>,
    object_locks: Arc<[Mutex<()>; OBJECT_LOCKS]>,
    /// Held from the quorum check of a request until it is committed.
    departure_lock: Arc<Mutex<()>>,
    load: Arc<LoadMonitor>,
}

/// The state as applied on this manager, read-only.
#[derive(Clone)]
pub struct StateView {
    state: Arc<ArcSwap<State>>,
    index: watch::Receiver<u64>,
    history: StateHistory,
}

impl StateView {
    /// Returns the full state as of the last applied entry.
    pub fn state(&self) -> Arc<State> {
        self.state.load_full()
    }

    /// Watches the index of the last applied entry, which changes after each applied batch.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.index.clone()
    }

    /// Waits until an entry has been applied here.
    pub async fn wait_for_index(&self, index: u64) {
        let mut watch = self.index.clone();
        // An error means that the state machine has stopped, so all callers are stopping too.
        let _ = watch.wait_for(|applied| *applied >= index).await;
    }
}

impl ReplicatedState for StateView {
    fn state(&self) -> Arc<State> {
        Self::state(self)
    }

    fn watch(&self) -> watch::Receiver<u64> {
        Self::watch(self)
    }
}

/// Why a write request failed.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum WriteError {
    /// The request was rejected.
    #[error("{0}")]
    Rejected(#[from] Rejection),
    /// There is no quorum or no leader, or this manager is not the leader.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error("update out of sequence: the cluster is changing too fast, try again")]
    Stale,
    #[error("cannot decode the response from the Raft log")]
    RequestResult,
    #[error(
        "this requires feature level {0}, which not all managers support yet: upgrade them (see `rswarm status`)"
    )]
    Level(u32),
    /// The request timed out. It may still be applied.
    #[error(
        "timed out after {} s: the managers are overloaded, or no majority of them is online (see `rswarm status`); \
         a requested change may still take effect",
        WRITE_TIMEOUT.as_secs()
    )]
    Timeout,
    #[error(
        "the node is no longer a manager, but its vote has not been removed yet: keep it running until `rswarm status` \
         no longer reports that"
    )]
    StillVotes,
}

/// How long a read waits for a leader, in Raft heartbeat intervals.
const READ_TIMEOUT_HEARTBEATS: u32 = 30;

/// The message for users when there is no quorum.
const NO_QUORUM: &str = "the cluster has no leader with a quorum: no changes are possible until more than half of the \
                         managers are online and can reach each other; containers keep running (see \
                         `rswarm status`)";

/// The message for users when the leader's disk is full, and no other manager can lead.
fn disk_full_message(full: &DiskFull) -> String {
    format!(
        "{}: no space left in {} for the manager's log, which needs {} MiB more, so no changes are possible; {FREE_DISK_HINT}; \
         containers keep running",
        rswarm_base::machine::hostname(),
        full.dir.display(),
        full.needed_bytes >> 20
    )
}

/// The fix when the disk of a manager's log is full.
pub const FREE_DISK_HINT: &str = "free disk space there (`rswarm image prune` and `rswarm volume prune` remove unused data), and \
                        the manager resumes automatically";

impl From<WriteError> for Status {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::Rejected(rejected) => rejection_status(&rejected),
            WriteError::Propose(ProposeError::NotLeader { leader: Some(_) }) => {
                Status::unavailable("the leader has just changed, try again")
            }
            WriteError::Propose(ProposeError::NotLeader { leader: None } | ProposeError::Unavailable) => {
                Status::unavailable(NO_QUORUM)
            }
            WriteError::Propose(ProposeError::Full(full)) => {
                Status::resource_exhausted(disk_full_message(&full))
            }
            // Do not return `Unavailable`: clients would retry, and an oversized change can never succeed.
            WriteError::Propose(ProposeError::TooLarge { bytes }) => Status::invalid_argument(format!(
                "the change is too large: {} KiB (maximum {} KiB); change fewer objects at a time, and store \
                 large values in configs",
                bytes.div_ceil(1024),
                COMMAND_BYTES_MAX / 1024
            )),
            WriteError::Propose(_) | WriteError::Timeout => Status::unavailable(error.to_string()),
            WriteError::Stale => Status::aborted(error.to_string()),
            WriteError::Level(_) | WriteError::StillVotes => Status::failed_precondition(error.to_string()),
            WriteError::RequestResult => Status::internal(error.to_string()),
        }
    }
}

/// The only place where rejections are converted to gRPC statuses.
pub fn rejection_status(rejected: &Rejection) -> Status {
    let text = rejected.to_string();
    match rejected {
        Rejection::NotFound(_) => Status::not_found(text),
        Rejection::AlreadyExists(_) => Status::already_exists(text),
        Rejection::Invalid(_) => Status::invalid_argument(text),
        Rejection::FailedPrecondition(_) => Status::failed_precondition(text),
        Rejection::Conflict(_) => Status::aborted(text),
        Rejection::Denied(_) => Status::permission_denied(text),
    }
}

impl Cluster {
    /// Creates a handle from the Raft log and a read-only view of its state machine.
    pub fn new(log: Arc<Log>, view: StateView) -> Self {
        let object_locks = Arc::new(std::array::from_fn(|_| Mutex::default()));
        Self {
            log,
            view,
            caller: None,
            views: Arc::default(),
            id_allocation_lock: Arc::default(),
            admission_lock: Arc::default(),
            object_locks,
            departure_lock: Arc::default(),
            load: Arc::default(),
        }
    }

    /// A handle that reads only what a caller may see, and authorizes and audits its requests.
    pub fn for_caller(&self, caller: Arc<Caller>) -> CallerCluster {
        CallerCluster::new(self, caller)
    }

    /// Filters `state` down to what `caller` may see. The result is cached while that state is current.
    pub fn view_for(&self, state: Arc<State>, caller: &Caller) -> View {
        self.views.view(state, caller)
    }

    /// Acquires the ID allocation lock for the control loop, which waits only briefly behind queued requests.
    pub(super) async fn lock_id_allocation_with_priority(&self) -> IdGuard<'_> {
        self.id_allocation_lock.lock_with_priority().await
    }

    /// Acquires the FIFO lock that must be held while proposing new objects.
    pub async fn lock_id_allocation(&self) -> IdGuard<'_> {
        self.id_allocation_lock.lock().await
    }

    /// The load that nodes report to this manager while it leads.
    pub fn load(&self) -> &LoadMonitor {
        &self.load
    }

    /// The replicated log.
    pub fn log(&self) -> &Arc<Log> {
        &self.log
    }

    /// The read-only view of the state.
    pub fn view(&self) -> &StateView {
        &self.view
    }

    /// The state as of the last applied entry.
    pub fn state(&self) -> Arc<State> {
        self.view.state()
    }

    /// A linearizable read: the state includes every write that was acknowledged before this call.
    pub async fn read_linearizable(&self) -> Result<Arc<State>, Status> {
        let started_at = tokio::time::Instant::now();
        loop {
            // This returns once all entries up to the index have been applied here.
            let read = tokio::time::timeout(WRITE_TIMEOUT, self.log.read_index()).await;
            let Err(error) = read.map_err(|_| Status::unavailable(WriteError::Timeout.to_string()))? else {
                break;
            };
            tracing::debug!(%error, "linearizable read failed");
            if started_at.elapsed() >= self.log.status().heartbeat_interval * READ_TIMEOUT_HEARTBEATS {
                let help = "use `rswarm --stale` with a list or inspect command to show the last known state";
                return Err(Status::unavailable(format!("{NO_QUORUM}\nhelp: {help}")));
            }
            // Retry, because the leader may just have come back without this manager knowing yet.
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Ok(self.state())
    }

    /// Executes a request against the latest state, and retries if the state changes concurrently. Returns the response
    /// and the log index of the entry, which has been applied locally.
    pub async fn admit(&self, request: &Request) -> Result<(RequestResult, u64), WriteError> {
        self.admit_once(None, request).await
    }

    /// Executes a request idempotently. If a request with this ID was executed before, the original response is
    /// returned.
    pub async fn admit_once(
        &self,
        id: Option<RequestId>,
        request: &Request,
    ) -> Result<(RequestResult, u64), WriteError> {
        if request.may_remove_voter() {
            return Box::pin(self.admit_departure(id, request)).await;
        }
        self.execute(id, request).await
    }

    async fn execute(
        &self,
        id: Option<RequestId>,
        request: &Request,
    ) -> Result<(RequestResult, u64), WriteError> {
        let work = async {
            let mut id_guard = None;
            let mut object_guard = None;
            let mut admission_guard = Some(self.lock_admission().await);
            for _ in 0..RETRIES_MAX {
                let state = self.view.state.load_full();
                let now = clock::cluster_time_after(state.cluster_time());
                let caller = self.caller.as_deref();
                let (mut changes, response) = self.run_admission(&state, id, request, now).await?;
                drop(admission_guard.take());
                if changes.is_empty() {
                    return Ok((response, state.applied_index()));
                }
                super::interpreted_secrets::check(&state, &changes, now)?;
                if changes.iter().any(Change::creates_object) {
                    if id_guard.is_none() {
                        // Releases one lock before waiting for the other, so that there is no deadlock.
                        object_guard = None;
                        id_guard = Some(self.lock_id_allocation().await);
                        continue;
                    }
                } else if object_guard.is_none()
                    && let Some(object) = changes.iter().find_map(Change::versioned_object)
                {
                    // Serialize requests about the same object: if they were evaluated concurrently, only one
                    // could be applied.
                    let lock = &self.object_locks[(object % OBJECT_LOCKS as u64) as usize];
                    match lock.try_lock() {
                        Ok(free) => object_guard = Some(free),
                        Err(_) => {
                            id_guard = None;
                            object_guard = Some(lock.lock().await);
                            continue;
                        }
                    }
                }
                changes.extend(
                    caller
                        .map(|caller| admission::record_write(&state, caller, request, &changes))
                        .unwrap_or_default(),
                );
                if let Some(index) = self.commit(changes, now).await? {
                    return Ok((response, index));
                }
            }
            Err(WriteError::Stale)
        };
        tokio::time::timeout(WRITE_TIMEOUT, work).await.unwrap_or(Err(WriteError::Timeout))
    }

    /// Runs admission, on a blocking thread if the request or the state is large enough to delay other tasks.
    async fn run_admission(
        &self,
        state: &Arc<State>,
        id: Option<RequestId>,
        request: &Request,
        now: Timestamp,
    ) -> Result<(Vec<Change>, RequestResult), WriteError> {
        let state = state.clone();
        let caller = self.caller.clone();
        let is_large = caller.is_some()
            && state.services().take(INLINE_OBJECTS_MAX).count() + declared_service_count(request)
                >= INLINE_OBJECTS_MAX;
        let admit = move |request: &Request| match &caller {
            Some(caller) => admission::admit_as(&state, caller, id, request, now),
            None => admission::admit_once(&state, id, request, now),
        };
        if !is_large {
            return Ok(admit(request)?);
        }
        let request = request.clone();
        match spawn_blocking(move || admit(&request)).await.map_err(|error| error.try_into_panic()) {
            Ok(result) => Ok(result?),
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            Err(Err(_shutdown)) => Err(ProposeError::Unavailable.into()),
        }
    }

    async fn lock_admission(&self) -> tokio::sync::MutexGuard<'_, ()> {
        if let Ok(guard) = self.admission_lock.try_lock() {
            return guard;
        }
        let guard = self.admission_lock.lock().await;
        // Let the runtime poll its sockets and timers between queued requests.
        tokio::task::yield_now().await;
        guard
    }

    /// Proposes changes without admission checks. Returns `None` if they are stale, and otherwise the index of the
    /// entry, which has been applied locally.
    ///
    /// The future is boxed, so that openraft's future is not inlined into every caller.
    pub fn commit(
        &self,
        changes: Vec<Change>,
        at: Timestamp,
    ) -> BoxFuture<'_, Result<Option<u64>, WriteError>> {
        Box::pin(self.propose(changes, at))
    }

    async fn propose(&self, changes: Vec<Change>, at: Timestamp) -> Result<Option<u64>, WriteError> {
        if let Some(level) = self.view.state.load().unmet_feature_level(&changes) {
            return Err(WriteError::Level(level));
        }
        let bytes = store::encode_proposal(&Proposal { changes, proposed_at: at });
        let proposed = self.log.propose(bytes).await?;
        self.view.wait_for_index(proposed.index).await;
        match proposed.response.first() {
            Some(&APPLIED) => Ok(Some(proposed.index)),
            Some(&STALE) => {
                tracing::debug!(why = %String::from_utf8_lossy(&proposed.response[1..]), "stale proposal");
                Ok(None)
            }
            _ => Err(WriteError::RequestResult),
        }
    }
}

fn declared_service_count(request: &Request) -> usize {
    match request {
        Request::By { request, .. } | Request::WithOptions { request, .. } => declared_service_count(request),
        Request::ApplySet(set) => set.services.len(),
        _ => 0,
    }
}

const APPLIED: u8 = 1;
const STALE: u8 = 2;
const UNREADABLE: u8 = 3;

/// The Raft state machine, which applies log entries to the cluster state.
pub struct Fsm {
    state: State,
    published: Arc<ArcSwap<State>>,
    index: watch::Sender<u64>,
    history: StateHistory,
}

impl Fsm {
    /// Creates a state machine with an empty state, and a read-only view of that state.
    pub fn new() -> (Self, StateView) {
        let published = Arc::new(ArcSwap::from_pointee(State::default()));
        let (index, watch) = watch::channel(0);
        let history = StateHistory::default();
        (
            Self { state: State::default(), published: published.clone(), index, history: history.clone() },
            StateView { state: published, index: watch, history },
        )
    }

    fn publish(&self, index: u64) {
        clock::observe_state(self.published.load().cluster_time(), &self.state);
        self.published.store(Arc::new(self.state.clone()));
        self.index.send_replace(index);
    }
}

impl StateMachine for Fsm {
    fn apply(&mut self, entries: Vec<Entry>) -> Vec<Bytes> {
        let mut responses = Vec::with_capacity(entries.len());
        let mut last = None;
        for entry in entries {
            last = Some(entry.index);
            responses.push(match store::decode_proposal(&entry.bytes) {
                Ok(proposal) => match self.history.record(&mut self.state, |state| state.apply(entry.index, &proposal)) {
                    Ok(_) => Bytes::from_static(&[APPLIED]),
                    Err(stale) => [&[STALE], stale.to_string().as_bytes()].concat().into(),
                },
                Err(error) => {
                    // All managers of this version skip the entry, so their states stay the same.
                    tracing::error!(index = entry.index, %error, "skipping a log entry that cannot be decoded");
                    Bytes::from_static(&[UNREADABLE])
                }
            });
        }
        if let Some(index) = last {
            self.publish(index);
        }
        responses
    }

    fn freeze(&self) -> Box<dyn Frozen> {
        Box::new(FrozenState(self.state.clone()))
    }

    fn restore(&mut self, index: u64, reader: &mut dyn Read) -> io::Result<()> {
        let state = store::read_snapshot(reader).map_err(io::Error::other)?;
        if state.feature_level() > level::LATEST {
            return Err(io::Error::other(format!(
                "the cluster is at feature level {}, but this version of rswarm supports only up to \
                 level {}: install the same version as the other managers",
                state.feature_level(),
                level::LATEST
            )));
        }
        self.state = state;
        self.publish(index);
        Ok(())
    }
}

/// Wraps a state as a Raft snapshot.
pub fn freeze_state(state: State) -> Box<dyn Frozen> {
    Box::new(FrozenState(state))
}

struct FrozenState(State);

impl Frozen for FrozenState {
    fn write(self: Box<Self>, writer: &mut dyn Write) -> io::Result<()> {
        store::write_snapshot(&self.0, writer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_that_is_too_large_is_not_tried_again() {
        let status = Status::from(WriteError::from(ProposeError::TooLarge { bytes: COMMAND_BYTES_MAX + 1 }));
        assert_eq!(status.code(), tonic::Code::InvalidArgument);
        assert!(status.message().contains("4097 KiB (maximum 4096 KiB)"), "{status}");
    }
}
