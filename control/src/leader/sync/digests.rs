//! Recognizes the files of a commit that was never deployed, so that a rollback holds them back too.

use super::{Commit, stack_needs_deploy};
use crate::model::{DeclaredSet, GitSync, SyncState};
use crate::state::State;
use crate::time::Timestamp;

/// What to digest of a set whose images are not resolved yet: the set without anything that differs between two reads
/// of the same files, and the data of its secrets and configs.
pub fn declared_form<'a>(state: &'a State, set: &DeclaredSet) -> (DeclaredSet, Vec<&'a [u8]>) {
    let payloads = set.file_objects.iter().filter_map(|file_object| state.payload(file_object.payload));
    let data = payloads.map(|payload| &payload.bytes.0[..]).collect();
    let mut set =
        DeclaredSet { origin: String::new(), compose: None, source: Default::default(), ..set.clone() };
    set.file_objects.iter_mut().for_each(|file_object| file_object.payload = Default::default());
    (set, data)
}

/// Settles a commit for the held stacks that it does not change. Returns `None` if there are none.
pub(super) fn extend_holds(stored: &GitSync, commit: &Commit, now: Timestamp) -> Option<GitSync> {
    let mut sync = stored.clone();
    for source in commit.stacks.iter().filter(|source| stack_needs_deploy(stored, &source.name, &commit.id)) {
        let Some(stack) = sync.stacks.get_mut(&source.name) else { continue };
        if !stack.holds_files || source.digest() != Some(&stack.files_digest) {
            continue;
        }
        let message = if stack.state == SyncState::Held {
            stack.message.clone()
        } else {
            "the stack was rolled back, and stays so until a commit changes the stack".into()
        };
        stack.path.clone_from(&source.path);
        stack.replaced_by.clear();
        stack.set_state(&commit.id, SyncState::Held, message, now);
    }
    (sync != *stored).then_some(sync)
}

/// Stores the digest of each stack that a commit changes, which ends its hold.
pub(super) fn record(state: &State, sync: &mut GitSync, commit: &Commit) {
    for source in commit.stacks.iter().filter(|_| state.stores_history()) {
        let Some((stack, digest)) = sync.stacks.get_mut(&source.name).zip(source.digest()) else { continue };
        if stack.files_digest != *digest {
            stack.files_digest.clone_from(digest);
            stack.holds_files = false;
        }
    }
}
