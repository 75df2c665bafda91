//! Finalizes tasks that no node will ever report on, and prunes the task history.

use crate::ids::{NetworkId, ServiceId, TaskId};
use crate::model::{Declaration, Desired, NodeStatus, Observed, RestartPolicy, Service, Task};
use crate::reconcile::orchestrator::one_shot;
use crate::reconcile::plan::PlanBuilder;
use crate::state::{Change, ServiceFeature, State};
use std::sync::Arc;
use std::time::Duration;

/// Time after which the tasks of a down node are marked orphaned, and their addresses are released.
pub const ORPHAN_AFTER: Duration = Duration::from_secs(24 * 3600);
/// Maximum number of terminated tasks that are retained so that a restart policy can count attempts.
const RESTART_HISTORY_MAX: u32 = 100;

/// Stops the tasks that keep their slots on nodes that have left. If its request to leave got no response, such a node
/// stays connected, and would never fence them.
pub(crate) fn stop_tasks_of_left_nodes(builder: &mut PlanBuilder) {
    let left = builder.select(State::node_map, |node| node.status == NodeStatus::Left);
    let state = builder.state();
    let tasks = left.iter().flat_map(|node| state.tasks_on(node.id));
    let running = tasks.filter(|task| task.is_live() && task.is_wanted() && state.keeps_slot(task));
    let running: Vec<TaskId> = running.map(|task| task.id).collect();
    for task in running {
        builder.set_desired_state(task, Desired::Shutdown);
    }
}

/// Moves tasks to a terminal state if no node will ever report on them.
pub(crate) fn finalize_abandoned_tasks(builder: &mut PlanBuilder) {
    let mut endings = Vec::new();
    for task in builder.state().new_or_canceled_tasks().filter(|task| !task.is_wanted()) {
        endings.push((task.id, Observed::Shutdown, "canceled before it was scheduled"));
    }
    for node in
        builder.select(State::node_map, |node| matches!(node.status, NodeStatus::Left | NodeStatus::Down))
    {
        let should_finalize = |task: &&Arc<Task>| task.is_live() && !builder.state().keeps_slot(task);
        let tasks: Vec<_> = builder.state().tasks_on(node.id).filter(should_finalize).collect();
        let reason = match node.status {
            NodeStatus::Left => "its node left the cluster",
            _ if tasks.is_empty() => continue,
            _ => match node.status_since.after(ORPHAN_AFTER) {
                due if due <= builder.now => "its node was down for too long",
                due => {
                    builder.wake_at(due);
                    continue;
                }
            },
        };
        endings.extend(tasks.iter().map(|task| (task.id, Observed::Orphaned, reason)));
    }
    for (task, observed, reason) in endings {
        builder.propose(Change::EndTask { task, observed, message: reason.into() });
    }
}

/// Removes the one-shot services and cron jobs that were pruned while they ran, once that run has ended.
pub(crate) fn remove_abandoned_services(builder: &mut PlanBuilder) {
    let jobs = builder.select(State::cron_job_map, |job| Declaration::is_abandoned(job.declaration.as_ref()));
    let state = builder.state();
    let abandoned = state.services_with(ServiceFeature::Abandoned);
    let finished = abandoned.filter(|service| !one_shot::runs_since(state, service, service.meta.updated_at));
    let removals =
        finished.map(|service| Change::RemoveService { service: service.id, version: service.meta.version });

    let jobs = jobs.iter().filter(|job| !one_shot::has_run_since(state, job, job.updated_at));
    let removals = removals.chain(jobs.map(|job| Change::RemoveCronJob { name: job.name.clone() }));
    removals.collect::<Vec<_>>().into_iter().for_each(|removal| builder.propose(removal));
}

/// Removes the secrets and configs that were pruned with such a service, once nothing uses them.
pub(crate) fn remove_abandoned_file_objects(builder: &mut PlanBuilder) {
    let abandoned = builder.select(State::file_object_map, |file_object| {
        Declaration::is_abandoned(file_object.declaration.as_ref())
    });
    let state = builder.state();
    let unused = abandoned.iter().filter(|file_object| {
        state.file_object_user(file_object.id).is_none() && state.backup_policy_using(file_object).is_none()
    });
    let removals = unused.map(|file_object| Change::RemoveFileObject {
        file_object: file_object.id,
        version: file_object.meta.version,
    });
    removals.collect::<Vec<_>>().into_iter().for_each(|removal| builder.propose(removal));
}

/// Removes networks that their stacks no longer declare, once nothing uses them.
pub(crate) fn remove_abandoned_networks(builder: &mut PlanBuilder) {
    let abandoned =
        builder.select(State::network_map, |network| Declaration::is_abandoned(network.declaration.as_ref()));
    let ids = abandoned.iter().map(|network| network.id);
    let unused: Vec<NetworkId> =
        ids.filter(|id| builder.state().describe_network_user(*id).is_none()).collect();
    unused.into_iter().for_each(|network| builder.propose(Change::RemoveNetwork { network }));
}

/// Deletes a service's terminated tasks that are marked for removal or exceed the history limit.
pub(crate) fn prune_task_history(builder: &mut PlanBuilder, id: ServiceId) {
    let mut unwanted = builder.removable_tasks(id);
    let service = builder.state().service(id).cloned();
    let slots = match &service {
        Some(service) => builder.unsettled_slots(service),
        None => builder.slots(id),
    };
    let state = builder.state();
    let limit = state.cluster().map_or(0, |cluster| cluster.settings.task_history_limit);
    // During an update, replaced and failed tasks are kept, because the update counts them.
    let moves = |service: &Arc<Service>| {
        service.update_status.as_ref().is_some_and(|status| status.state.is_in_progress())
    };
    let counted = if service.as_ref().is_some_and(moves) { 2 } else { 0 };
    for tasks in slots.values().filter(|tasks| tasks.iter().any(|task| !task.is_live())) {
        // Keep the last task of a slot that has run out of restart attempts; nothing else records that the slot has
        // given up.
        let given_up = usize::from(!tasks.iter().any(|task| task.is_wanted() && task.is_live()));
        let keep = tasks.last().map_or(0, |task| history_limit(&task.spec.restart, limit)).max(given_up);
        let keep = keep.max(counted);
        let finished_tasks: Vec<_> = tasks.iter().filter(|task| !task.is_live()).collect();
        let surplus = finished_tasks.len().saturating_sub(keep);
        // Keep the last task that ran, because it records where the data is and so where the next task must run.
        let is_pinned = tasks.last().is_some_and(|task| task.spec.is_pinned_to_data());
        let last_started = finished_tasks
            .iter()
            .rfind(|task| is_pinned && task.status.running_at.is_some())
            .map(|task| task.id);
        // Keep an ordered slot's last task that had addresses, because the slot's next task inherits them.
        let is_ordered = service.as_ref().is_some_and(|service| service.ordering().is_some());
        let allocated =
            tasks.iter().rfind(|task| is_ordered && !task.addresses.is_empty()).map(|task| task.id);
        let surplus = finished_tasks[..surplus].iter().map(|task| task.id);
        unwanted.extend(surplus.filter(|task| ![last_started, allocated].contains(&Some(*task))));
    }
    for task in unwanted {
        builder.propose(Change::RemoveTask { task });
    }
}

/// The number of terminated tasks to retain per slot: the cluster's history limit, or more if the restart policy needs
/// them to count attempts.
fn history_limit(policy: &RestartPolicy, limit: u32) -> usize {
    let attempts_retained = match policy.max_attempts {
        Some(max) if !policy.window.is_zero() => max.saturating_add(1).min(RESTART_HISTORY_MAX),
        Some(_) | None => 0,
    };
    limit.max(attempts_retained) as usize
}
