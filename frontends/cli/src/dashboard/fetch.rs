//! The dashboard's queries to the daemon: snapshots continuously, and explanations, logs and charts on demand.

use super::charts::charts;
use crate::output::units::now_ms;
use crate::view_model::{EventFeed, Snapshot, Task, TaskCache, fetch_usage_history};
use crate::{failure_from_status, pb, why};
use futures_util::StreamExt as _;
use rswarm_client::{Client, SharedResponseAge};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

/// The number of past log lines to show.
const LOG_TAIL_LINES: i64 = 1_000;
/// The maximum number of log lines sent to the text view in one batch.
const LINES_MAX: usize = 256;
/// The maximum number of tasks whose usage is fetched at once.
const TASKS_MAX: usize = 30;

/// Sends a snapshot after each change in the cluster.
pub(super) async fn watch_snapshots(
    mut client: Client,
    ages: SharedResponseAge,
    sender: watch::Sender<Snapshot>,
) {
    let events = Arc::new(EventFeed::default());
    let followed = events.clone();
    let reader = client.clone();
    tokio::spawn(async move { followed.watch_cluster(reader).await });
    let mut snapshot = Snapshot::default();
    let mut cache = TaskCache::default();
    loop {
        let started_at = Instant::now();
        snapshot.refresh(&mut client, &ages, &events, &mut cache).await;
        sender.send_if_modified(|rendered| {
            let has_changed = *rendered != snapshot;
            if has_changed {
                rendered.clone_from(&snapshot);
            }
            has_changed
        });
        events.wait_for_next_refresh(started_at.elapsed()).await;
    }
}

/// Fetches the content of the text view (an explanation, logs or charts), one request at a time.
pub(super) struct TextFetcher {
    client: Client,
    /// The fetch in progress. Each fetch has its own channel, so it never receives lines from an earlier one.
    running: Option<(JoinHandle<()>, mpsc::Receiver<Vec<String>>)>,
}

impl TextFetcher {
    pub(super) fn new(client: Client) -> Self {
        Self { client, running: None }
    }

    /// Returns the next batch of lines from the running fetch. Never completes if no fetch is running.
    pub(super) async fn next(&mut self) -> Vec<String> {
        if let Some((_, lines)) = &mut self.running
            && let Some(lines) = lines.recv().await
        {
            return lines;
        }
        std::future::pending().await
    }

    /// Fetches the explanation of an object's state.
    pub(super) fn explain(&mut self, kind: &str, id: String) {
        let mut client = self.client.clone();
        let request = pb::WhyRequest { of: id, r#type: kind.to_owned() };
        self.start(|lines| async move {
            let text = match client.diagnostics.why(request).await {
                Ok(response) => why::render(response.get_ref(), now_ms(), true).unwrap_or_default(),
                Err(status) => failure_from_status(&status).to_string(),
            };
            let _ = lines.send(text.lines().map(str::to_owned).collect()).await;
        });
    }

    /// Follows the output of a service or a task.
    pub(super) fn follow(&mut self, id: String) {
        let mut client = self.client.clone();
        let follow = true;
        let tail = LOG_TAIL_LINES;
        let request =
            pb::LogsRequest { of: id, follow, tail, stdout: true, stderr: true, ..Default::default() };
        self.start(|lines| async move {
            let output = match client.control.logs(request).await {
                Ok(response) => response.into_inner(),
                Err(status) => {
                    let _ = lines.send(vec![failure_from_status(&status).to_string()]).await;
                    return;
                }
            };
            let mut output = output.map(line).ready_chunks(LINES_MAX);
            while let Some(next) = output.next().await {
                if lines.send(next).await.is_err() {
                    return;
                }
            }
        });
    }

    /// Fetches the resource usage of a node, a task, or the tasks of a service.
    pub(super) fn fetch_usage(&mut self, snapshot: &Snapshot, kind: &str, id: &str) {
        let is_wanted = |(task_id, task): &(&String, &Task)| match kind {
            "service" => task.service == id,
            "task" => *task_id == id,
            _ => false,
        };
        let tasks: Vec<(&String, &Task)> = snapshot.tasks.iter().filter(is_wanted).take(TASKS_MAX).collect();
        let mut nodes: BTreeSet<String> = tasks.iter().map(|(_, task)| task.node.clone()).collect();
        let mut names: BTreeMap<String, String> =
            tasks.iter().map(|(id, task)| ((*id).clone(), task.name.clone())).collect();
        let ids: BTreeSet<String> = names.keys().cloned().collect();
        if kind == "node" {
            nodes.insert(id.to_owned());
            names.extend(snapshot.nodes.get(id).map(|node| (id.to_owned(), node.name.clone())));
        }
        // Unscheduled tasks have an empty node ID. If no node remains, skip the request, because an empty list would
        // query all nodes.
        nodes.remove("");
        let mut client = self.client.clone();
        self.start(|lines| async move {
            let used = if nodes.is_empty() {
                Vec::new()
            } else {
                fetch_usage_history(&mut client, nodes.into_iter().collect(), &ids, false).await
            };
            let _ = lines.send(charts(&used, |id| names.get(id).map_or("", String::as_str))).await;
        });
    }

    fn start<F>(&mut self, fetch: impl FnOnce(mpsc::Sender<Vec<String>>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.stop();
        let (sender, receiver) = mpsc::channel(16);
        self.running = Some((tokio::spawn(fetch(sender)), receiver));
    }

    pub(super) fn stop(&mut self) {
        if let Some((running, _)) = self.running.take() {
            running.abort();
        }
    }
}

fn line(line: Result<pb::LogLine, tonic::Status>) -> String {
    match line {
        Ok(line) if !line.note.is_empty() => format!("Note: {}", line.note),
        Ok(line) => format!("{} {}", line.task_name, String::from_utf8_lossy(&line.line)),
        Err(status) => format!("Note: {}", failure_from_status(&status)),
    }
}
