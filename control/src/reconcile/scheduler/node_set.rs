//! The node set: the scheduler's view of all nodes, updated as tasks are placed one after another.

use super::bound_nodes;
use super::capacity_cache::CapacityCache;
use super::capacity_forecast::mark_outgoing_tasks;
use super::filter::{FilterFailure, FilterFailures};
use super::group::{CandidateGroup, Score};
use super::node_capacity::{HostPorts, NodeCapacity, all_host_ports, host_ports};
use crate::ids::{NodeId, ServiceId, TaskId};
use crate::model::{AffinityRule, ConstraintKey, Node, PlacementStrategy, ResourceClaims, Slot, Task};
use crate::model::{matching, sibling};
use crate::reconcile::plan::PlanBuilder;
use crate::state::{ServiceFeature, State};
use crate::time::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Maximum number of [`CandidateGroup`]s whose node scores are cached. A few suffice, because tasks are placed in
/// creation order, in which a service's tasks are mostly adjacent.
const GROUPS_MAX: usize = 8;

/// The scheduler's view of all nodes and their free capacity, including the placements made so far.
pub(crate) struct NodeSet {
    pub(super) capacities: Vec<NodeCapacity>,
    pub(super) strategy: PlacementStrategy,
    /// The nodes that got a task or lost one, with the task's service, in order.
    pub(super) change_log: Vec<(u32, ServiceId, TaskChange)>,
    topology_columns: Vec<TopologyColumn>,
    node_indexes: BTreeMap<NodeId, u32>,
    /// Slots whose tasks are being moved to another node.
    moving_slots: BTreeSet<(ServiceId, Slot)>,
    /// Nodes that tasks are about to leave. Such a node looks fuller than it soon will be, so no task is moved to it
    /// until they have left.
    pub(super) vacating_nodes: BTreeSet<u32>,
    anti_affine_services: BTreeMap<String, Vec<(ServiceId, Option<ConstraintKey>)>>,
    candidate_groups: Vec<CandidateGroup>,
}

/// Whether a task was added to or removed from a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TaskChange {
    Added,
    Removed,
}

/// The ranking of all nodes for one task.
#[derive(Default)]
pub(super) struct NodeRanking {
    pub(super) eligible: Vec<(Score, Arc<Node>)>,
    pub(super) rejected: Vec<(FilterFailure, NodeId)>,
    pub(super) strategy: PlacementStrategy,
}

/// The nodes grouped by one attribute into topology domains, over which a service can be spread.
pub(super) struct TopologyColumn {
    key: ConstraintKey,
    /// The domain of each node.
    pub(super) domain_by_node: Vec<u32>,
    /// Number of domains.
    pub(super) domain_count: usize,
}

impl NodeSet {
    /// Builds the set from the current nodes, excluding the task `excluded_task`.
    pub(crate) fn new(state: &State, now: Timestamp, excluded_task: Option<TaskId>) -> Self {
        let ports = all_host_ports(state);
        Self::from_capacities(
            state,
            state.nodes().map(|node| NodeCapacity::new(state, node, now, excluded_task, &ports)).collect(),
            state.services_with_pending_tasks().collect(),
        )
    }

    /// Builds the node set from the node capacities that the leader caches between reconcile passes.
    pub(crate) fn from_cache(builder: &mut PlanBuilder) -> Self {
        let now = builder.now;
        let services = super::due_services(builder);
        let (capacities, state) = builder.cache_and_state::<CapacityCache>();
        Self::from_capacities(state, capacities.node_capacities(state, now), services)
    }

    /// Like [`Self::from_cache`], but only for checking whether one service's tasks fit. It does not visit the pending
    /// tasks of other services, so it is cheap enough to call for each service.
    pub(crate) fn for_service(builder: &mut PlanBuilder, service: ServiceId) -> Self {
        let now = builder.now;
        let (capacities, state) = builder.cache_and_state::<CapacityCache>();
        Self::from_capacities(state, capacities.node_capacities(state, now), [service].into())
    }

    /// Builds the node set from `capacities`, which must be sorted by node id.
    fn from_capacities(
        state: &State,
        mut capacities: Vec<NodeCapacity>,
        waiting_services: BTreeSet<ServiceId>,
    ) -> Self {
        mark_outgoing_tasks(state, &mut capacities, waiting_services);
        let index_by_node: BTreeMap<NodeId, u32> =
            (0u32..).zip(&capacities).map(|(index, capacity)| (capacity.node.id, index)).collect();
        let mut anti_affine_services: BTreeMap<String, Vec<_>> = BTreeMap::new();
        for service in state.services_with(ServiceFeature::Affinities) {
            let rules = service.spec.task.placement.affinities.iter();
            for rule in rules.filter(|rule| rule.rule == AffinityRule::Apart && rule.weight.is_none()) {
                anti_affine_services
                    .entry(sibling(&service.spec.name, &rule.service))
                    .or_default()
                    .push((service.id, rule.topology_key.clone()));
            }
        }
        let strategy =
            state.cluster().map_or(PlacementStrategy::default(), |cluster| cluster.settings.placement);
        let moving_tasks = state
            .services_with(ServiceFeature::Rebalance)
            .flat_map(|service| &service.rebalance)
            .flat_map(|rebalance| rebalance.moving.keys())
            .filter_map(|task| state.task(*task));
        let mut movers = BTreeSet::new();
        let mut vacating_nodes = BTreeSet::new();
        for task in moving_tasks.filter(|task| task.is_live()) {
            movers.insert((task.service, task.slot));
            vacating_nodes.extend(task.node.and_then(|node| index_by_node.get(&node).copied()));
        }
        Self {
            capacities,
            strategy,
            change_log: Vec::new(),
            topology_columns: Vec::new(),
            node_indexes: index_by_node,
            moving_slots: movers,
            vacating_nodes,
            anti_affine_services,
            candidate_groups: Vec::new(),
        }
    }

    /// Places a task on the best node. If the task is bound to nodes and one of them can take it, uses that node.
    pub(crate) fn place_task(&mut self, state: &State, task: &Task) -> Option<(NodeId, ResourceClaims)> {
        self.refresh_group(state, task);
        let group = self.candidate_groups.last_mut()?;
        let home = bound_nodes::for_task(state, task);
        let at_home = home.iter().flat_map(|home| &home.nodes).filter_map(|node| {
            let index = *self.node_indexes.get(node)?;
            Some((group.score_of(&self.capacities[index as usize], index)?, index))
        });
        let index = match at_home.min() {
            Some((_, index)) => index,
            None if home.is_some_and(|home| home.is_required) => return None,
            None => {
                let moves = self.moving_slots.contains(&(task.service, task.slot));
                let other_node = if moves { group.best_node(&self.vacating_nodes) } else { None };
                other_node.or_else(|| group.best_node(&BTreeSet::new()))?
            }
        };
        self.reserve_for(task, index)
    }

    /// Places a task beside the predecessor that has its host ports. It starts only once that has ended.
    pub(super) fn place_beside(
        &mut self,
        state: &State,
        task: &Task,
        old: &Task,
    ) -> Option<(NodeId, ResourceClaims)> {
        let node = old.node.filter(|_| !task.was_ordered_to_run())?;
        let index = self.index_of(node)?;
        self.refresh_group(state, task);
        let group = self.candidate_groups.last()?;
        if bound_nodes::for_task(state, task)
            .is_some_and(|home| home.is_required && !home.nodes.contains(&node))
        {
            return None;
        }

        let others = state.tasks_on(node).filter(|other| other.is_live() && other.id != old.id);
        let mut capacity = self.capacities[index as usize].clone();
        capacity.host_ports =
            others.flat_map(|other| host_ports(state.service(other.service).map(AsRef::as_ref))).collect();
        group.score_of(&capacity, index)?;
        self.reserve_for(task, index)
    }

    /// Gives a node the task whose group was refreshed last.
    fn reserve_for(&mut self, task: &Task, index: u32) -> Option<(NodeId, ResourceClaims)> {
        let group = self.candidate_groups.last()?;
        let capacity = &mut self.capacities[index as usize];
        let claims = capacity.select_free_resources(&group.spec);
        capacity.reserve(&group.spec, &group.ports, &claims);
        capacity.increment_task_count(task.service);
        self.change_log.push((index, task.service, TaskChange::Added));
        Some((capacity.node.id, claims))
    }

    /// Whether a task that is bound to no node would fit once `old` has ended. Leaves the set as it was.
    pub(super) fn fits_without(&mut self, state: &State, old: &Task, task: &Task) -> bool {
        let Some(index) = old.node.and_then(|node| self.index_of(node)) else { return false };
        let saved = self.capacities[index as usize].clone();
        self.remove_task(state, old, index);
        let (group, ..) = self.candidate_group(state, task);
        let fits = group.best_node(&BTreeSet::new()).is_some();
        self.capacities[index as usize] = saved;
        self.change_log.push((index, old.service, TaskChange::Added));
        fits
    }

    /// Whether a rebalance is moving the task's slot.
    pub(super) fn is_moving(&self, task: &Task) -> bool {
        self.moving_slots.contains(&(task.service, task.slot))
    }

    pub(super) fn index_of(&self, node: NodeId) -> Option<u32> {
        self.node_indexes.get(&node).copied()
    }

    pub(super) fn remove_task(&mut self, state: &State, task: &Task, index: u32) {
        let ports = host_ports(state.service(task.service).map(AsRef::as_ref));
        let capacity = &mut self.capacities[index as usize];
        capacity.release(&task.spec, &ports, &task.claims);
        capacity.decrement_task_count(task.service);
        self.change_log.push((index, task.service, TaskChange::Removed));
    }

    pub(super) fn add_task(&mut self, state: &State, task: &Task, index: u32, claims: &ResourceClaims) {
        let ports = host_ports(state.service(task.service).map(AsRef::as_ref));
        let capacity = &mut self.capacities[index as usize];
        capacity.reserve(&task.spec, &ports, claims);
        capacity.increment_task_count(task.service);
        self.change_log.push((index, task.service, TaskChange::Added));
    }

    /// Moves a task's slot to another node, as the scheduler will: the task no longer counts on its node, but
    /// keeps its resources until it has ended.
    pub(super) fn move_slot(&mut self, state: &State, task: &Task, from: u32, to: u32) {
        self.capacities[from as usize].decrement_task_count(task.service);
        self.change_log.push((from, task.service, TaskChange::Removed));
        self.vacating_nodes.insert(from);
        let claims = self.capacities[to as usize].select_free_resources(&task.spec);
        self.add_task(state, task, to, &claims);
    }

    /// Returns the candidate group for a task's service and spec, all nodes, and the nodes being vacated.
    pub(super) fn candidate_group(
        &mut self,
        state: &State,
        task: &Task,
    ) -> (&mut CandidateGroup, &[NodeCapacity], &BTreeSet<u32>) {
        self.refresh_group(state, task);
        let group = self.candidate_groups.last_mut().expect("the group was just prepared");
        (group, &self.capacities, &self.vacating_nodes)
    }

    /// Why no node can take a task; `None` if one can.
    pub(crate) fn filter_failures(&mut self, state: &State, task: &Task) -> Option<FilterFailures> {
        self.refresh_group(state, task);
        let group = self.candidate_groups.last()?;
        let mut failures = FilterFailures::default();
        let requested =
            |capacity: &&NodeCapacity| task.slot.node().is_none_or(|node| node == capacity.node.id);
        let home = bound_nodes::for_task(state, task);
        for (index, capacity) in (0u32..).zip(&self.capacities).filter(|(_, capacity)| requested(capacity)) {
            let failure = volume_filter_failure(home.as_ref(), capacity)
                .or_else(|| group.filter_failure(capacity, index))?;
            failures.add(failure, capacity, &group.spec);
        }
        failures.fix_hint = home.filter(|home| home.is_required).map_or(String::new(), |home| home.fix_hint);
        Some(failures)
    }

    /// Whether any node can take the task if it needs the host ports `ports`.
    pub(crate) fn can_place(&mut self, state: &State, task: &Task, ports: HostPorts) -> bool {
        self.refresh_group(state, task);
        if let Some(group) = self.candidate_groups.last_mut() {
            group.ports = ports;
        }
        self.filter_failures(state, task).is_none()
    }

    /// The nodes ranked for a task, best first, and why the others cannot take it.
    pub(super) fn rank_nodes(&mut self, state: &State, task: &Task) -> NodeRanking {
        self.refresh_group(state, task);
        let mut rank_nodes = NodeRanking::default();
        let Some(group) = self.candidate_groups.last() else { return rank_nodes };
        let home = bound_nodes::for_task(state, task);
        for (index, capacity) in (0u32..).zip(&self.capacities) {
            let failure = volume_filter_failure(home.as_ref(), capacity)
                .or_else(|| group.filter_failure(capacity, index));
            match (group.score_of(capacity, index).filter(|_| failure.is_none()), failure) {
                (Some(score), _) => rank_nodes.eligible.push((score, capacity.node.clone())),
                (None, Some(failure)) => rank_nodes.rejected.push((failure, capacity.node.id)),
                (None, None) => {}
            }
        }
        rank_nodes.eligible.sort_by(|(one, _), (other, _)| one.cmp(other));
        rank_nodes.strategy = group.strategy();
        rank_nodes
    }

    /// Creates or updates the task's cached candidate group, and moves it to the end of the LRU list.
    fn refresh_group(&mut self, state: &State, task: &Task) {
        let cached_index = self.candidate_groups.iter().position(|group| group.matches_task(task));
        let mut group = match cached_index {
            Some(position) => self.candidate_groups.remove(position),
            None => {
                if self.candidate_groups.len() == GROUPS_MAX {
                    self.candidate_groups.remove(0);
                }
                CandidateGroup::new(self, state, task)
            }
        };
        group.apply_placements(self);
        self.candidate_groups.push(group);
    }

    /// Groups the nodes into topology domains by the attribute `key`, if not done yet, and returns the grouping's index
    /// in `topology_columns`.
    pub(super) fn ensure_column(&mut self, key: &ConstraintKey) -> usize {
        if let Some(existing) = self.topology_columns.iter().position(|column| column.key == *key) {
            return existing;
        }
        let mut domain_ids = BTreeMap::new();
        let mut node_domains = Vec::with_capacity(self.capacities.len());
        for capacity in &self.capacities {
            let next = u32::try_from(domain_ids.len()).unwrap_or(u32::MAX);
            node_domains.push(
                *domain_ids.entry(matching::node_attribute(key, &capacity.node).into_owned()).or_insert(next),
            );
        }
        self.topology_columns.push(TopologyColumn {
            key: key.clone(),
            domain_by_node: node_domains,
            domain_count: domain_ids.len(),
        });
        self.topology_columns.len() - 1
    }

    pub(super) fn topology_columns(&self) -> &[TopologyColumn] {
        &self.topology_columns
    }

    /// The services with a required anti-affinity rule against this service.
    pub(super) fn anti_affine_services(&self, service: &str) -> Vec<(ServiceId, Option<ConstraintKey>)> {
        self.anti_affine_services.get(service).cloned().unwrap_or_default()
    }

    /// The index and task count of each node that has tasks of a service. Tasks that are being stopped are not counted.
    pub(super) fn task_counts_of(&self, state: &State, service: ServiceId) -> Vec<(u32, u32)> {
        if state.task_map(service).len() > self.capacities.len() {
            let counts = (0u32..)
                .zip(&self.capacities)
                .map(|(index, capacity)| (index, capacity.service_task_count(service)));
            return counts.filter(|(_, count)| *count > 0).collect();
        }
        let nodes: BTreeSet<NodeId> =
            state.tasks_of(service).filter(|task| task.is_live()).filter_map(|task| task.node).collect();
        let known_indexes = nodes.iter().filter_map(|node| self.node_indexes.get(node).copied());
        let counts =
            known_indexes.map(|index| (index, self.capacities[index as usize].service_task_count(service)));
        counts.filter(|(_, count)| *count > 0).collect()
    }
}

/// The filter failure for a node that lacks the volume that a task is waiting for.
fn volume_filter_failure(
    home: Option<&bound_nodes::BoundNodes>,
    capacity: &NodeCapacity,
) -> Option<FilterFailure> {
    home?.filter_failure(capacity.node.id)
}
