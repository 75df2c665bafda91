//! Task logs for the web UI.

use super::error::HttpError;
use super::routes::values;
use super::{reply, to_json};
use axum::extract::{Query, State};
use axum::response::Response;
use futures_util::stream::{StreamExt as _, select_all};
use rswarm_cli::failure::failure_from_status;
use rswarm_cli::output::units::format_rfc3339;
use rswarm_client::{Client, Connection};
use rswarm_proto::v1 as pb;
use serde::Deserialize;
use tonic::Status;

/// The maximum number of services and tasks whose logs are shown together.
const STREAMS_MAX: usize = 64;
/// The maximum number of lines in a chunk. A chunk is sent without waiting for it to fill up.
const LINES_MAX: usize = 512;
const MATCHES_DEFAULT: u32 = 1000;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Params {
    follow: u8,
    tail: Option<i64>,
    since: u64,
    until: u64,
    file: u8,
}

/// Streams the logs of the services and tasks in the query. Each line is a JSON array: the time in milliseconds, the
/// task's name and ID, the kind, the text, and whether the text continues in the task's next line. With `file=1`, the
/// response is plain text.
pub(super) async fn stream(
    State(mut client): State<Client>,
    Query(query): Query<Vec<(String, String)>>,
    Query(params): Query<Params>,
) -> Result<Response, HttpError> {
    let request = pb::LogsRequest {
        of: String::new(),
        follow: params.follow != 0,
        tail: params.tail.unwrap_or(-1),
        since_ms: params.since,
        until_ms: params.until,
        stdout: true,
        stderr: true,
        ..Default::default()
    };
    let targets: Vec<String> = values(&query, "of").take(STREAMS_MAX).collect();
    let mut streams = Vec::new();
    for of in targets {
        let request = pb::LogsRequest { of, ..request.clone() };
        streams.push(client.control.logs(request).await?.into_inner());
    }
    if streams.is_empty() {
        return Err(HttpError::invalid("a service or a task is required"));
    }
    let is_file = params.file != 0;
    let kind = if is_file { "text/plain; charset=utf-8" } else { "application/x-ndjson" };
    let write: fn(Result<pb::LogLine, Status>) -> String = if is_file { format_text_line } else { line };
    let chunks = select_all(streams).map(write).ready_chunks(LINES_MAX).map(|lines| lines.concat());
    Ok(reply::stream(kind, chunks))
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Search {
    grep: String,
    stack: String,
    namespace: String,
    since: u64,
    until: u64,
    ignore_case: u8,
    fixed: u8,
    limit: Option<u32>,
}

/// Streams the newest matching lines of all selected services, in the format of [`stream`]. Incomplete results end with
/// a line of the kind `error`.
pub(super) async fn search(
    State(mut connection): State<Connection>,
    Query(query): Query<Vec<(String, String)>>,
    Query(search): Query<Search>,
) -> Result<Response, HttpError> {
    if !search.namespace.is_empty() {
        connection = connection.with_namespace(&search.namespace)?;
    }
    let [of, labels] =
        ["of", "label"].map(|name| values(&query, name).filter(|it| !it.is_empty()).collect::<Vec<_>>());
    let filter = Some(pb::LogFilter {
        pattern: search.grep,
        ignore_case: search.ignore_case != 0,
        fixed_string: search.fixed != 0,
        tail: Some(search.limit.unwrap_or(MATCHES_DEFAULT)),
    });
    let stack = search.stack;
    let since_ms = search.since;
    let until_ms = search.until;
    let request =
        pb::SearchLogsRequest { of, stack, labels, filter, since_ms, until_ms, ..Default::default() };
    let lines = connection.client(None).control.search_logs(request).await?.into_inner();
    Ok(reply::stream(
        "application/x-ndjson",
        lines.map(format_search_line).ready_chunks(LINES_MAX).map(|lines| lines.concat()),
    ))
}

fn format_search_line(result: Result<pb::LogLine, Status>) -> String {
    match result {
        Ok(result) => line(Ok(result)),
        Err(status) => to_json(&(0, "", "", "error", failure_from_status(&status).to_string(), false)) + "\n",
    }
}

fn format_text_line(line: Result<pb::LogLine, Status>) -> String {
    match line {
        Ok(line) if line.note.is_empty() => {
            let text = String::from_utf8_lossy(&line.line);
            format!("{} {} {text}\n", format_rfc3339(line.at_ns), line.task_name)
        }
        Ok(line) => format!("Note: {}\n", line.note),
        Err(status) => format!("Note: {}\n", failure_from_status(&status)),
    }
}

fn line(line: Result<pb::LogLine, Status>) -> String {
    let note = |message: &str| to_json(&(0, "", "", "note", message, false)) + "\n";
    let line = match line {
        Ok(line) if line.note.is_empty() => line,
        Ok(line) => return note(&line.note),
        Err(status) => return note(&failure_from_status(&status).to_string()),
    };
    // Fractional milliseconds, because JavaScript numbers are not precise enough for nanoseconds.
    let at_ms = (line.at_ns / 1_000) as f64 / 1e3;
    let kind = if line.stderr { "err" } else { "out" };
    let text = String::from_utf8_lossy(&line.line);
    to_json(&(at_ms, &line.task_name, &line.task_id, kind, text, line.partial)) + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_json_whatever_a_task_writes() {
        let written = pb::LogLine {
            task_id: "0000000000001".into(),
            task_name: "web.1".into(),
            at_ns: 1_795_216_027_500_250_000,
            stderr: true,
            line: b"<script>\x1b[1m\xff".to_vec().into(),
            ..Default::default()
        };
        let wanted =
            "[1795216027500.25,\"web.1\",\"0000000000001\",\"err\",\"<script>\\u001b[1m\u{fffd}\",false]\n";
        assert_eq!(line(Ok(written.clone())), wanted);
        let wanted = "2026-11-20T23:07:07.50025Z web.1 <script>\u{1b}[1m\u{fffd}\n";
        assert_eq!(format_text_line(Ok(written)), wanted);
        let report = line(Err(Status::unavailable("node n2 is gone")));
        assert_eq!(report, "[0,\"\",\"\",\"note\",\"node n2 is gone\",false]\n");
    }
}
