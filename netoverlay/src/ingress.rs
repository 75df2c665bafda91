//! Published ports: this node listens on each port and selects a task. `tcp` relays a client's connection to the task's
//! node, which connects to the task from the client's address. `udp` relays datagrams, `stream_header` defines the
//! messages between nodes, and `measure` measures the throughput between two nodes.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    fmt,
    future::Future,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4},
    pin::Pin,
    sync::{Arc, Mutex, PoisonError, atomic::AtomicUsize},
    time::Duration,
};

use bytes::Bytes;
use tokio::{
    net::{TcpListener, TcpStream, UdpSocket},
    sync::{Semaphore, mpsc, oneshot, watch},
    time::timeout,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use self::{
    connection_limit::NodeConnections,
    port_socket::PortSocket,
    stream_header::{CONNECTED, NOT_PUBLISHED, Request, StreamHeader},
};
use crate::{
    handover::Handover,
    peer::{IncomingStreams, Mesh, Stream},
    supervisor,
    table::{Binding, NetworkId, NodeId, Protocol, PublishedPort},
    view::View,
};

mod connection_limit;
mod listen;
mod measure;
mod port_socket;
mod relay;
mod routed;
mod stream_header;
mod tcp;
mod udp;

pub(crate) use self::{measure::measure, stream_header::exit_notice};
pub use self::{
    measure::{MeasureError, Throughput},
    routed::{RelayedStream, TaskConnectError, TaskConnection},
};

/// How long to wait for any task to accept before resetting the client's connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a peer may take to send the first message on a stream.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest delay before another attempt to bind a port.
const BIND_RETRY_MAX: Duration = Duration::from_secs(2);
/// The first such delay, which doubles with each attempt.
const BIND_RETRY_MIN: Duration = Duration::from_millis(50);
/// The maximum bytes of queued datagrams on this node, across all published ports.
const QUEUED_DATAGRAM_BYTES_MAX: usize = 32 << 20;

/// Connects to tasks on this node, from the network's namespace.
pub trait Connect: Send + Sync + 'static {
    /// Connects to `target` in `network`, using `client` as the source address if possible.
    fn connect(&self, network: NetworkId, client: SocketAddr, target: SocketAddrV4) -> Connecting;

    /// A non-blocking UDP socket to `target` in `network`, using `client` as the source address if possible.
    fn connect_udp(
        &self,
        network: NetworkId,
        client: SocketAddr,
        target: SocketAddrV4,
    ) -> io::Result<std::net::UdpSocket>;

    /// Non-blocking sockets for connecting to tasks in `network`, bound to `own`, this node's address on that network.
    fn sockets(
        &self,
        network: NetworkId,
        own: Ipv4Addr,
        count: usize,
    ) -> io::Result<Vec<std::net::TcpStream>>;
}

/// A connection attempt in progress.
pub type Connecting = Pin<Box<dyn Future<Output = io::Result<TcpStream>> + Send>>;

/// The state of a published port on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PortState {
    /// The node is listening on the port.
    Open,
    /// Not listening, with the reason; retried automatically.
    Failed(String),
}

/// A change of a published port's state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortEvent {
    /// The port.
    pub port: u16,
    /// The protocol.
    pub protocol: Protocol,
    /// The port's new state.
    pub state: PortState,
}

/// The state of all published ports, by protocol and number.
pub type Ports = Arc<Mutex<BTreeMap<(Protocol, u16), PortState>>>;

/// The state shared by the listeners and by the streams of other nodes.
pub(crate) struct Ingress {
    pub node: NodeId,
    pub listen: IpAddr,
    pub mesh: Mesh,
    pub connector: Arc<dyn Connect>,
    pub view: watch::Receiver<View>,
    pub ports: Ports,
    pub tracker: TaskTracker,
    /// Tracks the tokio tasks that accept and serve connections.
    pub connection_tracker: TaskTracker,
    /// Canceled when no new connections are accepted.
    pub closing: CancellationToken,
    /// Canceled on shutdown.
    pub stop: CancellationToken,
    pub handover: Arc<Handover>,
    pub rotation: AtomicUsize,
    pub limit: IngressLimits,
    /// Receives the peers' reports that their tasks have exited.
    pub exit_reports: mpsc::Sender<(NodeId, NetworkId, Ipv4Addr)>,
}

impl fmt::Debug for Ingress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Ingress")
    }
}

/// The limits that all published ports of a node share.
pub(crate) struct IngressLimits {
    connections: NodeConnections,
    datagram_bytes: Arc<Semaphore>,
    measurements: Semaphore,
}

impl Default for IngressLimits {
    fn default() -> Self {
        Self {
            connections: NodeConnections::default(),
            datagram_bytes: Arc::new(Semaphore::new(QUEUED_DATAGRAM_BYTES_MAX)),
            measurements: Semaphore::new(measure::CONCURRENT_MAX),
        }
    }
}

impl Ingress {
    /// Serves clients and peers as soon as the networks of this node exist; clients that come sooner wait.
    pub async fn begin(
        self: Arc<Self>,
        ready: oneshot::Receiver<()>,
        events: mpsc::UnboundedSender<PortEvent>,
        accept: IncomingStreams,
    ) {
        tokio::select! {
            () = self.closing.cancelled() => {}
            _ = ready => {
                self.tracker.spawn(self.clone().serve_peers(accept));
                self.listen(events).await;
            }
        }
    }

    /// Keeps a listener for each published port, until stopped. Open connections survive their listener.
    async fn listen(self: Arc<Self>, events: mpsc::UnboundedSender<PortEvent>) {
        let mut view = self.view.clone();
        let mut listeners: BTreeMap<(Protocol, Binding, IpAddr), CancellationToken> = BTreeMap::new();
        // The first retries are quick, because the port may belong to a listener or a gateway that is just closing it.
        let mut retry = BIND_RETRY_MIN;
        loop {
            let table = view.borrow_and_update().table.clone();
            let mut states = BTreeMap::new();
            listeners.retain(|(protocol, port, _), listener| {
                let keep = table.ports.iter().any(|it| it.protocol == *protocol && it.binding() == *port);
                if !keep {
                    listener.cancel();
                }
                keep
            });
            for published in &table.ports {
                let state = states.entry((published.protocol, published.port)).or_insert(PortState::Open);
                for ip in listen::bind_addresses(published.host_ip.unwrap_or(self.listen)) {
                    let Entry::Vacant(vacant) =
                        listeners.entry((published.protocol, published.binding(), ip))
                    else {
                        continue;
                    };
                    let stop = self.closing.child_token();
                    match self.clone().open(published, ip, stop.clone()) {
                        Ok(()) => {
                            vacant.insert(stop);
                        }
                        Err(error) if *state == PortState::Open => {
                            *state = PortState::Failed(describe_bind_error(published, ip, &error));
                        }
                        Err(_) => {}
                    }
                }
            }
            let failed = states.values().any(|state| *state != PortState::Open);
            self.report_port_states(states, &events);
            tokio::select! {
                () = self.closing.cancelled() => return,
                () = tokio::time::sleep(retry), if failed => retry = BIND_RETRY_MAX.min(retry * 2),
                changed = view.changed() => match changed {
                    Ok(()) => retry = BIND_RETRY_MIN,
                    Err(_) => return,
                },
            }
        }
    }

    /// Listens on one port until `stop`.
    fn open(
        self: Arc<Self>,
        published: &PublishedPort,
        ip: IpAddr,
        stop: CancellationToken,
    ) -> io::Result<()> {
        let address = SocketAddr::new(ip, published.port);
        let handover_name = format!("{address}/{}", published.protocol);
        let Some(socket) = listen::open(address, published, self.handover.take(&handover_name))? else {
            return Ok(());
        };
        let serving = self.connection_tracker.clone();
        match published.protocol {
            Protocol::Tcp => {
                let listener = TcpListener::from_std(socket.into())?;
                let port = published.binding();
                serving.spawn(async move {
                    supervisor::supervise("published port", || {
                        self.accept_clients(&listener, port, stop.clone())
                    })
                    .await;
                    self.handover.hand_over(handover_name, &listener);
                });
            }
            Protocol::Udp => {
                let socket = UdpSocket::from_std(socket.into())?;
                let udp_socket = Arc::new(PortSocket::new(socket)?);
                let port = published.binding();
                serving.spawn(async move {
                    supervisor::supervise("published port", || {
                        self.accept_datagrams(&udp_socket, port, stop.clone())
                    })
                    .await;
                    self.handover.hand_over(handover_name, &*udp_socket);
                });
            }
        }
        Ok(())
    }

    fn report_port_states(
        &self,
        states: BTreeMap<(Protocol, u16), PortState>,
        events: &mpsc::UnboundedSender<PortEvent>,
    ) {
        let mut ports = self.ports.lock().unwrap_or_else(PoisonError::into_inner);
        for (&(protocol, port), state) in &states {
            let before = ports.get(&(protocol, port));
            if before != Some(state) && (before.is_some() || *state != PortState::Open) {
                // Ignore a send error, which happens only while the overlay is shutting down.
                let _ = events.send(PortEvent { port, protocol, state: state.clone() });
            }
        }
        *ports = states;
    }

    /// Serves the streams that other nodes open to this node's tasks.
    async fn serve_peers(self: Arc<Self>, mut accept: IncomingStreams) {
        loop {
            let next = tokio::select! {
                // Leave new streams unanswered instead of rejecting them: when the connection closes, the peer retries
                // here or at another node.
                () = self.closing.cancelled() => return self.stop.cancelled().await,
                next = accept.recv() => next,
            };
            let Some((peer, stream)) = next else { return };
            let ingress = self.clone();
            self.connection_tracker.spawn(async move {
                tokio::select! {
                    () = ingress.stop.cancelled() => {}
                    () = ingress.serve_peer(&peer, stream) => {}
                }
            });
        }
    }

    async fn serve_peer(&self, peer: &NodeId, mut stream: Stream) {
        let request = match timeout(HEADER_TIMEOUT, StreamHeader::read(&mut stream.receiver)).await {
            Ok(Some(StreamHeader::Connect(request))) => request,
            Ok(Some(StreamHeader::TaskExited(network, address))) => {
                // Ignore a send error, which happens only while the overlay is shutting down.
                let _ = self.exit_reports.send((peer.clone(), network, address)).await;
                let _ = stream.sender.finish().await;
                return;
            }
            Ok(Some(StreamHeader::Measure)) => return measure::serve(stream, &self.limit.measurements).await,
            Ok(None) | Err(_) => {
                tracing::debug!(%peer, "stream did not start with a valid request");
                return;
            }
        };
        if !self.is_published(&request) {
            tracing::debug!(%peer, target = %request.target, "target is not a local backend of a published port");
            if stream.sender.send(Bytes::from_static(&[NOT_PUBLISHED])).await.is_ok() {
                // An error only means that the peer is gone.
                let _ = stream.sender.finish().await;
            }
            return;
        }
        if request.protocol == Protocol::Udp {
            return self.serve_datagrams(request, stream).await;
        }
        let connecting = self.connector.connect(request.network, request.client, request.target);
        let task = match timeout(CONNECT_TIMEOUT, connecting).await {
            Ok(Ok(task)) => task,
            Ok(Err(error)) => {
                tracing::debug!(target = %request.target, %error, "cannot connect to task");
                return;
            }
            Err(_) => return,
        };
        let _ = task.set_nodelay(true);
        if stream.sender.send(Bytes::from_static(&[CONNECTED])).await.is_ok() {
            tcp::join(task, stream).await;
        } else {
            tcp::reset(&task);
        }
    }

    /// Whether the request targets a published or routed port. Peers are not allowed to reach anything else.
    fn is_published(&self, request: &Request) -> bool {
        let view = self.view.borrow();
        routed::is_routed_task(&view.table, request, &self.node)
            || view.table.ports.iter().any(|port| {
                port.protocol == request.protocol
                    && port.network == request.network
                    && port
                        .backends
                        .iter()
                        .any(|backend| backend.node == self.node && port.target(backend) == request.target)
            })
    }
}

fn describe_bind_error(port: &PublishedPort, ip: IpAddr, error: &io::Error) -> String {
    let name = format!("port {}/{} of service {}", port.port, port.protocol, port.service);
    let family = if ip.is_ipv6() { " for IPv6" } else { "" };
    match error.kind() {
        io::ErrorKind::AddrInUse => format!("{name} is in use by another program{family}"),
        _ => format!("cannot listen on {name}{family}: {error}"),
    }
}
