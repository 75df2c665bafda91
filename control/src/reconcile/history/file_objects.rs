//! The history of a stack's secrets and configs.
//!
//! A release stores the values from the project's files, so that the next deployment can tell whether a file has
//! changed. A rotated value is either still current, or was saved in the release that overwrote it.

use crate::ids::PayloadId;
use crate::model::{
    CERTIFICATE_LABEL, DeclaredSet, FileObjectKind, FileObjectSpec, FileObjectVersion, ObjectRef, Release,
    ReleaseOutcome,
};
use crate::state::State;
use std::collections::BTreeSet;
use std::sync::Arc;

/// What a stack's rollback does with a secret or config.
pub(crate) struct FileObjectReversion {
    /// The value that it declares. Declaring the last one again changes nothing, and so keeps a rotation.
    pub applied: PayloadId,
    /// The value that its release stores as the file's.
    pub recorded: PayloadId,
}

/// Decides on a secret or config that `target` declares as `spec`.
pub(crate) fn revert(state: &State, target: &Release, spec: &FileObjectSpec) -> FileObjectReversion {
    let owner = &target.set.owner;
    let recreated = state
        .file_object_by_name(spec.kind, &spec.name)
        .filter(|file_object| file_object.declaration.is_none());
    if let Some(file_object) = recreated {
        return FileObjectReversion {
            applied: file_object.current_version().1.payload,
            recorded: spec.payload,
        };
    }
    // An earlier certificate may have expired, so its renewal counts as a rotation.
    let is_certificate = spec.labels.contains_key(CERTIFICATE_LABEL)
        && state
            .file_object_by_name(spec.kind, &spec.name)
            .is_some_and(|file_object| file_object.is_certificate());
    let is_kept = is_certificate || rotated_value(state, owner, spec).is_some();
    if let Some(last) = last_declared(state, owner, spec).filter(|_| is_kept) {
        return FileObjectReversion { applied: last.payload, recorded: last.payload };
    }
    let applied = overwritten_since(state, target, spec.kind, &spec.name).unwrap_or(spec.payload);
    FileObjectReversion { applied, recorded: spec.payload }
}

/// Gives the secrets and configs that a rollback has applied the values that its release stores.
pub(crate) fn record_reverted(state: &State, target: &Release, applied: &mut [FileObjectSpec]) {
    for file_object in applied {
        let declared = find(&target.set.file_objects, file_object.kind, &file_object.name);
        if let Some(declared) = declared.filter(|declared| declared.payload != file_object.payload) {
            file_object.payload = revert(state, target, declared).recorded;
        }
    }
}

/// The rotated values that deploying `set` overwrites or prunes.
pub(crate) fn overwritten(before: &State, after: &State, set: &DeclaredSet) -> Vec<FileObjectSpec> {
    let overwritten = declared_file_objects(before, &set.owner).into_iter().filter_map(|spec| {
        let payload = rotated_value(before, &set.owner, spec)?;
        let next = find(&set.file_objects, spec.kind, &spec.name).and(current_version(after, spec));
        next.is_none_or(|next| next.payload != payload).then(|| FileObjectSpec { payload, ..spec.clone() })
    });
    overwritten.collect()
}

/// The secrets and configs of a stack's last release, and those of earlier ones that it has yet to prune.
fn declared_file_objects<'a>(state: &'a State, owner: &str) -> Vec<&'a FileObjectSpec> {
    let mut releases = state.releases_of(owner);
    let Some(last) = releases.pop() else { return Vec::new() };
    let is_left_over = |spec: &&FileObjectSpec| {
        let declaration = state
            .file_object_by_name(spec.kind, &spec.name)
            .and_then(|file_object| file_object.declaration.as_ref());
        declaration.is_some_and(|declaration| declaration.owner == owner)
    };
    let earlier =
        releases.into_iter().rev().flat_map(|release| &release.set.file_objects).filter(is_left_over);

    let mut seen = BTreeSet::new();
    last.set.file_objects.iter().chain(earlier).filter(|spec| seen.insert((spec.kind, &spec.name))).collect()
}

/// The latest rotated value that a release after `target` has overwritten.
pub(crate) fn overwritten_since(
    state: &State,
    target: &Release,
    kind: FileObjectKind,
    name: &str,
) -> Option<PayloadId> {
    // A service that was withdrawn from `target` brings the value of an earlier release, which `target` has overwritten.
    let payload_in = |release: &Release| find(&release.set.file_objects, kind, name).map(|spec| spec.payload);
    let releases = state.releases_of(&target.set.owner);
    let source = releases
        .iter()
        .rfind(|release| release.number <= target.number && payload_in(release) == payload_in(target));
    let since = source.map_or(target.number, |source| source.number);
    let mut later = releases.into_iter().rev().take_while(|release| release.number > since);
    later.find_map(|release| find(&release.overwritten_file_objects, kind, name)).map(|spec| spec.payload)
}

/// A stack's last declaration of a secret or config, apart from data that a canary has rejected.
pub(crate) fn last_declared<'a>(
    state: &'a State,
    owner: &str,
    spec: &FileObjectSpec,
) -> Option<&'a FileObjectSpec> {
    let file_object = state.file_object_by_name(spec.kind, &spec.name)?;
    let declared_in = |release: &'a Arc<Release>| find(&release.set.file_objects, spec.kind, &spec.name);
    let is_rejected = |release: &&'a Arc<Release>| {
        // A release that omits services says nothing about the data that it has only inherited.
        let has_tried = release.unnamed.is_empty()
            || release.change_of(ObjectRef::new(spec.kind.into(), &spec.name)).is_some();
        let has_served = has_tried && release.outcome == Some(ReleaseOutcome::Succeeded);
        let version = declared_in(release).and_then(|declared| {
            file_object
                .versions
                .values()
                .rfind(|version| state.has_same_data(version.payload, declared.payload))
        });
        // The canary of a service that the release has omitted can fail after the release has succeeded.
        let is_undone = declared_in(release).is_some_and(|declared| {
            let mut versions = file_object.versions.iter();
            let first = versions.find(|(_, version)| state.has_same_data(version.payload, declared.payload));
            first.is_some_and(|(number, _)| *number > file_object.current_version().0)
        });
        (!has_served || is_undone) && version.is_some_and(|version| version.rejected)
    };
    let mut accepted = state.releases_of(owner).into_iter().rev().skip_while(is_rejected);
    // Recent releases may have omitted it while its removal was deferred.
    if file_object.declaration.is_some() {
        accepted.find_map(declared_in)
    } else {
        accepted.next().and_then(declared_in)
    }
}

/// Whether a version of a stack's secret or config was set by hand.
pub(super) fn is_rotation(state: &State, owner: &str, version: &FileObjectVersion) -> bool {
    version.rotated
        || crate::model::legacy::is_rotation(version, &state.releases_of(owner), |payload| {
            state.has_same_data(payload, version.payload)
        })
}

/// The current value, unless a release has set it.
fn rotated_value(state: &State, owner: &str, spec: &FileObjectSpec) -> Option<PayloadId> {
    let current = current_version(state, spec)?;
    let is_declared = state.has_same_data(last_declared(state, owner, spec)?.payload, current.payload);
    (!is_declared || is_rotation(state, owner, &current)).then_some(current.payload)
}

fn current_version(state: &State, spec: &FileObjectSpec) -> Option<FileObjectVersion> {
    Some(state.file_object_by_name(spec.kind, &spec.name)?.current_version().1)
}

fn find<'a>(
    file_objects: &'a [FileObjectSpec],
    kind: FileObjectKind,
    name: &str,
) -> Option<&'a FileObjectSpec> {
    file_objects.iter().find(|spec| spec.kind == kind && spec.name == name)
}
