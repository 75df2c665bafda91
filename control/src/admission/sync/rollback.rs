//! Returns a sync's stacks to the releases that they had at an earlier commit.

use super::admit_each;
use crate::admission::{Rejection, set};
use crate::model::{GitSync, Release, ReleaseOutcome, SyncState, short_commit};
use crate::spelling::sanitize_for_display;
use crate::state::{Change, State};
use crate::time::Timestamp;

/// The releases that a rollback restores. Paused stacks, and those that did not exist then, stay as they are.
pub fn sync_rollback_targets<'a>(
    state: &'a State,
    sync: &GitSync,
    to: &str,
) -> Result<Vec<&'a Release>, Rejection> {
    let (index, mut targets) = (last_index(state, sync, to)?, Vec::new());
    for (name, stack) in sync.stacks.iter().filter(|(_, it)| !it.paused && !it.applied_commit.is_empty()) {
        let has_failed = |release: &Release| {
            matches!(release.outcome, Some(ReleaseOutcome::Failed | ReleaseOutcome::RolledBack))
                || release.number == stack.failed_release
                || stack.failed_commits.iter().any(|commit| release.set.origin.ends_with(commit))
        };
        let releases = state.releases_of(name);
        let found = releases.iter().copied().rfind(|it| {
            it.index <= index
                && it.rollback_to.is_none()
                && (it.number == stack.good_release || !has_failed(it))
        });
        match found {
            Some(release) if release.number != stack.release => targets.push(&**release),
            None if releases.first().is_some_and(|oldest| oldest.number > 1) => {
                return Err(Rejection::FailedPrecondition(format!(
                    "stack {name} no longer has a good release of that commit\nhelp: revert the changes in git"
                )));
            }
            _ => {}
        }
    }
    if targets.is_empty() {
        let name = &sync.name;
        return Err(Rejection::FailedPrecondition(format!(
            "no stack of sync {name} has another good release to return to"
        )));
    }
    Ok(targets)
}

/// The last log index at which a commit was the newest; by default, the commit before the latest change.
fn last_index(state: &State, sync: &GitSync, to: &str) -> Result<u64, Rejection> {
    if to.is_empty() {
        let current = sync.stacks.iter().filter_map(|(name, stack)| {
            state.release(name, stack.release).or_else(|| state.release(name, stack.failed_release))
        });
        let latest = current.map(|release| release.index).max().unwrap_or(0);
        return Ok(sync
            .history
            .iter()
            .rfind(|it| it.index < latest)
            .map_or(latest.saturating_sub(1), |it| it.index));
    }
    let matches = |id: &str| to.len() >= 4 && id.starts_with(to);
    let position = sync.history.iter().rposition(|commit| matches(&commit.id));
    let unique =
        position.filter(|at| sync.history.iter().all(|it| !matches(&it.id) || it.id == sync.history[*at].id));
    let position = unique.ok_or_else(|| {
        let latest: Vec<_> = sync.history.iter().rev().take(10).map(|it| short_commit(&it.id)).collect();
        let (to, latest) = (sanitize_for_display(to), latest.join(", "));
        Rejection::NotFound(format!(
            "`{to}` does not identify a commit that the sync has read; the latest are: {latest}"
        ))
    })?;
    Ok(sync.history.get(position + 1).map_or(u64::MAX, |next| next.index))
}

pub(super) fn roll_back(
    state: &State,
    sync: &mut GitSync,
    to: &str,
    now: Timestamp,
) -> Result<Vec<Change>, Rejection> {
    let targets = sync_rollback_targets(state, sync, to)?;
    let newest = sync.history.last().map_or("", |commit| &commit.id);
    for release in &targets {
        let Some(stack) = sync.stacks.get_mut(&release.set.owner) else { continue };
        let commit = release.set.origin.strip_prefix(&sync.spec.origin("")).unwrap_or("manual");
        stack.set_release(release.number);
        (stack.good_release, stack.good_commit, stack.applied_commit) =
            (release.number, commit.into(), commit.into());
        let message = format!(
            "rolled back to release {} until the next commit; database migrations are not undone",
            release.number
        );
        stack.set_state(newest, SyncState::Held, message, now);
    }
    admit_each(state, targets, now, |state, it| set::rollback(state, &it.set.owner, Some(it.number), now))
}
