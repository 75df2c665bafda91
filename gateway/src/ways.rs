//! The ways to tasks. The networks of the cluster are the daemon's, so it makes the connections: the gateway names a task
//! at a socket of the daemon, and gets the connected socket. If it has no address on the task's network and the task is on
//! another node, the stream itself leads to the task, through the daemon. While no daemon runs, the gateway connects by
//! itself, with sockets from its [`Stock`].

use crate::calls::{Call, NO_WAY, REACHED, answer, ask};
use crate::departure::Listed;
use crate::stock::Stock;
use crate::table::{Table, Task};
use rswarm_routes::Protocol;
use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddrV4;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::{Instant, sleep, timeout};

/// The time in which a daemon is replaced, also on a busy machine.
const AWAY_MAX: Duration = Duration::from_secs(10);
/// The pause between two looks for the next daemon. It grows with the absence, since thousands of requests may wait.
const LOOK_AGAIN: Duration = Duration::from_millis(20);
const LOOK_AGAIN_MAX: Duration = Duration::from_millis(500);
/// Looks in vain with shorter pauses belong to the same absence.
const ONE_ABSENCE: Duration = Duration::from_secs(1);

/// A daemon, and the sockets that it has made ahead.
#[derive(Clone, Debug)]
pub struct Daemon {
    socket: PathBuf,
    stock: Arc<Stock>,
    absence: Arc<Absence>,
    listed: Listed,
    /// How long the daemon may be away before requests fail that get no socket from the stock.
    patience: Duration,
}

/// The first and the last look for the daemon in vain. All requests share them, since each is tried several times, and would
/// otherwise wait anew each time.
#[derive(Debug, Default)]
struct Absence(Mutex<Option<(Instant, Instant)>>);

impl Absence {
    /// Notes another look in vain, and returns when the absence was noticed.
    fn note(&self) -> Instant {
        let mut looks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        let first = match *looks {
            Some((first, last)) if now.duration_since(last) < ONE_ABSENCE => first,
            _ => now,
        };
        *looks = Some((first, now));
        first
    }
}

/// The way to all tasks.
#[derive(Clone, Debug)]
pub enum Ways {
    /// By the daemon's sockets.
    Daemon(Daemon),
    /// By this machine's own network.
    Direct,
}

/// The place where a connection leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Goal {
    pub(crate) task: Task,
    pub(crate) port: u16,
    pub(crate) protocol: Protocol,
}

impl Goal {
    pub(crate) fn new(task: Task, target: rswarm_routes::Target) -> Self {
        Self { task, port: target.port, protocol: target.protocol }
    }
}

/// A new connection to a task.
pub(crate) struct Way {
    pub(crate) stream: Box<dyn Stream>,
    /// Whether the connection ends with the daemon.
    pub(crate) passes_daemon: bool,
}

impl Way {
    fn of<S: Stream + 'static>(socket: TcpStream, wrap: impl FnOnce(TcpStream) -> S) -> io::Result<Self> {
        socket.set_nodelay(true)?;
        Ok(Self { stream: Box::new(wrap(socket)), passes_daemon: false })
    }
}

/// The bytes of a connection.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

impl Ways {
    /// Connects to a task.
    pub(crate) async fn connect(&self, goal: Goal, within: Duration) -> io::Result<Way> {
        let Goal { task, port, .. } = goal;
        match self {
            Self::Direct => {
                let address = SocketAddrV4::new(task.address, port);
                Way::of(timeout(within, TcpStream::connect(address)).await??, |socket| socket)
            }
            Self::Daemon(daemon) => daemon.connect(Call { task, port }, within).await,
        }
    }

    /// Prepares for the networks of a table. Returns those to which no connection leads any more.
    pub(crate) fn follow(&self, table: &Table) -> BTreeSet<u32> {
        match self {
            Self::Daemon(daemon) => {
                daemon.listed.follow(table);
                daemon.stock.follow(table)
            }
            Self::Direct => BTreeSet::new(),
        }
    }

    /// Gets sockets from the daemon whenever some are missing. Never ends.
    pub(crate) async fn supply(&self) {
        match self {
            Self::Daemon(daemon) => daemon.stock.fill(&daemon.socket).await,
            Self::Direct => std::future::pending().await,
        }
    }
}

impl Daemon {
    /// The daemon that listens at a socket.
    pub fn at(socket: impl Into<PathBuf>) -> Self {
        Self {
            socket: socket.into(),
            stock: Arc::default(),
            absence: Arc::default(),
            listed: Listed::default(),
            patience: AWAY_MAX,
        }
    }

    async fn connect(&self, call: Call, within: Duration) -> io::Result<Way> {
        loop {
            let error = match timeout(within, reach(&self.socket, call, &self.listed)).await? {
                Ok(reached) => return reached.map_err(io::Error::from),
                Err(error) => error,
            };
            tracing::debug!(%error, "the daemon is away");
            if let Ok(socket) = self.stock.take(call.task.network) {
                let address = SocketAddrV4::new(call.task.address, call.port).into();
                let socket = timeout(within, socket.connect(address)).await??;
                return Way::of(socket, |socket| self.listed.stream(socket, call.task));
            }
            let away = self.absence.note().elapsed();
            if away >= self.patience {
                return Err(error);
            }
            sleep((away / 8).clamp(LOOK_AGAIN, LOOK_AGAIN_MAX)).await;
        }
    }
}

/// Whether a connection has failed for want of a way, which may be there in a moment: a daemon on the way is being
/// replaced, or the table is about to change. A task that refuses has given an answer.
pub(crate) fn is_no_way(error: &io::Error) -> bool {
    use io::ErrorKind::{HostUnreachable, NetworkUnreachable, TimedOut};
    matches!(error.kind(), TimedOut | HostUnreachable | NetworkUnreachable)
}

/// Connects with the daemon's help, which may say that it cannot reach the task.
///
/// # Errors
/// If the daemon does not answer.
async fn reach(socket: &Path, call: Call, listed: &Listed) -> io::Result<Result<Way, io::ErrorKind>> {
    let mut stream = UnixStream::connect(socket).await?;
    ask(&mut stream, &call).await?;
    let (byte, mut sockets) = answer(&stream).await?;
    match byte {
        REACHED => {}
        NO_WAY => return Ok(Err(io::ErrorKind::HostUnreachable)),
        _ => return Ok(Err(io::ErrorKind::ConnectionRefused)),
    }
    let Some(socket) = sockets.pop() else {
        return Ok(Ok(Way { stream: Box::new(stream), passes_daemon: true }));
    };
    let socket = std::net::TcpStream::from(socket);
    socket.set_nonblocking(true)?;
    Way::of(TcpStream::from_std(socket)?, |socket| listed.stream(socket, call.task)).map(Ok)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::Service;
    use rustix::net::{AddressFamily, SocketType, socket};
    use std::net::Ipv4Addr;
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn while_the_daemon_is_away_a_socket_from_the_stock_is_connected() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a free port");
        let port = listener.local_addr().expect("it has an address").port();
        let task = Task { network: 7, address: Ipv4Addr::LOCALHOST };
        let own_address = Some(Ipv4Addr::LOCALHOST);
        let service = Service { tasks: vec![task], own_address, ..Service::default() };
        let directory = tempfile::tempdir().expect("a directory");
        let daemon = Daemon { patience: Duration::ZERO, ..Daemon::at(directory.path().join("tasks.sock")) };
        daemon.stock.follow(&Table { services: vec![service], ..Table::default() });
        let call = Call { task, port };
        assert!(daemon.connect(call, AWAY_MAX).await.is_err(), "there is no socket yet");
        let made = socket(AddressFamily::INET, SocketType::STREAM, None).expect("a socket");
        daemon.stock.put(7, Ipv4Addr::LOCALHOST, vec![made]);
        assert!(daemon.connect(call, AWAY_MAX).await.is_ok());
        listener.accept().await.expect("it is connected");
        assert!(daemon.connect(call, AWAY_MAX).await.is_err(), "each is used once");
    }

    #[tokio::test]
    async fn without_a_socket_a_request_waits_for_the_next_daemon() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("tasks.sock");
        let task = Task { network: 7, address: Ipv4Addr::LOCALHOST };
        let waiting = tokio::spawn({
            let daemon = Daemon::at(&path);
            async move { daemon.connect(Call { task, port: 80 }, AWAY_MAX).await.is_ok() }
        });
        tokio::task::yield_now().await;
        let next = tokio::net::UnixListener::bind(&path).expect("a socket");
        let (mut stream, _) = next.accept().await.expect("it is asked");
        tokio::io::AsyncWriteExt::write_u8(&mut stream, REACHED).await.expect("it listens");
        assert!(waiting.await.expect("it ends"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_waits_for_the_daemon_once_however_often_it_is_tried() {
        let directory = tempfile::tempdir().expect("a directory");
        let daemon = Daemon::at(directory.path().join("tasks.sock"));
        let task = Task { network: 7, address: Ipv4Addr::LOCALHOST };
        let waited = async || {
            let begun = Instant::now();
            for _ in 0..3 {
                assert!(
                    daemon.connect(Call { task, port: 80 }, AWAY_MAX).await.is_err(),
                    "there is no daemon"
                );
            }
            begun.elapsed().as_secs()
        };
        assert_eq!(waited().await, AWAY_MAX.as_secs());
        assert_eq!(waited().await, 0, "it has been away for too long");
        sleep(ONE_ABSENCE).await;
        assert_eq!(waited().await, AWAY_MAX.as_secs(), "it may have been there meanwhile");
    }
}
