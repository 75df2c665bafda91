//! Distinguishes a busy leader from one that was suspended or cut off. Only the latter may restart the nodes' timeouts,
//! or a series of slow reconcile passes would hide a failed node.

use rswarm_control::ids::NodeId;
use rswarm_control::time::Timestamp;
use std::time::Duration;

/// The longest time without a heartbeat from any other node that does not count as an interruption.
const GAP_MAX: Duration = Duration::from_millis(600);

/// The latest period in which heartbeats from other nodes arrived without interruption.
#[derive(Default)]
pub(super) struct Reception {
    /// This node's heartbeats are ignored, because they also arrive during a network partition.
    pub(super) leader_node: Option<NodeId>,
    unbroken_since: Timestamp,
    last_heartbeat_at: Timestamp,
}

impl Reception {
    pub(super) fn record(&mut self, node: NodeId, now: Timestamp) {
        if self.leader_node == Some(node) {
            return;
        }
        if now.since(self.last_heartbeat_at).max(self.last_heartbeat_at.since(now)) > GAP_MAX {
            self.unbroken_since = now;
        }
        self.last_heartbeat_at = now;
    }

    pub(super) fn is_unbroken(&self, since: Timestamp, now: Timestamp) -> bool {
        self.unbroken_since <= since && now.since(self.last_heartbeat_at) <= GAP_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_steady_heartbeats_of_other_nodes_rule_out_a_stall() {
        let leader = NodeId(1);
        let worker = NodeId(2);
        for (node, times, expected) in [
            (worker, [900, 1_400, 1_900, 2_400], true),
            (leader, [900, 1_400, 1_900, 2_400], false),
            (worker, [900, 1_100, 2_399, 2_400], false),
            (worker, [900, 1_100, 1_300, 1_500], false),
        ] {
            let mut reception = Reception { leader_node: Some(leader), ..Reception::default() };
            times.into_iter().for_each(|at| reception.record(node, Timestamp(at)));
            assert_eq!(reception.is_unbroken(Timestamp(1_000), Timestamp(2_500)), expected, "{times:?}");
        }
    }
}
