//! Caches the nodes' free capacity between reconcile passes, and updates only the nodes that have changed.

use super::node_capacity::{HostPorts, NodeCapacity, all_host_ports, has_failed};
use crate::ids::{NodeId, ServiceId};
use crate::model::{Node, ResourceClaims, Resources, Task, TaskResources};
use crate::state::{State, TaskMap};
use crate::time::Timestamp;
use crate::util::diff::before_and_after;
use imbl::OrdMap;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The free capacity of all nodes, updated from the changes since the last access.
///
/// **Invariant:** the cached capacity always equals the capacity computed from scratch.
#[derive(Debug, Default)]
pub(crate) struct CapacityCache {
    capacities: BTreeMap<NodeId, NodeCapacity>,
    nodes: OrdMap<NodeId, Arc<Node>>,
    tasks: TaskMap,
    ports: BTreeMap<ServiceId, HostPorts>,
    /// The time of the last access.
    accessed_at: Timestamp,
}

impl CapacityCache {
    /// Clears the cache once the cluster's task count has dropped by a quarter. Otherwise, removed tasks would stay in
    /// memory until the next task is scheduled.
    pub(crate) fn release_removed_tasks(&mut self, state: &State) {
        if state.all_tasks().len() * 4 < self.tasks.len() * 3 {
            *self = Self::default();
        }
    }

    /// The nodes with their free capacity, sorted by id.
    pub(super) fn node_capacities(&mut self, state: &State, now: Timestamp) -> Vec<NodeCapacity> {
        let ports = all_host_ports(state);
        // Rebuild the cache if host ports have changed, or if the clock was set back, which makes expired task failures
        // recent again.
        if ports != self.ports || now < self.accessed_at {
            *self = Self { ports, ..Self::default() };
        }
        self.accessed_at = now;
        // Always recompute nodes with recent task failures, since those expire even if the state does not change.
        let with_failures = self.capacities.values().filter(|capacity| capacity.has_recent_failures());
        let mut stale: BTreeSet<NodeId> = with_failures.map(|capacity| capacity.node.id).collect();
        for change in self.nodes.diff(state.node_map()) {
            let (old, new) = before_and_after(change);
            stale.extend(old.or(new).map(|node| node.id));
        }
        for change in self.tasks.diff(state.all_tasks()) {
            let (old, new) = before_and_after(change);
            let old_footprint = old.and_then(|task| capacity_footprint(task));
            if old_footprint == new.and_then(|task| capacity_footprint(task)) {
                continue;
            }
            let node = new.and_then(|task| task.node);
            match (old_footprint, new, node.and_then(|node| self.capacities.get_mut(&node))) {
                // A task that was just placed is simply added to its node.
                (None, Some(task), Some(capacity)) if !capacity.node.status.is_lost() => {
                    capacity.add(task, now, &self.ports);
                }
                _ => stale.extend(old.and_then(|task| task.node).into_iter().chain(node)),
            }
        }
        for id in stale {
            match state.node(id) {
                Some(node) => {
                    drop(self.capacities.insert(id, NodeCapacity::new(state, node, now, None, &self.ports)))
                }
                None => drop(self.capacities.remove(&id)),
            }
        }
        self.nodes = state.node_map().clone();
        self.tasks = state.all_tasks().clone();
        let capacities: Vec<NodeCapacity> = self.capacities.values().cloned().collect();
        debug_assert_eq!(
            capacities,
            state
                .nodes()
                .map(|node| NodeCapacity::new(state, node, now, None, &self.ports))
                .collect::<Vec<_>>(),
            "the cached node capacities must match freshly computed ones"
        );
        capacities
    }
}

/// The properties of a task that affect its node's capacity: the node, whether it is live and wanted, and its
/// resources.
fn capacity_footprint(
    task: &Task,
) -> Option<(NodeId, bool, bool, &TaskResources, &ResourceClaims, Resources)> {
    let node = task.node.filter(|_| task.is_live() || has_failed(task))?;
    Some((
        node,
        task.is_live(),
        task.is_wanted(),
        &task.spec.resources,
        &task.claims,
        task.spec.total_reservations(),
    ))
}
