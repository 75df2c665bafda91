//! The connections to the other nodes: one UDP socket, and one QUIC connection per pair of nodes. Overlay packets
//! travel as datagrams, and traffic for published ports as streams. A dedicated data thread drives the connections;
//! [`Mesh`] is its handle.

pub mod seal;
mod socket;
mod stream;
mod thread;
mod tls;
mod underlay;
mod wake;

use std::{
    fmt, io,
    net::SocketAddr,
    os::fd::OwnedFd,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    thread::JoinHandle,
    time::Duration,
};

use tokio::sync::{mpsc, oneshot};

pub(crate) use self::socket::{DATAGRAM_MAX, ipv4_source, ipv6_source};
pub use self::{
    stream::{Receiver, Reset, Sender, Stream},
    tls::{Identity, crypto_provider},
    underlay::Underlay,
};
pub use crate::decide::{
    connection::Fault,
    liveness::{FIRST_CONTACT_TIMEOUT, SUSPECT_AFTER},
};
use crate::{
    decide::forward::{DropReason, Routes},
    table::{NetworkId, NodeId},
};

/// The maximum number of streams from peers that are queued for [`IncomingStreams`]: as many as one peer can open
/// at once.
const BACKLOG: usize = 4096;

/// The retry interval for an unacknowledged barrier.
const BARRIER_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The settings of a mesh.
pub struct Config {
    /// This node's ID.
    pub node: NodeId,
    /// The listen address, in the calling thread's network namespace. A wildcard of either family is dual-stack if the
    /// kernel supports it.
    pub listen: SocketAddr,
    /// The server-side TLS configuration: TLS 1.3, requires a client certificate and verifies it.
    pub server: Arc<rustls::ServerConfig>,
    /// The client-side TLS configuration: TLS 1.3, presents this node's certificate, verifies the peer's chain.
    /// `identity` checks the peer's node ID, so the verifier must accept `server_name` for every node.
    pub client: Arc<rustls::ClientConfig>,
    /// The server name (SNI) in the handshake.
    pub server_name: String,
    /// Extracts the node ID from a certificate.
    pub identity: Arc<dyn Identity>,
    /// The secret for QUIC stateless reset tokens, with which peers notice immediately that this node has restarted.
    /// The same after each start, different on each node.
    pub reset_key: Option<[u8; 32]>,
    /// The maximum packet size between nodes, according to this node's own link.
    pub underlay: Underlay,
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config")
            .field("node", &self.node)
            .field("listen", &self.listen)
            .finish_non_exhaustive()
    }
}

/// An event of the mesh.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A connection to the peer exists.
    Connected(NodeId),
    /// The peer is unresponsive.
    Suspect(NodeId),
    /// The peer is responsive again.
    Recovered(NodeId),
    /// A connection was rejected.
    Refused {
        /// The remote address.
        from: SocketAddr,
        /// Why the connection was rejected.
        why: String,
    },
    /// The data thread has failed and restarted: connections are reestablished, and streams are reset.
    Restarted {
        /// The error that caused the restart.
        why: String,
    },
}

/// The state of a peer, for display.
#[derive(Debug, Clone)]
pub struct PeerStatus {
    /// The peer's node ID.
    pub node: NodeId,
    /// The address of the peer's overlay socket on the underlying network.
    pub underlay: SocketAddr,
    /// Whether a connection exists.
    pub connected: bool,
    /// Whether the failure detector considers the peer unresponsive.
    pub suspect: bool,
    /// The time since the last packet from the peer.
    pub idle_time: Duration,
    /// The time since the peer last acknowledged a packet from this node.
    pub unacknowledged_for: Duration,
    /// Measured round trip, while connected.
    pub rtt: Option<Duration>,
    /// The largest overlay packet that fits the path MTU, in bytes; `None` while disconnected.
    pub packet_max: Option<u16>,
    /// QUIC packets sent on the current connection. Excludes packets encrypted outside QUIC, which get no ACKs.
    pub packets_sent: u64,
    /// How many of the sent QUIC packets were lost.
    pub packets_lost: u64,
    /// Why the last connection or attempt ended.
    pub error: Option<Fault>,
}

/// Packet counts since the start.
#[derive(Debug, Default)]
pub struct Counters {
    sent: AtomicU64,
    received: AtomicU64,
    dropped: [AtomicU64; DropReason::ALL.len()],
    restarts: AtomicU64,
}

impl Counters {
    /// Packets sent to peers.
    pub fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    /// Packets received from peers for local networks.
    pub fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// Packets dropped for `reason`.
    pub fn dropped(&self, reason: DropReason) -> u64 {
        self.dropped[reason as usize].load(Ordering::Relaxed)
    }

    /// The number of times that the data thread has failed and restarted.
    pub fn restarts(&self) -> u64 {
        self.restarts.load(Ordering::Relaxed)
    }

    fn count(&self, reason: DropReason) {
        self.dropped[reason as usize].fetch_add(1, Ordering::Relaxed);
    }
}

/// The reason why the mesh did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The socket could not be bound.
    #[error("cannot listen on UDP {listen}; is another daemon using the port?")]
    Listen {
        /// The requested listen address.
        listen: SocketAddr,
        /// The OS error.
        source: io::Error,
    },
    /// The TLS configuration lacks the cipher suite for QUIC Initial packets.
    #[error("the overlay's TLS configuration lacks TLS 1.3 with AES-128-GCM")]
    Tls,
    /// The thread, or the eventfd that wakes it, could not be created.
    #[error("cannot start the overlay's data thread")]
    Thread(#[source] io::Error),
}

/// The reason why no stream was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// There is no connection to the peer.
    #[error("not connected")]
    NotConnected,
    /// The peer allows no more streams.
    #[error("too many connections are open to that node")]
    Exhausted,
    /// The data thread has exited.
    #[error("the overlay has stopped")]
    Stopped,
}

/// The kind of a ping.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PingKind {
    /// A liveness check.
    Alive,
    /// A ping with a maximum-size packet, to test the path MTU.
    Path,
}

#[derive(Debug)]
enum Command {
    Routes(Routes),
    AddDevice(NetworkId, OwnedFd),
    RemoveDevice(NetworkId),
    Open(NodeId, oneshot::Sender<Result<Stream, OpenError>>),
    Stream(stream::Key),
    Ping(NodeId, PingKind, oneshot::Sender<()>),
    Barrier(NodeId, mpsc::Sender<bool>),
    Status(oneshot::Sender<Vec<PeerStatus>>),
    Stop,
}

/// Streams that peers have opened.
pub type IncomingStreams = mpsc::Receiver<(NodeId, Stream)>;

/// A handle to the data thread. Dropping the last handle stops the thread and notifies the peers.
#[derive(Debug, Clone)]
pub struct Mesh(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    wake: Arc<wake::WakeQueue<Command>>,
    counters: Arc<Counters>,
    listen: SocketAddr,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Mesh {
    /// Binds the socket and starts the thread. No peer is reachable before [`Mesh::set_routes`].
    pub fn start(
        config: Config,
    ) -> Result<(Self, mpsc::UnboundedReceiver<Event>, IncomingStreams), StartError> {
        let socket = socket::Udp::bind(config.listen)
            .map_err(|source| StartError::Listen { listen: config.listen, source })?;
        let listen = socket.local_addr().map_err(StartError::Thread)?;
        let wake = Arc::new(wake::WakeQueue::new().map_err(StartError::Thread)?);
        let counters = Arc::new(Counters::default());
        // Bounded in practice: each peer change causes two events, and rejections are rate-limited.
        let (events, event_receiver) = mpsc::unbounded_channel();
        let (accepted, accept) = mpsc::channel(BACKLOG);
        let driver = thread::Driver::new(config, socket, wake.clone(), counters.clone(), events, accepted)
            .map_err(|_| StartError::Tls)?;
        let thread = std::thread::Builder::new()
            .name("overlay".into())
            .spawn(move || driver.run())
            .map_err(StartError::Thread)?;
        let inner = Inner { wake, counters, listen, thread: Mutex::new(Some(thread)) };
        Ok((Self(Arc::new(inner)), event_receiver, accept))
    }

    /// The address the socket is bound to.
    pub fn listen(&self) -> SocketAddr {
        self.0.listen
    }

    /// Replaces the routes and the peers.
    pub fn set_routes(&self, routes: Routes) {
        self.0.wake.send(Command::Routes(routes));
    }

    /// Serves `device`, a TUN device with virtio headers, as this node's end of `network`.
    pub fn add_device(&self, network: NetworkId, device: OwnedFd) {
        self.0.wake.send(Command::AddDevice(network, device));
    }

    /// Stops serving `network` and closes its descriptor.
    pub fn remove_device(&self, network: NetworkId) {
        self.0.wake.send(Command::RemoveDevice(network));
    }

    /// Opens a stream to `node`.
    pub async fn open(&self, node: NodeId) -> Result<Stream, OpenError> {
        let (reply, response) = oneshot::channel();
        self.0.wake.send(Command::Open(node, reply));
        response.await.unwrap_or(Err(OpenError::Stopped))
    }

    /// Pings `node`, and waits for the response. Returns `false` immediately if there is no connection to the node.
    /// Has no timeout of its own.
    pub async fn ping(&self, node: NodeId) -> bool {
        self.send_ping(node, PingKind::Alive).await
    }

    /// Like [`Mesh::ping`], but also sends a packet as large as the assumed path MTU. Repeated loss of such packets
    /// shows that the path MTU has shrunk.
    pub async fn probe(&self, node: NodeId) -> bool {
        self.send_ping(node, PingKind::Path).await
    }

    async fn send_ping(&self, node: NodeId, ping_kind: PingKind) -> bool {
        let (reply, response) = oneshot::channel();
        self.0.wake.send(Command::Ping(node, ping_kind, reply));
        response.await.is_ok()
    }

    /// Waits until all packets already sent to `node` have arrived, along with their immediate replies. Returns `false`
    /// if there is no connection or it closes. The caller must apply a timeout, because older versions never respond.
    pub async fn flush_barrier(&self, node: &NodeId) -> bool {
        let (reply, mut response) = mpsc::channel(1);
        loop {
            self.0.wake.send(Command::Barrier(node.clone(), reply.clone()));
            // All retries share one reply channel, so a late acknowledgment of an earlier barrier also counts.
            if let Ok(acknowledged) = tokio::time::timeout(BARRIER_RETRY_INTERVAL, response.recv()).await {
                return acknowledged.unwrap_or(false);
            }
        }
    }

    /// The status of each peer, sorted by node ID; empty once the mesh has stopped.
    pub async fn status(&self) -> Vec<PeerStatus> {
        let (reply, response) = oneshot::channel();
        self.0.wake.send(Command::Status(reply));
        response.await.unwrap_or_default()
    }

    /// Packet counts.
    pub fn counters(&self) -> &Counters {
        &self.0.counters
    }

    /// Notifies the peers and stops the thread. Devices stay as they are.
    pub fn stop(&self) {
        self.0.stop();
    }
}

impl Inner {
    fn stop(&self) {
        self.wake.send(Command::Stop);
        let thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(thread) = thread
            && thread.join().is_err()
        {
            tracing::error!("the overlay's data thread panicked");
        }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.stop();
    }
}
