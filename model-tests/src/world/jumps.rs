//! Lets time jump from one event to the next, which makes idle minutes free.

use super::{BOOTSTRAP_NODE, STEP, World};
use rswarm_control::reconcile::liveness::LeaderClock;
use rswarm_control::{Timestamp, WallTime};

/// Connected nodes have their heartbeats recorded in advance, so that the leader need not wake up to check on them.
const DISTANT_FUTURE: Timestamp = Timestamp(u64::MAX / 2);

impl World {
    /// What the managers' clocks show.
    pub fn wall_time(&self) -> WallTime {
        WallTime(self.now.0.saturating_add_signed(self.clock_error_ms))
    }

    pub fn set_clock_error(&mut self, milliseconds: i64) {
        self.clock_error_ms = milliseconds;
        self.due = self.now;
    }

    /// Moves to the next time at which anything happens, but no further than `limit`.
    pub fn jump(&mut self, limit: Timestamp) {
        let is_moving = self.machines.values().any(|machine| !machine.disk.pulls().is_empty());
        let groups = self.machines.values().flat_map(|machine| machine.groups.values());
        let mut times = vec![self.due];
        times.extend(self.timers.iter().map(|(at, ..)| *at));
        times.extend(self.stops.iter().map(|(at, ..)| *at));
        times.extend(groups.filter_map(|running| running.deadline));
        times.extend(is_moving.then(|| self.now.after(STEP * 20)));
        self.heartbeats.set_back(self.now);
        self.now = times.into_iter().fold(limit, Timestamp::min).max(self.now);

        self.send_heartbeats(DISTANT_FUTURE);
        let clock =
            LeaderClock { node: self.node_named(BOOTSTRAP_NODE), wall: self.wall_time(), remembered: None };
        self.heartbeats.record_leader_clock(clock, self.now);
        self.finish_step();
    }
}
