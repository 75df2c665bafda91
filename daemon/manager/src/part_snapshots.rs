//! Encoded snapshots of the endpoint directory's parts, for the nodes that subscribe to them.
//!
//! A large snapshot is reused for a while, followed by the deltas since. When thousands of nodes reconnect, each
//! delta would otherwise make the leader encode all tasks again.

use bytes::Bytes;
use rswarm_control::dispatch::endpoints::{self, DirectoryPart};
use rswarm_control::state::State;
use rswarm_proto::convert;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::task::JoinError;
use tokio::time::Instant;

/// A smaller snapshot is cheaper to encode again than to send with deltas.
const REUSED_BYTES_MIN: usize = 32 << 10;
const REUSE_TIME_MAX: Duration = Duration::from_secs(10);
/// The most that a snapshot's deltas may add.
const DELTA_BYTES_MAX: usize = 256 << 10;

/// The snapshots that lead to one state.
#[derive(Default)]
pub(crate) struct PartSnapshots(Mutex<BTreeMap<DirectoryPart, SnapshotWithDeltas>>);

#[derive(Clone)]
struct SnapshotWithDeltas {
    snapshot: Arc<Snapshot>,
    deltas: Vec<Bytes>,
}

struct Snapshot {
    taken_at: Instant,
    /// The state to encode; empty afterward, so that it can be freed.
    state: Mutex<Arc<State>>,
    encoded: OnceCell<Bytes>,
}

impl PartSnapshots {
    /// The messages that give a node one part of `state`, which must be the one that these snapshots lead to.
    pub(crate) async fn encode(
        &self,
        state: &Arc<State>,
        part: DirectoryPart,
    ) -> Result<Vec<Bytes>, JoinError> {
        let take = || {
            let state = Mutex::new(state.clone());
            let snapshot = Arc::new(Snapshot { taken_at: Instant::now(), state, encoded: OnceCell::new() });
            SnapshotWithDeltas { snapshot, deltas: Vec::new() }
        };
        let SnapshotWithDeltas { snapshot, mut deltas } =
            lock(&self.0).entry(part).or_insert_with(take).clone();
        let encode = || {
            let state = lock(&snapshot.state).clone();
            rswarm_base::background::spawn_blocking(move || {
                convert::encode_part(&endpoints::full_snapshot(&state, part))
            })
        };
        deltas.insert(0, snapshot.encoded.get_or_try_init(encode).await?.clone());
        *lock(&snapshot.state) = Arc::default();
        Ok(deltas)
    }

    /// The snapshots that are worth keeping for the state after these deltas.
    pub(crate) fn followed_by(&self, deltas: &BTreeMap<DirectoryPart, Bytes>) -> Self {
        let mut parts = lock(&self.0).clone();
        parts.retain(|part, cached| {
            cached.deltas.extend(deltas.get(part).cloned());
            let snapshot = &cached.snapshot;
            snapshot.encoded.get().is_none_or(|bytes| bytes.len() >= REUSED_BYTES_MIN)
                && snapshot.taken_at.elapsed() < REUSE_TIME_MAX
                && cached.deltas.iter().map(Bytes::len).sum::<usize>() <= DELTA_BYTES_MAX
        });
        Self(Mutex::new(parts))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
