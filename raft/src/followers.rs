//! The leader's view of its followers. It is based on their acknowledgments, because an open connection does not prove
//! that a follower is healthy.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use crate::RaftId;
use crate::log::Log;
use crate::status::MetricsReceiver;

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
    /// The members that respond to this leader from now on and have all committed entries, including itself. Returns as
    /// soon as they are enough for `is_enough`, or when the others have had their time.
    pub async fn working_members(&self, is_enough: impl Fn(&BTreeSet<RaftId>) -> bool) -> BTreeSet<RaftId> {
        let core = self.core();
        let started_at = Instant::now();
        let deadline = started_at + core.quorum_timeout();
        let committed = core.status().committed;
        let mut metrics = core.raft.metrics();
        loop {
            let works = |follower: &Follower| {
                let has_responded = follower.since_last_ack.is_some_and(|age| age < started_at.elapsed());
                has_responded && follower.matched >= committed
            };
            let followers = self.followers().into_iter().filter(works).map(|follower| follower.id);
            let working = followers.chain([core.config.id]).collect();
            if is_enough(&working) || timeout_at(deadline, metrics.wait_for_change()).await != Ok(true) {
                return working;
            }
        }
    }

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
                since_last_ack: last_ack(*id).map(|at| at.real_elapsed()),
            })
            .collect()
    }
}
