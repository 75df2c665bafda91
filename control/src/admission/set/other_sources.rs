//! One stack can have objects from `up`, `stack deploy` and manifests, which follow different rules, for example for
//! volumes. Its rollback declares them all in one set, and has to keep them apart.

use super::OwnedObjects;
use super::draft::{Draft, Entry};
use crate::model::{Declaration, DeclaredSet, ObjectKind, ObjectRef, Release};
use crate::state::{Change, Object, State};
use std::collections::BTreeMap;

/// The value of [`Release::other_sources`] for a set that has been applied.
pub(super) fn record(after: &State, set: &DeclaredSet) -> BTreeMap<String, Declaration> {
    let owned = OwnedObjects::for_owner(after, &set.owner);
    let services = owned
        .services
        .iter()
        .map(|service| (ObjectRef::new(ObjectKind::Service, &service.spec.name), &service.declaration));
    let cron_jobs =
        owned.cron_jobs.iter().map(|job| (ObjectRef::new(ObjectKind::CronJob, &job.name), &job.declaration));
    let file_objects = owned.file_objects.iter().map(|file_object| {
        (ObjectRef::new(file_object.kind.into(), &file_object.name), &file_object.declaration)
    });

    let others = services.chain(cron_jobs).chain(file_objects).filter_map(|(object, declaration)| {
        let declaration = declaration.as_ref().filter(|_| after.stores_history())?;
        let has_tasks = matches!(object.kind, ObjectKind::Service | ObjectKind::CronJob);
        let differs = declaration.source_kind() != set.source_kind()
            || (has_tasks && declaration.compose.is_some() != set.compose.is_some());
        (differs && set.declares(object)).then(|| (object.to_string(), declaration.clone()))
    });
    others.collect()
}

/// Gives the objects of a rollback the sources that they had in its `target`.
pub(super) fn restore(draft: &mut Draft<'_>, target: &Release) {
    for entry in &mut draft.entries {
        let (object, declaration) = match entry {
            Entry::Change(Change::Declare { object, declaration }) => {
                (reference(&draft.end, *object), declaration)
            }
            Entry::Change(Change::PutCronJob { job, declaration: Some(declaration), .. }) => {
                (Some(ObjectRef::new(ObjectKind::CronJob, &job.name)), declaration)
            }
            _ => continue,
        };
        if let Some(source) = object.and_then(|object| target.other_sources.get(&object.to_string())) {
            declaration.origin.clone_from(&source.origin);
            // Anonymous volumes that were renewed since are data, and stay.
            let existing = object.and_then(|object| {
                draft.before.service_by_name(object.name)?.declaration.as_ref()?.compose.clone()
            });
            declaration.compose = source.compose.clone().map(|project| existing.unwrap_or(project));
        }
    }
}

fn reference(state: &State, object: Object) -> Option<ObjectRef<'_>> {
    match object {
        Object::Service(id) => {
            state.service(id).map(|service| ObjectRef::new(ObjectKind::Service, &service.spec.name))
        }
        Object::FileObject(id) => state
            .file_object(id)
            .map(|file_object| ObjectRef::new(file_object.kind.into(), &file_object.name)),
        _ => None,
    }
}
