//! The node agent: maintains the session with the leader, manages containers as `control::worker` decides,
//! passes tables to the overlay, and reports task status.

mod accept_queue;
mod backups;
mod confirmation;
pub mod containers;
mod copy;
mod directory_replica;
mod disk_counter;
mod enter;
mod environment;
mod event_loop;
mod file_objects;
mod group_store;
mod groups;
mod health;
mod health_log;
mod host_paths;
mod load;
pub mod log_archive;
pub mod log_stream;
mod node_api;
mod observations;
mod payloads;
mod pid_limits;
mod profile;
mod restart;
mod revert_marker;
mod route_ports;
pub mod session;
mod session_timing;
mod set_volumes;
pub mod shutdown;
mod stdin;
mod table;
mod table_cache;
mod tables;
mod tags;
mod task_runner;
mod template;
mod uploads;
mod usage;
mod volume_reports;
mod volumes;

pub use group_store::is_in_group;
use health_log::HealthLogs;
use observations::{exit_observation, observe_container, observe_tasks, start_failure, start_observation};
pub use profile::embedded_dns_config;
use rswarm_base::gateway::{self, GatewayReconciler};
use rswarm_base::host::HostServices;
use rswarm_base::identity::tls::Credentials;
use rswarm_base::identity::{Identity, ManagerAddr, ca};
use rswarm_base::rpc::dial::Dialer;
pub use task_runner::image_lease_holder;

use anyhow::{Context, Result};
use backups::{BackupHost, BackupService};
pub use directory_replica::DirectoryReplica;
use health::HealthCheckers;
use node_api::NodeApi;
use payloads::PayloadStore;
use rswarm_base::uploads::Fetcher;
use rswarm_containers::executor::{self, Executor};
use rswarm_containers::image::Store;
use rswarm_containers::volume::VolumeStore;
use rswarm_control::dispatch::assignment::Assignment;
use rswarm_control::dispatch::shutdown::StopPlan;
use rswarm_control::ids::{ContainerId, NodeId, TaskId};
use rswarm_control::time::Timestamp;
use rswarm_control::worker::{Observation, Worker};
use rswarm_netoverlay::peer::Underlay;
use rswarm_netoverlay::{Overlay, Sockets};
use rswarm_proto::v1 as pb;
use rswarm_raft::ClusterEpoch;
use session::{KnownManagers, Outbox, Session};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tables::{PublishedPorts, TableManager};
use task_runner::TaskRunner;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::task::AbortHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use usage::UsageCollector;
use usage::history::History;
pub use usage::ledger::add_usage;
use volumes::{NodeVolumes, TransferService};

/// The delay before retrying an operation that must eventually succeed, such as removing a task.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How many messages from the leader may be queued.
const MESSAGE_QUEUE_CAPACITY: usize = 64;
/// How long a node that leaves the cluster waits for its containers to exit.
const LEAVE_CLEANUP_TIMEOUT: Duration = Duration::from_secs(60);

pub use session::MemberStatus;

/// A message from the session to the agent.
#[allow(missing_docs, reason = "the names and types say it")]
pub enum SessionMessage {
    /// The tasks and networks assigned to this node.
    Assignment(pb::Assignment),
    /// Changes to the assignment.
    Difference(pb::AssignmentDifference),
    /// A chunk of secret, config or credential data that the next assignment needs.
    Payload(pb::PayloadChunk),
    /// The leader has acknowledged the heartbeat that was sent at this `boot_time_ms` timestamp.
    HeartbeatAcked(Timestamp),
    /// The full endpoint table for the overlay network.
    Table(pb::Table),
    /// A delta for the overlay network's endpoint directory.
    Update(pb::TableUpdate),
    /// The list of managers, and this node's role.
    Managers(pb::ManagerList),
    /// The cluster has moved to this epoch, and this manager belongs to an earlier one.
    Outdated(ClusterEpoch),
    /// The cluster has permanently rejected this node: it was removed, or another daemon has its identity.
    Rejected { removed: bool, message: String },
}

/// The role that the cluster gives this node.
#[derive(Clone, Debug)]
pub enum AssignedRole {
    /// No role has been received yet.
    None,
    /// Worker or manager, according to this list.
    Assigned(pb::ManagerList),
    /// No role for now: the cluster has moved to this epoch, and this manager belongs to an earlier one.
    Outdated(ClusterEpoch),
    /// The node is no longer a member, for this reason.
    Gone(String),
}

/// The dependencies and settings of an agent.
#[allow(missing_docs, reason = "the names and types say it")]
pub struct AgentConfig {
    pub host_services: HostServices,
    pub node: NodeId,
    pub identity: Identity,
    pub credentials: Arc<Credentials>,
    pub dialer: Arc<Dialer>,
    /// This manager's Raft membership status, which is reported to the leader.
    pub member_status: watch::Receiver<MemberStatus>,
    pub stop: CancellationToken,
    pub task_tracker: TaskTracker,
}

/// A running agent.
pub struct Agent {
    host_services: HostServices,
    health_logs: HealthLogs,
    managers: Arc<Mutex<KnownManagers>>,
    reconnect_signal: Arc<Notify>,
    revert_marker: revert_marker::RevertMarker,
    last_leader_contact: watch::Receiver<Option<Instant>>,
    assigned_role: watch::Receiver<AssignedRole>,
    trusted_roots: watch::Receiver<Option<pb::Roots>>,
    outbox: Outbox,
    node: String,
    clear: mpsc::Sender<oneshot::Sender<()>>,
    shutdown_flags: Arc<shutdown::ShutdownFlags>,
    shutdown_tx: mpsc::Sender<shutdown::EvictionRequest>,
    executor: Arc<Executor>,
    images: Arc<Store>,
    volumes: Arc<VolumeStore>,
    node_volumes: NodeVolumes,
    backups: BackupService,
    upload_fetcher: Arc<Fetcher>,
    usage_history: Arc<History>,
    overlay: Overlay,
    session_cancel: CancellationToken,
    assignment: watch::Receiver<Arc<Assignment>>,
    ports: watch::Receiver<PublishedPorts>,
    gateway_ports: watch::Receiver<gateway::PortStatus>,
    run_dir: PathBuf,
}

impl Agent {
    /// Starts the overlay, adopts the existing containers, and begins leader discovery.
    pub async fn start(settings: AgentConfig) -> Result<Self> {
        let AgentConfig {
            host_services,
            node,
            identity,
            credentials,
            dialer,
            member_status,
            stop,
            task_tracker: tracker,
        } = settings;
        let my_addr: SocketAddr = identity
            .advertise_addr
            .parse()
            .context("invalid advertise address in the stored node identity")?;
        // Look up the underlay network once, so that the cluster and the overlay are given the same value.
        let underlay = Underlay::for_address(my_addr.ip()).await;
        let mut inherited = rswarm_base::handover::receive(&host_services.config.run_dir);
        let history = Arc::new(History::from_handover(&mut inherited, rswarm_base::clock::now()));
        let overlay =
            rswarm_base::overlay::start(&host_services.config, &identity, underlay, credentials, inherited)?;
        let dir = host_services.config.state_dir.join("agent");
        let executor = host_services.executor.clone();
        let events = executor.events();
        let worker = Worker::new(node, observe_tasks(&executor));

        let (incoming_sender, incoming) = mpsc::channel(MESSAGE_QUEUE_CAPACITY);
        let (contact_sender, contact) = watch::channel(None);
        let (role_sender, role_rx) = watch::channel(AssignedRole::None);
        let (roots_sender, roots) = watch::channel(None);
        let (assignment_sender, assignment) = watch::channel(Arc::default());
        let (clear, clears) = mpsc::channel(1);
        let (shutdown_sender, shutdowns) = mpsc::channel(1);
        let shutdown_flags = Arc::<shutdown::ShutdownFlags>::default();
        let announced = shutdown_flags.clone();
        let stop_plan = shutdown::load_plan(&host_services.config.run_dir).await;
        let (done_sender, step_result_rx) = mpsc::channel(256);
        let (observation_sender, observation_rx) = mpsc::channel(256);
        let health_logs = HealthLogs::default();
        let checkers = HealthCheckers::new(executor.clone(), observation_sender.clone(), health_logs.clone());
        let managers = Arc::new(Mutex::new(KnownManagers {
            addresses: identity.managers.clone(),
            newest_member_id: session::newest_member_id(&identity.managers),
            ..KnownManagers::default()
        }));
        let outbox = Outbox::default();
        let reconnect = Arc::new(Notify::new());
        let hello_host = host_services.clone();
        let copies = NodeVolumes::new(host_services.volumes.clone(), executor.clone(), assignment.clone());
        let counter_path = dir.join("disk-counter");
        let disk_counter = disk_counter::DiskCounter::load(&counter_path).await;
        tracker.spawn(disk_counter.clone().run(
            counter_path,
            assignment.clone(),
            contact.clone(),
            stop.clone(),
        ));
        let instance = u64::from_le_bytes(rswarm_proto::secret::random_bytes());
        let revert_marker = revert_marker::RevertMarker::new(&dir);
        let session = Session {
            revert_marker: revert_marker.clone(),
            disk_counter,
            dialer: dialer.clone(),
            outbox: outbox.clone(),
            message_tx: incoming_sender,
            managers: managers.clone(),
            build_hello: Box::new(move || {
                let hello_host = hello_host.clone();
                let announced = announced.clone();
                Box::pin(async move {
                    pb::Hello {
                        hostname: rswarm_base::machine::hostname(),
                        description: Some(pb::NodeDescription {
                            shutting_down: announced.shutdown.load(Ordering::Relaxed),
                            restarting: announced.is_restarting.load(Ordering::Relaxed),
                            ..(&rswarm_base::machine::describe(&hello_host, underlay).await).into()
                        }),
                        addr: my_addr.to_string(),
                        instance,
                        ..Default::default()
                    }
                })
            }),
            last_leader_contact: contact_sender,
            member_status,
            trusted_roots: roots_sender,
            reconnect_signal: reconnect.clone(),
        };
        let shared_managers = managers.clone();
        let leader_first = move || {
            let managers = shared_managers.lock().unwrap_or_else(PoisonError::into_inner);
            let mut addresses = managers.addresses.clone();
            addresses.sort_by_key(|manager| Some(&manager.node) != managers.leader_id.as_ref());
            addresses
        };
        let wake_outbox = outbox.clone();
        let leader_link = gateway::LeaderLink::new(dialer.clone(), leader_first.clone(), move |call| {
            wake_outbox.queue_wake_call(call)
        });
        let uploads = Arc::new(Fetcher::new(
            host_services.uploads.clone(),
            node.to_string(),
            dialer.clone(),
            leader_first,
        ));
        let runner = TaskRunner {
            log_archive: log_archive::LogArchive::new(&host_services.config),
            event_log: host_services.activity.clone(),
            upload_fetcher: uploads.clone(),
            executor: executor.clone(),
            images: host_services.images.clone(),
            registries: host_services.registries.clone(),
            volumes: host_services.volumes.clone(),
            node_volumes: copies.clone(),
            overlay: overlay.clone(),
            node: node.to_string(),
            address: my_addr.ip(),
            cdi_spec_dirs: host_services.config.cdi_spec_dirs.clone(),
            payloads: Arc::new(PayloadStore::new(&host_services.config.run_dir)),
            api_sockets: host_services.task_sockets.clone(),
        };
        let (gateway_sender, listener) = gateway::channel();
        let agent_outbox = outbox.clone();
        let mut agent = AgentLoop {
            worker,
            assignment: Assignment::default(),
            assignment_sender,
            tables: TableManager::new(node, my_addr, dir.join("table.pb"), outbox.clone(), gateway_sender),
            runner,
            outbox,
            assigned_role: role_sender,
            running_steps: BTreeMap::new(),
            groups: BTreeMap::new(),
            step_result_tx: done_sender,
            observation_tx: observation_sender.clone(),
            health_checkers: checkers,
            pending_clear: None,
            stop_plan,
            run_dir: host_services.config.run_dir.clone(),
            shutdown: None,
            node,
            reconnect_signal: reconnect.clone(),
            needs_full_assignment: false,
        };
        // Report all tasks, because containers may have exited or started while the daemon was down.
        for report in agent.worker.all_reports() {
            agent.send_report(report);
        }
        agent.tables.apply_cached_table(&agent.runner.overlay).await;
        agent.adopt_groups();
        agent.restore_networks().await;
        agent.update_all_health_checks();
        agent.finish_evictions();
        let runner = agent.runner.clone();
        tracker.spawn(async move {
            // A daemon that was killed may have left anonymous volumes behind.
            if let Err(error) = runner.remove_anonymous_volumes(None).await {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "cannot remove the anonymous volumes of deleted containers"
                );
            }
        });
        let ports = agent.tables.published_ports();
        let gateway_supervisor =
            GatewayReconciler::new(&host_services.config.run_dir, &host_services.config.cgroup_parent);
        let gateway_ports = gateway_supervisor.port_status();
        let reporter = load::LoadReporter {
            executor: executor.clone(),
            assignment: assignment.clone(),
            routes: listener.subscribe(),
            gateway_ports: gateway_ports.clone(),
            run_dir: host_services.config.run_dir.clone(),
            outbox: agent_outbox.clone(),
        };
        tracker.spawn(stop.clone().run_until_cancelled_owned(reporter.run()));
        let payloads = agent.runner.payloads.clone();
        let updates = gateway::TableInputs {
            table: listener,
            assignment: assignment.clone(),
            read: Box::new(move |id| payloads.read_gateway_file(id)),
        };
        tracker.spawn(gateway_supervisor.run(overlay.clone(), updates, leader_link, stop.clone()));
        let targets = agent.tables.target_ports();
        let port_checks =
            route_ports::watch(executor.clone(), assignment.clone(), targets, agent.outbox.clone());
        tracker.spawn(stop.clone().run_until_cancelled_owned(port_checks));
        let session_stop = stop.child_token();
        let images = host_services.images.clone();
        let volumes = host_services.volumes.clone();
        tracker.spawn(session.maintain(session_stop.clone()));
        let backups = BackupService::start(BackupHost {
            access: rswarm_base::backups::Access::new(
                &host_services.config.state_dir,
                Some((node, dialer.clone())),
            ),
            executor: executor.clone(),
            store: volumes.clone(),
            assignment: assignment.clone(),
            outbox: agent_outbox.clone(),
            records_dir: dir.join("backups"),
            stop: stop.clone(),
            tracker: tracker.clone(),
        })
        .await;
        let maintained = copies.clone().reconcile_loop(agent.runner.clone(), dialer, agent_outbox.clone());
        tracker.spawn(stop.clone().run_until_cancelled_owned(maintained));
        tracker.spawn(
            stop.clone().run_until_cancelled_owned(pid_limits::watch(executor.clone(), observation_sender)),
        );
        tracker.spawn(usage::history::run_sampler(
            executor.clone(),
            history.clone(),
            assignment.clone(),
            host_services.config.run_dir.clone(),
            stop.clone(),
        ));
        tracker.spawn(agent.run(
            EventReceivers {
                session_messages: incoming,
                events,
                step_results: step_result_rx,
                observations: observation_rx,
                clear_requests: clears,
                shutdown_requests: shutdowns,
            },
            stop,
        ));
        Ok(Self {
            host_services: host_services.clone(),
            health_logs,
            managers,
            reconnect_signal: reconnect,
            revert_marker,
            last_leader_contact: contact,
            assigned_role: role_rx,
            trusted_roots: roots,
            outbox: agent_outbox,
            node: node.to_string(),
            clear,
            shutdown_flags,
            shutdown_tx: shutdown_sender,
            executor,
            images,
            volumes,
            node_volumes: copies,
            backups,
            upload_fetcher: uploads,
            usage_history: history,
            overlay,
            session_cancel: session_stop,
            assignment,
            ports,
            gateway_ports,
            run_dir: host_services.config.run_dir.clone(),
        })
    }

    /// The usage counters of each namespace on this node.
    pub fn namespace_usage(&self) -> std::collections::BTreeMap<String, pb::NamespaceUse> {
        self.usage_history.namespace_totals()
    }

    /// The time of the last message from the leader; `None` before the first.
    pub fn last_leader_contact(&self) -> watch::Receiver<Option<Instant>> {
        self.last_leader_contact.clone()
    }

    /// The time since the last message from the leader; `None` before the first.
    pub fn time_since_contact(&self) -> Option<Duration> {
        self.last_leader_contact.borrow().map(|at| at.elapsed())
    }

    /// The role that the cluster gives this node.
    pub fn assigned_role(&self) -> watch::Receiver<AssignedRole> {
        self.assigned_role.clone()
    }

    /// The trusted root certificates, as the leader last sent them; `None` before that.
    pub fn trusted_roots(&self) -> watch::Receiver<Option<pb::Roots>> {
        self.trusted_roots.clone()
    }

    /// Tells the leader which certificate this node presents, and which roots it trusts.
    pub fn report_certificate(&self, report: pb::Papers) {
        self.outbox.queue_certificate_report(report);
    }

    /// Whether this node distrusts the certificates of all known managers.
    pub fn distrusts_all_managers(&self) -> bool {
        self.managers.lock().unwrap_or_else(PoisonError::into_inner).are_all_untrusted(&self.node)
    }

    /// The addresses of the managers, as last received from the cluster.
    pub fn managers(&self) -> Vec<ManagerAddr> {
        self.managers.lock().unwrap_or_else(PoisonError::into_inner).addresses.clone()
    }

    /// Returns a closure that yields the most recently received manager addresses.
    pub fn managers_provider(&self) -> impl Fn() -> Vec<ManagerAddr> + Send + Sync + 'static {
        let managers = self.managers.clone();
        move || managers.lock().unwrap_or_else(PoisonError::into_inner).addresses.clone()
    }

    /// Tells the next leader that accepts this node that its disk was reverted.
    pub async fn report_reverted_disk(&self) -> Result<()> {
        self.revert_marker.set().await?;
        self.reconnect_signal.notify_one();
        Ok(())
    }

    /// Uses these `ip[:port]` addresses for manager discovery until a manager sends the full manager list.
    pub fn set_manager_addresses(&self, addrs: &[String]) -> Result<()> {
        let addresses = addrs.iter().map(|addr| {
            let addr = parse_manager_addr(addr)?.to_string();
            Ok(ManagerAddr { node: ca::ANY_NODE.into(), addr, raft_id: 0 })
        });
        let addresses = addresses.collect::<Result<Vec<_>>>()?;
        let mut managers = self.managers.lock().unwrap_or_else(PoisonError::into_inner);
        managers.addresses = addresses;
        managers.leader_id = None;
        managers.rejection_reason = None;
        managers.newest_member_id = 0;
        drop(managers);
        self.reconnect_signal.notify_one();
        Ok(())
    }

    /// How long a manager has been unreachable from this node; `None` if the last connection attempt succeeded, or if
    /// none was made.
    pub fn unreachable_for(&self, node: &str) -> Option<Duration> {
        let managers = self.managers.lock().unwrap_or_else(PoisonError::into_inner);
        managers.unreachable_since.get(node).copied().flatten().map(|since| since.elapsed())
    }

    /// When a manager stopped accepting log entries, in Unix milliseconds, as last reported by the leader.
    pub fn lagging_since(&self, node: &str) -> Option<u64> {
        self.managers.lock().unwrap_or_else(PoisonError::into_inner).lagging_since.get(node).copied()
    }

    /// The last known leader.
    pub fn leader(&self) -> Option<ManagerAddr> {
        let managers = self.managers.lock().unwrap_or_else(PoisonError::into_inner);
        managers.addresses.iter().find(|manager| Some(&manager.node) == managers.leader_id.as_ref()).cloned()
    }

    /// The latest assignment: the tasks and networks that this node should have.
    pub fn assignment(&self) -> Arc<Assignment> {
        self.assignment.borrow().clone()
    }

    /// The ports published on this node, with their services.
    fn published_ports(&self) -> PublishedPorts {
        self.ports.borrow().clone()
    }

    /// The last report about a task.
    pub fn latest_report(&self, task: TaskId) -> Option<pb::TaskReport> {
        self.outbox.latest_report(task)
    }

    /// The last report about each task on this node, whether or not a leader has received it.
    pub fn latest_reports(&self) -> Vec<pb::TaskReport> {
        self.outbox.latest_reports()
    }

    /// Sends the leader the routes and conditions of this machine.
    pub fn report_host(&self, report: pb::HostReport) {
        self.outbox.queue_host_report(report);
    }

    /// The reason why a manager rejected this node. Cleared when a manager accepts it.
    pub fn rejection_reason(&self) -> Option<String> {
        self.managers.lock().unwrap_or_else(PoisonError::into_inner).rejection_reason.clone()
    }

    /// The handle to the node's overlay network.
    pub fn overlay(&self) -> &Overlay {
        &self.overlay
    }

    /// The ports of the node's gateway.
    pub fn gateway_ports(&self) -> gateway::PortStatus {
        self.gateway_ports.borrow().clone()
    }

    /// The gRPC service `Agent`.
    pub fn node_api(&self) -> NodeApi {
        let executor = self.executor.clone();
        let history = self.usage_history.clone();
        let images = self.images.clone();
        let volumes = self.volumes.clone();
        let usage_collector = UsageCollector::new(executor, images, volumes, history, self.run_dir.clone());
        NodeApi::new(
            self.host_services.clone(),
            self.overlay.clone(),
            usage_collector,
            self.node_volumes.clone(),
        )
    }

    /// The source of uploaded files for this node.
    pub fn upload_fetcher(&self) -> &Fetcher {
        &self.upload_fetcher
    }

    /// The gRPC service `VolumeTransfer`.
    pub fn transfer_service(&self) -> TransferService {
        TransferService(self.node_volumes.clone())
    }

    /// The gRPC service `BackupAgent`.
    pub fn backup_service(&self) -> BackupService {
        self.backups.clone()
    }

    /// Shuts the overlay down. Returns its sockets for the next daemon, along with the resource usage history.
    pub async fn hand_over_sockets(&self) -> Sockets {
        let mut sockets = self.overlay.shutdown().await;
        self.usage_history.hand_over(&mut sockets, rswarm_base::clock::now());
        sockets
    }

    /// Closes the session, stops and removes all containers, and takes the overlay down.
    pub async fn clear(&self) -> Result<()> {
        self.session_cancel.cancel();
        let (sender, cleared) = oneshot::channel();
        self.clear.send(sender).await.context("the agent has stopped")?;
        tokio::time::timeout(LEAVE_CLEANUP_TIMEOUT, cleared)
            .await
            .with_context(|| format!("containers did not exit within {} s", LEAVE_CLEANUP_TIMEOUT.as_secs()))?
            .context("the agent has stopped")?;
        self.overlay.purge().await.context("cannot remove the overlay's networks")
    }
}

/// Removes the secrets, configs and credentials that the managers have sent this node.
pub fn remove_payloads(run_dir: &Path) {
    PayloadStore::new(run_dir).retain(&BTreeSet::new());
}

/// Parses a manager's address as users write it, with or without its port.
pub fn parse_manager_addr(text: &str) -> Result<SocketAddr> {
    let with_port = format!("{text}:{}", rswarm_base::config::PORT);
    let bare = |_| text.parse().map(|ip| SocketAddr::new(ip, rswarm_base::config::PORT));
    let parsed: std::result::Result<SocketAddr, _> =
        text.parse().or_else(|_| with_port.parse()).or_else(bare);
    parsed.with_context(|| {
        format!("invalid manager address `{text}`: expected IP[:PORT], such as 192.0.2.1:2377")
    })
}

/// All events that the agent waits for.
struct EventReceivers {
    session_messages: mpsc::Receiver<SessionMessage>,
    events: executor::EventReceiver,
    step_results: mpsc::Receiver<(TaskId, u64, Observation)>,
    observations: mpsc::Receiver<(ContainerId, Observation)>,
    clear_requests: mpsc::Receiver<oneshot::Sender<()>>,
    shutdown_requests: mpsc::Receiver<shutdown::EvictionRequest>,
}

struct AgentLoop {
    worker: Worker,
    assignment: Assignment,
    /// Publishes the assignment to local clients.
    assignment_sender: watch::Sender<Arc<Assignment>>,
    tables: TableManager,
    runner: TaskRunner,
    outbox: Outbox,
    assigned_role: watch::Sender<AssignedRole>,
    /// The lifecycle step (such as prepare, start or stop) in progress for each task, with its sequence number. Results
    /// of earlier steps are ignored.
    running_steps: BTreeMap<TaskId, (u64, AbortHandle)>,
    groups: BTreeMap<TaskId, groups::RunningGroup>,
    step_result_tx: mpsc::Sender<(TaskId, u64, Observation)>,
    /// Sends observations that are not the result of a lifecycle step, such as health check results.
    observation_tx: mpsc::Sender<(ContainerId, Observation)>,
    health_checkers: HealthCheckers,
    pending_clear: Option<oneshot::Sender<()>>,
    /// How to stop the tasks at shutdown, as last saved in `run_dir`.
    stop_plan: StopPlan,
    run_dir: PathBuf,
    shutdown: Option<shutdown::EvictionRequest>,
    node: NodeId,
    reconnect_signal: Arc<Notify>,
    /// The agent has lost the assignment, so diffs are ignored until the leader resends it in full.
    needs_full_assignment: bool,
}
