//! Builds and checks declarations: the metadata that records which apply set owns an object.

use super::super::Rejection;
use crate::model::{ComposeProject, Declaration, DeclaredSet, Mount, ServiceSpec};
use std::collections::BTreeSet;

/// The Compose project settings that apply to one service.
pub(super) fn compose_project(
    set: &DeclaredSet,
    spec: &ServiceSpec,
    previous: Option<&Declaration>,
    is_new: bool,
) -> Option<ComposeProject> {
    let project = set.compose.as_ref()?;
    let previous = previous.and_then(|declaration| declaration.compose.as_ref());
    let paths = spec
        .task
        .mounts()
        .filter_map(Mount::writable_data_path)
        .filter(|path| project.create_paths.contains(*path));
    // A read-only path is created only for a new service, and only if no service in the set writes to it.
    let is_written = |path| {
        set.services
            .iter()
            .flat_map(|it| it.spec.task.mounts())
            .any(|it| it.writable_data_path() == Some(path))
    };
    let inputs = spec.task.mounts().filter_map(Mount::read_only_data_path).filter(|path| match previous {
        Some(previous) => previous.create_paths.contains(*path),
        None => is_new && project.create_paths.contains(*path) && !is_written(*path),
    });
    let generation = previous.map_or(0, |previous| previous.anonymous_generation);
    Some(ComposeProject {
        node: previous.map_or(project.node, |previous| previous.node),
        create_paths: paths.chain(inputs).map(str::to_owned).collect(),
        anonymous_generation: generation.wrapping_add(renews_anonymous_volumes(set, &spec.name).into()),
    })
}

/// Whether a service gets new anonymous volumes. If the set names services to recreate, only those do.
pub(super) fn renews_anonymous_volumes(set: &DeclaredSet, service: &str) -> bool {
    let is_named = set.recreates.is_empty() || set.recreates.contains(service);
    is_named && set.compose.as_ref().is_some_and(|project| project.anonymous_generation != 0)
}

pub(super) fn new_declaration(set: &DeclaredSet, fields: &BTreeSet<String>) -> Declaration {
    let owner = set.owner.clone();
    let origin = set.origin.clone();
    Declaration { owner, origin, fields: fields.clone(), abandoned: false, compose: None }
}

/// Keeps an object's origin if only one of the two is Kubernetes manifests. A stack can have both kinds of objects, and
/// its rollback declares them all in one set.
pub(super) fn keep_kind_of_origin(previous: Option<&Declaration>, new: &mut Declaration) {
    let is_translated = |declaration: &Declaration| declaration.source_kind().is_kubernetes();
    if let Some(previous) = previous
        .filter(|previous| previous.owner == new.owner && is_translated(previous) != is_translated(new))
    {
        new.origin.clone_from(&previous.origin);
    }
}

/// Checks that an object does not belong to another owner.
pub(super) fn check_ownership(owner: Option<String>, set: &DeclaredSet) -> Result<(), Rejection> {
    match owner {
        Some(owner) if owner != set.owner => Err(Rejection::FailedPrecondition(format!(
            "it belongs to {owner}; remove it from that stack first"
        ))),
        _ => Ok(()),
    }
}
