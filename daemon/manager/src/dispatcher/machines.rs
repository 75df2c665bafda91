//! What the leader has seen of the machine behind each node's identity, to recognize a clone or a reverted disk.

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
/// How far the counter in a hello that the network has delayed can be behind the same daemon's heartbeats.
const DELAYED_HELLO_TICKS: u64 = 12;

/// The machines that have had a session with this leader.
#[derive(Default)]
pub(crate) struct Machines(Mutex<BTreeMap<NodeId, Machine>>);

struct Machine {
    session: u64,
    instance: u64,
    addr: String,
    disk_counter: u64,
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

    /// Whether a node's disk is older than one that it has reported.
    pub(super) fn is_reverted(&self, node: NodeId, hello: &pb::Hello) -> bool {
        let is_behind = |machine: &Machine| {
            let tolerance = if machine.instance == hello.instance { DELAYED_HELLO_TICKS } else { 0 };
            machine.disk_counter.saturating_sub(hello.disk_counter) > tolerance
        };
        hello.disk_counter != 0 && self.lock().get(&node).is_some_and(is_behind)
    }

    pub(super) fn record_session(&self, node: NodeId, session: u64, hello: &pb::Hello) {
        let machine = Machine {
            session,
            instance: hello.instance,
            addr: hello.addr.clone(),
            disk_counter: hello.disk_counter,
            heartbeat_at: Some(Instant::now()),
        };
        self.lock().insert(node, machine);
    }

    pub(super) fn record_heartbeat(&self, node: NodeId, session: u64, disk_counter: u64) {
        if let Some(machine) = self.lock().get_mut(&node).filter(|machine| machine.session == session) {
            machine.heartbeat_at = Some(Instant::now());
            machine.disk_counter = disk_counter;
        }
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
