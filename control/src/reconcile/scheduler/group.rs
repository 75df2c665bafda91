//! Groups of identical tasks: those with the same service and spec. All nodes are scored for the first task of a
//! group; for each further task, only the nodes that have since received a task are rescored.
//!
//! Nodes are partitioned into *leaves*: sets of nodes that agree on every attribute used by the group's rules and
//! preferences. Facts shared by a leaf's nodes (how many of the service's tasks are in this zone, whether another
//! service has a task there) are computed once per leaf, and each leaf keeps its nodes in a heap. The best node is the
//! best of the heaps' tops, so a decision is linear in the number of leaves, not nodes.

use super::bound_nodes;
use super::filter::{self, FilterFailure};
use super::node_capacity::{HostPorts, NodeCapacity, host_ports};
use super::node_set::{NodeSet, TaskChange};
use super::skew::SkewCounter;
use crate::ids::{NodeId, ServiceId};
use crate::level;
use crate::model::{
    AffinityRule, ConstraintKey, Effect, PlacementPreference, PlacementStrategy, Task, TaskSpec,
};
use crate::model::{matching, sibling};
use crate::state::State;
use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;

/// The penalty for a node that should be used only as a last resort. It exceeds the sum of all weights.
const LAST_RESORT_PENALTY: i64 = 1_000_000;

/// The part of a node's score that depends on the node alone; lower is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct NodeScore {
    /// Whether the service keeps failing on the node.
    is_faulty: bool,
    /// The sum of the weights of the placement preferences that the node satisfies, minus any penalties.
    preference_weight: Reverse<i64>,
    /// The tie-breaker of the placement strategy; see [`strategy_tie_breaker`].
    tie_breaker: [u64; 3],
    node: NodeId,
}

/// A node's score, with the fields in the order of [`CandidateGroup::compare`]. Lower is better.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Score {
    pub(super) is_faulty: bool,
    pub(super) preference_weight: Reverse<i64>,
    /// For each spread preference, the number of the service's tasks in the node's topology domain (such as its zone,
    /// then its rack).
    pub(super) spread_counts: Vec<u32>,
    pub(super) tie_breaker: [u64; 3],
    pub(super) node: NodeId,
}

/// A candidate node in the heap of a [`TopologyLeaf`]. The entry is stale if `version` differs from the node's current
/// version.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct HeapEntry {
    node_score: NodeScore,
    node_index: u32,
    version: u32,
}

struct TopologyLeaf {
    /// The topology domain (such as a zone) that the leaf's nodes share, for each topology key that the group uses.
    domains: Vec<u32>,
    /// The branch of the spread-preference tree that contains this leaf, at each level of the tree.
    branches: Vec<u32>,
    heap: BinaryHeap<Reverse<HeapEntry>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AffinityKind {
    RequireTogether,
    RequireApart,
    Prefer(i64),
}

/// An affinity or anti-affinity rule that targets a service's tasks.
struct AffinityTerm {
    /// The service that the rule refers to; `None` if it does not exist.
    target: Option<ServiceId>,
    /// The rule's topology key, as an index into the group's `topology_columns`; `None` if the rule applies per node.
    topology_column: Option<usize>,
    affinity_kind: AffinityKind,
    /// Why the rule excludes a node, as shown to users before a suffix such as "on 3 nodes".
    message: String,
    /// Number of the target service's tasks in each topology domain.
    tasks_per_domain: Vec<u32>,
    /// Total number of the target service's tasks.
    total_tasks: u32,
}

/// The possible nodes for tasks of one service and spec, best first.
pub(super) struct CandidateGroup {
    service: ServiceId,
    service_name: String,
    spec_version: u64,
    pub(super) spec: Arc<TaskSpec>,
    /// The feature level that a node needs for `spec`.
    spec_level: u32,
    pub(super) ports: HostPorts,
    strategy: PlacementStrategy,
    /// The nodes under disk pressure to which waiting tasks of this group are bound.
    disk_pressure_nodes: BTreeSet<NodeId>,
    affinity_terms: Vec<AffinityTerm>,
    skews: Vec<SkewCounter>,
    /// The topology keys that this group uses, as indexes into the node set's `topology_columns`.
    topology_columns: Vec<usize>,
    /// Number of the service's tasks in each branch of the spread-preference tree, indexed by tree level and then by
    /// branch.
    branch_task_counts: Vec<Vec<u32>>,
    leaves: Vec<TopologyLeaf>,
    /// Each node's index in `leaves`. Like the next two fields, this is indexed by node.
    leaf_by_node: Vec<u32>,
    static_scores: Vec<StaticScore>,
    node_versions: Vec<u32>,
    /// The number of changes to the node set that this group has already applied.
    applied_changes: usize,
}

/// The part of a node's score that cannot change during a reconcile pass.
#[derive(Clone, Copy)]
struct StaticScore {
    is_eligible: bool,
    is_faulty: bool,
    preference_weight: i64,
}

impl CandidateGroup {
    pub(super) fn new(node_set: &mut NodeSet, state: &State, task: &Task) -> Self {
        let spec = task.spec.clone();
        let mut columns = Vec::new();
        let mut column = |node_set: &mut NodeSet, key: &ConstraintKey| {
            let column = node_set.ensure_column(key);
            columns.iter().position(|existing| *existing == column).unwrap_or_else(|| {
                columns.push(column);
                columns.len() - 1
            })
        };
        let spread = spec.placement.preferences.iter().filter_map(|preference| match preference {
            PlacementPreference::Spread(key) => Some(key),
            PlacementPreference::Weighted { .. } => None,
        });
        let levels: Vec<usize> = spread.map(|key| column(node_set, key)).collect();
        let terms = affinity_terms(node_set, state, task, &mut column);
        let limits = spec.placement.skew_limits.iter();
        let skews = limits
            .filter_map(|it| Some(SkewCounter::new(it, column(node_set, &it.topology_key.parse().ok()?))))
            .collect();
        let service = state.service(task.service);
        let mut group = Self {
            service: task.service,
            service_name: task.service_name.clone(),
            spec_level: level::required_by_task(&task.spec),
            spec_version: task.spec_version,
            ports: host_ports(service.map(AsRef::as_ref)),
            strategy: spec.placement.strategy.unwrap_or(node_set.strategy),
            disk_pressure_nodes: bound_nodes::under_disk_pressure(state, task),
            spec,
            affinity_terms: terms,
            skews,
            topology_columns: columns,
            branch_task_counts: Vec::new(),
            leaves: Vec::new(),
            leaf_by_node: Vec::new(),
            static_scores: Vec::new(),
            node_versions: vec![0; node_set.capacities.len()],
            applied_changes: node_set.change_log.len(),
        };
        group.build_leaves(node_set, &levels);
        group.count_existing(node_set, state);
        group.static_scores =
            node_set.capacities.iter().map(|capacity| group.static_score(capacity)).collect();
        group.count_skews(node_set);
        group.fill_heaps(node_set);
        group
    }

    pub(super) fn matches_task(&self, task: &Task) -> bool {
        self.service == task.service && self.spec_version == task.spec_version
    }

    /// Groups nodes with identical topology domains into leaves, and assigns each leaf to a branch at every level of
    /// the spread-preference tree.
    fn build_leaves(&mut self, node_set: &NodeSet, levels: &[usize]) {
        let mut leaves: BTreeMap<Vec<u32>, u32> = BTreeMap::new();
        let mut branches: Vec<BTreeMap<Vec<u32>, u32>> = vec![BTreeMap::new(); levels.len()];
        for index in 0..node_set.capacities.len() {
            let domains: Vec<u32> = self
                .topology_columns
                .iter()
                .map(|column| node_set.topology_columns()[*column].domain_by_node[index])
                .collect();
            if let Some(leaf) = leaves.get(&domains) {
                self.leaf_by_node.push(*leaf);
                continue;
            }
            let mut path = Vec::new();
            let mut on = Vec::new();
            for (level, existing) in levels.iter().zip(&mut branches) {
                path.push(domains[*level]);
                let next = existing.len() as u32;
                on.push(*existing.entry(path.clone()).or_insert(next));
            }
            let leaf = leaves.len() as u32;
            self.leaf_by_node.push(leaf);
            leaves.insert(domains.clone(), leaf);
            self.leaves.push(TopologyLeaf { domains, branches: on, heap: BinaryHeap::new() });
        }
        self.branch_task_counts = branches.iter().map(|branches| vec![0; branches.len()]).collect();
        for term in &mut self.affinity_terms {
            let domains = term
                .topology_column
                .map_or(0, |over| node_set.topology_columns()[self.topology_columns[over]].domain_count);
            term.tasks_per_domain = vec![0; domains];
        }
    }

    /// Initializes the spread and affinity counters from the tasks that are already placed.
    fn count_existing(&mut self, node_set: &NodeSet, state: &State) {
        let mut targets: Vec<ServiceId> = self.affinity_terms.iter().filter_map(|term| term.target).collect();
        targets.push(self.service);
        targets.sort_unstable();
        targets.dedup();
        for target in targets {
            for (index, count) in node_set.task_counts_of(state, target) {
                self.count_tasks(index, target, i32::try_from(count).unwrap_or(i32::MAX));
            }
        }
        for (index, capacity) in node_set.capacities.iter().enumerate() {
            let Some(outgoing) = capacity.pending_replacements.get(&self.service) else { continue };
            let leaf = &self.leaves[self.leaf_by_node[index] as usize];
            for (counts, branch) in self.branch_task_counts.iter_mut().zip(&leaf.branches) {
                let count = &mut counts[*branch as usize];
                *count = count.saturating_sub(*outgoing);
            }
        }
    }

    fn count_tasks(&mut self, index: u32, service: ServiceId, count: i32) {
        let leaf = &self.leaves[self.leaf_by_node[index as usize] as usize];
        if service == self.service {
            for (counts, branch) in self.branch_task_counts.iter_mut().zip(&leaf.branches) {
                let count_there = &mut counts[*branch as usize];
                *count_there = count_there.saturating_add_signed(count);
            }
        }
        for term in self.affinity_terms.iter_mut().filter(|term| term.target == Some(service)) {
            term.total_tasks = term.total_tasks.saturating_add_signed(count);
            if let Some(column) = term.topology_column {
                let domain_tasks = &mut term.tasks_per_domain[leaf.domains[column] as usize];
                *domain_tasks = domain_tasks.saturating_add_signed(count);
            }
        }
    }

    fn count_skews(&mut self, node_set: &NodeSet) {
        for skew in &mut self.skews {
            let column = skew.column;
            skew.count(node_set, self.service, |index| {
                self.static_scores[index]
                    .is_eligible
                    .then(|| self.leaves[self.leaf_by_node[index] as usize].domains[column])
            });
        }
    }

    /// The max-skew limit, if any, that another task on one of the leaf's nodes would exceed.
    fn reached_skew_limit(&self, leaf: &TopologyLeaf) -> Option<&SkewCounter> {
        self.skews.iter().find(|it| it.is_reached(&leaf.domains))
    }

    fn check_eligibility(&self, capacity: &NodeCapacity) -> Option<FilterFailure> {
        filter::check_eligibility(
            capacity,
            &self.service_name,
            &self.spec,
            self.spec_level,
            self.disk_pressure_nodes.contains(&capacity.node.id),
        )
    }

    fn static_score(&self, capacity: &NodeCapacity) -> StaticScore {
        let placement = &self.spec.placement;
        let is_eligible = self.check_eligibility(capacity).is_none();
        let avoided = matching::untolerated_taints(placement, &capacity.node)
            .filter(|taint| taint.effect == Effect::PreferNoSchedule)
            .count();
        let weights = placement.preferences.iter().map(|preference| match preference {
            PlacementPreference::Weighted { when, weight }
                if matching::meets_constraint(when, &capacity.node) =>
            {
                i64::from(*weight)
            }
            PlacementPreference::Weighted { .. } | PlacementPreference::Spread(_) => 0,
        });
        let avoided = avoided + usize::from(capacity.no_heartbeat);
        let soft = weights.sum::<i64>() - avoided as i64 * LAST_RESORT_PENALTY;
        StaticScore {
            is_eligible,
            is_faulty: capacity.is_faulty(self.service, self.spec_version),
            preference_weight: soft,
        }
    }

    fn fill_heaps(&mut self, node_set: &NodeSet) {
        let mut entries: Vec<Vec<Reverse<HeapEntry>>> = self.leaves.iter().map(|_| Vec::new()).collect();
        for (index, capacity) in (0u32..).zip(&node_set.capacities) {
            let node_version = &mut self.node_versions[index as usize];
            *node_version += 1;
            let node_version = *node_version;
            if let Some(node_score) = self.node_score(capacity, index) {
                entries[self.leaf_by_node[index as usize] as usize].push(Reverse(HeapEntry {
                    node_score,
                    node_index: index,
                    version: node_version,
                }));
            }
        }
        for (leaf, entries) in self.leaves.iter_mut().zip(entries) {
            leaf.heap = BinaryHeap::from(entries);
        }
    }

    /// Counts the placements since the last update, and updates the scores of the affected nodes.
    pub(super) fn apply_placements(&mut self, node_set: &NodeSet) {
        let changes = &node_set.change_log[self.applied_changes..];
        self.applied_changes = node_set.change_log.len();
        // Placing the first task of a service with self-affinity excludes all nodes outside its topology domain, so the
        // heaps must then be rebuilt.
        let was_first = self.is_first_self_affine();
        for (index, service, touch) in changes {
            self.count_tasks(*index, *service, if *touch == TaskChange::Added { 1 } else { -1 });
        }
        if !changes.is_empty() {
            self.count_skews(node_set);
        }
        if changes.len() > node_set.capacities.len() || was_first != self.is_first_self_affine() {
            return self.fill_heaps(node_set);
        }
        for (index, ..) in changes {
            self.node_versions[*index as usize] += 1;
            let node_version = self.node_versions[*index as usize];
            if let Some(node_score) = self.node_score(&node_set.capacities[*index as usize], *index) {
                let leaf = &mut self.leaves[self.leaf_by_node[*index as usize] as usize];
                leaf.heap.push(Reverse(HeapEntry { node_score, node_index: *index, version: node_version }));
            }
        }
    }

    /// Whether the service has self-affinity and no tasks yet, so that its first task can go anywhere.
    fn is_first_self_affine(&self) -> bool {
        self.affinity_terms.iter().any(|term| {
            term.affinity_kind == AffinityKind::RequireTogether && self.is_first_task_of_target(term)
        })
    }

    fn is_first_task_of_target(&self, term: &AffinityTerm) -> bool {
        term.target == Some(self.service) && term.total_tasks == 0
    }

    /// The part of a node's score that does not depend on its topology domains; `None` if the node cannot take a task.
    fn node_score(&self, capacity: &NodeCapacity, index: u32) -> Option<NodeScore> {
        let fixed = self.static_scores[index as usize];
        let service_tasks = capacity.service_task_count(self.service);
        if !fixed.is_eligible
            || filter::check_capacity(capacity, &self.spec, service_tasks, &self.ports).is_some()
        {
            return None;
        }
        let mut soft = fixed.preference_weight;
        for term in self.affinity_terms.iter().filter(|term| term.topology_column.is_none()) {
            let is_colocated = term.target.is_some_and(|target| capacity.service_task_count(target) > 0);
            match term.affinity_kind {
                AffinityKind::Prefer(weight) => soft += if is_colocated { weight } else { 0 },
                demand if self.is_term_satisfied(term, demand, is_colocated) => {}
                AffinityKind::RequireTogether | AffinityKind::RequireApart => return None,
            }
        }
        let tie_break = strategy_tie_breaker(
            self.strategy,
            capacity,
            &self.spec,
            capacity.remaining_task_counts(self.service),
        );
        Some(NodeScore {
            is_faulty: fixed.is_faulty,
            preference_weight: Reverse(soft),
            tie_breaker: tie_break,
            node: capacity.node.id,
        })
    }

    /// Whether an affinity rule is met. `is_colocated` says whether the target service has a task in the same topology
    /// domain.
    fn is_term_satisfied(&self, term: &AffinityTerm, demand: AffinityKind, is_colocated: bool) -> bool {
        match demand {
            AffinityKind::RequireTogether => is_colocated || self.is_first_task_of_target(term),
            AffinityKind::RequireApart => !is_colocated,
            AffinityKind::Prefer(_) => true,
        }
    }

    /// The total affinity weight that all nodes of a topology leaf share, or the required affinity rule that excludes
    /// them.
    fn leaf_weight(&self, leaf: &TopologyLeaf) -> Result<i64, &AffinityTerm> {
        let mut soft = 0;
        for term in &self.affinity_terms {
            let Some(column) = term.topology_column else { continue };
            let is_colocated = term.tasks_per_domain[leaf.domains[column] as usize] > 0;
            match term.affinity_kind {
                AffinityKind::Prefer(weight) => soft += if is_colocated { weight } else { 0 },
                demand if self.is_term_satisfied(term, demand, is_colocated) => {}
                AffinityKind::RequireTogether | AffinityKind::RequireApart => return Err(term),
            }
        }
        Ok(soft)
    }

    /// The index of the best node that can take a task, skipping the nodes in `avoided`.
    pub(super) fn best_node(&mut self, avoided: &BTreeSet<u32>) -> Option<u32> {
        let mut best: Option<(NodeScore, u32, usize)> = None;
        for number in 0..self.leaves.len() {
            let Ok(soft) = self.leaf_weight(&self.leaves[number]) else { continue };
            if self.reached_skew_limit(&self.leaves[number]).is_some() {
                continue;
            }
            let stamps = &self.node_versions;
            let heap = &mut self.leaves[number].heap;
            let mut skipped = Vec::new();
            while let Some(Reverse(top)) = heap.peek() {
                let is_valid = stamps[top.node_index as usize] == top.version;
                if is_valid && !avoided.contains(&top.node_index) {
                    break;
                }
                skipped.extend(heap.pop().filter(|_| is_valid));
            }
            let top = heap.peek().map(|Reverse(top)| (top.node_score, top.node_index));
            heap.extend(skipped);
            let Some((score, index)) = top else { continue };
            let score = NodeScore { preference_weight: Reverse(score.preference_weight.0 + soft), ..score };
            let is_better = best.as_ref().is_none_or(|(other, _, leaf)| {
                self.compare((&score, number), (other, *leaf)) == Ordering::Less
            });
            if is_better {
                best = Some((score, index, number));
            }
        }
        best.map(|(_, index, _)| index)
    }

    /// Compares two nodes, each given with its leaf. This is the whole scheduling policy. In order, it prefers nodes on
    /// which the service does not keep failing, the highest weights, the branches with the fewest of the service's
    /// tasks, and finally the placement strategy's choice.
    fn compare(
        &self,
        (score, leaf_index): (&NodeScore, usize),
        (other, other_leaf): (&NodeScore, usize),
    ) -> Ordering {
        let spread_counts = |leaf: usize| {
            let branches = self.leaves[leaf].branches.iter();
            self.branch_task_counts.iter().zip(branches).map(|(counts, branch)| counts[*branch as usize])
        };
        (score.is_faulty, score.preference_weight)
            .cmp(&(other.is_faulty, other.preference_weight))
            .then_with(|| spread_counts(leaf_index).cmp(spread_counts(other_leaf)))
            .then_with(|| (score.tie_breaker, score.node).cmp(&(other.tie_breaker, other.node)))
    }

    /// A node's score; `None` if it cannot take a task.
    pub(super) fn score_of(&self, capacity: &NodeCapacity, index: u32) -> Option<Score> {
        let leaf = &self.leaves[self.leaf_by_node[index as usize] as usize];
        let common = self.leaf_weight(leaf).ok().filter(|_| self.reached_skew_limit(leaf).is_none())?;
        let NodeScore { is_faulty: faulty, preference_weight: soft, tie_breaker: tie_break, node } =
            self.node_score(capacity, index)?;
        let spread_counts = self
            .branch_task_counts
            .iter()
            .zip(&leaf.branches)
            .map(|(counts, branch)| counts[*branch as usize]);
        Some(Score {
            is_faulty: faulty,
            preference_weight: Reverse(soft.0 + common),
            spread_counts: spread_counts.collect(),
            tie_breaker: tie_break,
            node,
        })
    }

    pub(super) fn strategy(&self) -> PlacementStrategy {
        self.strategy
    }

    /// Why a node cannot take a task; `None` if it can.
    pub(super) fn filter_failure(&self, capacity: &NodeCapacity, index: u32) -> Option<FilterFailure> {
        if let Some(closed) = self.check_eligibility(capacity) {
            return Some(closed);
        }
        let affinity = |term: &AffinityTerm| FilterFailure::Affinity(term.message.clone());
        if let Err(term) = self.leaf_weight(&self.leaves[self.leaf_by_node[index as usize] as usize]) {
            return Some(affinity(term));
        }
        if let Some(skew) = self.reached_skew_limit(&self.leaves[self.leaf_by_node[index as usize] as usize])
        {
            return Some(FilterFailure::Affinity(skew.message()));
        }
        let unmet = self.affinity_terms.iter().filter(|term| term.topology_column.is_none()).find(|term| {
            let is_colocated = term.target.is_some_and(|target| capacity.service_task_count(target) > 0);
            !self.is_term_satisfied(term, term.affinity_kind, is_colocated)
        });
        if let Some(term) = unmet {
            return Some(affinity(term));
        }
        filter::check_capacity(capacity, &self.spec, capacity.service_task_count(self.service), &self.ports)
    }
}

/// The tie-breaker of the placement strategy (spread or bin pack); lower is better.
fn strategy_tie_breaker(
    strategy: PlacementStrategy,
    capacity: &NodeCapacity,
    spec: &TaskSpec,
    (service_tasks, total): (u32, u32),
) -> [u64; 3] {
    let service_tasks = u64::from(service_tasks);
    let total = u64::from(total);
    match strategy {
        PlacementStrategy::Spread => [service_tasks, total, 0],
        PlacementStrategy::BinPack => {
            [u64::MAX - capacity.reserved_share_with(spec), u64::MAX - total, service_tasks]
        }
    }
}

/// The task's affinity rules, plus other services' anti-affinity rules that target its service.
fn affinity_terms(
    node_set: &mut NodeSet,
    state: &State,
    task: &Task,
    column: &mut impl FnMut(&mut NodeSet, &ConstraintKey) -> usize,
) -> Vec<AffinityTerm> {
    let mut terms = Vec::new();
    let term = |target, topology, demand, text| AffinityTerm {
        target,
        topology_column: topology,
        affinity_kind: demand,
        message: text,
        tasks_per_domain: Vec::new(),
        total_tasks: 0,
    };
    for rule in &task.spec.placement.affinities {
        let target =
            state.service_by_name(&sibling(&task.service_name, &rule.service)).map(|service| service.id);
        let topology = rule.topology_key.as_ref().map(|key| column(node_set, key));
        let domain_suffix =
            rule.topology_key.as_ref().map_or(String::new(), |key| format!(" in the same {key}"));
        let name = &rule.service;
        let (demand, text) = match (rule.rule, rule.weight) {
            (AffinityRule::Together, None) => {
                (AffinityKind::RequireTogether, format!("no task of {name}{domain_suffix}"))
            }
            (AffinityRule::Apart, None) => {
                (AffinityKind::RequireApart, format!("a task of {name}{domain_suffix}"))
            }
            (AffinityRule::Together, Some(weight)) => {
                (AffinityKind::Prefer(i64::from(weight)), String::new())
            }
            (AffinityRule::Apart, Some(weight)) => (AffinityKind::Prefer(-i64::from(weight)), String::new()),
        };
        terms.push(term(target, topology, demand, text));
    }
    for (other, topology) in node_set.anti_affine_services(&task.service_name) {
        if other == task.service {
            continue;
        }
        let name = state.service(other).map_or(String::new(), |service| service.spec.name.clone());
        let topology = topology.as_ref().map(|key| column(node_set, key));
        terms.push(term(
            Some(other),
            topology,
            AffinityKind::RequireApart,
            format!("{name}, which has anti-affinity to it,"),
        ));
    }
    terms
}
