//! A manager's leader hint: which manager is the leader, as far as it knows.

use std::time::Duration;

/// A follower that has not heard from its leader for this many heartbeats no longer considers it the leader.
const MISSED_HEARTBEATS_MAX: u32 = 15;

/// The leader that a manager knows of; `None` if there has been no contact for too long.
pub fn leader_hint(status: &rswarm_raft::Status) -> Option<rswarm_raft::Member> {
    leader_seen_within(status, status.heartbeat_interval * MISSED_HEARTBEATS_MAX)
}

/// The leader, if there was contact with a quorum within `time`.
pub fn leader_seen_within(status: &rswarm_raft::Status, time: Duration) -> Option<rswarm_raft::Member> {
    let is_sole_voter = status.is_leader() && status.voters.len() < 2;
    // Without any contact, this manager has just been elected, or names the leader that it had before a restart.
    let recent = is_sole_voter || status.quorum_seen_at.map_or(status.is_leader(), |at| at.elapsed() < time);
    status.leader.clone().filter(|_| recent)
}
