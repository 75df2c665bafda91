//! Makes sure that permissions are looked up in a current state. A follower may not have applied a new token or a
//! revocation yet, and a manager that is cut off from the quorum never learns of them.

use super::Roles;
use rswarm_raft::Log;
use tonic::Status;

/// A leader trusts its own state for this many heartbeats after a quorum has acknowledged it. No other manager can be
/// elected so soon.
const LEASE_HEARTBEATS: u32 = 3;
/// How many heartbeats a call waits for a leader: an election, plus a margin.
const TIMEOUT_HEARTBEATS: u32 = 30;

/// Marks a request for which this manager has already applied every write that was acknowledged before it.
#[derive(Clone, Copy)]
pub struct ConfirmedState;

/// Waits until this manager's state is current. Returns the marker if that took a linearizable read.
pub(super) async fn ensure_current_state(roles: &dyn Roles) -> Result<Option<ConfirmedState>, Status> {
    let Some(log) = roles.raft_log().filter(|log| !has_lease(log)) else { return Ok(None) };
    let heartbeat = log.status().heartbeat_interval;
    let read = async {
        while log.read_index().await.is_err() {
            tokio::time::sleep(heartbeat).await;
        }
    };
    match tokio::time::timeout(heartbeat * TIMEOUT_HEARTBEATS, read).await {
        Ok(()) => Ok(Some(ConfirmedState)),
        Err(_) => Err(Status::unavailable(
            "this manager cannot check your access, because it has no leader with a quorum\nhelp: use another \
             manager, or run `rswarm status` on this one as root",
        )),
    }
}

fn has_lease(log: &Log) -> bool {
    let status = log.status();
    let lease = status.heartbeat_interval * LEASE_HEARTBEATS;
    status.is_leader() && status.quorum_seen_at.is_some_and(|at| at.elapsed() < lease)
}

pub(super) fn not_a_manager() -> Status {
    Status::unavailable(
        "only managers serve users and API tokens, and this node is not one: connect to a manager",
    )
}
