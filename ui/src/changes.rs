//! Streams changes to a page as server-sent events, resuming after the version that the page has seen.

use super::board::Cursor;
use super::live::Live;
use super::reply::{self, Reply};
use futures_util::stream::unfold;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// An idle stream sends an empty comment at this interval, to detect broken connections.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);

struct Viewer {
    live: Arc<Live>,
    changes: watch::Receiver<()>,
    seen: Option<Cursor>,
}

/// Sends all objects that the page has not seen, and then each change.
pub(super) fn stream(live: Arc<Live>, seen: Option<Cursor>) -> Reply {
    let viewer = Viewer { changes: live.changes(), live, seen };
    let messages = unfold(viewer, |mut viewer| async move { Some((viewer.next().await?, viewer)) });
    reply::stream("text/event-stream", messages)
}

impl Viewer {
    /// The next message; `None` at the end. A slow browser gets several changes as one.
    async fn next(&mut self) -> Option<String> {
        loop {
            if let Some((version, message)) = self.live.message(self.seen) {
                self.seen = Some(version);
                return Some(message);
            }
            match timeout(KEEPALIVE_INTERVAL, self.changes.changed()).await {
                Ok(changed) => changed.ok()?,
                Err(_) => return Some(":\n\n".into()),
            }
        }
    }
}
