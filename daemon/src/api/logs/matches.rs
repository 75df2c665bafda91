//! Receives the matching lines of one container from its node.

use futures_util::{Stream, StreamExt as _};
use rswarm_agent::log_stream::FILTERED_HEADER;
use rswarm_containers::executor::{LineFilter, LogPattern, MatchedLine};
use rswarm_proto::v1 as pb;
use tokio::sync::mpsc;
use tonic::{Response, Status};

/// The maximum number of log lines filtered in one blocking task.
const BATCH_MAX: usize = 128;

/// Sends the matches in a node's response. An older node ignores the filter, so its lines are filtered here.
pub(super) async fn forward(
    response: Response<impl Stream<Item = Result<pb::TaskLogLine, Status>> + Unpin>,
    pattern: &LogPattern,
    origin: &pb::LogLine,
    output: &mpsc::Sender<pb::LogLine>,
) -> Result<(), Status> {
    let closed = |_| Status::cancelled("the client has disconnected");
    let is_filtered = response.metadata().contains_key(FILTERED_HEADER);
    let mut lines = response.into_inner();
    if is_filtered {
        while let Some(pb::TaskLogLine { at_ns, stderr, line, .. }) = lines.next().await.transpose()? {
            output.send(pb::LogLine { at_ns, stderr, line, ..origin.clone() }).await.map_err(closed)?;
        }
        return Ok(());
    }
    let mut batches = lines.ready_chunks(BATCH_MAX);
    let mut filter = LineFilter::<u64>::new(pattern.clone());
    loop {
        let batch = batches.next().await;
        let is_last = batch.is_none();
        let work =
            rswarm_base::background::spawn_blocking(move || (filter_batch(&mut filter, batch), filter));
        let found;
        (found, filter) = work.await.map_err(|error| Status::internal(error.to_string()))?;
        for line in found {
            let MatchedLine { at, is_stderr, text } = line?;
            let line = pb::LogLine { at_ns: at, stderr: is_stderr, line: text.into(), ..origin.clone() };
            output.send(line).await.map_err(closed)?;
        }
        if is_last {
            return Ok(());
        }
    }
}

/// Returns the matching lines in `batch`. A `None` batch marks the end of the log, and flushes the filter.
fn filter_batch(
    filter: &mut LineFilter<u64>,
    batch: Option<Vec<Result<pb::TaskLogLine, Status>>>,
) -> Vec<Result<MatchedLine<u64>, Status>> {
    let Some(batch) = batch else { return filter.finish().into_iter().map(Ok).collect() };
    let mut push = |it: pb::TaskLogLine| filter.push(it.at_ns, it.stderr, &it.line, it.partial);
    batch.into_iter().filter_map(|line| line.map(&mut push).transpose()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_lines_of_an_older_node_are_filtered_and_its_failure_is_reported() {
        let line = |at_ns, text: &'static str, partial| {
            Ok(pb::TaskLogLine { at_ns, stderr: false, line: text.into(), partial })
        };
        let lines = [
            line(1, "hay", false),
            line(2, "nee", true),
            line(3, "dle", false),
            Err(Status::unavailable("gone")),
        ];
        let pattern = LogPattern::new("needle", false, false).unwrap();
        let (sender, mut receiver) = mpsc::channel(8);
        let response = Response::new(futures_util::stream::iter(lines));
        assert!(forward(response, &pattern, &pb::LogLine::default(), &sender).await.is_err());
        assert_eq!(
            receiver.try_recv(),
            Ok(pb::LogLine { at_ns: 2, line: "needle".into(), ..Default::default() })
        );
        assert!(receiver.try_recv().is_err());
    }
}
