//! Looks up what a node needs in order to use a destination: the credentials, and the address of a destination node.

use bytes::Bytes;
use rswarm_control::State;
use rswarm_control::admission::Rejection;
use rswarm_control::reconcile::backups::{self, Destination};
use rswarm_proto::v1 as pb;
use tonic::Status;

/// Reads the backup credentials file from the named secret. Returns no bytes if the name is empty.
pub fn credentials(state: &State, secret: &str) -> Result<Bytes, Status> {
    let file =
        backups::credentials_file(state, secret).map_err(|error| Status::not_found(error.to_string()))?;
    Ok(Bytes::copy_from_slice(file))
}

/// Parses a user-supplied backup destination and, if it is a node, looks up its address. Fails if that node is down.
pub fn destination(
    state: &State,
    destination: &str,
    credentials: &[u8],
) -> Result<pb::BackupDestination, Status> {
    let parsed =
        destination.parse::<Destination>().map_err(|error| Status::invalid_argument(error.to_string()))?;
    let name = destination.to_owned();
    let credentials = Bytes::copy_from_slice(credentials);
    let resolved = pb::BackupDestination { name, credentials, ..Default::default() };
    let node = parsed.find_node(state)
        .map_err(|error| match error {
Rejection::NotFound(_) if matches!(parsed, Destination::Node(_)) => Status::failed_precondition(format!(
            "{error}; to read the backups of a removed node, copy its /var/lib/rswarm/backups to another node, and \
             pass --from node:NAME"
)),
_ => Status::failed_precondition(error.to_string()),
})?;
    let Some(node) = node else { return Ok(resolved) };
    let directory = if let Destination::Directory { path, .. } = parsed { path } else { String::new() };
    if node.status.is_lost() {
        return Err(Status::failed_precondition(format!("node {} is down", node.hostname)));
    }
    Ok(pb::BackupDestination {
        node: node.id.to_string(),
        node_addr: node.addr.clone(),
        directory,
        ..resolved
    })
}

/// Like [`destination`], and notes whether its node has the data of `volume`, and whether it has had its backups.
pub fn destination_for_writing(
    state: &State,
    volume: &str,
    name: &str,
    credentials: &[u8],
) -> Result<pb::BackupDestination, Status> {
    let mut resolved = destination(state, name, credentials)?;
    let node = resolved.node.parse().ok().and_then(|id| state.node(id));
    resolved.needs_other_disk =
        node.is_some_and(|node| backups::check_backup_is_off_node(state, volume, node).is_err());
    let repository = state.backup_policy(volume).and_then(|policy| policy.repository(name));
    resolved.was_used = repository.is_some_and(|repository| repository.has_snapshots || repository.is_lost);
    Ok(resolved)
}
