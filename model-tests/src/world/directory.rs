//! Checks that the deltas of the endpoint directory add up to each node's whole table.

use rswarm_control::{NodeId, State, dispatch::assignment, dispatch::endpoints};
use std::collections::{BTreeMap, BTreeSet};

/// The nodes' copies of the directory, updated once every N changes.
#[derive(Clone, Default)]
pub(super) struct Follower {
    pub(super) every: u64,
    seen: State,
    known: BTreeMap<NodeId, (BTreeSet<endpoints::DirectoryPart>, endpoints::EndpointDirectory)>,
}

impl Follower {
    pub(super) fn new(every: u64) -> Self {
        Self { every, ..Self::default() }
    }

    pub(super) fn observe(&mut self, now: &State, nodes: impl Iterator<Item = NodeId>) {
        use endpoints::{
            DirectoryPart, deltas_between, full_snapshot, is_published, required_parts, table_for_node,
        };
        let update = deltas_between(&self.seen, now);
        for node in nodes {
            let joined = assignment::for_node(now, node).networks;
            let needed = required_parts(joined.into_keys(), is_published(now));
            let (known, directory) = self.known.entry(node).or_default();
            for part in known.difference(&needed).copied() {
                match part {
                    DirectoryPart::Nodes => directory.nodes.clear(),
                    DirectoryPart::Published | DirectoryPart::Network(_) => directory.remove_part(part),
                }
            }
            for part in &needed {
                let chunk = if known.contains(part) {
                    update.get(part).cloned()
                } else {
                    Some(full_snapshot(now, *part))
                };
                chunk.into_iter().for_each(|chunk| directory.apply_delta(chunk).expect("it follows"));
            }
            assert_eq!(
                directory.table_for_node(node),
                table_for_node(now, node),
                "what {node} was told, and the whole"
            );
            *known = needed;
        }
        self.seen = now.clone();
    }
}
