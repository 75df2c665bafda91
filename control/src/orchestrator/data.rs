//! Lets tasks wait for their volumes: a task keeps running while its data is copied, and never overlaps with a
//! successor that writes to the same files.

use crate::model::{Service, Task, TaskSpec, Volume, VolumeOrigin, VolumeScope};
use crate::scheduler::may_hold;
use crate::state::State;
use crate::time::Timestamp;
use crate::{volume_use, writers};
use std::sync::Arc;

/// Whether a task keeps running although it must be replaced, because its successor could not start yet: one of its
/// volumes is being copied to another node. With `until_moved`, it also waits for a move that has yet to begin.
pub(super) fn awaits_move(state: &State, task: &Task, until_moved: bool) -> bool {
    let Some(service) = state.service(task.service) else { return false };
    let is_stranded = |volume: &Volume| {
        let home = volume.home.filter(|home| task.node == Some(*home)).and_then(|home| state.node(home));
        volume.origin == VolumeOrigin::Stored
            && service.spec.task.on_node_loss.is_none_or(|policy| policy == crate::model::OnNodeLoss::Wait)
            && home.is_some_and(|home| !may_hold(&service.spec.task.placement, home))
    };
    let waits = |volume: &&Arc<Volume>| match &volume.transfer {
        Some(transfer) => !transfer.finalizing,
        None => until_moved && is_stranded(volume),
    };
    task.serves() && followed(state, service, task).iter().any(waits)
}

/// The volume of a task's slot that is being moved, if there is one.
pub(crate) fn moving<'a>(state: &'a State, service: &Service, task: &Task) -> Option<&'a Arc<Volume>> {
    followed(state, service, task).into_iter().find(|volume| volume.transfer.is_some())
}

/// When a volume of the task's slot last finished moving to a new home node.
pub(super) fn placed_at(state: &State, service: &Service, task: &Task) -> Option<Timestamp> {
    let moved =
        followed(state, service, task).into_iter().filter(|volume| volume.origin == VolumeOrigin::Copy);
    moved.map(|volume| volume.placed_at).max()
}

/// Whether a task and its successor with the spec `next` may write to the same files.
pub(super) fn collides(state: &State, task: &Task, next: &TaskSpec) -> bool {
    writers::collide(&task.spec, next) || volume_use::has_anonymous(state, task)
}

/// The volumes that determine where the next task in this task's slot is placed.
fn followed<'a>(state: &'a State, service: &Service, task: &Task) -> Vec<&'a Arc<Volume>> {
    if state.volume_map().is_empty() {
        return Vec::new();
    }
    let uses = volume_use::of_slot(state, service, &service.spec.task, task.slot);
    let volumes = uses.iter().filter(|used| used.member).filter_map(|used| state.volume(&used.name));
    volumes.filter(|volume| volume.scope == VolumeScope::Single).collect()
}
