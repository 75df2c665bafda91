//! The log endpoints for services and tasks.

use crate::masked::masked_request;
use crate::timestamp::parse_timestamp;
use crate::{Api, Call, Client, Failure, Reply, pb, services, streams, tasks};
use bytes::Bytes;
use rswarm_formats::short::format_rfc3339;
use std::collections::BTreeMap;
use std::io;
use tokio::sync::mpsc;
use tonic::Streaming;

/// The number of lines buffered for a slow client.
const CHANNEL_CAPACITY: usize = 64;
/// The maximum size of a line sent in one frame, in bytes. Clients start a new line for each frame.
const LINE_BYTES_MAX: usize = 1 << 20;
/// The maximum number of tasks whose log details are cached.
const CACHED_TASKS_MAX: usize = 4_096;

/// `/services/{id}/logs` and `/tasks/{id}/logs`.
pub(crate) async fn read(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let is_service = call.path[0] == "services";
    let name = call.path[1].clone();
    let stdout = call.query_flag("stdout");
    let stderr = call.query_flag("stderr");
    if !stdout && !stderr {
        return Err(Failure::invalid("Bad parameters: you must choose at least one stream"));
    }
    let mut request = pb::LogsRequest {
        of: String::new(),
        follow: call.query_flag("follow"),
        // As in Docker, any non-numeric value means all lines.
        tail: call.query("tail").parse::<u32>().map_or(-1, i64::from),
        since_ms: parse_timestamp(call.query("since"))?,
        until_ms: parse_timestamp(call.query("until"))?,
        stdout,
        stderr,
        ..Default::default()
    };
    let with_times = call.query_flag("timestamps");
    let with_details = call.query_flag("details");
    let mut client = api.client();
    let task = if is_service {
        let service = services::find(&mut client, &name).await?;
        request.of = service.id.to_string();
        service.spec.task
    } else {
        let task = tasks::find(&mut client, &name).await?;
        request.of = task.id.to_string();
        task.spec
    };
    let is_terminal = task.containers.first().is_some_and(|container| container.tty);
    let lines = client.control.logs(masked_request(request)).await?.into_inner();
    let (sink, chunks) = mpsc::channel(CHANNEL_CAPACITY);
    let log_details = with_details.then(|| LogDetails {
        client,
        attributes: task.containers.first().map(crate::log_attributes::encode).unwrap_or_default(),
        cache: BTreeMap::new(),
    });
    let output =
        LogStream { stdout, stderr, with_times, is_terminal, log_details, partial_lines: BTreeMap::new() };
    tokio::spawn(output.copy(lines, sink));
    Ok(Reply::stream(streams::content_type(is_terminal, call.version), chunks))
}

/// The state of a log stream to a client.
struct LogStream {
    stdout: bool,
    stderr: bool,
    with_times: bool,
    /// Whether the container has a TTY, in which case its output is not multiplexed into frames.
    is_terminal: bool,
    /// Set if the client requested `details`.
    log_details: Option<LogDetails>,
    /// The time and the text of unfinished lines, by task and stream.
    partial_lines: BTreeMap<(String, bool), (u64, Vec<u8>)>,
}

impl LogStream {
    /// Sends all lines, until the client or the daemon closes its stream.
    async fn copy(mut self, mut lines: Streaming<pb::LogLine>, sink: mpsc::Sender<io::Result<Bytes>>) {
        loop {
            let next = tokio::select! {
                () = sink.closed() => return,
                next = lines.message() => next,
            };
            let chunk = match next {
                Ok(Some(line)) => self.push_chunk(line).await,
                Ok(None) => break,
                Err(status) => {
                    let message = format!("the log stream was interrupted: {}\n", status.message());
                    let chunk = streams::frame(self.is_terminal, streams::SYSTEM_ERROR, message.as_bytes());
                    let _ = sink.send(Ok(chunk)).await;
                    return;
                }
            };
            if let Some(chunk) = chunk
                && sink.send(Ok(chunk)).await.is_err()
            {
                return;
            }
        }
        for ((task, is_stderr), (at_ns, text)) in std::mem::take(&mut self.partial_lines) {
            let chunk = self.format_line(&task, is_stderr, at_ns, &text).await;
            if sink.send(Ok(chunk)).await.is_err() {
                return;
            }
        }
    }

    /// Returns a line once it is complete. Long lines arrive in chunks, possibly interleaved with other streams' lines.
    async fn push_chunk(&mut self, next: pb::LogLine) -> Option<Bytes> {
        // A note reports that a task's log lines are missing. Send it to the client on stderr.
        if !next.note.is_empty() {
            return Some(self.format_line(&next.task_id, true, next.at_ns, next.note.as_bytes()).await);
        }
        let is_wanted = if next.stderr { self.stderr } else { self.stdout };
        if !is_wanted {
            return None;
        }
        let stream_key = (next.task_id, next.stderr);
        let (_, text) =
            self.partial_lines.entry(stream_key.clone()).or_insert_with(|| (next.at_ns, Vec::new()));
        text.extend_from_slice(&next.line);
        if next.partial && text.len() < LINE_BYTES_MAX {
            return None;
        }
        let (at_ns, text) = self.partial_lines.remove(&stream_key)?;
        Some(self.format_line(&stream_key.0, stream_key.1, at_ns, &text).await)
    }

    async fn format_line(&mut self, task: &str, is_stderr: bool, at_ns: u64, text: &[u8]) -> Bytes {
        let mut line = Vec::with_capacity(text.len() + 1);
        if self.with_times {
            line.extend_from_slice(format!("{} ", format_rfc3339(at_ns)).as_bytes());
        }
        if let Some(log_details) = &mut self.log_details {
            line.extend_from_slice(log_details.for_task(task).await.as_bytes());
        }
        line.extend_from_slice(text);
        line.push(b'\n');
        streams::frame_output(self.is_terminal, is_stderr, &line)
    }
}

/// The node and service of each task, which clients parse from the start of each line.
struct LogDetails {
    client: Client,
    attributes: String,
    cache: BTreeMap<String, String>,
}

impl LogDetails {
    async fn for_task(&mut self, task: &str) -> String {
        if let Some(cached) = self.cache.get(task) {
            return cached.clone();
        }
        let request = pb::ListTasksRequest { tasks: vec![task.to_owned()], ..Default::default() };
        // Ignore lookup failures, because a task's last lines may arrive after it has been removed.
        let tasks = self.client.tasks(request).await.map(|response| response.tasks).unwrap_or_default();
        let pb::Task { node, service, .. } = tasks.into_iter().next().unwrap_or_default();
        let details = format!(
            "com.docker.swarm.node.id={node},com.docker.swarm.service.id={service},com.docker.swarm.task.id={task}{}{} ",
            if self.attributes.is_empty() { "" } else { "," },
            self.attributes
        );
        if self.cache.len() >= CACHED_TASKS_MAX {
            self.cache.clear();
        }
        self.cache.insert(task.to_owned(), details.clone());
        details
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn output(is_terminal: bool) -> LogStream {
        let partial_lines = BTreeMap::new();
        LogStream {
            stdout: true,
            stderr: false,
            with_times: true,
            is_terminal,
            log_details: None,
            partial_lines,
        }
    }

    fn line(task: &str, text: &str, partial: bool) -> pb::LogLine {
        pb::LogLine {
            task_id: task.into(),
            line: text.to_owned().into(),
            at_ns: 1_795_216_027_000_000_000,
            partial,
            ..Default::default()
        }
    }

    #[tokio::test]
    async fn each_line_is_one_frame() {
        let mut output = output(false);
        assert_eq!(output.push_chunk(line("1", "one ", true)).await, None);
        let other = output.push_chunk(line("2", "other", false)).await.expect("a line");
        assert_eq!(&other[..], b"\x01\0\0\0\0\0\0\x1b2026-11-20T23:07:07Z other\n");
        let whole = output.push_chunk(line("1", "line", false)).await.expect("a line");
        assert!(whole.ends_with(b" one line\n"), "{whole:?}");
        let unwanted = pb::LogLine { stderr: true, ..line("1", "error", false) };
        assert_eq!(output.push_chunk(unwanted).await, None);
    }

    #[tokio::test]
    async fn a_terminal_has_no_frames() {
        let text = output(true).push_chunk(line("1", "one", false)).await.expect("a line");
        assert_eq!(&text[..], b"2026-11-20T23:07:07Z one\n");
    }
}
