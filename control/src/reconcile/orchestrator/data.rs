//! Coordinates task replacement with volumes: a task keeps running while its data is copied to another node, and never
//! overlaps with a successor that writes to the same files.

use crate::model::{Service, Task, TaskSpec, Volume, VolumeOrigin, VolumeScope};
use crate::reconcile::scheduler::satisfies_constraints;
use crate::state::State;
use crate::time::Timestamp;
use crate::{rules::volume_use, rules::writers};
use std::sync::Arc;

/// Whether a task that must be replaced keeps running for now, because one of its volumes is still being copied to
/// another node and its successor could not start. With `until_moved`, a move that has not begun yet also counts.
pub(super) fn awaits_volume_move(state: &State, task: &Task, until_moved: bool) -> bool {
    let Some(service) = state.service(task.service) else { return false };
    let is_stranded = |volume: &Volume| {
        let home = volume.home.filter(|home| task.node == Some(*home)).and_then(|home| state.node(home));
        volume.origin == VolumeOrigin::Stored
            && service.spec.task.on_node_loss.is_none_or(|policy| policy == crate::model::OnNodeLoss::Wait)
            && home.is_some_and(|home| !satisfies_constraints(&service.spec.task.placement, home))
    };
    let is_awaiting_move = |volume: &&Arc<Volume>| match &volume.transfer {
        Some(transfer) => !transfer.finalizing,
        None => until_moved && is_stranded(volume),
    };
    task.is_serving() && placement_volumes(state, service, task).iter().any(is_awaiting_move)
}

/// The volume of a task's slot that is being moved, if there is one.
pub(crate) fn moving_volume<'a>(state: &'a State, service: &Service, task: &Task) -> Option<&'a Arc<Volume>> {
    placement_volumes(state, service, task).into_iter().find(|volume| volume.transfer.is_some())
}

/// When a volume of the task's slot last finished moving to a new home node.
pub(super) fn last_volume_move_at(state: &State, service: &Service, task: &Task) -> Option<Timestamp> {
    let moved = placement_volumes(state, service, task)
        .into_iter()
        .filter(|volume| volume.origin == VolumeOrigin::Copy);
    moved.map(|volume| volume.placed_at).max()
}

/// Whether a task and its successor with the spec `next` may write to the same files.
pub(super) fn has_write_conflict(state: &State, task: &Task, next: &TaskSpec) -> bool {
    writers::may_share_volume(&task.spec, next) || volume_use::has_anonymous_volumes(state, task)
}

/// The volumes that determine where the next task in this task's slot is placed.
fn placement_volumes<'a>(state: &'a State, service: &Service, task: &Task) -> Vec<&'a Arc<Volume>> {
    if state.volume_map().is_empty() {
        return Vec::new();
    }
    let volume_uses = volume_use::slot_volume_uses(state, service, &service.spec.task, task.slot);
    let volumes =
        volume_uses.iter().filter(|used| used.in_placement_group).filter_map(|used| state.volume(&used.name));
    volumes.filter(|volume| volume.scope == VolumeScope::Single).collect()
}
