//! Places the slots that share a volume on one node.

use super::filter;
use super::node_capacity::{NodeCapacity, all_host_ports, host_ports};
use crate::ids::NodeId;
use crate::level;
use crate::model::{Node, Task, VolumeKind, VolumeState};
use crate::reconcile::plan::PlanBuilder;
use crate::rules::volume_use::{self, VolumeIndex, VolumeSlot, list};
use crate::state::State;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Why a node cannot run all of these slots, including those that have no task yet.
pub(crate) fn rejection_reason(state: &State, units: &[&VolumeSlot], node: &Arc<Node>) -> Option<String> {
    let host = &node.hostname;
    if !node.accepts_tasks() {
        return Some(format!("{host} does not accept tasks"));
    }
    let ports = all_host_ports(state);
    let is_member =
        |task: &Task| units.iter().any(|unit| (unit.service.id, unit.slot) == (task.service, task.slot));
    let mut capacity = NodeCapacity::empty(node);
    for task in state.tasks_on(node.id).filter(|task| task.is_live() && !is_member(task)) {
        capacity.add(task, state.cluster_time(), &ports);
    }
    units.iter().find_map(|unit| {
        let spec = &unit.service.spec.task;
        let ports = host_ports(Some(&unit.service));
        let spec_level = level::required_by_task(spec);
        let failure = filter::check_eligibility(&capacity, &unit.service.spec.name, spec, spec_level, false);
        let failure = failure.or_else(|| {
            filter::check_capacity(&capacity, spec, capacity.service_task_count(unit.service.id), &ports)
        });
        let failure = failure.map(|failure| filter::describe_failure(&failure, host, "is"));
        if failure.is_none() {
            let claims = capacity.select_free_resources(spec);
            capacity.reserve(spec, &ports, &claims);
            capacity.increment_task_count(unit.service.id);
        }
        Some(format!("{} cannot run there: {}", unit.service.spec.name, failure?))
    })
}

/// For a task whose volumes have no home node yet: the candidate home nodes, and why other nodes are excluded. `None`
/// if the volumes do not constrain the task.
pub(super) fn initial_home_candidates(state: &State, task: &Task) -> Option<(BTreeSet<NodeId>, String)> {
    let volumes = volume_use::required_volumes(state, task);
    let first = volumes.first()?;
    let preferred =
        likely_host_path_node(state, task, volumes.iter().any(|volume| volume.kind == VolumeKind::HostPath));
    if preferred.is_none() && !volumes.iter().any(|volume| volume.has_group) {
        return None;
    }
    let index = VolumeIndex::around_volume(state, &first.name);
    let (units, names) = index.placement_group(state, &first.name);
    let services = list(units.iter().map(|unit| &unit.service.spec.name).collect::<BTreeSet<_>>());
    let placed =
        names.iter().filter_map(|name| Some((state.volume(name)?, state.node(state.volume(name)?.home?)?)));
    if let Some((volume, home)) =
        placed.into_iter().find(|(_, home)| units.iter().all(|unit| unit.allows_node(home)))
    {
        return Some((
            [home.id].into(),
            format!("{services} share {}, which is on {}", volume.describe(), home.hostname),
        ));
    }
    let fits = |node: &&Arc<Node>| rejection_reason(state, &units, node).is_none();
    let nodes: BTreeSet<NodeId> = match preferred.filter(fits) {
        Some(node) => [node.id].into(),
        None if units.len() < 2 => return None,
        None => {
            let has_backups =
                |node: &&Arc<Node>| names.iter().any(|name| state.is_backup_destination(name, node));
            let (with_backups, others): (Vec<_>, Vec<_>) = state.nodes().filter(fits).partition(has_backups);
            let candidates = if others.is_empty() { with_backups } else { others };
            candidates.into_iter().map(|node| node.id).collect()
        }
    };
    Some((nodes, format!("{services} share {} and must fit on one node", first.describe())))
}

/// The node most likely to have a host path: the node of the slot's last task, or else the node that deployed it.
fn likely_host_path_node<'a>(state: &'a State, task: &Task, has_host_path: bool) -> Option<&'a Arc<Node>> {
    let service = state.service(task.service).filter(|_| has_host_path)?;
    let previous_tasks = || state.tasks_in_slot(task.service, task.slot).filter(|other| other.node.is_some());
    match previous_tasks().max_by_key(|other| other.meta.number) {
        Some(last) => state.node_of_task(last).filter(|_| volume_use::has_run(last)),
        None => state.node(service.declaration.as_ref()?.compose.as_ref()?.node?),
    }
}

/// Makes a task's node the home node of each of the task's volumes that has no home node yet.
pub(super) fn assign_volume_homes(builder: &mut PlanBuilder, task: &Task, node: NodeId) {
    let state = builder.state();
    let unplaced =
        volume_use::required_volumes(state, task).into_iter().filter(|it| it.state == VolumeState::Unplaced);
    let placed = unplaced.map(|volume| {
        let copies = VolumeIndex::copies_of(state, &volume.name);
        volume.as_ref().clone().with_new_home(node, &copies, builder.now).into_change(false)
    });
    for change in placed.collect::<Vec<_>>() {
        builder.propose(change);
    }
}
