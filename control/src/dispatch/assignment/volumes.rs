//! The part of a node's assignment that concerns volumes.

use crate::ids::{NodeId, PayloadId};
use crate::model::{Mount, Service, Task, Volume, VolumeKind, VolumeOrigin, VolumeScope, VolumeState};
use crate::rules::volume_copies::{AssignedMove, AssignedVolume, MoveImage, VolumeRole};
use crate::rules::volume_use::{self, VolumeIndex};
use crate::state::State;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The information that a node needs to set up a task's mounts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskStorage {
    /// The volumes for which the task needs the up-to-date copy, even if it only reads.
    pub needs_current_copy: BTreeSet<String>,
    /// The sources of bind mounts that are created if they are missing.
    pub create_paths: BTreeSet<String>,
    /// The name prefix of the slot's anonymous volumes; empty if they are removed with the task.
    pub anonymous_prefix: String,
    /// The volumes that have received a newer upload than the one in the task's spec.
    pub superseded_uploads: BTreeSet<String>,
}

/// How long after a service is created its missing read-only bind sources are still created. After that, a missing
/// source means that the node lacks the files.
const BIND_CREATION_WINDOW: std::time::Duration = std::time::Duration::from_secs(600);

impl TaskStorage {
    pub(super) fn from_task(state: &State, task: &Task) -> Self {
        let mut storage = Self::default();
        let Some(service) = state.service(task.service).filter(|_| task.is_live()) else { return storage };
        storage.anonymous_prefix = volume_use::anonymous_prefix(service, task.slot).unwrap_or_default();
        storage.superseded_uploads = crate::rules::uploads::superseded_volumes(state, task);
        let compose = service.declaration.as_ref().and_then(|declaration| declaration.compose.as_ref());
        for used in
            volume_use::task_volume_uses(state, task).into_iter().filter(volume_use::VolumeUse::needs_current)
        {
            let is_new = state.volume(&used.name).is_some_and(|volume| {
                // Create a directory only the first time. If it is missing later, its disk may just be unmounted.
                volume.scope != VolumeScope::Shared && volume.origin != VolumeOrigin::Stored
            });
            if used.kind.is_managed() {
                storage.needs_current_copy.insert(used.name);
            } else if is_new
                && used.kind == VolumeKind::HostPath
                && compose.is_some_and(|it| it.create_paths.contains(&used.source))
            {
                storage.create_paths.insert(used.source);
            }
        }
        for container in &task.spec.containers {
            let is_bound = |path: &&String| {
                container
                    .mounts
                    .iter()
                    .any(|mount| matches!(mount, Mount::Bind { source, .. } if source == *path))
            };
            storage.create_paths.extend(container.options.created_sources.iter().filter(is_bound).cloned());
        }
        if task.restarts == 0 && task.meta.created_at <= service.meta.created_at.after(BIND_CREATION_WINDOW) {
            let inputs = task.spec.mounts().filter_map(Mount::read_only_data_path);
            let inputs = inputs.filter(|path| compose.is_some_and(|it| it.create_paths.contains(*path)));
            storage.create_paths.extend(inputs.map(str::to_owned));
        }
        storage
    }
}

/// The volumes that a node stores, is receiving, or must mount. `credential` looks up the registry credentials for
/// a volume's namespace and an image.
pub(super) fn assigned_volumes(
    state: &State,
    node: NodeId,
    credential: impl Fn(&str, &str) -> Option<PayloadId>,
) -> BTreeMap<String, AssignedVolume> {
    if state.volume_map().is_empty() {
        return BTreeMap::new();
    }
    let of_tasks = state
        .tasks_on(node)
        .filter(|task| task.is_live())
        .flat_map(|task| volume_use::task_volume_uses(state, task));
    let mut names: BTreeSet<String> = of_tasks.map(|used| used.name).collect();
    names.extend(state.copies_on(node).map(|copy| copy.name));
    names.extend(state.volumes_at(node).map(|volume| volume.name.clone()));
    let is_target =
        |volume: &Volume| volume.transfer.as_ref().is_some_and(|transfer| transfer.target == node);
    let assigned = |volume: &Arc<Volume>| {
        let is_settled = volume.origin == VolumeOrigin::Stored;
        let has_deleted_copy = volume.has_deleted_copy_on(node);
        let role = match (volume.scope, volume.state) {
            _ if has_deleted_copy => VolumeRole::Away,
            (VolumeScope::Single, VolumeState::Placed) if volume.home == Some(node) => VolumeRole::Home,
            (VolumeScope::Single, VolumeState::Placed) if is_settled => VolumeRole::Away,
            (VolumeScope::Single, _) => VolumeRole::Unknown,
            _ => VolumeRole::Independent,
        };
        let local_stale_copies = || volume.stale.iter().filter(|copy| copy.node == node);
        let transfer = volume.transfer.as_ref().filter(|_| role == VolumeRole::Home || is_target(volume));
        let transfer = transfer.and_then(|transfer| {
            let peer = state.node(if is_target(volume) { volume.home? } else { transfer.target })?;
            Some(AssignedMove {
                generation: transfer.generation,
                peer: peer.id,
                peer_addr: peer.addr.clone(),
                is_finalizing: transfer.finalizing,
                base_generation: local_stale_copies()
                    .filter(|copy| copy.expires_at.is_some())
                    .map(|copy| copy.generation)
                    .max()
                    .unwrap_or(0),
                images: if is_target(volume) { images(state, volume, &credential) } else { Vec::new() },
            })
        });
        let Volume { name, generation, origin, source_generation, aborted, .. } = Volume::clone(volume);
        let discard = local_stale_copies().filter(|copy| copy.discard).map(|copy| copy.generation).collect();
        (
            name.clone(),
            AssignedVolume {
                name,
                role,
                generation,
                origin: if has_deleted_copy { VolumeOrigin::Empty } else { origin },
                source_generation,
                aborted_generation: aborted,
                discarded_generations: discard,
                active_move: transfer,
            },
        )
    };
    let volumes = names.iter().filter_map(|name| state.volume(name));
    volumes.filter(|volume| volume.kind.is_managed()).map(assigned).collect()
}

fn images(
    state: &State,
    volume: &Volume,
    credential: impl Fn(&str, &str) -> Option<PayloadId>,
) -> Vec<MoveImage> {
    let index = VolumeIndex::around_volume(state, &volume.name);
    let members =
        index.users(&volume.name).filter(|(unit, used)| used.in_placement_group && unit.is_active());
    let services: Vec<&Arc<Service>> = members.map(|(unit, _)| &unit.service).collect();
    let images =
        services.iter().flat_map(|service| &service.spec.task.containers).map(|container| MoveImage {
            image: container.image.clone(),
            digest: container.image_digest.clone(),
            uses_private_images: container.uses_private_images,
            registry_credential: credential(&volume.name, &container.image),
        });
    images.collect::<BTreeSet<_>>().into_iter().collect()
}
