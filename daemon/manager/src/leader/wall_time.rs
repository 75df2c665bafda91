//! Passes the managers' clock readings to the leader's heartbeat tracker, which derives from them the cluster-wide wall
//! time used for cron schedules.

use super::super::Manager;
use super::super::cluster::Cluster;
use super::HeartbeatMonitor;
use rswarm_base::clock;
use rswarm_control::ids::NodeId;
use rswarm_control::reconcile::liveness::{Heartbeats, LeaderClock};
use rswarm_control::time::{Timestamp, WallTime};
use std::sync::{MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tonic::Status;

/// How long a request waits for the other managers to report their clocks to a new leader.
const TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

impl Manager {
    /// Returns the cluster-wide wall time used for cron schedules.
    ///
    /// # Errors
    /// `Unavailable` if this manager is not the leader, or too few managers have reported their clocks.
    pub async fn wall_time(&self) -> Result<WallTime, Status> {
        let started_at = Instant::now();
        loop {
            let reason = match self.leadership().map(|term| term.heartbeats.wall_time(self.cluster())) {
                Some(Some(time)) => return Ok(time),
                Some(None) => {
                    "too few managers have reported their clocks to the leader; check `rswarm node ls`"
                }
                None => "this manager is not the leader; try again",
            };
            if started_at.elapsed() > TIMEOUT {
                return Err(Status::unavailable(reason));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl HeartbeatMonitor {
    /// Returns the cluster-wide wall time used for cron schedules, or `None` while too few managers have reported their
    /// clocks.
    pub fn wall_time(&self, cluster: &Cluster) -> Option<WallTime> {
        let state = cluster.state();
        let now = clock::cluster_time_after(state.cluster_time());
        self.lock_and_record_leader_clock(cluster, now).wall_time(&state, now)
    }

    /// Records the clock in a manager's heartbeat. Older managers send 0, and count as agreeing with the leader.
    pub fn record_manager_clock(&self, node: NodeId, wall_ms: u64, now: Timestamp) {
        let wall = WallTime(if wall_ms == 0 { clock::now().0 } else { wall_ms });
        let mut heartbeats = self.heartbeats.lock().unwrap_or_else(PoisonError::into_inner);
        if heartbeats.record_manager_clock(node, wall, now) {
            self.wake();
        }
    }

    /// Locks the heartbeat records and updates them with the leader's own clock reading as of `now`.
    pub(super) fn lock_and_record_leader_clock(
        &self,
        cluster: &Cluster,
        now: Timestamp,
    ) -> MutexGuard<'_, Heartbeats> {
        let status = cluster.log().status();
        let node = status.member(status.id).and_then(|member| member.node.parse().ok()).unwrap_or(NodeId(0));
        let local_clock =
            LeaderClock { node, wall: WallTime(clock::now().0), remembered: clock::remembered_wall_time() };
        let mut heartbeats = self.heartbeats.lock().unwrap_or_else(PoisonError::into_inner);
        heartbeats.record_leader_clock(local_clock, now);
        heartbeats
    }
}
