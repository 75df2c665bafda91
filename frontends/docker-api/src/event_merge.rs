//! Merges the cluster's events with those of this machine into one response.

use crate::pb;
use bytes::Bytes;
use std::io;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use tonic::Streaming;

/// The time of an event, and its line in the response.
pub(crate) type EventLine = (u64, io::Result<Bytes>);

/// Time and count limits for collecting past events before they are sorted and sent.
const REPLAY_SORT_WINDOW: Duration = Duration::from_millis(300);
const REPLAY_LINES_MAX: usize = 10_000;

/// Merges both event sources until `cluster` ends. With `is_replay`, past events are sorted by time.
pub(crate) fn merge(
    mut cluster: mpsc::Receiver<EventLine>,
    mut local: Streaming<pb::EventBatch>,
    to_lines: impl Fn(pb::EventBatch) -> Vec<EventLine> + Send + 'static,
    is_replay: bool,
) -> mpsc::Receiver<io::Result<Bytes>> {
    let (sender, receiver) = mpsc::channel(1);
    let to_lines = move |batch: Result<Option<pb::EventBatch>, tonic::Status>| match batch {
        Ok(Some(batch)) => to_lines(batch),
        Ok(None) => vec![(u64::MAX, Err(io::Error::other("the daemon has stopped")))],
        Err(status) => vec![(u64::MAX, Err(io::Error::other(status.message().to_owned())))],
    };
    tokio::spawn(async move {
        let recent = local.message().await;
        let mut lines = to_lines(recent);
        let deadline = Instant::now() + REPLAY_SORT_WINDOW;
        while is_replay && lines.len() < REPLAY_LINES_MAX {
            let Ok(Some(line)) = timeout_at(deadline, cluster.recv()).await else { break };
            lines.push(line);
        }
        lines.sort_by_key(|(at_ms, _)| *at_ms);
        loop {
            for (_, line) in lines {
                let is_last = line.is_err();
                if sender.send(line).await.is_err() || is_last {
                    return;
                }
            }
            lines = tokio::select! {
                () = sender.closed() => return,
                batch = local.message() => to_lines(batch),
                line = cluster.recv() => match line {
                    Some(line) => vec![line],
                    None => return,
                },
            };
        }
    });
    receiver
}
