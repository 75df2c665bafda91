//! The rule that no accepted request ends a working quorum.
//!
//! It looks at a request's changes, so it holds for every command and API. Only the loss of a voter needs it: a manager
//! gets its vote once it works.

use super::{Voters, raft_membership};
use crate::ids::RaftId;
use crate::model::Role;
use crate::rejection::Rejection;
use crate::state::{Change, State};
use std::collections::{BTreeMap, BTreeSet};

/// The voters that a request takes away, and those that it leaves, with their names.
#[derive(Debug)]
pub struct Departure {
    departing: BTreeMap<RaftId, String>,
    /// Without those that earlier requests have taken away, even if they still vote.
    remaining: BTreeMap<RaftId, String>,
}

impl Departure {
    /// The effect of `changes` on the voters; `None` if they take none away.
    pub fn of(state: &State, changes: &[Change], voters: &Voters) -> Option<Self> {
        let member_id = |change: &Change| match change {
            Change::UpdateNode { node, role: Role::Worker, .. } | Change::RemoveNode { node, .. } => {
                state.node(*node)?.raft
            }
            _ => None,
        };
        let lost: BTreeSet<RaftId> =
            changes.iter().filter_map(member_id).filter(|id| voters.contains_key(id)).collect();
        if lost.is_empty() {
            return None;
        }
        let voting = raft_membership(state).into_iter().filter(|(id, _)| voters.contains_key(id));
        let named = voting.map(|(id, member)| (id, member.name(state)));
        let (departing, remaining) = named.partition(|(id, _)| lost.contains(id));
        Some(Self { departing, remaining })
    }

    /// Whether the `working` members include a majority of the remaining voters.
    pub fn keeps_quorum(&self, working: &BTreeSet<RaftId>) -> bool {
        self.remaining.keys().filter(|id| working.contains(id)).count() > self.remaining.len() / 2
    }

    /// Applies the rule. A voter that does not work may always go, since no quorum gets smaller by that.
    pub fn check(&self, working: &BTreeSet<RaftId>) -> Result<(), Rejection> {
        if self.keeps_quorum(working) || self.departing.keys().all(|id| !working.contains(id)) {
            return Ok(());
        }
        let departing = self.departing.values().cloned().collect::<Vec<_>>().join(", ");
        if self.remaining.is_empty() {
            return Err(Rejection::FailedPrecondition(format!(
                "{departing} is the only manager with a vote; wait until another one has its vote (see `rswarm status`)"
            )));
        }
        let absent = self.remaining.iter().filter(|(id, _)| !working.contains(id));
        let absent: Vec<&str> = absent.map(|(_, name)| name.as_str()).collect();
        let total = self.remaining.len();
        Err(Rejection::FailedPrecondition(format!(
            "the cluster would lose its quorum without {departing}: {} of the {total} remaining managers must work, but \
             the leader cannot replicate to {}\nhelp: repair that first, or run `rswarm node demote {}`",
            total / 2 + 1,
            absent.join(", "),
            absent.join(" "),
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::super::RaftMember;
    use super::*;
    use crate::admission::{NodeUpdate, Request, admit};
    use crate::testing::Testbed;

    /// One letter for each node, of which the first departs: a voter that is `u`p or `d`own, a `n`ew manager without a
    /// vote, or a `w`orker that still votes.
    const CASES: [(&str, bool); 11] = [
        ("uu", true),
        ("uuu", true),
        ("uud", false),
        ("duu", true),
        ("un", false),
        ("nu", true),
        ("uudn", false),
        ("uuud", true),
        ("uudw", false),
        ("uuudd", false),
        ("dudww", true),
    ];

    #[test]
    fn no_demotion_removal_or_leave_ends_a_working_quorum() {
        for (letters, expected) in CASES {
            let mut testbed = Testbed::new();
            let mut voters = Voters::new();
            let mut working = BTreeSet::new();
            let mut nodes = Vec::new();
            for (id, letter) in (10..).map(RaftId).zip(letters.chars()) {
                let node = testbed.node(&format!("n{id}"), 64);
                if letter != 'w' {
                    testbed.alter(node, |node| {
                        node.role = Role::Manager;
                        node.raft = Some(id);
                    });
                }
                if letter != 'n' {
                    voters.insert(id, RaftMember { node, addr: String::new() });
                }
                if letter != 'd' {
                    working.insert(id);
                }
                nodes.push(node);
            }

            let name = nodes[0].to_string();
            for request in [
                Request::UpdateNode(NodeUpdate {
                    node: name.clone(),
                    role: Some(Role::Worker),
                    ..Default::default()
                }),
                Request::RemoveNode { node: name, force: true },
                Request::Leave { node: nodes[0], force: true },
            ] {
                let (changes, _) = admit(&testbed.state, &request, testbed.now).unwrap();
                let departure = Departure::of(&testbed.state, &changes, &voters);
                let is_accepted = departure.is_none_or(|departure| departure.check(&working).is_ok());
                assert_eq!(is_accepted, expected, "{letters}: {request:?}");
                assert!(request.may_remove_voter());
            }
        }
    }
}
