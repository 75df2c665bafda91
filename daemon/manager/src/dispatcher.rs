//! The leader's side of the nodes' sessions: sends assignments and tables to the nodes, and receives their
//! reports.

mod machines;
mod queue;
mod session;

pub(super) use machines::Machines;
pub(super) use queue::ADMISSIONS_MAX;

use super::cluster::{Cluster, WriteError};
use super::deferred_reports::DeferredReports;
use super::leader_hint;
use super::manager_list::ManagerList;
use super::{Leadership, Manager};
use bytes::Bytes;
use prost::Message;
use rswarm_base::clock;
use rswarm_base::rpc::{self, Reply, access, stream_from_channel};
use rswarm_control::admission::{self, RequestResult};
use rswarm_control::ids::{NodeId, RaftId};
use rswarm_control::model::Role;
use rswarm_control::rules::membership;
use rswarm_control::state::{Change, Report, State};
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::to_node::What as Down;
use rswarm_raft::ClusterEpoch;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, mpsc, watch};
use tokio_stream::StreamExt as _;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

/// How long a manager without a known leader holds a node's request open while waiting for an election. A longer wait
/// would keep the node from trying the other managers.
const ELECTION_WAIT: Duration = Duration::from_secs(1);
/// The minimum and maximum time for which reports are batched before they are proposed. Each log entry has a fixed cost
/// on all managers, however small it is.
const BATCH_WINDOW: [Duration; 2] = [Duration::from_millis(20), Duration::from_millis(200)];
/// How much each report in the last proposal extends the next batch window.
const BATCH_WINDOW_PER_REPORT: Duration = Duration::from_micros(200);
/// The maximum number of reports in a proposal.
const BATCH_MAX: usize = 2_000;
/// The maximum number of unconfirmed heartbeats tracked per session: several seconds' worth.
const UNCONFIRMED_HEARTBEATS_MAX: usize = 64;
/// Table messages above this size count as large. Only a few large messages can be unacknowledged at once. This bounds
/// the leader's memory when it sends full tables to a thousand nodes, and keeps urgent messages from queuing.
const LARGE_MESSAGE_BYTES: usize = 32 << 10;
/// The longest that an unacknowledged large message can block other large messages.
const LARGE_ACK_TIMEOUT: Duration = Duration::from_millis(250);
/// How long to hold back deltas from a node that has not acknowledged the previous delta. The held-back changes are
/// later sent as one batch instead of queuing up.
const DELTA_ACK_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of reports in a message.
const REPORTS_MAX: usize = 10_000;

/// The latest report of each task, waiting to be proposed.
#[derive(Clone)]
pub struct PendingReports {
    waiting: Arc<Mutex<BTreeMap<(rswarm_control::ids::TaskId, NodeId), Report>>>,
    arrived: Arc<Notify>,
}

impl PendingReports {
    /// Creates an empty report queue.
    pub fn new() -> Self {
        Self { waiting: Arc::default(), arrived: Arc::new(Notify::new()) }
    }

    fn add(&self, reports: impl IntoIterator<Item = Report>) {
        // Observed states only move forward, so an older report is ignored.
        self.put(reports, |existing, report| existing.observed > report.observed);
    }

    /// Requeues reports that could not be recorded, unless a newer one has arrived.
    fn requeue(&self, reports: Vec<Report>) {
        self.put(reports, |existing, report| existing.observed >= report.observed);
    }

    fn put(&self, reports: impl IntoIterator<Item = Report>, is_newer: fn(&Report, &Report) -> bool) {
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        for report in reports {
            let key = (report.task, report.node);
            if waiting.get(&key).is_none_or(|existing| !is_newer(existing, &report)) {
                waiting.insert(key, report);
            }
        }
        drop(waiting);
        self.arrived.notify_one();
    }

    fn take(&self) -> Vec<Report> {
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        let keys: Vec<_> = waiting.keys().take(BATCH_MAX).copied().collect();
        keys.iter().filter_map(|key| waiting.remove(key)).collect()
    }
}

impl Default for PendingReports {
    fn default() -> Self {
        Self::new()
    }
}

/// Proposes the collected reports for as long as this manager is the leader.
pub async fn propose_reports(cluster: Cluster, reports: PendingReports, stop: CancellationToken) {
    let mut batch_window = BATCH_WINDOW[0];
    let mut deferred = DeferredReports::default();
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(Duration::from_secs(1)), if !deferred.is_empty() => {}
            () = reports.arrived.notified() => tokio::time::sleep(batch_window).await,
        }
        let mut proposed = 0;
        let state = cluster.state();
        let storable = deferred.release(state.feature_level(), |task| state.task(task).is_some());
        if !storable.is_empty() {
            reports.requeue(storable);
        }
        drop(state);
        loop {
            let batch = reports.take();
            let is_last_batch = batch.len() < BATCH_MAX;
            // Drop reports that would not change the state, to keep them out of the Raft log.
            let state = cluster.state();
            let batch: Vec<Report> = batch
                .into_iter()
                .map(|it| deferred.reduce_to_level(it, state.feature_level()))
                .filter(|report| is_change(&state, report))
                .collect();
            proposed += batch.len();
            if !batch.is_empty() {
                let changes = batch.iter().cloned().map(Change::Report).collect();
                let now = clock::cluster_time_after(state.cluster_time());
                let committed = tokio::select! {
                    () = stop.cancelled() => return,
                    committed = cluster.commit(changes, now) => committed,
                };
                if let Err(error) = committed {
                    tracing::warn!(%error, "cannot record the nodes' reports, trying again");
                    reports.requeue(batch);
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
            // Reports that arrive from now on wait for the next batch window.
            if is_last_batch {
                break;
            }
        }
        batch_window = batch_window_after(proposed);
    }
}

/// The batch window after a proposal with this many reports.
fn batch_window_after(proposed: usize) -> Duration {
    BATCH_WINDOW_PER_REPORT
        .saturating_mul(u32::try_from(proposed).unwrap_or(u32::MAX))
        .clamp(BATCH_WINDOW[0], BATCH_WINDOW[1])
}

fn is_change(state: &State, report: &Report) -> bool {
    state.task(report.task).is_some_and(|task| report.is_change(task))
}

/// The gRPC service `Dispatcher`.
pub struct Dispatcher {
    manager: Arc<dyn Fn() -> Option<Arc<Manager>> + Send + Sync>,
    known_managers: Box<dyn Fn() -> Option<pb::ManagerList> + Send + Sync>,
}

impl Dispatcher {
    /// Creates the service. `manager` returns the manager currently running on this node, if any. Otherwise callers
    /// are sent to the `known_managers`.
    pub fn new(
        manager: Arc<dyn Fn() -> Option<Arc<Manager>> + Send + Sync>,
        known_managers: Box<dyn Fn() -> Option<pb::ManagerList> + Send + Sync>,
    ) -> Self {
        Self { manager, known_managers }
    }
}

/// The messages to a node on its session.
pub type Stream = rpc::Stream<pb::ToNode>;

/// The sender of messages to a node's session. Messages are boxed to save memory, because Tokio's channel allocates 32
/// slots at a time.
type SessionSender = mpsc::Sender<Result<Box<Down>, Status>>;

#[tonic::async_trait]
impl pb::dispatcher_server::Dispatcher for Dispatcher {
    async fn session(&self, request: Request<Streaming<pb::FromNode>>) -> Reply<Stream> {
        let node = access::calling_node(&request)?;
        let Some(manager) = (self.manager)() else {
            // The caller was away while this node was demoted, and may know none of the current managers.
            let text = "this node is not a manager";
            let list = (self.known_managers)().ok_or_else(|| Status::unavailable(text))?;
            let rejection = rejection_message(pb::rejection::Reason::NotLeader, text);
            return Ok(finite_stream(vec![Down::Managers(list), rejection]));
        };
        let mut incoming = request.into_inner();
        let Some(leadership) = manager.leadership().filter(|_| reaches_quorum(&manager)) else {
            return Ok(redirect_to_leader(manager, node, incoming));
        };
        let hello = match incoming.message().await? {
            Some(pb::FromNode { what: Some(pb::from_node::What::Hello(hello)) }) => hello,
            _ => return Err(Status::invalid_argument("the first message of a session must be a hello")),
        };
        let accepts_deltas = hello.follows_steps;
        let (sender, receiver) = mpsc::channel(16);
        let mut admission = Box::pin(queue::admit(manager.clone(), leadership.clone(), node, hello));
        let early = tokio::time::timeout(queue::RESPONSE_DELAY_MAX, &mut admission).await.ok().transpose()?;
        rswarm_base::background::spawn(async move {
            let mut backlog = Vec::new();
            let opened = match early {
                Some(opened) => {
                    // Otherwise it would stay allocated for the whole session.
                    drop(admission);
                    Ok(opened)
                }
                None => tokio::select! {
                    opened = admission => opened,
                    () = queue::serve_queued_node((&manager, &leadership), node, (&mut incoming, &sender), &mut backlog) => return,
                },
            };
            let (epoch, start_index) = match opened {
                Ok(Ok(opened)) => opened,
                Ok(Err(refusal)) => return drop(sender.send(Ok(Box::new(refusal))).await),
                Err(status) => return drop(sender.send(Err(status)).await),
            };
            let session = Session {
                node,
                name: node.to_string(),
                epoch,
                start_index,
                accepts_deltas,
                missed_delta: AtomicBool::new(false),
                has_fenced_tasks: AtomicBool::new(false),
                applied_generation: watch::channel(0).0,
                manager,
                leadership,
                sender,
                certificate_report: watch::channel(pb::Papers::default()).0,
                volumes: watch::channel(pb::VolumeNames::default()).0,
                host: watch::channel(pb::HostReport::default()).0,
            };
            session.run(tokio_stream::iter(backlog).map(Ok).chain(incoming)).await;
        });
        let to_node = |message: Box<Down>| pb::ToNode { what: Some(*message) };
        Ok(Response::new(Box::pin(stream_from_channel(receiver).map(move |message| message.map(to_node)))))
    }

    async fn list_needed_images(
        &self,
        request: Request<pb::ListNeededImagesRequest>,
    ) -> Reply<pb::ListNeededImagesResponse> {
        let node = access::calling_node(&request)?;
        let manager = (self.manager)().ok_or_else(|| Status::unavailable("this node is not a manager"))?;
        let state = manager.cluster().read_linearizable().await?;
        let is_manager =
            state.node(node).is_none_or(|node| node.role == rswarm_control::model::Role::Manager);
        let images = rswarm_control::rules::images::required_images(&state, is_manager).into_iter().map(
            |(name, digest)| pb::list_needed_images_response::Image {
                name: name.into(),
                digest: digest.unwrap_or_default().into(),
            },
        );
        Ok(Response::new(pb::ListNeededImagesResponse { images: images.collect() }))
    }

    async fn goodbye(&self, request: Request<pb::GoodbyeRequest>) -> Reply<pb::GoodbyeResponse> {
        let node = access::calling_node(&request)?;
        let manager = (self.manager)().ok_or_else(|| Status::unavailable("this node is not a manager"))?;
        let policy = match request.into_inner() {
            pb::GoodbyeRequest { protects_volumes: true, .. } => admission::DataPolicy::Protect,
            pb::GoodbyeRequest { abandons_volumes: true, .. } => admission::DataPolicy::Abandon,
            pb::GoodbyeRequest { .. } => admission::DataPolicy::Keep,
        };
        let before = manager.cluster().state();
        let request = admission::Request::Leave { node, force: false };
        manager.cluster().admit(&request.with_data_policy(policy)).await?;
        let warnings =
            rswarm_control::reconcile::volumes::data_loss_warnings(&before, &manager.cluster().state(), node);
        Ok(Response::new(pb::GoodbyeResponse { warnings }))
    }
}

/// Records a session. Returns the session number and the index of its log entry. The inner error is a rejection
/// message to send to the node.
async fn open(
    manager: &Manager,
    node: NodeId,
    hello: &pb::Hello,
) -> Result<Result<(u64, u64), Down>, Status> {
    let description = hello.description.clone().unwrap_or_default();
    let description = description
        .try_into()
        .map_err(|error| Status::invalid_argument(format!("hello.description.{error}")))?;
    let state = manager.cluster().state();
    if membership::has_departed(&state, node) {
        if manager.cluster().is_raft_member(node) {
            return Err(Status::unavailable("this node's vote is being removed"));
        }
        let text = match state.removed_at(node) {
            Some(_) => "this node was removed from the cluster",
            None => "this node has left the cluster",
        };
        return Ok(Err(rejection_message(pb::rejection::Reason::Removed, text)));
    }
    if let Some(rejection) = check_epoch(manager.cluster().log().status().epoch, hello)? {
        return Ok(Err(rejection));
    }
    let newest_member = RaftId(hello.member_id.max(hello.newest_member_id));
    if hello.epoch == manager.cluster().log().status().epoch.0 && !state.has_issued(newest_member) {
        // The node must not obey: it would stop newer tasks, and a manager would discard the current state.
        let leader = rswarm_base::machine::hostname();
        return Err(Status::failed_precondition(format!(
            "{leader} was reverted to a time before the current managers; run `rswarm rejoin ADDRESS` on {leader} with \
             the address of one of them, or on this node with the address of {leader} if they are gone"
        )));
    }
    // Return a retryable error, because this manager's state may be stale if it has lost leadership without noticing.
    let existing =
        state.node(node).ok_or_else(|| Status::unavailable("this manager does not know the node yet"))?;
    let addr = if hello.addr.is_empty() { existing.addr.clone() } else { hello.addr.clone() };
    let session = admission::SessionRequest { node, hostname: hello.hostname.clone(), addr, description };
    match manager.cluster().admit(&admission::Request::OpenSession(session)).await {
        Ok((RequestResult::Session { epoch }, index)) => Ok(Ok((epoch, index))),
        Ok(_) => Err(Status::internal("unexpected response to a request to open a session")),
        Err(error) => Err(error.into()),
    }
}

/// Returns a rejection message for a manager from an earlier cluster epoch; workers from an earlier epoch are accepted.
/// Fails if the node has been in a later epoch than this manager.
fn check_epoch(now: ClusterEpoch, hello: &pb::Hello) -> Result<Option<Down>, Status> {
    let theirs = ClusterEpoch(hello.epoch.max(ClusterEpoch::FIRST.0));
    if now.precedes(theirs) {
        return Err(Status::failed_precondition(format!(
            "this manager belongs to cluster epoch {now}, but the node has already been in epoch {theirs}"
        )));
    }
    let has_diverged = theirs != now && !theirs.precedes(now);
    if has_diverged {
        return Err(Status::failed_precondition(format!(
            "two clusters were force-created from the same cluster, both with epoch {now}, and the node belongs to the other \
             one: abandon one of them; on each of its nodes run `rswarm leave --force` and `rswarm join`, set the node's labels \
             again, and only then remove its old ID with `rswarm node rm --force`"
        )));
    }
    let outdated = theirs.precedes(now) && hello.member_id != 0;
    Ok(outdated.then(|| {
        Down::Rejection(pb::Rejection {
            reason: pb::rejection::Reason::Outdated.into(),
            message: String::new(),
            epoch: now.0,
        })
    }))
}

/// Assigns a new Raft member ID to a manager that has none, or has lost its log.
async fn replace_lost_member(manager: &Manager, node: NodeId, hello: &pb::Hello) -> Result<(), Status> {
    let reported = (hello.member_id != 0).then_some(RaftId(hello.member_id));
    let state = manager.cluster().state();
    let Some(existing) = state.node(node) else { return Ok(()) };
    let lacks_member_id = existing.raft.is_none() && reported.is_none();
    let lost = hello.member_id_lost && existing.raft == reported;
    if existing.role == Role::Manager && (lacks_member_id || lost) {
        tracing::warn!(%node, hostname = %existing.hostname, "assigning a new Raft member ID to a manager that has no log");
        manager.cluster().admit(&admission::Request::Reseat { node, lost: reported }).await?;
    }
    Ok(())
}

async fn hold_reverted_volumes(manager: &Manager, node: NodeId) -> Result<(), WriteError> {
    let state = manager.cluster().state();
    let changes = rswarm_control::reconcile::volumes::hold_reverted_volumes(&state, node);
    tracing::warn!(%node, volumes = changes.len(), "the node's disk was reverted to an earlier state");
    if !changes.is_empty() {
        let now = clock::cluster_time_after(state.cluster_time());
        manager.cluster().commit(changes, now).await?.ok_or(WriteError::Stale)?;
    }
    Ok(())
}

fn is_large(table: &Down) -> bool {
    match table {
        Down::Update(update) => update.parts.iter().map(Bytes::len).sum::<usize>() > LARGE_MESSAGE_BYTES,
        Down::Table(table) => table.encoded_len() > LARGE_MESSAGE_BYTES,
        _ => false,
    }
}

/// Whether this leader can still reach a quorum. If not, it must close its sessions, so that the nodes look for a new
/// leader and report the problem to users.
fn reaches_quorum(manager: &Manager) -> bool {
    leader_hint(&manager.cluster().log().status()).is_some()
}

fn rejection_message(reason: pb::rejection::Reason, text: &str) -> Down {
    Down::Rejection(pb::Rejection { reason: reason.into(), message: text.to_owned(), epoch: 0 })
}

fn superseded_message() -> Down {
    rejection_message(pb::rejection::Reason::Superseded, "a newer daemon is using this node's identity")
}

fn finite_stream(messages: Vec<Down>) -> Response<Stream> {
    let messages = messages.into_iter().map(|message| Ok(pb::ToNode { what: Some(message) }));
    Response::new(Box::pin(tokio_stream::iter(messages.collect::<Vec<_>>())))
}

/// Sends a node the manager list, and resends the list once a leader is elected. The node must find the new leader
/// quickly, because a leader soon marks nodes without a session as down.
fn redirect_to_leader(
    manager: Arc<Manager>,
    node: NodeId,
    mut incoming: Streaming<pb::FromNode>,
) -> Response<Stream> {
    let rejected = || rejection_message(pb::rejection::Reason::NotLeader, "this manager is not the leader");
    let list = follower_manager_list(&manager, node);
    if !list.leader_id.is_empty() {
        return finite_stream(vec![Down::Managers(list), rejected()]);
    }
    let (sender, receiver) = mpsc::channel(3);
    rswarm_base::background::spawn(async move {
        let send_message = async |message| sender.send(Ok(pb::ToNode { what: Some(message) })).await.is_ok();
        if !send_message(Down::Managers(list)).await {
            return;
        }
        let mut status = manager.cluster().log().watch();
        let elected = async {
            while leader_hint(&status.borrow_and_update()).is_none() && status.changed().await.is_ok() {}
        };
        tokio::select! {
            _ = tokio::time::timeout(ELECTION_WAIT, elected) => {}
            // The node's heartbeats are ignored here; when they end, the node has disconnected.
            () = async { while let Ok(Some(_)) = incoming.message().await {} } => return,
        }
        let _ = send_message(Down::Managers(follower_manager_list(&manager, node))).await
            && send_message(rejected()).await;
    });
    Response::new(stream_from_channel(receiver))
}

/// The list of managers as sent by a follower. The node's role is left out, because only the leader may
/// assign it.
fn follower_manager_list(manager: &Manager, node: NodeId) -> pb::ManagerList {
    let state = manager.cluster().state();
    let existing = state.node(node).map(AsRef::as_ref);
    let role = pb::Role::Unspecified.into();
    pb::ManagerList {
        role,
        unlock_key: String::new(),
        ..ManagerList::from_cluster(manager.cluster()).for_node(&node.to_string(), existing)
    }
}

struct Session {
    node: NodeId,
    name: String,
    epoch: u64,
    /// The index of the log entry that recorded the session.
    start_index: u64,
    /// `true` if the node receives deltas, `false` if it receives full tables.
    accepts_deltas: bool,
    /// Set when the node could not apply a delta and needs a full resync of the endpoint directory.
    missed_delta: AtomicBool,
    has_fenced_tasks: AtomicBool,
    /// The generation of the table that the node has applied.
    applied_generation: watch::Sender<u64>,
    manager: Arc<Manager>,
    leadership: Arc<Leadership>,
    sender: SessionSender,
    /// The node's certificate and trusted roots, as it last reported them.
    certificate_report: watch::Sender<pb::Papers>,
    /// The node's volumes, as it last reported them.
    volumes: watch::Sender<pb::VolumeNames>,
    /// The routes and conditions of the node's machine, as it last reported them.
    host: watch::Sender<pb::HostReport>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_control::ids::TaskId;
    use rswarm_control::model::{Health, Observed};

    #[test]
    fn the_batch_window_grows_with_the_previous_batch() {
        let gathered = [0, 1, 500, 1_000, BATCH_MAX, usize::MAX]
            .map(|proposed| batch_window_after(proposed).as_millis());
        assert_eq!(gathered, [20, 20, 100, 200, 200, 200]);
    }

    #[test]
    fn a_report_that_was_not_recorded_does_not_replace_a_newer_one() {
        let report = |number, health| Report {
            task: TaskId(number),
            node: NodeId(1),
            observed: Observed::Running,
            message: String::new(),
            error: String::new(),
            exit_code: None,
            pid: None,
            health,
            ready: None,
            closed_ports: Default::default(),
            image_digests: Default::default(),
            containers: Vec::new(),
            exposed_port: Default::default(),
            reason: None,
        };
        let reports = PendingReports::new();
        reports.add([report(1, Health::Healthy), report(2, Health::Healthy)]);
        let lost = reports.take();
        reports.add([report(1, Health::Unhealthy)]);
        reports.requeue(lost);
        assert_eq!(reports.take(), [report(1, Health::Unhealthy), report(2, Health::Healthy)]);
    }
}
