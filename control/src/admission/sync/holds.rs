//! Keeps a sync from deploying what a user has rolled back, until a commit changes that stack.

use crate::model::{SyncState, SyncedStack, legacy};
use crate::state::State;
use crate::time::Timestamp;

/// Marks the files that the sync has deployed last as rolled back.
pub(crate) fn hold(
    state: &State,
    name: &str,
    stack: &mut SyncedStack,
    commit: &str,
    message: String,
    now: Timestamp,
) {
    store_commit_release(state, name, stack);
    stack.set_state(commit, SyncState::Held, message, now);
}

/// Holds a stack if the rollback of a service has withdrawn its release. Correcting that as drift would redeploy it.
pub(crate) fn hold_if_withdrawn(state: &State, name: &str, stack: &mut SyncedStack, now: Timestamp) {
    let release = state.release(name, stack.release).filter(|_| stack.deadline.is_none());
    let Some(service) = release.and_then(|release| release.withdrawn_services.first()) else { return };
    let message = format!("service {service} was rolled back, and stays so until a commit changes the stack");
    if stack.state == SyncState::Waiting {
        // A newer commit is still to be deployed.
        store_commit_release(state, name, stack);
    } else {
        hold(state, name, stack, &stack.commit.clone(), message, now);
    }
    stack.set_release(0);
}

/// Reads [`SyncedStack::commit_release`], at any feature level.
pub(crate) fn commit_release(state: &State, name: &str, stack: &SyncedStack) -> u64 {
    match stack.commit_release {
        0 => legacy::sync::commit_release(stack, &state.releases_of(name)),
        number => number,
    }
}

/// Records that the stack's current release has the files of `commit`.
pub(crate) fn record_commit(state: &State, stack: &mut SyncedStack, commit: &str) {
    stack.applied_commit = commit.into();
    stack.forget_commit_release();
    if state.stores_history() {
        stack.commit_release = stack.release;
    }
}

/// Stores what was only derived so far, before the status that it is derived from changes.
pub(crate) fn store_commit_release(state: &State, name: &str, stack: &mut SyncedStack) {
    if state.stores_history() {
        stack.commit_release = commit_release(state, name, stack);
    }
}
