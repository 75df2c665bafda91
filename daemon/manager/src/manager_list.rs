//! The list of managers that every node gets, and the role of each node.

use super::cluster::Cluster;
use super::leader_hint;
use super::replication_lag::ReplicationLag;
use rswarm_control::level;
use rswarm_control::model::{Cluster as Model, Node, Role, SecretString};
use rswarm_control::state::State;
use rswarm_proto::v1 as pb;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;

/// How often the leader checks which managers accept log entries.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The list of managers, the same for all nodes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ManagerList {
    managers: Vec<pb::Manager>,
    /// The Raft member IDs of the voters and learners, keyed by node ID.
    members: BTreeMap<String, u64>,
    leader: String,
    epoch: u64,
    unlock_key: Option<SecretString>,
    /// The managers that accept no log entries, each with the Unix time in milliseconds at which it fell behind.
    lagging_since: BTreeMap<u64, u64>,
    /// The trusted root certificates, in a cluster that supports rotation.
    pub roots: Option<pb::Roots>,
}

impl ManagerList {
    /// Builds the list from the cluster's current state.
    pub fn from_cluster(cluster: &Cluster) -> Self {
        let state = cluster.state();
        let status = cluster.log().status();
        Self {
            managers: state
                .nodes()
                .filter(|node| node.role == Role::Manager && node.raft.is_some())
                .map(|node| pb::Manager {
                    node_id: node.id.to_string(),
                    addr: node.addr.clone(),
                    raft_id: node.raft.map_or(0, |member_id| member_id.0),
                    behind_since_ms: 0,
                })
                .collect(),
            members: status.members().map(|member| (member.node.clone(), member.id.0)).collect(),
            leader: leader_hint(&status).map(|leader| leader.node).unwrap_or_default(),
            epoch: status.epoch.0,
            unlock_key: state.cluster().and_then(|cluster| cluster.unlock_key.clone()),
            lagging_since: BTreeMap::new(),
            roots: state
                .cluster()
                .filter(|cluster| cluster.level >= level::CA_ROTATION)
                .map(|cluster| trusted_roots(cluster)),
        }
    }

    /// Builds the manager list to send to a node, including that node's role. A demoted node stays a manager until it
    /// is removed from the Raft group, because the removal might need its vote.
    pub fn for_node(&self, name: &str, node: Option<&Node>) -> pb::ManagerList {
        let (role, member_id) = match self.members.get(name) {
            Some(member_id) => (Role::Manager, *member_id),
            None => {
                let member_id = node.and_then(|node| node.raft).map_or(0, |member_id| member_id.0);
                (node.map_or(Role::Worker, |node| node.role), member_id)
            }
        };
        let lagging_since =
            |manager: &pb::Manager| self.lagging_since.get(&manager.raft_id).copied().unwrap_or(0);
        let unlock_key =
            self.unlock_key.as_ref().filter(|_| node.is_some_and(|node| node.role == Role::Manager));
        let managers = self.managers.iter();
        pb::ManagerList {
            managers: managers
                .map(|manager| pb::Manager { behind_since_ms: lagging_since(manager), ..manager.clone() })
                .collect(),
            role: pb::Role::from(role).into(),
            raft_id: member_id,
            leader_id: self.leader.clone(),
            epoch: self.epoch,
            unlock_key: unlock_key.map(|key| key.0.clone()).unwrap_or_default(),
        }
    }
}

/// The trusted root certificates of a cluster.
pub fn trusted_roots(cluster: &Model) -> pb::Roots {
    let signing_rotation = cluster.rotation.as_deref().filter(|rotation| rotation.signs);
    pb::Roots {
        ca_pem: cluster.ca_cert_pem.clone(),
        also: cluster.extra_trusted_roots().map(str::to_owned).collect(),
        wanted: signing_rotation.map(|rotation| rotation.digest.clone()).unwrap_or_default(),
    }
}

fn wall_ms() -> u64 {
    rswarm_containers::wall_clock::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_millis() as u64)
}

/// Keeps the manager list up to date until the future is dropped.
pub async fn keep_updated(cluster: Cluster, manager_list: watch::Sender<Arc<ManagerList>>) {
    let mut status = cluster.log().watch();
    let mut index = cluster.view().watch();
    let mut before: Option<Arc<State>> = None;
    let mut ticked = false;
    let mut previous_key = None;
    let mut replication_lag = ReplicationLag::default();
    let mut ticks = tokio::time::interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let state = cluster.state();
        let now = status.borrow_and_update().clone();
        // Compare only these fields, which rarely change; the full state and status change with every entry.
        let key = (now.term, now.leader, now.membership_index, now.epoch);
        let version = |state: &State| state.cluster().map(|cluster| cluster.meta.version);
        let is_unchanged = before
            .as_ref()
            .is_some_and(|before| state.shares_nodes_with(before) && version(&state) == version(before));
        let lagging = ticked.then(|| {
            let followers = cluster.log().followers();
            let lagging = replication_lag.update_lagging(wall_ms(), now.committed, &followers);
            lagging.into_iter().map(|(member_id, since)| (member_id.0, since)).collect::<BTreeMap<_, _>>()
        });
        let lagging = lagging.unwrap_or_else(|| manager_list.borrow().lagging_since.clone());
        if !is_unchanged
            || previous_key.as_ref() != Some(&key)
            || manager_list.borrow().lagging_since != lagging
        {
            let updated = ManagerList { lagging_since: lagging, ..ManagerList::from_cluster(&cluster) };
            manager_list.send_if_modified(|current| {
                let is_changed = **current != updated;
                if is_changed {
                    *current = Arc::new(updated);
                }
                is_changed
            });
        }
        before = Some(state);
        previous_key = Some(key);
        ticked = tokio::select! {
            changed = status.changed() => if changed.is_err() { return } else { false },
            changed = index.changed() => if changed.is_err() { return } else { false },
            _ = ticks.tick() => true,
        };
    }
}
