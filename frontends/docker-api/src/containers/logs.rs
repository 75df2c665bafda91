//! A container's log.

use super::Containers;
use crate::timestamp::parse_timestamp;
use crate::{Api, Call, Failure, Reply, pb, streams};
use bytes::Bytes;
use rswarm_formats::short::format_rfc3339;
use std::io;
use tokio::sync::mpsc;
use tonic::Streaming;

/// The number of lines buffered for a slow client.
const CHANNEL_CAPACITY: usize = 64;

/// Which lines a client requested, and how to format them.
struct LineFormat {
    stdout: bool,
    stderr: bool,
    timestamps: bool,
    tty: bool,
    /// The attributes that precede each line.
    details: Option<String>,
}

pub(crate) async fn logs(api: &Api, call: &Call, name: &str) -> Result<Reply, Failure> {
    let [stdout, stderr, timestamps] = ["stdout", "stderr", "timestamps"].map(|key| call.query_flag(key));
    if !stdout && !stderr {
        return Err(Failure::invalid("Bad parameters: you must choose at least one stream"));
    }
    let mut client = api.client();
    let containers = Containers::fetch(&mut client).await?;
    let container = containers.find(name)?;
    let tty = container.spec().is_some_and(|spec| spec.tty);
    let request = pb::TaskLogsRequest {
        task_id: container.state.task.clone(),
        follow: call.query_flag("follow"),
        // `all` and an empty value do not parse as numbers, and select all lines.
        tail: call.query("tail").parse().unwrap_or(-1),
        since_ms: parse_timestamp(call.query("since"))?,
        until_ms: parse_timestamp(call.query("until"))?,
        filter: None,
        ..Default::default()
    };
    let lines = client.containers.task_logs(request).await?.into_inner();
    let (sender, receiver) = mpsc::channel(CHANNEL_CAPACITY);
    let details = container.spec().filter(|_| call.query_flag("details")).map(crate::log_attributes::encode);
    tokio::spawn(send_lines(lines, LineFormat { stdout, stderr, timestamps, tty, details }, sender));
    Ok(Reply::stream(streams::content_type(tty, call.version), receiver))
}

/// Sends lines until the log ends, or until the client disconnects.
async fn send_lines(
    mut lines: Streaming<pb::TaskLogLine>,
    line_format: LineFormat,
    sender: mpsc::Sender<io::Result<Bytes>>,
) {
    // Whether the last line of each stream was partial.
    let mut was_partial = [false; 2];
    loop {
        let line = tokio::select! {
            () = sender.closed() => return,
            line = lines.message() => line,
        };
        let chunk = match line {
            Ok(Some(line)) => {
                let is_continuation =
                    std::mem::replace(&mut was_partial[usize::from(line.stderr)], line.partial);
                line_format.render(&line, is_continuation).map(Ok)
            }
            Ok(None) => return,
            Err(status) => Some(Err(io::Error::other(status.message().to_owned()))),
        };
        let Some(chunk) = chunk else { continue };
        let failed = chunk.is_err();
        if sender.send(chunk).await.is_err() || failed {
            return;
        }
    }
}

impl LineFormat {
    fn render(&self, line: &pb::TaskLogLine, is_continuation: bool) -> Option<Bytes> {
        let is_wanted = if line.stderr { self.stderr } else { self.stdout };
        if !is_wanted {
            return None;
        }
        let mut text = Vec::with_capacity(line.line.len() + 32);
        if self.timestamps && !is_continuation {
            text.extend(format_rfc3339(line.at_ns).bytes());
            text.push(b' ');
        }
        if let Some(details) = self.details.as_ref().filter(|_| !is_continuation) {
            text.extend(details.bytes().chain(*b" "));
        }
        text.extend_from_slice(&line.line);
        if !line.partial {
            text.push(b'\n');
        }
        Some(streams::frame_output(self.tty, line.stderr, &text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_line_has_one_timestamp_and_one_newline() {
        let form = LineFormat { stdout: true, stderr: false, timestamps: true, tty: true, details: None };
        let line = |text: &'static str, partial, stderr| pb::TaskLogLine {
            at_ns: 1_795_216_027_500_000_000,
            stderr,
            line: text.into(),
            partial,
        };
        let render = |line: pb::TaskLogLine, continues| form.render(&line, continues);
        assert_eq!(render(line("ab", true, false), false), Some("2026-11-20T23:07:07.5Z ab".into()));
        assert_eq!(render(line("cd", false, false), true), Some("cd\n".into()));
        assert_eq!(render(line("no", false, true), false), None);
    }
}
