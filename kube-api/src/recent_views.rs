//! Caches the cluster state snapshots of recent list requests, so that a watch can start at a list's `resourceVersion`
//! without missing a change.

use rswarm_control::access::{Caller, View};
use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// How long a list's snapshot is cached. Clients start watching right after they list; a later watch gets 410 Gone, and
/// the client lists again.
const LIFETIME: Duration = Duration::from_secs(30);
const VIEWS_MAX: usize = 64;

struct Entry {
    caller: Caller,
    view: View,
    expires_at: Instant,
}

/// Locks the cached snapshots, which are ordered oldest first. While there are any, a background task removes the
/// expired ones.
fn entries() -> MutexGuard<'static, VecDeque<Entry>> {
    static ENTRIES: Mutex<VecDeque<Entry>> = Mutex::new(VecDeque::new());
    ENTRIES.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) fn remember(caller: &Caller, view: &View) {
    let mut entries = entries();
    if entries.is_empty() {
        tokio::spawn(async {
            while let Some(next) = remove_expired() {
                sleep_until(next).await;
            }
        });
    }
    entries.retain(|it| it.view.applied_index() != view.applied_index() || it.caller != *caller);
    if entries.len() >= VIEWS_MAX {
        entries.pop_front();
    }
    entries.push_back(Entry {
        caller: caller.clone(),
        view: view.clone(),
        expires_at: Instant::now() + LIFETIME,
    });
}

/// Returns the snapshot at a Raft log index, if it is cached for the same caller with the same permissions.
pub(crate) fn find(caller: &Caller, index: u64) -> Option<View> {
    entries()
        .iter()
        .find(|it| it.view.applied_index() == index && it.caller == *caller)
        .map(|it| it.view.clone())
}

fn remove_expired() -> Option<Instant> {
    let (mut entries, now) = (entries(), Instant::now());
    entries.retain(|it| it.expires_at > now);
    entries.front().map(|it| it.expires_at)
}
