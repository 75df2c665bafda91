//! What this gateway knows of one task: its requests in flight, and whether it was reachable.

use crate::counts::Counters;
use crate::table;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// How long an unreachable task is avoided in favor of other tasks.
const AVOID_PERIOD: Duration = Duration::from_secs(5);

/// A task, and its number of in-flight requests from this gateway.
#[derive(Clone)]
pub(crate) struct Task {
    pub(crate) endpoint: table::Task,
    /// Counts the requests of the task's version.
    pub(crate) counters: Arc<Counters>,
    /// When the task first appeared in the routing table.
    pub(crate) added_at: Instant,
    pub(crate) load: Arc<AtomicUsize>,
    /// When a connection last found the task unreachable. Tracked locally, because without a quorum no routing table
    /// update removes the tasks of a lost node.
    pub(crate) unreachable_at: Arc<Mutex<Option<Instant>>>,
}

/// A guard that counts a request toward a task's load until it is dropped.
pub(crate) struct LoadGuard(Arc<AtomicUsize>);

impl Task {
    /// The task's sticky session token. It is the same on all nodes, and tells clients nothing about the network.
    pub(crate) fn sticky_token(&self) -> String {
        let table::Task { network, address } = self.endpoint;
        let endpoint = u64::from(network) << 32 | u64::from(u32::from(address));
        // The finalizer of SplitMix64.
        let mixed = (endpoint ^ endpoint >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        format!("{:016x}", mixed ^ mixed >> 31)
    }

    pub(crate) fn note_unreachable(&self) {
        *self.unreachable_at.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    pub(crate) fn was_recently_unreachable(&self) -> bool {
        self.unreachable_at
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .is_some_and(|at| at.elapsed() < AVOID_PERIOD)
    }

    pub(crate) fn in_flight_requests(&self) -> usize {
        self.load.load(Ordering::Relaxed)
    }

    /// Counts a request, until the result is dropped.
    pub(crate) fn begin(&self) -> LoadGuard {
        self.load.fetch_add(1, Ordering::Relaxed);
        LoadGuard(self.load.clone())
    }
}

impl Drop for LoadGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
