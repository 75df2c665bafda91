//! The poll interval between refreshes of the cluster's state.

use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// The pause after a refresh, as a multiple of the time that the refresh took. This caps the load that a UI puts on a
/// manager, regardless of cluster size.
const REFRESH_PAUSE_FACTOR: u32 = 50;
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// How long to wait for an event before refreshing anyway, because time-based problems appear without an event.
const EVENT_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay before resubscribing to events after the daemon closes the stream.
pub(super) const RESUBSCRIBE_DELAY: Duration = Duration::from_secs(2);

/// Waits until the next refresh: first for a delay based on `elapsed`, the last refresh's duration, then for an event.
pub(super) async fn wait_for_next_refresh(elapsed: Duration, new_event: &Notify) {
    sleep((elapsed * REFRESH_PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    // Refresh after the timeout even if nothing happened.
    let _ = timeout(EVENT_TIMEOUT, new_event.notified()).await;
}
