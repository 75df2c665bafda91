//! Decides whether a running task would now be placed on another node, and why.

use super::choice;
use super::filter::FilterFailure;
use super::node_set::NodeSet;
use crate::ids::NodeId;
use crate::model::{Service, Task};
use crate::state::State;
use std::sync::Arc;

/// A node that suits a task better than its own.
pub(crate) struct Better {
    pub(crate) node: NodeId,
    /// The reason, for display.
    pub(crate) why: String,
}

impl NodeSet {
    /// The node on which the scheduler would now place a task for the slot of `task`, if it is strictly better than
    /// the current one; winning a tie on node ID does not qualify. Nodes that other tasks are about to leave are not
    /// considered. The node set is left unchanged.
    pub(crate) fn better(&mut self, state: &State, service: &Service, task: &Task) -> Option<Better> {
        let home = state.home(task)?;
        // A node that accepts no new tasks keeps the ones it has.
        if !home.accepts_tasks() {
            return None;
        }
        let (spec, spec_version) = (service.spec.task.clone(), service.spec_version);
        let probe = Task { spec, spec_version, ..task.clone() };
        let index = self.index_of(home.id)?;
        self.lift(state, task, index);
        let better = self.compared(state, &probe, index);
        self.put(state, task, index, &task.claims);
        better
    }

    /// Moves a task from its own node to another.
    pub(crate) fn shift(&mut self, state: &State, task: &Task, to: NodeId) {
        let from = task.node.and_then(|node| self.index_of(node));
        let (Some(from), Some(to)) = (from, self.index_of(to)) else { return };
        self.succeed(state, task, from, to);
    }

    fn compared(&mut self, state: &State, probe: &Task, here: u32) -> Option<Better> {
        let (group, capacities, left) = self.group(state, probe);
        let there = group.best(left).filter(|there| *there != here)?;
        let [mine, other] = [here, there].map(|index| &capacities[index as usize]);
        let best = group.score_of(other, there)?;
        let (node, name) = (other.node.id, &other.node.hostname);
        let Some(score) = group.score_of(mine, here) else {
            let refusal = group.refusal(mine, here)?;
            // Any other reason arose after the task was placed, and does not justify moving it.
            return match refusal {
                FilterFailure::Affinity(_)
                | FilterFailure::MaxPerNode(_)
                | FilterFailure::Cpus
                | FilterFailure::Memory => {
                    let why = super::filter::refused(&refusal, 1);
                    Some(Better { node, why: format!("{name} may have it, and here: {why}") })
                }
                _ => None,
            };
        };
        let is_better = (best.faulty, best.weight, &best.spread_counts, best.tail)
            < (score.faulty, score.weight, &score.spread_counts, score.tail);
        let decides = || {
            let criteria = choice::criteria(probe, group.strategy(), &best, &score);
            criteria.into_iter().find(|criterion| criterion.decides)
        };
        is_better.then(|| Better {
            node,
            why: decides().map_or_else(
                || format!("{name} suits it better"),
                |one| {
                    format!("{name} suits it better ({}: {} there, {} here)", one.what, one.here, one.there)
                },
            ),
        })
    }
}

/// The tasks of a service that could be moved: both their desired and observed states are running.
pub(crate) fn movable(state: &State, service: &Service) -> Vec<Arc<Task>> {
    use crate::model::{Desired, Observed};
    let runs = |task: &&Arc<Task>| {
        task.observed == Observed::Running && task.desired == Desired::Running && !state.is_lost(task)
    };
    let mut tasks: Vec<Arc<Task>> = state.tasks_of(service.id).filter(runs).cloned().collect();
    tasks.sort_by_key(|task| (task.slot, task.meta.number));
    tasks
}
