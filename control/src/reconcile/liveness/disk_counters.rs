//! Detects reverted disks by their counters. The leader has the current ones in memory, and writes checkpoints to the
//! log for its successors.

use crate::ids::NodeId;
use crate::level;
use crate::model::{DiskCounter, NodeStatus};
use crate::state::{Change, State};
use std::collections::BTreeMap;

/// How far a counter rises between checkpoints: for a minute, which lets the log become idle and be compacted.
const CHECKPOINT_TICKS: u64 = 12;
/// How far the counter in a hello that the network has delayed can be behind the same daemon's heartbeats.
const DELAYED_HELLO_TICKS: u64 = 12;

/// The latest counters that this leader has received.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct DiskCounters(BTreeMap<NodeId, DiskCounter>);

impl DiskCounters {
    pub(super) fn record(&mut self, counter: DiskCounter) {
        if counter.value != 0 {
            self.0.insert(counter.node, counter);
        }
    }

    pub(super) fn retain_members(&mut self, state: &State) {
        self.0.retain(|node, _| state.node(*node).is_some());
    }

    pub(super) fn is_reverted(&self, state: &State, counter: DiskCounter) -> bool {
        let Some(known) = self.0.get(&counter.node).or(state.disk_counter(counter.node)) else {
            return false;
        };
        let tolerance = if known.instance == counter.instance { DELAYED_HELLO_TICKS } else { 0 };
        counter.value != 0 && known.value.saturating_sub(counter.value) > tolerance
    }

    /// The change that records all new values, once one of them is due. The last value of a node that has gone silent is
    /// due at once, because that is when disks are reverted.
    pub(super) fn checkpoint(&self, state: &State) -> Option<Change> {
        if state.feature_level() < level::DISK_COUNTERS {
            return None;
        }
        let mut counters = Vec::new();
        let mut is_due = false;
        for counter in self.0.values() {
            let Some(node) = state.node(counter.node) else { continue };
            let recorded = state.disk_counter(node.id).map_or(0, |recorded| recorded.value);
            if counter.value != recorded {
                let is_recent =
                    counter.value.checked_sub(recorded).is_some_and(|rise| rise < CHECKPOINT_TICKS);
                is_due |= !is_recent || node.status != NodeStatus::Ready;
                counters.push(*counter);
            }
        }
        is_due.then_some(Change::NoteDiskCounters { counters })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Testbed;
    use std::time::Duration;

    fn report(testbed: &mut Testbed, node: NodeId, value: u64) {
        testbed.heartbeats.record_disk_counter(DiskCounter { node, instance: 1, value });
        testbed.tick();
    }

    /// The lowest counter with which the next leader would trust the node after a reboot.
    fn lowest_trusted(testbed: &Testbed, node: NodeId) -> Option<u64> {
        let next_leader = DiskCounters::default();
        (1..100)
            .find(|&value| !next_leader.is_reverted(&testbed.state, DiskCounter { node, instance: 2, value }))
    }

    #[test]
    fn the_next_leader_knows_a_recent_counter_of_a_running_node_and_the_last_of_a_silent_one() {
        let mut testbed = Testbed::new();
        let node = testbed.node("n1", 64);
        testbed.upgrade();
        for (reported, expected) in [(12, 12), (23, 12), (24, 24), (5, 5), (7, 5)] {
            report(&mut testbed, node, reported);
            assert_eq!(lowest_trusted(&testbed, node), Some(expected), "after {reported}");
        }

        testbed.pass(Duration::from_secs(3));
        testbed.tick();
        assert_eq!(lowest_trusted(&testbed, node), Some(7));
        assert_eq!(testbed.tick().changes, []);
    }

    #[test]
    fn a_leader_of_older_managers_judges_from_memory() {
        let mut testbed = Testbed::new();
        let node = testbed.node("n1", 64);
        report(&mut testbed, node, 50);
        assert_eq!(testbed.state.disk_counter(node), None);
        for (instance, value, expected) in
            [(2, 50, false), (2, 49, true), (1, 49, false), (1, 9, true), (0, 0, false)]
        {
            let counter = DiskCounter { node, instance, value };
            assert_eq!(testbed.heartbeats.is_disk_reverted(&testbed.state, counter), expected, "{counter:?}");
        }
    }
}
