//! Merges the changes of a batch's steps, so that one request writes each manifest once, and creates one release of
//! each stack. A release from the middle of a request has never run, and must not become a rollback target.

use crate::model::{Done, Manifest, ObjectKind, ObjectRef, Release};
use crate::state::Change;

/// Appends a step's change to those of the earlier steps.
pub(super) fn push(changes: &mut Vec<Change>, mut change: Change) {
    match &mut change {
        Change::PutManifest(manifest) => {
            if let Some(earlier) = find_manifest(changes, manifest) {
                manifest.version = earlier.version;
                std::mem::swap(earlier, manifest);
                return;
            }
        }
        Change::AddRelease(release) => {
            let is_of_stack = |other: &Change| matches!(other, Change::AddRelease(other) if other.set.owner == release.set.owner);
            let position = changes.iter().position(is_of_stack);
            if let Some(Change::AddRelease(earlier)) = position.map(|position| changes.remove(position)) {
                absorb(release, *earlier);
            }
        }
        Change::CreateService(service) => forget_outcome(changes, &service.spec.name, Done::Removed),
        _ => {}
    }
    changes.push(change);
}

/// Takes a service that a step removes out of the releases of the earlier ones.
pub(super) fn forget_service(changes: &mut [Change], name: &str) {
    releases(changes).for_each(|release| release.forget_service(name));
    forget_outcome(changes, name, Done::Created);
}

/// Corrects the releases that list a change to a service, which a later step undoes. A release that kept listing a removal
/// would prune the service once it has succeeded.
fn forget_outcome(changes: &mut [Change], service: &str, undone: Done) {
    let object = ObjectRef::new(ObjectKind::Service, service);
    for release in releases(changes).filter(|release| release.change_of(object) == Some(undone)) {
        release.changes.remove(&object.to_string());
    }
}

fn releases(changes: &mut [Change]) -> impl Iterator<Item = &mut Release> {
    changes.iter_mut().filter_map(|change| match change {
        Change::AddRelease(release) => Some(&mut **release),
        _ => None,
    })
}

/// Finds an earlier step's write of the same object.
pub(super) fn find_manifest<'a>(changes: &'a mut [Change], manifest: &Manifest) -> Option<&'a mut Manifest> {
    changes.iter_mut().find_map(|change| match change {
        Change::PutManifest(other) if manifest.is_same_object(other) => Some(&mut **other),
        _ => None,
    })
}

/// Makes `release` stand for the `earlier` one too. Its set already has the objects that only that one named.
fn absorb(release: &mut Release, earlier: Release) {
    release.number = earlier.number;
    release.author = earlier.author;
    release.rollback_to = earlier.rollback_to;
    release.set.origin = earlier.set.origin;
    release.changes.extend(earlier.changes);
    release.unnamed.retain(|name| earlier.unnamed.contains(name));
    // Versions that the earlier step has created are not known before the entry has its index.
    release.versions.retain(|name, version| earlier.versions.get(name) == Some(version));
    release.other_sources.extend(earlier.other_sources);
    release.adopted.extend(earlier.adopted);
    release.adopted_file_objects.splice(..0, earlier.adopted_file_objects);
    release.overwritten_file_objects.splice(..0, earlier.overwritten_file_objects);
}
