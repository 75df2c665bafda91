//! How far a sync has come with its newest commit, for clients that wait for it.

use crate::model::{GitSync, SyncState, SyncedStack};

/// Whether a sync is still deploying, and needs no decision from a user.
pub fn is_busy(sync: &GitSync) -> bool {
    let is_deploying = |stack: &SyncedStack| {
        let needs_decision = stack.deadline.is_some_and(|deadline| deadline.needs_decision);
        !stack.paused && stack.state == SyncState::Deploying && !needs_decision
    };
    !sync.paused && (sync.stacks.values().any(is_deploying) || sync.replaced_stack().is_some())
}

/// Whether the newest commit is deployed, except to stacks that a user has held or paused.
pub fn has_succeeded(sync: &GitSync) -> bool {
    let is_done =
        |stack: &SyncedStack| stack.paused || matches!(stack.state, SyncState::Synced | SyncState::Held);
    !sync.paused
        && sync.confirmation.is_empty()
        && sync.rejected.is_empty()
        && sync.stacks.values().all(is_done)
}

/// Whether the sync has returned a stack to an earlier release, because its newest commit failed.
pub fn is_rolled_back(stack: &SyncedStack) -> bool {
    !stack.paused && stack.state == SyncState::Failed && stack.release != 0 && stack.message == stack.failure
}
