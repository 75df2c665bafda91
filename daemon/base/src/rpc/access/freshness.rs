//! Makes sure that permissions are looked up in a current state. A follower may not have applied a new token or a
//! revocation yet, and a manager that is cut off from the quorum never learns of them.

use super::Roles;
use tonic::Status;

/// How long a call waits for a leader, in Raft heartbeat intervals: enough for an election, plus a margin.
const TIMEOUT_HEARTBEATS: u32 = 30;

/// A request extension that records a completed linearizable read: this manager has applied every write that was
/// acknowledged before the request arrived.
#[derive(Clone, Copy)]
pub struct ConfirmedState;

/// Waits until this manager's state is up to date. Returns [`ConfirmedState`] if a linearizable read was performed; a
/// leader with a valid lease skips it.
pub(super) async fn ensure_current_state(roles: &dyn Roles) -> Result<Option<ConfirmedState>, Status> {
    let Some(log) = roles.raft_log().filter(|log| !log.has_lease()) else { return Ok(None) };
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

pub(super) fn not_a_manager() -> Status {
    Status::unavailable(
        "only managers serve users and API tokens, and this node is not one: connect to a manager",
    )
}
