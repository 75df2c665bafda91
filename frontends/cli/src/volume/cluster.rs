//! Helpers that query and change volumes cluster-wide, through the managers.

use crate::{Client, Context, IntoMessage, pb};
use anyhow::Result;
use pb::change_volume_request::Action;
use std::collections::BTreeSet;
use std::io::IsTerminal as _;
use std::time::{Duration, Instant};
use tonic::Code;

/// How long to wait for tasks to stop using the previous copy of a volume.
const STOP_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// All volumes of the cluster.
pub async fn list(client: &mut Client) -> Result<pb::ListClusterVolumesResponse> {
    Ok(client.control.list_cluster_volumes(pb::ListClusterVolumesRequest {}).await.into_message()?)
}

/// Lists all volumes in the cluster; this also works on a worker. Returns `None` if the node is not in a cluster,
/// access is denied, or the managers are too old to track volumes.
pub async fn list_if_tracked(cx: &Context) -> Result<Option<pb::ListClusterVolumesResponse>> {
    let mut client = cx.connect_or_masked().await?;
    if client.brief_status().await?.state() != pb::status_response::State::Active {
        return Ok(None);
    }
    match client.control.list_cluster_volumes(pb::ListClusterVolumesRequest {}).await {
        Err(status)
            if [Code::Unimplemented, Code::FailedPrecondition, Code::PermissionDenied]
                .contains(&status.code()) =>
        {
            Ok(None)
        }
        listed => Ok(Some(listed.into_message()?)),
    }
}

/// Asks the managers to change a volume. Returns the volumes that move as a result.
pub async fn change_volume(
    client: &mut Client,
    name: &str,
    action: Action,
) -> Result<pb::ChangeVolumeResponse> {
    let request = pb::ChangeVolumeRequest { name: name.to_owned(), action: Some(action) };
    Ok(client.control.change_volume(request).await.into_message()?)
}

/// Switches a volume to another copy, and waits until the tasks that write to the previous one have stopped.
pub async fn switch_copy(cx: &mut Context, client: &mut Client, name: &str, action: Action) -> Result<()> {
    let current = |listed: pb::ListClusterVolumesResponse| {
        listed.volumes.into_iter().find(|listed| listed.name == name)
    };
    let before = current(list(client).await?).unwrap_or_default();
    let home =
        before.volume.as_ref().filter(|it| it.scope == "single").map(|it| (it.home.clone(), it.generation));
    let request = pb::ListTasksRequest { services: before.services, brief: true, ..Default::default() };
    let running = async |client: &mut Client| {
        let listed = client.tasks(request.clone()).await?;
        let is_home = |node: &String| {
            home.as_ref().is_some_and(|(home, _)| home == node) && !listed.lost_nodes.contains(node)
        };
        let tasks = listed
            .tasks
            .iter()
            .filter(|task| task.observed() == pb::Observed::Running && is_home(&task.node));
        anyhow::Ok(tasks.map(|task| task.id.clone()).collect::<BTreeSet<String>>())
    };
    let displaced = if request.services.is_empty() { BTreeSet::new() } else { running(client).await? };
    change_volume(client, name, action).await?;
    let after = current(list(client).await?).and_then(|listed| listed.volume);
    let restarts =
        after.zip(before.volume).is_some_and(|(after, before)| after.restart_before > before.restart_before);
    let mut progress = cx.new_progress();
    let deadline = Instant::now() + STOP_TIMEOUT;
    while restarts && !displaced.is_empty() && !running(client).await?.is_disjoint(&displaced) {
        if Instant::now() >= deadline {
            progress.clear(&mut cx.err)?;
            return Ok(cx.print_warnings(&[format!(
                "tasks still run on the former copy of {name}; see `rswarm status`"
            )])?);
        }
        progress.redraw(&mut cx.err, vec![format!("{name}: stopping the tasks on its former copy")])?;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(progress.clear(&mut cx.err)?)
}

/// The volumes whose only up-to-date copy is on the node with the given ID.
pub fn volumes_only_on<'a>(
    listed: &'a pb::ListClusterVolumesResponse,
    node: &'a str,
) -> impl Iterator<Item = (&'a pb::ClusterVolume, &'a [String])> {
    let volumes =
        listed.volumes.iter().filter_map(|listed| Some((listed.volume.as_ref()?, &listed.services[..])));
    volumes.filter(move |(volume, _)| volume.home == node && volume.scope == "single")
}

/// Asks the user to confirm removing a node that holds the only current copy of volumes in use. Returns `true` without
/// asking if standard input is not a terminal.
pub async fn confirm_data_loss(cx: &mut Context, node: &str) -> Result<bool> {
    // Ignore errors, because removing a node must also work in a broken cluster.
    let listed = if std::io::stdin().is_terminal() { list_if_tracked(cx).await.ok().flatten() } else { None };
    let needed = listed
        .iter()
        .flat_map(|listed| volumes_only_on(listed, node))
        .filter(|(_, services)| !services.is_empty());
    let needed: Vec<String> =
        needed.map(|(volume, services)| format!("{} ({})", volume.name, services.join(", "))).collect();
    Ok(needed.is_empty()
        || cx.confirm_removal(&format!(
            "the node; its services will start without their data: {}",
            needed.join(", ")
        ))?)
}
