//! The leader's view of its followers. It is based on their acknowledgments, because an open connection does not prove
//! that a follower is healthy.

use std::time::Duration;

use crate::RaftId;
use crate::log::Log;
use crate::status::MetricsReceiver;
use openraft::Instant as _;

/// Another manager, as the leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Follower {
    /// The manager's id.
    pub id: RaftId,
    /// The highest index up to which the follower's log matches the leader's.
    pub matched: u64,
    /// Time since the follower's last acknowledgment; `None` if there was none in this term.
    pub since_last_ack: Option<Duration>,
}

impl Log {
    /// The other managers, both voters and learners. Empty if this manager is not the leader.
    pub fn followers(&self) -> Vec<Follower> {
        let core = self.core();
        let metrics = core.raft.metrics().current();
        let last_ack = |id: u64| metrics.heartbeat.as_ref()?.get(&id).copied().flatten();
        let replication = metrics.replication.iter().flatten();
        replication
            .filter(|(id, _)| **id != core.config.id.0)
            .map(|(id, matched)| Follower {
                id: RaftId(*id),
                matched: matched.map_or(0, |matched| matched.index),
                since_last_ack: last_ack(*id).map(|at| at.elapsed()),
            })
            .collect()
    }
}
