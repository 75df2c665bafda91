//! Explains why a task is on its node, in comparison with the next best node.

use super::filter;
use super::group::Score;
use super::node_set::{NodeRanking, NodeSet};
use crate::ids::NodeId;
use crate::model::{PlacementPreference, PlacementStrategy, Task};
use crate::state::State;
use crate::time::Timestamp;

/// The rank of a task's node if the task were placed now.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PlacementRank {
    /// The rank; 1 is the best, and 0 means that the node could not take the task now.
    pub rank: u32,
    /// Number of nodes that could take the task.
    pub eligible_nodes: u32,
    /// The best of the other nodes, if there is one.
    pub best_alternative: Option<String>,
    /// The criteria that compare the task's node with that alternative, in order. The first that differs decides.
    pub criteria: Vec<Criterion>,
    /// Why the node could not take the task now; empty if it could.
    pub rejection_reason: String,
}

/// A criterion by which nodes are compared.
#[derive(Clone, Debug, PartialEq)]
pub struct Criterion {
    /// The criterion, for display.
    pub description: String,
    /// Its value on the task's node.
    pub current_value: String,
    /// Its value on the other node.
    pub alternative_value: String,
    /// Whether this is the first criterion that differs.
    pub is_decisive: bool,
}

/// The rank of a task's node if the task were placed now.
pub(crate) fn placement_rank(state: &State, now: Timestamp, task: &Task, node: NodeId) -> PlacementRank {
    let mut node_set = NodeSet::new(state, now, Some(task.id));
    let NodeRanking { eligible: able, rejected: unable, strategy } = node_set.rank_nodes(state, task);
    let position = able.iter().position(|(score, _)| score.node == node);
    let mut choice = PlacementRank {
        rank: position.map_or(0, |position| position as u32 + 1),
        eligible_nodes: able.len() as u32,
        ..PlacementRank::default()
    };
    if let Some((failure, _)) = unable.iter().find(|(_, at)| *at == node) {
        choice.rejection_reason = filter::describe_with_count(failure, 1);
    }
    let other = able.iter().find(|(score, _)| score.node != node);
    choice.best_alternative = other.map(|(_, node)| node.hostname.clone());
    if let (Some(position), Some((there, _))) = (position, other) {
        choice.criteria = compare_criteria(task, strategy, &able[position].0, there);
    }
    choice
}

pub(super) fn compare_criteria(
    task: &Task,
    strategy: PlacementStrategy,
    here: &Score,
    there: &Score,
) -> Vec<Criterion> {
    let mut criteria = Vec::new();
    let mut add = |what: String, is: bool, one: String, other: String, order: bool| {
        // A criterion that applies to neither node is left out.
        if is || order {
            criteria.push(Criterion {
                description: what,
                current_value: one,
                alternative_value: other,
                is_decisive: order,
            });
        }
    };
    let yes = |is: bool| if is { "yes" } else { "no" }.to_owned();
    let faults = here.is_faulty || there.is_faulty;
    let what = "repeated failures".to_owned();
    add(what, faults, yes(here.is_faulty), yes(there.is_faulty), here.is_faulty != there.is_faulty);
    let (mine, theirs) = (here.preference_weight.0, there.preference_weight.0);
    let what = "weight of preferences".to_owned();
    add(what, mine != 0 || theirs != 0, mine.to_string(), theirs.to_string(), mine != theirs);
    let levels = task.spec.placement.preferences.iter().filter_map(|preference| match preference {
        PlacementPreference::Spread(key) => Some(key),
        PlacementPreference::Weighted { .. } => None,
    });
    for ((key, mine), theirs) in levels.zip(&here.spread_counts).zip(&there.spread_counts) {
        let what = format!("tasks of {} with its {key}", task.service_name);
        add(what, true, mine.to_string(), theirs.to_string(), mine != theirs);
    }
    let name = &task.service_name;
    let share = |of: u64| format!("{} %", (u64::MAX - of) / 20_000);
    let (mine, theirs) = (here.tie_breaker, there.tie_breaker);
    match strategy {
        PlacementStrategy::Spread => {
            let what = format!("tasks of {name} on it");
            add(what, true, mine[0].to_string(), theirs[0].to_string(), mine[0] != theirs[0]);
            add("tasks on it".into(), true, mine[1].to_string(), theirs[1].to_string(), mine[1] != theirs[1]);
        }
        PlacementStrategy::BinPack => {
            add(
                "reserved after placement".into(),
                true,
                share(mine[0]),
                share(theirs[0]),
                mine[0] != theirs[0],
            );
            let tasks = |of: u64| (u64::MAX - of).to_string();
            add("tasks on it".into(), true, tasks(mine[1]), tasks(theirs[1]), mine[1] != theirs[1]);
        }
    }
    add("id".into(), true, here.node.to_string(), there.node.to_string(), here.node != there.node);
    if let Some(first) = criteria.iter().position(|criterion| criterion.is_decisive) {
        criteria.truncate(first + 1);
    }
    criteria
}
