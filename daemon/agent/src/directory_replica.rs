//! This node's replica of the cluster's endpoint directory: the leader sends a full copy at the start of each session,
//! followed by deltas.

use rswarm_control::dispatch::endpoints::{DirectoryPart, EndpointDirectory, EndpointTable};
use rswarm_control::{NetworkId, NodeId};
use rswarm_proto::convert::{self, Invalid};
use rswarm_proto::v1 as pb;

/// The cluster's endpoint directory, as received from the leader so far.
#[derive(Default)]
pub struct DirectoryReplica {
    directory: EndpointDirectory,
    /// The generation of the directory; 0 if no delta can be applied to it.
    generation: u64,
}

/// Why a delta cannot be applied. `had` is the replica's generation at the time.
#[derive(Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names and types say it")]
pub enum DeltaError {
    /// The delta is based on a different generation. Deltas are ignored until the full directory is resent.
    Missed { had: u64 },
    /// The delta cannot be decoded, and is ignored.
    Unreadable { had: u64, error: Invalid },
}

impl DirectoryReplica {
    /// Applies a delta.
    pub fn apply_delta(&mut self, delta: &pb::TableUpdate) -> Result<(), DeltaError> {
        let had = self.generation;
        if delta.follows != 0 && delta.follows != had {
            return Err(DeltaError::Missed { had });
        }
        let chunks = convert::decode_parts(delta).map_err(|error| DeltaError::Unreadable { had, error })?;
        if delta.follows == 0 {
            self.directory = EndpointDirectory::default();
        }
        self.generation = 0;
        for chunk in chunks {
            self.directory.apply_delta(chunk).map_err(|_| DeltaError::Missed { had })?;
        }
        for network in &delta.left {
            self.directory.remove_part(DirectoryPart::Network(NetworkId(*network)));
        }
        self.generation = delta.generation;
        Ok(())
    }

    /// Whether the replica is consistent. False after a partially applied delta.
    pub fn is_consistent(&self) -> bool {
        self.generation != 0
    }

    /// Derives the endpoint table for `local_node` from the directory.
    pub fn table_for_node(&self, local_node: NodeId) -> EndpointTable {
        self.directory.table_for_node(local_node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_control::dispatch::endpoints::{NodeEntry, NodesDelta, PartDelta, SectionDelta, TrafficState};
    use rswarm_control::model::NodeStatus;

    fn nodes(number: u64, whole: bool) -> PartDelta {
        let id = NodeId(number);
        let addr = "192.0.2.1:2377".into();
        let entry = NodeEntry {
            id,
            addr,
            status: NodeStatus::Ready,
            without_http: false,
            hostname: Default::default(),
        };
        PartDelta::Nodes(NodesDelta { is_snapshot: whole, upserted: vec![(number, entry)], removed: vec![] })
    }

    fn update(follows: u64, generation: u64, chunks: &[PartDelta]) -> pb::TableUpdate {
        let parts = chunks.iter().map(convert::encode_part).collect();
        pb::TableUpdate { follows, generation, parts, left: vec![] }
    }

    #[test]
    fn deltas_apply_in_order_and_a_snapshot_at_any_time() {
        let mut follower = DirectoryReplica::default();
        assert_eq!(follower.apply_delta(&update(3, 4, &[])), Err(DeltaError::Missed { had: 0 }));
        assert_eq!(follower.apply_delta(&update(0, 3, &[nodes(1, true)])), Ok(()));
        assert_eq!(follower.apply_delta(&update(3, 5, &[nodes(2, false)])), Ok(()));
        assert_eq!(follower.directory.nodes.len(), 2);
        // A delta was lost, so later ones cannot be applied either until the full directory arrives.
        assert_eq!(
            follower.apply_delta(&update(7, 9, &[nodes(3, false)])),
            Err(DeltaError::Missed { had: 5 })
        );
        assert_eq!(
            follower.apply_delta(&update(3, 5, &[nodes(3, false)])),
            Err(DeltaError::Missed { had: 5 })
        );
        assert_eq!(follower.directory.nodes.len(), 2);
        assert_eq!(follower.apply_delta(&update(0, 9, &[nodes(3, true)])), Ok(()));
        assert_eq!(follower.directory.nodes.keys().collect::<Vec<_>>(), [&3]);
        assert_eq!(follower.apply_delta(&update(9, 10, &[])), Ok(()));
    }

    #[test]
    fn after_a_delta_with_unknown_endpoints_deltas_are_rejected_until_a_snapshot() {
        let mut follower = DirectoryReplica::default();
        assert_eq!(follower.apply_delta(&update(0, 3, &[nodes(1, true)])), Ok(()));
        let turned = vec![((4096, [10, 0, 0, 2].into()), TrafficState::Serving)];
        let unknown = PartDelta::Section(
            DirectoryPart::Published,
            SectionDelta { traffic_changes: turned, ..SectionDelta::default() },
        );
        assert!(follower.is_consistent());
        assert_eq!(follower.apply_delta(&update(3, 4, &[unknown])), Err(DeltaError::Missed { had: 3 }));
        assert!(!follower.is_consistent());
        assert_eq!(follower.apply_delta(&update(3, 4, &[])), Err(DeltaError::Missed { had: 0 }));
        assert_eq!(follower.apply_delta(&update(0, 5, &[nodes(1, true)])), Ok(()));
    }

    #[test]
    fn invalid_input_is_rejected_and_changes_nothing() {
        let mut follower = DirectoryReplica::default();
        assert_eq!(follower.apply_delta(&update(0, 3, &[nodes(1, true)])), Ok(()));
        let noise = pb::TableUpdate { parts: vec![vec![0xff; 9].into()], ..update(3, 4, &[]) };
        assert!(matches!(follower.apply_delta(&noise), Err(DeltaError::Unreadable { had: 3, .. })));
        assert_eq!(follower.apply_delta(&update(3, 4, &[])), Ok(()));
    }
}
