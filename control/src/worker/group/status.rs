//! Derives a task's status and result from the states of its containers.

use super::super::Observation;
use super::super::message::StatusMessage;
use super::Group;
use crate::model::{ContainerRole, ContainerState, ContainerStatus, Health, Observed, TaskReason};
use crate::state::Report;

/// The maximum length of the description of an exit, in characters.
const EXIT_CHARS_MAX: usize = 400;

/// The status of a task that runs as a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupStatus {
    has_run: bool,
    pid: Option<u32>,
    health: Health,
    is_ready: bool,
    message: StatusMessage,
    error: StatusMessage,
    containers: Vec<ContainerStatus>,
}

impl GroupStatus {
    pub(in crate::worker) fn observed(&self) -> Observed {
        match self.has_run {
            true => Observed::Running,
            false if self.containers.iter().all(|it| it.state == ContainerState::Waiting) => Observed::Ready,
            false => Observed::Starting,
        }
    }

    /// Adds this status to the worker's report. The worker's own errors take precedence.
    pub(in crate::worker) fn add_to(&self, report: &mut Report) {
        report.containers.clone_from(&self.containers);
        if report.observed.is_terminal() {
            return;
        }
        report.pid = self.pid;
        report.health = self.health;
        report.ready.get_or_insert(self.is_ready);
        if !self.message.is_empty() {
            report.message.clone_from(&self.message.text);
        }
        if report.error.is_empty() {
            report.error.clone_from(&self.error.text);
            report.reason = self.error.reason.or(self.message.reason);
        }
    }
}

impl Group {
    /// The task's status.
    pub fn status(&self) -> GroupStatus {
        let is_stopping = self.progress.result_of.is_some();
        let mut status = GroupStatus {
            has_run: self.progress.has_run,
            pid: self.progress.containers.first().and_then(|first| first.pid),
            is_ready: true,
            ..GroupStatus::default()
        };
        for (index, (spec, history)) in self.spec.containers.iter().zip(&self.progress.containers).enumerate()
        {
            let state = match history.pid {
                Some(_) => ContainerState::Running,
                None if history.last_exit.is_empty() => ContainerState::Waiting,
                None if history.is_done || is_stopping => ContainerState::Exited,
                None => ContainerState::Restarting,
            };
            let health = self.health(index);
            let is_degraded = matches!(self.members[index].problem, Some(Observation::Degraded(_)));
            let ready = history.pid.is_some()
                && spec.role != ContainerRole::Init
                && (is_degraded || matches!(health, Health::Unchecked | Health::Healthy))
                && (history.passes_readiness || spec.readiness.is_none());
            status.is_ready &=
                ready || index > 0 && history.is_done && self.progress.result_of != Some(index);
            // Report an unhealthy container that will be restarted in place as `Starting`, because the managers expect
            // an unhealthy task to either keep running or be replaced.
            let effective_health =
                if health == Health::Unhealthy && !is_degraded { Health::Starting } else { health };
            let worst_first = [Health::Unhealthy, Health::Starting, Health::Healthy];
            status.health = worst_first
                .into_iter()
                .find(|it| [status.health, effective_health].contains(it))
                .unwrap_or(effective_health);
            if let Some((reason, detail)) = self.describe_problem(index, state).filter(|_| !is_stopping) {
                let is_error = matches!(reason, TaskReason::Restarting | TaskReason::Unhealthy);
                let text = if is_error { &mut status.error } else { &mut status.message };
                if text.is_empty() {
                    *text = StatusMessage::new(reason, &detail);
                }
            }
            let restarts = history.restarts;
            let exit_code = history.exit_code;
            let last_exit = history.last_exit.clone();
            status.containers.push(ContainerStatus { state, health, ready, restarts, exit_code, last_exit });
        }
        status
    }

    /// The task's result, once all its containers have stopped.
    pub fn result(&self) -> Option<Observation> {
        let has_stopped = self.progress.containers.iter().all(|it| it.pid.is_none());
        let index = self.progress.result_of.filter(|_| has_stopped)?;
        let history = self.progress.containers.get(index)?;
        let description = format!("container {}: {}", self.spec.containers[index].name, history.last_exit);
        Some(match &self.members[index].exit {
            Some(Observation::Gone) => Observation::Lost(description),
            Some(exit)
                if index == 0 || matches!(exit, Observation::Lost(_) | Observation::Interrupted(_)) =>
            {
                exit.clone()
            }
            None if index == 0 => {
                Observation::Ended { exit_code: history.exit_code, error: history.last_exit.clone() }
            }
            _ => Observation::Ended { exit_code: history.exit_code, error: description },
        })
    }

    fn describe_problem(&self, index: usize, state: ContainerState) -> Option<(TaskReason, String)> {
        let spec = &self.spec.containers[index];
        let member = &self.members[index];
        let name = &spec.name;
        Some(match &member.problem {
            Some(Observation::Preparing(awaited)) if !awaited.is_empty() => {
                (TaskReason::Blocked, awaited.clone())
            }
            _ if state == ContainerState::Restarting => {
                (TaskReason::Restarting, format!("{name}: {}", self.progress.containers[index].last_exit))
            }
            _ if state != ContainerState::Running => return None,
            _ if spec.role == ContainerRole::Init => (TaskReason::Initializing, name.clone()),
            Some(Observation::StartupProbeFailed(output)) => {
                (TaskReason::StartupProbeFailed, format!("{name}: {output}"))
            }
            Some(Observation::Unhealthy(output) | Observation::Degraded(output)) => {
                (TaskReason::Unhealthy, format!(": {name}: {output}"))
            }
            _ => (TaskReason::NotReady, format!("{name}: {}", member.readiness_output.as_ref()?)),
        })
    }
}

/// Marks the exit of a container that was stopped for being unhealthy as a failure, regardless of its exit code.
pub(super) fn as_unhealthy(exit: Observation, output: &str) -> Observation {
    let Observation::Ended { exit_code, .. } = exit else { return exit };
    Observation::Ended { exit_code, error: format!("{}: {output}", TaskReason::Unhealthy.message_prefix()) }
}

/// Returns a container's exit code, and a description of the exit that is never empty.
pub(super) fn describe_exit(exit: &Observation) -> (Option<i32>, String) {
    let (code, text) = match exit {
        Observation::Ended { exit_code, error } => (*exit_code, error.as_str()),
        Observation::OutOfMemory(code) => (Some(*code), TaskReason::OutOfMemory.message_prefix()),
        Observation::Interrupted(code) => (*code, crate::dispatch::shutdown::NODE_SHUTDOWN_ERROR),
        Observation::Lost(error) => (None, error.as_str()),
        _ => (None, ""),
    };
    match (code, text) {
        (Some(number), "") => (code, format!("exited with code {number}")),
        (None, "") => (code, "the container no longer exists".to_owned()),
        _ => (code, text.chars().take(EXIT_CHARS_MAX).collect()),
    }
}
