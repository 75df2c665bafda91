//! This machine as a cluster member: its listener, agent and overlay, and on a manager node also its manager.

pub mod autolock;
mod conditions;
mod image_gc;
mod manager_role;
mod renewal;
mod roots;
mod uploads;

use anyhow::{Context, Result};
use arc_swap::ArcSwapOption;
use conditions::Conditions;
use futures_util::future::BoxFuture;
use rswarm_agent::{self as agent, Agent, MemberStatus};
use rswarm_base::blobs::{ImageReplicator, PeerNodes};
use rswarm_base::host::HostServices;
use rswarm_base::identity::tls::Credentials;
use rswarm_base::identity::{Identity, ManagerAddr};
use rswarm_base::rpc::access::Roles;
use rswarm_base::rpc::dial::{Dialer, Purpose};
use rswarm_base::rpc::forward::{FindLeader, Leader};
use rswarm_base::supervisor;
use rswarm_control::admission;
use rswarm_control::ids::{ClusterId, NodeId};
use rswarm_control::level;
use rswarm_control::level::Requirement;
use rswarm_control::model::Role;
use rswarm_manager::cluster::rejection_status;
use rswarm_manager::{self as manager, Manager, leader_hint, leader_seen_within};
use rswarm_netoverlay::Sockets;
use rswarm_proto::errors;
use rswarm_raft::ClusterEpoch;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::Status;
use tonic::transport::Channel;

/// How long a call waits for a leader election to finish, in Raft heartbeat intervals.
const ELECTION_WAIT_HEARTBEATS: u32 = 30;

/// Serves other nodes' calls on a member's control port.
pub type ServeFn = fn(&Arc<Member>, TcpListener) -> Result<()>;

/// This machine as a member of a cluster.
pub struct Member {
    /// The node's id.
    pub node: NodeId,
    /// The cluster's id.
    pub cluster: ClusterId,
    host_services: HostServices,
    state_dir: PathBuf,
    identity: Mutex<Identity>,
    credentials: Arc<Credentials>,
    dialer: Arc<Dialer>,
    manager: ArcSwapOption<Manager>,
    agent: Agent,
    conditions: Conditions,
    stop: CancellationToken,
    tracker: TaskTracker,
    /// Held while a certificate is requested.
    renewal_lock: tokio::sync::Mutex<()>,
    /// Held while the manager is started or stopped.
    role_change_lock: tokio::sync::Mutex<()>,
    /// Why the manager's Raft log was lost. Set while the node waits for a new Raft member ID.
    log_loss_reason: Mutex<Option<String>>,
    /// The state of this manager's Raft membership, which the agent reports to the leader.
    member_status: watch::Sender<MemberStatus>,
    /// Set when the cluster rejects this node in its current role.
    denial: watch::Sender<Option<Denial>>,
}

/// The reason why the cluster rejects this node in its current role, and the fix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denial {
    /// Why the cluster rejects this node.
    pub message: String,
    /// The command that resolves the rejection.
    pub fix: String,
}

impl std::fmt::Display for Denial {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.message, self.fix)
    }
}

impl Member {
    /// Starts the member with the stored identity. `bootstrap` is set if the manager is already running; `serve`
    /// handles the calls that arrive at `listener`.
    pub async fn start(
        host_services: HostServices,
        identity: Identity,
        listener: TcpListener,
        bootstrap: Option<BootstrapManager>,
        serve: ServeFn,
    ) -> Result<Arc<Self>> {
        let node: NodeId = identity.node.parse().context("the node identity file has an invalid node ID")?;
        let cluster: ClusterId =
            identity.cluster.parse().context("the node identity file has an invalid cluster ID")?;
        // Reuse a running manager's credentials, so that a renewal replaces them in one place.
        let (manager, (credentials, dialer)) = match bootstrap {
            Some(bootstrap) => (Some(bootstrap.manager), bootstrap.connections),
            None => (None, create_connections(&identity)?),
        };
        let stop = CancellationToken::new();
        let tracker = TaskTracker::new();
        let superseded = identity.superseded.map(ClusterEpoch);
        let (rejected, _) = watch::channel(superseded.map(Denial::outdated_epoch));
        let state_dir = host_services.config.state_dir.clone();

        if identity.lock.is_some() {
            autolock::set_login_encryption(&host_services, identity.lock.clone()).await?;
        }
        let mut lost = None;
        let member_id = identity.raft_id.filter(|_| identity.superseded.is_none());
        let manager = match (manager, member_id) {
            (Some(manager), _) => Some(manager),
            (None, Some(member_id)) => {
                let location = manager_role::log_location(
                    &state_dir,
                    cluster,
                    &identity,
                    member_id,
                    host_services.config.uses_wan_timeouts,
                );
                match Manager::start(location, dialer.clone(), None).await {
                    Ok(manager) => Some(manager),
                    Err(error) => {
                        let Some(message) = manager::log_identity::describe_log_loss(&error) else {
                            return Err(error);
                        };
                        tracing::error!(
                            why = message,
                            "this manager has lost its Raft log and does not vote until it gets a new member ID"
                        );
                        lost = Some(message);
                        None
                    }
                }
            }
            (None, None) => None,
        };
        let (member_status, status_receiver) =
            watch::channel(manager_role::member_status(&identity, lost.is_some()));
        let agent = Agent::start(agent::AgentConfig {
            host_services: host_services.clone(),
            node,
            identity: identity.clone(),
            credentials: credentials.clone(),
            dialer: dialer.clone(),
            member_status: status_receiver,
            stop: stop.child_token(),
            task_tracker: tracker.clone(),
        });
        let agent = match agent.await {
            Ok(agent) => agent,
            Err(error) => {
                if let Some(manager) = manager {
                    manager.stop().await;
                }
                return Err(error);
            }
        };
        let conditions =
            Conditions::new(autolock::effective_key_id(&state_dir, identity.lock.as_ref()).await);
        let member = Arc::new(Self {
            node,
            cluster,
            host_services,
            state_dir,
            identity: Mutex::new(identity),
            credentials,
            dialer,
            manager: ArcSwapOption::new(manager),
            agent,
            conditions,
            stop,
            tracker,
            renewal_lock: tokio::sync::Mutex::new(()),
            role_change_lock: tokio::sync::Mutex::new(()),
            log_loss_reason: Mutex::new(lost),
            member_status,
            denial: rejected,
        });
        serve(&member, listener)?;
        let managers = member.agent.managers_provider();
        let nodes = PeerNodes::new(node, member.dialer.clone(), Box::new(managers));
        member.host_services.images.set_peers(Some(Arc::new(nodes)));
        let images = member.host_services.images.clone();
        let registries = member.host_services.registries.clone();
        let this = Arc::downgrade(&member);
        let replicator = ImageReplicator::new(
            images,
            registries,
            Arc::new(move || Some(this.upgrade()?.manager()?.replicated_state())),
        );
        member.tracker.spawn(replicator.run(member.stop.clone()));
        member.spawn_supervised("conditions", conditions::monitor_conditions);
        member.spawn_supervised("image garbage collector", image_gc::run);
        member.spawn_supervised("uploads", uploads::replicate_uploads);
        member.spawn_supervised("role", Self::follow_role);
        member.spawn_supervised("manager's log", Self::supervise_log);
        member.spawn_supervised("autolock", Self::follow_unlock_key);
        member.spawn_supervised("certificate", Self::renew);
        member.spawn_supervised("root certificates", Self::follow_roots);
        Ok(member)
    }

    fn spawn_supervised<W>(
        self: &Arc<Self>,
        part: &'static str,
        work: impl Fn(Arc<Self>) -> W + Send + 'static,
    ) where
        W: Future<Output = ()> + Send + 'static,
    {
        let this = self.clone();
        self.tracker.spawn(supervisor::supervise(part, self.stop.clone(), move || work(this.clone())));
    }

    /// The services of this machine that the member uses.
    pub fn host_services(&self) -> &HostServices {
        &self.host_services
    }

    /// The manager running on this node; `None` on a worker.
    pub fn manager(&self) -> Option<Arc<Manager>> {
        self.manager.load_full()
    }

    /// A copy of the identity.
    pub fn identity(&self) -> Identity {
        self.identity.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The node's agent, which carries out its assignment.
    pub fn agent(&self) -> &Agent {
        &self.agent
    }

    /// The dialer for connections to other nodes.
    pub fn dialer(&self) -> &Arc<Dialer> {
        &self.dialer
    }

    /// The reason why the cluster rejects this node in its current role, if it does.
    pub fn denial(&self) -> Option<Denial> {
        let denial = self.denial.borrow().clone();
        denial.or_else(|| self.agent.distrusts_all_managers().then(Denial::missed_root_rotation))
    }

    /// Returns once the cluster rejects this node in its current role.
    pub async fn wait_until_denied(&self) {
        // An error means that the member has stopped, so all callers are stopping too.
        let _ = self.denial.subscribe().wait_for(Option::is_some).await;
    }

    /// Stops the member; containers keep running. Returns the overlay's sockets and the unlock key for the next daemon.
    pub async fn stop(&self) -> Sockets {
        if let Some(manager) = self.manager() {
            // Keep serving calls while the manager stops: the next leader needs this manager's vote, and this
            // manager must learn who the next leader is.
            manager.stop().await;
        }
        self.stop.cancel();
        self.manager.store(None);
        self.host_services.images.set_peers(None);
        self.tracker.close();
        self.tracker.wait().await;
        // Check again, because a background task may have restarted the manager while the member was stopping.
        if let Some(manager) = self.manager.swap(None) {
            manager.stop().await;
        }
        let mut sockets = self.agent.hand_over_sockets().await;
        if let Some(lock) = self.identity().lock
            && let Err(error) = rswarm_base::handover::add_unlock_key(&mut sockets, &lock.unlock_key)
        {
            tracing::warn!(%error, "cannot hand over the unlock key; the next daemon starts locked");
        }
        sockets
    }

    /// Canceled when the member stops.
    pub fn stop_token(&self) -> &CancellationToken {
        &self.stop
    }

    /// Tracks the tasks that must finish before the member has stopped.
    pub fn tracker(&self) -> &TaskTracker {
        &self.tracker
    }

    /// The node's certificate and its trusted roots.
    pub fn credentials(&self) -> &Arc<Credentials> {
        &self.credentials
    }
}

/// The node's credentials, and the dialer that presents them.
pub type Connections = (Arc<Credentials>, Arc<Dialer>);

/// The first manager of a new cluster. It is started before the node's [`Member`], which then takes it over.
pub struct BootstrapManager {
    /// The manager.
    pub manager: Arc<Manager>,
    /// The connections that the manager uses.
    pub connections: Connections,
}

/// Creates the TLS credentials and the dialer for an identity.
pub fn create_connections(identity: &Identity) -> Result<Connections> {
    let credentials = Credentials::from_identity(identity)?;
    let dialer = Dialer::new(credentials.clone(), identity.cluster.clone())?;
    let dialer = dialer
        .with_identity(&identity.node, &identity.advertise_addr)
        .with_local_address(rswarm_base::address::self_connect_address(identity));
    Ok((credentials, Arc::new(dialer)))
}

impl Roles for Member {
    fn is_member(&self, node: NodeId) -> bool {
        match self.manager.load().as_ref() {
            Some(manager) => {
                let state = manager.cluster().state();
                // A removed node may connect, so that it learns of its removal.
                state.node(node).is_some() || state.removed_at(node).is_some()
            }
            None => false,
        }
    }

    fn is_removed(&self, node: NodeId) -> bool {
        let manager = self.manager.load();
        manager.as_ref().is_some_and(|manager| manager.cluster().state().removed_at(node).is_some())
    }

    fn is_manager(&self, node: NodeId) -> bool {
        if let Some(manager) = self.manager.load().as_ref() {
            let state = manager.cluster().state();
            if state.removed_at(node).is_some() {
                return false;
            }
            if state.node(node).is_some_and(|node| node.role == Role::Manager) {
                return true;
            }
        }
        // A manager that is still catching up has old roles in its state, and a worker has no state. Both use
        // the list of managers that the leader sends.
        let text = node.to_string();
        self.agent.managers().iter().any(|manager| manager.node == text)
    }

    fn is_raft_member(&self, node: NodeId) -> bool {
        let text = node.to_string();
        let is_member =
            |manager: &Arc<Manager>| manager.cluster().log().status().member_by_node(&text).is_some();
        self.is_manager(node) || self.manager.load().as_ref().is_some_and(is_member)
    }

    fn cluster_state(&self) -> Option<Arc<rswarm_control::state::State>> {
        Some(self.manager()?.cluster().state())
    }

    fn raft_log(&self) -> Option<Arc<rswarm_raft::Log>> {
        Some(self.manager()?.cluster().log().clone())
    }
}

/// The hint shown when a manager has lost its Raft log and no other manager has a copy.
pub const FORCE_LEAVE_HINT: &str = "`rswarm leave --force` removes this node from the cluster";

/// A follower stops forwarding calls after 3.5 heartbeats without contact with the leader. Forwarding resumes when
/// contact returns or a new leader is elected.
fn leader_contact_timeout(status: &rswarm_raft::Status) -> Duration {
    status.heartbeat_interval * 7 / 2
}
/// A forwarded call is abandoned once the leader has been unresponsive for this many heartbeats.
const LEADER_LOST_HEARTBEATS: u32 = 30;

/// How long a call keeps looking for a leader after failing to reach one, in Raft heartbeat intervals: enough for an
/// election, plus a margin.
const LEADER_SEARCH_HEARTBEATS: u32 = 30;

impl FindLeader for Member {
    fn can_serve_reads(&self) -> bool {
        self.denial().is_none() && self.log_loss_reason().is_none() && self.manager().is_some()
    }

    fn managers(&self) -> Vec<Channel> {
        let local_node = self.node.to_string();
        let leader = self.agent.leader();
        let is_leader = |node: &str| leader.as_ref().is_some_and(|leader| leader.node == node);
        let mut managers = self.agent.managers();
        managers.retain(|manager| manager.node != local_node);
        managers.sort_by_key(|manager| !is_leader(&manager.node));
        let channel =
            |manager: &ManagerAddr| self.dialer.channel(&manager.node, &manager.addr, Purpose::Calls).ok();
        managers.iter().filter_map(channel).collect()
    }

    fn term(&self) -> u64 {
        self.manager().map_or(0, |manager| manager.cluster().log().status().term)
    }

    fn deduplicates_requests(&self) -> bool {
        let manager = self.manager.load();
        manager
            .as_ref()
            .is_some_and(|manager| manager.cluster().state().feature_level() >= level::REQUEST_DEDUPLICATION)
    }

    fn check_feature_level(&self, needed: Requirement) -> BoxFuture<'_, Result<(), Status>> {
        Box::pin(async move {
            let Some(manager) = self.manager() else { return Ok(()) };
            if admission::require_feature_level(&manager.cluster().state(), needed.level, &needed.feature)
                .is_ok()
            {
                return Ok(());
            }
            // Read linearizably: the local state might not show yet that all managers have been upgraded.
            let state = manager.cluster().read_linearizable().await?;
            admission::require_feature_level(&state, needed.level, &needed.feature)
                .map_err(|rejected| rejection_status(&rejected))
        })
    }

    fn leader_search_timeout(&self) -> Duration {
        let manager = self.manager.load();
        manager.as_ref().map_or(Duration::ZERO, |manager| {
            manager.cluster().log().status().heartbeat_interval * LEADER_SEARCH_HEARTBEATS
        })
    }

    fn leader(&self) -> BoxFuture<'_, Result<Leader, Status>> {
        Box::pin(async move {
            if let Some(denial) = self.denial() {
                return Err(Status::failed_precondition(denial.to_string()));
            }
            if let Some(lost) = self.log_loss_reason() {
                return Err(Status::failed_precondition(format!(
                    "this manager has lost its Raft log ({lost}) and is waiting to be restored from the other managers: \
                    run the command on one of them; if there are none, the cluster state is lost, and {FORCE_LEAVE_HINT}"
                )));
            }
            let Some(manager) = self.manager() else {
                if self.stop.is_cancelled() {
                    return Err(Status::unavailable(
                        "this node's daemon is stopping: run the command on another manager",
                    ));
                }
                let mut managers = self.agent.managers();
                managers.sort_by(|one, other| one.addr.cmp(&other.addr));
                let managers: Vec<&str> = managers.iter().map(|manager| manager.addr.as_str()).collect();
                let named =
                    if managers.is_empty() { String::new() } else { format!(" ({})", managers.join(", ")) };
                return Err(errors::Reason::NotManager.status(&format!(": run the command on a manager{named}, or promote this node from one with `rswarm node promote`")));
            };
            let log = manager.cluster().log().clone();
            let mut status = log.watch();
            let mut leadership = manager.watch_leadership();
            let election_timeout = log.status().heartbeat_interval * ELECTION_WAIT_HEARTBEATS;
            let leader_wait = async {
                loop {
                    status.mark_unchanged();
                    let now = log.status();
                    match leader_hint(&now) {
                        Some(leader) if leader.node == self.node.to_string() => {
                            let is_active = leadership.borrow_and_update().is_some();
                            if is_active {
                                return Ok(Leader::Me);
                            }
                        }
                        Some(leader) if leader_seen_within(&now, leader_contact_timeout(&now)).is_some() => {
                            let channel = self.dialer.channel(&leader.node, &leader.addr, Purpose::Calls);
                            return channel
                                .map(|channel| Leader::Other { node: leader.node, channel })
                                .map_err(|error| Status::unavailable(format!("{error:#}")));
                        }
                        _ => {}
                    }
                    let stopping = tokio::select! {
                        changed = status.changed() => changed.is_err(),
                        changed = leadership.changed() => changed.is_err(),
                        // The result also depends on elapsed time, so poll.
                        () = tokio::time::sleep(Duration::from_millis(50)) => false,
                    };
                    if stopping {
                        return Err(Status::unavailable("this manager is stopping"));
                    }
                }
            };
            tokio::time::timeout(election_timeout, leader_wait)
                .await
                .unwrap_or_else(|_| Err(no_leader_error(&manager)))
        })
    }

    fn wait_for_leader_change<'a>(&'a self, node: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let Some(manager) = self.manager() else { return };
            let log = manager.cluster().log().clone();
            let mut status = log.watch();
            loop {
                status.mark_unchanged();
                let now = log.status();
                let has_new_leader = now.leader.as_ref().is_some_and(|leader| leader.node != node);
                if has_new_leader
                    || now
                        .quorum_seen_at
                        .is_some_and(|at| at.elapsed() > now.heartbeat_interval * LEADER_LOST_HEARTBEATS)
                {
                    return;
                }
                // Stop waiting if the status channel closes, which means that this manager is stopping.
                if let Ok(Err(_)) = tokio::time::timeout(leader_contact_timeout(&now), status.changed()).await
                {
                    return;
                }
            }
        })
    }
}

fn no_leader_error(manager: &Manager) -> Status {
    let managers = manager.cluster().log().status().voters.len();
    if managers == 0 || manager.cluster().log().member_with_leader().is_some() {
        return Status::unavailable(
            "this manager has no contact with the leader: run the command on another one (see `rswarm status`)",
        );
    }
    Status::unavailable(format!(
        "the cluster has no leader: more than half of its {managers} managers must be online and reach each \
         other; containers keep running (see `rswarm status`)"
    ))
}
