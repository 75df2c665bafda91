//! What the leader has seen of the machine behind each node's identity, to recognize a clone.

use rswarm_control::ids::NodeId;
use rswarm_proto::v1 as pb;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// A session that sends a heartbeat this long after another daemon's hello belongs to a daemon that still runs.
const OVERLAP_MIN: Duration = Duration::from_secs(1);
/// A session without a heartbeat for this long gives way.
const SILENCE_MAX: Duration = Duration::from_millis(1500);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The machines that have had a session with this leader.
#[derive(Default)]
pub(crate) struct Machines(Mutex<BTreeMap<NodeId, Machine>>);

struct Machine {
    session: u64,
    instance: u64,
    addr: String,
    /// `None` once the session is closed.
    heartbeat_at: Option<Instant>,
}

impl Machines {
    /// The address of another daemon that goes on using this node's identity, if there is one.
    pub(super) async fn find_original(&self, node: NodeId, hello: &pb::Hello) -> Option<String> {
        let arrived_at = Instant::now();
        loop {
            {
                let machines = self.lock();
                let is_other =
                    |machine: &&Machine| machine.instance != hello.instance || machine.addr != hello.addr;
                let other = machines.get(&node).filter(is_other)?;
                let heartbeat_at = other.heartbeat_at.filter(|at| at.elapsed() < SILENCE_MAX)?;
                if heartbeat_at > arrived_at + OVERLAP_MIN {
                    return Some(other.addr.clone());
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) fn record_session(&self, node: NodeId, session: u64, hello: &pb::Hello) {
        let machine = Machine {
            session,
            instance: hello.instance,
            addr: hello.addr.clone(),
            heartbeat_at: Some(Instant::now()),
        };
        self.lock().insert(node, machine);
    }

    /// Returns the daemon's instance, unless the node has a newer session.
    pub(super) fn record_heartbeat(&self, node: NodeId, session: u64) -> Option<u64> {
        let mut machines = self.lock();
        let machine = machines.get_mut(&node).filter(|machine| machine.session == session)?;
        machine.heartbeat_at = Some(Instant::now());
        Some(machine.instance)
    }

    pub(super) fn record_close(&self, node: NodeId, session: u64) {
        if let Some(machine) = self.lock().get_mut(&node).filter(|machine| machine.session == session) {
            machine.heartbeat_at = None;
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Machine>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
