//! Log lines of a task or of a whole service, read from the nodes that have them and merged by time.

mod matches;
pub mod removed;
mod resume;
pub mod search;
pub mod selection;
mod sorter;

use resume::Cursor;
use rswarm_base::rpc::Sink;
use rswarm_base::rpc::dial::{Dialer, Purpose};
use rswarm_control::ids::{NodeId, ServiceId, TaskId};
use rswarm_control::model::{Observed, Task, split_container_name};
use rswarm_control::state::State;
use rswarm_manager::cluster::StateView;
use rswarm_proto::v1 as pb;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::mpsc;
use tonic::{Code, Status};

/// How many lines of a task are buffered for merging.
const LINE_BUFFER: usize = 256;

/// The note for a worker that requests the logs of a service with tasks on other nodes.
const OMITTED_NOTE: &str = "logs of tasks on other nodes are omitted, because a worker can only read the logs of its own \
    tasks: run the command on a manager to see all logs";

/// The tasks for which log lines are requested.
#[derive(Clone, Copy)]
pub enum LogTarget {
    /// All tasks of a service, including those created while the client follows the log.
    Service(ServiceId),
    /// A single task.
    Task(TaskId),
}

impl LogTarget {
    /// Whether no further logs can appear.
    fn is_over(self, state: &State) -> bool {
        match self {
            Self::Service(service) => state.service(service).is_none(),
            Self::Task(task) => state.task(task).is_none_or(|task| !task.is_live()),
        }
    }
}

/// The logs to send to a client.
#[derive(Clone, Copy)]
pub struct LogSelection {
    /// The tasks that the client has named.
    pub target: LogTarget,
    /// Set if the client is on a worker, which reads the logs of its own tasks only.
    pub worker: Option<NodeId>,
}

impl LogSelection {
    /// The logs to read, and a note for the client if logs on other nodes are omitted.
    fn sources(self, state: &State) -> (Vec<LogSource>, Option<pb::LogLine>) {
        let all_sources = log_sources(state, self.target);
        let Some(worker) = self.worker else { return (all_sources, None) };
        let (local, remote): (Vec<LogSource>, Vec<LogSource>) =
            all_sources.into_iter().partition(|source| source.task.node == Some(worker));
        let note =
            remote.first().map(|first| pb::LogLine { note: OMITTED_NOTE.into(), ..first.empty_line() });
        (local, note)
    }
}

/// Rejects a worker's request for the log of a task on another node.
pub fn check_worker_access(task: &Task, worker: Option<NodeId>) -> Result<(), Status> {
    if worker.is_none_or(|worker| task.node == Some(worker)) {
        return Ok(());
    }
    Err(Status::permission_denied(format!(
        "a worker can only read the logs of its own tasks, and {} is not one of them\nhelp: run the command on a \
         manager; `rswarm status` lists the managers",
        task.name(),
    )))
}

/// A task with the node that has its log.
#[derive(Clone)]
struct LogSource {
    task: Arc<Task>,
    node: String,
    addr: String,
    node_name: String,
}

impl LogSource {
    /// A log line with this task's metadata and no text.
    fn empty_line(&self) -> pb::LogLine {
        pb::LogLine {
            task_id: self.task.id.to_string(),
            task_name: self.task.name(),
            node_name: self.node_name.clone(),
            ..Default::default()
        }
    }
}

fn log_sources(state: &State, target: LogTarget) -> Vec<LogSource> {
    let tasks: Vec<&Arc<Task>> = match target {
        LogTarget::Service(service) => state.tasks_of(service).collect(),
        LogTarget::Task(task) => state.task(task).into_iter().collect(),
    };
    let source = |task: &Arc<Task>| {
        // A task that was never prepared has no log.
        let has_started = task.observed >= Observed::Ready && task.observed != Observed::Rejected;
        let node = state.node(task.node.filter(|_| has_started)?)?;
        Some(LogSource {
            task: task.clone(),
            node: node.id.to_string(),
            addr: node.addr.clone(),
            node_name: node.hostname.clone(),
        })
    };
    tasks.into_iter().filter_map(source).collect()
}

/// Sends the requested lines into `sink` until all are sent, or until the client disconnects.
pub async fn collect(
    view: StateView,
    selection: LogSelection,
    request: pb::LogsRequest,
    dialer: Arc<Dialer>,
    sink: Sink<pb::LogLine>,
) {
    let (_, container) = split_container_name(&request.of);
    // Skip tasks that lack the named container, as those of other service revisions may.
    let node_request = |task: &Task, tail: i64| {
        Some(pb::TaskLogsRequest {
            run: request.run,
            task_id: task.id.container(task.spec.find_container(container).ok()?).to_string(),
            follow: request.follow,
            tail,
            since_ms: request.since_ms,
            until_ms: request.until_ms,
            filter: None,
        })
    };
    if request.follow {
        follow_logs(
            view,
            selection,
            |task, new| node_request(task, if new { -1 } else { request.tail }),
            dialer,
            sink,
        )
        .await;
        return;
    }
    let (sources, note) = selection.sources(&view.state());
    if let Some(note) = note
        && sink.send(Ok(note)).await.is_err()
    {
        return;
    }
    let mut streams = Vec::new();
    for source in sources {
        let (sender, receiver) = mpsc::channel(LINE_BUFFER);
        let Some(node_request) = node_request(&source.task, request.tail) else { continue };
        rswarm_base::background::spawn(read(
            view.clone(),
            selection.target,
            source,
            node_request,
            dialer.clone(),
            sender,
        ));
        streams.push(receiver);
    }
    merge(streams, sink).await;
}

/// Follows the logs of all current and new tasks, until the client disconnects or there can be no new tasks.
async fn follow_logs(
    view: StateView,
    selection: LogSelection,
    node_request: impl Fn(&Task, bool) -> Option<pb::TaskLogsRequest>,
    dialer: Arc<Dialer>,
    sink: Sink<pb::LogLine>,
) {
    let mut watch = view.watch();
    let mut followed = BTreeSet::new();
    let mut first = true;
    let mut has_sent_note = false;
    loop {
        watch.mark_unchanged();
        let state = view.state();
        let (sources, note) = selection.sources(&state);
        if let Some(note) = note.filter(|_| !std::mem::replace(&mut has_sent_note, true))
            && sink.send(Ok(note)).await.is_err()
        {
            return;
        }
        for source in sources {
            if followed.insert(source.task.id) {
                let Some(node_request) = node_request(&source.task, !first) else { continue };
                rswarm_base::background::spawn(read(
                    view.clone(),
                    selection.target,
                    source,
                    node_request,
                    dialer.clone(),
                    sink.clone(),
                ));
            }
        }
        first = false;
        if selection.target.is_over(&state) {
            return;
        }
        tokio::select! {
            () = sink.closed() => return,
            changed = watch.changed() => if changed.is_err() {
                return drop(sink.send(Err(Status::unavailable("the manager has stopped"))).await);
            },
        }
    }
}

/// Merges the log streams in timestamp order. Notes for the client are sent immediately.
async fn merge(mut streams: Vec<mpsc::Receiver<Result<pb::LogLine, Status>>>, sink: Sink<pb::LogLine>) {
    let mut heads: Vec<Option<Result<pb::LogLine, Status>>> = Vec::new();
    for stream in &mut streams {
        heads.push(stream.recv().await);
    }
    let at = |head: &Option<Result<pb::LogLine, Status>>| match head {
        Some(Ok(line)) => Some(line.at_ns),
        Some(Err(_)) => Some(0),
        None => None,
    };
    while let Some((index, _)) = heads
        .iter()
        .enumerate()
        .filter_map(|(index, head)| Some((index, at(head)?)))
        .min_by_key(|(_, at)| *at)
    {
        let next = streams[index].recv().await;
        let Some(line) = std::mem::replace(&mut heads[index], next) else { continue };
        if sink.send(line).await.is_err() {
            return;
        }
    }
}

/// Streams one task's log. If its node cannot be reached, the client gets a note, and other tasks are not affected.
/// When following, it resumes after an outage, and fails if the stream must end with lines missing.
async fn read(
    view: StateView,
    target: LogTarget,
    source: LogSource,
    request: pb::TaskLogsRequest,
    dialer: Arc<Dialer>,
    sink: Sink<pb::LogLine>,
) {
    let mut cursor = Cursor::new(request);
    let note = |note| pb::LogLine { note, ..source.empty_line() };
    let work = async {
        let last = loop {
            let Err(status) = forward(&source, &mut cursor, &dialer, &sink).await else { return };
            let task = source.task.name();
            let node = &source.node_name;
            let message = format!("cannot get the logs of {task} from node {node}: {}", status.message());
            let is_transient = matches!(
                status.code(),
                Code::Unavailable | Code::Internal | Code::Unknown | Code::Cancelled | Code::DeadlineExceeded
            );
            if !cursor.request.follow || !is_transient {
                break Ok(note(message));
            }
            if !cursor.is_retrying() {
                let _ = sink.send(Ok(note(format!("{message}; trying again")))).await;
            }
            if !cursor.wait_for_retry(&view, &source.task, |state| target.is_over(state)).await {
                let message =
                    format!("the log of {task} is incomplete, because node {node} is still unreachable");
                let is_over = target.is_over(&view.state()) || cursor.is_past_deadline();
                break if is_over { Err(Status::data_loss(message)) } else { Ok(note(message)) };
            }
        };
        let _ = sink.send(last).await;
    };
    tokio::select! {
        () = sink.closed() => {}
        () = work => {}
    }
}

/// Forwards the log lines after `cursor` from the task's node to the client.
async fn forward(
    source: &LogSource,
    cursor: &mut Cursor,
    dialer: &Arc<Dialer>,
    sink: &Sink<pb::LogLine>,
) -> Result<(), Status> {
    let channel = dialer.probed_channel(&source.node, &source.addr, Purpose::Calls).await;
    let channel = channel.map_err(|error| Status::unavailable(format!("{error:#}")))?;
    let mut lines =
        pb::agent_client::AgentClient::new(channel).task_logs(cursor.request.clone()).await?.into_inner();
    cursor.mark_connected();
    while let Some(pb::TaskLogLine { at_ns, stderr, line, partial }) = lines.message().await? {
        let line = pb::LogLine { at_ns, stderr, line, partial, ..source.empty_line() };
        if cursor.advance(at_ns) && sink.send(Ok(line)).await.is_err() {
            break;
        }
    }
    Ok(())
}
