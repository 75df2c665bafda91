//! Finds the running tasks that a Compose command acts on.

use crate::stack::{cron_jobs, short_names};
use crate::{Client, Failure, pb};
use anyhow::Result;
use rswarm_client::decode_all;
use rswarm_control::model::{Observed, Slot, Task};

/// The tasks of the set that have a running container on a reachable node, ordered by service and slot.
pub async fn tasks(client: &mut Client, set: &pb::SetSummary) -> Result<Vec<Task>> {
    let listed = cron_jobs::tasks(client, set).await?;
    let is_lost = |task: &Task| task.node.is_some_and(|node| listed.lost_nodes.contains(&node.to_string()));

    let mut tasks: Vec<Task> = decode_all(listed.tasks)?;
    tasks.retain(|task| matches!(task.observed, Observed::Starting | Observed::Running) && !is_lost(task));
    tasks.sort_by_key(|task| (task.service_name.clone(), !task.is_wanted(), task.slot));
    Ok(tasks)
}

/// The running tasks of one service, or only those in the slot `index`. There is at least one.
pub async fn replicas(
    client: &mut Client,
    project: &str,
    key: &str,
    index: Option<u32>,
) -> Result<Vec<Task>> {
    let set = short_names::select(client, project, &[key.to_owned()]).await?;
    let mut tasks = tasks(client, &set).await?;
    tasks.retain(|task| index.is_none_or(|slot| task.slot == Slot::Replica(slot)));

    if tasks.is_empty() {
        let place = index.map(|slot| format!(" in slot {slot}")).unwrap_or_default();
        let failure = Failure::general(format!("`{key}` has no running task{place}"));
        return Err(failure.with_help(format!("see `rswarm compose -p {project} ps --all {key}`")).into());
    }
    Ok(tasks)
}
