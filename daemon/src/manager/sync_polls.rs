//! What a leader knows about the polls of syncs. It is not replicated, because a new leader polls immediately.

use std::collections::BTreeMap;
use tokio::sync::watch;

/// The status of each sync's polls, by name.
#[derive(Debug, Default)]
pub struct SyncPolls(watch::Sender<BTreeMap<String, PollStatus>>);

/// The polls of one sync.
#[derive(Clone, Debug, Default)]
pub struct PollStatus {
    /// Whether a webhook has arrived since the last poll began.
    pub has_webhook: bool,
    /// How many polls users have requested.
    pub requested: u64,
    /// How many of those have completed.
    pub completed: u64,
    /// When the last poll ended.
    pub last_ms: Option<u64>,
    /// When the next one begins.
    pub next_ms: Option<u64>,
    /// Why the last poll failed.
    pub error: String,
}

impl SyncPolls {
    /// The status of a sync.
    pub fn get(&self, name: &str) -> PollStatus {
        self.0.borrow().get(name).cloned().unwrap_or_default()
    }

    /// Changes the status of a sync, and returns the result.
    pub fn update(&self, name: &str, change: impl FnOnce(&mut PollStatus)) -> PollStatus {
        self.0.send_modify(|polls| change(polls.entry(name.to_owned()).or_default()));
        self.get(name)
    }

    /// Waits until the status meets a condition, or has been removed.
    pub async fn wait_for(&self, name: &str, is_met: impl Fn(&PollStatus) -> bool) {
        // This cannot fail while the sender is borrowed.
        let _ = self.0.subscribe().wait_for(|polls| polls.get(name).is_none_or(&is_met)).await;
    }

    /// Forgets a sync.
    pub fn remove(&self, name: &str) {
        self.0.send_modify(|polls| drop(polls.remove(name)));
    }
}
