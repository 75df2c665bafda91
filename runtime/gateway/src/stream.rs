//! The byte streams to clients and tasks, and how to abort them.

use rustix::net::sockopt::set_socket_linger;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::{client, server};

/// A bidirectional byte stream.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {
    /// The underlying TCP socket, if there is one.
    fn tcp_socket(&self) -> Option<&TcpStream>;

    /// Makes the socket close with RST instead of FIN, so that the peer does not take what it has received as complete.
    fn reset_on_drop(&self) {
        if let Some(Err(error)) = self.tcp_socket().map(|it| set_socket_linger(it, Some(Duration::ZERO))) {
            tracing::debug!(%error, "cannot reset a connection");
        }
    }
}

impl Stream for UnixStream {
    fn tcp_socket(&self) -> Option<&TcpStream> {
        None
    }
}

impl Stream for client::TlsStream<Box<dyn Stream>> {
    fn tcp_socket(&self) -> Option<&TcpStream> {
        self.get_ref().0.tcp_socket()
    }
}

impl<S: Stream> Stream for Box<server::TlsStream<S>> {
    fn tcp_socket(&self) -> Option<&TcpStream> {
        self.get_ref().0.tcp_socket()
    }
}
