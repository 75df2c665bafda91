//! Keeps tasks away from the volumes of a node whose disk was reverted to an earlier state.

use crate::ids::NodeId;
use crate::model::{Volume, VolumeOrigin, VolumeState};
use crate::state::{Change, State};

/// The changes that make the volumes on `node` wait until a user accepts their data or restores a backup. A reverted copy
/// still has the current generation, so nothing else would show that writes are missing.
pub fn hold_reverted_volumes(state: &State, node: NodeId) -> Vec<Change> {
    let Some(hostname) = state.node(node).map(|node| &node.hostname) else { return Vec::new() };
    let is_affected = |volume: &&Volume| {
        volume.kind.is_managed()
            && volume.origin == VolumeOrigin::Stored
            && volume.single_scope_home_node() == Some(node)
    };
    let hold = |volume: &Volume| {
        let notice = format!("may have lost writes, because the disk of {hostname} was reverted");
        let homeless = volume.clone().into_abandoned(state);
        Volume { state: VolumeState::Conflicted, origin: volume.origin, notice, ..homeless }.into_change(true)
    };
    state.volume_map().values().map(AsRef::as_ref).filter(is_affected).map(hold).collect()
}
