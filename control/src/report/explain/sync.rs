//! Explains a Git sync: which commit each stack runs, and why that is not the newest commit.

use super::{Explanation, HistoryEntry, Wait};
use crate::leader::sync::describe_drift;
use crate::model::{GitSync, Service, SyncState, short_commit};
use crate::report::problems::sync_problems;
use crate::rules::access::View;
use crate::state::State;
use crate::state::events::{Action, Subject};
use crate::time::Timestamp;

const HISTORY_MAX: usize = 20;

/// Like [`explain`](super::explain), for a Git sync.
pub fn explain_sync(state: &View, sync: &GitSync, now: Timestamp) -> Explanation {
    let name = &sync.name;
    let stacks = || sync.stacks.values();
    let mut facts: Vec<_> =
        sync_problems(state, sync, now).into_iter().map(|it| ("Problem", it.message)).collect();
    facts.push(("Repository", sync.spec.url.clone()));
    facts.extend(sync.stacks.iter().map(|(name, stack)| {
        let commit =
            if stack.applied_commit.is_empty() { "none" } else { short_commit(&stack.applied_commit) };
        ("Stack", format!("{name}: {}, last applied commit: {commit}", sync.status_of(stack)))
    }));
    let advice = [
        (sync.paused, "resume", "resumes it"),
        (!sync.error.is_empty(), "update", "changes the token or the branch"),
        (!sync.confirmation.is_empty(), "now --confirm", "approves the commit"),
        (stacks().any(|it| it.state == SyncState::Failed), "now --retry", "deploys the failed commit again"),
        (stacks().any(|it| !it.drift.is_empty()), "diff", "shows the manual changes"),
    ];
    let advice = advice.into_iter().filter(|(applies, ..)| *applies);
    facts.extend(
        advice.map(|(_, command, effect)| ("What to do", format!("`rswarm sync {command} {name}` {effect}"))),
    );
    let waits = sync.stacks.iter().filter_map(|(name, stack)| {
        let deadline = stack.deadline.filter(|_| !sync.paused)?;
        let next = deadline.since.map(|since| since.after(deadline.remaining));
        let condition = if next.is_some() { "its services to converge" } else { "the promotion of a canary" };
        Some(Wait { subject: name.clone(), condition: condition.into(), since: Some(stack.since), next })
    });
    let synced = stacks().filter(|it| sync.status_of(it) == SyncState::Synced.word()).count();
    Explanation {
        id: name.clone(),
        name: name.clone(),
        summary: format!("has {synced} of {} stacks synced", sync.stacks.len()),
        facts,
        waits: waits.collect(),
        history: history(state, name),
        ..Explanation::default()
    }
}

fn history(state: &State, name: &str) -> Vec<HistoryEntry> {
    let events: Vec<_> =
        state.events().filter(|it| it.subject == Subject::Sync && &*it.name == name).collect();
    let entries = events[events.len().saturating_sub(HISTORY_MAX)..].iter().map(|event| {
        let get = |key: &str| event.attributes.iter().find(|it| it.0 == key).map(|it| it.1.as_str());
        let is_manual = matches!(event.action, Action::Create | Action::Remove) || get("paused").is_some();
        HistoryEntry {
            at: event.at,
            index: event.index,
            subject: get("stack").unwrap_or(name).into(),
            event: get("state").unwrap_or(event.action.word()).into(),
            author: if is_manual { "a user" } else { "managers" }.into(),
            reason: Vec::from_iter(get("commit").into_iter().chain(get("message"))).join(": "),
        }
    });
    entries.collect()
}

/// Adds the status of the Git sync that manages a service to the service's explanation.
pub(super) fn with_sync_status(
    state: &State,
    service: &Service,
    now: Timestamp,
    mut explanation: Explanation,
) -> Explanation {
    if let Some((sync, stack)) = service.declaration.as_ref().and_then(|it| state.sync_of(&it.owner)) {
        let message = stack.message.lines().next().map_or(String::new(), |line| format!(": {line}"));
        let commit = short_commit(&stack.commit);
        let status = sync.status_of(stack);
        explanation.facts.push(("Sync", format!("{}, commit {commit}, {status}{message}", sync.name)));
        explanation.facts.extend(describe_drift(sync, stack, now).map(|drift| ("Drift", drift)));
    }
    explanation
}
