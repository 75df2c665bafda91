//! Autolock: managers encrypt their keys on disk with the cluster's unlock key. Each manager follows the key in the
//! state, and reports which key protects its disk.

use crate::ids::NodeId;
use crate::model::{Node, NodeStatus, Role, SecretString};
use crate::rejection::{Rejection, no_cluster_error};
use crate::rules::support::require_feature_level;
use crate::state::{Change, State};
use std::sync::Arc;

/// The feature level from which managers can be locked.
pub const LEVEL: u32 = 7;
/// Maximum length of a key's fingerprint, in bytes.
const KEY_ID_BYTES_MAX: usize = 64;

/// A change of the unlock key. A new key is random, and comes with its public fingerprint.
#[derive(Clone, Debug, PartialEq)]
pub enum AutolockAction {
    /// Turn autolock on. If it is already on, keep the current key.
    Enable(SecretString, String),
    /// Replace the key.
    Rotate(SecretString, String),
    /// Turn autolock off.
    Disable,
}

pub(crate) fn admit(state: &State, action: &AutolockAction) -> Result<Vec<Change>, Rejection> {
    let cluster = state.cluster().ok_or_else(no_cluster_error)?;
    let (key, key_id) = match (action, cluster.unlock_key.is_some()) {
        (AutolockAction::Enable(..), true) | (AutolockAction::Disable, false) => return Ok(Vec::new()),
        (AutolockAction::Rotate(..), false) => {
            return Err(Rejection::FailedPrecondition(
                "autolock is off; turn it on with `rswarm update --autolock`".into(),
            ));
        }
        (AutolockAction::Enable(key, id) | AutolockAction::Rotate(key, id), _) => {
            (Some(key.clone()), id.clone())
        }
        (AutolockAction::Disable, true) => (None, String::new()),
    };
    require_feature_level(state, LEVEL, "autolock")?;
    Ok(vec![Change::SetUnlockKey { version: cluster.meta.version, key, key_id }])
}

/// The fingerprint of the key that protects a node's disk; empty for none.
pub fn key_id_of(state: &State, node: NodeId) -> &str {
    state
        .cluster()
        .and_then(|cluster| cluster.manager_locks.get(&node.to_string()))
        .map_or("", String::as_str)
}

/// Returns the change that records which unlock key a node reports using, or `None` if there is nothing new to record.
pub fn record_report(state: &State, node: NodeId, key_id: &str) -> Option<Change> {
    let is_valid = state.node(node)?.role == Role::Manager && key_id.len() <= KEY_ID_BYTES_MAX;
    let key_id = if is_valid { key_id } else { "" };
    (state.feature_level() >= LEVEL && key_id != key_id_of(state, node))
        .then(|| Change::NoteLock { node, key_id: key_id.to_owned() })
}

/// The managers that have not applied the latest change of the unlock key, each with a warning for the user.
pub fn pending_managers(state: &State) -> impl Iterator<Item = (&Arc<Node>, &'static str)> {
    let current_key_id = state.cluster().map_or("", |cluster| cluster.unlock_key_id.as_str());
    let managers = state.nodes().filter(|node| node.role == Role::Manager && node.status != NodeStatus::Left);
    managers.filter_map(move |node| match key_id_of(state, node.id) {
        key_id if key_id == current_key_id => None,
        "" => Some((node, "has not locked its keys yet, so its disk still exposes the cluster's secrets")),
        _ => Some((
            node,
            "still needs an earlier unlock key; keep that key until it has caught up, or remove the node if \
             it is permanently down or was replaced by a restore",
        )),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::Request;
    use crate::testing::Testbed;

    #[test]
    fn a_manager_is_pending_until_it_reports_the_current_key() {
        let key = || SecretString("key".into());
        let mut testbed = Testbed::new();
        assert!(
            admit(&testbed.state, &AutolockAction::Enable(key(), "a".into())).is_err(),
            "managers are old"
        );
        testbed.upgrade();
        assert!(
            admit(&testbed.state, &AutolockAction::Rotate(key(), "a".into())).is_err(),
            "autolock is off"
        );
        for (action, key_id) in [
            (AutolockAction::Enable(key(), "a".into()), "a"),
            (AutolockAction::Rotate(key(), "b".into()), "b"),
            (AutolockAction::Disable, ""),
        ] {
            testbed.submit(&Request::ChangeAutolock(action)).unwrap();
            let node = pending_managers(&testbed.state).next().unwrap().0.id;
            testbed.commit(Vec::from_iter(record_report(&testbed.state, node, key_id))).unwrap();
            assert_eq!(pending_managers(&testbed.state).count(), 0);
            assert_eq!(record_report(&testbed.state, node, key_id), None);
        }
    }
}
