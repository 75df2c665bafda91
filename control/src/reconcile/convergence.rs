//! The progress of a service toward its spec, for clients that wait for it to converge.

use crate::ids::{NodeId, ServiceId, TaskId};
use crate::model::{
    Availability, Desired, Mode, Node, NodeStatus, Observed, RevisionOutcome, Service, Slot, Task,
    UpdateStatus, matching,
};
use crate::reconcile::orchestrator::{
    self, format_seconds, is_current_or_unreplaceable, is_done, open_slots, runs_spec_of, will_not_restart,
};

use crate::state::State;
use crate::time::Timestamp;
use std::collections::BTreeSet;
use std::sync::Arc;

pub use crate::reconcile::orchestrator::failed_attempt_count;

/// What users are told about a service that [lacks available nodes](lacks_available_nodes).
pub(crate) const NO_AVAILABLE_NODES: &str =
    "no task runs, because the nodes that it can run on are drained, paused or down";

/// The progress of a service.
#[derive(Clone, Debug, PartialEq)]
pub struct ServiceProgress {
    /// The desired number of tasks, or of completions for a job.
    pub replicas: u32,
    /// Whether the service is a job.
    pub is_job: bool,
    /// Number of completed slots, for a job or another service that [can complete](Service::may_complete).
    pub completed: u32,
    /// Number of slots with a running, healthy and ready task on a reachable node.
    pub running: u32,
    /// Number of `running` slots whose task has the current spec.
    pub up_to_date: u32,
    /// Number of tasks that still have to stop.
    pub stopping: u32,
    /// The overall convergence status.
    pub status: ConvergenceStatus,
    /// When the newest running task started.
    pub last_started_at: Option<Timestamp>,
    /// The task that blocks convergence, if there is one.
    pub stuck_task: Option<StuckTask>,
    /// Why the service is blocked on a dependency or a volume move: `waits for db to be healthy`.
    pub blocked_reason: Option<String>,
}

/// The summary of a service's progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConvergenceStatus {
    /// The service matches its spec.
    Settled,
    /// The service may still converge without intervention.
    Converging,
    /// Tasks are waiting, and it is unknown whether they can be placed.
    Pending,
    /// A failure has stopped the update; it stays stopped until somebody changes the spec.
    Paused,
    /// Some slots have exhausted their restart policy, or a job has passed its deadline.
    GivenUp,
}

/// A task that keeps a service from converging, with the reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StuckTask {
    /// The task.
    pub task: TaskId,
    /// The task's name: `web.1`.
    pub name: String,
    /// The task's node.
    pub node: Option<NodeId>,
    /// The reason, as the task's status gives it.
    pub message: String,
}

impl ServiceProgress {
    /// Whether the service matches its spec.
    pub fn is_settled(&self) -> bool {
        self.status == ConvergenceStatus::Settled
    }
}

/// The number of tasks that a service should have now. For a global service, this counts the nodes that are eligible or
/// already have a task, excluding lost nodes. For a job, it is the number of remaining runs, capped at the job's
/// maximum concurrency.
pub fn desired_task_count(state: &State, service: &Service) -> u32 {
    orchestrator::desired_task_count(state, service)
}

/// The number of tasks that should be running in the cluster, excluding one-shot tasks that have completed and the
/// runs of cron jobs. It includes canary and standby tasks.
pub fn cluster_desired_count(state: &State) -> u32 {
    let is_one_shot = |service: &&Arc<Service>| service.may_complete();
    let completed =
        state.services().filter(is_one_shot).filter_map(|it| Some(service_progress(state, it.id)?.completed));
    let services = state.services().filter(|service| service.run_of.is_none());
    let counts = services.map(|service| {
        desired_task_count(state, service) + orchestrator::canary::additional_task_count(state, service)
    });
    counts.sum::<u32>().saturating_sub(completed.sum())
}

/// A service's total desired number of tasks, or of completions for a job.
pub fn total_task_count(state: &State, service: &Service) -> u32 {
    if service.spec.mode.is_job() {
        service.spec.mode.replicas().unwrap_or_else(|| orchestrator::eligible_node_count(state, service))
    } else {
        desired_task_count(state, service)
    }
}

/// The number of a job's slots that have completed.
pub fn completed_slot_count(state: &State, service: &Service) -> u32 {
    if service.spec.mode.is_job() { orchestrator::completed_slot_count(state, service) } else { 0 }
}

/// A service's task counts, for listings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TaskCounts {
    /// Running tasks, excluding those that are not ready or are on lost nodes.
    pub running: u32,
    /// The running tasks that are not ready.
    pub unready: u32,
    /// The tasks that the service should have now.
    pub desired: u32,
    /// For a job, the slots that have completed.
    pub completed: u32,
    /// The desired number of tasks, or of completions for a job.
    pub total: u32,
}

/// Counts the tasks of a service.
pub fn task_counts(state: &State, service: &Service) -> TaskCounts {
    let runs = |task: &&Arc<Task>| {
        task.observed == Observed::Running
            && task.is_wanted()
            && state.node_of_task(task).is_some_and(|node| !node.status.is_lost())
    };
    let started = || state.tasks_of(service.id).filter(runs);
    TaskCounts {
        running: started().filter(|task| task.is_serving()).count() as u32,
        unready: started().filter(|task| !task.is_serving()).count() as u32,
        desired: desired_task_count(state, service),
        completed: completed_slot_count(state, service),
        total: total_task_count(state, service),
    }
}

/// Whether a task is up to date: it runs the service's current spec, or an earlier spec whose differences need no new
/// task. After a rollback, this includes tasks that the update never reached. `node` is the task's node.
pub fn is_current(service: &Service, task: &Task, node: Option<&Node>) -> bool {
    runs_spec_of(service, task, node)
}

/// The progress of a service; `None` if it does not exist.
pub fn service_progress(state: &State, service: ServiceId) -> Option<ServiceProgress> {
    let service = state.service(service)?;
    let mut progress = ServiceProgress {
        replicas: total_task_count(state, service),
        is_job: service.spec.mode.is_job(),
        completed: completed_slot_count(state, service),
        running: 0,
        up_to_date: 0,
        stopping: 0,
        status: ConvergenceStatus::Converging,
        last_started_at: None,
        stuck_task: None,
        blocked_reason: None,
    };
    if service.is_stopped() {
        progress.replicas = 0;
        progress.is_job = false;
    }
    if service.held && progress.replicas > 0 {
        progress.blocked_reason = blocked_reason(state, service);
        return Some(progress);
    }
    if service.skips_run || service.is_stopped() {
        progress.completed = progress.replicas;
        progress.stopping = u32::try_from(
            state.tasks_of(service.id).filter(|task| task.is_live() && !state.is_lost(task)).count(),
        )
        .unwrap_or(u32::MAX);
        if progress.stopping == 0 {
            progress.status = ConvergenceStatus::Settled;
        }
        return Some(progress);
    }
    let mut waiting = None;
    // Count slots rather than tasks, because a task and its replacement may run at the same time.
    let mut running = BTreeSet::new();
    let mut current = BTreeSet::new();
    for task in state.tasks_of(service.id) {
        let lost = state.is_lost(task);
        if task.is_live() && !task.is_wanted() {
            // Do not count tasks on lost nodes, because they will not stop while the client waits.
            progress.stopping += u32::from(!lost && task.node.is_some());
        }
        let is_node_ready = state.node_of_task(task).is_some_and(|node| node.status == NodeStatus::Ready);
        if task.is_wanted() && is_node_ready && task.is_serving() {
            running.insert(task.slot);
            if is_current_or_unreplaceable(state, service, task) {
                current.insert(task.slot);
            }
            progress.last_started_at = progress.last_started_at.max(task.serving_since());
        }
        if task.is_live() && task.is_wanted() && !task.note.is_empty() {
            waiting = waiting.or(Some(task));
        }
    }
    let count = |slots: BTreeSet<Slot>| u32::try_from(slots.len()).unwrap_or(u32::MAX);
    progress.running = count(running);
    progress.up_to_date = count(current);
    let slots = open_slots(state, service.id);
    let moved = slots.values().find_map(|tasks| orchestrator::moving_volume(state, service, tasks.first()?));
    let finished_tasks = slots
        .values()
        .filter(|tasks| will_not_restart(service, tasks) || orchestrator::has_finished(state, service, tasks))
        .filter_map(|tasks| tasks.last());
    let (succeeded, failed): (Vec<_>, Vec<_>) = finished_tasks.partition(|task| {
        task.observed == Observed::Completed && !orchestrator::has_exited_early(state, service, task)
    });
    let succeeded =
        succeeded.iter().filter(|task| orchestrator::can_slot_get_task(state, service, task.slot)).count();
    progress.completed += u32::try_from(succeeded).unwrap_or(0);
    let given_up = failed.first().copied();
    let paused = effective_pause(state, service);
    let updating = service.update_status.as_ref().is_some_and(|status| status.state.is_in_progress());
    let reached = if progress.is_job {
        progress.completed >= progress.replicas
    } else {
        progress.up_to_date + progress.completed == progress.replicas
            && progress.running == progress.up_to_date
    };
    let expired = service.expired_at.is_some() && !reached;
    // A job continues with its other slots after one slot has exhausted its restart policy.
    let given_up = given_up.filter(|_| {
        let is_finished = |tasks: &Vec<Arc<Task>>| is_done(tasks) || will_not_restart(service, tasks);
        !progress.is_job || slots.len() >= progress.replicas as usize && slots.values().all(is_finished)
    });
    progress.status = match () {
        () if expired => ConvergenceStatus::GivenUp,
        () if paused.is_some() && !reached => ConvergenceStatus::Paused,
        () if reached && progress.stopping == 0 && !updating && service.rebalance.is_none() => {
            ConvergenceStatus::Settled
        }
        () if waiting.is_some() => ConvergenceStatus::Pending,
        () if given_up.is_some() => ConvergenceStatus::GivenUp,
        () => ConvergenceStatus::Converging,
    };
    let culprit = paused.and_then(|status| status.failed_task).and_then(|id| state.task(id));
    let unhealthy = || state.tasks_of(service.id).find(|task| task.is_kept_unhealthy());
    let failing = || unhealthy().or_else(|| last_failure(state, service));
    // For a cron run, report the deadline only if it had passed, because cron jobs also stop their runs for other
    // reasons.
    if expired
        && !orchestrator::has_exhausted_attempts(service)
        && (service.run_of.is_none()
            || service.job_deadline_at().is_some_and(|due| Some(due) <= service.expired_at))
    {
        let last = state.tasks_of(service.id).filter(|task| task.observed != Observed::Completed);
        progress.stuck_task = last.max_by_key(|task| task.meta.number).map(|task| StuckTask {
            message: format!(
                "the job was stopped at its deadline, {} s after it started",
                service.spec.mode.deadline().as_secs()
            ),
            ..describe_stuck_task(task)
        });
    } else if progress.status != ConvergenceStatus::Settled {
        let task = culprit.or(waiting).or(given_up).or_else(failing);
        progress.stuck_task = task.map(|task| describe_stuck_task(task));
        progress.blocked_reason = moved.map(|volume| format!("waits for {} to move", volume.describe()));
    }
    Some(progress)
}

/// The service's paused update, unless it has been stopped and started since, and all its tasks are trying the current
/// version again. Their outcome then decides, and not what had happened before the stop.
fn effective_pause<'a>(state: &State, service: &'a Service) -> Option<&'a UpdateStatus> {
    let status = service.update_status.as_ref().filter(|status| status.state.is_paused())?;
    let was_started_again = status.since < service.version_since;
    let is_trying = |task: &Arc<Task>| {
        let has_failed = matches!(task.observed, Observed::Failed | Observed::Rejected);
        !has_failed && !task.is_kept_unhealthy() && orchestrator::is_current(state, service, task)
    };
    let mut new_tasks =
        state.tasks_of(service.id).filter(|task| task.meta.created_at >= service.version_since);
    let is_retried = was_started_again && new_tasks.all(is_trying);
    (!is_retried).then_some(status)
}

/// Why a new service has no tasks yet, or its pending spec has not taken effect: `waits for db to be healthy`.
pub fn blocked_reason(state: &State, service: &Service) -> Option<String> {
    let awaited = orchestrator::describe_unmet_dependencies(state, service);
    (!awaited.is_empty()).then(|| format!("waits for {}", awaited.join(", and for ")))
}

/// A warning if tasks of a global service cannot be updated because their nodes are paused.
pub(crate) fn paused_nodes_warning(state: &State, id: ServiceId) -> Option<String> {
    let service = state.service(id)?;
    let hostnames: BTreeSet<&str> = state
        .tasks_of(id)
        .filter(|task| task.is_live() && task.is_wanted())
        .filter_map(|task| Some((task, state.node(task.slot.node()?)?)))
        .filter(|(task, node)| {
            node.availability == Availability::Pause && !orchestrator::is_current(state, service, task)
        })
        .map(|(_, node)| node.hostname.as_str())
        .collect();
    (!hostnames.is_empty()).then(|| {
        let name = &service.spec.name;
        let nodes = Vec::from_iter(hostnames).join(", ");
        format!(
            "{name} is not updated on paused nodes ({nodes}) until you run `rswarm node uncordon` for them"
        )
    })
}

/// Whether a global service runs nowhere because of maintenance. One that matches no node at all is not expected to run.
pub(crate) fn lacks_available_nodes(state: &State, service: &Service) -> bool {
    let placement = &service.spec.task.placement;
    let is_displaced_from = |node: &Arc<Node>| {
        node.availability != Availability::Active
            && matching::may_stay_on_node(placement, node)
            && matching::supports_node_platform(placement, node)
    };
    service.spec.mode == Mode::Global
        && !service.is_stopped()
        && state.nodes().any(is_displaced_from)
        && desired_task_count(state, service) == 0
}

/// Whether a global service's version can run nowhere, because its nodes are drained, or paused with earlier tasks.
pub(crate) fn lacks_nodes_for_version(state: &State, service: &Service) -> bool {
    let is_kept_back = |task: &Arc<Task>| {
        state.node_of_task(task).is_some_and(|node| node.availability == Availability::Pause)
            && !orchestrator::is_current(state, service, task)
    };
    let mut wanted = state.tasks_of(service.id).filter(|task| task.is_live() && task.is_wanted()).peekable();
    let has_only_earlier_tasks =
        service.spec.mode == Mode::Global && wanted.peek().is_some() && wanted.all(is_kept_back);
    has_only_earlier_tasks || lacks_available_nodes(state, service)
}

/// Whether all tasks of a removed service are gone. Tasks on lost nodes are ignored; they stop when their node returns.
pub fn is_removed(state: &State, service: ServiceId) -> bool {
    let mut remaining_tasks = state.tasks_of(service).filter(|task| task.is_live() && !state.is_lost(task));
    state.service(service).is_none() && remaining_tasks.next().is_none()
}

/// Returns a message if a service that was never updated has exceeded the progress deadline in its update config.
/// Updates check that deadline themselves.
pub fn deadline_exceeded_message(state: &State, service: ServiceId, now: Timestamp) -> Option<String> {
    let service = state.service(service)?;
    let deadline = format_seconds(service.spec.update.progress_deadline);
    progress_deadline(state, service)
        .filter(|due| *due <= now)
        .map(|_| format!("no task started within {deadline}"))
}

/// When a service that was never updated exceeds its progress deadline, unless another task starts first.
pub(crate) fn progress_deadline(state: &State, service: &Service) -> Option<Timestamp> {
    let deadline = service.spec.update.progress_deadline;
    if service.update_status.is_some() || service.held || service.spec.mode.is_job() || deadline.is_zero() {
        return None;
    }
    // The deadline is for rollouts. A service that has served may lose a task at any time, as when its volume moves.
    let has_served = service.record.is_some_and(|record| record.outcome == RevisionOutcome::Served);
    let progress_at = |task: &Arc<Task>| {
        let is_replacement = has_served && task.failures == 0;
        task.status.running_at.or(is_replacement.then_some(task.meta.created_at))
    };
    let last = state.tasks_of(service.id).filter_map(progress_at).max();
    // Time spent waiting for dependencies does not count toward the deadline.
    Some(service.spec_since.max(service.version_since).max(last.unwrap_or_default()).after(deadline))
}

/// The newest failed task with the current spec, ignoring slots in which a later task is running or has completed. For
/// a long-running service, exiting with 0 also counts as a failure.
fn last_failure<'a>(state: &'a State, service: &Service) -> Option<&'a Arc<Task>> {
    let is_done = |task: &Task| {
        task.observed == Observed::Completed && (service.spec.mode.is_job() || service.may_complete())
    };
    let has_recovered = |failed: &Task| {
        state.tasks_of(service.id).any(|task| {
            task.slot == failed.slot
                && task.meta.number > failed.meta.number
                && (task.observed == Observed::Running || is_done(task))
        })
    };
    let has_failed = |task: &Task| {
        (matches!(task.observed, Observed::Failed | Observed::Rejected | Observed::Completed)
            || task.status.reason == Some(crate::model::TaskReason::Restarting))
            && task.spec_version == service.spec_version
            && !is_done(task)
    };
    state
        .tasks_of(service.id)
        .filter(|task| task.desired != Desired::Remove)
        .filter(|task| has_failed(task))
        // What failed before a stop says nothing about the start after it.
        .filter(|task| task.status.at >= service.version_since)
        .filter(|task| !has_recovered(task))
        .max_by_key(|task| task.meta.number)
}

/// Describes a task that keeps its service from converging.
pub fn describe_stuck_task(task: &Task) -> StuckTask {
    let text = match task.observed {
        Observed::Completed if task.spec.restart.condition != crate::model::RestartCondition::Any => {
 "it exited immediately with code 0, unlike the long-running task that it replaces".into()
 }
        Observed::Completed => "it exited with code 0 and is restarted; set the restart policy to `on-failure` if it should run only once".into(),
        _ => task.status_text(),
    };
    StuckTask { task: task.id, name: task.name(), node: task.node, message: text }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{Change, Report};
    use crate::testing::{Testbed, spec, testbed};

    #[test]
    fn a_process_that_exits_keeps_its_service_from_converging() {
        let mut testbed = testbed();
        let service = testbed.service(spec("shell", 1));
        while !testbed.tick().changes.is_empty() {}
        let task = testbed.tasks(service)[0].id;
        testbed.report(task, Observed::Running);
        testbed.report(task, Observed::Completed);
        while !testbed.tick().changes.is_empty() {}
        let problem = service_progress(&testbed.state, service).and_then(|progress| progress.stuck_task);
        let problem = problem.expect("it is not as its spec says");
        assert_eq!(problem.task, task);
        assert!(problem.message.contains("exited with code 0 and is restarted"), "{}", problem.message);
    }

    #[test]
    fn a_task_that_is_not_ready_does_not_count_as_running() {
        let mut testbed = testbed();
        let web = testbed.service(spec("web", 2));
        testbed.tick();
        testbed.report_all_running();
        let task = testbed.tasks(web)[0].id;
        let report = Report { ready: Some(false), ..testbed.report_of(task, Observed::Running) };
        testbed.commit(vec![Change::Report(report)]).expect("reports are never stale");
        let service = testbed.state.service(web).expect("it was just made");
        assert_eq!(task_counts(&testbed.state, service).running, 1);
    }

    #[test]
    fn tasks_on_a_lost_node_do_not_count_as_running() {
        let mut testbed = testbed();
        let web = testbed.service(spec("web", 2));
        testbed.tick();
        testbed.report_all_running();
        let counts = |testbed: &Testbed| {
            task_counts(&testbed.state, testbed.state.service(web).expect("it was just made"))
        };
        let all_running = TaskCounts { running: 2, unready: 0, desired: 2, completed: 0, total: 2 };
        assert_eq!(counts(&testbed), all_running);
        let node = testbed.tasks(web)[0].node.expect("it was placed");
        testbed.alter(node, |node| node.status = NodeStatus::Down);
        assert_eq!(counts(&testbed), TaskCounts { running: 0, ..all_running });
    }
}
