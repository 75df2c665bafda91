//! Tracks the nodes that this node cannot reach, even if the leader can. The gateway avoids tasks on these nodes as
//! long as the service has other tasks.

use rswarm_netoverlay::Overlay;
use rswarm_netoverlay::table::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// How long the overlay must suspect a node before it is treated as unreachable. This is longer than a daemon restart,
/// which must not move sticky sessions.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(2);

/// The nodes that the overlay suspects are down, each with the time at which it will count as unreachable.
#[derive(Default)]
pub(super) struct UnreachableNodes(BTreeMap<NodeId, Instant>);

impl UnreachableNodes {
    pub(super) fn nodes(&self) -> BTreeSet<NodeId> {
        let now = Instant::now();
        self.0.iter().filter(|(_, due)| **due <= now).map(|(node, _)| node.clone()).collect()
    }

    /// Returns when the unreachable nodes differ from `previous`. Cancel safe.
    pub(super) async fn changed(&mut self, overlay: &Overlay, previous: &BTreeSet<NodeId>) {
        while self.nodes() == *previous {
            let suspects = self.0.keys().cloned().collect();
            let due = self.0.iter().filter(|(node, _)| !previous.contains(node)).map(|(_, due)| *due).min();
            tokio::select! {
                suspects = overlay.wait_for_suspects_change(&suspects) => self.set_suspects(suspects),
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
            }
        }
    }

    fn set_suspects(&mut self, suspects: BTreeSet<NodeId>) {
        self.0.retain(|node, _| suspects.contains(node));
        for node in suspects {
            self.0.entry(node).or_insert_with(|| Instant::now() + UNREACHABLE_AFTER);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_node_that_stays_suspect_is_unreachable() {
        let nodes = |names: &[&str]| names.iter().map(NodeId::new).collect::<BTreeSet<_>>();
        let mut unreachable = UnreachableNodes::default();
        for (suspects, expected) in
            [(&["a", "b"][..], &[][..]), (&["a"], &["a"]), (&["a", "b"], &["a"]), (&[], &[])]
        {
            unreachable.set_suspects(nodes(suspects));
            tokio::time::advance(UNREACHABLE_AFTER / 2).await;
            assert_eq!(unreachable.nodes(), nodes(expected));
        }
    }
}
