//! Whether backups on nodes would survive the loss of the data, and what would change that.

use super::source::lasting_obstacle;
use super::{Destination, check_backup_is_off_node, destination_node};
use crate::ids::{NodeId, ServiceId};
use crate::model::{BackupPolicy, NodeStatus};
use crate::reconcile::volumes::moving_group_volumes;
use crate::rejection::Rejection;
use crate::rules::volume_use::{VolumeIndex, list};
use crate::state::State;

/// Why the policy's next backups to nodes will fail.
pub(crate) fn unusable_destinations(state: &State, policy: &BackupPolicy) -> Vec<String> {
    let reasons = policy.spec.destinations.iter().filter_map(|text| {
        let destination: Destination = text.parse().ok()?;
        let name = destination.node()?;
        let reason = match destination_node(state, name) {
            Ok(node) if node.status == NodeStatus::Left => format!("{name} has left the cluster"),
            // Only the node knows which disk has a directory, so the leader asks it.
            Ok(_) if matches!(destination, Destination::Directory { .. }) => return None,
            Ok(node) => return check_backup_is_off_node(state, &policy.volume, &node).err(),
            Err(rejection) => rejection.to_string(),
        };
        Some(format!(
            "backups of {} to {text} cannot work: {reason}; choose another destination",
            policy.describe()
        ))
    });
    reasons.map(|reason| format!("{reason} with `{} --to`", policy.command("set"))).collect()
}

/// Warns about a service's volumes whose backups cannot run.
pub(crate) fn service_warnings(state: &State, id: ServiceId) -> Vec<String> {
    let has_mounts = state.service(id).is_some_and(|service| service.spec.task.mounts().next().is_some());
    if !has_mounts || state.backup_policies().next().is_none() {
        return Vec::new();
    }

    let index = VolumeIndex::new(state);
    let policies = state.backup_policies().filter(|policy| !policy.volume.is_empty());
    let own = policies.filter(|policy| index.users(&policy.volume).any(|(unit, _)| unit.service.id == id));
    let warnings = own.filter_map(|policy| {
        let obstacle = lasting_obstacle(state, &index, &policy.volume)?;
        Some(format!("backups of {} cannot work: {obstacle}", policy.describe()))
    });
    warnings.collect()
}

/// Warns about the volumes that a move, which has just begun, takes to the node with their backups.
pub fn move_warnings(state: &State, name: &str) -> Vec<String> {
    let warnings = moving_group_volumes(state, name).into_iter().filter_map(|volume| {
        let target = state.node(volume.transfer.as_ref()?.target)?;
        state.is_backup_destination(&volume.name, target).then(|| {
            format!(
                "volume {0} moves to {1}, so backups on that node's own disk no longer protect it; choose another \
                 destination with `rswarm volume backup set {0} --to`",
                volume.name, target.hostname
            )
        })
    });
    warnings.collect()
}

/// Rejects the removal of a node that has the only backups of a volume or of the cluster.
pub(crate) fn check_node_removal(state: &State, id: NodeId) -> Result<(), Rejection> {
    let Some(node) = state.node(id).filter(|node| node.status != NodeStatus::Left) else { return Ok(()) };
    let policies = state.backup_policies().filter(|policy| {
        let stored =
            policy.repositories.iter().filter(|repository| repository.has_snapshots && !repository.is_lost);
        let mut places: Vec<_> = stored.map(|repository| &repository.destination).collect();
        // Until a new destination has a backup, the only ones are where the last run has put them.
        if places.is_empty() {
            let snapshots = policy.last_stored.iter().flat_map(|result| &result.stored);
            places.extend(
                snapshots
                    .map(|snapshot| &snapshot.destination)
                    .filter(|place| !policy.spec.destinations.contains(place)),
            );
        }
        !places.is_empty() && places.iter().all(|place| names_node(state, place, id))
    });
    let policies: Vec<_> = policies.collect();
    let Some(first) = policies.first() else { return Ok(()) };
    Err(Rejection::FailedPrecondition(format!(
        "node {} has the only backups of {}\nhelp: choose another destination with `{} --to` and run a backup, or use --force",
        node.hostname,
        list(policies.iter().map(|policy| policy.describe())),
        first.command("set")
    )))
}

/// The warning for the removal of a node that holds backups.
pub fn removal_warning(state: &State, node: NodeId) -> Option<String> {
    let policies = state.backup_policies().filter(|policy| {
        policy
            .repositories
            .iter()
            .any(|repository| repository.has_snapshots && names_node(state, &repository.destination, node))
    });
    let policies: Vec<_> = policies.collect();
    let command = policies.first()?.command("set");
    let subjects = list(policies.iter().map(|policy| policy.describe()));
    let host = &state.node(node)?.hostname;
    Some(format!(
        "{host} held backups of {subjects}; choose another destination with `{command} --to`, and run them again"
    ))
}

fn names_node(state: &State, destination: &str, id: NodeId) -> bool {
    let node =
        destination.parse::<Destination>().ok().and_then(|destination| destination.find_node(state).ok()?);
    node.is_some_and(|node| node.id == id)
}
