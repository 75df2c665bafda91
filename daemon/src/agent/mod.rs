//! The node agent: maintains the session with the leader, manages containers as `control::worker` decides,
//! passes tables to the overlay, and reports task status.

mod accept_queue;
mod confirmation;
pub mod containers;
mod contents;
mod copy;
mod directory_replica;
mod enter;
mod event_loop;
mod health;
mod health_log;
mod host_paths;
mod node_api;
mod payloads;
mod pid_limits;
mod profile;
mod restart;
mod route_ports;
pub mod session;
mod set_volumes;
pub mod shutdown;
mod stdin;
mod table;
mod table_cache;
mod tables;
mod task_runner;
mod template;
mod uploads;
mod usage;
mod volume_reports;
mod volumes;

use crate::activity::Activity;
use crate::gateway::{self, GatewayReconciler};
use crate::host::HostServices;
use crate::identity::tls::Credentials;
use crate::identity::{Identity, ManagerAddr, ca};
use crate::rpc::dial::Dialer;
use health_log::HealthLogs;
pub use task_runner::image_lease;

use crate::uploads::Fetcher;
use anyhow::{Context, Result};
#[cfg(test)]
pub(crate) use directory_replica::DirectoryReplica;
use health::HealthCheckers;
use node_api::NodeApi;
use payloads::Payloads;
use rswarm_containers::executor::{self, Executor};
use rswarm_containers::image::Store;
use rswarm_containers::volume::Volumes;
use rswarm_control::assignment::Assignment;
use rswarm_control::ids::{NodeId, TaskId};
use rswarm_control::shutdown::StopPlan;
use rswarm_control::time::Timestamp;
use rswarm_control::worker::{Observation, Worker};
use rswarm_netoverlay::peer::Underlay;
use rswarm_netoverlay::{Overlay, Sockets};
use rswarm_proto::v1 as pb;
use rswarm_raft::ClusterEpoch;
use rswarm_shim::protocol::{Exit, ExitReason};
use session::{Managers, Outbox, Session};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tables::{Ports, Tables};
use task_runner::TaskRunner;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::task::AbortHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use usage::UsageCollector;
use usage::history::History;
use volumes::{NodeVolumes, Transfers};

/// The delay before retrying a step that must succeed.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How many messages from the leader may be queued.
const MESSAGE_QUEUE_CAPACITY: usize = 64;
/// How long a node that leaves the cluster waits for its containers to exit.
const CLEAR_TIMEOUT: Duration = Duration::from_secs(60);

pub use session::MemberStatus;

/// A message from the session to the agent.
#[allow(missing_docs, reason = "the names and types say it")]
pub enum SessionMessage {
    /// The tasks and networks assigned to this node.
    Assignment(pb::Assignment),
    /// Changes to the assignment.
    Difference(pb::AssignmentDifference),
    /// A chunk of a payload that the next assignment needs.
    Payload(pb::PayloadChunk),
    /// The leader has acknowledged the heartbeat that was sent at this [`boot_ms`] timestamp.
    Confirmed(Timestamp),
    /// The overlay's table.
    Table(pb::Table),
    /// A delta for the overlay's directory.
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
    /// Unknown so far.
    None,
    /// Worker or manager, according to this list.
    Be(pb::ManagerList),
    /// No role for now: the cluster has moved to this epoch, and this manager belongs to an earlier one.
    Outdated(ClusterEpoch),
    /// The node is no longer a member, for this reason.
    Gone(String),
}

/// The services and settings of an agent.
#[allow(missing_docs, reason = "the names and types say it")]
pub struct Settings {
    pub host_services: HostServices,
    pub node: NodeId,
    pub identity: Identity,
    pub credentials: Arc<Credentials>,
    pub dialer: Arc<Dialer>,
    /// This manager's Raft membership status, which is reported to the leader.
    pub member_status: watch::Receiver<MemberStatus>,
    pub stop: CancellationToken,
    pub tracker: TaskTracker,
}

/// A running agent.
pub struct Agent {
    activity: Arc<Activity>,
    health_logs: HealthLogs,
    managers: Arc<Mutex<Managers>>,
    reconnect: Arc<Notify>,
    contact: watch::Receiver<Option<Instant>>,
    orders: watch::Receiver<AssignedRole>,
    roots: watch::Receiver<Option<pb::Roots>>,
    outbox: Outbox,
    node: String,
    clear: mpsc::Sender<oneshot::Sender<()>>,
    announcements: Arc<shutdown::Announcements>,
    shutdowns: mpsc::Sender<shutdown::Request>,
    executor: Arc<Executor>,
    images: Arc<Store>,
    volumes: Arc<Volumes>,
    copies: NodeVolumes,
    uploads: Arc<Fetcher>,
    history: Arc<History>,
    overlay: Overlay,
    session: CancellationToken,
    assignment: watch::Receiver<Arc<Assignment>>,
    ports: watch::Receiver<Ports>,
    gateway_ports: watch::Receiver<gateway::PortStatus>,
    run_dir: PathBuf,
}

impl Agent {
    /// Starts the overlay, adopts the existing containers, and begins leader discovery.
    pub async fn start(settings: Settings) -> Result<Self> {
        let Settings { host_services, node, identity, credentials, dialer, member_status, stop, tracker } =
            settings;
        let my_addr: SocketAddr = identity
            .advertise_addr
            .parse()
            .context("invalid advertise address in the stored node identity")?;
        // Looked up once, so that the cluster and the overlay are given the same value.
        let underlay = Underlay::of(my_addr.ip()).await;
        let mut left = crate::handover::receive(&host_services.config.run_dir);
        let history = Arc::new(History::taken_from(&mut left, crate::clock::now()));
        let overlay = crate::overlay::start(&host_services.config, &identity, underlay, credentials, left)?;
        let dir = host_services.config.state_dir.join("agent");
        let executor = host_services.executor.clone();
        let events = executor.events();
        let found = executor.list().into_iter().filter_map(|container| {
            Some((task_runner::task_of(&container.id)?, seen(&executor, &container)))
        });
        let worker = Worker::new(node, found.collect());

        let (incoming_sender, incoming) = mpsc::channel(MESSAGE_QUEUE_CAPACITY);
        let (contact_sender, contact) = watch::channel(None);
        let (order_sender, orders) = watch::channel(AssignedRole::None);
        let (roots_sender, roots) = watch::channel(None);
        let (assignment_sender, assignment) = watch::channel(Arc::default());
        let (clear, clears) = mpsc::channel(1);
        let (shutdown_sender, shutdowns) = mpsc::channel(1);
        let announcements = Arc::<shutdown::Announcements>::default();
        let announced = announcements.clone();
        let stop_plan = shutdown::load_plan(&host_services.config.run_dir).await;
        let (done_sender, done) = mpsc::channel(256);
        let (found_sender, found) = mpsc::channel(256);
        let health_logs = HealthLogs::default();
        let checkers = HealthCheckers::new(executor.clone(), found_sender.clone(), health_logs.clone());
        let managers =
            Arc::new(Mutex::new(Managers { known: identity.managers.clone(), ..Managers::default() }));
        let (outbox, reconnect) = (Outbox::default(), Arc::new(Notify::new()));
        let described = host_services.clone();
        let copies = NodeVolumes::new(host_services.volumes.clone(), executor.clone(), assignment.clone());
        let session = Session {
            dialer: dialer.clone(),
            outbox: outbox.clone(),
            incoming: incoming_sender,
            managers: managers.clone(),
            hello: Box::new(move || {
                let (described, announced) = (described.clone(), announced.clone());
                Box::pin(async move {
                    pb::Hello {
                        hostname: crate::machine::hostname(),
                        description: Some(pb::NodeDescription {
                            shutting_down: announced.shutdown.load(Ordering::Relaxed),
                            restarting: announced.restart.load(Ordering::Relaxed),
                            ..(&crate::machine::describe(&described, underlay).await).into()
                        }),
                        addr: my_addr.to_string(),
                        ..Default::default()
                    }
                })
            }),
            contact: contact_sender,
            member_status,
            roots: roots_sender,
            reconnect: reconnect.clone(),
        };
        let listed = managers.clone();
        let leader_first = move || {
            let managers = listed.lock().unwrap_or_else(PoisonError::into_inner);
            let mut known = managers.known.clone();
            known.sort_by_key(|manager| Some(&manager.node) != managers.leader.as_ref());
            known
        };
        let uploads = Arc::new(Fetcher::new(
            host_services.uploads.clone(),
            node.to_string(),
            dialer.clone(),
            leader_first,
        ));
        let runner = TaskRunner {
            activity: host_services.activity.clone(),
            uploads: uploads.clone(),
            executor: executor.clone(),
            images: host_services.images.clone(),
            registries: host_services.registries.clone(),
            volumes: host_services.volumes.clone(),
            copies: copies.clone(),
            overlay: overlay.clone(),
            node: node.to_string(),
            address: my_addr.ip(),
            cdi_spec_dirs: host_services.config.cdi_spec_dirs.clone(),
            payloads: Arc::new(Payloads::new(&host_services.config.run_dir)),
            sockets: host_services.task_sockets.clone(),
        };
        let (gateway_sender, listener) = gateway::channel();
        let agent_outbox = outbox.clone();
        let mut agent = AgentLoop {
            worker,
            assignment: Assignment::default(),
            assignment_sender,
            tables: Tables::new(node, my_addr, dir.join("table.pb"), outbox.clone(), gateway_sender),
            runner,
            outbox,
            orders: order_sender,
            steps: BTreeMap::new(),
            done: done_sender,
            found: found_sender.clone(),
            checkers,
            clearing: None,
            stop_plan,
            run_dir: host_services.config.run_dir.clone(),
            shutdown: None,
            node,
            reconnect: reconnect.clone(),
            is_behind: false,
        };
        // Containers may have exited or started while no daemon was running to report it.
        for report in agent.worker.reports() {
            agent.report(report);
        }
        agent.tables.remember(&agent.runner.overlay).await;
        agent.restore_networks().await;
        agent.watch_all();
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
        let ports = agent.tables.ports();
        let gateway_supervisor =
            GatewayReconciler::new(&host_services.config.run_dir, &host_services.config.cgroup_parent);
        let gateway_ports = gateway_supervisor.port_status();
        let payloads = agent.runner.payloads.clone();
        let updates = gateway::TableInputs {
            table: listener,
            assignment: assignment.clone(),
            read: Box::new(move |id| payloads.gateway_file(id)),
        };
        tracker.spawn(gateway_supervisor.keep(overlay.clone(), updates, stop.clone()));
        let targets = agent.tables.target_ports();
        let port_checks =
            route_ports::watch(executor.clone(), assignment.clone(), targets, agent.outbox.clone());
        tracker.spawn(stop.clone().run_until_cancelled_owned(port_checks));
        let session_stop = stop.child_token();
        let (images, volumes) = (host_services.images.clone(), host_services.volumes.clone());
        tracker.spawn(session.keep(session_stop.clone()));
        let maintained = copies.clone().maintain(agent.runner.clone(), dialer, agent_outbox.clone());
        tracker.spawn(stop.clone().run_until_cancelled_owned(maintained));
        tracker
            .spawn(stop.clone().run_until_cancelled_owned(pid_limits::watch(executor.clone(), found_sender)));
        tracker.spawn(usage::history::keep(executor.clone(), history.clone(), stop.clone()));
        tracker.spawn(agent.run(Inbox { incoming, events, done, found, clears, shutdowns }, stop));
        Ok(Self {
            activity: host_services.activity.clone(),
            health_logs,
            managers,
            reconnect,
            contact,
            orders,
            roots,
            outbox: agent_outbox,
            node: node.to_string(),
            clear,
            announcements,
            shutdowns: shutdown_sender,
            executor,
            images,
            volumes,
            copies,
            uploads,
            history,
            overlay,
            session: session_stop,
            assignment,
            ports,
            gateway_ports,
            run_dir: host_services.config.run_dir.clone(),
        })
    }

    /// The time of the last message from the leader; `None` before the first.
    pub fn contact(&self) -> watch::Receiver<Option<Instant>> {
        self.contact.clone()
    }

    /// The time since the last message from the leader; `None` before the first.
    pub fn silent_for(&self) -> Option<Duration> {
        self.contact.borrow().map(|at| at.elapsed())
    }

    /// The role that the cluster gives this node.
    pub fn orders(&self) -> watch::Receiver<AssignedRole> {
        self.orders.clone()
    }

    /// The trusted root certificates, as the leader last sent them; `None` before that.
    pub fn roots(&self) -> watch::Receiver<Option<pb::Roots>> {
        self.roots.clone()
    }

    /// Tells the leader which certificate this node presents, and which roots it trusts.
    pub fn say(&self, papers: pb::Papers) {
        self.outbox.papers(papers);
    }

    /// Whether no manager known to this node has a certificate that it trusts.
    pub fn is_left_behind(&self) -> bool {
        self.managers.lock().unwrap_or_else(PoisonError::into_inner).all_untrusted(&self.node)
    }

    /// The managers on the last list received.
    pub fn managers(&self) -> Vec<ManagerAddr> {
        self.managers.lock().unwrap_or_else(PoisonError::into_inner).known.clone()
    }

    /// A function that returns the managers on the last list received.
    pub fn known_managers(&self) -> impl Fn() -> Vec<ManagerAddr> + Send + Sync + 'static {
        let managers = self.managers.clone();
        move || managers.lock().unwrap_or_else(PoisonError::into_inner).known.clone()
    }

    /// From now on, looks for managers at these addresses, `ip[:port]`, until one of them sends the list of
    /// managers.
    pub fn look_at(&self, addrs: &[String]) -> Result<()> {
        let known = addrs.iter().map(|addr| {
            let addr = manager_addr(addr)?.to_string();
            Ok(ManagerAddr { node: ca::ANY_NODE.into(), addr, raft_id: 0 })
        });
        let known = known.collect::<Result<Vec<_>>>()?;
        let mut managers = self.managers.lock().unwrap_or_else(PoisonError::into_inner);
        (managers.known, managers.leader, managers.rejection) = (known, None, None);
        drop(managers);
        self.reconnect.notify_one();
        Ok(())
    }

    /// How long a manager has been unreachable from this node; `None` if the last connection attempt succeeded, or if
    /// none was made.
    pub fn missing_for(&self, node: &str) -> Option<Duration> {
        let managers = self.managers.lock().unwrap_or_else(PoisonError::into_inner);
        managers.missing.get(node).copied().flatten().map(|since| since.elapsed())
    }

    /// The time since which a manager has accepted no log entries, in milliseconds since the epoch, as the
    /// leader last reported.
    pub fn behind_since(&self, node: &str) -> Option<u64> {
        self.managers.lock().unwrap_or_else(PoisonError::into_inner).behind.get(node).copied()
    }

    /// The last known leader.
    pub fn leader(&self) -> Option<ManagerAddr> {
        let managers = self.managers.lock().unwrap_or_else(PoisonError::into_inner);
        managers.known.iter().find(|manager| Some(&manager.node) == managers.leader.as_ref()).cloned()
    }

    /// The latest assignment: the tasks and networks that this node should have.
    pub fn assignment(&self) -> Arc<Assignment> {
        self.assignment.borrow().clone()
    }

    /// The ports published on this node, with their services.
    fn ports(&self) -> Ports {
        self.ports.borrow().clone()
    }

    /// The last report about a task.
    pub fn report(&self, task: TaskId) -> Option<pb::TaskReport> {
        self.outbox.latest(task)
    }

    /// The last report about each task on this node, whether or not a leader has received it.
    pub fn reports(&self) -> Vec<pb::TaskReport> {
        self.outbox.all()
    }

    /// Sends the leader the routes and conditions of this machine.
    pub fn report_host(&self, report: pb::HostReport) {
        self.outbox.host(report);
    }

    /// The reason why a manager rejected this node. Cleared when a manager accepts it.
    pub fn rejection(&self) -> Option<String> {
        self.managers.lock().unwrap_or_else(PoisonError::into_inner).rejection.clone()
    }

    /// The node's overlay.
    pub fn overlay(&self) -> &Overlay {
        &self.overlay
    }

    /// The ports of the node's gateway.
    pub fn gateway_ports(&self) -> gateway::PortStatus {
        self.gateway_ports.borrow().clone()
    }

    /// The gRPC service `Agent`.
    pub fn node_api(&self) -> NodeApi {
        let (executor, history) = (self.executor.clone(), self.history.clone());
        let (images, volumes) = (self.images.clone(), self.volumes.clone());
        let usage_collector = UsageCollector::new(executor, images, volumes, history, self.run_dir.clone());
        NodeApi::new(
            self.executor.clone(),
            self.images.clone(),
            self.overlay.clone(),
            usage_collector,
            self.copies.clone(),
            self.activity.clone(),
        )
    }

    /// The source of uploaded files for this node.
    pub fn uploads(&self) -> &Fetcher {
        &self.uploads
    }

    /// The gRPC service `VolumeTransfer`.
    pub fn transfers(&self) -> Transfers {
        Transfers(self.copies.clone())
    }

    /// Shuts the overlay down. Returns its sockets for the next daemon, along with the resource usage history.
    pub async fn hand_over(&self) -> Sockets {
        let mut sockets = self.overlay.shutdown().await;
        self.history.leave(&mut sockets, crate::clock::now());
        sockets
    }

    /// Closes the session, stops and removes all containers, and takes the overlay down.
    pub async fn clear(&self) -> Result<()> {
        self.session.cancel();
        let (sender, cleared) = oneshot::channel();
        self.clear.send(sender).await.context("the agent has stopped")?;
        tokio::time::timeout(CLEAR_TIMEOUT, cleared)
            .await
            .with_context(|| format!("containers did not exit within {} s", CLEAR_TIMEOUT.as_secs()))?
            .context("the agent has stopped")?;
        self.overlay.purge().await.context("cannot remove the overlay's networks")
    }
}

/// Removes the secrets, configs and credentials that the managers have sent this node.
pub fn forget_payloads(run_dir: &Path) {
    Payloads::new(run_dir).keep(&BTreeSet::new());
}

/// Parses a manager's address as users write it, with or without its port.
pub fn manager_addr(text: &str) -> Result<SocketAddr> {
    let with_port = format!("{text}:{}", crate::config::PORT);
    let bare = |_| text.parse().map(|ip| SocketAddr::new(ip, crate::config::PORT));
    let parsed: std::result::Result<SocketAddr, _> =
        text.parse().or_else(|_| with_port.parse()).or_else(bare);
    parsed.with_context(|| {
        format!("invalid manager address `{text}`: expected IP[:PORT], such as 192.0.2.1:2377")
    })
}

fn seen(executor: &Executor, container: &executor::Container) -> Observation {
    match &container.state {
        executor::State::Created => Observation::Prepared,
        executor::State::Running(running) => started(container, running.pid),
        executor::State::Exited(exit) => ended(exit, executor.is_evicted(&container.id)),
    }
}

/// A container with a health check counts as running once it is healthy.
fn started(container: &executor::Container, pid: i32) -> Observation {
    let pid = pid.unsigned_abs();
    if health::is_checked(&container.labels) {
        Observation::Starting { pid }
    } else {
        Observation::Running { pid }
    }
}

fn ended(exit: &Exit, is_evicted: bool) -> Observation {
    match exit.reason() {
        Some(ExitReason::ShimLost | ExitReason::LeaseExpired) => Observation::Lost(executor::ending(exit)),
        reason if is_evicted || reason == Some(ExitReason::NodeShutdown) => {
            Observation::Interrupted(Some(exit.code))
        }
        _ if exit.oom_killed && exit.error.is_none() => Observation::OutOfMemory(exit.code),
        _ => Observation::Ended { exit_code: Some(exit.code), error: executor::ending(exit) },
    }
}

/// All events that the agent waits for.
struct Inbox {
    incoming: mpsc::Receiver<SessionMessage>,
    events: executor::Events,
    done: mpsc::Receiver<(TaskId, u64, Observation)>,
    found: mpsc::Receiver<(TaskId, Observation)>,
    clears: mpsc::Receiver<oneshot::Sender<()>>,
    shutdowns: mpsc::Receiver<shutdown::Request>,
}

struct AgentLoop {
    worker: Worker,
    assignment: Assignment,
    /// Publishes the assignment to local clients.
    assignment_sender: watch::Sender<Arc<Assignment>>,
    tables: Tables,
    runner: TaskRunner,
    outbox: Outbox,
    orders: watch::Sender<AssignedRole>,
    /// The step in progress for each task, with its generation. Results of earlier steps are ignored.
    steps: BTreeMap<TaskId, (u64, AbortHandle)>,
    done: mpsc::Sender<(TaskId, u64, Observation)>,
    /// Observations that are not the result of a step.
    found: mpsc::Sender<(TaskId, Observation)>,
    checkers: HealthCheckers,
    clearing: Option<oneshot::Sender<()>>,
    /// How to stop the tasks at shutdown, as last saved in `run_dir`.
    stop_plan: StopPlan,
    run_dir: PathBuf,
    shutdown: Option<shutdown::Request>,
    node: NodeId,
    reconnect: Arc<Notify>,
    /// The agent has lost the assignment, so diffs are ignored until the leader resends it in full.
    is_behind: bool,
}
