//! Decides when the containers of one task start, restart and stop, and aggregates their states into the task's status.
//!
//! A container group works without the managers. It compares the executor's observations with its [`Progress`], which
//! the agent persists across daemon restarts. Times come from the node's monotonic clock.

use super::Observation;
use crate::model::{ContainerRole, Health, RestartCondition, TaskSpec};
use crate::time::Timestamp;
use std::time::Duration;

mod status;
#[cfg(test)]
mod tests;

pub use status::GroupStatus;

/// How long a container may keep failing before its task is replaced.
const FAILURE_PERIOD_MAX: Duration = Duration::from_secs(300);
/// The uptime after which a container's count of consecutive failures is reset.
const STABLE_UPTIME: Duration = Duration::from_secs(60);
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// The containers of a task that has been asked to start or stop.
#[derive(Clone, Debug)]
pub struct Group {
    spec: TaskSpec,
    progress: Progress,
    members: Vec<ContainerRuntimeState>,
    /// When the stop begins, and how long it may take for all containers together.
    stop: Option<(Timestamp, Duration)>,
    /// Whether the machine has restarted since the task started, so that its shared namespaces are gone.
    is_orphaned: bool,
}

/// The state of a container group that is persisted across daemon restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Whether the group has completed startup, with all containers up or done.
    pub has_run: bool,
    /// The index of the container whose exit determines the task's result. Set once the task is stopping.
    pub result_of: Option<usize>,
    /// The history of each container.
    pub containers: Vec<History>,
}

/// One container's restart history and probe results.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names and types are self-explanatory")]
pub struct History {
    pub pid: Option<u32>,
    /// When the current process started or, if it has a health check, first became healthy.
    pub up_since_ms: Option<u64>,
    pub passes_readiness: bool,
    pub restarts: u32,
    /// The number of consecutive failures, which began at `failing_since_ms`.
    pub failures: u32,
    pub failing_since_ms: u64,
    pub restart_at_ms: Option<u64>,
    /// Whether the container has exited and will not be restarted.
    pub is_done: bool,
    pub exit_code: Option<i32>,
    pub last_exit: String,
}

#[derive(Clone, Debug, Default)]
struct ContainerRuntimeState {
    is_starting: bool,
    /// An exit that overrides the state reported by the executor, such as a failed start or a failed health check.
    exit_override: Option<Observation>,
    has_health_check: bool,
    /// What keeps the container from starting or being healthy.
    problem: Option<Observation>,
    readiness_output: Option<String>,
    /// The grace period of the last stop command.
    stop_grace: Option<Duration>,
    exit: Option<Observation>,
}

/// A command for one container, identified by its index in the task's spec.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    /// Start or restart the container, and then call [`Group::finish_start`].
    Start(usize),
    /// Stop the container with this grace period.
    Stop(usize, Duration),
}

impl Group {
    /// Creates a container group, resuming from the saved `progress` if it is not empty.
    pub fn new(spec: TaskSpec, mut progress: Progress) -> Self {
        progress.containers.resize_with(spec.containers.len(), History::default);
        let members = vec![ContainerRuntimeState::default(); spec.containers.len()];
        Self { spec, progress, members, stop: None, is_orphaned: false }
    }

    /// A group that was started before the machine restarted. It starts nothing, and only determines its result.
    pub fn orphaned(spec: TaskSpec) -> Self {
        Self { is_orphaned: true, ..Self::new(spec, Progress::default()) }
    }

    /// The state to persist so that the group can resume after a daemon restart.
    pub fn progress(&self) -> &Progress {
        &self.progress
    }

    /// Starts nothing from now on, and stops the containers from `at`, within `grace`. The caller cancels pending starts.
    pub fn stop(&mut self, at: Timestamp, grace: Duration) {
        self.stop =
            Some(self.stop.map_or((at, grace), |existing| (existing.0.min(at), existing.1.min(grace))));
        self.progress.result_of.get_or_insert(0);
        self.members.iter_mut().for_each(|member| member.is_starting = false);
    }

    /// Records the result of a [`Command::Start`].
    pub fn finish_start(&mut self, index: usize, error: Option<Observation>) {
        if let Some(member) = self.members.get_mut(index).filter(|member| member.is_starting) {
            *member = ContainerRuntimeState { exit_override: error, ..ContainerRuntimeState::default() };
            self.progress.containers[index].restart_at_ms = None;
        }
    }

    /// Records the result of a container's health or readiness check, or what is blocking its start.
    pub fn record_check(&mut self, index: usize, result: Observation, now: Timestamp) {
        let Some((member, history)) =
            self.members.get_mut(index).zip(self.progress.containers.get_mut(index))
        else {
            return;
        };
        match result {
            Observation::Preparing(_) if member.is_starting => member.problem = Some(result),
            _ if history.pid.is_none() => {}
            Observation::Healthy => {
                history.up_since_ms.get_or_insert(now.0);
                member.problem = None;
            }
            Observation::StartupProbeFailed(_) if history.up_since_ms.is_none() => {
                member.problem = Some(result)
            }
            Observation::Unhealthy(_) | Observation::Degraded(_) => member.problem = Some(result),
            Observation::Ready => (history.passes_readiness, member.readiness_output) = (true, None),
            Observation::Unready(output) => {
                (history.passes_readiness, member.readiness_output) = (false, Some(output))
            }
            _ => {}
        }
    }

    /// Takes the state of each container, and returns what to do. `has_lease` is whether the node is in contact with
    /// the managers.
    pub fn advance(&mut self, observed: &[Observation], now: Timestamp, has_lease: bool) -> Vec<Command> {
        for (index, observed) in observed.iter().enumerate().take(self.members.len()) {
            if !self.members[index].is_starting {
                let observed = self.members[index].exit_override.as_ref().unwrap_or(observed).clone();
                self.observe(index, observed, now, has_lease);
            }
        }
        let containers = || self.spec.containers.iter().zip(&self.progress.containers);
        let is_complete = containers().all(|(spec, it)| spec.role != ContainerRole::Main || it.is_done);
        self.progress.has_run |= (0..self.members.len()).all(|index| self.is_up(index));
        if self.is_orphaned && !is_complete && self.progress.result_of.is_none() {
            self.members[0].exit_override = Some(Observation::Lost("its node has restarted".into()));
        }
        if self.stop.is_none() && (is_complete || self.is_orphaned || self.progress.result_of.is_some()) {
            self.stop(now, self.spec.stop_grace().unwrap_or_default());
            // Process the observations again, because a container whose pending start was just canceled may already be
            // running.
            return self.advance(observed, now, has_lease);
        }
        match self.stop {
            Some((at, _)) if now < at => Vec::new(),
            Some((at, grace)) => self.stop_last_stage(grace, now.since(at)),
            None => self.start_due_containers(now, has_lease || !self.spec.is_fenced()),
        }
    }

    /// When [`Self::advance`] must be called, even if nothing happens.
    pub fn next_deadline(&self, now: Timestamp) -> Option<Timestamp> {
        let restarts = self.progress.containers.iter().filter_map(|it| it.restart_at_ms.map(Timestamp));
        restarts.chain(self.stop.map(|(at, _)| at)).filter(|at| *at > now).min()
    }

    fn observe(&mut self, index: usize, observation: Observation, now: Timestamp, has_lease: bool) {
        let member = &mut self.members[index];
        let history = &mut self.progress.containers[index];
        match observation {
            Observation::Prepared => {}
            Observation::Starting { pid } | Observation::Running { pid } => {
                member.has_health_check = matches!(observation, Observation::Starting { .. });
                if history.pid.replace(pid) != Some(pid) {
                    history.up_since_ms = (!member.has_health_check).then_some(now.0);
                    history.passes_readiness = false;
                    history.restart_at_ms = None;
                    history.is_done = false;
                }
            }
            exit => {
                if matches!(exit, Observation::Lost(_) | Observation::Interrupted(_) | Observation::Gone)
                    && !history.is_done
                {
                    // After a reboot, a lost sidecar does not determine the task's result, because that would hide that
                    // the main containers had completed.
                    if !self.is_orphaned || self.spec.containers[index].role != ContainerRole::Sidecar {
                        self.progress.result_of.get_or_insert(index);
                    }
                }
                let exit = match member.problem.take() {
                    Some(Observation::Unhealthy(output)) => {
                        member.exit_override.insert(status::as_unhealthy(exit, &output)).clone()
                    }
                    _ => exit,
                };
                if !history.is_done && history.restart_at_ms.is_none() {
                    self.handle_exit(index, &exit, now, has_lease);
                }
                self.members[index].exit = Some(exit);
            }
        }
    }

    /// Schedules a restart, or marks the container as done, which may stop the task.
    fn handle_exit(&mut self, index: usize, exit: &Observation, now: Timestamp, has_lease: bool) {
        let policy = &self.spec.restart;
        let role = self.spec.containers[index].role;
        let history = &mut self.progress.containers[index];
        (history.exit_code, history.last_exit) = status::describe_exit(exit);
        history.pid = None;
        let uptime = history.up_since_ms.take().map(|at| now.since(Timestamp(at)));
        if history.failures == 0 || role != ContainerRole::Init && uptime >= Some(STABLE_UPTIME) {
            history.failures = 0;
            history.failing_since_ms = now.0;
        }
        let has_succeeded =
            matches!(exit, Observation::Ended { exit_code: Some(0), error } if error.is_empty());
        let has_completed = match role {
            ContainerRole::Main => has_succeeded && policy.condition != RestartCondition::Any,
            ContainerRole::Init => has_succeeded,
            ContainerRole::Sidecar => false,
        };
        let attempts = if policy.window.is_zero() { history.restarts } else { history.failures };
        let may_restart = role == ContainerRole::Sidecar
            || policy.in_place
                && policy.condition != RestartCondition::None
                && policy.max_attempts.is_none_or(|max| attempts < max);
        // Give up only while in contact with the managers, because otherwise nothing would replace the task.
        let gives_up = has_lease && now.since(Timestamp(history.failing_since_ms)) >= FAILURE_PERIOD_MAX;
        if has_completed || self.progress.result_of.is_some() {
            history.is_done = true;
        } else if may_restart && !gives_up {
            let doubled = policy.delay.max(BACKOFF_MIN).saturating_mul(1 << history.failures.min(16));
            history.restart_at_ms = Some(now.after(doubled.min(BACKOFF_MAX.max(policy.delay))).0);
            history.failures = history.failures.saturating_add(1);
            history.restarts = history.restarts.saturating_add(u32::from(!self.is_orphaned));
        } else {
            history.is_done = true;
            self.progress.result_of = Some(index);
        }
    }

    /// Starts the containers that are next in the start order or due for a restart, and stops unhealthy ones.
    fn start_due_containers(&mut self, now: Timestamp, may_start: bool) -> Vec<Command> {
        let mut commands = Vec::new();
        let mut is_unblocked = true;
        for stage in self.spec.start_stages() {
            let mut is_next = is_unblocked;
            for &index in &stage {
                let member = &mut self.members[index];
                let history = &self.progress.containers[index];
                let is_new = history.pid.is_none() && history.last_exit.is_empty();
                let is_due = history.restart_at_ms.map_or(is_new && is_next, |at| at <= now.0);
                is_next &= !is_new;
                if is_due && may_start && !member.is_starting {
                    member.is_starting = true;
                    commands.push(Command::Start(index));
                } else if matches!(member.problem, Some(Observation::Unhealthy(_)))
                    && member.stop_grace.is_none()
                {
                    commands.push(Command::Stop(
                        index,
                        *member.stop_grace.insert(self.spec.containers[index].stop_grace),
                    ));
                }
            }
            is_unblocked &= stage.iter().all(|index| self.is_up(*index));
        }
        commands
    }

    fn stop_last_stage(&mut self, grace: Duration, elapsed: Duration) -> Vec<Command> {
        let is_running = |index: &usize| self.progress.containers[*index].pid.is_some();
        let stage = self.spec.start_stages().into_iter().rfind(|stage| stage.iter().any(is_running));
        let mut commands = Vec::new();
        for index in stage.into_iter().flatten().filter(is_running) {
            let container_grace = self.spec.containers[index].stop_grace.min(grace);
            if self.members[index].stop_grace.replace(container_grace) != Some(container_grace) {
                commands.push(Command::Stop(index, container_grace.min(grace.saturating_sub(elapsed))));
            }
        }
        commands
    }

    /// Whether the container at `index` is up or has completed, so that it no longer blocks later start stages.
    fn is_up(&self, index: usize) -> bool {
        let history = &self.progress.containers[index];
        let is_running =
            history.up_since_ms.is_some() && self.spec.containers[index].role != ContainerRole::Init;
        self.progress.result_of.is_none() && (history.is_done || is_running)
    }

    fn health(&self, index: usize) -> Health {
        let member = &self.members[index];
        let history = &self.progress.containers[index];
        match member.problem {
            _ if !member.has_health_check || history.pid.is_none() => Health::Unchecked,
            Some(Observation::Degraded(_) | Observation::Unhealthy(_)) => Health::Unhealthy,
            _ if history.up_since_ms.is_some() => Health::Healthy,
            _ => Health::Starting,
        }
    }
}
