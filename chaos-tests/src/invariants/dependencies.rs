//! Checks that a service waits for its dependencies once, and no longer than it must.

use super::{CheckResult, Step, fail, is_lost};
use rswarm_control::State;
use rswarm_control::model::{Condition, Service, Slot, Task};
use std::collections::BTreeSet;

pub(super) fn check_dependency_wait(step: &Step<'_>) -> CheckResult {
    for service in step.after.services().filter(|service| service.held) {
        let name = &service.spec.name;
        if step.before.service(service.id).is_some_and(|before| !before.held) {
            return fail(format!("{name} waits again"));
        }
        if let Some(task) = step.after.tasks_of(service.id).next() {
            return fail(format!("{name} waits for others, and has {}", task.name()));
        }
    }
    Ok(())
}

/// Checks that a service waits only while one of its dependencies is not fully running.
pub(super) fn check_blocked_service(state: &State, service: &Service) -> CheckResult {
    let runs = |name: &str| {
        let other =
            state.service_by_name(name).filter(|other| !is_deployment_incomplete(state, service, other))?;
        let tasks = state.tasks_of(other.id).filter(|task| task.is_serving() && task.is_wanted());
        let slots: BTreeSet<Slot> =
            tasks.filter(|task| !is_lost(state, task)).map(|task| task.slot).collect();
        Some(slots.len() >= other.effective_mode().replicas()? as usize)
    };
    let mut dependencies = service.spec.depends_on.iter();
    if dependencies.all(|(name, condition)| *condition != Condition::Completed && runs(name) == Some(true)) {
        return fail(format!("{} is blocked although all its dependencies are running", service.spec.name));
    }
    Ok(())
}

/// Whether a dependency in the same stack does not run the spec that the deployment declared: its update has not
/// finished, or it was rolled back after the waiting service was deployed.
fn is_deployment_incomplete(state: &State, waiting: &Service, dependency: &Service) -> bool {
    let declarations = waiting.declaration.as_ref().zip(dependency.declaration.as_ref());
    let is_in_one_stack = declarations.is_some_and(|(one, other)| one.owner == other.owner);
    let is_rolled_back = dependency.rollout.index > waiting.rollout.index
        && dependency.update_status.as_ref().is_some_and(|status| status.state.is_rollback());
    let is_outdated = |task: &Task| task.is_live() && task.is_wanted() && task.spec != dependency.spec.task;
    let has_outdated_task = state.tasks_of(dependency.id).any(|task| is_outdated(task));
    is_in_one_stack && (is_rolled_back || has_outdated_task || dependency.pending.is_some())
}
