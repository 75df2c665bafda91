//! Streams object changes to a browser as server-sent events, resuming after the last version that the browser has
//! seen.

use super::board::Cursor;
use super::live::LiveView;
use super::reply;
use axum::extract::{Query, State};
use axum::response::Response;
use futures_util::stream::unfold;
use http::HeaderMap;
use serde::Deserialize;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// An idle stream sends an empty comment at this interval, to detect broken connections.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);

#[derive(Debug, Deserialize)]
pub(super) struct Params {
    after: Option<String>,
    /// Set to 0 to omit tasks from the stream.
    tasks: Option<u8>,
}

struct ChangeSubscriber {
    live: Arc<LiveView>,
    changes: watch::Receiver<()>,
    seen: Option<Cursor>,
    with_tasks: bool,
}

/// Streams all objects that the browser has not seen yet, followed by each later change.
pub(super) async fn stream(
    State(live): State<Arc<LiveView>>,
    Query(params): Query<Params>,
    headers: HeaderMap,
) -> Response {
    // A browser that reconnects automatically sends the ID of the last event.
    let last_event = headers.get("last-event-id").and_then(|id| id.to_str().ok());
    let seen = last_event.or(params.after.as_deref()).and_then(|seen| seen.parse().ok());
    let with_tasks = params.tasks != Some(0);
    let viewer = ChangeSubscriber { changes: live.changes(with_tasks), live, seen, with_tasks };
    let messages = unfold(viewer, |mut viewer| async move { Some((viewer.next().await?, viewer)) });
    reply::stream("text/event-stream", messages)
}

impl ChangeSubscriber {
    /// Waits for the next message; `None` once the stream is closed. Changes are batched if the browser is slow.
    async fn next(&mut self) -> Option<String> {
        loop {
            if let Some((version, message)) = self.live.message(self.seen, self.with_tasks) {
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
