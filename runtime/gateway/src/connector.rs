//! Opens connections to tasks. The daemon owns the cluster's networks, so the gateway sends it a request over a Unix
//! socket and receives a connected socket. If the gateway has no address on the task's network and the task is on
//! another node, the daemon relays the traffic over the Unix stream instead. While the daemon is down, the gateway
//! connects directly, with sockets from its [`SocketPool`].

use crate::daemon_protocol::{ConnectRequest, RESPONSE_OK, UNREACHABLE, receive_response, send_request};
use crate::departure::{ActiveTasks, TaskStream};
use crate::socket_pool::SocketPool;
use crate::stream::Stream;
use crate::table::{Table, Task};
use rswarm_routes::Protocol;
use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddrV4;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::net::{TcpStream, UnixStream};
use tokio::time::{Instant, sleep, timeout};

/// How long a daemon restart may take, even on a busy machine.
const DAEMON_RESTART_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay between attempts to reach the daemon. It grows with the outage, since thousands of requests may wait.
const RETRY_DELAY: Duration = Duration::from_millis(20);
const RETRY_DELAY_MAX: Duration = Duration::from_millis(500);
/// Failed attempts that are less than this far apart belong to the same outage.
const OUTAGE_GAP: Duration = Duration::from_secs(1);

/// A client that connects to tasks through the daemon, and falls back to a pool of pre-created sockets while the daemon
/// is down.
#[derive(Clone, Debug)]
pub struct DaemonClient {
    socket: PathBuf,
    socket_pool: Arc<SocketPool>,
    outage: Arc<Outage>,
    active_tasks: ActiveTasks,
    /// How long a request waits for the daemon to come back if the socket pool is empty.
    restart_timeout: Duration,
}

/// The times of the first and last failed attempts to reach the daemon. Shared by all requests, so that retrying a
/// request does not restart its timeout.
#[derive(Debug, Default)]
struct Outage(Mutex<Option<(Instant, Instant)>>);

impl Outage {
    /// Records a failed attempt, and returns when the outage started.
    fn record_failure(&self) -> Instant {
        let mut attempts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        let first = match *attempts {
            Some((first, last)) if now.duration_since(last) < OUTAGE_GAP => first,
            _ => now,
        };
        *attempts = Some((first, now));
        first
    }
}

/// How the gateway connects to tasks.
#[derive(Clone, Debug)]
pub enum Connector {
    /// Request each connection from the daemon, which owns the cluster's networks.
    Daemon(DaemonClient),
    /// Directly, over this machine's network.
    Direct,
}

/// The task, port and protocol of an upstream connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct UpstreamTarget {
    pub(crate) task: Task,
    pub(crate) port: u16,
    pub(crate) protocol: Protocol,
}

impl UpstreamTarget {
    pub(crate) fn new(task: Task, target: rswarm_routes::Target) -> Self {
        Self { task, port: target.port, protocol: target.protocol }
    }
}

/// A new connection to a task.
pub(crate) struct UpstreamStream {
    pub(crate) stream: Box<dyn Stream>,
    /// Whether the daemon relays the connection, which then closes when the daemon exits.
    pub(crate) is_relayed: bool,
}

impl UpstreamStream {
    fn wrap<S: Stream + 'static>(socket: TcpStream, wrap: impl FnOnce(TcpStream) -> S) -> io::Result<Self> {
        socket.set_nodelay(true)?;
        Ok(Self { stream: Box::new(wrap(socket)), is_relayed: false })
    }
}

impl Connector {
    /// Connects to a task.
    pub(crate) async fn connect(
        &self,
        upstream: UpstreamTarget,
        time_limit: Duration,
    ) -> io::Result<UpstreamStream> {
        let UpstreamTarget { task, port, .. } = upstream;
        match self {
            Self::Direct => {
                let address = SocketAddrV4::new(task.address, port);
                UpstreamStream::wrap(
                    timeout(time_limit, TcpStream::connect(address)).await??,
                    TaskStream::unwatched,
                )
            }
            Self::Daemon(daemon) => daemon.connect(ConnectRequest { task, port }, time_limit).await,
        }
    }

    /// Sends the daemon a request on a new connection.
    pub(crate) async fn call_daemon(&self, request: &impl serde::Serialize) -> io::Result<UnixStream> {
        let Self::Daemon(daemon) = self else { return Err(io::ErrorKind::NotConnected.into()) };
        let mut stream = UnixStream::connect(&daemon.socket).await?;
        send_request(&mut stream, request).await?;
        Ok(stream)
    }

    /// Updates the active tasks and the socket pool from a new routing table. Returns the VNIs of the networks whose
    /// existing connections are dead.
    pub(crate) fn update_networks(&self, table: &Table) -> BTreeSet<u32> {
        match self {
            Self::Daemon(daemon) => {
                daemon.active_tasks.update(table);
                daemon.socket_pool.update_networks(table)
            }
            Self::Direct => BTreeSet::new(),
        }
    }

    /// Requests sockets from the daemon whenever the pool is not full. Never returns.
    pub(crate) async fn refill_sockets(&self) {
        match self {
            Self::Daemon(daemon) => daemon.socket_pool.fill(&daemon.socket).await,
            Self::Direct => std::future::pending().await,
        }
    }
}

impl DaemonClient {
    /// Creates a client for the daemon that listens on `socket`.
    pub fn new(socket: impl Into<PathBuf>) -> Self {
        Self {
            socket: socket.into(),
            socket_pool: Arc::default(),
            outage: Arc::default(),
            active_tasks: ActiveTasks::default(),
            restart_timeout: DAEMON_RESTART_TIMEOUT,
        }
    }

    async fn connect(&self, call: ConnectRequest, time_limit: Duration) -> io::Result<UpstreamStream> {
        loop {
            let error = match timeout(time_limit, connect_via_daemon(&self.socket, call, &self.active_tasks))
                .await?
            {
                Ok(reached) => return reached.map_err(io::Error::from),
                Err(error) => error,
            };
            tracing::debug!(%error, "the daemon is unavailable");
            if let Ok(socket) = self.socket_pool.take(call.task.network) {
                let address = SocketAddrV4::new(call.task.address, call.port).into();
                let socket = timeout(time_limit, socket.connect(address)).await??;
                return UpstreamStream::wrap(socket, |socket| {
                    self.active_tasks.wrap_stream(socket, call.task)
                });
            }
            let downtime = self.outage.record_failure().elapsed();
            if downtime >= self.restart_timeout {
                return Err(error);
            }
            sleep((downtime / 8).clamp(RETRY_DELAY, RETRY_DELAY_MAX)).await;
        }
    }
}

/// Whether a connection failed because the task is unreachable, which may be temporary: a daemon on the path is
/// restarting, or the table is about to change. A refused connection, in contrast, is definitive.
pub(crate) fn is_unreachable(error: &io::Error) -> bool {
    use io::ErrorKind::{HostUnreachable, NetworkUnreachable, TimedOut};
    matches!(error.kind(), TimedOut | HostUnreachable | NetworkUnreachable)
}

/// Connects through the daemon. The inner error means that the daemon cannot reach the task.
///
/// # Errors
/// If the daemon does not respond.
async fn connect_via_daemon(
    socket: &Path,
    call: ConnectRequest,
    active_tasks: &ActiveTasks,
) -> io::Result<Result<UpstreamStream, io::ErrorKind>> {
    let mut stream = UnixStream::connect(socket).await?;
    send_request(&mut stream, &call).await?;
    let (byte, mut sockets) = receive_response(&stream).await?;
    match byte {
        RESPONSE_OK => {}
        UNREACHABLE => return Ok(Err(io::ErrorKind::HostUnreachable)),
        _ => return Ok(Err(io::ErrorKind::ConnectionRefused)),
    }
    let Some(socket) = sockets.pop() else {
        return Ok(Ok(UpstreamStream { stream: Box::new(stream), is_relayed: true }));
    };
    let socket = std::net::TcpStream::from(socket);
    socket.set_nonblocking(true)?;
    UpstreamStream::wrap(TcpStream::from_std(socket)?, |socket| active_tasks.wrap_stream(socket, call.task))
        .map(Ok)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::Service;
    use rustix::net::{AddressFamily, SocketType, socket};
    use std::net::Ipv4Addr;
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn a_pooled_socket_is_used_while_the_daemon_is_down() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a free port");
        let port = listener.local_addr().expect("it has an address").port();
        let task = Task { network: 7, address: Ipv4Addr::LOCALHOST };
        let own_address = Some(Ipv4Addr::LOCALHOST);
        let service = Service { tasks: vec![task], own_address, ..Service::default() };
        let directory = tempfile::tempdir().expect("a directory");
        let daemon = DaemonClient {
            restart_timeout: Duration::ZERO,
            ..DaemonClient::new(directory.path().join("tasks.sock"))
        };
        daemon.socket_pool.update_networks(&Table { services: vec![service], ..Table::default() });
        let call = ConnectRequest { task, port };
        assert!(daemon.connect(call, DAEMON_RESTART_TIMEOUT).await.is_err(), "there is no socket yet");
        let pooled_socket = socket(AddressFamily::INET, SocketType::STREAM, None).expect("a socket");
        daemon.socket_pool.put(7, Ipv4Addr::LOCALHOST, vec![pooled_socket]);
        assert!(daemon.connect(call, DAEMON_RESTART_TIMEOUT).await.is_ok());
        listener.accept().await.expect("it is connected");
        assert!(daemon.connect(call, DAEMON_RESTART_TIMEOUT).await.is_err(), "each is used once");
    }

    #[tokio::test]
    async fn without_a_socket_a_request_waits_for_the_next_daemon() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("tasks.sock");
        let task = Task { network: 7, address: Ipv4Addr::LOCALHOST };
        let waiting = tokio::spawn({
            let daemon = DaemonClient::new(&path);
            async move { daemon.connect(ConnectRequest { task, port: 80 }, DAEMON_RESTART_TIMEOUT).await.is_ok() }
        });
        tokio::task::yield_now().await;
        let next = tokio::net::UnixListener::bind(&path).expect("a socket");
        let (mut stream, _) = next.accept().await.expect("it is asked");
        tokio::io::AsyncWriteExt::write_u8(&mut stream, RESPONSE_OK).await.expect("it listens");
        assert!(waiting.await.expect("it ends"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_waits_for_the_daemon_once_however_often_it_is_tried() {
        let directory = tempfile::tempdir().expect("a directory");
        let daemon = DaemonClient::new(directory.path().join("tasks.sock"));
        let task = Task { network: 7, address: Ipv4Addr::LOCALHOST };
        let waited = async || {
            let started = Instant::now();
            for _ in 0..3 {
                assert!(
                    daemon.connect(ConnectRequest { task, port: 80 }, DAEMON_RESTART_TIMEOUT).await.is_err(),
                    "there is no daemon"
                );
            }
            started.elapsed().as_secs()
        };
        assert_eq!(waited().await, DAEMON_RESTART_TIMEOUT.as_secs());
        assert_eq!(waited().await, 0, "it has been away for too long");
        sleep(OUTAGE_GAP).await;
        assert_eq!(waited().await, DAEMON_RESTART_TIMEOUT.as_secs(), "it may have been there meanwhile");
    }
}
