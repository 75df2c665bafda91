//! The worker: decides how a node carries out its assignment. It sends [`SequencedAction`]s to the executor, which
//! responds with an [`Observation`], and produces reports for the managers.
//!
//! Actions are idempotent and numbered. The executor ignores an action that is older than the latest action for the
//! same task, and each response carries the sequence number of its action.

mod local_task;

use crate::dispatch::assignment::{AssignedTask, AssignedTasks, Assignment};
use crate::dispatch::shutdown::DEFAULT_GRACE_PERIOD;
use crate::ids::{NodeId, PayloadId, TaskId};
use crate::model::{Desired, Health, Observed, TaskResources, TaskSpec};
use crate::reconcile::liveness::{LEASE_DURATION, LEASE_GRACE};
use crate::state::Report;
use crate::time::Timestamp;
use message::StatusMessage;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

mod eviction;
pub mod group;
mod message;
mod volume_exclusion;

/// The state machine that tracks a node's tasks and decides the next action for each.
#[derive(Clone, Debug)]
pub struct Worker {
    node: NodeId,
    generation: u64,
    /// The assigned tasks. `None` before the first assignment arrives: nothing is stopped until then.
    assigned_tasks: Option<AssignedTasks>,
    local_tasks: BTreeMap<TaskId, LocalTask>,
    lease: Lease,
    /// Set once the machine is shutting down.
    shutdown: Option<eviction::Shutdown>,
}

/// The lease that allows fenced tasks (those that must stop if the node loses contact with the managers) to run on this
/// node. It expires [`LEASE_DURATION`](crate::reconcile::liveness::LEASE_DURATION) after the node sent its last acknowledged
/// message to the leader, as measured by the node's own clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lease {
    /// The daemon has just started and has no lease yet. Tasks that need one are not started, and those that are
    /// already running rely on their containers' own leases.
    Unknown,
    /// The lease is valid until this time.
    Until(Timestamp),
    /// The lease has expired, and the tasks that need it have been stopped.
    Expired,
}

/// An action with its sequence number.
#[derive(Clone, Debug, PartialEq)]
pub struct SequencedAction {
    /// The sequence number, which increases with every action of the worker.
    pub generation: u64,
    /// The action to perform.
    pub action: Action,
}

/// An action for the executor, or a report to the managers.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Prepare the task's image, file systems and network, but do not start it. Results in
    /// [`Observation::Prepared`] or [`Observation::Unpreparable`].
    Prepare(Box<AssignedTask>),
    /// Start a prepared task. Results in [`Observation::Running`] or [`Observation::Ended`].
    Start(TaskId),
    /// Update a running task in place: change its limits, rewrite changed secrets and configs, and then send the
    /// container the signal set in [`OnChange`](crate::model::OnChange). After a daemon restart this action is issued
    /// for every running task, so it must be a no-op if nothing changed. Results in
    /// [`Observation::UpdatedInPlace`] or [`Observation::UpdateRejected`].
    UpdateInPlace {
        /// The task with its new limits and files.
        task: Box<AssignedTask>,
        /// Delay before the update. A newer action for the task cancels the wait.
        delay: Duration,
    },
    /// Stop a task in any state. Results in [`Observation::Ended`]. Repeating it with a shorter grace period shortens
    /// the wait.
    Stop {
        /// The task to stop.
        task: TaskId,
        /// Time between the first stop signal and SIGKILL.
        grace: Duration,
        /// Delay before the stop signal. A newer action for the task cancels the wait.
        delay: Duration,
    },
    /// Like [`Action::Stop`], but first record on disk that the node's shutdown is the cause, so that the result is
    /// [`Observation::Interrupted`] even after a daemon restart.
    Evict {
        /// The task to evict.
        task: TaskId,
        /// Time between the stop signal and SIGKILL.
        grace: Duration,
        /// Delay before the stop signal. A newer action for the task cancels the wait.
        delay: Duration,
    },
    /// Remove everything that is left of a task, including its logs. Results in [`Observation::Gone`].
    Remove(TaskId),
    /// Send a report to the managers.
    Report(Report),
}

/// An observation of a task by the executor.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names and types are self-explanatory")]
pub enum Observation {
    /// The task is being prepared. The text names what it is blocked on; it is empty if nothing blocks it.
    Preparing(String),
    /// The task can be started.
    Prepared,
    /// The task cannot be prepared. Contains the reason.
    Unpreparable(String),
    /// The task cannot be prepared, because an image cannot be pulled. Contains the reason.
    PullFailed(String),
    /// The task was started, and its health check has not succeeded yet.
    Starting { pid: u32 },
    /// A health check failed, and none has succeeded yet. Contains the check's output.
    StartupProbeFailed(String),
    /// The health check succeeded.
    Healthy,
    /// The health check has reached its failure threshold. Contains its last output.
    Unhealthy(String),
    /// Like `Unhealthy`, but the container keeps running and may recover.
    Degraded(String),
    /// The readiness probe succeeded, so the task may receive traffic.
    Ready,
    /// The readiness probe has reached its failure threshold. Contains its last output.
    Unready(String),
    /// The task is running.
    Running { pid: u32 },
    /// A warning about the running task, such as a limit that it has hit; an empty string clears it.
    Warning(String),
    /// The in-place update succeeded: the task has its new resource limits, secrets and configs.
    UpdatedInPlace,
    /// The in-place update failed, so the task keeps some of its old limits, secrets or configs. Contains the reason.
    UpdateRejected(String),
    /// The task has exited, or could not be started.
    Ended {
        /// The exit code, if the task ran: 0 to 255, 128 + n for signal n.
        exit_code: Option<i32>,
        /// The error; empty if there was none.
        error: String,
    },
    /// The task has exited with this code after the kernel killed one of its processes for lack of memory.
    OutOfMemory(i32),
    /// The task was lost together with the machine or the daemon's state, as the message explains. It is replaced
    /// immediately, regardless of its restart policy.
    Lost(String),
    /// The task was stopped by its node's shutdown, with this exit code. That is neither a failure nor a completion.
    Interrupted(Option<i32>),
    /// The combined status of a started [container group](group::Group), which is sent instead of individual start and
    /// health check observations.
    Group(Box<group::GroupStatus>),
    /// All of the task's resources on this node have been removed.
    Gone,
}

/// A task that may have a container or other resources on this node.
#[derive(Clone, Debug)]
struct LocalTask {
    observed_state: Observed,
    pending_request: PendingRequest,
    /// The grace period of the last stop request. Until a stop is requested, this is the maximum value.
    grace_period: Duration,
    message: StatusMessage,
    error: StatusMessage,
    exit_code: Option<i32>,
    pid: Option<u32>,
    /// Whether the task was stopped because the lease had expired.
    is_fenced: bool,
    /// Whether the task is being stopped because the machine is shutting down.
    is_evicted: bool,
    health: Health,
    /// Whether the task is being stopped because it is unhealthy.
    stopping_unhealthy: bool,
    /// The last result of the readiness probe.
    is_ready: Option<bool>,
    /// The last [`Observation::Warning`].
    warning: String,
    /// The resource limits, secrets and configs last sent to the executor; `None` if they were sent before the daemon
    /// restarted.
    applied_config: Option<LiveConfig>,
    /// Number of consecutive failed in-place updates, and whether to try again.
    update_failures: u32,
    should_retry_update: bool,
    /// The task's slot and spec; `None` if the managers have not sent them to this daemon.
    slot_spec: Option<volume_exclusion::SlotSpec>,
    /// The last [`Observation::Group`].
    group: Option<Box<group::GroupStatus>>,
}

/// The parts of a task's spec that can change while it runs.
#[derive(Clone, Debug, PartialEq, Eq)]
struct LiveConfig {
    resources: TaskResources,
    /// The resource settings of all containers except the first.
    other_resources: Vec<crate::model::ContainerResources>,
    /// The payload IDs of the task's secrets and configs.
    payload_ids: Vec<PayloadId>,
}

impl LiveConfig {
    fn from_spec(spec: &TaskSpec) -> Self {
        let other_resources = spec.containers.iter().skip(1).map(|it| it.resources).collect();
        Self { resources: spec.resources.clone(), other_resources, payload_ids: spec.payload_ids().collect() }
    }
}

/// The last request to the executor about a task, while it is outstanding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PendingRequest {
    Nothing,
    Prepare,
    Start,
    /// Stop the task once it has been removed from load balancing.
    StopAfterDrain,
    Stop,
    Remove,
}

impl Worker {
    /// Creates a worker on `node`; `observations` describes the tasks left by an earlier daemon. After a daemon restart, the
    /// worker adopts running tasks; after a reboot, it reports them as terminated.
    pub fn new(node: NodeId, observations: BTreeMap<TaskId, Observation>) -> Self {
        let mut this = Self {
            node,
            generation: 0,
            assigned_tasks: None,
            local_tasks: BTreeMap::new(),
            lease: Lease::Unknown,
            shutdown: None,
        };
        for (task, observation) in observations {
            let mut local_task = LocalTask::new();
            local_task.record_observation(observation, false);
            this.local_tasks.insert(task, local_task);
        }
        this
    }

    /// Sets the complete assignment of this node. All other tasks are stopped and removed.
    pub fn set_assignment(&mut self, assignment: &Assignment) -> Vec<SequencedAction> {
        self.assigned_tasks = Some(assignment.tasks.clone());
        let tasks: BTreeSet<TaskId> =
            assignment.tasks.keys().chain(self.local_tasks.keys()).copied().collect();
        // Fill in missing slot specs before starting any task, because a task may have to wait for a later one in the
        // list to release a volume.
        for (task, local_task) in
            self.local_tasks.iter_mut().filter(|(_, local_task)| local_task.slot_spec.is_none())
        {
            local_task.slot_spec =
                assignment.tasks.get(task).map(|task| volume_exclusion::SlotSpec::from_task(task));
        }
        let mut effects = ActionQueue { generation: &mut self.generation, list: Vec::new() };
        for task in tasks {
            let assigned = assignment.tasks.get(&task);
            let is_new =
                assigned.is_some_and(|task| task.is_wanted()) && !self.local_tasks.contains_key(&task);
            if is_new && self.shutdown.is_some() {
                continue;
            }
            let before = effects.list.len();
            advance_task(self.node, self.lease, &assignment.tasks, &mut self.local_tasks, task, &mut effects);
            // If the managers do not know that the task has exited, report it again, because an earlier report may have
            // been lost.
            let Some(local_task) = self.local_tasks.get_mut(&task) else { continue };
            let is_unreported = assigned.is_some_and(|assigned| !assigned.is_terminal)
                && local_task.observed_state.is_terminal();
            if is_unreported && effects.list.len() == before {
                if assigned.is_some_and(|assigned| !assigned.is_wanted()) {
                    local_task.observed_state = Observed::Shutdown;
                }
                effects.push(Action::Report(local_task.build_report(task, self.node)));
            }
        }
        effects.list
    }

    /// Handles an observation from the executor, and returns the resulting actions.
    pub fn handle_observation(&mut self, task: TaskId, observation: Observation) -> Vec<SequencedAction> {
        let mut effects = ActionQueue { generation: &mut self.generation, list: Vec::new() };
        let assigned = self.assigned_tasks.as_ref().map(|tasks| tasks.get(&task));
        let Some(local_task) = self.local_tasks.get_mut(&task) else { return Vec::new() };
        if observation == Observation::Gone {
            self.local_tasks.remove(&task);
        } else {
            let unwanted = assigned.flatten().is_some_and(|assigned| !assigned.is_wanted());
            if local_task.record_observation(observation, unwanted) {
                effects.push(Action::Report(local_task.build_report(task, self.node)));
            }
        }
        if let Some(assigned) = &self.assigned_tasks {
            advance_task(self.node, self.lease, assigned, &mut self.local_tasks, task, &mut effects);
        }
        let has_ended =
            self.local_tasks.get(&task).is_none_or(|local_task| local_task.observed_state.is_terminal());
        if let Some(assigned) = self.assigned_tasks.as_ref().filter(|_| has_ended) {
            volume_exclusion::start_waiting_tasks(
                self.node,
                self.lease,
                assigned,
                &mut self.local_tasks,
                &mut effects,
            );
        }
        if let Some(shutdown) = self.shutdown.as_ref().filter(|_| has_ended) {
            shutdown.evict_stoppable(self.node, &mut self.local_tasks, &mut effects);
        }
        effects.list
    }

    /// Renews the lease after a leader has acknowledged a message that the node sent at `sent_at`. Fenced tasks may run
    /// for one lease period from then. Times come from the node's own clock, which must advance during suspend.
    pub fn renew(&mut self, sent_at: Timestamp, now: Timestamp) -> Vec<SequencedAction> {
        let until = sent_at.after(LEASE_DURATION);
        if until <= now || matches!(self.lease, Lease::Until(current) if current >= until) {
            return Vec::new();
        }
        let resumed = !matches!(self.lease, Lease::Until(_));
        self.lease = Lease::Until(until);
        let Some(assigned) = self.assigned_tasks.as_ref().filter(|_| resumed && self.shutdown.is_none())
        else {
            return Vec::new();
        };
        let mut effects = ActionQueue { generation: &mut self.generation, list: Vec::new() };
        for task in assigned.values().filter(|task| task.spec.is_fenced()) {
            advance_task(self.node, self.lease, assigned, &mut self.local_tasks, task.id, &mut effects);
        }
        effects.list
    }

    /// Stops the fenced tasks if the lease has expired, since other tasks may soon replace them. Tasks that
    /// have not started are not started any more.
    pub fn enforce_lease(&mut self, now: Timestamp) -> Vec<SequencedAction> {
        if !matches!(self.lease, Lease::Until(until) if until <= now) {
            return Vec::new();
        }
        self.lease = Lease::Expired;
        let mut effects = ActionQueue { generation: &mut self.generation, list: Vec::new() };
        for (task, local_task) in
            self.local_tasks.iter_mut().filter(|(_, local_task)| !local_task.observed_state.is_terminal())
        {
            let assigned = self.assigned_tasks.as_ref().and_then(|assigned| assigned.get(task));
            if assigned.is_some_and(|assigned| assigned.spec.is_fenced()) && !local_task.is_fenced {
                local_task.pending_request = PendingRequest::Stop;
                local_task.is_fenced = true;
                let grace = grace_period(assigned.map(AsRef::as_ref)).min(LEASE_GRACE);
                let delay = Duration::ZERO;
                local_task.grace_period = grace;
                effects.push(Action::Stop { task: *task, grace, delay });
            }
        }
        effects.list
    }

    /// When the lease expires and [`Worker::enforce_lease`] must be called; `None` if there is no active lease.
    pub fn lease_expiry(&self) -> Option<Timestamp> {
        match self.lease {
            Lease::Until(until) => Some(until),
            Lease::Unknown | Lease::Expired => None,
        }
    }

    /// The tasks that depend on the node's lease (fenced tasks) and may still be running.
    pub fn leased_tasks(&self) -> impl Iterator<Item = TaskId> {
        let fenced =
            |task: &TaskId| self.assigned_task(*task).is_some_and(|assigned| assigned.spec.is_fenced());
        let live = self.local_tasks.iter().filter(|(_, held)| !held.observed_state.is_terminal());
        live.map(|(task, _)| *task).filter(fenced)
    }

    /// Reports for all tasks, to send in a new session: the previous session may have lost reports in flight.
    pub fn all_reports(&self) -> Vec<Report> {
        self.local_tasks.iter().map(|(task, held)| held.build_report(*task, self.node)).collect()
    }

    /// The last observed state of each task that may have resources on this node.
    pub fn local_task_states(&self) -> impl Iterator<Item = (TaskId, Observed)> {
        self.local_tasks.iter().map(|(task, held)| (*task, held.observed_state))
    }

    /// A task's assignment, if it has one.
    pub fn assigned_task(&self, task: TaskId) -> Option<&AssignedTask> {
        self.assigned_tasks.as_ref()?.get(&task).map(AsRef::as_ref)
    }
}

struct ActionQueue<'a> {
    generation: &'a mut u64,
    list: Vec<SequencedAction>,
}

impl ActionQueue<'_> {
    fn push(&mut self, action: Action) {
        *self.generation += 1;
        self.list.push(SequencedAction { generation: *self.generation, action });
    }
}

/// Takes the next step for one task, unless an earlier one is still in progress.
fn advance_task(
    node: NodeId,
    lease: Lease,
    tasks: &AssignedTasks,
    local_tasks: &mut BTreeMap<TaskId, LocalTask>,
    id: TaskId,
    effects: &mut ActionQueue<'_>,
) {
    let assigned = tasks.get(&id).map(AsRef::as_ref);
    let wanted_task = assigned.filter(|task| task.is_wanted());
    let must_wait =
        wanted_task.is_some_and(|task| volume_exclusion::must_wait_for_writer(task, tasks, local_tasks));
    let Some(this) = local_tasks.get_mut(&id) else {
        let Some(assigned) = assigned.filter(|task| !task.is_terminal) else { return };
        let mut new = LocalTask {
            slot_spec: Some(volume_exclusion::SlotSpec::from_task(assigned)),
            ..LocalTask::new()
        };
        match wanted_task {
            Some(task) if !task.was_started => {
                new.observed_state = Observed::Preparing;
                new.pending_request = PendingRequest::Prepare;
                new.applied_config = Some(LiveConfig::from_spec(&task.spec));
                effects.push(Action::Report(new.build_report(id, node)));
                effects.push(Action::Prepare(Box::new(task.clone())));
                local_tasks.insert(id, new);
            }
            Some(_) => {
                // The task's container has vanished. A task is never started twice, so report it as orphaned.
                new.observed_state = Observed::Orphaned;
                new.error = StatusMessage::without_reason("its container is gone; the node's state was lost");
                effects.push(Action::Report(new.build_report(id, node)));
            }
            None => {
                new.observed_state = Observed::Shutdown;
                effects.push(Action::Report(Report { task: assigned.id, ..new.build_report(id, node) }));
            }
        }
        return;
    };
    let is_terminal = this.observed_state.is_terminal();
    match (wanted_task, assigned) {
        // Leave an evicted task alone: a new action would cancel its pending stop.
        (Some(_), _) if this.is_evicted => {}
        (Some(task), _)
            if this.observed_state == Observed::Ready && this.pending_request == PendingRequest::Nothing =>
        {
            let may_run = !task.spec.is_fenced() || matches!(lease, Lease::Until(_));
            if task.desired_state == Desired::Running && may_run && !must_wait {
                this.observed_state = Observed::Starting;
                this.pending_request = PendingRequest::Start;
                effects.push(Action::Start(id));
                effects.push(Action::Report(this.build_report(id, node)));
            }
        }
        // The daemon restarted while the task was being prepared, so prepare it again.
        (Some(task), _)
            if this.observed_state < Observed::Ready && this.pending_request == PendingRequest::Nothing =>
        {
            this.pending_request = PendingRequest::Prepare;
            this.applied_config = Some(LiveConfig::from_spec(&task.spec));
            effects.push(Action::Prepare(Box::new(task.clone())));
        }
        (Some(task), _) if this.stopping_unhealthy && !is_terminal => {
            // Wait, up to a timeout, for the managers to take the task out of load balancing.
            let (pending, delay) = if task.is_unhealthy {
                (PendingRequest::Stop, Duration::ZERO)
            } else {
                (PendingRequest::StopAfterDrain, UNROUTE_TIMEOUT)
            };
            if this.pending_request != pending && this.pending_request != PendingRequest::Stop {
                this.pending_request = pending;
                this.grace_period = grace_period(Some(task));
                effects.push(Action::Stop { task: id, grace: this.grace_period, delay });
            }
        }
        // Update a running task in place, unless it is being stopped because the lease expired: a new action would
        // cancel that stop.
        (Some(task), _) if this.observed_state == Observed::Running && !this.is_fenced => {
            let config = Some(LiveConfig::from_spec(&task.spec));
            let config_changed = this.applied_config != config;
            if config_changed || this.should_retry_update {
                this.update_failures = if config_changed { 0 } else { this.update_failures };
                this.applied_config = config;
                this.should_retry_update = false;
                let delay = update_retry_delay(this.update_failures);
                effects.push(Action::UpdateInPlace { task: Box::new(task.clone()), delay });
            }
        }
        (Some(_), _) => {}
        (None, None) if is_terminal => {
            if this.pending_request != PendingRequest::Remove {
                this.pending_request = PendingRequest::Remove;
                effects.push(Action::Remove(id));
            }
        }
        // The task has exited but is still in the task history, so its logs are kept.
        (None, Some(_)) if is_terminal => {}
        (None, _) => {
            let grace = grace_period(assigned);
            if this.pending_request != PendingRequest::Stop || grace < this.grace_period {
                this.pending_request = PendingRequest::Stop;
                this.grace_period = grace;
                effects.push(Action::Stop { task: id, grace, delay: Duration::ZERO });
            }
        }
    }
}

/// Backoff before retrying an in-place update, given the number of consecutive failures. A retry can succeed
/// because the task's resource usage may have dropped.
fn update_retry_delay(failures: u32) -> Duration {
    const BACKOFF_INITIAL: Duration = Duration::from_secs(2);
    const BACKOFF_MAX: Duration = Duration::from_secs(60);
    match failures {
        0 => Duration::ZERO,
        failures => BACKOFF_INITIAL.saturating_mul(1 << (failures - 1).min(5)).min(BACKOFF_MAX),
    }
}

/// How long an unhealthy task keeps running while it waits for the managers to take it out of load balancing.
pub const UNROUTE_TIMEOUT: Duration = Duration::from_secs(2);

/// The error reported when a node stops a fenced task because its lease expired.
pub const FENCED_ERROR: &str = "stopped by its node, which could not reach the managers";

/// The longest grace period of the task's containers, or the default for an unknown task.
fn grace_period(assigned: Option<&AssignedTask>) -> Duration {
    assigned.and_then(|task| task.spec.stop_grace()).unwrap_or(DEFAULT_GRACE_PERIOD)
}

/// A short description, for tests and logs.
impl std::fmt::Display for SequencedAction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.action {
            Action::Prepare(task) => write!(f, "prepare {}", task.id),
            Action::Start(task) => write!(f, "start {task}"),
            Action::UpdateInPlace { task, delay } if delay.is_zero() => write!(f, "retune {}", task.id),
            Action::UpdateInPlace { task, delay } => write!(f, "retune {} after {delay:?}", task.id),
            Action::Stop { task, grace, delay } if delay.is_zero() => {
                write!(f, "stop {task} within {grace:?}")
            }
            Action::Stop { task, grace, delay } => write!(f, "stop {task} after {delay:?} within {grace:?}"),
            Action::Evict { task, grace, delay } => {
                write!(f, "evict {task} after {delay:?} within {grace:?}")
            }
            Action::Remove(task) => write!(f, "remove {task}"),
            Action::Report(report) => write!(f, "report {} {}", report.task, report.observed),
        }
    }
}

#[cfg(test)]
mod tests;
