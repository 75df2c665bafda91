//! Tells the secret and config data that a canary has rejected from a manual update.

use crate::model::{ContentSpec, Release, ReleaseOutcome};
use crate::state::State;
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
        // A release that omits services says nothing about the data that it has only inherited.
        let has_tried = it.unnamed.is_empty()
            || it.change_of(crate::model::ObjectRef::new(spec.kind.into(), &spec.name)).is_some();
        (it.outcome == Some(ReleaseOutcome::Succeeded) && has_tried)
            || !it.set.contents.iter().any(is_rejected)
    });
    &releases[..last.map_or(0, |at| at + 1)]
}
