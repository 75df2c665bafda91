//! Tracks whether this machine is in a cluster, and resumes its membership after a restart or a failure.

use crate::member::{BootstrapManager, Member, ServeFn};
use anyhow::Result;
use futures_util::future::BoxFuture;
use rswarm_base::address;
use rswarm_base::handover;
use rswarm_base::host::HostServices;
use rswarm_base::identity::{Identity, LockedIdentity};
use rswarm_base::rpc::access::Roles;
use rswarm_base::rpc::forward::{FindLeader, Leader};
use rswarm_containers::wall_clock;
use rswarm_control::ids::NodeId;
use rswarm_control::level::Requirement;
use rswarm_control::model::SecretString;
use rswarm_proto::errors;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::{Duration, SystemTime};
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::transport::Channel;

/// How often the daemon retries starting the member after a failure.
const RESUME_INTERVAL: Duration = Duration::from_secs(2);

/// A running daemon.
pub struct Daemon {
    /// This machine's local subsystems, such as the container executor and the image and volume stores.
    pub host_services: HostServices,
    /// Connects to this daemon on behalf of a client.
    pub connector: rswarm_base::rpc::Connector,
    /// The time of the daemon's start.
    pub started_at: SystemTime,
    membership: RwLock<Membership>,
    /// The function that starts the gRPC server for other nodes when the member starts.
    serve: ServeFn,
    /// The autolock unlock key, held only until the member has started.
    unlock_key: arc_swap::ArcSwapOption<SecretString>,
    /// Held while the membership changes, so that `init`, `join` and `leave` exclude each other.
    pub membership_lock: Mutex<()>,
}

/// This machine's membership in a cluster.
#[derive(Clone)]
pub enum Membership {
    /// The machine is in no cluster.
    Inactive,
    /// The machine is a member.
    Active(Arc<Member>),
    /// The machine has a node identity, but failed to resume its cluster membership. Holds the error message.
    Failed(String),
    /// The machine is a manager that waits for its unlock key.
    Locked,
}

impl Daemon {
    /// Creates a daemon that is not in a cluster yet. `serve` handles calls once it becomes a member.
    pub fn new(host_services: HostServices, serve: ServeFn) -> Self {
        let membership = RwLock::new(Membership::Inactive);
        let changing = Mutex::new(());
        Self {
            connector: host_services.task_sockets.connector().clone(),
            host_services,
            started_at: wall_clock::now(),
            membership,
            serve,
            unlock_key: Default::default(),
            membership_lock: changing,
        }
    }

    /// The current membership.
    pub fn membership(&self) -> Membership {
        self.membership.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Replaces the membership. The caller holds [`Daemon::membership_lock`].
    pub fn set_membership(&self, membership: Membership) {
        *self.membership.write().unwrap_or_else(PoisonError::into_inner) = membership;
    }

    /// The running member, or an error that explains how to create or join a cluster.
    pub fn member(&self) -> Result<Arc<Member>, Status> {
        match self.membership() {
            Membership::Active(member) => Ok(member),
            Membership::Inactive => Err(errors::Reason::NoCluster
                .status(": create one with `rswarm init`, or join one with `rswarm join`")),
            Membership::Locked => Err(errors::Reason::Locked.status(": run `rswarm unlock` on it")),
            Membership::Failed(why) => Err(Status::failed_precondition(format!(
                "this node cannot participate in its cluster: {why} (use `rswarm leave --force` to leave the cluster)"
            ))),
        }
    }

    /// Restarts the member with the stored identity. The failure may be temporary, such as a port in use or a full
    /// disk, so this retries until it succeeds or the node leaves the cluster.
    pub async fn resume(self: Arc<Self>, stop: CancellationToken, mut last_error: Option<String>) {
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(RESUME_INTERVAL) => {}
            }
            if self.attempt_resume(&mut last_error).await {
                return;
            }
        }
    }

    /// Makes one attempt to resume cluster membership from the stored identity. Returns `true` if no retry is needed.
    pub async fn attempt_resume(&self, last_error: &mut Option<String>) -> bool {
        let _changing = self.membership_lock.lock().await;
        if last_error.is_some() && !matches!(self.membership(), Membership::Failed(_)) {
            return true;
        }
        self.resume_with_lock_held(last_error).await
    }

    /// Unlocks an autolocked manager with `key`, and starts it.
    pub async fn unlock_manager(self: Arc<Self>, key: SecretString) -> Result<(), Status> {
        let _changing = self.membership_lock.lock().await;
        if !matches!(self.membership(), Membership::Locked) {
            self.member()?;
            return Err(Status::already_exists("this node is not locked"));
        }
        self.unlock_key.store(Some(Arc::new(key)));
        let mut error = None;
        if !self.resume_with_lock_held(&mut error).await {
            rswarm_base::background::spawn(self.clone().resume(CancellationToken::new(), error));
        }
        match self.membership() {
            Membership::Locked => Err(Status::invalid_argument(
                "invalid unlock key; a manager that was offline during a rotation needs the earlier key",
            )),
            _ => self.member().map(drop),
        }
    }

    /// Tries to start the member from the stored identity, and returns `true` if no retry is needed. The caller must
    /// hold [`Daemon::membership_lock`].
    async fn resume_with_lock_held(&self, last_error: &mut Option<String>) -> bool {
        let membership = match self.try_resume().await {
            Ok(Some(member)) => Membership::Active(member),
            Ok(None) => Membership::Inactive,
            Err(error) if error.is::<LockedIdentity>() => {
                tracing::warn!("this manager is locked: run `rswarm unlock`");
                Membership::Locked
            }
            Err(error) => {
                let message = errors::message(&error);
                if last_error.as_ref() != Some(&message) {
                    tracing::error!(error = message, "cannot participate in the cluster");
                    *last_error = Some(message.clone());
                }
                Membership::Failed(message)
            }
        };
        self.set_membership(membership.clone());
        // Close any inherited listening sockets that the agent did not take, or clients that connect to them would
        // hang.
        drop(handover::take_early_sockets());
        let is_done = !matches!(membership, Membership::Failed(_));
        if is_done {
            self.unlock_key.store(None);
        }
        is_done
    }

    /// Restarts a stopped member with the stored identity, and keeps retrying in the background if that fails.
    pub async fn restart_from_identity(self: &Arc<Self>) {
        let mut first = None;
        if !self.attempt_resume(&mut first).await {
            rswarm_base::background::spawn(self.clone().resume(CancellationToken::new(), first));
        }
    }

    async fn try_resume(&self) -> Result<Option<Arc<Member>>> {
        let identity = match Identity::load(&self.host_services.config.state_dir) {
            Ok(Some(identity)) => identity,
            Ok(None) => return Ok(None),
            Err(error) => {
                let locked = error.downcast::<LockedIdentity>()?;
                if let Some(key) = handover::receive_unlock_key(&self.host_services.config.run_dir) {
                    self.unlock_key.store(Some(Arc::new(key)));
                }
                self.unlock_key.load_full().and_then(|key| locked.decrypt(&key)).ok_or(locked)?
            }
        };
        let (identity, listener) = address::bind(&self.host_services.config.state_dir, identity).await?;
        self.start_member(identity, listener, None).await.map(Some)
    }

    /// Starts a member of the cluster that issued this identity. `bootstrap` is set if the manager is already running.
    pub async fn start_member(
        &self,
        identity: Identity,
        listener: TcpListener,
        bootstrap: Option<BootstrapManager>,
    ) -> Result<Arc<Member>> {
        Member::start(self.host_services.clone(), identity, listener, bootstrap, self.serve).await
    }
}

impl Roles for Daemon {
    fn is_member(&self, _: NodeId) -> bool {
        false
    }

    fn is_removed(&self, _: NodeId) -> bool {
        false
    }

    fn is_manager(&self, _: NodeId) -> bool {
        false
    }

    fn is_raft_member(&self, _: NodeId) -> bool {
        false
    }

    fn cluster_state(&self) -> Option<Arc<rswarm_control::state::State>> {
        Roles::cluster_state(&*self.member().ok()?)
    }

    fn raft_log(&self) -> Option<Arc<rswarm_raft::Log>> {
        Roles::raft_log(&*self.member().ok()?)
    }
}

impl FindLeader for Daemon {
    fn can_serve_reads(&self) -> bool {
        self.member().is_ok_and(|member| member.can_serve_reads())
    }

    fn managers(&self) -> Vec<Channel> {
        self.member().map_or_else(|_| Vec::new(), |member| member.managers())
    }

    fn term(&self) -> u64 {
        self.member().map_or(0, |member| member.term())
    }

    fn deduplicates_requests(&self) -> bool {
        self.member().is_ok_and(|member| member.deduplicates_requests())
    }

    fn check_feature_level(&self, needed: Requirement) -> BoxFuture<'_, Result<(), Status>> {
        Box::pin(async move { self.member()?.check_feature_level(needed).await })
    }

    fn leader_search_timeout(&self) -> Duration {
        self.member().map_or(Duration::ZERO, |member| member.leader_search_timeout())
    }

    fn leader(&self) -> BoxFuture<'_, Result<Leader, Status>> {
        Box::pin(async move { self.member()?.leader().await })
    }

    fn wait_for_leader_change<'a>(&'a self, node: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            if let Ok(member) = self.member() {
                member.wait_for_leader_change(node).await;
            }
        })
    }
}
