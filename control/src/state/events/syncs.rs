//! Derives events from changes to Git syncs.

use super::{Action, EventCollector, Subject, truncate_error};
use crate::model::{GitSync, SyncState, SyncedStack, local_name, short_commit};
use crate::state::State;
use imbl::ordmap::DiffItem;

impl EventCollector {
    pub(super) fn collect_sync_events(&mut self, before: &State, after: &State) {
        for change in before.syncs.diff(&after.syncs) {
            match change {
                DiffItem::Add(name, _) => self.add_sync_event(name, Action::Create, &[]),
                DiffItem::Remove(name, _) => self.add_sync_event(name, Action::Remove, &[]),
                DiffItem::Update { old, new } => self.collect_sync_updates(old.1, new.1),
            }
        }
    }

    fn collect_sync_updates(&mut self, old: &GitSync, new: &GitSync) {
        let name = &new.name;
        let absent = SyncedStack::default();
        if (&old.spec, &old.secrets, old.paused) != (&new.spec, &new.secrets, new.paused) {
            self.add_sync_event(name, Action::Update, &[("paused", &new.paused.to_string())]);
        }
        if old.error != new.error && !new.error.is_empty() {
            self.add_sync_event(name, Action::Fail, &[("message", &new.error)]);
        }
        if old.confirmation != new.confirmation && !new.confirmation.is_empty() {
            self.add_sync_event(
                name,
                Action::Update,
                &[("state", "waiting"), ("message", &new.confirmation)],
            );
        }
        for (path, reason) in new.rejected.iter().filter(|(path, _)| !old.rejected.contains_key(*path)) {
            self.add_sync_event(name, Action::Fail, &[("path", path), ("message", reason)]);
        }
        for stack in old.stacks.keys().filter(|stack| !new.stacks.contains_key(*stack)) {
            self.add_sync_event(name, Action::Update, &[("stack", local_name(stack)), ("state", "removed")]);
        }
        for (stack, now) in &new.stacks {
            let previous = old.stacks.get(stack).unwrap_or(&absent);
            if let Some((action, commit, message)) = stack_event(previous, now) {
                let stack = local_name(stack);
                let commit = short_commit(commit);
                let state = new.status_of(now);
                let details = [("stack", stack), ("commit", commit), ("state", state), ("message", message)];
                self.add_sync_event(name, action, &details);
            }
        }
    }

    /// Adds a Git sync event. Keeps only the first line of each value, because later lines may quote files that viewers
    /// are not allowed to read.
    fn add_sync_event(&mut self, name: &str, action: Action, details: &[(&str, &str)]) {
        let details = details
            .iter()
            .filter_map(|(key, value)| Some(((*key).to_owned(), truncate_error(value.lines().next()?))));
        self.add(Subject::Sync, action, name, details.collect());
    }
}

/// The action, commit and message of the event for a change to a synced stack; `None` if the stack is unaffected, even
/// by a new commit.
fn stack_event<'a>(previous: &SyncedStack, now: &'a SyncedStack) -> Option<(Action, &'a str, &'a str)> {
    if now.failed_release > previous.failed_release {
        return Some((Action::Fail, now.failed_commits.last()?, &now.failure));
    }
    let is_new = (previous.state, &previous.message) != (now.state, &now.message);
    let action = match now.state {
        SyncState::Deploying if now.release > previous.release => Action::Start,
        SyncState::Synced if is_new => Action::Succeed,
        SyncState::Failed if is_new => Action::Fail,
        _ if is_new || (previous.paused, &previous.drift) != (now.paused, &now.drift) => Action::Update,
        _ => return None,
    };
    Some((action, &now.commit, &now.message))
}
