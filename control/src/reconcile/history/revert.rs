//! What a rollback keeps: it reverts code and configuration, but not what was rotated since.

use crate::ids::FileObjectId;
use crate::model::{
    FileObject, FileObjectVersion, FileReference, Revision, RevisionCause, Service, ServiceSpec, TaskSpec,
};
use crate::reconcile::orchestrator::one_shot;
use crate::state::State;
use std::sync::Arc;

/// Gives `spec`, which restores `target`, the secrets and configs that were rotated since that was replaced.
pub(crate) fn keep_rotated_data(state: &State, service: &Service, target: &Revision, spec: &mut ServiceSpec) {
    // A one-shot service gets no revision for a rotation, so it may have missed any.
    let is_one_shot = one_shot::is_one_shot(state, service);
    for file in spec.file_references_mut() {
        let Some(file_object) = state.file_object(file.file_object) else {
            keep_data_of_removed(state, service, file);
            continue;
        };
        let in_use = service.desired_spec().task.matching_file_reference(file);
        let rotation = file_object.versions.iter().rfind(|(number, version)| {
            // A stack's rollback restores a rotation as a new version, while a service may still have the original.
            let is_ahead = |used: &FileReference| {
                used.version < **number && !state.has_same_data(used.payload, version.payload)
            };
            let was_undone = version.created_at < target.replaced_at || in_use.is_some_and(is_ahead);
            !version.rejected
                && (is_one_shot || !was_undone)
                && is_rotation(state, service, file_object, version)
        });
        if let Some((number, version)) = rotation
            && *number > file.version
            && !state.has_same_data(version.payload, file.payload)
        {
            file.version = *number;
            file.payload = version.payload;
        }
    }
}

/// Gives the file of a removed secret or config its last data, if that came with a rotation. If the object was created
/// again with the same data, the file follows that one.
fn keep_data_of_removed(state: &State, service: &Service, file: &mut FileReference) {
    let specs = service.previous.iter().map(|revision| &revision.spec).chain([&service.spec]);
    let revisions = specs.zip(service.records());
    let uses: Vec<_> = revisions
        .filter_map(|(spec, record)| Some((spec.task.matching_file_reference(file)?, record.cause)))
        .collect();
    if let Some((last, _)) = uses.last()
        && last.version > file.version
        && uses.iter().any(|(used, cause)| used.version == last.version && *cause == RevisionCause::Rotation)
    {
        file.version = last.version;
        file.payload = last.payload;
    }

    let mut current = service.desired_spec().task.file_references();
    let successor = current.find(|current| current.name == file.name && current.target == file.target);
    if let Some(successor) =
        successor.filter(|successor| state.has_same_data(successor.payload, file.payload))
    {
        file.file_object = successor.file_object;
        file.version = successor.version;
        file.payload = successor.payload;
    }
}

/// Gives `spec`, which restores `target` within the current version, the rotations that a later return to that version
/// has kept.
pub(crate) fn keep_data_of_return(
    state: &State,
    service: &Service,
    target: &Revision,
    spec: &mut ServiceSpec,
) {
    let version = service.current_record().version;
    let mut revisions = service.previous.iter().zip(service.records());
    let other = revisions.rfind(|(_, record)| record.version != version);
    let Some((other, _)) = other.filter(|(other, _)| other.number > target.number) else { return };
    let next = service.previous.iter().find(|revision| revision.number > other.number);
    let returned = next.map_or(&service.spec, |revision| &revision.spec);

    for file in spec.file_references_mut() {
        let kept = returned.task.matching_file_reference(file).filter(|kept| kept.version > file.version);
        if let Some(kept) = kept.filter(|kept| is_rotated(state, service, kept)) {
            file.version = kept.version;
            file.payload = kept.payload;
        }
    }
}

/// What a stack's rollback does with a service whose canary it undoes.
pub(crate) enum CanaryReversion {
    /// The stable tasks stay, even if the release has older secrets and configs.
    Stable(Arc<TaskSpec>),
    /// They lack a later rotation, which needs its own canary.
    Rotated,
}

/// Returns `None` unless `task` is the service's stable one, apart from data that the rollback has not `restored`.
pub(crate) fn revert_canary(
    state: &State,
    service: &Service,
    task: &TaskSpec,
    restored: &[FileObjectId],
) -> Option<CanaryReversion> {
    let stable = match service.active_canary().and(service.stable_revision()) {
        _ if *service.spec.task == *task => return None,
        Some(stable) => &stable.spec.task,
        None if service.has_undone_canary() => &service.spec.task,
        None => return None,
    };

    // A restart during the canary has replaced only the canary's tasks.
    let mut task = TaskSpec { force: stable.force, ..task.clone() };
    let mut is_rotated = false;
    for (_, file) in task.containers.iter_mut().flat_map(|container| container.options.file_references_mut())
    {
        if let Some(running) =
            stable.matching_file_reference(file).filter(|running| !restored.contains(&running.file_object))
        {
            is_rotated |= state.is_current_data(file) && !state.is_current_data(running);
            file.version = running.version;
            file.payload = running.payload;
        }
    }
    (task == **stable)
        .then(|| if is_rotated { CanaryReversion::Rotated } else { CanaryReversion::Stable(stable.clone()) })
}

/// Whether a file's data comes from anything but a deployment of the service's own stack.
pub(crate) fn is_rotated(state: &State, service: &Service, file: &FileReference) -> bool {
    let Some(file_object) = state.file_object(file.file_object) else { return false };
    file_object
        .versions
        .get(&file.version)
        .is_some_and(|version| is_rotation(state, service, file_object, version))
}

/// Returns `spec` with the current data of the secrets and configs that it has in common with `old`.
pub(crate) fn with_current_data(state: &State, old: &ServiceSpec, mut spec: ServiceSpec) -> ServiceSpec {
    for file in spec.file_references_mut().filter(|file| old.task.matching_file_reference(file) == Some(file))
    {
        if let Some((number, current)) =
            state.file_object(file.file_object).map(|file_object| file_object.current_version())
        {
            file.version = number;
            file.payload = current.payload;
        }
    }
    spec
}

fn is_rotation(
    state: &State,
    service: &Service,
    file_object: &FileObject,
    version: &FileObjectVersion,
) -> bool {
    let owners = service.declaration.as_ref().zip(file_object.declaration.as_ref());
    let Some((stack, _)) = owners.filter(|(one, other)| one.owner == other.owner) else { return true };

    super::file_objects::is_rotation(state, &stack.owner, version)
}
