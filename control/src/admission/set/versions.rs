//! Keeps the secret and config data of a canary from reaching stable tasks through a rollback.

use crate::ids::ServiceId;
use crate::model::{ContentSpec, Release, ReleaseOutcome, TaskSpec};
use crate::state::{Change, State};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Drops the trailing releases whose data for this secret or config was rejected by a canary. Their data differs from
/// the current value, which would otherwise look like a manual update.
pub(super) fn trim_rejected_releases<'a, 'b>(
    state: &State,
    releases: &'a [&'b Arc<Release>],
    spec: &ContentSpec,
) -> &'a [&'b Arc<Release>] {
    let Some(content) = state.content_by_name(spec.kind, &spec.name) else { return releases };
    let is_rejected = |declared: &ContentSpec| {
        (declared.kind, &declared.name) == (spec.kind, &spec.name)
            && content
                .versions
                .values()
                .rfind(|it| state.has_same_data(it.payload, declared.payload))
                .is_some_and(|it| it.rejected)
    };
    let last = releases.iter().rposition(|it| {
        it.outcome == Some(ReleaseOutcome::Succeeded) || !it.set.contents.iter().any(is_rejected)
    });
    &releases[..last.map_or(0, |at| at + 1)]
}

/// Adjusts a rollback to the last good release, so that a service with a running or rejected canary gets exactly its
/// stable task spec, even if the release has older secret and config versions.
///
/// Returns the services that differ from their stable spec only by a manual secret or config update, which needs its
/// own canary.
pub(super) fn keep_stable_versions(
    state: &State,
    owner: &str,
    to: u64,
    changes: &mut [Change],
) -> BTreeSet<ServiceId> {
    let mut with_new_data = BTreeSet::new();
    let is_newer = |it: &&Arc<Release>| it.number > to && it.rollback_to != Some(to);
    if state
        .releases_of(owner)
        .into_iter()
        .filter(is_newer)
        .any(|it| it.outcome == Some(ReleaseOutcome::Succeeded))
    {
        return with_new_data;
    }
    let restored = Vec::from_iter(changes.iter().filter_map(|change| match change {
        Change::UpdateContent { content, payload: Some(_), .. } => Some(*content),
        _ => None,
    }));
    for change in changes {
        let Change::UpdateService { service, spec, .. } = change else { continue };
        let Some(service) = state.service(*service).filter(|it| it.spec.task != spec.task) else { continue };
        let stable = match service.active_canary().and(service.stable_revision()) {
            Some(stable) => &stable.spec.task,
            None if service.has_rejected_canary() => &service.spec.task,
            None => continue,
        };
        // Use the stable revision's force-update counter, because a restart during the canary replaced only the
        // canary's tasks.
        let mut task = TaskSpec { force: stable.force, ..TaskSpec::clone(&spec.task) };
        let mut has_new_data = false;
        for (_, file) in task.containers.iter_mut().flat_map(|it| it.options.content_files_mut()) {
            if let Some(stable_file) =
                stable.matching_content_file(file).filter(|it| !restored.contains(&it.content))
            {
                has_new_data |= state.is_current_data(file) && !state.is_current_data(stable_file);
                (file.version, file.payload) = (stable_file.version, stable_file.payload);
            }
        }
        if task == **stable && has_new_data {
            with_new_data.insert(service.id);
        } else if task == **stable {
            spec.task = stable.clone();
        }
    }
    with_new_data
}
