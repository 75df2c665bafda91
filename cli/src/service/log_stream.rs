//! Opens a stream of log lines, and reopens a followed one when the leader or the daemon fails. The new stream overlaps
//! the old one, and repeated lines are dropped here, so this works with any version of the leader.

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

/// Sends the request. An interruption of a followed stream appears in it as a note.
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

    /// The request for at least the lines that have not arrived.
    fn resume(mut self, progress: &Progress) -> Self {
        let (names, since_ms, until_ms) = match &mut self {
            Self::Read(request) => {
                request.tail = -1;
                // Past its deadline, a followed log ends before it has caught up.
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
    /// `None` after an interruption.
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

/// A broken connection has no code of its own.
fn is_transient(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Unavailable | Code::Internal | Code::Unknown | Code::Cancelled | Code::DeadlineExceeded
    )
}
