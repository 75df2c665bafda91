//! openraft's type parameters. These types are private to this crate.

use std::fmt;

use bytes::Bytes;
use openraft::alias;

/// A proposed command: bytes that only the state machine understands.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Command(pub(crate) Bytes);

impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// A member's address, and the node ID that its certificate must have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Contact {
    pub(crate) addr: String,
    pub(crate) node: String,
}

openraft::declare_raft_types!(
    pub(crate) Types: D = Command, R = Bytes, NodeId = u64, Node = Contact, AsyncRuntime = crate::clock::Runtime,
);

pub(crate) type LeaderId = alias::LeaderIdOf<Types>;
pub(crate) type Vote = alias::VoteOf<Types>;
pub(crate) type LogId = alias::LogIdOf<Types>;
pub(crate) type Entry = alias::EntryOf<Types>;
pub(crate) type Payload = openraft::EntryPayload<Command, u64, Contact>;
pub(crate) type Membership = openraft::Membership<u64, Contact>;
pub(crate) type StoredMembership = alias::StoredMembershipOf<Types>;
pub(crate) type SnapshotMeta = alias::SnapshotMetaOf<Types>;

/// A manager's vote and log as one value that never decreases: its last entry from the leader that it voted for, or
/// index 0. Entries of earlier leaders do not count, because they may be truncated.
pub(crate) fn position(voted_for: LeaderId, last_log: Option<LogId>) -> LogId {
    let from_leader = last_log.filter(|entry| entry.leader_id == voted_for);
    from_leader.unwrap_or(LogId { leader_id: voted_for, index: 0 })
}
