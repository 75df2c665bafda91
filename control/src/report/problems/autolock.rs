//! Managers that do not use the current unlock key, or may be waiting for it.

use super::{Kind, Problem, Severity, Subject};
use crate::model::NodeStatus;
use crate::rules::autolock::{key_id_of, pending_managers};
use crate::state::State;

pub(super) fn autolock_problems(state: &State) -> impl Iterator<Item = Problem> {
    let locked = state
        .nodes()
        .filter(|node| node.status == NodeStatus::Down && !key_id_of(state, node.id).is_empty())
        .map(|node| (node, "is locked if it has restarted; run `rswarm unlock` on it"));
    pending_managers(state).chain(locked).map(|(node, message)| Problem {
        severity: Severity::Warning,
        kind: Kind::Autolock,
        subject: Subject::Node(node.hostname.clone(), node.id),
        since: None,
        message: message.into(),
        command: "rswarm unlock-key".into(),
    })
}
