//! Decides whether a running task would now be placed on another node, and why.

use super::choice;
use super::filter::FilterFailure;
use super::node_set::NodeSet;
use crate::ids::NodeId;
use crate::model::{Service, Task};
use crate::state::State;
use std::sync::Arc;

/// A node that suits a task better than its current node.
pub(crate) struct BetterNode {
    pub(crate) node: NodeId,
    /// The reason, for display.
    pub(crate) reason: String,
}

impl NodeSet {
    /// The node on which the scheduler would now place a task for the slot of `task`, if it is strictly better than
    /// the current one; winning a tie on node ID does not qualify. Nodes that other tasks are about to leave are not
    /// considered. The node set is left unchanged.
    pub(crate) fn find_better_node(
        &mut self,
        state: &State,
        service: &Service,
        task: &Task,
    ) -> Option<BetterNode> {
        let home = state.node_of_task(task)?;
        // A node that accepts no new tasks keeps its existing tasks.
        if !home.accepts_tasks() {
            return None;
        }
        let spec = service.spec.task.clone();
        let spec_version = service.spec_version;
        let probe = Task { spec, spec_version, ..task.clone() };
        let index = self.index_of(home.id)?;
        self.remove_task(state, task, index);
        let better_node = self.compare_with_current(state, &probe, index);
        self.add_task(state, task, index, &task.claims);
        better_node
    }

    /// Moves a task from its own node to another.
    pub(crate) fn move_task(&mut self, state: &State, task: &Task, to: NodeId) {
        let from = task.node.and_then(|node| self.index_of(node));
        let (Some(from), Some(to)) = (from, self.index_of(to)) else { return };
        self.move_slot(state, task, from, to);
    }

    fn compare_with_current(
        &mut self,
        state: &State,
        probe: &Task,
        current_index: u32,
    ) -> Option<BetterNode> {
        let (group, capacities, vacating_nodes) = self.candidate_group(state, probe);
        let best_index = group.best_node(vacating_nodes).filter(|best_index| *best_index != current_index)?;
        let [current, other] = [current_index, best_index].map(|index| &capacities[index as usize]);
        let best = group.score_of(other, best_index)?;
        let node = other.node.id;
        let name = &other.node.hostname;
        let Some(score) = group.score_of(current, current_index) else {
            let failure = group.filter_failure(current, current_index)?;
            // Only affinity, max-per-node, CPU and memory filter failures justify a move. Any other failure arose after
            // the task was placed.
            return match failure {
                FilterFailure::Affinity(_)
                | FilterFailure::MaxPerNode(_)
                | FilterFailure::Cpus
                | FilterFailure::Memory => {
                    let reason = super::filter::describe_with_count(&failure, 1);
                    Some(BetterNode {
                        node,
                        reason: format!("{name} is eligible, and the current node is not: {reason}"),
                    })
                }
                _ => None,
            };
        };
        let is_better = (best.is_faulty, best.preference_weight, &best.spread_counts, best.tie_breaker)
            < (score.is_faulty, score.preference_weight, &score.spread_counts, score.tie_breaker);
        let decides = || {
            let criteria = choice::compare_criteria(probe, group.strategy(), &best, &score);
            criteria.into_iter().find(|criterion| criterion.is_decisive)
        };
        is_better.then(|| BetterNode {
            node,
            reason: decides().map_or_else(
                || format!("{name} is a better fit"),
                |one| {
                    format!(
                        "{name} is a better fit ({}: {} there, {} here)",
                        one.description, one.current_value, one.alternative_value
                    )
                },
            ),
        })
    }
}

/// The tasks of a service that could be moved: both their desired and observed states are running.
pub(crate) fn movable_tasks(state: &State, service: &Service) -> Vec<Arc<Task>> {
    use crate::model::{Desired, Observed};
    let runs = |task: &&Arc<Task>| {
        task.observed == Observed::Running && task.desired == Desired::Running && !state.is_lost(task)
    };
    let mut tasks: Vec<Arc<Task>> = state.tasks_of(service.id).filter(runs).cloned().collect();
    tasks.sort_by_key(|task| (task.slot, task.meta.number));
    tasks
}
