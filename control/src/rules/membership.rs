//! Decides which nodes have a vote in the Raft group.

mod departure;

pub use departure::Departure;

use crate::ids::{NodeId, RaftId};
use crate::model::{NodeStatus, Role};
use crate::state::{Change, State};
use std::collections::BTreeMap;

/// A desired Raft member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftMember {
    /// The member's node.
    pub node: NodeId,
    /// The node's address, `ip:port`.
    pub addr: String,
}

impl RaftMember {
    /// The member's hostname, or its address if the state has no such node.
    pub fn name(&self, state: &State) -> String {
        state.node(self.node).map_or(&self.addr, |node| &node.hostname).clone()
    }
}

/// The members that have a vote now, whatever their roles are.
pub type Voters = BTreeMap<RaftId, RaftMember>;

/// The desired Raft members, excluding demoted and removed managers. The leader compares them with the current members,
/// and adds or removes one member at a time.
pub fn raft_membership(state: &State) -> BTreeMap<RaftId, RaftMember> {
    state
        .nodes()
        .filter(|node| node.role == Role::Manager)
        .filter_map(|node| Some((node.raft?, RaftMember { node: node.id, addr: node.addr.clone() })))
        .collect()
}

/// A change of the Raft group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembershipChange {
    /// Adds a voter, or records its new address.
    Add(RaftId, RaftMember),
    /// Removes a voter.
    Remove(RaftId),
}

/// The changes that turn the current `voters` into the desired members. The leader applies the first change that
/// succeeds. Removals come first, because commands wait for them, and a new manager may take long to catch up.
pub fn membership_changes(state: &State, voters: &Voters) -> Vec<MembershipChange> {
    let members = raft_membership(state);
    if members.is_empty() {
        // A new cluster's state lists no managers yet, so leave the voters unchanged.
        return Vec::new();
    }
    let removed = voters.keys().filter(|id| !members.contains_key(id));
    let mut steps: Vec<_> = removed.copied().map(MembershipChange::Remove).collect();

    for (id, member) in members {
        let is_due = match voters.get(&id) {
            Some(voter) => *voter != member,
            None => may_become_voter(state, voters, member.node),
        };
        if is_due {
            steps.push(MembershipChange::Add(id, member));
        }
    }
    steps
}

/// Catching up shows that the leader reaches a node, and a session shows that the node reaches the leader. A node has
/// one member ID at a time.
fn may_become_voter(state: &State, voters: &Voters, node: NodeId) -> bool {
    let has_session = state.node(node).is_some_and(|node| node.status == NodeStatus::Ready);
    has_session && voters.values().all(|voter| voter.node != node)
}

/// Whether a node has left the cluster or was removed. Both are final.
pub fn has_departed(state: &State, node: NodeId) -> bool {
    state.removed_at(node).is_some() || state.node(node).is_some_and(|node| node.status == NodeStatus::Left)
}

/// Whether other nodes depend on `manager` alone. Its own status does not count, because it may have only just become
/// the leader, and neither does a vote that is about to be removed.
pub fn is_only_manager_of_others(state: &State, voters: &Voters, manager: NodeId) -> bool {
    let members = raft_membership(state);
    let has_peer = voters.iter().any(|(id, voter)| voter.node != manager && members.contains_key(id));
    !has_peer && state.nodes().any(|node| node.id != manager && !node.status.is_lost())
}

/// Describes each node whose vote does not match its role.
pub fn vote_problems(state: &State, voters: &Voters) -> Vec<String> {
    let members = raft_membership(state);
    let is_manager = |node| members.values().any(|member| member.node == node);
    let surplus = voters.values().filter(|voter| !members.is_empty() && !is_manager(voter.node));
    let surplus = surplus.map(|voter| {
        format!(
            "{} is no longer a manager, but the quorum still counts its vote: keep it running",
            voter.name(state)
        )
    });
    let missing = members.iter().filter(|(id, _)| !voters.contains_key(id)).map(|(_, member)| {
        format!(
            "manager {} has no vote yet: it must be online, reachable at {} and caught up",
            member.name(state),
            member.addr
        )
    });
    surplus.chain(missing).collect()
}

/// The first change that the leader proposes in a new cluster `epoch`. It records that the leader is the only manager
/// and that the other Raft members are gone. `None` if it has already been applied.
pub fn begin_epoch(state: &State, epoch: u64, node: NodeId, addr: &str) -> Option<Change> {
    let cluster = state.cluster()?;
    (cluster.epoch < epoch).then(|| Change::StartAnew { epoch, node, addr: addr.into() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Testbed;

    #[test]
    fn a_worker_depends_on_its_only_manager_right_after_a_demotion() {
        let mut testbed = Testbed::new();
        for bootstrap_node in testbed.state.nodes().map(|node| node.id).collect::<Vec<_>>() {
            testbed.alter(bootstrap_node, |node| (node.status, node.raft) = (NodeStatus::Left, None));
        }
        let [first, second] = ["n1", "n2"].map(|host| testbed.node(host, 64));
        for (node, id) in [(first, 1), (second, 2)] {
            testbed.alter(node, |node| (node.role, node.raft) = (Role::Manager, Some(RaftId(id))));
        }
        let voters = raft_membership(&testbed.state);
        assert!(!is_only_manager_of_others(&testbed.state, &voters, first));

        testbed.alter(first, |node| node.status = NodeStatus::Down);
        testbed.alter(second, |node| (node.role, node.status) = (Role::Worker, NodeStatus::Suspect));
        assert!(is_only_manager_of_others(&testbed.state, &voters, first));

        testbed.alter(second, |node| node.status = NodeStatus::Down);
        assert!(!is_only_manager_of_others(&testbed.state, &voters, first));
    }

    #[test]
    fn a_manager_that_cannot_be_added_keeps_no_other_from_leaving() {
        let mut testbed = Testbed::new();
        for bootstrap_node in testbed.state.nodes().map(|node| node.id).collect::<Vec<_>>() {
            testbed.alter(bootstrap_node, |node| (node.role, node.raft) = (Role::Worker, None));
        }
        let nodes = ["n1", "n2", "n3", "n4"].map(|host| testbed.node(host, 64));
        let mut manages = |node: usize, member: Option<u64>| {
            testbed.alter(nodes[node], |node| {
                node.role = if member.is_some() { Role::Manager } else { Role::Worker };
                node.raft = member.map(RaftId);
            });
        };
        for (node, member) in [(0, Some(1)), (1, Some(5)), (2, None), (3, Some(4))] {
            manages(node, member);
        }
        let member = |node: usize| RaftMember {
            node: nodes[node],
            addr: testbed.state.node(nodes[node]).unwrap().addr.clone(),
        };
        // The second was demoted and promoted again, the third demoted, the fourth promoted.
        let voters = BTreeMap::from([(RaftId(1), member(0)), (RaftId(2), member(1)), (RaftId(3), member(2))]);
        let expected = [
            MembershipChange::Remove(RaftId(2)),
            MembershipChange::Remove(RaftId(3)),
            MembershipChange::Add(RaftId(4), member(3)),
        ];
        assert_eq!(membership_changes(&testbed.state, &voters), expected);

        let mut moved = voters.clone();
        moved.insert(RaftId(1), RaftMember { node: nodes[0], addr: "192.0.2.1:2377".into() });
        assert_eq!(
            membership_changes(&testbed.state, &moved)[2],
            MembershipChange::Add(RaftId(1), member(0)),
            "it has another address"
        );
        let settled =
            BTreeMap::from([(RaftId(1), member(0)), (RaftId(5), member(1)), (RaftId(4), member(3))]);
        assert_eq!(membership_changes(&testbed.state, &settled), []);
        assert_eq!(vote_problems(&testbed.state, &settled), [""; 0]);

        let problems = vote_problems(&testbed.state, &voters).join("\n");
        for expected in ["n3 is no longer a manager", "n2 has no vote", "n4 has no vote"] {
            assert!(problems.contains(expected), "{problems}");
        }

        testbed.alter(nodes[3], |node| node.status = NodeStatus::Unknown);
        assert_eq!(
            membership_changes(&testbed.state, &voters),
            expected[..2],
            "n4 has never reached the leader"
        );
    }
}
