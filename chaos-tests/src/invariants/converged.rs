//! Checks that a converged cluster runs what its services declare, and nothing else.

use super::dependencies::check_blocked_service;
use super::jobs::check_job_converged;
use super::placement::is_eligible;
use super::{CheckResult, ClusterView, fail, is_lost};
use rswarm_control::model::{Desired, Mode, NodeStatus, Observed, RestartCondition, Service, Slot, Task};
use rswarm_control::{State, TaskId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(super) fn check_state_matches_containers(view: &ClusterView<'_>) -> CheckResult {
    let is_on_ready_node = |task: &&Arc<Task>| {
        task.node.and_then(|node| view.state.node(node)).is_some_and(|node| node.status == NodeStatus::Ready)
    };
    let recorded: BTreeSet<TaskId> = view
        .state
        .tasks()
        .filter(|task| matches!(task.observed, Observed::Running | Observed::Starting))
        .filter(is_on_ready_node)
        .map(|task| task.id)
        .collect();
    let actual_containers: BTreeSet<TaskId> = view
        .containers
        .iter()
        .filter(|container| container.running)
        .map(|container| container.task)
        .collect();
    let is_stable = |task: &TaskId| {
        let service = view.state.task(*task).map(|task| task.service);
        service.is_none_or(|service| !view.failing_services.contains(&service))
    };
    match recorded.symmetric_difference(&actual_containers).find(|task| is_stable(task)) {
        None => Ok(()),
        Some(task) if actual_containers.contains(task) => {
            fail(format!("{task} is running but is not recorded as running"))
        }
        Some(task) => fail(format!("{task} is recorded as running but is not running")),
    }
}

pub(super) fn check_no_orphans(view: &ClusterView<'_>) -> CheckResult {
    match view.containers.iter().find(|container| view.state.task(container.task).is_none()) {
        None => Ok(()),
        Some(container) => {
            fail(format!("node {} holds a container of the unknown task {}", container.node, container.task))
        }
    }
}

pub(super) fn check_converged(view: &ClusterView<'_>) -> CheckResult {
    let state = view.state;
    for service in state.services().filter(|service| !view.failing_services.contains(&service.id)) {
        let name = &service.spec.name;
        if service.held {
            check_blocked_service(state, service)?;
            continue;
        }
        let mut slots: BTreeMap<_, Vec<&Arc<Task>>> = BTreeMap::new();
        for task in state.tasks_of(service.id).filter(|task| task.desired != Desired::Remove) {
            slots.entry(task.slot).or_default().push(task);
        }
        match service.effective_mode() {
            Mode::Replicated { replicas }
                if slots.len() < replicas as usize && awaits_predecessor(state, service, &slots) => {}
            Mode::Replicated { replicas } if slots.len() != replicas as usize => {
                return fail(format!("{name} has {} slots, not {replicas}", slots.len()));
            }
            Mode::Replicated { .. } => {}
            Mode::ReplicatedJob { .. } | Mode::GlobalJob { .. } => {
                check_job_converged(state, service, &slots)?;
                continue;
            }
            Mode::Global => {
                if let Some(node) =
                    state.nodes().find(|n| is_eligible(n, service) && !slots.contains_key(&Slot::Node(n.id)))
                {
                    return fail(format!("{name} has no slot on {}", node.hostname));
                }
                // A task may keep running on a node where it could not start, but is not required to.
                slots.retain(|slot, _| {
                    slot.node().and_then(|n| state.node(n)).is_some_and(|n| is_eligible(n, service))
                });
            }
        }
        for (slot, mut tasks) in slots {
            tasks.sort_by_key(|task| task.meta.number);
            let is_active = |task: &Task| !is_lost(state, task) && task.is_live() && task.is_wanted();
            let runs = tasks.iter().any(|task| is_active(task) && task.observed == Observed::Running);
            let has_pending =
                tasks.iter().any(|task| is_active(task) && task.node.is_none() && !task.note.is_empty());
            let policy = &service.spec.task.restart;
            let restarts_exhausted = tasks.iter().all(|task| !task.is_live())
                && (policy.condition != RestartCondition::Any || policy.max_attempts.is_some());
            if !(runs || has_pending || restarts_exhausted) {
                let last = tasks.last().map(|task| (task.observed, task.desired, task.start_at));
                return fail(format!("{name}.{slot} is not running and reports no reason: {last:?}"));
            }
        }
    }
    for task in state.tasks().filter(|task| state.service(task.service).is_none()) {
        if !is_lost(state, task) {
            return fail(format!("{} outlives its removed service: {}", task.name(), task.observed));
        }
    }
    Ok(())
}

/// Whether the first missing slot of an ordered service has to wait, because the slot before it does not serve. That
/// slot must still report why.
fn awaits_predecessor(state: &State, service: &Service, slots: &BTreeMap<Slot, Vec<&Arc<Task>>>) -> bool {
    let Some(ordering) = service.ordering().filter(|ordering| !ordering.parallel) else { return false };
    let predecessor = (ordering.first_slot..).map_while(|number| slots.get(&Slot::Replica(number))).last();
    let serves = |task: &Task| task.is_wanted() && task.is_serving() && !is_lost(state, task);
    predecessor.is_some_and(|tasks| !tasks.iter().any(|task| serves(task)))
}

/// Whether a terminated task is the oldest of its slot, and yet the last to record where the slot's data is, or which
/// addresses an ordered slot has.
fn is_kept_for_successor(state: &State, task: &Task) -> bool {
    let is_sibling = |other: &&Arc<Task>| other.slot == task.slot && other.id != task.id && !other.is_live();
    let others: Vec<_> = state.tasks_of(task.service).filter(is_sibling).collect();
    let is_only = |has: fn(&Task) -> bool| has(task) && !others.iter().any(|other| has(other));
    let is_ordered = state.service(task.service).is_some_and(|service| service.ordering().is_some());
    let records_data = task.spec.is_pinned_to_data() && is_only(|task| task.status.running_at.is_some());
    let records_addresses = is_ordered && is_only(|task| !task.addresses.is_empty());
    others.iter().all(|other| other.meta.number > task.meta.number) && (records_data || records_addresses)
}

pub(super) fn check_history_limit(view: &ClusterView<'_>) -> CheckResult {
    let limit = view.state.cluster().map_or(0, |cluster| cluster.settings.task_history_limit);
    let mut finished_counts: BTreeMap<_, u32> = BTreeMap::new();
    for task in view.state.tasks().filter(|task| !task.is_live() && !is_kept_for_successor(view.state, task))
    {
        let policy = &task.spec.restart;
        let restart_history =
            policy.max_attempts.filter(|_| !policy.window.is_zero()).map_or(0, |max| max + 1);
        let count = finished_counts.entry((task.service, task.slot)).or_default();
        *count += 1;
        if *count > limit.max(restart_history).max(1) {
            return fail(format!("{} terminated tasks of {} are retained", count, task.name()));
        }
    }
    Ok(())
}
