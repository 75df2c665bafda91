//! The lists of the dashboard: problems, services, tasks, nodes and events.

use crate::output::natural_cmp;
use crate::output::units::{format_cpus, format_memory, humanize_duration};
use crate::view_model::{DisplayStatus, Event, Problem, Snapshot};
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum List {
    #[default]
    Problems,
    Services,
    Tasks,
    Nodes,
    Events,
}

impl List {
    pub(super) const ALL: [Self; 5] =
        [Self::Problems, Self::Services, Self::Tasks, Self::Nodes, Self::Events];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Problems => "problems",
            Self::Services => "services",
            Self::Tasks => "tasks",
            Self::Nodes => "nodes",
            Self::Events => "events",
        }
    }

    pub(super) fn columns(self) -> &'static str {
        match self {
            Self::Problems => "PROBLEM\tSINCE\tREASON",
            Self::Services => "SERVICE\tTASKS\tUPDATE\tPORTS\tIMAGE",
            Self::Tasks => "TASK\tSTATE\tNODE\tSINCE\tREASON",
            Self::Nodes => "NODE\tSTATUS\tTASKS\tCPUS RESERVED\tMEMORY RESERVED",
            Self::Events => "AGE\tEVENT\tOBJECT\tNODE\tDETAILS",
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Row {
    /// `service`, `task` or `node`; empty for other objects, which have no detail view in the dashboard.
    pub(super) kind: &'static str,
    pub(super) id: String,
    pub(super) name: String,
    pub(super) display_status: DisplayStatus,
    /// The columns, separated by tabs.
    pub(super) text: String,
    /// The row's full details, in case the screen is too narrow for them; may be empty.
    pub(super) details: String,
    /// The ID of the failed task that previously had this task's slot; may be empty.
    pub(super) previous_task_id: String,
}

/// The rows of a list, worst first. `scope` is the ID of the service or node whose tasks to list.
pub(super) fn rows(list: List, scope: Option<&str>, snapshot: &Snapshot, now_ms: u64) -> Vec<Row> {
    let mut rows: Vec<Row> = match list {
        List::Problems => return problem_rows(snapshot, now_ms),
        List::Events => {
            return snapshot.events.values().rev().map(|entry| event_row(entry, snapshot, now_ms)).collect();
        }
        List::Services => service_rows(snapshot).collect(),
        List::Tasks => task_rows(snapshot, scope, now_ms).collect(),
        List::Nodes => node_rows(snapshot).collect(),
    };
    rows.sort_by(compare_rows);
    rows
}

fn compare_rows(a: &Row, b: &Row) -> Ordering {
    a.display_status
        .cmp(&b.display_status)
        .then_with(|| natural_cmp(&a.name, &b.name))
        .then_with(|| a.id.cmp(&b.id))
}

/// The time elapsed since `since_ms`; empty if that is unknown.
fn format_elapsed(since_ms: u64, now_ms: u64) -> String {
    match since_ms {
        0 => String::new(),
        since => humanize_duration(Duration::from_millis(now_ms.saturating_sub(since))).to_lowercase(),
    }
}

fn problem_rows(snapshot: &Snapshot, now_ms: u64) -> Vec<Row> {
    let row = |problem: &Problem| {
        let subject = if problem.name.is_empty() { &problem.of } else { &problem.name };
        let since = format_elapsed(problem.since_ms, now_ms);
        let mut details = vec![problem.message.clone()];
        if !problem.command.is_empty() {
            details.push(format!("`{}` shows more.", problem.command));
        }
        if !snapshot.cluster.remedies.is_empty() {
            details.extend(["", "What to do:"].map(str::to_owned));
            details.extend(
                (1..).zip(&snapshot.cluster.remedies).map(|(step, remedy)| format!("{step}. {remedy}")),
            );
        }
        Row {
            kind: kind(&problem.of),
            id: problem.id.clone(),
            name: problem.name.clone(),
            display_status: if problem.severity == "warning" {
                DisplayStatus::Waiting
            } else {
                DisplayStatus::Bad
            },
            text: format!("{subject}\t{since}\t{}", problem.message),
            details: details.join("\n"),
            ..Row::default()
        }
    };
    // The snapshot's problems are already sorted.
    snapshot.problems.iter().map(row).collect()
}

/// Returns `name` if it is `service`, `task` or `node`. Other object kinds have no detail view and map to an empty
/// string.
fn kind(name: &str) -> &'static str {
    ["service", "task", "node"].into_iter().find(|kind| *kind == name).unwrap_or_default()
}

fn event_row(event: &Event, snapshot: &Snapshot, now_ms: u64) -> Row {
    let node = snapshot.nodes.get(&event.node).map_or(event.node.as_str(), |node| node.name.as_str());
    let is_bad =
        ["fail", "miss", "reject", "orphan", "health_status: unhealthy"].contains(&event.action.as_str());
    let description = format!("{} {}", event.kind, event.action);
    Row {
        // Treat a container event as an event of the container's task.
        kind: if event.service.is_empty() { kind(&event.kind) } else { "task" },
        id: event.id.clone(),
        name: event.name.clone(),
        display_status: if is_bad { DisplayStatus::Bad } else { DisplayStatus::Ended },
        text: format!(
            "{}\t{description}\t{}\t{node}\t{}",
            format_elapsed(event.at_ms, now_ms),
            event.name,
            event.message
        ),
        details: format!("{description}: {}\n{}", event.name, event.message.replace(", ", "\n")),
        ..Row::default()
    }
}

fn service_rows(snapshot: &Snapshot) -> impl Iterator<Item = Row> {
    snapshot.services.iter().filter(|(_, service)| !service.is_run).map(|(id, service)| {
        let tasks = match service.total {
            0 => format!("{}/{}", service.running, service.desired),
            total => format!("{}/{total} completed", service.completed),
        };
        let update =
            service.update.as_ref().filter(|update| update.is_open).map_or("", |update| update.state);
        Row {
            kind: "service",
            id: id.clone(),
            name: service.name.clone(),
            display_status: service.display_status,
            text: format!("{}\t{tasks}\t{update}\t{}\t{}", service.name, service.ports, service.image),
            ..Row::default()
        }
    })
}

fn task_rows(snapshot: &Snapshot, scope: Option<&str>, now_ms: u64) -> impl Iterator<Item = Row> {
    let past_tasks = snapshot.tasks.iter().filter(|(_, task)| task.is_past);
    let past_tasks: BTreeMap<(&str, &str), &String> =
        past_tasks.map(|(id, task)| ((task.service.as_str(), task.name.as_str()), id)).collect();
    let visible_tasks = snapshot
        .tasks
        .iter()
        .filter(move |(_, task)| scope.is_none_or(|scope| task.service == scope || task.node == scope));
    visible_tasks.map(move |(id, task)| {
        let node = snapshot.nodes.get(&task.node).map_or(task.node.as_str(), |node| node.name.as_str());
        let since = format_elapsed(task.since_ms, now_ms);
        Row {
            kind: "task",
            id: id.clone(),
            name: task.name.clone(),
            display_status: task.display_status,
            text: format!("{}\t{}\t{node}\t{since}\t{}", task.name, task.state, task.message),
            previous_task_id: past_tasks
                .get(&(task.service.as_str(), task.name.as_str()))
                .copied()
                .cloned()
                .unwrap_or_default(),
            ..Row::default()
        }
    })
}

fn node_rows(snapshot: &Snapshot) -> impl Iterator<Item = Row> {
    let mut counts: BTreeMap<&str, u32> = BTreeMap::new();
    for task in snapshot.tasks.values().filter(|task| !task.is_past) {
        *counts.entry(&task.node).or_default() += 1;
    }
    snapshot.nodes.iter().map(move |(id, node)| {
        let tasks = counts.get(id.as_str()).copied().unwrap_or_default();
        let role = if node.is_leader { "leader" } else { node.role.as_str() };
        let availability = if node.availability == "active" { "" } else { node.availability };
        let status = format!("{} {role} {availability}", node.status);
        Row {
            kind: "node",
            id: id.clone(),
            name: node.name.clone(),
            display_status: node.display_status,
            text: format!(
                "{}\t{}\t{tasks}\t{} of {}\t{} of {}",
                node.name,
                status.trim_end(),
                format_cpus(node.reserved_nano_cpus),
                format_cpus(node.nano_cpus),
                format_memory(node.reserved_memory_bytes),
                format_memory(node.memory_bytes)
            ),
            ..Row::default()
        }
    })
}
