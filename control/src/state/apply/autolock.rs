//! Records which unlock key each manager uses for autolock.

use super::Transaction;
use crate::ids::NodeId;
use std::sync::Arc;

impl Transaction {
    /// Records the ID of the unlock key that a manager uses. Does not raise the cluster's version, so that the report
    /// never conflicts with a settings change.
    pub(super) fn record_manager_unlock_key(&mut self, node: NodeId, key_id: &str) {
        let Some(cluster) = self.state.cluster.as_mut() else { return };
        let locks = &mut Arc::make_mut(cluster).manager_locks;
        locks.insert(node.to_string(), key_id.to_owned());
        let exists = |node: &str| node.parse::<NodeId>().is_ok_and(|id| self.state.nodes.contains_key(&id));
        locks.retain(|node, key_id| !key_id.is_empty() && exists(node));
    }
}
