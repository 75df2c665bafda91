//! The leader lease: the time at which a quorum last confirmed this manager's leadership. Only heartbeats received
//! before that time are confirmed to nodes, so a leader that was deposed without noticing cannot keep fenced tasks
//! running.

use super::cluster::Cluster;
use rswarm_control::state::State;
use rswarm_raft::Role;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

/// How often leadership is confirmed with a quorum while fenced tasks exist.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(500);

/// The time at which a quorum last confirmed this manager's leadership.
#[derive(Clone, Default)]
pub struct LeaderLease(Arc<Mutex<Option<Instant>>>);

impl LeaderLease {
    /// The latest time at which this manager is known to have been the leader.
    pub fn confirmed_at(&self) -> Option<Instant> {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Periodically confirms leadership with a quorum, for as long as this manager is the leader.
    pub async fn run(self, cluster: Cluster, term: u64, stop: CancellationToken) {
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(CONFIRM_INTERVAL) => {}
            }
            if !has_fenced_tasks(&cluster.state()) {
                continue;
            }
            let requested = Instant::now();
            let is_confirmed = tokio::select! {
                () = stop.cancelled() => return,
                is_confirmed = cluster.log().read_index() => is_confirmed.is_ok(),
            };
            let status = cluster.log().status();
            if is_confirmed && status.role == Role::Leader && status.term == term {
                *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(requested);
            }
        }
    }
}

/// Whether any node may run fenced tasks.
fn has_fenced_tasks(state: &State) -> bool {
    state.services().any(|service| {
        let previous_specs = service.previous.iter().map(|revision| &revision.spec);
        previous_specs.chain([&service.spec]).any(|spec| spec.task.is_fenced())
    })
}
