//! Decides which nodes have a vote in the Raft group.

use crate::ids::{NodeId, RaftId};
use crate::model::Role;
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
/// succeeds, so that an unresponsive new manager does not block the removal of another manager.
pub fn membership_changes(state: &State, voters: &BTreeMap<RaftId, RaftMember>) -> Vec<MembershipChange> {
    let members = raft_membership(state);
    if members.is_empty() {
        // A new cluster's state lists no managers yet, so leave the voters unchanged.
        return Vec::new();
    }
    let removed_voters: Vec<RaftId> = voters.keys().filter(|id| !members.contains_key(id)).copied().collect();
    let missing = members.into_iter().filter(|(id, member)| voters.get(id) != Some(member));
    let mut steps: Vec<MembershipChange> = missing
        .map(|(id, member)| {
            // A node has one member ID at a time: if it was demoted and promoted again, the old one is removed first.
            match removed_voters.iter().find(|old| voters[old].node == member.node) {
                Some(old) => MembershipChange::Remove(*old),
                None => MembershipChange::Add(id, member),
            }
        })
        .collect();
    let other_removals: Vec<MembershipChange> = removed_voters
        .into_iter()
        .map(MembershipChange::Remove)
        .filter(|step| !steps.contains(step))
        .collect();
    steps.extend(other_removals);
    steps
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
            MembershipChange::Add(RaftId(4), member(3)),
            MembershipChange::Remove(RaftId(2)),
            MembershipChange::Remove(RaftId(3)),
        ];
        assert_eq!(membership_changes(&testbed.state, &voters), expected);

        let mut moved = voters.clone();
        moved.insert(RaftId(1), RaftMember { node: nodes[0], addr: "192.0.2.1:2377".into() });
        assert_eq!(
            membership_changes(&testbed.state, &moved)[0],
            MembershipChange::Add(RaftId(1), member(0)),
            "it has another address"
        );
        let settled =
            BTreeMap::from([(RaftId(1), member(0)), (RaftId(5), member(1)), (RaftId(4), member(3))]);
        assert_eq!(membership_changes(&testbed.state, &settled), []);
    }
}
