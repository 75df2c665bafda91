//! The newer placement rules, deliberately reimplemented: a check that calls the code under test finds nothing.

use super::{CheckResult, Step, fail};
use rswarm_control::model::{
    Affinity, AffinityRule, Effect, GenericResource, Node, Placement, ServiceSpec, Task, namespace_of,
    qualify,
};
use rswarm_control::{Change, NodeId, ServiceId, State, level};
use std::collections::BTreeSet;

/// Whether one of a node's taints, with one of these effects, is not tolerated by a task's placement.
pub(super) fn is_tainted(node: &Node, placement: &Placement, effects: &[Effect]) -> bool {
    node.taints.iter().filter(|taint| effects.contains(&taint.effect)).any(|taint| {
        !placement.tolerations.iter().any(|tolerated| {
            let is = |expected: &Option<String>, is: &String| {
                expected.as_ref().is_none_or(|expected| expected == is)
            };
            is(&tolerated.key, &taint.key)
                && is(&tolerated.value, &taint.value)
                && tolerated.effect.is_none_or(|effect| effect == taint.effect)
        })
    })
}

/// The number of a service's tasks that stay on a node, without `except`.
fn count_other_tasks(state: &State, node: NodeId, service: ServiceId, except: &Task) -> usize {
    let is_other_replica = |task: &&std::sync::Arc<Task>| {
        task.service == service && task.id != except.id && task.is_live() && task.is_wanted()
    };
    state.tasks_on(node).filter(is_other_replica).count()
}

/// The number of a service's tasks that `changes` assign to a node, and that stay there.
fn count_assigned(state: &State, changes: &[Change], node: NodeId, service: ServiceId) -> usize {
    let assigned = changes.iter().filter_map(|change| match change {
        Change::Assign { task, node: target, .. } if *target == node => state.task(*task),
        _ => None,
    });
    assigned.filter(|task| task.service == service && task.is_live() && task.is_wanted()).count()
}

/// Checks a newly placed task's rules about colocated tasks, limited to those whose inputs only the leader can
/// have changed since its decision.
pub(super) fn check_colocation(step: &Step<'_>) -> CheckResult {
    let state = step.after;
    for (position, change) in step.proposal.changes.iter().enumerate() {
        let Change::Assign { task, node, .. } = change else { continue };
        let (Some(task), Some(node)) = (state.task(*task), state.node(*node)) else { continue };
        let placement = &task.spec.placement;
        if is_tainted(node, placement, &[Effect::NoExecute]) {
            return fail(format!("{} was assigned to {}, which is tainted", task.name(), node.hostname));
        }
        let max = placement.max_per_node as usize;
        // A task that is assigned later is checked against its own limit, which differs if it has another spec.
        let later_count =
            count_assigned(state, &step.proposal.changes[position + 1..], node.id, task.service);
        let replica_count = count_other_tasks(state, node.id, task.service, task) - later_count;
        if max > 0 && replica_count >= max {
            return fail(format!(
                "{} is replica {} on {}, but the limit per node is {max}",
                task.name(),
                replica_count + 1,
                node.hostname
            ));
        }
        let hard = |rule: &&Affinity| {
            rule.rule == AffinityRule::Apart && rule.weight.is_none() && rule.topology_key.is_none()
        };
        for rule in placement.affinities.iter().filter(hard) {
            let Some(target) = state.service_by_name(&target_name(&task.service_name, rule)) else {
                continue;
            };
            if count_other_tasks(state, node.id, target.id, task) > 0 {
                let name = &rule.service;
                let host = &node.hostname;
                return fail(format!("{} is on {host}, beside {name}", task.name()));
            }
        }
    }
    Ok(())
}

/// The stored name of the service that a rule of `owner` refers to, which is in the owner's namespace.
fn target_name(owner: &str, rule: &Affinity) -> String {
    qualify(namespace_of(owner), &rule.service)
}

/// How much of a resource the node's live tasks have.
fn amount_in_use(state: &State, node: NodeId, kind: &str) -> u64 {
    let live = state.tasks_on(node).filter(|task| task.is_live());
    live.filter_map(|task| task.spec.resources.generic.get(kind)).sum()
}

/// Checks that no node is overcommitted, and that no named resource is assigned twice.
pub(super) fn check_generic_resources(state: &State) -> CheckResult {
    for node in state.nodes() {
        for (kind, inventory) in &node.description.generic {
            let used = amount_in_use(state, node.id, kind);
            let capacity = inventory.len();
            if used > capacity {
                return fail(format!("{} has {capacity} {kind}, of which {used} are claimed", node.hostname));
            }
            let GenericResource::Named(names) = inventory else { continue };
            let mut claimed = BTreeSet::new();
            for task in state.tasks_on(node.id).filter(|task| task.is_live()) {
                for name in task.claims.get(kind).into_iter().flatten() {
                    if !names.contains(name) || !claimed.insert(name) {
                        return fail(format!("{} was given {kind} {name} of {}", task.name(), node.hostname));
                    }
                }
            }
        }
    }
    Ok(())
}

/// Whether these rules, apart from those between services, allow a waiting task on a node.
pub(super) fn allows_placement(state: &State, node: &Node, task: &Task) -> bool {
    let placement = &task.spec.placement;
    let max = placement.max_per_node as usize;
    // An older daemon would leave out options that it does not know, such as a secret, and knows no namespaces.
    let node_level = level::reported_by_node(&node.description);
    node_level >= level::required_by_task(&task.spec)
        && (node_level >= level::QUALIFIED_NAMES || !task.service_name.contains('/'))
        && !is_tainted(node, placement, &[Effect::NoExecute, Effect::NoSchedule])
        && (max == 0 || count_other_tasks(state, node.id, task.service, task) < max)
        && task.spec.resources.generic.iter().all(|(kind, count)| {
            let capacity = node.description.generic.get(kind).map_or(0, GenericResource::len);
            amount_in_use(state, node.id, kind) + count <= capacity
        })
}

/// Whether a task may have to wait because of other services.
pub(super) fn has_affinity_rules(state: &State, task: &Task) -> bool {
    let refers_to_task = |spec: &ServiceSpec| {
        let mut rules = spec.task.placement.affinities.iter();
        rules.any(|rule| target_name(&spec.name, rule) == task.service_name)
    };
    !task.spec.placement.affinities.is_empty()
        || state.services().any(|service| refers_to_task(&service.spec))
}
