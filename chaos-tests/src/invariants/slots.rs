//! Checks that tasks only move forward, and that a slot holds one task at a time.

use super::{CheckResult, ClusterView, ContainerInfo, Step, fail, is_lost};
use rswarm_control::model::{Availability, Desired, NodeStatus, OnNodeLoss, Task, UpdateOrder};
use rswarm_control::{Change, State, TaskId};
use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) fn check_states_move_forward(step: &Step<'_>) -> CheckResult {
    for after in step.after.tasks() {
        let Some(before) = step.before.task(after.id) else { continue };
        if after.observed < before.observed {
            return fail(format!("{} went from {} to {}", after.name(), before.observed, after.observed));
        }
        if before.observed.is_terminal() && after.observed != before.observed {
            return fail(format!(
                "{} left the terminal state {} for {}",
                after.name(),
                before.observed,
                after.observed
            ));
        }
        if after.desired < before.desired {
            return fail(format!(
                "the desired state of {} went from {} back to {}",
                after.name(),
                before.desired,
                after.desired
            ));
        }
        if before.node.is_some() && after.node != before.node {
            return fail(format!("{} changed its node", after.name()));
        }
    }
    Ok(())
}

pub(super) fn check_one_desired_task(view: &ClusterView<'_>) -> CheckResult {
    let mut holders = BTreeMap::new();
    for task in view.state.tasks() {
        let running = task.is_live() && task.desired == Desired::Running;
        if !running || is_lost(view.state, task) || view.exempt_tasks.contains(&task.id) {
            continue;
        }
        if let Some(other) = holders.insert((task.service, task.slot), task.id)
            && !may_overlap(view.state, other, task.id)
        {
            return fail(format!("{} has two desired tasks: {other} and {}", task.name(), task.id));
        }
    }
    Ok(())
}

/// Whether two tasks may share a slot: one replaces the other, and their service uses a canary, or uses or has used
/// start-first order. The reason for the replacement (a spec change or a drained node) may have changed since.
fn may_overlap(state: &State, one: TaskId, other: TaskId) -> bool {
    let (Some(one), Some(_)) = (state.task(one), state.task(other)) else { return true };
    let Some(service) = state.service(one.service) else { return true };
    let specs = service.previous.iter().map(|revision| &revision.spec).chain([&service.spec]);
    let mut update_configs = specs.flat_map(|spec| [&spec.update, &spec.rollback]);
    service.spec.strategy.is_some_and(|strategy| strategy.canary.is_some())
        || update_configs.any(|config| config.order == UpdateOrder::StartFirst)
}

pub(super) fn check_one_running_container(view: &ClusterView<'_>) -> CheckResult {
    let mut holders = BTreeMap::new();
    for container in view.containers {
        if !container.running || view.exempt_tasks.contains(&container.task) {
            continue;
        }
        if let Some(other) = holders.insert((container.service, container.slot), container.task)
            && !may_overlap(view.state, other, container.task)
        {
            return fail(format!(
                "slot {} of {} runs twice: {other} and {}",
                container.slot, container.service, container.task
            ));
        }
    }
    Ok(())
}

pub(super) fn check_fencing(view: &ClusterView<'_>) -> CheckResult {
    let mut holders = BTreeMap::new();
    let member = |container: &&ContainerInfo| view.state.node(container.node).is_some();
    for container in
        view.containers.iter().filter(|container| container.running && container.fenced).filter(member)
    {
        if let Some(other) = holders.insert((container.service, container.slot), container.task) {
            let slot = container.slot;
            let service = container.service;
            let task = container.task;
            return fail(format!("fenced slot {slot} of {service} runs twice: {other} and {task}"));
        }
    }
    Ok(())
}

pub(super) fn check_slots_reserved(step: &Step<'_>) -> CheckResult {
    for change in &step.proposal.changes {
        let Change::CreateTask(new) = change else { continue };
        let (Some(before), Some(after)) = (step.before.service(new.service), step.after.service(new.service))
        else {
            continue;
        };
        let reserves_slots = [before, after]
            .iter()
            .all(|service| service.spec.task.on_node_loss.is_some_and(|loss| loss != OnNodeLoss::Replace));
        let kept = |state: &State, task: &Task| {
            let node = task.node.and_then(|node| state.node(node));
            task.is_live()
                && task.desired == Desired::Running
                && task.spec_version == new.spec_version
                && node.is_some_and(|node| {
                    node.status == NodeStatus::Down && node.availability != Availability::Drain
                })
        };
        let kept = |task: &&Arc<Task>| {
            task.slot == new.slot
                && kept(step.before, task)
                && step.after.task(task.id).is_some_and(|task| kept(step.after, task))
        };
        if let Some(task) = step.before.tasks_of(new.service).find(kept).filter(|_| reserves_slots) {
            return fail(format!("{} is replaced, though {} still reserves the slot", task.name(), task.id));
        }
    }
    Ok(())
}
