//! Graceful node shutdown.
//!
//! The node announces the shutdown in its description, so it gets no new tasks until a later session says
//! otherwise. It then evicts its tasks, dependents first, by reporting each as not ready. The leader replaces such a
//! task and asks the node to stop it once no other node routes to it. If that request does not come, because there is
//! no leader or the cluster's feature level is too low, the node stops the task anyway.

use crate::dispatch::assignment::Assignment;
use crate::ids::TaskId;
use crate::model::{Node, Observed, Task};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long an evicted task keeps running while it waits for the leader's stop request.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(8);
/// The grace period of a task whose spec the node does not know.
pub const DEFAULT_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// The error of a task that its node has stopped without a request from the leader.
pub const NODE_SHUTDOWN_ERROR: &str = "stopped because its node shut down";

/// The settings that let a node stop its tasks in dependency order, even without a leader or a daemon.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StopPlan(pub BTreeMap<TaskId, StopSettings>);

/// How one task is stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StopSettings {
    /// The name of the task's service.
    pub service: String,
    /// The services whose tasks stop after this one.
    pub depends_on: Vec<String>,
    /// The time between the stop signal and SIGKILL.
    pub grace_period: Duration,
}

impl StopPlan {
    /// The plan for the live tasks of an assignment.
    pub fn from_assignment(assignment: &Assignment) -> Self {
        let live = assignment.tasks.values().filter(|task| !task.is_terminal);
        let settings = live.map(|task| {
            let service = task.service_name.clone();
            let depends_on = task.depends_on.clone();
            let grace = task.spec.stop_grace().unwrap_or(DEFAULT_GRACE_PERIOD);
            (task.id, StopSettings { service, depends_on, grace_period: grace })
        });
        Self(settings.collect())
    }

    /// The grace period of a task.
    pub fn grace_period(&self, task: TaskId) -> Duration {
        self.0.get(&task).map_or(DEFAULT_GRACE_PERIOD, |settings| settings.grace_period)
    }

    /// The running tasks that can stop now, because no other running task depends on them. If a dependency cycle leaves
    /// no such task, returns all running tasks.
    pub fn stoppable_tasks(&self, running: &BTreeSet<TaskId>) -> BTreeSet<TaskId> {
        let entries = running.iter().filter_map(|task| self.0.get(task));
        let needed: BTreeSet<&String> = entries.flat_map(|settings| &settings.depends_on).collect();
        let is_free = |task: &TaskId| self.0.get(task).is_none_or(|entry| !needed.contains(&entry.service));
        let free: BTreeSet<TaskId> = running.iter().copied().filter(is_free).collect();
        if free.is_empty() { running.clone() } else { free }
    }

    /// An upper bound of the time to stop these tasks, if each takes `overhead` besides its grace period.
    pub fn max_duration(&self, mut running: BTreeSet<TaskId>, overhead: Duration) -> Duration {
        let mut total = Duration::ZERO;
        while !running.is_empty() {
            let wave = self.stoppable_tasks(&running);
            let longest = wave.iter().map(|task| self.grace_period(*task)).max().unwrap_or_default();
            total = total.saturating_add(longest).saturating_add(overhead);
            running.retain(|task| !wave.contains(task));
        }
        total
    }
}

/// Whether the leader should replace a task because its node is shutting down. A task that is still serving stays,
/// since its dependents may need it while they stop.
pub(crate) fn is_evicted(node: &Node, task: &Task) -> bool {
    node.description.shutting_down && (task.status.unready || task.observed < Observed::Starting)
}

#[cfg(test)]
mod tests;
