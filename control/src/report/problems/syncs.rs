//! Reports Git syncs whose stacks do not run the newest commit.

use super::{Kind, Problem, Severity, Subject};
use crate::leader::sync::{describe_drift, pause_notice};
use crate::model::{GitSync, SyncState, short_commit};
use crate::state::State;
use crate::time::Timestamp;

pub(crate) fn sync_problems(state: &State, sync: &GitSync, now: Timestamp) -> Vec<Problem> {
    let name = &sync.name;
    let mut problems = Vec::new();
    let mut add = |severity, since, message: &str| {
        problems.push(Problem {
            severity,
            kind: Kind::Sync,
            subject: Subject::Sync(name.clone()),
            since,
            message: message.lines().next().unwrap_or_default().to_owned(),
            command: format!("rswarm why --type sync {name}"),
        });
    };
    if sync.paused {
        let is_held = state.restore_holds().is_some_and(|holds| holds.syncs.contains(name));
        let cause = if is_held { " by the restore" } else { "" };
        add(Severity::Warning, None, &format!("paused{cause}, so commits are not deployed"));
        return problems;
    }
    if !sync.error.is_empty() {
        add(Severity::Degraded, None, &sync.error);
    }
    if !sync.confirmation.is_empty() {
        add(Severity::Warning, None, &format!("waits for confirmation: {}", sync.confirmation));
    }
    for (path, reason) in &sync.rejected {
        add(Severity::Degraded, None, &format!("{path}: {reason}"));
    }
    for (name, stack) in &sync.stacks {
        if let Some(notice) = pause_notice(state, name) {
            add(Severity::Warning, None, &notice);
            continue;
        }
        if let Some(drift) = describe_drift(sync, stack, now) {
            add(Severity::Warning, None, &drift);
        }
        if let Some(path) = sync.first_unsynced(&stack.prune_after).filter(|_| sync.is_current(stack)) {
            let message = format!(
                "stack {name} keeps the services that git no longer has, until the stack in {path} is synced"
            );
            add(Severity::Warning, Some(stack.since), &message);
        }
        let (severity, verb) = match stack.state {
            SyncState::Failed => (Severity::Degraded, "failed"),
            SyncState::Held => (Severity::Warning, "is not deployed"),
            SyncState::Waiting if !stack.commit.is_empty() => (Severity::Warning, "is waiting"),
            SyncState::Waiting | SyncState::Deploying | SyncState::Synced => continue,
        };
        let commit = short_commit(&stack.commit);
        add(
            severity,
            Some(stack.since),
            &format!("commit {commit} of stack {name} {verb}: {}", stack.message),
        );
    }
    problems
}
