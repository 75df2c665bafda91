//! Detects managers that lag in replicating the log. A manager that accepts connections but receives no entries adds
//! no fault tolerance.

use rswarm_raft::{Follower, RaftId};
use std::collections::BTreeMap;
use std::time::Duration;

/// A manager that has not acknowledged the newest entries for this long is behind.
const LAG_THRESHOLD: Duration = Duration::from_secs(3);
/// A manager that has not responded for longer than this is not replicating.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Tracks when each Raft follower was last caught up, in Unix milliseconds.
#[derive(Debug, Default)]
pub struct ReplicationLag {
    /// The commit index at the previous check, which a follower must have reached to count as caught up.
    target_index: u64,
    last_caught_up_ms: BTreeMap<RaftId, u64>,
}

impl ReplicationLag {
    /// The lagging managers, each with the time at which it fell behind. Call this about once a second.
    pub fn update_lagging(
        &mut self,
        now_ms: u64,
        committed: u64,
        followers: &[Follower],
    ) -> BTreeMap<RaftId, u64> {
        let target_index = std::mem::replace(&mut self.target_index, committed);
        self.last_caught_up_ms.retain(|id, _| followers.iter().any(|follower| follower.id == *id));
        let mut lagging = BTreeMap::new();
        for follower in followers {
            let is_caught_up = follower.since_last_ack.is_some_and(|elapsed| elapsed < RESPONSE_TIMEOUT)
                && follower.matched >= target_index;
            let seen_at_ms = self.last_caught_up_ms.entry(follower.id).or_insert(now_ms);
            if is_caught_up {
                *seen_at_ms = now_ms;
            } else if now_ms.saturating_sub(*seen_at_ms) >= LAG_THRESHOLD.as_millis() as u64 {
                lagging.insert(follower.id, *seen_at_ms);
            }
        }
        lagging
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1000;

    fn follower(matched: u64, silent: u64) -> [Follower; 1] {
        [Follower { id: RaftId(2), matched, since_last_ack: Some(Duration::from_millis(silent)) }]
    }

    #[test]
    fn lag_is_measured_from_the_last_accepted_entry() {
        let mut following = ReplicationLag::default();
        let mut poll = |second: u64, committed, follower: [Follower; 1]| {
            following
                .update_lagging(second * SECOND, committed, &follower)
                .get(&RaftId(2))
                .map(|since| since / SECOND)
        };
        assert_eq!(poll(1, 10, follower(10, 100)), None);
        // The manager responds to heartbeats, but has accepted nothing since entry 10.
        assert_eq!(poll(2, 20, follower(10, 100)), None, "entries may be on their way");
        for second in 3..5 {
            assert_eq!(poll(second, 20, follower(10, 100)), None);
        }
        assert_eq!(poll(5, 20, follower(10, 100)), Some(2));
        assert_eq!(poll(6, 20, follower(20, 100)), None, "it has caught up");
    }

    #[test]
    fn an_unresponsive_manager_is_behind_in_an_idle_cluster_too() {
        let mut following = ReplicationLag::default();
        let mut poll = |second: u64| {
            let silent = [Follower { id: RaftId(2), matched: 10, since_last_ack: None }];
            following.update_lagging(second * SECOND, 10, &silent).len()
        };
        assert_eq!([poll(1), poll(2), poll(3), poll(4)], [0, 0, 0, 1]);
    }
}
