//! The scheduler: chooses a node for each waiting task.
//!
//! All nodes are filtered and scored, never just a sample. The lowest score wins, with ties going to the lowest node
//! ID, so the same state always gives the same plan. Scores are cached: for later tasks of a group, only the nodes that
//! have changed are rescored ([`group`]).

mod bound_nodes;
mod capacity_cache;
mod capacity_forecast;
mod choice;
mod filter;
mod group;
pub(crate) mod holds;
mod movable;
mod node_capacity;
mod node_set;
mod parking;
pub(crate) mod placement_group;
mod preemption;
mod skew;

use crate::ids::ServiceId;
use crate::level;
use crate::model::{AffinityRule, NodeStatus, Task, TaskSpec};
use crate::reconcile::plan::PlanBuilder;
use crate::reconcile::plan::ReachableNodes;
use crate::rules::replacement::{is_surge, staying_predecessor};
use crate::state::{Change, State};
use crate::time::Timestamp;
pub(crate) use bound_nodes::{VolumeAffinity, is_stranded, satisfies_constraints, volume_affinities};
pub(crate) use capacity_cache::CapacityCache;
pub(crate) use choice::placement_rank;
pub use choice::{Criterion, PlacementRank};
pub(crate) use filter::{DisplayBytes, DisplayCpus};
pub(crate) use movable::movable_tasks;
use node_capacity::NodeCapacity;
pub(crate) use node_set::NodeSet;
use parking::{Obstacle, Parking};
use preemption::{Preemption, scheduling_of};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Places the pending tasks. Stops early to return a [`Change::Preempt`], after which the caller schedules again.
pub(crate) fn schedule(builder: &mut PlanBuilder) -> Option<Change> {
    let due = due_services(builder);
    if let ReachableNodes::Wait(until) = builder.reachable_nodes {
        if builder.state().pending_tasks().next().is_some() {
            builder.wake_at(until);
        }
        return None;
    }
    if due.is_empty() {
        return None;
    }
    let mut pending = pending_tasks_of(builder.state(), &due);
    sort_by_precedence(builder.state(), &mut pending);
    let mut node_set = NodeSet::from_cache(builder);
    if let ReachableNodes::AllExcept(no_heartbeat) = &builder.reachable_nodes {
        node_set.avoid_nodes(no_heartbeat);
    }
    let assign = |builder: &mut PlanBuilder, node_set: &mut NodeSet, task: &Task| {
        let state = builder.state();
        let placement = node_set
            .place_task(state, task)
            .or_else(|| node_set.place_beside(state, task, staying_predecessor(state, task)?));
        let Some((node, claims)) = placement else { return false };
        builder.propose(Change::Assign { task: task.id, node, claims });
        placement_group::assign_volume_homes(builder, task, node);
        true
    };
    let mut waiting = Vec::new();
    let mut preemption = None;
    let mut should_retry_preemption = false;
    for task in pending {
        if assign(builder, &mut node_set, &task) {
            should_retry_preemption |= preemption.as_ref().is_some_and(Preemption::has_failures);
            continue;
        }
        let preemption = preemption.get_or_insert_with(|| Preemption::new(builder.state()));
        if let Some(step) = preemption.try_preempt(builder, &mut node_set, &task) {
            return Some(step);
        }
        match preemption.awaited_nodes.get(&task.id) {
            Some(host) => {
                let qualifier = if task.status.nominated_node.is_some() { "preempted" } else { "other" };
                let note = format!("waiting for {qualifier} tasks to stop on {host}");
                builder.record_pending_reason(&task, &note, Some(crate::model::PendingReason::Other));
            }
            None => waiting.push(task),
        }
    }
    let preemption = preemption.unwrap_or_else(|| Preemption::new(builder.state()));
    // Tasks that were just placed may satisfy the affinity rules of others.
    loop {
        let before = waiting.len();
        waiting.retain(|task| !has_affinity(task) || !assign(builder, &mut node_set, task));
        if waiting.len() == before {
            break;
        }
        should_retry_preemption |= preemption.has_failures();
    }
    // Schedule again if tasks were placed after a failed preemption attempt, since that can change what could be
    // preempted.
    if should_retry_preemption {
        return schedule(builder);
    }
    // The reasons for waiting are determined last, as they depend on all placements. Those of parked tasks do too.
    if !preemption.awaited_nodes.is_empty() {
        builder.caches.get_or_default::<Parking>().unpark_all();
    }
    let unparked = &due_services(builder) - &due;
    waiting.extend(pending_tasks_of(builder.state(), &unparked));
    sort_by_precedence(builder.state(), &mut waiting);
    record_reasons(builder, &mut node_set, &preemption, waiting);
    None
}

/// Tells the tasks that fit nowhere why, and parks their services.
fn record_reasons(
    builder: &mut PlanBuilder,
    node_set: &mut NodeSet,
    preemption: &Preemption,
    waiting: Vec<Arc<Task>>,
) {
    let mut notes = BTreeMap::new();
    for task in waiting {
        let key = (task.service, task.spec_version, bound_nodes::for_task(builder.state(), &task));
        let note = notes.entry(key).or_insert_with_key(|key| {
            let failures = node_set.filter_failures(builder.state(), &task)?;
            let suffix = preemption.failure_reason(key).map_or(String::new(), |reason| format!("; {reason}"));
            let obstacle =
                if failures.is_short_of_capacity() { Obstacle::Capacity } else { Obstacle::Placement };
            Some((format!("{failures}{suffix}"), failures.pending_reason(), obstacle))
        });
        if let Some((note, reason, _)) = note {
            builder.record_pending_reason(&task, note, Some(*reason));
        }
    }

    // The state does not show the resources that nodes hold for preempting tasks.
    if !preemption.awaited_nodes.is_empty() {
        return;
    }
    let mut rejected = BTreeMap::new();
    for ((service, ..), note) in &notes {
        let Some((.., obstacle)) = note else { continue };
        let known = rejected.entry(*service).or_insert(*obstacle);
        *known = (*known).max(*obstacle);
    }
    for ((service, ..), _) in notes.iter().filter(|(_, note)| note.is_none()) {
        rejected.remove(service);
    }
    let (parking, state) = builder.cache_and_state::<Parking>();
    parking.park(state, rejected);
}

/// The services with pending tasks, except those that are [parked](parking).
fn due_services(builder: &mut PlanBuilder) -> BTreeSet<ServiceId> {
    let (parking, state) = builder.cache_and_state::<Parking>();
    parking.due(state)
}

/// The tasks for which the scheduler has found no node, except those of [parked](parking) services, which replace no task.
pub(crate) fn rejected_tasks(builder: &mut PlanBuilder) -> Vec<Arc<Task>> {
    let due = due_services(builder);
    let mut tasks = pending_tasks_of(builder.state(), &due);
    tasks.retain(|task| !task.note.is_empty());
    tasks
}

fn pending_tasks_of(state: &State, services: &BTreeSet<ServiceId>) -> Vec<Arc<Task>> {
    services.iter().flat_map(|service| state.pending_tasks_of(*service)).cloned().collect()
}

/// Sorts tasks into the order in which they are placed: by priority, and then by age. A service fills its empty slots
/// before it places a [surge task](is_surge), which could take the room that an old task has given up for its successor.
fn sort_by_precedence(state: &State, tasks: &mut [Arc<Task>]) {
    let mut surge_tasks = BTreeSet::new();
    let mut first_surges = BTreeMap::new();
    for task in tasks.iter().filter(|task| is_surge(state, task)) {
        surge_tasks.insert(task.id);
        let first = first_surges.entry(task.service).or_insert(task.meta.number);
        *first = task.meta.number.min(*first);
    }

    tasks.sort_by_cached_key(|task| {
        let priority = scheduling_of(state, task).priority;
        let number = task.meta.number;
        let is_surge = surge_tasks.contains(&task.id);
        let turn = match first_surges.get(&task.service) {
            Some(first_surge) if !is_surge => number.min(*first_surge),
            _ => number,
        };
        (task.status.nominated_node.is_none(), Reverse(priority), turn, is_surge, number)
    });
}

/// Whether `task` might fit once `old` has ended. The cost does not depend on the number of other tasks.
pub(crate) fn may_make_room(node_set: &mut NodeSet, state: &State, old: &Task, task: &Task) -> bool {
    let is_predictable =
        parking::depends_only_on_nodes(state, task) && task.slot.node().is_none() && !has_affinity(task);
    !is_predictable || node_set.fits_without(state, old, task)
}

/// Whether a task has a rule that placing other tasks can satisfy.
fn has_affinity(task: &Task) -> bool {
    !task.spec.placement.skew_limits.is_empty()
        || task.spec.placement.affinities.iter().any(|affinity| affinity.rule == AffinityRule::Together)
}

/// Why no node can take a task now; `None` if one can.
pub(crate) fn filter_failures(state: &State, now: Timestamp, task: &Task) -> Option<filter::FilterFailures> {
    NodeSet::new(state, now, None).filter_failures(state, task)
}

/// Why no node is eligible for this spec, regardless of free capacity; `None` if one is.
pub(crate) fn eligibility_failures(
    state: &State,
    service_name: &str,
    spec: &TaskSpec,
) -> Option<filter::FilterFailures> {
    let spec_level = level::required_by_task(spec);
    let mut failures = filter::FilterFailures::default();
    for node in state.nodes().filter(|node| node.status != NodeStatus::Left) {
        let capacity = NodeCapacity::empty(node);
        let may_be_bound = spec.volumes().next().is_some();
        failures.add(
            filter::check_eligibility(&capacity, service_name, spec, spec_level, may_be_bound)?,
            &capacity,
            spec,
        );
    }
    Some(failures)
}

#[cfg(test)]
mod naive;
#[cfg(test)]
mod tests;
