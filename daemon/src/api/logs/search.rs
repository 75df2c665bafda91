//! Searches logs across the cluster. Nodes filter their own logs, and the manager sorts the matches. If any log could
//! not be read, the stream ends with an error after all other matches.

use super::matches;
use super::resume::Cursor;
use super::selection::{ContainerLog, Selection};
use super::sorter::Sorter;
use futures_util::future::{Either, ready};
use futures_util::stream::{self, FuturesUnordered, StreamExt as _, TryStreamExt as _};
use rswarm_agent::log_stream::{compile, sleep_past_deadline};
use rswarm_base::rpc::dial::{Dialer, Purpose};
use rswarm_base::rpc::{Reply, Sink, stream_from_channel};
use rswarm_containers::executor::LogPattern;
use rswarm_manager::cluster::StateView;
use rswarm_proto::v1 as pb;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::mpsc;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

/// How many nodes are searched at once, and how many logs on each. A stream buffers up to one HTTP/2 window.
const CONCURRENT_NODES: usize = 8;
const CONCURRENT_LOGS: usize = 2;
/// The maximum number of running containers whose logs one search may follow.
const FOLLOWED_CONTAINERS_MAX: usize = 256;
const SORT_BYTES_MAX: usize = 32 << 20;
/// The capacity of each queue, in lines.
const QUEUE_CAPACITY: usize = 32;

/// Validates the request, and starts a search that runs until it is complete or the client disconnects.
pub async fn start(
    view: StateView,
    selection: Selection,
    request: pb::SearchLogsRequest,
    dialer: Arc<Dialer>,
) -> Reply<rswarm_base::rpc::Stream<pb::LogLine>> {
    if request.until_ms != 0 && request.until_ms < request.since_ms {
        return Err(Status::invalid_argument("the time range is empty: `since` is later than `until`"));
    }
    let filter = request.filter.clone().unwrap_or_default();
    let pattern = compile(filter.clone()).await?;
    let sorting = Sorting { is_enabled: !request.follow, tail: filter.tail };
    let (output, lines) = mpsc::channel(QUEUE_CAPACITY);
    let search = Search { request, filter, pattern, dialer, output, is_incomplete: AtomicBool::new(false) };
    let (sink, receiver) = mpsc::channel(QUEUE_CAPACITY);
    rswarm_base::background::spawn(async move {
        let work = async {
            let searching = async { Ok::<_, Status>(Box::pin(search.run(view, selection)).await) };
            // The search's result is wrapped in `Ok`, so that its error does not make `try_join!` cancel the delivery
            // of matches.
            tokio::try_join!(searching, sorting.deliver(lines, &sink)).and_then(|(result, ())| result)
        };
        let result = tokio::select! {
            () = sink.closed() => return,
            result = work => result,
        };
        if let Err(status) = result {
            let _ = sink.send(Err(status)).await;
        }
    });
    Ok(Response::new(stream_from_channel(receiver)))
}

struct Sorting {
    is_enabled: bool,
    tail: Option<u32>,
}

impl Sorting {
    async fn deliver(
        self,
        mut lines: mpsc::Receiver<pb::LogLine>,
        sink: &Sink<pb::LogLine>,
    ) -> Result<(), Status> {
        let send = |line| async move {
            sink.send(Ok(line)).await.map_err(|_| Status::cancelled("client disconnected"))
        };
        let mut sorter = Sorter::new(self.tail, SORT_BYTES_MAX);
        let mut has_overflowed = false;
        while let Some(line) = lines.recv().await {
            if !self.is_enabled || !line.note.is_empty() {
                send(line).await?;
                continue;
            }
            sorter.push(line);
            while let Some(line) = sorter.pop_overflow() {
                if self.tail.is_some() {
                    return Err(Status::out_of_range(
                        "the requested tail is too large to sort\nhelp: request fewer lines, or all",
                    ));
                }
                if !std::mem::replace(&mut has_overflowed, true) {
                    send(note("too many matches to sort: lines are in order only within each task".into()))
                        .await?;
                }
                send(line).await?;
            }
        }
        while let Some(line) = sorter.pop() {
            send(line).await?;
        }
        Ok(())
    }
}

struct Search {
    request: pb::SearchLogsRequest,
    filter: pb::LogFilter,
    pattern: LogPattern,
    dialer: Arc<Dialer>,
    output: mpsc::Sender<pb::LogLine>,
    is_incomplete: AtomicBool,
}

impl Search {
    async fn run(self, view: StateView, selection: Selection) -> Result<(), Status> {
        if selection.denied > 0 {
            self.send_note(format!(
                "you may not read the logs of {} of the selected services",
                selection.denied
            ))
            .await;
        }
        if let Some(note) = selection.removed.describe_skipped_nodes() {
            self.is_incomplete.store(true, Ordering::Relaxed);
            self.send_note(note).await;
        }
        if self.request.follow {
            self.follow(view, selection).await?;
        } else {
            let logs = selection.logs(&view.state());
            self.read_all(logs, self.filter.tail).await;
        }
        if self.is_incomplete.into_inner() {
            return Err(Status::data_loss(
                "the results are incomplete, because some logs could not be read\nhelp: `rswarm node ls` shows which nodes are down",
            ));
        }
        Ok(())
    }

    /// Reads the logs of current and new tasks.
    async fn follow(&self, view: StateView, selection: Selection) -> Result<(), Status> {
        let mut watch = view.watch();
        let mut seen = BTreeSet::new();
        let mut readers = FuturesUnordered::new();
        let mut tail = self.filter.tail;
        let mut deadline = Box::pin(sleep_past_deadline(self.request.until_ms));
        loop {
            watch.mark_unchanged();
            let state = view.state();
            let logs = selection.logs(&state);
            let is_running = |log: &ContainerLog| log.live_task.is_some() && !log.node.status.is_lost();
            if logs.iter().filter(|log| is_running(log)).count() > FOLLOWED_CONTAINERS_MAX {
                return Err(Status::out_of_range(format!(
                    "cannot follow more than {FOLLOWED_CONTAINERS_MAX} containers\nhelp: select a service, a stack or a label"
                )));
            }
            let previously_seen = std::mem::replace(&mut seen, logs.iter().map(|log| log.id).collect());
            let (running, exited): (Vec<_>, Vec<_>) =
                logs.into_iter().filter(|log| !previously_seen.contains(&log.id)).partition(is_running);
            for log in running {
                readers.push(Either::Left(self.follow_log(&view, &selection, log, tail)));
            }
            if !exited.is_empty() {
                readers.push(Either::Right(self.read_all(exited, tail)));
            }
            tail = None;
            if !selection.can_produce_more_logs(&state) {
                break;
            }
            let drain_readers = async {
                while readers.next().await.is_some() {}
                deadline.as_mut().await;
            };
            tokio::select! {
                () = drain_readers => break,
                changed = watch.changed() => changed.map_err(|_| Status::unavailable("the manager has stopped"))?,
            }
        }
        while readers.next().await.is_some() {}
        Ok(())
    }

    /// Follows a running container, also across outages of its node.
    async fn follow_log(
        &self,
        view: &StateView,
        selection: &Selection,
        log: ContainerLog,
        tail: Option<u32>,
    ) {
        let ContainerLog { node, live_task: Some(task), .. } = &log else { return };
        let mut cursor = self.cursor(&log, tail);
        let context = format!("cannot search {} on node {}", log.origin.task_name, node.hostname);
        loop {
            let result =
                match self.dialer.probed_channel(&node.id.to_string(), &node.addr, Purpose::Calls).await {
                    Ok(channel) => self.read_log(channel, &log, &mut cursor).await,
                    Err(error) => Err(format!("{error:#}")),
                };
            let Err(reason) = result else { return };
            if !cursor.is_retrying() {
                self.send_note(format!("{context}: {reason}; trying again")).await;
            }
            if !cursor.wait_for_retry(view, task, |state| !selection.can_produce_more_logs(state)).await {
                self.is_incomplete.store(true, Ordering::Relaxed);
                return self.send_note(format!("{context}: the node is still unreachable")).await;
            }
        }
    }

    async fn read_all(&self, logs: Vec<ContainerLog>, tail: Option<u32>) {
        let mut nodes = BTreeMap::<_, Vec<_>>::new();
        for log in logs {
            nodes.entry(log.node.id).or_default().push(log);
        }
        stream::iter(nodes.into_values())
            .for_each_concurrent(CONCURRENT_NODES, |logs| self.read_node(logs, tail))
            .await;
    }

    /// Reads logs that are on the same node, and gives up when the node is unreachable.
    async fn read_node(&self, logs: Vec<ContainerLog>, tail: Option<u32>) {
        let Some(ContainerLog { node, .. }) = logs.first() else { return };
        let read = async {
            if node.status.is_lost() {
                return Err("it is down".to_owned());
            }
            let channel = self.dialer.probed_channel(&node.id.to_string(), &node.addr, Purpose::Calls).await;
            let channel = channel.map_err(|error| format!("{error:#}"))?;
            let reads = stream::iter(0..logs.len()).map(|index| {
                let channel = channel.clone();
                let log = &logs[index];
                async move { self.read_log(channel, log, &mut self.cursor(log, tail)).await }
            });
            let mut reads = reads.buffer_unordered(CONCURRENT_LOGS);
            while reads.next().await.transpose()?.is_some() {}
            Ok(())
        };
        if let Err(reason) = read.await {
            self.is_incomplete.store(true, Ordering::Relaxed);
            self.send_note(format!("cannot search the logs on node {}: {reason}", node.hostname)).await;
        }
    }

    fn cursor(&self, log: &ContainerLog, tail: Option<u32>) -> Cursor {
        Cursor::new(pb::TaskLogsRequest {
            task_id: log.id.to_string(),
            follow: self.request.follow && log.live_task.is_some(),
            // Put a nonzero tail only in the filter, because an older node would apply this field to all lines instead
            // of matches.
            tail: if tail == Some(0) { 0 } else { -1 },
            since_ms: self.request.since_ms,
            until_ms: self.request.until_ms,
            filter: Some(pb::LogFilter { tail, ..self.filter.clone() }),
            ..Default::default()
        })
    }

    /// Forwards the matching lines of one container's log. Fails only if the node is unreachable; other problems are
    /// sent to the client as notes.
    async fn read_log(
        &self,
        channel: Channel,
        log: &ContainerLog,
        cursor: &mut Cursor,
    ) -> Result<(), String> {
        let read = async {
            let response =
                pb::agent_client::AgentClient::new(channel).task_logs(cursor.request.clone()).await?;
            cursor.mark_connected();
            let is_new = |line: pb::TaskLogLine| ready(Ok(cursor.advance(line.at_ns).then_some(line)));
            let response = response.map(move |lines| lines.try_filter_map(is_new));
            matches::forward(response, &self.pattern, &log.origin, &self.output).await
        };
        let Err(status) = read.await else { return Ok(()) };
        match status.code() {
            // No log exists: the container was removed or never created, or its log driver stores none.
            Code::NotFound | Code::FailedPrecondition => {}
            Code::DataLoss => self.is_incomplete.store(true, Ordering::Relaxed),
            _ => return Err(status.message().to_owned()),
        }
        let pb::LogLine { task_name, node_name, .. } = &log.origin;
        self.send_note(format!("cannot search {task_name} on node {node_name}: {}", status.message())).await;
        Ok(())
    }

    async fn send_note(&self, text: String) {
        let _ = self.output.send(note(text)).await;
    }
}

fn note(note: String) -> pb::LogLine {
    pb::LogLine { note, ..Default::default() }
}
