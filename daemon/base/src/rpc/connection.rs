//! Connections tagged with the identity of their peer.

use rswarm_control::ids::{ContainerId, NodeId};
use rswarm_control::model::Identity;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::Connected;

/// How many connections may wait to be accepted by the daemon.
const ACCEPT_BACKLOG: usize = 1024;

/// Connections that have completed their handshake.
pub type Incoming<IO> = ReceiverStream<io::Result<IdentifiedConnection<IO>>>;

/// The other end of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names and types are self-explanatory")]
pub enum Peer {
    /// A client whose identity a listener has established. It may send an API token with each call.
    Client(Arc<Identity>),
    /// A front end in the daemon's own process, such as the Docker API. It is trusted to report its client's address in
    /// a header.
    OwnProcess(Arc<Identity>),
    /// A client in a container, on the container's own API socket.
    Container { task: ContainerId, identity: Arc<Identity> },
    /// A client on the control port. `node` is the identity in its certificate, if it has one; `expired_at` is the
    /// certificate's end in Unix seconds, if that had passed when the client connected.
    Remote { addr: SocketAddr, node: Option<NodeId>, expired_at: Option<u64> },
}

impl Peer {
    /// Whether the client connected with an expired certificate. That is checked again, because this node's clock may have
    /// been ahead at the time, and the connection may last for months.
    pub fn is_expired(&self) -> bool {
        matches!(self, Self::Remote { expired_at: Some(end), .. } if *end < crate::clock::now().0 / 1000)
    }
}

/// Connects to this daemon's API on behalf of clients.
#[derive(Clone)]
pub struct Connector {
    sender: mpsc::Sender<io::Result<IdentifiedConnection<UnixStream>>>,
    hostname: Arc<str>,
}

impl Connector {
    /// Creates a connector, and the stream of incoming connections that the daemon's gRPC server must serve.
    pub fn new(hostname: &str) -> (Self, Incoming<UnixStream>) {
        let (sender, incoming) = mpsc::channel(ACCEPT_BACKLOG);
        (Self { sender, hostname: hostname.into() }, ReceiverStream::new(incoming))
    }

    /// This machine's hostname, which is recorded as the address of clients that connect over a Unix socket.
    pub fn hostname(&self) -> &str {
        &self.hostname
    }

    /// Opens a connection whose calls have this identity.
    ///
    /// # Errors
    /// If the daemon is stopping, or has too many connections to accept.
    pub fn connect(&self, identity: Identity) -> io::Result<UnixStream> {
        self.connect_as(Peer::Client(Arc::new(identity)))
    }

    /// Like [`Self::connect`], for any kind of peer.
    pub fn connect_as(&self, peer: Peer) -> io::Result<UnixStream> {
        let (local_end, remote_end) = UnixStream::pair()?;
        let accepted = self.sender.try_send(Ok(IdentifiedConnection::new(remote_end, peer)));
        accepted.map_err(|_| io::Error::from(io::ErrorKind::ConnectionRefused))?;
        Ok(local_end)
    }

    /// Passes an accepted Unix socket connection to the daemon's gRPC server.
    pub(super) async fn accept(&self, stream: UnixStream, peer: Peer) {
        // This only fails when the daemon is stopping.
        let _ = self.sender.send(Ok(IdentifiedConnection::new(stream, peer))).await;
    }
}

/// A connection with the identity of its other end.
pub struct IdentifiedConnection<IO> {
    io: IO,
    peer: Peer,
}

impl<IO> IdentifiedConnection<IO> {
    /// Combines a connection with the identity of its other end.
    pub fn new(io: IO, peer: Peer) -> Self {
        Self { io, peer }
    }
}

impl<IO> Connected for IdentifiedConnection<IO> {
    type ConnectInfo = Peer;

    fn connect_info(&self) -> Peer {
        self.peer.clone()
    }
}

impl<IO: AsyncRead + Unpin> AsyncRead for IdentifiedConnection<IO> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl<IO: AsyncWrite + Unpin> AsyncWrite for IdentifiedConnection<IO> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}
