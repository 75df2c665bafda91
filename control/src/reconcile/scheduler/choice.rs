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
    let NodeRanking { eligible, rejected, strategy } = node_set.rank_nodes(state, task);
    let position = eligible.iter().position(|(score, _)| score.node == node);
    let mut choice = PlacementRank {
        rank: position.map_or(0, |position| position as u32 + 1),
        eligible_nodes: eligible.len() as u32,
        ..PlacementRank::default()
    };
    if let Some((failure, _)) = rejected.iter().find(|(_, at)| *at == node) {
        choice.rejection_reason = filter::describe_with_count(failure, 1);
    }
    let other = eligible.iter().find(|(score, _)| score.node != node);
    choice.best_alternative = other.map(|(_, node)| node.hostname.clone());
    if let (Some(position), Some((other_score, _))) = (position, other) {
        choice.criteria = compare_criteria(task, strategy, &eligible[position].0, other_score);
    }
    choice
}

pub(super) fn compare_criteria(
    task: &Task,
    strategy: PlacementStrategy,
    current: &Score,
    alternative: &Score,
) -> Vec<Criterion> {
    let mut criteria = Vec::new();
    let mut add = |description: String, is: bool, current_value: String, other: String, order: bool| {
        // A criterion that applies to neither node is left out.
        if is || order {
            criteria.push(Criterion {
                description,
                current_value,
                alternative_value: other,
                is_decisive: order,
            });
        }
    };
    let yes_no = |is: bool| if is { "yes" } else { "no" }.to_owned();
    let faults = current.is_faulty || alternative.is_faulty;
    let description = "repeated failures".to_owned();
    add(
        description,
        faults,
        yes_no(current.is_faulty),
        yes_no(alternative.is_faulty),
        current.is_faulty != alternative.is_faulty,
    );
    let current_score = current.preference_weight.0;
    let alternative_score = alternative.preference_weight.0;
    let description = "weight of preferences".to_owned();
    add(
        description,
        current_score != 0 || alternative_score != 0,
        current_score.to_string(),
        alternative_score.to_string(),
        current_score != alternative_score,
    );
    let levels = task.spec.placement.preferences.iter().filter_map(|preference| match preference {
        PlacementPreference::Spread(key) => Some(key),
        PlacementPreference::Weighted { .. } => None,
    });
    for ((key, current_score), alternative_score) in
        levels.zip(&current.spread_counts).zip(&alternative.spread_counts)
    {
        let description = format!("tasks of {} with its {key}", task.service_name);
        add(
            description,
            true,
            current_score.to_string(),
            alternative_score.to_string(),
            current_score != alternative_score,
        );
    }
    let name = &task.service_name;
    let share = |tie_breaker: u64| format!("{} %", (u64::MAX - tie_breaker) / 20_000);
    let current_score = current.tie_breaker;
    let alternative_score = alternative.tie_breaker;
    match strategy {
        PlacementStrategy::Spread => {
            let description = format!("tasks of {name} on it");
            add(
                description,
                true,
                current_score[0].to_string(),
                alternative_score[0].to_string(),
                current_score[0] != alternative_score[0],
            );
            add(
                "tasks on it".into(),
                true,
                current_score[1].to_string(),
                alternative_score[1].to_string(),
                current_score[1] != alternative_score[1],
            );
        }
        PlacementStrategy::BinPack => {
            add(
                "reserved after placement".into(),
                true,
                share(current_score[0]),
                share(alternative_score[0]),
                current_score[0] != alternative_score[0],
            );
            let tasks = |tie_breaker: u64| (u64::MAX - tie_breaker).to_string();
            add(
                "tasks on it".into(),
                true,
                tasks(current_score[1]),
                tasks(alternative_score[1]),
                current_score[1] != alternative_score[1],
            );
        }
    }
    add(
        "id".into(),
        true,
        current.node.to_string(),
        alternative.node.to_string(),
        current.node != alternative.node,
    );
    if let Some(first) = criteria.iter().position(|criterion| criterion.is_decisive) {
        criteria.truncate(first + 1);
    }
    criteria
}
