//! Opens a log stream and, with `--follow`, reconnects when the leader or the daemon fails. The new stream overlaps the
//! old one and the client drops the duplicates, so this works with any version of the leader.

mod progress;

use crate::output::units::now_ms;
use crate::{Client, pb};
use futures_util::stream::{self, BoxStream, StreamExt as _};
use progress::Progress;
use std::time::{Duration, Instant};
use tonic::{Code, Status, Streaming};

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(300);

/// A request for log lines.
#[derive(Clone)]
pub(crate) enum Query {
    Read(pb::LogsRequest),
    Search(pb::SearchLogsRequest),
}

/// Opens a log stream. When following, it reconnects after an interruption and reports that in a line's `note` field.
pub(crate) async fn open(
    mut client: Client,
    query: Query,
) -> Result<BoxStream<'static, Result<pb::LogLine, Status>>, Status> {
    let (follow, tail) = match &query {
        Query::Read(request) => (request.follow, u32::try_from(request.tail).ok()),
        Query::Search(request) => (request.follow, request.filter.as_ref().and_then(|it| it.tail)),
    };
    let progress = Progress::new(tail, now_ms());
    let lines = query.clone().send(&mut client).await?;
    if !follow {
        return Ok(lines.boxed());
    }
    let follower = LogFollower { client, query, progress, lines: Some(lines) };
    let lines = stream::try_unfold(follower, |mut follower| async move {
        let line = follower.next_line().await?;
        Ok::<_, Status>(line.map(|line| (line, follower)))
    });
    Ok(lines.boxed())
}

impl Query {
    async fn send(self, client: &mut Client) -> Result<Streaming<pb::LogLine>, Status> {
        let response = match self {
            Self::Read(request) => client.control.logs(request).await?,
            Self::Search(request) => client.control.search_logs(request).await?,
        };
        Ok(response.into_inner())
    }

    /// Adjusts the query for a reconnect, so that it covers every line not yet received. Some lines may be sent again.
    fn resume(mut self, progress: &Progress) -> Self {
        let (names, since_ms, until_ms) = match &mut self {
            Self::Read(request) => {
                request.tail = -1;
                // Stop following if `--until` has passed; otherwise the stream would end before it delivers the missed
                // lines.
                request.follow = !(1..now_ms()).contains(&request.until_ms);
                (std::slice::from_mut(&mut request.of), &mut request.since_ms, request.until_ms)
            }
            Self::Search(request) => {
                request.filter.get_or_insert_default().tail = None;
                (request.of.as_mut_slice(), &mut request.since_ms, request.until_ms)
            }
        };
        names.iter_mut().for_each(|name| progress.pin_task(name));
        let end_ms = if until_ms == 0 { u64::MAX } else { until_ms };
        *since_ms = progress.resume_from_ms().min(end_ms).max(*since_ms);
        self
    }
}

struct LogFollower {
    client: Client,
    query: Query,
    progress: Progress,
    /// The current log stream; `None` while disconnected.
    lines: Option<Streaming<pb::LogLine>>,
}

impl LogFollower {
    async fn next_line(&mut self) -> Result<Option<pb::LogLine>, Status> {
        let Some(lines) = &mut self.lines else {
            self.lines = Some(self.reconnect().await?);
            self.progress.start_replay();
            return Ok(Some(self.note("reconnected")));
        };
        let status = loop {
            match lines.message().await {
                Ok(Some(line)) if line.note.is_empty() && !self.progress.advance(&line) => {}
                Err(status) if is_transient(&status) => break status,
                other => return other,
            }
        };
        self.lines = None;
        Ok(Some(self.note(&format!("{}; reconnecting", rswarm_client::Error::from(status)))))
    }

    async fn reconnect(&mut self) -> Result<Streaming<pb::LogLine>, Status> {
        let started = Instant::now();
        loop {
            tokio::time::sleep(RETRY_INTERVAL).await;
            let query = self.query.clone().resume(&self.progress);
            match query.send(&mut self.client).await {
                Err(status) if is_transient(&status) && started.elapsed() < RECONNECT_TIMEOUT => {}
                result => return result,
            }
        }
    }

    fn note(&self, text: &str) -> pb::LogLine {
        let note = match &self.query {
            Query::Read(request) => format!("logs of {}: {text}", request.of),
            Query::Search(_) => text.to_owned(),
        };
        pb::LogLine { note, ..Default::default() }
    }
}

/// Whether reconnecting may help. Several gRPC codes qualify, because a broken connection has no dedicated code.
fn is_transient(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Unavailable | Code::Internal | Code::Unknown | Code::Cancelled | Code::DeadlineExceeded
    )
}
