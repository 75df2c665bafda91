//! The view model of tasks, for the web UI and the dashboard.

use super::DisplayStatus;
use crate::output::units::format_memory;
use rswarm_control::model::{self, Desired, Health, Observed, Slot, TaskReason};
use rswarm_control::rules::health::health_text;
use rswarm_control::{ServiceId, Timestamp};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// A task. There may be many thousands, so empty fields are omitted from the JSON.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Task {
    /// The name: `web.1`.
    pub name: String,
    /// The service's id.
    pub service: String,
    /// The node's id; empty before the task has one.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub node: String,
    /// Selects the task's color and symbol.
    #[serde(rename = "mood")]
    pub display_status: DisplayStatus,
    /// The observed state: `running`.
    pub state: String,
    /// Why the task is waiting, has failed or is unhealthy; empty if it is healthy.
    #[serde(skip_serializing_if = "String::is_empty")]
    #[serde(rename = "words")]
    pub message: String,
    /// When the task entered its current state.
    pub since_ms: u64,
    /// Number of earlier tasks in the slot that exited on their own.
    #[serde(skip_serializing_if = "is_zero")]
    pub failures: u32,
    /// Whether the task runs an older version of its service's spec.
    #[serde(skip_serializing_if = "is_false")]
    pub is_outdated: bool,
    /// Whether the task is historical: it has been replaced, or it belongs to a cron job run and has exited.
    #[serde(skip_serializing_if = "is_false")]
    pub is_past: bool,
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}

fn is_false(flag: &bool) -> bool {
    !flag
}

/// The tasks that have not exited, and the last failed task of each slot, because users need its logs.
pub(super) fn visible_tasks(
    tasks: &[model::Task],
    services: &[model::Service],
    lost: &BTreeSet<String>,
) -> BTreeMap<String, Task> {
    let versions: BTreeMap<ServiceId, u64> =
        services.iter().map(|service| (service.id, service.spec_version)).collect();
    let mut live: BTreeSet<(ServiceId, Slot)> = BTreeSet::new();
    let mut failed: BTreeMap<(ServiceId, Slot), &model::Task> = BTreeMap::new();
    for task in tasks {
        let slot = (task.service, task.slot);
        if task.is_live() {
            live.insert(slot);
        } else if matches!(task.observed, Observed::Failed | Observed::Rejected | Observed::Orphaned) {
            let last = failed.entry(slot).or_insert(task);
            if task.meta.number > last.meta.number {
                *last = task;
            }
        }
    }
    let rendered = tasks.iter().filter(|task| task.is_live()).chain(failed.into_values());
    let runs: BTreeSet<ServiceId> =
        services.iter().filter(|it| it.run_of.is_some()).map(|it| it.id).collect();
    let to_view = |task: &model::Task| {
        let is_lost = task.is_live() && task.node.is_some_and(|node| lost.contains(&node.to_string()));
        let is_past = !task.is_live()
            && (live.contains(&(task.service, task.slot)) || runs.contains(&task.service))
            || is_lost && !task.is_wanted();
        let is_outdated = versions.get(&task.service).is_some_and(|version| *version != task.spec_version);
        (task.id.to_string(), Task::new(task, is_lost, is_past, is_outdated))
    };
    rendered.map(to_view).collect()
}

impl Task {
    /// The view of a task. `is_lost` means that its node is unresponsive.
    pub fn new(task: &model::Task, is_lost: bool, is_past: bool, is_outdated: bool) -> Self {
        let display_status = display_status(task, is_lost);
        let at = if task.status.at == Timestamp::default() { task.meta.created_at } else { task.status.at };
        Self {
            name: task.name(),
            service: task.service.to_string(),
            node: task.node.map(|node| node.to_string()).unwrap_or_default(),
            display_status: if is_past { DisplayStatus::Ended } else { display_status },
            state: task.observed.to_string(),
            message: message(task, display_status, is_lost),
            since_ms: at.0,
            failures: task.failures,
            is_outdated,
            is_past,
        }
    }
}

/// Whether a task counts as running, but does not serve.
pub(super) fn is_unready(task: &model::Task, lost: &BTreeSet<String>) -> bool {
    let is_lost = || task.node.is_some_and(|node| lost.contains(&node.to_string()));
    task.observed == Observed::Running && task.is_wanted() && !task.is_serving() && !is_lost()
}

fn display_status(task: &model::Task, is_lost: bool) -> DisplayStatus {
    match task.observed {
        _ if is_lost => DisplayStatus::Bad,
        Observed::Running if !task.is_wanted() => DisplayStatus::Busy,
        Observed::Running if task.is_serving() => DisplayStatus::Good,
        Observed::Running if task.status.health == Health::Unhealthy => DisplayStatus::Bad,
        Observed::Running => DisplayStatus::Busy,
        Observed::New | Observed::Pending => DisplayStatus::Waiting,
        // The task is waiting for its restart delay, or for its predecessor to stop.
        Observed::Ready if task.desired == Desired::Ready => DisplayStatus::Waiting,
        Observed::Assigned
        | Observed::Accepted
        | Observed::Preparing
        | Observed::Ready
        | Observed::Starting => DisplayStatus::Busy,
        Observed::Completed | Observed::Shutdown => DisplayStatus::Ended,
        Observed::Failed | Observed::Rejected | Observed::Orphaned => DisplayStatus::Bad,
    }
}

fn message(task: &model::Task, display_status: DisplayStatus, is_lost: bool) -> String {
    if is_lost {
        return "its node is unresponsive".into();
    }
    let limit_bytes = task.spec.resources.limits.memory_bytes;
    match (display_status, task.observed) {
        (DisplayStatus::Good | DisplayStatus::Ended, _) => String::new(),
        (_, Observed::Running) if !task.is_wanted() => "is being stopped".into(),
        (_, Observed::Running) => health_text(task).unwrap_or_default().trim_matches(['(', ')']).to_owned(),
        _ if task.reason() == Some(TaskReason::OutOfMemory) && limit_bytes > 0 => {
            format!("{}; its limit is {}", task.status.error, format_memory(limit_bytes))
        }
        _ => {
            let message = task.status_text();
            if message == task.observed.to_string() { String::new() } else { message }
        }
    }
}
