//! Removes the volumes of an apply set, such as a stack, from this node.

use super::volume_reports;
use rswarm_containers::executor::Executor;
use rswarm_containers::volume::{Error, VolumeStore};
use rswarm_control::model::{CopyLocation, same_namespace, sibling};
use rswarm_control::reconcile::volumes::matches_volume_pattern;
use rswarm_control::rules::volume_copies::CopyStep;
use rswarm_proto::v1 as pb;

/// The volume label that holds the name of the owning apply set.
const OWNER_LABEL: &str = "com.docker.stack.namespace";

/// Removes the selected volumes of the stack `owner` and their stale copies, except those that are still in use.
pub(super) fn remove(
    executor: &Executor,
    volumes: &VolumeStore,
    pb::RemoveVolumesRequest { owner, needed, external, only }: &pb::RemoveVolumesRequest,
) -> Result<pb::RemoveVolumesResponse, Error> {
    let mut response = pb::RemoveVolumesResponse::default();
    let is_selected = |name: &String| {
        !external.contains(name)
            && (only.is_empty() || only.iter().any(|pattern| matches_volume_pattern(pattern, name)))
    };
    let is_owned = |name: &String, label: Option<&String>| match label {
        Some(label) => sibling(name, label) == *owner,
        // It was imported or created for the project before its first deployment.
        None => only.contains(name) && name.starts_with(&format!("{owner}_")),
    };
    for volume in volumes.list()? {
        if !is_owned(&volume.name, volume.spec.labels.get(OWNER_LABEL)) {
            if only.contains(&volume.name) && same_namespace(&volume.name, owner) && is_selected(&volume.name)
            {
                response.spared.push(volume.name);
            }
            continue;
        }
        if !is_selected(&volume.name) {
            response.spared.push(volume.name);
            continue;
        }
        if needed.contains(&volume.name) {
            response.kept.push(format!("volume {} is used by a service of another stack", volume.name));
            continue;
        }
        match volumes.remove(&volume.name, || tasks_using_volume(executor, &volume.name)) {
            Ok(()) => response.removed.push(volume.name),
            Err(Error::NotFound(_)) => {}
            Err(error) => response.kept.push(error.to_string()),
        }
    }
    for copy in volumes.list_copies(&Default::default())?.into_values().flatten() {
        let is_own =
            || is_owned(&copy.name, volumes.stale_labels(&copy.name, copy.generation).get(OWNER_LABEL));
        if copy.location == CopyLocation::Stale
            && !needed.contains(&copy.name)
            && is_selected(&copy.name)
            && is_own()
        {
            volumes.apply(&copy.name, CopyStep::Delete(copy.location, copy.generation), 0, Vec::new)?;
            response.removed.push(copy.name);
        }
    }
    response.removed.sort();
    response.removed.dedup();
    Ok(response)
}

/// The names of the tasks whose containers use the volume.
fn tasks_using_volume(executor: &Executor, volume: &str) -> Vec<String> {
    let containers = executor.list().into_iter();
    let containers =
        containers.filter(|container| volume_reports::container_volumes(container).contains(volume));
    containers.map(|container| container.labels.get("rswarm.task").cloned().unwrap_or(container.id)).collect()
}
