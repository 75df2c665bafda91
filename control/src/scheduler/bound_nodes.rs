//! Tasks that are bound to nodes: those of global services to their node, and those with local volumes to the
//! nodes that have the files.

use crate::ids::NodeId;
use crate::model::matching;
use crate::model::{Desired, Mount, Node, NodeStatus, OnNodeLoss, Placement, Task, TaskSpec};
use crate::state::State;
use crate::template::{Placeholders, is_per_task};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The nodes to which a task is bound.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BoundNodes {
    /// The nodes, all of which are suitable.
    pub(super) nodes: BTreeSet<NodeId>,
    /// The volume whose files are there; `None` for a task of a global service.
    volume: Option<String>,
    /// Whether the task waits if none of these nodes can take it; otherwise it runs on another node then.
    pub(super) is_only: bool,
}

/// Whether a task with these rules may run on a node that has its files: constraints take precedence.
pub(crate) fn may_hold(placement: &Placement, node: &Node) -> bool {
    placement.constraints.iter().all(|constraint| matching::holds(constraint, node))
}

/// The nodes to which a task is bound, if there are any. A task continues with the files of its slot's
/// earlier tasks. The first task of a slot uses files that other tasks have left under the names of its
/// volumes.
pub(crate) fn of(state: &State, task: &Task) -> Option<BoundNodes> {
    if let Some(node) = task.slot.node() {
        return Some(BoundNodes { nodes: BTreeSet::from([node]), volume: None, is_only: true });
    }
    task.spec.volumes().next()?;
    // The service's current policy, since a waiting task is not replaced when it changes.
    let asked = state.service(task.service).map_or(&task.spec, |service| &service.spec.task);
    let waits = asked.node_loss() == OnNodeLoss::Wait;
    let Some(last) = last(state, task) else { return found(state, task, waits) };
    if !waits {
        return None;
    }
    match state.home(last).filter(|node| node.status != NodeStatus::Left) {
        Some(node) => may_hold(&task.spec.placement, node).then(|| {
            let shared = task.spec.volumes().find(|name| last.spec.volumes().any(|its| its == *name));
            let (id, shared) = (node.id.to_string(), shared.unwrap_or_default());
            let volume = Some(Placeholders::of(task, &id, &node.hostname).fill(shared));
            BoundNodes { nodes: BTreeSet::from([node.id]), volume, is_only: true }
        }),
        // The node's disk may have returned as part of another node, as after `restore`.
        None => found(state, task, false),
    }
}

/// The nodes under disk pressure that are the only place for this task, or for a waiting task of its service.
pub(super) fn under_disk_pressure(state: &State, task: &Task) -> BTreeSet<NodeId> {
    if !state.nodes().any(|node| node.has_disk_pressure()) {
        return BTreeSet::new();
    }
    let waiting = state.tasks_of(task.service).filter(|other| other.node.is_none() && other.is_live());
    let homes = waiting.map(AsRef::as_ref).chain([task]).filter_map(|task| of(state, task));
    let nodes = homes.filter(|home| home.is_only).flat_map(|home| home.nodes);
    nodes.filter(|id| state.node(*id).is_some_and(|node| node.has_disk_pressure())).collect()
}

/// The last task of this slot that ran with one of this task's volumes.
fn last<'a>(state: &'a State, task: &Task) -> Option<&'a Arc<Task>> {
    let budget = |other: &Task| other.spec.volumes().any(|name| task.spec.volumes().any(|its| its == name));
    let wrote = |other: &&Arc<Task>| {
        other.slot == task.slot
            && other.meta.number < task.meta.number
            && other.status.running_at.is_some()
            && budget(other)
    };
    state.tasks_of(task.service).filter(wrote).max_by_key(|other| other.meta.number)
}

/// The use that a task makes of a volume, in ascending order of importance. Volumes that are only read need
/// not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Claim {
    Reads,
    /// Writes to a volume that all tasks of the service share by name.
    Shares,
    /// Writes to a volume of its slot alone.
    Owns,
}

/// The nodes with volumes under the task's names, namely those with the most volumes of the most important
/// kind.
fn found(state: &State, task: &Task, waits: bool) -> Option<BoundNodes> {
    let mut best: BTreeMap<(Claim, usize), (BTreeSet<NodeId>, String)> = BTreeMap::new();
    for (node, names) in state.volumes() {
        let Some(node) = state.node(node).filter(|node| node.status != NodeStatus::Left) else { continue };
        if !may_hold(&task.spec.placement, node) {
            continue;
        }
        let id = node.id.to_string();
        let words = Placeholders::of(task, &id, &node.hostname);
        let there = claims(&task.spec).map(|(source, claim)| (claim, words.fill(source)));
        let there: Vec<(Claim, String)> = there.filter(|(_, name)| names.contains(name)).collect();
        let Some(claim) = there.iter().map(|(claim, _)| *claim).max() else { continue };
        let mut of_most = there.into_iter().filter(|(its, _)| *its == claim).map(|(_, name)| name);
        let Some(name) = of_most.next() else { continue };
        best.entry((claim, of_most.count())).or_insert((BTreeSet::new(), name)).0.insert(node.id);
    }
    let ((claim, _), (mut nodes, volume)) = best.pop_last()?;
    let mut is_only = waits && claim != Claim::Reads;
    if claim != Claim::Owns {
        // Replicas are spread, each with the volume of its own node.
        let others = state.tasks_of(task.service).filter(|other| other.slot != task.slot);
        for other in others.filter(|other| other.desired != Desired::Remove) {
            is_only = false;
            if let Some(node) = other.node {
                nodes.remove(&node);
            }
        }
    }
    (!nodes.is_empty()).then_some(BoundNodes { nodes, volume: Some(volume), is_only })
}

/// The local volumes of a task, with their names as the user wrote them.
pub(crate) fn claims(spec: &TaskSpec) -> impl Iterator<Item = (&str, Claim)> {
    let mounts = spec.containers.iter().flat_map(|container| &container.mounts);
    mounts.filter_map(|mount| match mount {
        Mount::Volume { read_only, .. } => mount.local_volume().map(|name| match read_only {
            true => (name, Claim::Reads),
            false if is_per_task(name) => (name, Claim::Owns),
            false => (name, Claim::Shares),
        }),
        Mount::Bind { .. } | Mount::Tmpfs { .. } => None,
    })
}

impl BoundNodes {
    /// The volume for which a task waits, and its nodes; `None` if the task may start without it.
    pub(super) fn files(&self, state: &State) -> Option<String> {
        let volume = self.volume.as_ref().filter(|_| self.is_only)?;
        let names = self.nodes.iter().filter_map(|node| state.node(*node));
        let names: Vec<&str> = names.map(|node| node.hostname.as_str()).collect();
        Some(format!("volume {volume} is on {}", names.join(", ")))
    }
}

/// The advice on how to start a task without the files for which it waits.
pub(super) fn cure(task: &Task) -> String {
    let by_hand = task.spec.containers.iter().any(|container| container.profile.standalone);
    match by_hand {
        true => String::new(),
        false => format!(
            "`rswarm service update --on-node-loss replace {}` starts it elsewhere with an empty one",
            task.service_name
        ),
    }
}
