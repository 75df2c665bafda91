//! The wall time that schedules follow: the median of the managers' clocks, so that one wrong clock has no effect.

use crate::ids::NodeId;
use crate::time::{Timestamp, WallTime};
use std::collections::BTreeMap;

/// Maximum age of a usable clock reading. This also discards readings from before a jump of cluster time.
const READING_AGE_MAX_MS: u64 = 2_500;
/// The leader's clock is considered to have jumped if it differs by at least this much from
/// [`LeaderClock::remembered`].
const CLOCK_JUMP_MIN_MS: u64 = 1_000;

/// The leader's local time sources, which are available without the other managers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderClock {
    /// The leader's node.
    pub node: NodeId,
    /// The leader's wall clock.
    pub wall: WallTime,
    /// The wall time that this or an earlier leader last sent to the node, plus the time elapsed since.
    pub remembered: Option<WallTime>,
}

/// The latest readings of the managers' clocks, each with the cluster time at which it was recorded.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ManagerClocks {
    pub(super) leader: Option<(LeaderClock, Timestamp)>,
    pub(super) readings: BTreeMap<NodeId, (WallTime, Timestamp)>,
}

impl ManagerClocks {
    pub(super) fn read(&self, node: NodeId, now: Timestamp) -> Option<WallTime> {
        let (wall, at) = *self.readings.get(&node)?;
        (at.0.abs_diff(now.0) <= READING_AGE_MAX_MS).then(|| extrapolate(wall, at, now))
    }

    pub(super) fn median(&self, managers: impl Iterator<Item = NodeId>, now: Timestamp) -> Option<WallTime> {
        let Some((leader, at)) = self.leader else { return Some(WallTime(now.0)) };
        let leader_time = extrapolate(leader.wall, at, now);
        let other_times = managers.filter(|node| *node != leader.node).map(|node| self.read(node, now));
        let readings: Vec<Option<WallTime>> = other_times.chain([Some(leader_time)]).collect();
        if readings.len() < 3 {
            return Some(leader_time);
        }
        let error = |time: &WallTime| Some(time.0.abs_diff(extrapolate(leader.remembered?, at, now).0));
        let mut times: Vec<WallTime> = readings.iter().copied().flatten().collect();
        if times.len() <= readings.len() / 2 {
            return (error(&leader_time)? < CLOCK_JUMP_MIN_MS).then_some(leader_time);
        }
        times.sort();
        // An even number of clocks has two medians; pick the one closer to `leader.remembered`. Without that, pick the
        // earlier, because a late scheduled run can be made up, but an early one cannot be undone.
        [times[(times.len() - 1) / 2], times[times.len() / 2]].into_iter().min_by_key(error)
    }
}

fn extrapolate(wall: WallTime, at: Timestamp, now: Timestamp) -> WallTime {
    WallTime(wall.0.saturating_add(now.0).saturating_sub(at.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    const RIGHT: WallTime = WallTime(100_000_000);
    const AHEAD: WallTime = WallTime(110_800_000);
    const BEHIND: WallTime = WallTime(89_200_000);
    const NOW: Timestamp = Timestamp(50_000);

    /// The first clock is the leader's.
    fn clocks(walls: &[WallTime], remembered: Option<WallTime>) -> ManagerClocks {
        ManagerClocks {
            leader: Some((LeaderClock { node: NodeId(0), wall: walls[0], remembered }, NOW)),
            readings: (0..).zip(walls).map(|(node, wall)| (NodeId(node), (*wall, NOW))).collect(),
        }
    }

    #[test]
    fn one_wrong_clock_has_no_effect() {
        for (case, managers, walls, remembered, expected) in [
            ("leader ahead", 3, &[AHEAD, RIGHT, RIGHT][..], None, Some(RIGHT)),
            ("leader behind", 3, &[BEHIND, RIGHT, RIGHT], None, Some(RIGHT)),
            ("a majority was corrected", 3, &[AHEAD, RIGHT, RIGHT], Some(AHEAD), Some(RIGHT)),
            ("one down, leader ahead", 3, &[AHEAD, RIGHT], Some(RIGHT), Some(RIGHT)),
            ("one down, leader behind", 3, &[BEHIND, RIGHT], Some(RIGHT), Some(RIGHT)),
            ("one down, follower behind", 3, &[RIGHT, BEHIND], Some(RIGHT), Some(RIGHT)),
            ("one down, after a restart", 3, &[AHEAD, RIGHT], None, Some(RIGHT)),
            ("just elected", 3, &[RIGHT], Some(RIGHT), Some(RIGHT)),
            ("just elected and ahead", 3, &[AHEAD], Some(RIGHT), None),
            ("just started", 3, &[RIGHT], None, None),
            ("a minority of five", 5, &[AHEAD, AHEAD], Some(RIGHT), None),
            ("two managers", 2, &[RIGHT, BEHIND], None, Some(RIGHT)),
            ("one manager and two demoted ones", 1, &[RIGHT, BEHIND, BEHIND], Some(BEHIND), Some(RIGHT)),
        ] {
            assert_eq!(clocks(walls, remembered).median((0..managers).map(NodeId), NOW), expected, "{case}");
        }
    }

    #[test]
    fn readings_advance_between_heartbeats_but_not_with_a_jump_of_cluster_time() {
        let after =
            |ms| clocks(&[AHEAD, RIGHT, RIGHT], None).median((0..3).map(NodeId), Timestamp(NOW.0 + ms));
        assert_eq!(after(200), Some(WallTime(RIGHT.0 + 200)));
        assert_eq!(after(10_800_000), None);
    }
}
