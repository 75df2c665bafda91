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
use crate::ids::{NodeId, ServiceId};
use crate::model::matching;
use crate::model::{AffinityRule, ConstraintKey, Effect, PlacementStrategy, Preference, Task, TaskSpec};
use crate::state::State;
use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;

/// Penalty of a node that should only be used as a last resort: more than all weights together.
const LAST_RESORT_PENALTY: i64 = 1_000_000;

/// The part of a node's score that depends on the node alone; lower is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct NodeScore {
    /// Whether the service keeps failing on the node.
    faulty: bool,
    /// The sum of the weights in favor of the node.
    soft: Reverse<i64>,
    /// The tie-breaker of the placement strategy; see [`tail`].
    tail: [u64; 3],
    node: NodeId,
}

/// A node's score, with the fields in the order of [`Group::compare`]. Lower is better.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Score {
    pub(super) faulty: bool,
    pub(super) weight: Reverse<i64>,
    /// Tasks of the service on the node's branch, for each level of spreading.
    pub(super) spread_counts: Vec<u32>,
    pub(super) tail: [u64; 3],
    pub(super) node: NodeId,
}

/// A node in its leaf's heap. The entry is stale if its stamp differs from the node's.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    own: NodeScore,
    place: u32,
    stamp: u32,
}

struct Leaf {
    /// The topology domain of these nodes in each of the group's columns.
    domains: Vec<u32>,
    /// The leaf's branch on each level of spreading.
    branches: Vec<u32>,
    heap: BinaryHeap<Reverse<Entry>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AffinityKind {
    Near,
    Far,
    Prefer(i64),
}

/// An affinity or anti-affinity rule that targets a service's tasks.
struct Term {
    /// `None` if the service does not exist.
    target: Option<ServiceId>,
    /// The group's column that holds the topology key; `None` means the same node.
    over: Option<usize>,
    demand: AffinityKind,
    /// The description for users, worded to fit before "on 3 nodes".
    message: String,
    /// Tasks of the target in each domain.
    near: Vec<u32>,
    /// Total number of the target's tasks.
    total: u32,
}

/// The possible nodes for tasks of one service and spec, best first.
pub(super) struct Group {
    service: ServiceId,
    spec_version: u64,
    pub(super) spec: Arc<TaskSpec>,
    pub(super) ports: HostPorts,
    strategy: PlacementStrategy,
    /// The nodes under disk pressure to which waiting tasks of this group are bound.
    full_homes: BTreeSet<NodeId>,
    terms: Vec<Term>,
    /// The node set's columns that this group uses.
    columns: Vec<usize>,
    /// Number of the service's tasks on each branch, for each level.
    counts: Vec<Vec<u32>>,
    leaves: Vec<Leaf>,
    /// For each node: its leaf, the unchanging part of its score, and the current stamp.
    leaf_of: Vec<u32>,
    fixed: Vec<Fixed>,
    stamps: Vec<u32>,
    /// Number of the node set's changes that are already counted here.
    seen: usize,
}

/// The part of a node's score that cannot change during a reconcile pass.
#[derive(Clone, Copy)]
struct Fixed {
    open: bool,
    faulty: bool,
    soft: i64,
}

impl Group {
    pub(super) fn new(node_set: &mut NodeSet, state: &State, task: &Task) -> Self {
        let spec = task.spec.clone();
        let mut columns = Vec::new();
        let mut column = |node_set: &mut NodeSet, key: &ConstraintKey| {
            let column = node_set.column(key);
            columns.iter().position(|existing| *existing == column).unwrap_or_else(|| {
                columns.push(column);
                columns.len() - 1
            })
        };
        let spread = spec.placement.preferences.iter().filter_map(|preference| match preference {
            Preference::Spread(key) => Some(key),
            Preference::Weighted { .. } => None,
        });
        let levels: Vec<usize> = spread.map(|key| column(node_set, key)).collect();
        let terms = terms(node_set, state, task, &mut column);
        let service = state.service(task.service);
        let mut group = Self {
            service: task.service,
            spec_version: task.spec_version,
            ports: host_ports(service.map(AsRef::as_ref)),
            strategy: spec.placement.strategy.unwrap_or(node_set.strategy),
            full_homes: bound_nodes::under_disk_pressure(state, task),
            spec,
            terms,
            columns,
            counts: Vec::new(),
            leaves: Vec::new(),
            leaf_of: Vec::new(),
            fixed: Vec::new(),
            stamps: vec![0; node_set.capacities.len()],
            seen: node_set.affected.len(),
        };
        group.build_leaves(node_set, &levels);
        group.count_existing(node_set, state);
        group.fixed = node_set.capacities.iter().map(|capacity| group.fixed(capacity)).collect();
        group.fill_heaps(node_set);
        group
    }

    pub(super) fn is_of(&self, task: &Task) -> bool {
        self.service == task.service && self.spec_version == task.spec_version
    }

    /// Divides the nodes into leaves, and assigns each leaf to a branch on every level.
    fn build_leaves(&mut self, node_set: &NodeSet, levels: &[usize]) {
        let mut leaves: BTreeMap<Vec<u32>, u32> = BTreeMap::new();
        let mut branches: Vec<BTreeMap<Vec<u32>, u32>> = vec![BTreeMap::new(); levels.len()];
        for index in 0..node_set.capacities.len() {
            let domains: Vec<u32> =
                self.columns.iter().map(|column| node_set.columns()[*column].of[index]).collect();
            if let Some(leaf) = leaves.get(&domains) {
                self.leaf_of.push(*leaf);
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
            self.leaf_of.push(leaf);
            leaves.insert(domains.clone(), leaf);
            self.leaves.push(Leaf { domains, branches: on, heap: BinaryHeap::new() });
        }
        self.counts = branches.iter().map(|branches| vec![0; branches.len()]).collect();
        for term in &mut self.terms {
            let domains = term.over.map_or(0, |over| node_set.columns()[self.columns[over]].domains);
            term.near = vec![0; domains];
        }
    }

    /// Counts the existing tasks.
    fn count_existing(&mut self, node_set: &NodeSet, state: &State) {
        let mut targets: Vec<ServiceId> = self.terms.iter().filter_map(|term| term.target).collect();
        targets.push(self.service);
        targets.sort_unstable();
        targets.dedup();
        for target in targets {
            for (index, count) in node_set.task_counts_of(state, target) {
                self.note(index, target, i32::try_from(count).unwrap_or(i32::MAX));
            }
        }
        for (index, capacity) in node_set.capacities.iter().enumerate() {
            let Some(leaving) = capacity.leaving.get(&self.service) else { continue };
            let leaf = &self.leaves[self.leaf_of[index] as usize];
            for (counts, branch) in self.counts.iter_mut().zip(&leaf.branches) {
                let count = &mut counts[*branch as usize];
                *count = count.saturating_sub(*leaving);
            }
        }
    }

    fn note(&mut self, index: u32, service: ServiceId, count: i32) {
        let leaf = &self.leaves[self.leaf_of[index as usize] as usize];
        if service == self.service {
            for (counts, branch) in self.counts.iter_mut().zip(&leaf.branches) {
                let count_there = &mut counts[*branch as usize];
                *count_there = count_there.saturating_add_signed(count);
            }
        }
        for term in self.terms.iter_mut().filter(|term| term.target == Some(service)) {
            term.total = term.total.saturating_add_signed(count);
            if let Some(over) = term.over {
                let near = &mut term.near[leaf.domains[over] as usize];
                *near = near.saturating_add_signed(count);
            }
        }
    }

    fn closed(&self, capacity: &NodeCapacity) -> Option<FilterFailure> {
        filter::closed(capacity, &self.spec, self.full_homes.contains(&capacity.node.id))
    }

    fn fixed(&self, capacity: &NodeCapacity) -> Fixed {
        let placement = &self.spec.placement;
        let open = self.closed(capacity).is_none();
        let avoided = matching::untolerated(placement, &capacity.node)
            .filter(|taint| taint.effect == Effect::PreferNoSchedule)
            .count();
        let weights = placement.preferences.iter().map(|preference| match preference {
            Preference::Weighted { when, weight } if matching::holds(when, &capacity.node) => {
                i64::from(*weight)
            }
            Preference::Weighted { .. } | Preference::Spread(_) => 0,
        });
        let avoided = avoided + usize::from(capacity.no_heartbeat);
        let soft = weights.sum::<i64>() - avoided as i64 * LAST_RESORT_PENALTY;
        Fixed { open, faulty: capacity.is_faulty(self.service, self.spec_version), soft }
    }

    fn fill_heaps(&mut self, node_set: &NodeSet) {
        let mut entries: Vec<Vec<Reverse<Entry>>> = self.leaves.iter().map(|_| Vec::new()).collect();
        for (index, capacity) in (0u32..).zip(&node_set.capacities) {
            let stamp = &mut self.stamps[index as usize];
            *stamp += 1;
            let stamp = *stamp;
            if let Some(own) = self.own(capacity, index) {
                entries[self.leaf_of[index as usize] as usize].push(Reverse(Entry {
                    own,
                    place: index,
                    stamp,
                }));
            }
        }
        for (leaf, entries) in self.leaves.iter_mut().zip(entries) {
            leaf.heap = BinaryHeap::from(entries);
        }
    }

    /// Counts the placements since the last update, and updates the scores of the affected nodes.
    pub(super) fn catch_up(&mut self, node_set: &NodeSet) {
        let changes = &node_set.affected[self.seen..];
        self.seen = node_set.affected.len();
        // The first task of a service with self-affinity excludes all nodes outside its topology domain.
        let began = self.begins_anywhere();
        for (index, service, touch) in changes {
            self.note(*index, *service, if *touch == TaskChange::Given { 1 } else { -1 });
        }
        if changes.len() > node_set.capacities.len() || began != self.begins_anywhere() {
            return self.fill_heaps(node_set);
        }
        for (index, ..) in changes {
            self.stamps[*index as usize] += 1;
            let stamp = self.stamps[*index as usize];
            if let Some(own) = self.own(&node_set.capacities[*index as usize], *index) {
                let leaf = &mut self.leaves[self.leaf_of[*index as usize] as usize];
                leaf.heap.push(Reverse(Entry { own, place: *index, stamp }));
            }
        }
    }

    /// Whether the service has self-affinity and no tasks yet, so that its first task can go anywhere.
    fn begins_anywhere(&self) -> bool {
        self.terms.iter().any(|term| term.demand == AffinityKind::Near && self.is_first(term))
    }

    fn is_first(&self, term: &Term) -> bool {
        term.target == Some(self.service) && term.total == 0
    }

    /// The node's own part of the score; `None` if it cannot take a task.
    fn own(&self, capacity: &NodeCapacity, index: u32) -> Option<NodeScore> {
        let fixed = self.fixed[index as usize];
        let same = capacity.of(self.service);
        if !fixed.open || filter::full(capacity, &self.spec, same, &self.ports).is_some() {
            return None;
        }
        let mut soft = fixed.soft;
        for term in self.terms.iter().filter(|term| term.over.is_none()) {
            let near = term.target.is_some_and(|target| capacity.of(target) > 0);
            match term.demand {
                AffinityKind::Prefer(weight) => soft += if near { weight } else { 0 },
                demand if self.meets(term, demand, near) => {}
                AffinityKind::Near | AffinityKind::Far => return None,
            }
        }
        let tail = tail(self.strategy, capacity, &self.spec, capacity.staying(self.service));
        Some(NodeScore { faulty: fixed.faulty, soft: Reverse(soft), tail, node: capacity.node.id })
    }

    /// Whether a rule is met, given whether its target is `near`.
    fn meets(&self, term: &Term, demand: AffinityKind, near: bool) -> bool {
        match demand {
            AffinityKind::Near => near || self.is_first(term),
            AffinityKind::Far => !near,
            AffinityKind::Prefer(_) => true,
        }
    }

    /// The sum of the weights shared by all nodes of a leaf, or the rule that excludes them.
    fn common(&self, leaf: &Leaf) -> Result<i64, &Term> {
        let mut soft = 0;
        for term in &self.terms {
            let Some(over) = term.over else { continue };
            let near = term.near[leaf.domains[over] as usize] > 0;
            match term.demand {
                AffinityKind::Prefer(weight) => soft += if near { weight } else { 0 },
                demand if self.meets(term, demand, near) => {}
                AffinityKind::Near | AffinityKind::Far => return Err(term),
            }
        }
        Ok(soft)
    }

    /// The best node that can take a task, except those to be `avoided`.
    pub(super) fn best(&mut self, avoided: &BTreeSet<u32>) -> Option<u32> {
        let mut best: Option<(NodeScore, u32, usize)> = None;
        for number in 0..self.leaves.len() {
            let Ok(soft) = self.common(&self.leaves[number]) else { continue };
            let stamps = &self.stamps;
            let heap = &mut self.leaves[number].heap;
            let mut passed = Vec::new();
            while let Some(Reverse(top)) = heap.peek() {
                let is_valid = stamps[top.place as usize] == top.stamp;
                if is_valid && !avoided.contains(&top.place) {
                    break;
                }
                passed.extend(heap.pop().filter(|_| is_valid));
            }
            let top = heap.peek().map(|Reverse(top)| (top.own, top.place));
            heap.extend(passed);
            let Some((own, index)) = top else { continue };
            let own = NodeScore { soft: Reverse(own.soft.0 + soft), ..own };
            let better = best.as_ref().is_none_or(|(other, _, leaf)| {
                self.compare((&own, number), (other, *leaf)) == Ordering::Less
            });
            if better {
                best = Some((own, index, number));
            }
        }
        best.map(|(_, index, _)| index)
    }

    /// Compares two nodes, each given with its leaf. This is the whole policy, in order: nodes on which the
    /// service does not keep failing, then the highest weights, then the branches with the fewest of its
    /// tasks, then the placement strategy.
    fn compare(&self, (one, its): (&NodeScore, usize), (other, others): (&NodeScore, usize)) -> Ordering {
        let spread_counts = |leaf: usize| {
            let branches = self.leaves[leaf].branches.iter();
            self.counts.iter().zip(branches).map(|(counts, branch)| counts[*branch as usize])
        };
        (one.faulty, one.soft)
            .cmp(&(other.faulty, other.soft))
            .then_with(|| spread_counts(its).cmp(spread_counts(others)))
            .then_with(|| (one.tail, one.node).cmp(&(other.tail, other.node)))
    }

    /// A node's score; `None` if it cannot take a task.
    pub(super) fn score_of(&self, capacity: &NodeCapacity, index: u32) -> Option<Score> {
        let leaf = &self.leaves[self.leaf_of[index as usize] as usize];
        let common = self.common(leaf).ok()?;
        let NodeScore { faulty, soft, tail, node } = self.own(capacity, index)?;
        let spread_counts =
            self.counts.iter().zip(&leaf.branches).map(|(counts, branch)| counts[*branch as usize]);
        Some(Score {
            faulty,
            weight: Reverse(soft.0 + common),
            spread_counts: spread_counts.collect(),
            tail,
            node,
        })
    }

    pub(super) fn strategy(&self) -> PlacementStrategy {
        self.strategy
    }

    /// Why a node cannot take a task; `None` if it can.
    pub(super) fn refusal(&self, capacity: &NodeCapacity, index: u32) -> Option<FilterFailure> {
        if let Some(closed) = self.closed(capacity) {
            return Some(closed);
        }
        let affinity = |term: &Term| FilterFailure::Affinity(term.message.clone());
        if let Err(term) = self.common(&self.leaves[self.leaf_of[index as usize] as usize]) {
            return Some(affinity(term));
        }
        let unmet = self.terms.iter().filter(|term| term.over.is_none()).find(|term| {
            let near = term.target.is_some_and(|target| capacity.of(target) > 0);
            !self.meets(term, term.demand, near)
        });
        if let Some(term) = unmet {
            return Some(affinity(term));
        }
        filter::full(capacity, &self.spec, capacity.of(self.service), &self.ports)
    }
}

/// The tie-breaker of the placement strategy (spread or bin pack); lower is better.
fn tail(
    strategy: PlacementStrategy,
    capacity: &NodeCapacity,
    spec: &TaskSpec,
    (same, total): (u32, u32),
) -> [u64; 3] {
    let (same, total) = (u64::from(same), u64::from(total));
    match strategy {
        PlacementStrategy::Spread => [same, total, 0],
        PlacementStrategy::BinPack => [u64::MAX - capacity.fullness(spec), u64::MAX - total, same],
    }
}

/// The task's affinity rules, plus other services' anti-affinity rules that target its service.
fn terms(
    node_set: &mut NodeSet,
    state: &State,
    task: &Task,
    column: &mut impl FnMut(&mut NodeSet, &ConstraintKey) -> usize,
) -> Vec<Term> {
    let mut terms = Vec::new();
    let term =
        |target, over, demand, text| Term { target, over, demand, message: text, near: Vec::new(), total: 0 };
    for rule in &task.spec.placement.affinities {
        let target = state.service_named(&rule.service).map(|service| service.id);
        let over = rule.over.as_ref().map(|key| column(node_set, key));
        let place = rule.over.as_ref().map_or(String::new(), |key| format!(" in the same {key}"));
        let name = &rule.service;
        let (demand, text) = match (rule.rule, rule.weight) {
            (AffinityRule::Together, None) => (AffinityKind::Near, format!("no task of {name}{place}")),
            (AffinityRule::Apart, None) => (AffinityKind::Far, format!("a task of {name}{place}")),
            (AffinityRule::Together, Some(weight)) => {
                (AffinityKind::Prefer(i64::from(weight)), String::new())
            }
            (AffinityRule::Apart, Some(weight)) => (AffinityKind::Prefer(-i64::from(weight)), String::new()),
        };
        terms.push(term(target, over, demand, text));
    }
    for (other, over) in node_set.keep_apart(&task.service_name) {
        if other == task.service {
            continue;
        }
        let name = state.service(other).map_or(String::new(), |service| service.spec.name.clone());
        let over = over.as_ref().map(|key| column(node_set, key));
        terms.push(term(Some(other), over, AffinityKind::Far, format!("{name}, which keeps apart from it,")));
    }
    terms
}
