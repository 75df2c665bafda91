//! Streams the log of one of this node's containers, or the lines in it that match a filter.

use crate::log_archive::LogArchive;
use rswarm_base::rpc::{Reply, Stream, stream_from_channel};
use rswarm_containers::executor::{Error as ExecutorError, Executor, LogPattern, LogQuery, LogStream, State};
use rswarm_containers::rfc3339::{format_millis, parse_nanos};
use rswarm_proto::v1 as pb;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::mpsc;
use tonic::{Response, Status};

/// Marks a response to which the request's filter was applied. Older nodes ignore the filter.
pub const FILTERED_HEADER: &str = "rswarm-log-filtered";

/// Serves `TaskLogs` for the container `id`.
pub(super) async fn serve(
    executor: &Executor,
    archive: &LogArchive,
    id: &str,
    request: pb::TaskLogsRequest,
) -> Reply<Stream<pb::TaskLogLine>> {
    let (since_ms, until_ms) = time_range(executor, id, &request).await;
    let pb::TaskLogsRequest { follow, tail, filter, .. } = request;
    let mut query = LogQuery {
        follow,
        tail: usize::try_from(tail).ok(),
        since: (since_ms > 0).then(|| format_millis(since_ms)),
        until: (until_ms > 0).then(|| format_millis(until_ms)),
        ..LogQuery::default()
    };
    let is_search = filter.is_some();
    if let Some(filter) = filter {
        query.tail = filter.tail.map(|tail| tail as usize);
        query.pattern = Some(compile(filter).await?);
        // Do not follow if `until_ms` is in the past, because the follow deadline would end the search early.
        query.follow &= until_ms == 0 || !time_until(until_ms).is_zero();
    }
    let follow = query.follow;
    let (sender, receiver) = mpsc::channel(query.read_ahead());
    let is_removed = is_search && executor.inspect(id).is_err();
    let mut logs = match is_removed.then(|| archive.read(id, query.clone())).flatten() {
        Some(saved) => saved.map_err(|error| Status::data_loss(error.to_string()))?,
        None => executor.logs(id, query).map_err(|error| match error {
            ExecutorError::Unreadable { .. } => Status::failed_precondition(error.to_string()),
            ExecutorError::Unknown(_) => Status::not_found(error.to_string()),
            _ => Status::data_loss(error.to_string()),
        })?,
    };
    rswarm_base::background::spawn(async move {
        let deadline = sleep_past_deadline(until_ms);
        tokio::pin!(deadline);
        loop {
            let entry = tokio::select! {
                () = sender.closed() => return,
                entry = logs.next() => entry,
                () = &mut deadline, if follow => return,
            };
            let Some(entry) = entry else { break };
            let line = pb::TaskLogLine {
                at_ns: parse_nanos(&entry.timestamp).unwrap_or(0),
                stderr: entry.stream == LogStream::Stderr,
                line: entry.text.into(),
                partial: entry.is_partial,
            };
            if sender.send(Ok(line)).await.is_err() {
                return;
            }
        }
        if let Some(error) = logs.error() {
            let status = Status::data_loss(format!("cannot read a log file: {error}"));
            let _ = sender.send(Err(status)).await;
        }
    });
    let mut response = Response::new(stream_from_channel(receiver));
    if is_search {
        response.metadata_mut().insert(FILTERED_HEADER, 1_u64.into());
    }
    Ok(response)
}

/// The times between which a request wants lines. 0 stands for no limit.
async fn time_range(executor: &Executor, id: &str, request: &pb::TaskLogsRequest) -> (u64, u64) {
    if request.run() == pb::ContainerRun::All {
        return (request.since_ms, request.until_ms);
    }
    let starts = executor.run_starts(id).await;
    let has_ended = executor.inspect(id).is_ok_and(|container| matches!(container.state, State::Exited(_)));
    if request.run() == pb::ContainerRun::Previous || request.run() == pb::ContainerRun::Ended && !has_ended {
        (request.since_ms.max(starts.previous_ms), starts.latest_ms)
    } else {
        (request.since_ms.max(starts.latest_ms), request.until_ms)
    }
}

/// Compiles a log filter's pattern on a blocking thread, because compilation can be slow.
pub async fn compile(filter: pb::LogFilter) -> Result<LogPattern, Status> {
    let work = move || LogPattern::new(&filter.pattern, filter.ignore_case, filter.fixed_string);
    let compiled = rswarm_base::background::spawn_blocking(work).await;
    compiled
        .map_err(|error| Status::internal(error.to_string()))?
        .map_err(|error| Status::invalid_argument(error.to_string()))
}

/// Resolves shortly after `until_ms`, or never if that is 0. The delay lets output that was written by then
/// arrive.
pub async fn sleep_past_deadline(until_ms: u64) {
    const FLUSH_DELAY: Duration = Duration::from_millis(200);
    if until_ms == 0 {
        return std::future::pending().await;
    }
    tokio::time::sleep(time_until(until_ms) + FLUSH_DELAY).await;
}

fn time_until(unix_ms: u64) -> Duration {
    (UNIX_EPOCH + Duration::from_millis(unix_ms)).duration_since(SystemTime::now()).unwrap_or_default()
}
