//! Command-line options and value types shared by `service create` and `service update`.

use crate::Failure;
use clap::ValueEnum;
use rswarm_control::model::{
    API_LABEL, ContainerSpec, EnvVar, Mode, OnNodeLoss, RestartCondition, ServiceSpec, TaskSpec,
};
use rswarm_formats::short::{self, parse_bytes, parse_cpus, parse_duration};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

/// An environment variable: `NAME=VALUE`, or just `NAME` to take the value from this process's environment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EnvVarArg {
    name: String,
    value: Option<String>,
}

impl FromStr for EnvVarArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, value) = match text.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (text, None),
        };
        if name.is_empty() {
            return Err("expected NAME=VALUE, for example PORT=80".into());
        }
        Ok(Self { name: name.into(), value })
    }
}

impl EnvVarArg {
    /// Resolves the variable. Without a value, it is taken from this process's environment; `None` if it is not set
    /// there.
    pub fn resolve(self) -> Option<EnvVar> {
        let value = self.value.or_else(|| std::env::var(&self.name).ok())?;
        Some(EnvVar { name: self.name, value })
    }
}

/// Adds a variable, or replaces its value in place.
pub fn set_env(env: &mut Vec<EnvVar>, variable: EnvVar) {
    match env.iter_mut().find(|existing| existing.name == variable.name) {
        Some(existing) => existing.value = variable.value,
        None => env.push(variable),
    }
}

/// Appends `value` unless the list already contains it.
pub fn push_unique<T: PartialEq>(list: &mut Vec<T>, value: T) {
    if !list.contains(&value) {
        list.push(value);
    }
}

/// Removes the `removed` values from a list, then appends the `new` values that are not already present.
pub fn update_list<T: PartialEq>(list: &mut Vec<T>, removed: &[T], new: Vec<T>) {
    list.retain(|value| !removed.contains(value));
    new.into_iter().for_each(|value| push_unique(list, value));
}

/// The restart condition, as an option's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum RestartArg {
    /// Never
    None,
    /// Unless the task exits with code 0
    OnFailure,
    /// Whenever the task exits
    Any,
}

/// The handling of a task whose node is lost, as an option's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum NodeLossArg {
    /// Replace the task immediately
    Replace,
    /// Replace the task once it is known to have stopped, so that two never run at once
    Fence,
    /// Do not replace the task until its node returns or is removed
    Wait,
}

/// The number and placement of tasks, as an option's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ModeArg {
    /// A fixed number of tasks on any nodes
    Replicated,
    /// One task on each eligible node
    Global,
    /// A fixed number of tasks that run to completion
    ReplicatedJob,
    /// One task on each eligible node that runs to completion
    GlobalJob,
}

impl ModeArg {
    /// The service mode, with one replica if the mode has a replica count.
    pub fn into_mode(self) -> Mode {
        match self {
            Self::Replicated => Mode::Replicated { replicas: 1 },
            Self::Global => Mode::Global,
            Self::ReplicatedJob => {
                Mode::ReplicatedJob { completions: 1, max_concurrent: 0, deadline: Duration::ZERO }
            }
            Self::GlobalJob => Mode::GlobalJob { deadline: Duration::ZERO },
        }
    }
}

/// Options of both `create` and `update`. An absent option changes nothing.
#[derive(Debug, Default, clap::Args)]
pub struct CommonOptions {
    /// Number of tasks; in a replicated job, the number that must complete [default: 1]
    #[arg(long, value_name = "N")]
    pub(super) replicas: Option<u32>,
    /// Maximum concurrent tasks of a replicated job; 0 for no limit [default: 0]
    #[arg(long, value_name = "M")]
    max_concurrent: Option<u32>,
    /// Stop a job's remaining tasks this long after it starts; 0 for no deadline [default: 0s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    job_deadline: Option<Duration>,
    /// CPU limit per task
    #[arg(long, value_name = "DECIMAL", value_parser = parse_cpus)]
    limit_cpu: Option<u64>,
    /// Memory limit per task
    #[arg(long, value_name = "BYTES", value_parser = parse_bytes)]
    limit_memory: Option<u64>,
    /// CPUs reserved per task
    #[arg(long, value_name = "DECIMAL", value_parser = parse_cpus)]
    reserve_cpu: Option<u64>,
    /// Memory reserved per task
    #[arg(long, value_name = "BYTES", value_parser = parse_bytes)]
    reserve_memory: Option<u64>,
    /// When to restart a task that exits [default: any; for jobs: on-failure]
    #[arg(long, value_enum)]
    restart_condition: Option<RestartArg>,
    /// Delay before restarting a task; doubles while it keeps failing [default: 5s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    restart_delay: Option<Duration>,
    /// Maximum restarts before giving up; 0 for no limit [default: 0]
    #[arg(long, value_name = "N")]
    restart_max_attempts: Option<u32>,
    /// Window in which restarts are counted; 0 for no limit [default: 0s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    restart_window: Option<Duration>,
    /// Restart an exited container on its node instead of replacing the task; this works without the managers
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    restart_in_place: Option<bool>,
    /// What to do with a task whose node is lost [default: replace; with a volume: wait]. Changing this to replace
    /// moves a waiting task immediately, with an empty volume
    #[arg(long, value_enum)]
    on_node_loss: Option<NodeLossArg>,
    /// Time to wait after the stop signal before killing a task [default: 10s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    stop_grace_period: Option<Duration>,
    /// Signal to stop a task [default: the image's, or SIGTERM]
    #[arg(long, value_name = "SIGNAL")]
    stop_signal: Option<String>,
    /// User and group of the container's process
    #[arg(short, long, value_name = "USER[:GROUP]")]
    user: Option<String>,
    /// Working directory of the container's process
    #[arg(short, long, value_name = "PATH")]
    workdir: Option<String>,
    /// Container hostname; may contain templates such as {{.Task.Slot}}
    #[arg(long)]
    hostname: Option<String>,
    /// Override the image's entrypoint
    #[arg(long, value_name = "COMMAND", value_parser = parse_shell_words)]
    entrypoint: Option<ShellWords>,
    /// Mount the container's root filesystem as read-only
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    read_only: Option<bool>,
    /// API role for containers that mount the Docker socket; node acts like the node's local Docker daemon [default:
    /// viewer]
    #[arg(long, value_name = "ROLE", value_parser = ["viewer", "operator", "editor", "admin", "node"])]
    api: Option<String>,
    #[command(flatten)]
    shape: super::profile::ContainerOptions,
    #[command(flatten)]
    scheduling: super::scheduling::SchedulingOptions,
    #[command(flatten)]
    replacement: super::update_flags::RolloutOptions,
    #[command(flatten)]
    ordering: super::strategy::OrderOptions,
    #[command(flatten)]
    endpoint_options: super::endpoint_flags::EndpointOptions,
}

/// The words of an option's value, split as by a shell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShellWords(pub Vec<String>);

/// Splits an option's value into words.
pub fn parse_shell_words(text: &str) -> Result<ShellWords, String> {
    short::split(text).map(ShellWords)
}

impl CommonOptions {
    pub fn apply(self, spec: &mut ServiceSpec) -> Result<(), Failure> {
        self.scheduling.apply(spec);
        self.replacement.apply(spec);
        self.ordering.apply(spec)?;
        self.endpoint_options.apply(&mut spec.endpoint);
        spec.labels.extend(self.api.map(|role| (API_LABEL.to_owned(), role)));
        if let Some(replicas) = self.replicas
            && !spec.mode.resize(replicas)
        {
            let mode = spec.mode.name();
            return Err(Failure::usage_error(format!(
                "--replicas only applies to replicated services and jobs; this service is {mode}"
            )));
        }
        match (&mut spec.mode, self.max_concurrent) {
            (_, None) => {}
            (Mode::ReplicatedJob { max_concurrent, .. }, Some(max)) => *max_concurrent = max,
            (mode, Some(_)) => {
                let mode = mode.name();
                return Err(Failure::usage_error(format!(
                    "--max-concurrent only applies to replicated jobs; this service is {mode}"
                )));
            }
        }
        match (&mut spec.mode, self.job_deadline) {
            (_, None) => {}
            (Mode::ReplicatedJob { deadline, .. } | Mode::GlobalJob { deadline }, Some(time)) => {
                *deadline = time
            }
            (mode, Some(_)) => {
                let mode = mode.name();
                return Err(Failure::usage_error(format!(
                    "--job-deadline only applies to jobs; this service is {mode}"
                )));
            }
        }
        let task = Arc::make_mut(&mut spec.task);
        set(&mut task.resources.limits.nano_cpus, self.limit_cpu);
        set(&mut task.resources.limits.memory_bytes, self.limit_memory);
        set(&mut task.resources.reservations.nano_cpus, self.reserve_cpu);
        set(&mut task.resources.reservations.memory_bytes, self.reserve_memory);
        let condition = self.restart_condition.map(|condition| match condition {
            RestartArg::None => RestartCondition::None,
            RestartArg::OnFailure => RestartCondition::OnFailure,
            RestartArg::Any => RestartCondition::Any,
        });
        set(&mut task.restart.condition, condition);
        set(&mut task.restart.delay, self.restart_delay);
        let attempts = self.restart_max_attempts.map(|max| Some(max).filter(|max| *max > 0));
        set(&mut task.restart.max_attempts, attempts);
        set(&mut task.restart.window, self.restart_window);
        set(&mut task.restart.in_place, self.restart_in_place);
        let loss = self.on_node_loss.map(|loss| match loss {
            NodeLossArg::Replace => OnNodeLoss::Replace,
            NodeLossArg::Fence => OnNodeLoss::Fence,
            NodeLossArg::Wait => OnNodeLoss::Wait,
        });
        task.on_node_loss = loss.or(task.on_node_loss);
        let container = main_container(task);
        set(&mut container.stop_grace, self.stop_grace_period);
        set_or_clear(&mut container.stop_signal, self.stop_signal);
        set_or_clear(&mut container.user, self.user);
        set_or_clear(&mut container.workdir, self.workdir);
        set_or_clear(&mut container.hostname, self.hostname);
        set(&mut container.command, self.entrypoint.map(|ShellWords(words)| words));
        set(&mut container.read_only, self.read_only);
        self.shape.apply(task)
    }
}

/// Returns the task's first container, which command-line options apply to. Creates it if there is none.
pub fn main_container(task: &mut TaskSpec) -> &mut ContainerSpec {
    if task.containers.is_empty() {
        task.containers.push(ContainerSpec::new(""));
    }
    &mut task.containers[0]
}

/// Overwrites `field` if `value` is set.
pub fn set<T>(field: &mut T, value: Option<T>) {
    if let Some(value) = value {
        *field = value;
    }
}

/// Sets an optional string; an empty value restores the default.
fn set_or_clear(field: &mut Option<String>, value: Option<String>) {
    if let Some(value) = value {
        *field = Some(value).filter(|value| !value.is_empty());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_read() {
        let variable = "A=1=2".parse::<EnvVarArg>().expect("a variable").resolve().expect("it has a value");
        assert_eq!((variable.name.as_str(), variable.value.as_str()), ("A", "1=2"));
        let unset = "RSWARM_TEST_SURELY_UNSET".parse::<EnvVarArg>().expect("a variable");
        assert_eq!(unset.resolve(), None);
        assert!("=1".parse::<EnvVarArg>().is_err());
    }
}
