//! A naive reference implementation of the scheduling policy: it reexamines every node for each task, and recomputes
//! all counts from the full task list. Tests check that the real scheduler always makes the same decisions.

use crate::ids::{NodeId, ServiceId};
use crate::model::*;
use crate::state::{Change, State, Transaction};
use crate::time::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The placements of the pending tasks, in the order in which they are decided.
pub(super) fn assignments(state: &State, now: Timestamp) -> Vec<Change> {
    let mut transaction = Transaction::new(state.clone(), state.applied_index() + 1, now);
    let is_pending =
        |task: &&Arc<Task>| task.observed == Observed::Pending && task.node.is_none() && task.is_wanted();
    let mut pending: Vec<Arc<Task>> = state.tasks().filter(is_pending).cloned().collect();
    pending.sort_by_key(|task| task.meta.number);
    let mut changes = Vec::new();
    let mut place = |task: &Arc<Task>| {
        let state = &transaction.state;
        let eligible = state.nodes().filter(|node| can_run(state, node, task));
        let Some(node) = eligible.min_by_key(|node| score(state, node, task, now)) else { return false };
        let change = Change::Assign { task: task.id, node: node.id, claims: claims(state, node, task) };
        transaction.apply(&change).expect("the chosen node has free capacity");
        changes.push(change);
        true
    };
    pending.retain(|task| !place(task));
    // Tasks with affinity rules are retried as long as any of them gets placed.
    let has_affinity = |task: &Task| {
        task.spec.placement.affinities.iter().any(|affinity| affinity.rule == AffinityRule::Together)
    };
    while {
        let before = pending.len();
        pending.retain(|task| !has_affinity(task) || !place(task));
        pending.len() < before
    } {}
    changes
}

fn meets(node: &Node, constraint: &Constraint) -> bool {
    let value = attribute_value(node, &constraint.key).to_lowercase();
    let normalize = |value: &String| match constraint.key {
        ConstraintKey::PlatformArch => value.replace("amd64", "x86_64").replace("arm64", "aarch64"),
        _ => value.to_lowercase(),
    };
    let is_listed = constraint.values.iter().any(|text| normalize(text) == value);
    is_listed == (constraint.op == ConstraintOp::Equal)
}

fn attribute_value(node: &Node, key: &ConstraintKey) -> String {
    match key {
        ConstraintKey::NodeId => node.id.to_string(),
        ConstraintKey::Hostname => node.hostname.clone(),
        ConstraintKey::Role => node.role.to_string(),
        ConstraintKey::Label(key) => node.labels.get(key).cloned().unwrap_or_default(),
        ConstraintKey::EngineLabel(key) => node.description.labels.get(key).cloned().unwrap_or_default(),
        ConstraintKey::PlatformOs => node.description.os.clone(),
        ConstraintKey::PlatformArch => node.description.arch.clone(),
    }
}

/// The node of each of a service's tasks, excluding tasks that are being stopped or are on lost nodes.
fn task_nodes(state: &State, service: ServiceId) -> Vec<Arc<Node>> {
    let is_active = |task: &&Arc<Task>| task.service == service && task.is_live() && task.is_wanted();
    let homes = state.tasks().filter(is_active).filter_map(|task| state.node(task.node?));
    homes.filter(|node| !node.status.is_lost()).cloned().collect()
}

/// The number of a service's tasks in the same topology domain as a node.
fn tasks_in_domain(
    state: &State,
    node: &Node,
    service: ServiceId,
    topology_key: Option<&ConstraintKey>,
) -> usize {
    let in_same_domain = |other: &&Arc<Node>| match topology_key {
        None => other.id == node.id,
        Some(key) => attribute_value(other, key) == attribute_value(node, key),
    };
    task_nodes(state, service).iter().filter(in_same_domain).count()
}

fn live_tasks(state: &State, node: NodeId) -> Vec<Arc<Task>> {
    state.tasks().filter(|task| task.node == Some(node) && task.is_live()).cloned().collect()
}

fn ports(state: &State, task: &Task) -> BTreeSet<(u16, Protocol)> {
    let ports = state.service(task.service).into_iter().flat_map(|service| &service.endpoint.ports);
    ports.filter(|port| port.mode == PortMode::Host).map(|port| (port.published, port.protocol)).collect()
}

/// The named generic resources of this kind that no task on the node holds.
fn free_names(state: &State, node: &Node, kind: &str) -> BTreeSet<String> {
    let Some(GenericResource::Named(names)) = node.description.generic.get(kind) else {
        return BTreeSet::new();
    };
    let mut names = names.clone();
    for task in live_tasks(state, node.id) {
        names.retain(|name| !task.claims.get(kind).is_some_and(|claimed| claimed.contains(name)));
    }
    names
}

fn claims(state: &State, node: &Node, task: &Task) -> ResourceClaims {
    let is_named =
        |kind: &&String| matches!(node.description.generic.get(*kind), Some(GenericResource::Named(_)));
    let kinds = task.spec.resources.generic.keys().filter(is_named);
    let first = |kind: &String| {
        let count = task.spec.resources.generic[kind] as usize;
        (kind.clone(), free_names(state, node, kind).into_iter().take(count).collect())
    };
    kinds.map(first).collect()
}

fn can_run(state: &State, node: &Node, task: &Task) -> bool {
    let placement = &task.spec.placement;
    let live_tasks = live_tasks(state, node.id);
    let sum = |amount_of: fn(&Task) -> u64| {
        live_tasks.iter().map(|task| amount_of(task)).sum::<u64>() + amount_of(task)
    };
    let fits = sum(|task| task.spec.total_reservations().nano_cpus) <= node.description.capacity.nano_cpus
        && sum(|task| task.spec.total_reservations().memory_bytes) <= node.description.capacity.memory_bytes;
    let generic =
        task.spec.resources.generic.iter().all(|(kind, count)| match node.description.generic.get(kind) {
            None => false,
            Some(GenericResource::Named(_)) => free_names(state, node, kind).len() as u64 >= *count,
            Some(GenericResource::Count(there)) => {
                let used: u64 =
                    live_tasks.iter().filter_map(|task| task.spec.resources.generic.get(kind)).sum();
                used + count <= *there
            }
        });
    let tainted = node.taints.iter().any(|taint| {
        taint.effect != Effect::PreferNoSchedule && !placement.tolerations.iter().any(|t| t.tolerates(taint))
    });
    let devices = task.spec.containers.iter().flat_map(|container| &container.options.devices);
    let equipped = devices
        .filter(|device| device.is_cdi())
        .all(|device| node.description.devices.contains(&device.source));
    let service_tasks = tasks_in_domain(state, node, task.service, None);
    let built = placement.platforms.is_empty()
        || placement.platforms.iter().any(|p| p.runs_on(&node.description.os, &node.description.arch));
    node.status == NodeStatus::Ready
        && node.availability == Availability::Active
        && !node.description.shutting_down
        && placement.constraints.iter().all(|constraint| meets(node, constraint))
        && built
        && !tainted
        && equipped
        && satisfies_affinities(state, node, task)
        && (placement.max_per_node == 0 || service_tasks < placement.max_per_node as usize)
        && fits
        && generic
        && live_tasks.iter().all(|other| ports(state, other).is_disjoint(&ports(state, task)))
}

/// Whether the node satisfies the task's affinity rules, and other services' anti-affinity rules that target it.
fn satisfies_affinities(state: &State, node: &Node, task: &Task) -> bool {
    let meets_own_rules =
        task.spec.placement.affinities.iter().filter(|rule| rule.weight.is_none()).all(|rule| {
            let target = state.service_by_name(&rule.service).map(|service| service.id);
            let domain_tasks =
                target.map_or(0, |target| tasks_in_domain(state, node, target, rule.topology_key.as_ref()));
            match rule.rule {
                AffinityRule::Apart => domain_tasks == 0,
                AffinityRule::Together => {
                    domain_tasks > 0
                        || target == Some(task.service) && task_nodes(state, task.service).is_empty()
                }
            }
        });
    let meets_other_rules = state.services().filter(|service| service.id != task.service).all(|service| {
        let rules = service.spec.task.placement.affinities.iter();
        let excludes_task = |rule: &&Affinity| {
            rule.weight.is_none() && rule.rule == AffinityRule::Apart && rule.service == task.service_name
        };
        rules
            .filter(excludes_task)
            .all(|rule| tasks_in_domain(state, node, service.id, rule.topology_key.as_ref()) == 0)
    });
    meets_own_rules && meets_other_rules
}

type Score = (bool, i64, Vec<usize>, Vec<u64>, NodeId);

fn score(state: &State, node: &Node, task: &Task, now: Timestamp) -> Score {
    let placement = &task.spec.placement;
    let failed = |other: &&Arc<Task>| {
        other.node == Some(node.id)
            && other.service == task.service
            && other.spec_version == task.spec_version
            && matches!(other.observed, Observed::Failed | Observed::Rejected)
            && now.since(other.status.at) < Duration::from_secs(300)
    };
    let faulty = state.tasks().filter(failed).count() >= 5;
    let mut soft = 0;
    let mut levels = Vec::new();
    let mut keys: Vec<&ConstraintKey> = Vec::new();
    for preference in &placement.preferences {
        match preference {
            PlacementPreference::Weighted { when, weight } => {
                soft += i64::from(*weight) * i64::from(meets(node, when))
            }
            PlacementPreference::Spread(key) => {
                keys.push(key);
                let in_same_domain = |other: &&Arc<Node>| {
                    keys.iter().all(|key| attribute_value(other, key) == attribute_value(node, key))
                };
                levels.push(task_nodes(state, task.service).iter().filter(in_same_domain).count());
            }
        }
    }
    for rule in &placement.affinities {
        let target = state.service_by_name(&rule.service).map(|service| service.id);
        let is_colocated =
            target.is_some_and(|target| tasks_in_domain(state, node, target, rule.topology_key.as_ref()) > 0);
        let sign = if rule.rule == AffinityRule::Apart { -1 } else { 1 };
        soft += sign * i64::from(rule.weight.unwrap_or(0)) * i64::from(is_colocated);
    }
    let avoided = node.taints.iter().filter(|taint| {
        taint.effect == Effect::PreferNoSchedule && !placement.tolerations.iter().any(|t| t.tolerates(taint))
    });
    soft -= 1_000_000 * avoided.count() as i64;
    (faulty, -soft, levels, strategy_scores(state, node, task), node.id)
}

fn strategy_scores(state: &State, node: &Node, task: &Task) -> Vec<u64> {
    let live_tasks = live_tasks(state, node.id);
    let total = live_tasks.iter().filter(|task| task.is_wanted()).count() as u64;
    let service_tasks = tasks_in_domain(state, node, task.service, None) as u64;
    let settings = &state.cluster().expect("a cluster").settings;
    match task.spec.placement.strategy.unwrap_or(settings.placement) {
        PlacementStrategy::Spread => vec![service_tasks, total],
        PlacementStrategy::BinPack => {
            let share = |amount_of: fn(&Resources) -> u64| {
                let tasks = live_tasks.iter().map(AsRef::as_ref).chain([task]);
                let used: u64 = tasks.map(|task| amount_of(&task.spec.total_reservations())).sum();
                let capacity = amount_of(&node.description.capacity);
                if capacity == 0 { 0 } else { (u128::from(used) * 1_000_000 / u128::from(capacity)) as u64 }
            };
            let full = share(|r| r.nano_cpus) + share(|r| r.memory_bytes);
            vec![u64::MAX - full, u64::MAX - total, service_tasks]
        }
    }
}

/// The nodes whose reservations exceed their capacity, with the reserved amounts.
pub(super) fn overcommitted(state: &State) -> BTreeMap<String, Resources> {
    let mut excess = BTreeMap::new();
    for node in state.nodes() {
        let live_tasks = live_tasks(state, node.id);
        let used = Resources {
            nano_cpus: live_tasks.iter().map(|task| task.spec.total_reservations().nano_cpus).sum(),
            memory_bytes: live_tasks.iter().map(|task| task.spec.total_reservations().memory_bytes).sum(),
        };
        let capacity = node.description.capacity;
        if used.nano_cpus > capacity.nano_cpus || used.memory_bytes > capacity.memory_bytes {
            excess.insert(node.hostname.clone(), used);
        }
    }
    excess
}
