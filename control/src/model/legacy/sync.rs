//! Reads what a sync has recorded about its releases below feature level 8.

use crate::model::{Release, SyncState, SyncedStack};
use std::sync::Arc;

/// Derives [`SyncedStack::commit_release`].
pub(crate) fn commit_release(stack: &SyncedStack, releases: &[&Arc<Release>]) -> u64 {
    match stack.state {
        SyncState::Held => {
            releases.iter().rfind(|release| release.rollback_to.is_none()).map_or(0, |release| release.number)
        }
        SyncState::Failed | SyncState::Waiting if !stack.failure.is_empty() => stack.failed_release,
        _ => stack.release,
    }
}

/// Whether a release has served, if it is from the time when a sync judged its own.
pub(crate) fn sync_verdict(stack: &SyncedStack, release: &Release) -> Option<bool> {
    if !release.versions.is_empty() {
        return None;
    }
    if release.number == stack.good_release {
        return Some(true);
    }
    let has_failed = release.number == stack.failed_release
        || stack.failed_commits.iter().any(|commit| release.set.origin.ends_with(commit));
    has_failed.then_some(false)
}

/// The release that is retained regardless of its age.
pub(crate) fn retained_release(stack: &SyncedStack) -> u64 {
    stack.good_release
}
