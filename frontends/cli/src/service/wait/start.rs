//! The end of `up --detach`: as in Compose, the next command finds the new containers, though they may not be ready.

use super::dependencies::{POLL_INTERVAL, fetch};
use super::{SeenCanaries, WaitOptions, WaitTarget};
use crate::{Client, Context};
use anyhow::{Result, ensure};
use rswarm_client::decode_all;
use rswarm_control::model::{Observed, PendingReason, Service, Task, TaskReason};
use rswarm_proto::v1 as pb;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// The time that the managers get to create and place a task.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);
/// A start that takes longer shows its progress.
const SILENT_TIME: Duration = Duration::from_secs(2);

/// Waits until each service has started a container of its current spec. Once no node works toward that, it warns about
/// the others, which the cluster keeps trying to start.
///
/// # Errors
/// As in Compose, if an image cannot be pulled, or is for another platform.
pub async fn wait_for_start(
    cx: &mut Context,
    client: &mut Client,
    targets: &[WaitTarget],
    options: &WaitOptions,
) -> Result<()> {
    let started = Instant::now();
    let mut last_active = started;
    let mut shown = BTreeSet::new();
    loop {
        let mut services = fetch(client, targets).await?;
        services.retain(|service| service.effective_mode().replicas() != Some(0) && !service.is_stopped());
        if services.is_empty() {
            return Ok(());
        }

        let tasks = reachable_tasks(client, &services).await?;
        services.retain(|service| !has_started(service, &tasks));
        if tasks
            .iter()
            .any(|task| is_in_transition(task) && services.iter().any(|service| service.id == task.service))
        {
            last_active = Instant::now();
        }

        let waiting = services.iter().filter_map(|service| newest_task(service, &tasks));
        let is_late = started.elapsed() > options.timeout(SeenCanaries::default());
        if services.is_empty() || last_active.elapsed() > IDLE_TIMEOUT || is_late {
            let (errors, warnings): (Vec<_>, Vec<_>) =
                waiting.map(|task| hindered_task(task, &tasks)).partition(|task| lacks_image(task));
            cx.print_warnings(&Vec::from_iter(warnings.into_iter().map(describe_obstacle)))?;
            let errors = Vec::from_iter(errors.into_iter().map(describe_obstacle));
            ensure!(errors.is_empty(), errors.join("\n"));
            return Ok(());
        }
        for task in waiting.filter(|task| started.elapsed() > SILENT_TIME && shown.insert(task.service)) {
            options
                .print_notes(cx, &[format!("waiting for {} to start ({})", task.name(), task.observed)])?;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn reachable_tasks(client: &mut Client, services: &[Service]) -> Result<Vec<Task>> {
    let services = services.iter().map(|service| service.id.to_string()).collect();
    let response = client.tasks(pb::ListTasksRequest { services, ..Default::default() }).await?;
    let mut tasks: Vec<Task> = decode_all(response.tasks)?;
    tasks.retain(|task| task.node.is_none_or(|node| !response.lost_nodes.contains(&node.to_string())));
    Ok(tasks)
}

fn is_current(service: &Service, task: &Task) -> bool {
    task.service == service.id && task.spec_version == service.spec_version
}

fn newest_task<'a>(service: &Service, tasks: &'a [Task]) -> Option<&'a Task> {
    tasks.iter().filter(|task| is_current(service, task)).max_by_key(|task| task.meta.number)
}

fn has_started(service: &Service, tasks: &[Task]) -> bool {
    let runs =
        |task: &Task| task.is_wanted() && matches!(task.observed, Observed::Starting | Observed::Running);
    tasks.iter().any(|task| is_current(service, task) && runs(task))
        || newest_task(service, tasks).is_some_and(|task| task.observed == Observed::Completed)
}

/// Whether a node is stopping the task, or preparing it for its slot's first attempt.
fn is_in_transition(task: &Task) -> bool {
    let is_unhindered = task.failures == 0 && task.note.is_empty() && task.status.error.is_empty();
    let is_preparing = (Observed::Assigned..Observed::Ready).contains(&task.observed) && is_unhindered;
    is_preparing || (task.is_live() && !task.is_wanted())
}

/// The task that shows why `newest` does not run: itself, or the attempt before it.
fn hindered_task<'a>(newest: &'a Task, tasks: &'a [Task]) -> &'a Task {
    let attempts = tasks
        .iter()
        .filter(|task| task.service == newest.service && task.spec_version == newest.spec_version);
    let failed =
        attempts.filter(|task| newest.failures > 0 && !task.is_live()).max_by_key(|task| task.meta.number);
    failed.unwrap_or(newest)
}

fn lacks_image(task: &Task) -> bool {
    task.reason() == Some(TaskReason::PullFailed)
        || task.status.pending_reason == Some(PendingReason::Platform)
}

fn describe_obstacle(task: &Task) -> String {
    let service = &task.service_name;
    format!("{service} does not run yet: {}; see `rswarm why {service}`", task.status_text())
}
