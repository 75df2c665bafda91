//! The managers' view of volumes, for the commands that need it.

use crate::{Answered, Client, Context, pb};
use anyhow::Result;
use pb::change_volume_request::Action;
use std::io::IsTerminal as _;
use tonic::Code;

/// All volumes of the cluster.
pub async fn list(client: &mut Client) -> Result<pb::ListClusterVolumesResponse> {
    Ok(client.control.list_cluster_volumes(pb::ListClusterVolumesRequest {}).await.answered()?)
}

/// All volumes of the cluster, also on a worker. `None` if the node is in no cluster, or its managers are too old to
/// know them.
pub async fn list_if_known(cx: &Context) -> Result<Option<pb::ListClusterVolumesResponse>> {
    let mut client = rswarm_client::connect_or_masked(&cx.socket).await?;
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
        listed => Ok(Some(listed.answered()?)),
    }
}

/// Asks the managers to change a volume. Returns the volumes that move as a result.
pub async fn change(client: &mut Client, name: &str, action: Action) -> Result<Vec<pb::ClusterVolume>> {
    let request = pb::ChangeVolumeRequest { name: name.to_owned(), action: Some(action) };
    Ok(client.control.change_volume(request).await.answered()?.moving)
}

/// The volumes whose only current copy is on a node, given by its id.
pub fn homed_on<'a>(
    listed: &'a pb::ListClusterVolumesResponse,
    node: &'a str,
) -> impl Iterator<Item = (&'a pb::ClusterVolume, &'a [String])> {
    let volumes =
        listed.volumes.iter().filter_map(|listed| Some((listed.volume.as_ref()?, &listed.services[..])));
    volumes.filter(move |(volume, _)| volume.home == node && volume.scope == "single")
}

/// On a terminal, asks whether to abandon the data that services need on a node.
pub async fn confirms_abandoning(cx: &mut Context, node: &str) -> Result<bool> {
    // Removing a node must work in a broken cluster, too.
    let listed = if std::io::stdin().is_terminal() { list_if_known(cx).await.ok().flatten() } else { None };
    let needed =
        listed.iter().flat_map(|listed| homed_on(listed, node)).filter(|(_, services)| !services.is_empty());
    let needed: Vec<String> =
        needed.map(|(volume, services)| format!("{} ({})", volume.name, services.join(", "))).collect();
    Ok(needed.is_empty()
        || cx.confirms_removal(&format!(
            "the node, and its services will start without their data: {}",
            needed.join(", ")
        ))?)
}
