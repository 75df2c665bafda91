//! The leader's in-memory polling status for each Git sync. It is not replicated, because a new leader polls every
//! repository immediately.

use std::collections::BTreeMap;
use tokio::sync::watch;

/// The polling status of each Git sync, keyed by the sync's name.
#[derive(Debug, Default)]
pub struct SyncPolls(watch::Sender<BTreeMap<String, PollStatus>>);

/// The polling status of one Git sync.
#[derive(Clone, Debug, Default)]
pub struct PollStatus {
    /// Whether a webhook has arrived since the last poll began.
    pub has_webhook: bool,
    /// How many polls users have requested.
    pub requested: u64,
    /// How many of the polls that users requested have completed.
    pub completed: u64,
    /// When the last poll finished, in Unix milliseconds.
    pub last_ms: Option<u64>,
    /// When the next poll is due, in Unix milliseconds.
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
        // This cannot fail, because `self` keeps the channel's sender alive.
        let _ = self.0.subscribe().wait_for(|polls| polls.get(name).is_none_or(&is_met)).await;
    }

    /// Removes a sync's polling status.
    pub fn remove(&self, name: &str) {
        self.0.send_modify(|polls| drop(polls.remove(name)));
    }
}
