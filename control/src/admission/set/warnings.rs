//! Warnings about a set as a whole.

use super::OwnedObjects;
use crate::model::DeclaredSet;
use crate::state::State;

/// Warnings about differences from the project's files that remain after the set has been applied.
pub fn set_warnings(state: &State, set: &DeclaredSet) -> Vec<String> {
    let bytes = |payload| state.payload(payload).map(|payload| &payload.bytes);
    let rotated = set.contents.iter().filter(|spec| {
        let current =
            state.content_by_name(spec.kind, &spec.name).and_then(|it| bytes(it.current_version().1.payload));
        current.zip(bytes(spec.payload)).is_some_and(|(current, declared)| current != declared)
    });
    let mut warnings: Vec<String> = rotated
        .map(|spec| {
            format!(
                "{0} {1} keeps the value from `rswarm {0} update`, which is newer than this release's; update the \
                project's files to match",
                spec.kind, spec.name
            )
        })
        .collect();
    warnings
        .extend(set.backups.iter().flat_map(|(volume, spec)| crate::backups::warnings(state, volume, spec)));
    if set.compose.is_some() {
        let mut owned =
            OwnedObjects::for_owner(state, &set.owner).only_declared().without_services(&set.keep);
        owned.services.retain(|it| set.services.iter().all(|named| named.spec.name != it.spec.name));
        let mut orphans: Vec<&str> = owned.services.iter().map(|it| it.spec.name.as_str()).collect();
        owned.cron_jobs.retain(|it| !set.cron_jobs.contains_key(&it.name));
        orphans.extend(owned.cron_jobs.iter().map(|it| it.name.as_str()));
        orphans.sort_unstable();
        warnings.extend((!orphans.is_empty()).then(|| {
            format!(
                "found orphan services ({}) that the files no longer define; they keep running until you add --remove-orphans",
                orphans.join(", ")
            )
        }));
    }
    warnings
}
