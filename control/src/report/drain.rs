//! The tasks that remain on a drained node, each with the reason.

use crate::ids::{NodeId, TaskId};
use crate::model::{Observed, Service, Task};
use crate::state::State;
use std::sync::Arc;

/// A task that is still on a drained node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemainingTask {
    /// The task.
    pub task: TaskId,
    /// The task's name: `web.1`.
    pub name: String,
    /// Why the task is still on the node.
    pub message: String,
}

/// The tasks that have not left a drained node yet, by name.
pub fn remaining_tasks(state: &State, node: NodeId) -> Vec<RemainingTask> {
    let live = state.tasks_on(node).filter(|task| task.is_live());
    let mut remaining: Vec<RemainingTask> = live
        .map(|task| RemainingTask { task: task.id, name: task.name(), message: blocking_reason(state, task) })
        .collect();
    remaining.sort_by(|one, other| (&one.name, one.task).cmp(&(&other.name, other.task)));
    remaining
}

fn blocking_reason(state: &State, task: &Task) -> String {
    if state.is_lost(task) {
        return "the node is unreachable; the task stops when the node reconnects or is removed".into();
    }
    if !task.is_wanted() {
        return "it is being stopped".into();
    }
    let Some(service) = state.service(task.service) else { return "its service was removed".into() };
    let is_replacement = |other: &&Arc<Task>| other.id != task.id && other.is_live() && other.is_wanted();
    if let Some(next) = state.tasks_in_slot(task.service, task.slot).find(is_replacement) {
        return format!("its replacement is {}", describe_state(next));
    }
    if let Some(exited) = crate::reconcile::orchestrator::exited_replacement(state, task) {
        return format!(
            "its replacement has ended as {}; the restart policy decides on another",
            exited.observed
        );
    }
    if crate::reconcile::orchestrator::is_blocked_by_disruption_budget(state, task) {
        return "its service already has as many unavailable tasks as --max-disrupted allows".into();
    }
    match blocking_task(state, service, task) {
        Some(other) => {
            format!("its service is first replacing {}, which is {}", other.name(), describe_state(other))
        }
        None => "its service's update config is delaying the move".into(),
    }
}

/// The task's state, and the reason if it is stuck.
fn describe_state(task: &Task) -> String {
    match (task.observed.to_string(), task.status_text()) {
        (observed, status_text) if status_text == observed => observed,
        (observed, status_text) => format!("{observed}: {status_text}"),
    }
}

/// A task in another slot that blocks `task` because it is not running yet. A service moves only a limited number of
/// tasks at a time.
fn blocking_task<'a>(state: &'a State, service: &Service, task: &Task) -> Option<&'a Arc<Task>> {
    let is_starting = |other: &&Arc<Task>| {
        other.slot != task.slot && other.is_live() && other.is_wanted() && other.observed != Observed::Running
    };
    state.tasks_of(service.id).filter(is_starting).min_by_key(|other| other.meta.number)
}
