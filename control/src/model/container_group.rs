//! Tasks with several containers: the role, resources and status of each container, and the task's totals.

use super::{ContainerSpec, Health, Resources, ServiceSpec, Task, TaskSpec};
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of containers in a task.
pub const CONTAINERS_MAX: u8 = 16;

declare! {
    /// When a container runs, relative to the others in its task.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub enum ContainerRole [level 7] {
        /// The application. The task exits with its main containers.
        #[default]
        Main = "main" [level 0],
        /// Must exit with code 0 before the next container starts.
        Init = "init",
        /// Starts before the main containers, stops after them, and is always restarted in place.
        Sidecar = "sidecar",
    }
}

declare! {
    /// The CPU and memory of a container other than the first. Zero means no limit, or no reservation.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct ContainerResources [level 7] [wire ContainerResources, unless default] {
        /// The limits that the user has set.
        pub limits: Resources,
        /// The reservations that the user has set.
        pub reservations: Resources,
        /// The namespace's default limits. The leader sets them.
        pub default_limits: Resources,
        /// The namespace's default reservations. The leader sets them.
        pub default_reservations: Resources,
    }
}

impl ContainerResources {
    /// The limits and reservations that apply. A default never puts the reservation above the limit.
    fn effective(&self) -> (Resources, Resources) {
        let resolve = |amount: fn(Resources) -> u64| {
            let reserved = amount(self.reservations);
            let limit = match (amount(self.limits), amount(self.default_limits)) {
                (0, default @ 1..) => default.max(reserved),
                (limit, _) => limit,
            };
            match (reserved, limit) {
                (0, 0) => (limit, amount(self.default_reservations)),
                (0, _) => (limit, amount(self.default_reservations).min(limit)),
                _ => (limit, reserved),
            }
        };
        let cpus = resolve(|it| it.nano_cpus);
        let memory = resolve(|it| it.memory_bytes);
        (
            Resources { nano_cpus: cpus.0, memory_bytes: memory.0 },
            Resources { nano_cpus: cpus.1, memory_bytes: memory.1 },
        )
    }
}

declare! {
    /// The state of one container of a task.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub enum ContainerState [level 7] [wire ContainerState] {
        /// The container has not been started.
        #[default]
        Waiting = "waiting",
        /// The container's process is running.
        Running = "running",
        /// The container has exited, and starts again after a delay.
        Restarting = "restarting",
        /// The container has exited and will not be restarted.
        Exited = "exited",
    }
}

declare! {
    /// The status of one container of a task.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct ContainerStatus [level 7] [wire ContainerStatus] {
        /// The container's state.
        pub state: ContainerState,
        /// The result of the container's health check.
        pub health: Health,
        /// Whether the container is running and passes its checks.
        pub ready: bool,
        /// The number of restarts in place, including a pending one.
        pub restarts: u32,
        /// The container's last exit code.
        pub exit_code: Option<i32>,
        /// A description of the container's last exit; empty if there was none.
        pub last_exit: String,
    }
}

impl ContainerStatus {
    /// Why the container has last exited, if that was not its own doing.
    pub fn exit_reason(&self) -> Option<super::TaskReason> {
        super::legacy::parse_task_reason(&self.last_exit)
    }
}

impl TaskSpec {
    /// Whether the node runs the task as a [container group](crate::worker::group).
    pub fn is_group(&self) -> bool {
        self.containers.len() > 1 || self.restart.in_place
    }

    /// Finds the counterpart of the container that has this `index` and `name` in another revision. The first container
    /// matches by position, the others by name.
    pub fn matching_container(&self, index: usize, name: &str) -> Option<&ContainerSpec> {
        match index {
            0 => self.containers.first(),
            _ => self.containers.iter().skip(1).find(|container| container.name == name),
        }
    }

    /// The index of the container with this name, or 0 if `name` is `None`.
    ///
    /// # Errors
    /// If there is no such container. The message lists the valid names.
    pub fn find_container(&self, name: Option<&str>) -> Result<usize, String> {
        let Some(name) = name else { return Ok(0) };
        self.containers.iter().position(|it| it.name == name).ok_or_else(|| {
            let names = Vec::from_iter(self.containers.iter().map(|it| it.name.escape_debug().to_string()));
            format!(
                "no such container: {:.80}; choose from {}",
                name.escape_debug().to_string(),
                names.join(", ")
            )
        })
    }

    /// The limits and the reservations of the container at `index`.
    pub fn container_resources(&self, index: usize) -> (Resources, Resources) {
        match self.containers.get(index).filter(|_| index > 0) {
            Some(container) => container.resources.effective(),
            None => (self.resources.limits, self.resources.reservations),
        }
    }

    /// What the scheduler reserves for the task.
    #[inline]
    pub fn total_reservations(&self) -> Resources {
        if self.containers.len() <= 1 {
            return self.resources.reservations;
        }
        Resources {
            nano_cpus: self.peak_amount(|_, reserved| reserved.nano_cpus),
            memory_bytes: self.peak_amount(|_, reserved| reserved.memory_bytes),
        }
    }

    /// The greatest sum of `amount(limits, reservations)` over containers that run at the same time. As in Kubernetes,
    /// an init container runs together with the sidecars listed before it.
    pub fn peak_amount(&self, amount: impl Fn(Resources, Resources) -> u64) -> u64 {
        let mut main = amount(self.resources.limits, self.resources.reservations);
        let mut sidecars = 0_u64;
        let mut init = 0;
        for container in self.containers.iter().skip(1) {
            let (limits, reservations) = container.resources.effective();
            let container_amount = amount(limits, reservations);
            match container.role {
                ContainerRole::Main => main = main.saturating_add(container_amount),
                ContainerRole::Sidecar => sidecars = sidecars.saturating_add(container_amount),
                ContainerRole::Init => init = sidecars.saturating_add(container_amount).max(init),
            }
        }
        main.saturating_add(sidecars).max(init)
    }

    /// The indexes of the containers, in stages. Each stage starts once the previous one is up or has completed, and
    /// stages stop in reverse order.
    pub fn start_stages(&self) -> Vec<Vec<usize>> {
        let (main, others): (Vec<usize>, Vec<usize>) =
            (0..self.containers.len()).partition(|index| self.containers[*index].role == ContainerRole::Main);
        let main = main.chunk_by(|_, next| !self.containers[*next].awaits_healthy);
        others.chunks(1).chain(main).map(<[usize]>::to_vec).collect()
    }

    /// The feature level that the number of containers requires. Older daemons can decode several containers, but
    /// cannot run them.
    pub(super) fn feature_level_for_containers(&self) -> u32 {
        if self.containers.len() > 1 { 7 } else { 0 }
    }
}

impl ServiceSpec {
    /// The default limits and reservations that all containers except the first inherit from the namespace.
    pub(crate) fn container_defaults(&self) -> (Resources, Resources) {
        let second = self.task.containers.get(1).map(|it| it.resources).unwrap_or_default();
        (second.default_limits, second.default_reservations)
    }

    pub(crate) fn set_container_defaults(&mut self, defaults: (Resources, Resources)) {
        if self.task.containers.len() > 1 {
            for container in &mut Arc::make_mut(&mut self.task).containers[1..] {
                (container.resources.default_limits, container.resources.default_reservations) = defaults;
            }
        }
    }
}

/// Splits `web.1:proxy` into a task or service, and the name of one of its containers.
pub fn split_container_name(text: &str) -> (&str, Option<&str>) {
    text.split_once(':').map_or((text, None), |(object, container)| (object, Some(container)))
}

impl Task {
    /// The containers with their statuses. Empty unless the task is a container group that has been started.
    pub fn container_statuses(&self) -> impl Iterator<Item = (&ContainerSpec, &ContainerStatus)> {
        self.spec.containers.iter().zip(&self.status.containers)
    }

    /// The number of restarts in place, over all containers.
    pub fn container_restarts(&self) -> u32 {
        self.status.containers.iter().map(|it| it.restarts).fold(0, u32::saturating_add)
    }

    /// The slot's restarts that count toward the restart policy's maximum: replacements, and restarts in place of
    /// containers other than sidecars.
    pub fn counted_restarts(&self) -> u32 {
        let counted = self.container_statuses().filter(|(spec, _)| spec.role != ContainerRole::Sidecar);
        counted.map(|(_, status)| status.restarts).fold(self.restarts, u32::saturating_add)
    }

    /// Whether a container was restarted in place before the task had run for `period`.
    pub fn has_restarted_within(&self, period: Duration) -> bool {
        let started_at = self.status.running_at;
        self.status
            .first_restart_at
            .is_some_and(|at| started_at.is_none_or(|started_at| at < started_at.after(period)))
    }

    /// A suffix for the task's state in lists, such as ` (1/2 ready, 3 restarts)`; empty unless it is a running group.
    pub fn container_summary(&self) -> String {
        let long_running = || self.container_statuses().filter(|(spec, _)| spec.role != ContainerRole::Init);
        let ready = long_running().filter(|(_, status)| status.ready).count();
        let total = long_running().count();
        match self.container_restarts() {
            _ if total == 0 || !self.is_live() => String::new(),
            0 => format!(" ({ready}/{total} ready)"),
            1 => format!(" ({ready}/{total} ready, 1 restart)"),
            restarts => format!(" ({ready}/{total} ready, {restarts} restarts)"),
        }
    }

    /// Describes the container with the most restarts in place, preferring those that have not completed.
    pub fn describe_restarts(&self) -> Option<String> {
        let (spec, status) = self
            .container_statuses()
            .max_by_key(|(_, it)| (it.restarts > 0 && it.state != ContainerState::Exited, it.restarts))?;
        let times = match status.restarts {
            0 => return None,
            1 => "once".to_owned(),
            count => format!("{count} times"),
        };
        let link = if status.state == ContainerState::Exited { ", and finally" } else { "" };
        Some(format!("container {} was restarted {times}{link}: {}", spec.name, status.last_exit))
    }
}
