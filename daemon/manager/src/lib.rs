//! A manager: a copy of the replicated state, a member of the Raft group, and, while it is the leader, the control
//! plane.

pub mod certificates;
pub mod cluster;
mod deferred_reports;
mod delta_rate;
pub mod deltas;
pub mod dispatcher;
mod host_reports;
pub mod internal_ca;
pub mod interpreted_secrets;
mod keep_alive;
pub mod leader;
mod leader_hint;
pub mod leader_lease;
pub mod load;
pub mod log_identity;
pub mod manager_list;
mod part_snapshots;
mod payloads;
mod replication_lag;
pub mod session_encoder;
pub mod session_progress;
pub mod session_state;
mod state_history;
pub mod sync_polls;
pub mod threads;
pub mod transport;
mod volume_quotas;
mod volumes;

pub use leader_hint::{leader_hint, leader_seen_within};

use anyhow::{Context, Result};
use cluster::{Cluster, Fsm, StateView};
use leader::HeartbeatMonitor;
use rswarm_base::blobs::ReplicatedState;
use rswarm_base::clock;
use rswarm_base::rpc::dial::{Dialer, Purpose};
use rswarm_base::supervisor;
use rswarm_control::ids::ClusterId;
use rswarm_control::model::NodeStatus;
use rswarm_raft::{ClusterEpoch, ClusterTag, Config, Log, Member, RaftId, Role};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The directory of a manager's log, in the state directory.
pub fn raft_dir(state_dir: &Path) -> PathBuf {
    state_dir.join("raft")
}

/// The location of a manager's log, with the member and cluster it belongs to.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "the names and types say it")]
pub struct LogLocation {
    pub state_dir: PathBuf,
    pub member_id: u64,
    pub cluster: ClusterId,
    pub epoch: ClusterEpoch,
    /// Whether to use longer Raft timeouts, for wide-area networks.
    pub uses_wan_timeouts: bool,
    pub disk_key: Option<rswarm_raft::WrappingKey>,
}

impl LogLocation {
    /// Builds the Raft configuration for this log.
    pub fn config(&self) -> Config {
        let defaults =
            Config::new(raft_dir(&self.state_dir), RaftId(self.member_id), ClusterTag(self.cluster.0));
        let base = if self.uses_wan_timeouts { defaults.wide_area() } else { defaults };
        Config { epoch: self.epoch, wrapping_key: self.disk_key.clone(), ..base }
    }
}

/// A running manager.
pub struct Manager {
    cluster: Cluster,
    leadership: watch::Receiver<Option<Arc<Leadership>>>,
    stop: CancellationToken,
    tracker: TaskTracker,
}

/// A manager's term as leader. The nodes' sessions, and the record of their heartbeats, end with it.
#[allow(missing_docs, reason = "the names and types say it")]
pub struct Leadership {
    pub term: u64,
    /// The nodes' heartbeats.
    pub heartbeats: Arc<HeartbeatMonitor>,
    pub stop: CancellationToken,
    /// The progress of the nodes' sessions: which have changes to send, and which nodes have confirmed their
    /// tables.
    pub session_progress: Arc<session_progress::SessionProgress>,
    /// Limits how many node sessions are being recorded in the Raft log at once.
    session_permits: tokio::sync::Semaphore,
    machines: dispatcher::Machines,
    /// The table deltas that the sessions send.
    pub tables: Arc<deltas::DeltaPublisher>,
    pub manager_list: watch::Receiver<Arc<manager_list::ManagerList>>,
    /// The nodes' reports that have yet to be proposed.
    pub reports: dispatcher::PendingReports,
    pub leader_lease: leader_lease::LeaderLease,
    pub sync_polls: sync_polls::SyncPolls,
    /// The progress of the backups that are running, by volume.
    pub backup_progress: watch::Sender<BTreeMap<String, rswarm_proto::v1::BackupProgress>>,
}

impl Manager {
    /// This manager's copy of the state, for code that knows no more of managers.
    pub fn replicated_state(&self) -> Box<dyn ReplicatedState> {
        Box::new(self.cluster().view().clone())
    }

    /// Opens the log and joins the Raft group. `bootstrap_member` is set only when this node creates the cluster.
    ///
    /// # Errors
    /// If the log cannot be opened. [`log_identity::describe_log_loss`] tells whether the log is permanently lost.
    pub async fn start(
        location: LogLocation,
        dialer: Arc<Dialer>,
        bootstrap_member: Option<Member>,
    ) -> Result<Arc<Self>> {
        log_identity::check_before_open(&location.state_dir, location.member_id)?;
        let (fsm, view) = Fsm::new();
        let threads = threads::log_runtime().context("cannot start the Raft log threads")?;
        let config = location.config();
        let transport = Arc::new(transport::GrpcTransport::new(dialer.clone()));
        let opened = threads.spawn(async move { Log::open(config, fsm, transport).await }).await;
        let log = opened
            .context("opening the manager's log was aborted")?
            .context("cannot open the manager's log")?;
        let log = Arc::new(log);
        if let Err(error) = log_identity::mark_opened(&location.state_dir, location.member_id) {
            log.shutdown().await;
            return Err(error);
        }
        if let Some(bootstrap_member) = bootstrap_member {
            log.bootstrap(bootstrap_member).await.context("cannot bootstrap the Raft group")?;
        }
        Ok(Self::run(log, view, dialer, threads))
    }

    fn run(log: Arc<Log>, view: StateView, dialer: Arc<Dialer>, threads: &Handle) -> Arc<Self> {
        let stop = CancellationToken::new();
        let tracker = TaskTracker::new();
        // Open the Raft connections on the Raft log's runtime, because a connection is bound to the runtime that
        // created it.
        let to = log.clone();
        let task_dialer = dialer.clone();
        let until = stop.clone();
        let warm =
            move |purpose| keep_alive::keep_alive(to.clone(), task_dialer.clone(), purpose, until.clone());
        let calls = warm.clone();
        tracker.spawn_on(
            supervisor::supervise("connections", stop.clone(), move || warm(Purpose::Raft)),
            threads,
        );
        tracker.spawn(supervisor::supervise("connections", stop.clone(), move || calls(Purpose::Calls)));
        let cluster = Cluster::new(log, view);
        let (sender, leadership) = watch::channel(None);
        let task_cluster = cluster.clone();
        let until = stop.clone();
        let task_tracker = tracker.clone();
        let leadership_task = move || {
            follow_leadership(
                task_cluster.clone(),
                dialer.clone(),
                sender.clone(),
                until.clone(),
                task_tracker.clone(),
            )
        };
        tracker.spawn(supervisor::supervise("leadership", stop.clone(), leadership_task));
        Arc::new(Self { cluster, leadership, stop, tracker })
    }

    /// The replicated state.
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// The current term as leader, if this manager is the leader.
    pub fn leadership(&self) -> Option<Arc<Leadership>> {
        self.leadership.borrow().clone()
    }

    /// Notifies when this manager gains or loses leadership.
    pub fn watch_leadership(&self) -> watch::Receiver<Option<Arc<Leadership>>> {
        self.leadership.clone()
    }

    /// Transfers leadership if this manager is the leader, and stops.
    pub async fn stop(&self) {
        self.cluster.log().shutdown().await;
        self.stop.cancel();
        self.tracker.close();
        self.tracker.wait().await;
    }
}

/// Starts the control plane when this manager becomes leader, and stops it when it no longer leads.
async fn follow_leadership(
    cluster: Cluster,
    dialer: Arc<Dialer>,
    sender: watch::Sender<Option<Arc<Leadership>>>,
    stop: CancellationToken,
    tracker: TaskTracker,
) {
    let mut status = cluster.log().watch();
    loop {
        let now = status.borrow_and_update().clone();
        let term = (now.role == Role::Leader).then_some(now.term);
        let active_term = sender.borrow().as_ref().map(|leadership| leadership.term);
        if active_term.is_some()
            && active_term != term
            && let Some(leadership) = sender.send_replace(None)
        {
            tracing::info!(term = leadership.term, "no longer the leader");
            leadership.stop.cancel();
        }
        if let Some(term) = term
            && active_term != Some(term)
        {
            let leadership = begin_leadership(&cluster, &dialer, term, &stop, &tracker).await;
            sender.send_replace(leadership);
        }
        // If the control plane could not be started, it is tried again during the same term.
        let should_retry = term.is_some() && sender.borrow().is_none();
        tokio::select! {
            () = stop.cancelled() => return,
            changed = status.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(Duration::from_millis(50)), if should_retry => {}
        }
    }
}

/// Starts the control plane. `None` if leadership was lost meanwhile.
async fn begin_leadership(
    cluster: &Cluster,
    dialer: &Arc<Dialer>,
    term: u64,
    stop: &CancellationToken,
    tracker: &TaskTracker,
) -> Option<Arc<Leadership>> {
    // All entries of the previous leader must be applied here before the first decision.
    tokio::select! {
        () = stop.cancelled() => return None,
        fresh = cluster.read_linearizable() => if let Err(error) = fresh {
            tracing::debug!(%error, "lost leadership before the control plane started");
            return None;
        }
    }
    if let Err(error) = start_new_epoch(cluster).await {
        tracing::warn!(%error, "cannot start the new cluster epoch yet");
        return None;
    }
    let threads = match threads::leader_runtime() {
        Ok(threads) => threads,
        Err(error) => {
            tracing::error!(%error, "cannot start the thread of the control loop");
            return None;
        }
    };
    tracing::info!(term, "leading");
    let stop = stop.child_token();
    let state = cluster.state();
    // The first manager of a new cluster has no other nodes to wait for.
    let leaderless = match state.nodes().nth(1) {
        Some(_) => cluster.log().leader_seen_at().map(|at| at.elapsed()),
        None => Some(Duration::ZERO),
    };
    let heartbeats = Arc::new(HeartbeatMonitor::new(
        clock::cluster_time_after(state.cluster_time()),
        leaderless,
        state.nodes().count(),
    ));
    let reports = dispatcher::PendingReports::new();
    // All components restart after a panic. Otherwise this manager would stay leader but do no work.
    let task_cluster = cluster.clone();
    let monitor = heartbeats.clone();
    let until = stop.clone();
    let run_leader = move || leader::run_leader(task_cluster.clone(), monitor.clone(), until.clone());
    tracker.spawn_on(supervisor::supervise("leader", stop.clone(), run_leader), threads);
    let task_cluster = cluster.clone();
    let until = stop.clone();
    let membership = move || leader::reconcile_membership(task_cluster.clone(), until.clone());
    tracker.spawn(supervisor::supervise("managers", stop.clone(), membership));
    let task_cluster = cluster.clone();
    let from = reports.clone();
    let until = stop.clone();
    let pump = move || dispatcher::propose_reports(task_cluster.clone(), from.clone(), until.clone());
    tracker.spawn(supervisor::supervise("reports", stop.clone(), pump));
    let ready = state.nodes().filter(|node| node.status == NodeStatus::Ready).map(|node| node.id);
    let session_progress = Arc::new(session_progress::SessionProgress::new(ready));
    let tables = Arc::new(deltas::DeltaPublisher::new(state.clone()));
    let publisher = tables.clone();
    let woken = session_progress.clone();
    let view = cluster.view().clone();
    let publish = move || {
        let publisher = publisher.clone();
        let woken = woken.clone();
        let view = view.clone();
        async move { publisher.publish(view, &woken).await }
    };
    let publish = supervisor::supervise("tables", stop.clone(), publish);
    tracker.spawn_on(stop.clone().run_until_cancelled_owned(publish), threads);
    let orders = certificates::OrderManager::new(
        cluster.clone(),
        session_progress.clone(),
        tables.clone(),
        dialer.clone(),
    );
    let orders = supervisor::supervise("certificates", stop.clone(), move || orders.clone().run());
    tracker.spawn(stop.clone().run_until_cancelled_owned(orders));
    let task_cluster = cluster.clone();
    let nodes = dialer.clone();
    let measure = move || volume_quotas::run(task_cluster.clone(), nodes.clone());
    let measure = supervisor::supervise("volume quotas", stop.clone(), measure);
    tracker.spawn(stop.clone().run_until_cancelled_owned(measure));
    let task_cluster = cluster.clone();
    let monitor = heartbeats.clone();
    let evaluate =
        supervisor::supervise("load", stop.clone(), move || load::run(task_cluster.clone(), monitor.clone()));
    tracker.spawn(stop.clone().run_until_cancelled_owned(evaluate));
    let (manager_list_tx, manager_list) =
        watch::channel(Arc::new(manager_list::ManagerList::from_cluster(cluster)));
    let task_cluster = cluster.clone();
    let manager_list_updater = supervisor::supervise("roster", stop.clone(), move || {
        manager_list::keep_updated(task_cluster.clone(), manager_list_tx.clone())
    });
    tracker.spawn(stop.clone().run_until_cancelled_owned(manager_list_updater));
    let leader_lease = leader_lease::LeaderLease::default();
    let task_cluster = cluster.clone();
    let lease = leader_lease.clone();
    let until = stop.clone();
    let request = move || lease.clone().run(task_cluster.clone(), term, until.clone());
    tracker.spawn(supervisor::supervise("leases", stop.clone(), request));
    Some(Arc::new(Leadership {
        term,
        heartbeats,
        stop,
        session_progress,
        session_permits: tokio::sync::Semaphore::new(dispatcher::ADMISSIONS_MAX),
        machines: dispatcher::Machines::default(),
        tables,
        manager_list,
        reports,
        leader_lease,
        sync_polls: sync_polls::SyncPolls::default(),
        backup_progress: watch::Sender::default(),
    }))
}

/// Commits the first change of a new cluster epoch, before any node is served.
async fn start_new_epoch(cluster: &Cluster) -> Result<(), cluster::WriteError> {
    let status = cluster.log().status();
    let Some(local_member) = status.member(status.id) else { return Ok(()) };
    let Ok(node) = local_member.node.parse() else { return Ok(()) };
    let state = cluster.state();
    let change =
        rswarm_control::rules::membership::begin_epoch(&state, status.epoch.0, node, &local_member.addr);
    if let Some(change) = change {
        tracing::warn!(epoch = %status.epoch, "re-creating the cluster from this manager's state");
        let mut changes = vec![change];
        changes.extend(rswarm_control::leader::cron::after_quorum_loss(
            &state,
            rswarm_control::WallTime(clock::now().0),
        ));
        cluster.commit(changes, clock::cluster_time_after(state.cluster_time())).await?;
    }
    Ok(())
}
