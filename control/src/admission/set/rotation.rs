//! Keeps rollbacks from undoing `secret update` and `config update`.
//!
//! A release stores the values from the project's files, so that the next deployment can tell whether a file has
//! changed. A manually updated value is either still current, or was saved in the release that overwrote it.

use super::versions::trim_rejected_releases;
use crate::ids::PayloadId;
use crate::model::{ContentSpec, DeclaredSet, Release};
use crate::state::State;

/// Returns the manually updated secret and config values that deploying `set` overwrites. `before` and `after` are the
/// states around the deployment.
pub(super) fn overwritten_contents(before: &State, after: &State, set: &DeclaredSet) -> Vec<ContentSpec> {
    let releases = before.releases_of(&set.owner);
    let contents = releases.last().into_iter().flat_map(|last| &last.set.contents);
    let overwritten = contents.filter_map(|content| {
        let deployed =
            payload_in(&trim_rejected_releases(before, &releases, content).last()?.set.contents, content)?;
        let payload = current_payload(before, content).filter(|it| !before.has_same_data(*it, deployed))?;
        let is_kept =
            payload_in(&set.contents, content).and(current_payload(after, content)) == Some(payload);
        (!is_kept).then(|| ContentSpec { payload, ..content.clone() })
    });
    overwritten.collect()
}

/// Returns the data to deploy for a secret or config when rolling back to the release `former`.
pub(super) fn rollback_payload(state: &State, former: &Release, content: &ContentSpec) -> PayloadId {
    recreated_payload(state, content)
        .or_else(|| payload_preserving_manual_update(state, former, content))
        .or_else(|| overwritten_payload(state, former, content))
        .unwrap_or(content.payload)
}

/// Returns the secrets and configs to record in the release for a rollback to `former`. If the rollback restores a
/// manual update, the file's value is recorded instead; otherwise redeploying the unchanged file would undo the update.
pub(super) fn recorded_contents(
    state: &State,
    former: &Release,
    mut applied: Vec<ContentSpec>,
) -> Vec<ContentSpec> {
    for content in applied.iter_mut().filter(|it| {
        recreated_payload(state, it).is_some()
            || payload_preserving_manual_update(state, former, it).is_none()
    }) {
        content.payload = payload_in(&former.set.contents, content).unwrap_or(content.payload);
    }
    applied
}

/// Finds the latest manual update of a secret or config that a release after `former` overwrote.
fn overwritten_payload(state: &State, former: &Release, content: &ContentSpec) -> Option<PayloadId> {
    let releases = state.releases_of(&former.set.owner).into_iter().rev();
    let mut later = releases.take_while(|release| release.number > former.number);
    later.find_map(|release| payload_in(&release.overwritten_contents, content))
}

/// The data of a secret or config that was pruned, and that a user has created again.
fn recreated_payload(state: &State, content: &ContentSpec) -> Option<PayloadId> {
    let existing = state.content_by_name(content.kind, &content.name)?;
    existing.declaration.is_none().then(|| existing.current_version().1.payload)
}

/// Returns the most recently deployed data of a secret or config if its current value comes from a manual update since
/// release `former`. Redeploying that data is a no-op, which preserves the update.
fn payload_preserving_manual_update(
    state: &State,
    former: &Release,
    content: &ContentSpec,
) -> Option<PayloadId> {
    let releases = state.releases_of(&former.set.owner);
    let since = &releases[releases.partition_point(|release| release.number < former.number)..];
    let since = trim_rejected_releases(state, since, content);
    let deployed_payload = |release: &Release| payload_in(&release.set.contents, content);
    let (deployed, current) =
        (since.iter().rev().find_map(|it| deployed_payload(it))?, current_payload(state, content)?);
    // If the project file was edited to match a manual update, the next release has a new value but records no change.
    let object = crate::model::ObjectRef::new(content.kind.into(), &content.name);
    let has_caught_up = since.windows(2).any(|pair| {
        let differs = deployed_payload(pair[0])
            .zip(deployed_payload(pair[1]))
            .is_some_and(|(old, new)| !state.has_same_data(old, new));
        // The same holds for a release that follows rejected data, since the earlier data is current again.
        let follows_rejection =
            pair[1].rollback_to.is_some() || trim_rejected_releases(state, &pair[..1], content).is_empty();
        differs && !follows_rejection && pair[1].outcome.is_some() && pair[1].change_of(object).is_none()
    });
    (has_caught_up || !state.has_same_data(deployed, current)).then_some(deployed)
}

fn payload_in(contents: &[ContentSpec], wanted: &ContentSpec) -> Option<PayloadId> {
    contents.iter().find(|it| (it.kind, &it.name) == (wanted.kind, &wanted.name)).map(|it| it.payload)
}

fn current_payload(state: &State, content: &ContentSpec) -> Option<PayloadId> {
    Some(state.content_by_name(content.kind, &content.name)?.current_version().1.payload)
}
