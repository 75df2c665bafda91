//! Decides whether tasks on lost nodes keep their slots, and records the reason.

use crate::ids::ServiceId;
use crate::model::matching;
use crate::model::{Node, NodeStatus, OnNodeLoss, Task};
use crate::reconcile::plan::PlanBuilder;
use crate::rules::volume_use;
use crate::state::State;
use std::sync::Arc;

impl State {
    /// Whether a live task on a lost node keeps its slot, which blocks any replacement.
    ///
    /// - A fenced task keeps its slot until it is guaranteed to have stopped, and is then marked orphaned. That
    ///   includes a task on a node that has left, which stops its containers only afterwards.
    /// - If fencing was enabled after the task was created, the node does not stop the task on its own, so the task
    ///   keeps its slot until the node returns.
    /// - A task with the `wait` policy keeps its slot until the service's constraints exclude its node.
    pub(crate) fn keeps_slot(&self, task: &Task) -> bool {
        let keeps_it = |node: &Arc<Node>| match node.status {
            NodeStatus::Down => !self.must_relocate(task, node),
            NodeStatus::Left => task.spec.is_fenced(),
            NodeStatus::Unknown | NodeStatus::Ready | NodeStatus::Suspect => false,
        };
        task.was_ordered_to_run()
            && self.node_of_task(task).is_some_and(keeps_it)
            && self.node_loss_policy(task) != OnNodeLoss::Replace
    }

    /// Whether an unfenced task must leave its node: the current copy of its volume is now elsewhere, or the service's
    /// constraints have changed to exclude the node.
    fn must_relocate(&self, task: &Task, node: &Node) -> bool {
        let Some(service) = self.service(task.service) else { return false };
        let constraints = &service.spec.task.placement.constraints;
        let is_excluded = *constraints != task.spec.placement.constraints
            && !constraints.iter().all(|constraint| matching::meets_constraint(constraint, node));
        !task.spec.is_fenced()
            && self.node_loss_policy(task) == OnNodeLoss::Wait
            && (is_excluded || volume_use::is_outdated(self, task))
    }
}

/// Sets a note on each task on a lost node that explains why it is not replaced, and clears the note when the node is
/// back.
pub(super) fn record_retention_reasons(builder: &mut PlanBuilder, id: ServiceId) {
    let mut placed = builder.tasks_to_remove(id);
    if let Some(service) = builder.state().service(id).cloned() {
        placed.extend(builder.unsettled_slots(&service).values().flatten().cloned());
    }
    let needs_note = |task: &Task| !task.note.is_empty() || builder.state().keeps_slot(task);
    placed.retain(|task| task.is_live() && task.node.is_some() && needs_note(task));
    placed.sort_by_key(|task| task.id);
    for task in placed {
        let note = if builder.state().keeps_slot(&task) && task.is_wanted() && task.slot.node().is_none() {
            retention_reason(builder.state(), &task)
        } else {
            String::new()
        };
        builder.record_pending_reason(&task, &note, None);
    }
}

fn retention_reason(state: &State, task: &Task) -> String {
    let host = state.node_of_task(task).map_or("", |node| node.hostname.as_str());
    match state.node_loss_policy(task) {
        OnNodeLoss::Fence if task.spec.is_fenced() => {
            format!("{host} is lost; the task is replaced once it is guaranteed to have stopped")
        }
        OnNodeLoss::Fence | OnNodeLoss::Replace => format!(
            "{host} is lost and was not configured to fence the task; its slot is reserved until {host} is back or removed"
        ),
        OnNodeLoss::Wait => {
            let volume = if volume_use::is_pinned(state, task) { ", with an empty volume" } else { "" };
            format!(
                "{host} is lost; its slot is reserved until {host} is back or removed; `rswarm service update --on-node-loss \
                 replace {}` starts it elsewhere{volume}",
                task.service_name
            )
        }
    }
}
