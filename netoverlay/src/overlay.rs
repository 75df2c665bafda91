//! One node's overlay. It receives routing tables from the managers, and reconciles networks, containers, virtual IPs,
//! published ports and DNS names against the latest table and the responsive peers.
//!
//! One tokio task owns all this state; [`Overlay`] is its handle. Kernel state outlives the daemon: a new daemon adopts
//! it by applying the same table and attaching the same containers.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, io,
    net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError, atomic::AtomicUsize},
    time::Duration,
};

use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinSet,
    time::Instant,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

pub use self::local::LocalSandbox;
pub use self::problems::{Problem, ProblemKind};
use self::{
    networks::Networks,
    problems::{Observation, ProblemMonitor},
    reconciler::{Inbox, RECONCILE_INTERVAL, Reconciler},
};
use crate::{
    decide::{
        draining::DrainingTasks, exited_tasks::ExitedTasks, forward::DropReason,
        released_addresses::ReleasedAddresses,
    },
    device::{self, netns::Netns},
    handover::{CLAIM_TIMEOUT, Handover, Sockets},
    host::{HostState, HostWatch},
    ingress::{
        self, Ingress, MeasureError, PortEvent, PortState, Ports, TaskConnectError, TaskConnection,
        Throughput,
    },
    peer::{self, Mesh, PeerStatus, StartError},
    resolver::Resolver,
    table::{Endpoint, InvalidTable, NetworkId, NodeId, Protocol, Table},
    view::View,
};

mod local;
mod networks;
mod problems;
mod reconciler;

/// The maximum number of calls that are queued for the owning task.
const CALL_QUEUE_CAPACITY: usize = 64;

/// The grace period for connections to published ports when the overlay stops.
const SHUTDOWN_GRACE_PERIOD: Duration = Duration::from_millis(500);

/// The settings of an overlay.
#[derive(Debug)]
pub struct Config {
    /// The settings for the connections to other nodes.
    pub mesh: peer::Config,
    /// The directory for bind-mounted network namespaces: networks in `networks/`, containers in `sandboxes/`. It
    /// survives a daemon restart, but not a reboot.
    pub run_dir: PathBuf,
    /// The address on which published ports are served; `0.0.0.0` stands for all addresses of both families.
    pub ingress: IpAddr,
    /// The host's DNS servers, to which unknown names are forwarded. They may change.
    pub upstreams: watch::Receiver<Vec<SocketAddr>>,
    /// Whether containers have egress through the host.
    pub uplink: bool,
    /// The sockets that the previous overlay has returned from its [shutdown](Overlay::shutdown).
    pub sockets: Sockets,
}

/// A request to attach a container to the overlay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttachRequest {
    /// The container's ID, which is never reused on this node.
    pub sandbox: String,
    /// The container's networks and its address in each. The first non-internal network provides the default route.
    pub networks: Vec<(NetworkId, Ipv4Addr)>,
    /// The upstream DNS servers to use instead of the host's; empty for the host's.
    pub upstreams: Vec<SocketAddr>,
}

/// A container that has its namespace and addresses; its DNS server is still starting.
#[derive(Debug)]
pub struct PendingAttachment {
    /// The path at which the container's network namespace is bind-mounted.
    pub netns: PathBuf,
    sandbox: crate::network::Sandbox,
    dns_ready: oneshot::Receiver<Result<(), Error>>,
}

impl PendingAttachment {
    /// Lets a process that binds to the first of the container's `addresses` use all its networks.
    pub async fn merge_addresses(&self, addresses: Vec<Ipv4Addr>) -> Result<(), Error> {
        let sandbox = self.sandbox.clone();
        let merged = tokio::task::spawn_blocking(move || sandbox.merge_addresses(&addresses)).await;
        Ok(merged.map_err(|source| Error::Io {
            what: "merge a container's addresses".into(),
            source: source.into(),
        })??)
    }

    /// Waits until the container's DNS server is ready. The container must not run before that.
    pub async fn wait_for_dns(self) -> Result<(), Error> {
        self.dns_ready.await.unwrap_or(Err(Error::Stopped))
    }
}

/// An event that a node acts on or reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A change in the connection to a peer, or in its liveness.
    Peer(peer::Event),
    /// A published port could not be opened, or is open now.
    Port(PortEvent),
    /// A network could not be configured; the overlay retries automatically.
    Network {
        /// The network that could not be configured.
        network: NetworkId,
        /// The error message.
        why: String,
    },
}

/// The overlay's current state.
#[derive(Debug, Clone, Default)]
pub struct Status {
    /// The generation of the current table.
    pub generation: u64,
    /// The connection status of each peer node.
    pub peers: Vec<PeerStatus>,
    /// Published ports and their states.
    pub ports: BTreeMap<(Protocol, u16), PortState>,
    /// The networks on this node, each with its fault if it has one.
    pub networks: BTreeMap<NetworkId, Option<String>>,
    /// Containers attached by this daemon.
    pub sandboxes: Vec<String>,
    /// Packets sent to peers.
    pub packets_sent: u64,
    /// Packets received from peers.
    pub packets_received: u64,
    /// Packets dropped, by reason; reasons that never occurred are left out.
    pub packets_dropped: BTreeMap<DropReason, u64>,
    /// The number of times that the data thread has failed and restarted.
    pub restarts: u64,
}

/// The reason why a call failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The table is not valid.
    #[error(transparent)]
    Table(#[from] InvalidTable),
    /// The container's network is not in the table.
    #[error("network {0} is not in this node's overlay table; apply the table first")]
    UnknownNetwork(NetworkId),
    /// The container's name is not valid as a file name.
    #[error("invalid container name \"{0}\"")]
    Name(String),
    /// The kernel rejected a change.
    #[error("cannot configure the overlay in the kernel")]
    Device(#[from] device::Error),
    /// An operation on a file or socket failed.
    #[error("cannot {what}")]
    Io {
        /// The attempted action.
        what: String,
        /// The OS error.
        source: io::Error,
    },
    /// The overlay has been shut down.
    #[error("the overlay has stopped")]
    Stopped,
}

type Reply<T> = oneshot::Sender<Result<T, Error>>;

enum Call {
    Apply(Table, Reply<()>),
    Join(AttachRequest, Reply<PendingAttachment>),
    JoinLocal(String, Reply<(PendingAttachment, Ipv4Addr)>),
    Resume(AttachRequest, Reply<PendingAttachment>),
    Detach(String, Reply<()>),
    Ended(Vec<(NetworkId, Ipv4Addr)>, Reply<()>),
    Retire(String, Vec<(NetworkId, Ipv4Addr)>, Reply<()>),
    Repair(Reply<()>),
    Status(oneshot::Sender<Status>),
    Purge(Reply<()>),
}

/// Handle of the overlay. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Overlay {
    calls: mpsc::Sender<Call>,
    mesh: Mesh,
    node: NodeId,
    view: watch::Receiver<View>,
    /// Canceled when no new connections are accepted.
    closing: CancellationToken,
    stop: CancellationToken,
    tracker: TaskTracker,
    connection_tracker: TaskTracker,
    handover: Arc<Handover>,
    ingress: Arc<Ingress>,
    host: watch::Receiver<HostState>,
    network_problems: watch::Receiver<BTreeMap<NetworkId, String>>,
    monitor: Arc<Mutex<ProblemMonitor>>,
    listen: SocketAddr,
    run_dir: PathBuf,
}

impl fmt::Debug for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Apply(..) => "apply",
            Self::Join(..) => "join",
            Self::JoinLocal(..) => "join local",
            Self::Resume(..) => "resume",
            Self::Detach(..) => "detach",
            Self::Ended(..) => "ended",
            Self::Retire(..) => "retire",
            Self::Repair(..) => "repair",
            Self::Status(..) => "status",
            Self::Purge(..) => "purge",
        })
    }
}

impl Overlay {
    /// Starts the overlay in the calling thread's network namespace, which all of the runtime's threads must share.
    /// Nothing is created until [`Overlay::apply`].
    pub fn start(config: Config) -> Result<(Self, mpsc::UnboundedReceiver<Event>), StartError> {
        let host = Netns::current().map_err(|error| StartError::Thread(io::Error::other(error)))?;
        let node = config.mesh.node.clone();
        let (mesh, peer_events, accept) = Mesh::start(config.mesh)?;
        let stop = CancellationToken::new();
        let tracker = TaskTracker::new();
        let serving = TaskTracker::new();
        let closing = stop.child_token();
        let handover = Arc::new(Handover::new(config.sockets, closing.clone()));
        let (view, view_receiver) = watch::channel(View::default());
        let (events, event_receiver) = mpsc::unbounded_channel();
        let (port_events, port_event_receiver) = mpsc::unbounded_channel();
        let networks = Arc::new(Networks::default());
        let (exit_sender, ended_receiver) = mpsc::channel(CALL_QUEUE_CAPACITY);
        let (arrived, arrived_receiver) = mpsc::channel(CALL_QUEUE_CAPACITY);
        let ports = Ports::new(Mutex::default());
        let ingress = Arc::new(Ingress {
            node: node.clone(),
            listen: config.ingress,
            mesh: mesh.clone(),
            connector: networks.clone(),
            view: view_receiver.clone(),
            ports: ports.clone(),
            tracker: tracker.clone(),
            connection_tracker: serving.clone(),
            closing: closing.clone(),
            stop: stop.clone(),
            handover: handover.clone(),
            rotation: AtomicUsize::new(0),
            limit: ingress::IngressLimits::default(),
            exit_reports: exit_sender,
        });
        let (ready, ready_receiver) = oneshot::channel();
        serving.spawn(ingress.clone().begin(ready_receiver, port_events, accept));
        let current_view = view_receiver.clone();
        let resolver = Resolver {
            view: view_receiver,
            upstreams: config.upstreams,
            tracker: tracker.clone(),
            handover: handover.clone(),
        };
        let (calls, call_receiver) = mpsc::channel(CALL_QUEUE_CAPACITY);
        let listen = mesh.listen();
        let mesh_handle = mesh.clone();
        let node_id = node.clone();
        let (host_state, host_receiver) = watch::channel(HostState::default());
        let host_rules = config.uplink.then(|| HostWatch::start(&host, &host_state, &tracker, &stop));
        let (reported_problems, network_problems) = watch::channel(BTreeMap::new());
        let reconciler = Reconciler {
            node,
            mesh,
            run_dir: config.run_dir.clone(),
            host: config.uplink.then_some(host),
            host_rules,
            reported_problems,
            networks,
            ports,
            resolver: Arc::new(resolver),
            view,
            desired: Arc::default(),
            ready: Some(ready),
            exited_tasks: ExitedTasks::default(),
            draining_tasks: DrainingTasks::default(),
            released_addresses: ReleasedAddresses::default(),
            flushed: arrived,
            events,
            tracker: tracker.clone(),
            stop: stop.clone(),
            sandboxes: BTreeMap::new(),
            retired: BTreeMap::new(),
            problems: BTreeMap::new(),
            reconcile_at: Instant::now() + RECONCILE_INTERVAL,
        };
        let inbox = Inbox {
            peers: peer_events,
            ports: port_event_receiver,
            exit_reports: ended_receiver,
            flushed: arrived_receiver,
        };
        tracker.spawn(reconciler.run(call_receiver, inbox));
        let unclaimed = handover.clone();
        let closed = closing.clone();
        tracker.spawn(async move {
            if tokio::time::timeout(CLAIM_TIMEOUT, closed.cancelled()).await.is_err() {
                drop(unclaimed.take_all());
            }
        });
        let overlay = Self {
            calls,
            mesh: mesh_handle,
            node: node_id,
            view: current_view,
            closing,
            stop,
            tracker,
            connection_tracker: serving,
            handover,
            ingress,
            host: host_receiver,
            network_problems,
            monitor: Arc::default(),
            listen,
            run_dir: config.run_dir,
        };
        Ok((overlay, event_receiver))
    }

    /// The UDP address on which this node listens for its peers.
    pub fn listen(&self) -> SocketAddr {
        self.listen
    }

    /// Waits until the set of suspect (unresponsive) nodes differs from `previous`, and returns the new set.
    pub async fn wait_for_suspects_change(&self, previous: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let mut view = self.view.clone();
        let changed =
            view.wait_for(|view| *view.suspects != *previous).await.map(|view| (*view.suspects).clone());
        match changed.ok() {
            Some(suspects) => suspects,
            None => std::future::pending().await,
        }
    }

    /// Applies `table`; the same generation may be applied again. Fails if the table is invalid or older than the
    /// current one. Kernel errors are reported through events and the status, and retried.
    pub async fn apply(&self, table: Table) -> Result<(), Error> {
        self.call(|reply| Call::Apply(table, reply)).await?
    }

    /// Gives a container its namespace, addresses and DNS server, or repairs them; returns the path at which
    /// the namespace is pinned.
    pub async fn attach(&self, attach: AttachRequest) -> Result<PathBuf, Error> {
        let joined = self.join(attach).await?;
        let netns = joined.netns.clone();
        joined.wait_for_dns().await.map(|()| netns)
    }

    /// As [`Overlay::attach`], without waiting for the DNS server: the kernel needs a while to set it up, during which
    /// the container can be created.
    pub async fn join(&self, attach: AttachRequest) -> Result<PendingAttachment, Error> {
        self.call(|reply| Call::Join(attach, reply)).await?
    }

    /// Adopts a container that has outlived an earlier daemon, and serves its DNS queries again.
    /// Networks that are not in the table yet, or cannot be repaired now, are attached as soon as that is
    /// possible.
    pub async fn resume(&self, attach: AttachRequest) -> Result<(), Error> {
        let joined = self.call(|reply| Call::Resume(attach, reply)).await??;
        joined.wait_for_dns().await
    }

    /// Removes a container's namespace and links, if they exist.
    pub async fn detach(&self, sandbox: &str) -> Result<(), Error> {
        let sandbox = sandbox.to_owned();
        self.call(|reply| Call::Detach(sandbox, reply)).await?
    }

    /// Removes an exited container from all services and published ports, here and on all peers, without waiting for
    /// the managers, which have [`CONFIRMATION_TIMEOUT`](crate::decide::exited_tasks::CONFIRMATION_TIMEOUT) to confirm
    /// it. Returns when this node's part is done; the peers are notified in the background.
    pub async fn report_exit(&self, endpoints: Vec<(NetworkId, Ipv4Addr)>) -> Result<(), Error> {
        self.call(|reply| Call::Ended(endpoints, reply)).await?
    }

    /// Removes an exited container's namespace once its addresses (`endpoints`) are released and its last packets have
    /// had time to arrive. Otherwise a retained container would keep responding for addresses that were reassigned.
    pub async fn retire_sandbox(
        &self,
        sandbox: &str,
        endpoints: Vec<(NetworkId, Ipv4Addr)>,
    ) -> Result<(), Error> {
        let sandbox = sandbox.to_owned();
        self.call(|reply| Call::Retire(sandbox, endpoints, reply)).await?
    }

    /// Reconciles the kernel state immediately, undoing changes made by other programs. This also runs every 30 s.
    pub async fn repair(&self) -> Result<(), Error> {
        self.call(Call::Repair).await?
    }

    /// The names of containers whose namespaces are pinned, whether attached by this daemon or by an earlier
    /// one.
    pub fn pinned_sandboxes(&self) -> io::Result<Vec<String>> {
        file_names(&self.run_dir.join(SANDBOXES_DIR))
    }

    /// The overlay's current state.
    pub async fn status(&self) -> Result<Status, Error> {
        self.call(Call::Status).await
    }

    /// The current problems, sorted. Meant to be polled every few seconds: packet loss and a small path MTU are
    /// found by comparing successive calls.
    pub async fn problems(&self) -> Vec<Problem> {
        let peers = self.mesh.status().await;
        let observation = Observation {
            listen: self.listen,
            table: self.view.borrow().table.clone(),
            peers,
            ports: self.ingress.ports.lock().unwrap_or_else(PoisonError::into_inner).clone(),
            networks: self.network_problems.borrow().clone(),
            host: self.host.borrow().clone(),
            restarts: self.mesh.counters().restarts(),
        };
        self.monitor
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .problems(&observation, std::time::Instant::now())
    }

    /// Stops serving, and notifies the peers. Namespaces, links and rules stay, so that containers keep running.
    /// Clients of published ports have half a second to finish; clients that come now are served by the next
    /// overlay, if it is given the returned sockets.
    pub async fn shutdown(&self) -> Sockets {
        self.closing.cancel();
        self.connection_tracker.close();
        // Connections that are still open after the grace period are aborted.
        let _ = tokio::time::timeout(SHUTDOWN_GRACE_PERIOD, self.connection_tracker.wait()).await;
        self.stop.cancel();
        self.connection_tracker.wait().await;
        self.tracker.close();
        self.tracker.wait().await;
        self.handover.take_all()
    }

    /// Removes everything that this overlay or an earlier one in the same directory has created, and shuts down.
    pub async fn purge(&self) -> Result<(), Error> {
        let result = self.call(Call::Purge).await?;
        self.shutdown().await;
        result
    }

    /// Pings `peer`, along with a maximum-size packet, and waits for the response. Returns `false` immediately if
    /// there is no connection to it.
    pub async fn probe(&self, peer: NodeId) -> bool {
        self.mesh.probe(peer).await
    }

    /// Briefly measures the throughput to `peer`, on a stream of the connection to it.
    pub async fn throughput(&self, peer: NodeId) -> Result<Throughput, MeasureError> {
        ingress::measure(&self.mesh, peer).await
    }

    /// Connects this node's gateway with a task of a [routed](crate::table::RoutedPort) service.
    pub async fn connect_to_task(
        &self,
        network: NetworkId,
        task: SocketAddrV4,
    ) -> Result<TaskConnection, TaskConnectError> {
        self.ingress.connect_routed(network, task).await
    }

    /// Sockets with which this node's gateway can connect to tasks directly, even while the overlay is stopped.
    /// Fails if the gateway has no address on the network.
    pub fn gateway_sockets(&self, network: NetworkId, count: usize) -> io::Result<Vec<std::net::TcpStream>> {
        self.ingress.gateway_sockets(network, count)
    }

    /// Waits up to `time_limit` for all packets in flight to this node's containers to arrive. Does not wait for
    /// unresponsive nodes.
    pub async fn wait_for_in_flight(&self, time_limit: Duration) {
        let peers: BTreeSet<NodeId> = {
            let view = self.view.borrow();
            let endpoints = &view.table.endpoints;
            let is_local_node = |node: &NodeId| *node == self.node;
            let local_networks: BTreeSet<NetworkId> = endpoints
                .iter()
                .filter(|endpoint| is_local_node(&endpoint.node))
                .map(|endpoint| endpoint.network)
                .collect();
            let shares = |endpoint: &&Endpoint| {
                local_networks.contains(&endpoint.network) && !is_local_node(&endpoint.node)
            };
            endpoints.iter().filter(shares).map(|endpoint| endpoint.node.clone()).collect()
        };
        let mut barriers: JoinSet<bool> = peers
            .into_iter()
            .map(|peer| {
                let mesh = self.mesh.clone();
                async move { mesh.flush_barrier(&peer).await }
            })
            .collect();
        let join_all = async { while barriers.join_next().await.is_some() {} };
        if tokio::time::timeout(time_limit, join_all).await.is_err() {
            tracing::debug!(
                ?time_limit,
                "timed out waiting for peers to confirm that their packets were delivered"
            );
        }
    }

    async fn call<T>(&self, call: impl FnOnce(oneshot::Sender<T>) -> Call) -> Result<T, Error> {
        let (reply, response) = oneshot::channel();
        self.calls.send(call(reply)).await.map_err(|_| Error::Stopped)?;
        response.await.map_err(|_| Error::Stopped)
    }
}

const NETWORKS_DIR: &str = "networks";
const SANDBOXES_DIR: &str = "sandboxes";

fn network_netns_path(run_dir: &Path, id: NetworkId) -> PathBuf {
    run_dir.join(NETWORKS_DIR).join(id.to_string())
}

fn sandbox_netns_path(run_dir: &Path, name: &str) -> PathBuf {
    run_dir.join(SANDBOXES_DIR).join(name)
}

fn file_names(directory: &Path) -> io::Result<Vec<String>> {
    match std::fs::read_dir(directory) {
        Ok(entries) => entries
            .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
            .collect::<io::Result<Vec<_>>>(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}
