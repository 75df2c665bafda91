//! The tasks actually running on this node. Without a leader, container exits are not recorded in the replicated state.

use crate::member::Member;
use rswarm_containers::executor::NAME_LABEL;
use rswarm_containers::executor::State as ContainerState;
use rswarm_control::model::Desired;
use rswarm_control::model::Observed;
use rswarm_control::rules::access::Caller;
use rswarm_control::state::{Change, Proposal, Report, State};
use rswarm_proto::convert;
use rswarm_proto::v1 as pb;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A copy of the state, updated with this node's task reports that no leader has recorded yet.
pub(super) fn with_local_reports(state: Arc<State>, member: &Member) -> Arc<State> {
    let is_change = |report: &Report| state.task(report.task).is_some_and(|task| report.is_change(task));
    let changes: Vec<Change> = task_reports(member).filter(is_change).map(Change::Report).collect();
    if changes.is_empty() {
        return state;
    }
    let mut updated = State::clone(&state);
    match updated.apply(state.applied_index(), &Proposal { changes, proposed_at: state.cluster_time() }) {
        Ok(_) => Arc::new(updated),
        Err(_) => state,
    }
}

/// This node's running containers, and its assigned tasks that are not running. Assigned tasks are unknown on a
/// worker that has not heard from a leader since its daemon started.
pub(super) fn summarize_local_tasks(member: &Member, caller: &Caller) -> pb::LocalTasks {
    let containers = member.host_services().executor.list().into_iter();
    let containers = containers.filter(|container| container.id.parse::<rswarm_control::TaskId>().is_ok());
    let containers = containers
        .filter(|container| caller.sees(container.labels.get(NAME_LABEL).map_or("", String::as_str)));
    let running: BTreeSet<String> = containers
        .filter(|container| matches!(container.state, ContainerState::Running(_)))
        .map(|container| container.id)
        .collect();
    let wanted_tasks: Vec<_> = match member.manager() {
        Some(manager) => {
            let state = manager.cluster().state();
            let tasks =
                state.tasks_on(member.node).filter(|task| task.is_live() && task.desired == Desired::Running);
            tasks.map(|task| (task.id, task.name())).collect()
        }
        None => {
            let assignment = member.agent().assignment();
            let tasks = assignment
                .tasks
                .values()
                .filter(|task| !task.is_terminal && task.desired_state == Desired::Running);
            tasks.map(|task| (task.id, task.name())).collect()
        }
    };
    let is_complete = |report: &Report| report.observed == Observed::Completed;
    let completed: BTreeSet<_> = task_reports(member).filter(is_complete).map(|report| report.task).collect();
    let is_job_done = |id| completed.contains(id) && is_job(member, *id);
    let stopped =
        wanted_tasks.iter().filter(|(id, _)| !running.contains(&id.to_string()) && !is_job_done(id));
    let mut stopped: Vec<String> =
        stopped.map(|(_, name)| name.clone()).filter(|name| caller.sees(name)).collect();
    stopped.sort();
    pb::LocalTasks { running: u32::try_from(running.len()).unwrap_or(u32::MAX), stopped }
}

/// The `status` message about tasks that cannot be restarted; `None` if all are running.
pub(super) fn stopped_tasks_problem(tasks: &pb::LocalTasks) -> Option<String> {
    const NAMES_MAX: usize = 5;
    let mut names = tasks.stopped.iter().take(NAMES_MAX).cloned().collect::<Vec<_>>().join(", ");
    if tasks.stopped.len() > NAMES_MAX {
        names += ", …";
    }
    match tasks.stopped.len() {
        0 => None,
        1 => Some(format!("1 task of this node is not running and cannot restart without a leader: {names}")),
        count => Some(format!(
            "{count} tasks of this node are not running and cannot restart without a leader: {names}"
        )),
    }
}

fn task_reports(member: &Member) -> impl Iterator<Item = Report> {
    member
        .agent()
        .latest_reports()
        .into_iter()
        .filter_map(|report| convert::decode_report(member.node, report).ok())
}

/// Whether the task is meant to exit: its restart policy does not restart it after a success.
fn is_job(member: &Member, task: rswarm_control::TaskId) -> bool {
    let spec_from_state =
        member.manager().and_then(|manager| Some(manager.cluster().state().task(task)?.spec.clone()));
    let spec = spec_from_state.or_else(|| Some(member.agent().assignment().tasks.get(&task)?.spec.clone()));
    spec.is_some_and(|spec| spec.restart.condition != rswarm_control::model::RestartCondition::Any)
}
