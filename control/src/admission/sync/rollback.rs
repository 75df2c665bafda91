//! Returns a sync's stacks to the releases that they had at an earlier commit.

use super::admit_each;
use crate::admission::{Rejection, set};
use crate::model::{GitSync, Release, ReleaseOutcome, SyncState, SyncedStack, short_commit};
use crate::spelling::sanitize_for_display;
use crate::state::{Change, State};
use crate::time::Timestamp;

/// Returns the releases that rolling a sync back to commit `to` would restore. Skips paused stacks and stacks that did
/// not exist at that commit.
pub fn sync_rollback_targets<'a>(
    state: &'a State,
    sync: &GitSync,
    to: &str,
) -> Result<Vec<&'a Release>, Rejection> {
    let index = (!to.is_empty()).then(|| last_index_of_commit(sync, to)).transpose()?;
    let mut stacks =
        Vec::from_iter(sync.stacks.iter().filter(|(_, it)| !it.paused && !it.applied_commit.is_empty()));
    if index.is_none() {
        retain_last_changed(state, sync, &mut stacks)?;
    }
    let mut targets = Vec::new();
    for (name, stack) in &stacks {
        let (releases, current) = (state.releases_of(name), current_release(state, name, stack));
        let earlier_releases = releases.iter().filter(|it| match index {
            Some(index) => it.index <= index && it.rollback_to.is_none(),
            None => current.is_some_and(|current| it.number < current.number),
        });
        // Treat an earlier rollback as the release that it restored, which skips the release that it undid.
        match earlier_releases
            .map(|it| original_release(state, it))
            .rfind(|it| is_safe_rollback_target(stack, it))
        {
            Some(release) if stack.release == 0 || current.is_none_or(|it| it.number != release.number) => {
                targets.push(release)
            }
            None if releases.first().is_some_and(|oldest| oldest.number > 1) => {
                return Err(Rejection::FailedPrecondition(format!(
                    "stack {name} no longer has a good release of that commit\nhelp: revert the changes in git"
                )));
            }
            _ => {}
        }
    }
    if targets.is_empty() {
        return Err(Rejection::FailedPrecondition(match stacks.first().filter(|_| index.is_none()) {
            Some((name, _)) => format!(
                "stack {name}, which changed last, has no earlier good release\nhelp: choose a commit with --to"
            ),
            None => format!("no stack of sync {} has another good release to return to", sync.name),
        }));
    }
    Ok(targets)
}

/// Narrows `stacks` to those changed by the most recently deployed commit. A repeated rollback considers only the
/// stacks that are already rolled back (`Held`).
fn retain_last_changed(
    state: &State,
    sync: &GitSync,
    stacks: &mut Vec<(&String, &SyncedStack)>,
) -> Result<(), Rejection> {
    let is_repeated = stacks.iter().any(|(_, it)| it.state == SyncState::Held);
    if is_repeated {
        stacks.retain(|(_, it)| it.state == SyncState::Held);
    }
    let index_of =
        |name: &str, stack: &SyncedStack| current_release(state, name, stack).map_or(0, |it| it.index);
    let latest = stacks.iter().map(|&(name, stack)| index_of(name, stack)).max().unwrap_or(0);
    let read_at =
        sync.history.iter().rfind(|it| it.index < latest).map_or(latest.saturating_sub(1), |it| it.index);
    stacks.retain(|&(name, stack)| index_of(name, stack) > read_at);
    if is_repeated {
        return Ok(());
    }
    // Reject the rollback if a later commit is undeployed or removed a stack. The user would expect to undo that
    // commit, but an unrelated stack would be rolled back.
    for commit in sync.history.iter().rev().take_while(|it| it.index > read_at) {
        let undeployed = sync.stacks.iter().find(|(name, it)| {
            let is_undeployed = matches!(it.state, SyncState::Failed | SyncState::Waiting) && !it.paused;
            is_undeployed && it.commit == commit.id && stacks.iter().all(|(other, _)| other != name)
        });
        let effect = match undeployed {
            Some((name, _)) => format!("is not deployed to stack {name}, so there is nothing to undo"),
            None if commit.removes_stacks => "removed a stack, which a rollback cannot bring back".into(),
            None => continue,
        };
        return Err(Rejection::FailedPrecondition(format!(
            "commit {} {effect}\nhelp: revert it in git, or choose a commit for the other stacks with --to",
            short_commit(&commit.id)
        )));
    }
    Ok(())
}

fn current_release<'a>(state: &'a State, name: &str, stack: &SyncedStack) -> Option<&'a Release> {
    let release = state.release(name, stack.release).or_else(|| state.release(name, stack.failed_release))?;
    Some(original_release(state, release))
}

/// Resolves a rollback release to the release that it restored, if that is still in the history. Otherwise returns
/// `release` itself.
fn original_release<'a>(state: &'a State, release: &'a Release) -> &'a Release {
    let target = release.rollback_to.filter(|to| *to < release.number);
    target
        .and_then(|to| state.release(&release.set.owner, to))
        .map_or(release, |it| original_release(state, it))
}

fn is_safe_rollback_target(stack: &SyncedStack, release: &Release) -> bool {
    let has_canary =
        release.set.services.iter().any(|it| it.spec.strategy.is_some_and(|it| it.canary.is_some()));
    let is_unproven = match release.outcome {
        Some(ReleaseOutcome::Failed | ReleaseOutcome::RolledBack) => true,
        // An unfinished release with a canary is not a safe rollback target, because the unpromoted canary would get
        // all traffic.
        Some(ReleaseOutcome::Superseded | ReleaseOutcome::InProgress) => has_canary,
        Some(ReleaseOutcome::Succeeded) | None => false,
    };
    let has_failed = release.number == stack.failed_release
        || stack.failed_commits.iter().any(|commit| release.set.origin.ends_with(commit));
    release.number == stack.good_release || !(is_unproven || has_failed)
}

/// Returns the last Raft log index at which commit `to` was the sync's newest commit.
fn last_index_of_commit(sync: &GitSync, to: &str) -> Result<u64, Rejection> {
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
    admit_each(state, targets, now, |state, it| set::synced::roll_back(state, it, now))
}
