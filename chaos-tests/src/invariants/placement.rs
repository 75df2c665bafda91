//! Checks that tasks are placed where their constraints and the nodes' capacity allow, and wait only if nowhere does.

use super::{CheckResult, ClusterView, ContainerInfo, Step, fail, rules};
use rswarm_control::model::{
    Availability, Constraint, ConstraintKey, ConstraintOp, Effect, Node, NodeStatus, Observed, PortMode,
    Protocol, Resources, Service, Task, UpdateOrder,
};
use rswarm_control::{Change, NodeId, State};
use std::collections::BTreeSet;
use std::sync::Arc;

pub(super) fn check_placement(step: &Step<'_>) -> CheckResult {
    for change in &step.proposal.changes {
        let Change::Assign { task, node, .. } = change else { continue };
        // Within the same entry it may have been marked for removal, never forgotten.
        let (Some(task), Some(node)) = (step.after.task(*task), step.after.node(*node)) else { continue };
        if node.status != NodeStatus::Ready || node.availability != Availability::Active {
            return fail(format!(
                "{} was assigned to {}, which accepts no tasks",
                task.name(),
                node.hostname
            ));
        }
        if task.slot.node().is_some_and(|slot_node| slot_node != node.id) {
            return fail(format!("{} was assigned to {}", task.name(), node.hostname));
        }
        if let Some(unmet) = task.spec.placement.constraints.iter().find(|c| !meets(node, c)) {
            return fail(format!("{} was assigned to {} against {unmet:?}", task.name(), node.hostname));
        }
    }
    Ok(())
}

/// Deliberately reimplemented: a check that calls the code under test finds nothing.
fn meets(node: &Node, constraint: &Constraint) -> bool {
    let arch = |name: &str| match name.to_ascii_lowercase().as_str() {
        "amd64" | "x86-64" | "x86_64" => "x86_64".to_owned(),
        "arm64" | "aarch64" => "aarch64".to_owned(),
        other => other.to_owned(),
    };
    let matches_value = |value: &String| {
        let (actual, expected) = match &constraint.key {
            ConstraintKey::NodeId => (node.id.to_string(), value.clone()),
            ConstraintKey::Hostname => (node.hostname.clone(), value.clone()),
            ConstraintKey::Role => (node.role.to_string(), value.clone()),
            ConstraintKey::Label(key) => (node.labels.get(key).cloned().unwrap_or_default(), value.clone()),
            ConstraintKey::EngineLabel(key) => {
                (node.description.labels.get(key).cloned().unwrap_or_default(), value.clone())
            }
            ConstraintKey::PlatformOs => (node.description.os.clone(), value.clone()),
            ConstraintKey::PlatformArch => (arch(&node.description.arch), arch(value)),
        };
        actual.eq_ignore_ascii_case(&expected)
    };
    constraint.values.iter().any(matches_value) == (constraint.op == ConstraintOp::Equal)
}

/// Whether a global service is to have a task on a node.
pub(super) fn is_eligible(node: &Node, service: &Service) -> bool {
    node.status == NodeStatus::Ready
        && node.availability == Availability::Active
        && !rules::is_tainted(node, &service.spec.task.placement, &[Effect::NoExecute, Effect::NoSchedule])
        && service.spec.task.placement.constraints.iter().all(|constraint| meets(node, constraint))
}

fn reserved(state: &State, node: NodeId) -> Resources {
    state.tasks_on(node).filter(|task| task.is_live()).fold(Resources::default(), |sum, task| {
        let reservations = task.spec.resources.reservations;
        Resources {
            nano_cpus: sum.nano_cpus + reservations.nano_cpus,
            memory_bytes: sum.memory_bytes + reservations.memory_bytes,
        }
    })
}

pub(super) fn check_capacity(state: &State) -> CheckResult {
    for node in state.nodes() {
        let used = reserved(state, node.id);
        let capacity = node.description.capacity;
        if used.nano_cpus > capacity.nano_cpus || used.memory_bytes > capacity.memory_bytes {
            return fail(format!("{} has {capacity:?}, of which {used:?} are reserved", node.hostname));
        }
    }
    Ok(())
}

pub(super) fn check_pending_tasks(view: &ClusterView<'_>) -> CheckResult {
    let state = view.state;
    let host_ports = |task: &Task| -> BTreeSet<(u16, Protocol)> {
        let service = state.service(task.service);
        let ports = service.into_iter().flat_map(|service| &service.endpoint.ports);
        ports.filter(|port| port.mode == PortMode::Host).map(|port| (port.published, port.protocol)).collect()
    };
    let is_pending = |task: &&Arc<Task>| task.observed == Observed::Pending && task.is_wanted();
    for task in state.tasks().filter(|task| is_pending(task) && !rules::has_affinity_rules(state, task)) {
        let requested = task.spec.resources.reservations;
        let ports = host_ports(task);
        let fits = |node: &&Arc<Node>| {
            let used = reserved(state, node.id);
            let capacity = node.description.capacity;
            node.status == NodeStatus::Ready
                && node.availability == Availability::Active
                && task.slot.node().is_none_or(|slot_node| slot_node == node.id)
                && rules::allows_placement(state, node, task)
                && task.spec.placement.constraints.iter().all(|constraint| meets(node, constraint))
                && used.nano_cpus + requested.nano_cpus <= capacity.nano_cpus
                && used.memory_bytes + requested.memory_bytes <= capacity.memory_bytes
                && state.tasks_on(node.id).filter(|t| t.is_live()).all(|t| host_ports(t).is_disjoint(&ports))
        };
        if let Some(node) = state.nodes().find(fits) {
            return fail(format!(
                "{} waits ({}), though {} could take it",
                task.name(),
                task.note,
                node.hostname
            ));
        }
    }
    Ok(())
}

/// Whether a task keeps serving because its service starts new tasks first, and the one for this drain has exited.
fn outlives_its_replacement(state: &State, container: &ContainerInfo) -> bool {
    let (Some(service), Some(node)) = (state.service(container.service), state.node(container.node)) else {
        return false;
    };
    let slot = state.tasks_of(service.id).filter(|task| task.slot == container.slot);
    let has_exited =
        |task: &Arc<Task>| !task.is_live() && task.is_wanted() && task.meta.version >= node.meta.version;
    service.active_update_config().order == UpdateOrder::StartFirst
        && slot.max_by_key(|task| task.meta.number).is_some_and(has_exited)
}

pub(super) fn check_drained_nodes(view: &ClusterView<'_>) -> CheckResult {
    // A task that cannot be scheduled elsewhere blocks the other tasks of its service.
    let is_blocked = |service| {
        view.state.tasks_of(service).any(|task| task.is_live() && task.is_wanted() && !task.note.is_empty())
    };
    let runs = |container: &&ContainerInfo| {
        container.running
            && !is_blocked(container.service)
            && !outlives_its_replacement(view.state, container)
            && !view.failing_services.contains(&container.service)
    };
    for container in view.containers.iter().filter(runs) {
        let node = view.state.node(container.node);
        if node.is_some_and(|n| n.availability == Availability::Drain && n.status == NodeStatus::Ready) {
            return fail(format!("{} runs on node {}, which is drained", container.task, container.node));
        }
    }
    Ok(())
}
