//! The leader's loop: read the state, decide (`control::tick`), propose, and sleep until something changes.
//! All state that the next leader needs is in the Raft log.

mod membership;
mod reception;
mod wall_time;

pub use membership::reconcile_membership;

use super::cluster::{Cluster, WriteError};
use super::leader_hint;
use super::threads;
use rswarm_base::clock;
use rswarm_control::ids::NodeId;
use rswarm_control::model::DiskCounter;
use rswarm_control::reconcile::liveness::{Heartbeats, SUSPECT_AFTER};
use rswarm_control::state::State;
use rswarm_control::time::Timestamp;
use rswarm_control::{ControlLoop, Plan};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// The delay after a failed write.
const BACKOFF: Duration = Duration::from_millis(100);
/// The maximum sleep, which limits the effect of a clock jump.
const SLEEP_MAX: Duration = Duration::from_secs(5);
/// After a slow reconcile pass that changed nothing, the leader backs off for this multiple of the pass's duration.
/// Any change except task progress ends the backoff early. Task progress is constant in a large cluster, and reacting
/// to all of it would starve other work.
const IDLE_BACKOFF_FACTOR: u32 = 2;
/// The maximum idle backoff.
const IDLE_BACKOFF_MAX: Duration = Duration::from_millis(250);
/// Passes up to this duration are not followed by a backoff.
const FAST_PASS_MAX: Duration = Duration::from_millis(5);
/// The longest that a node searching for the leader takes to retry this manager: one timed-out attempt at an
/// unresponsive manager, plus the backoff.
const RECONNECT_GRACE: Duration = Duration::from_secs(3);
/// How fast nodes reconnect to a new leader: the number of nodes that the normal timeouts allow for, and the extra time
/// allowed for each additional node.
const RECONNECT_RATE: (usize, Duration) = (500, Duration::from_millis(3));
/// After this long without a leader, nodes also try unresponsive managers, so a new leader gives them extra time to
/// reconnect. Longer than a normal election.
const LEADERLESS_THRESHOLD: Duration = Duration::from_secs(2);

/// Tracks the nodes' heartbeats, in memory only.
pub struct HeartbeatMonitor {
    heartbeats: Mutex<Heartbeats>,
    reception: Mutex<reception::Reception>,
    wake: Notify,
    /// Set when nodes have been redirected because this leader has no quorum.
    has_redirected_nodes: AtomicBool,
}

impl HeartbeatMonitor {
    /// Creates the monitor for a manager that becomes leader `now`. `leaderless` is the time since its last contact
    /// with another leader, if any.
    pub fn new(now: Timestamp, leaderless: Option<Duration>, nodes: usize) -> Self {
        let now = now.after(RECONNECT_RATE.1 * nodes.saturating_sub(RECONNECT_RATE.0) as u32);
        let needs_reconnect_grace = leaderless.is_none_or(|leaderless| leaderless > LEADERLESS_THRESHOLD);
        let since = if needs_reconnect_grace { now.after(RECONNECT_GRACE) } else { now };
        Self {
            heartbeats: Mutex::new(Heartbeats::new(since)),
            reception: Mutex::default(),
            wake: Notify::new(),
            has_redirected_nodes: AtomicBool::new(false),
        }
    }

    /// Records a heartbeat from a node.
    pub fn record_heartbeat(&self, node: NodeId, now: Timestamp) {
        let mut last_heartbeats = self.heartbeats.lock().unwrap_or_else(PoisonError::into_inner);
        let is_new = last_heartbeats.last_heartbeat_at(node).is_none();
        last_heartbeats.record_heartbeat(node, now);
        drop(last_heartbeats);
        self.reception.lock().unwrap_or_else(PoisonError::into_inner).record(node, now);
        if is_new {
            // Wake the control loop, because pending tasks may fit on the new node.
            self.wake();
        }
    }

    /// See [`Heartbeats::record_disk_counter`].
    pub(crate) fn record_disk_counter(&self, counter: DiskCounter) {
        self.heartbeats.lock().unwrap_or_else(PoisonError::into_inner).record_disk_counter(counter);
    }

    /// See [`Heartbeats::is_disk_reverted`].
    pub(crate) fn is_disk_reverted(&self, state: &State, counter: DiskCounter) -> bool {
        self.heartbeats.lock().unwrap_or_else(PoisonError::into_inner).is_disk_reverted(state, counter)
    }

    /// The interval at which nodes should send heartbeats.
    pub fn interval(&self) -> Duration {
        self.heartbeats.lock().unwrap_or_else(PoisonError::into_inner).interval()
    }

    /// Records the node on which the leader runs.
    fn set_leader_node(&self, node: NodeId) {
        self.heartbeats.lock().unwrap_or_else(PoisonError::into_inner).set_leader_node(node);
        self.reception.lock().unwrap_or_else(PoisonError::into_inner).leader_node = Some(node);
    }

    /// Whether heartbeats kept arriving from `since` until `now`. In a cluster that is large enough for a longer heartbeat
    /// interval, this is never assumed: some nodes may have been waiting while others were served.
    fn was_receiving(&self, since: Timestamp, now: Timestamp) -> bool {
        self.interval() == rswarm_control::reconcile::liveness::HEARTBEAT_INTERVAL
            && self.reception.lock().unwrap_or_else(PoisonError::into_inner).is_unbroken(since, now)
    }

    /// Records that this manager could not receive heartbeats until `now`, so earlier missed heartbeats are ignored.
    fn record_resume(&self, now: Timestamp) {
        self.heartbeats.lock().unwrap_or_else(PoisonError::into_inner).record_leader_resume(now);
    }

    /// Whether a heartbeat was recorded at a time that the cluster has since been set back from.
    fn is_ahead_of(&self, now: Timestamp) -> bool {
        self.heartbeats.lock().unwrap_or_else(PoisonError::into_inner).is_ahead_of(now)
    }

    /// Records that cluster time was set back to `now`.
    fn set_back(&self, now: Timestamp) {
        self.heartbeats.lock().unwrap_or_else(PoisonError::into_inner).set_back(now);
    }

    /// Records that a node was redirected because this leader has no quorum. If the quorum returns, the node gets time
    /// to reconnect.
    pub fn record_redirect(&self) {
        self.has_redirected_nodes.store(true, Ordering::Relaxed);
    }

    /// Makes the leader check the state now.
    pub fn wake(&self) {
        self.wake.notify_one();
    }

    /// The heartbeats received so far.
    pub fn heartbeats(&self) -> Heartbeats {
        self.heartbeats.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Runs the control plane until `stop`, which is canceled when this manager loses leadership.
pub async fn run_leader(cluster: Cluster, heartbeats: Arc<HeartbeatMonitor>, stop: CancellationToken) {
    let mut watch = cluster.view().watch();
    let mut due = clock::cluster_time_after(cluster.state().cluster_time());
    let mut control_loop = ControlLoop::default();
    let status = cluster.log().status();
    if let Some(node) = status.member(status.id).and_then(|member| member.node.parse().ok()) {
        heartbeats.set_leader_node(node);
    }
    loop {
        let id_guard = tokio::select! {
            () = stop.cancelled() => return,
            id_guard = cluster.lock_id_allocation_with_priority() => id_guard,
        };
        watch.mark_unchanged();
        let state = cluster.state();
        let now = clock::cluster_time_after(state.cluster_time());
        if due.is_ahead_of(now) || state.cluster_time().is_ahead_of(now) {
            let ahead_s = due.max(state.cluster_time()).since(now).as_secs();
            tracing::info!(ahead_s, "the clock was ahead; setting the cluster time back");
            heartbeats.set_back(now);
        } else if heartbeats.is_ahead_of(now) {
            heartbeats.set_back(now);
        }
        if now.since(due) > SUSPECT_AFTER && !heartbeats.was_receiving(due, now) {
            // The process was suspended, got no CPU time, or was blocked by a write; heartbeats may
            // have been missed.
            tracing::warn!(
                late_ms = now.since(due).as_millis() as u64,
                "the leader stalled and may have missed heartbeats"
            );
            heartbeats.record_resume(now);
        }
        due = now;
        if leader_hint(&cluster.log().status()).is_some()
            && heartbeats.has_redirected_nodes.swap(false, Ordering::Relaxed)
        {
            tracing::info!("quorum restored; waiting for redirected nodes to reconnect");
            heartbeats.record_resume(now.after(RECONNECT_GRACE));
        }
        // Clone the heartbeats for the reconcile pass, which runs on another thread because it may be slow and must not
        // block other calls.
        let last_heartbeats = {
            let mut last_heartbeats = heartbeats.lock_and_record_leader_clock(&cluster, now);
            last_heartbeats.retain_members(&state);
            let status = cluster.log().status();
            last_heartbeats.set_voters(status.voters.iter().filter_map(|voter| voter.node.parse().ok()));
            last_heartbeats.clone()
        };
        let mut moved_loop = control_loop;
        let started_at = Instant::now();
        let snapshot = state.clone();
        let reconcile_pass = move || {
            let plan = moved_loop.reconcile(&snapshot, &last_heartbeats, now);
            (plan, moved_loop)
        };
        let Some(result) = stop.run_until_cancelled(threads::run_with_priority(reconcile_pass)).await else {
            return;
        };
        let plan;
        (plan, control_loop) = match result {
            Ok(moved_loop) => moved_loop,
            Err(error) => match error.try_into_panic() {
                Ok(panic) => std::panic::resume_unwind(panic),
                Err(_) => return,
            },
        };
        let compute_time = started_at.elapsed();
        let changes = plan.changes.len();
        control_loop.record_compute_time(compute_time);
        if !plan.changes.is_empty() {
            let committed = tokio::select! {
                () = stop.cancelled() => return,
                committed = commit_plan(&cluster, plan, now) => committed,
            };
            let compute_ms = compute_time.as_millis() as u64;
            let took_ms = started_at.elapsed().as_millis() as u64;
            tracing::debug!(changes, compute_ms, took_ms, "reconcile pass");
            match committed {
                Ok(()) => continue,
                Err(WriteError::Propose(error)) => {
                    tracing::debug!(%error, "cannot commit the changes of a reconcile pass")
                }
                Err(error) => tracing::warn!(%error, "cannot commit the changes of a reconcile pass"),
            }
            drop(id_guard);
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(BACKOFF) => continue,
            }
        }
        drop(id_guard);
        if compute_time > FAST_PASS_MAX {
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep((compute_time * IDLE_BACKOFF_FACTOR).min(IDLE_BACKOFF_MAX)) => {}
                () = wait_for_change(&cluster, state.clone()) => {}
            }
        }
        let later = clock::cluster_time_after(state.cluster_time());
        if later.since(now) > started_at.elapsed() + SUSPECT_AFTER {
            // The clock jumped during this pass, so no node was actually unresponsive for the skipped time.
            heartbeats.record_resume(later);
        }
        let now = later;
        let sleep_time = plan.wake_at.map_or(SLEEP_MAX, |at| time_until(at, now).min(SLEEP_MAX));
        due = now.after(sleep_time);
        tokio::select! {
            () = stop.cancelled() => return,
            changed = watch.changed() => if changed.is_err() { return },
            () = heartbeats.wake.notified() => {}
            () = tokio::time::sleep(sleep_time) => {}
        }
    }
}

/// Commits a plan's log entries in order, and stops at the first one that is rejected as stale.
async fn commit_plan(cluster: &Cluster, plan: Plan, now: Timestamp) -> Result<(), WriteError> {
    for changes in plan.into_entries() {
        if cluster.commit(changes, now).await?.is_none() {
            break;
        }
    }
    Ok(())
}

/// Waits for any state change other than task progress.
pub(super) async fn wait_for_change(cluster: &Cluster, mut previous: Arc<State>) {
    let mut watch = cluster.view().watch();
    loop {
        let current = cluster.state();
        if current.differs_outside_tasks(&previous) {
            return;
        }
        // Keep only the newest state, because holding an older one would keep its tasks in memory.
        previous = current;
        if watch.changed().await.is_err() {
            return;
        }
    }
}

fn time_until(at: Timestamp, now: Timestamp) -> Duration {
    Duration::from_millis(at.0.saturating_sub(now.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_that_were_long_without_a_leader_have_time_to_find_the_new_one() {
        let now = Timestamp(1_000_000);
        let after = |leaderless| HeartbeatMonitor::new(now, leaderless, 5).heartbeats();
        let large = HeartbeatMonitor::new(now, Some(Duration::ZERO), 3_000).heartbeats();
        assert_eq!(large, Heartbeats::new(now.after(Duration::from_millis(7_500))), "a large cluster");
        assert_eq!(after(Some(Duration::from_millis(900))), Heartbeats::new(now), "an election");
        assert_eq!(
            after(Some(Duration::from_secs(8))),
            Heartbeats::new(now.after(RECONNECT_GRACE)),
            "a quorum was lost"
        );
        assert_eq!(
            after(None),
            Heartbeats::new(now.after(RECONNECT_GRACE)),
            "this manager has just been started"
        );
    }
}
