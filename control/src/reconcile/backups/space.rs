//! Whether a node has room for the copies that backups make of its volumes. Without reflinks, a volume that takes half
//! of its disk cannot be backed up, so `status` warns while it can still grow.

use super::checks::is_watched;
use crate::ids::NodeId;
use crate::model::{BackupPolicy, Consistency, NodeStatus, Upload, VolumeScope};
use crate::state::State;
use std::collections::BTreeMap;

/// The warning begins when the available space is less than this share of what the copies need. Growth counts twice,
/// as it also takes free space, so this leaves room to grow by a quarter.
const SHORT_PERCENT: u128 = 150;
/// The warning ends at this share, so that it does not flap.
const AMPLE_PERCENT: u128 = 160;

/// What a node has measured.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Measurement {
    /// The space that a copy of each volume needs.
    pub copy_bytes: BTreeMap<String, u64>,
    /// The space that all copies together may take.
    pub available_bytes: u64,
}

impl Measurement {
    /// Whether the policy's node is short of space; `None` if its volume was not measured.
    pub fn is_short(&self, policy: &BackupPolicy) -> Option<bool> {
        let own_bytes = *self.copy_bytes.get(&policy.volume)?;
        // A node makes two scheduled backups at once. The larger volume gets the warning for both.
        let others =
            self.copy_bytes.iter().filter(|(name, bytes)| **name != policy.volume && **bytes <= own_bytes);
        let other_bytes = others.map(|(_, bytes)| *bytes).max().unwrap_or(0);

        let needed_bytes = u128::from(own_bytes) + u128::from(other_bytes);
        let percent = if policy.is_short_of_space { AMPLE_PERCENT } else { SHORT_PERCENT };
        Some(u128::from(self.available_bytes) * 100 < needed_bytes * percent)
    }
}

/// The volumes whose backups make a copy, on each node that is ready.
pub fn volumes_to_measure(state: &State) -> BTreeMap<NodeId, Vec<String>> {
    let mut by_node = BTreeMap::<NodeId, Vec<String>>::new();
    for policy in state.backup_policies().filter(|policy| is_watched(state, policy) && makes_copy(policy)) {
        let is_ready = |id: &NodeId| state.node(*id).is_some_and(|node| node.status == NodeStatus::Ready);
        if let Some(node) = node_of(state, &policy.volume).filter(is_ready) {
            by_node.entry(node).or_default().push(policy.volume.clone());
        }
    }
    by_node
}

/// The warning of `status`.
pub(crate) fn warning(state: &State, policy: &BackupPolicy) -> Option<String> {
    if !policy.is_short_of_space || !makes_copy(policy) {
        return None;
    }
    let name = &policy.volume;
    let host = &state.node(node_of(state, name)?)?.hostname;
    let alternative =
        if Upload::is_volume(name) { "" } else { ", or back up a dump with consistency `hook`" };
    Some(format!(
        "volume {name} is outgrowing the free space on {host} that its backups need for a copy; free some space, run \
         `rswarm volume move {name}`{alternative}"
    ))
}

fn makes_copy(policy: &BackupPolicy) -> bool {
    !policy.volume.is_empty()
        && (policy.spec.consistency != Consistency::Hook || Upload::is_volume(&policy.volume))
}

/// The volume's home, or the node with its only copy if no service has written to it.
fn node_of(state: &State, name: &str) -> Option<NodeId> {
    if let Some(volume) = state.volume(name).filter(|volume| volume.scope == VolumeScope::Single) {
        return volume.home;
    }
    let mut holders = state.volumes().filter(|(_, names)| names.contains(name));
    let (node, _) = holders.next()?;
    holders.next().is_none().then_some(node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_comes_while_a_volume_can_still_grow_by_a_quarter() {
        for (own, other, available_bytes, was_short, expected) in [
            (100, 0, 150, false, false),
            (100, 0, 149, false, true),
            (100, 0, 159, true, true),
            (100, 0, 160, true, false),
            (100, 100, 299, false, true),
            (1, 100, 10, false, false),
            (0, 0, 0, true, false),
            (u64::MAX, u64::MAX, u64::MAX, false, true),
        ] {
            let copy_bytes = [("own".into(), own), ("other".into(), other)].into();
            let policy =
                BackupPolicy { volume: "own".into(), is_short_of_space: was_short, ..Default::default() };
            let is_short = Measurement { copy_bytes, available_bytes }.is_short(&policy);
            assert_eq!(is_short, Some(expected), "{own} and {other} in {available_bytes}");
        }
    }
}
