//! Keeps a sync from deploying what a user has rolled back, until a commit changes that stack.

use crate::history;
use crate::model::{Release, SyncState, SyncedStack};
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
    if state.stores_history() {
        let held = held_release(state, name, stack).map(|release| release.number);
        stack.held_release = held.unwrap_or(stack.release.max(stack.failed_release));
    }
    stack.set_state(commit, SyncState::Held, message, now);
}

/// Holds a stack if the rollback of a service has withdrawn its release. Correcting that as drift would redeploy it.
pub(crate) fn hold_if_withdrawn(state: &State, name: &str, stack: &mut SyncedStack, now: Timestamp) {
    let release = state.release(name, stack.release).filter(|_| stack.deadline.is_none());
    let Some(service) = release.and_then(|release| release.withdrawn_services.first()) else { return };
    let message = format!("service {service} was rolled back, and stays so until a commit changes the stack");
    if stack.state == SyncState::Waiting {
        // A newer commit is still to be deployed.
        stack.held_release = stack.release;
    } else {
        hold(state, name, stack, &stack.commit.clone(), message, now);
    }
    stack.set_release(0);
}

/// The release whose files are not deployed again.
pub(crate) fn held_release<'a>(state: &'a State, name: &str, stack: &SyncedStack) -> Option<&'a Release> {
    let mut releases = state.releases_of(name).into_iter().map(AsRef::as_ref);
    match stack.held_release {
        // Below feature level 8, only the state says so.
        0 if stack.state == SyncState::Held => {
            let deployed_last = releases.rfind(|release| release.rollback_to.is_none());
            deployed_last.filter(|release| history::is_withdrawn(state, release))
        }
        number => releases.find(|release| release.number == number),
    }
}
