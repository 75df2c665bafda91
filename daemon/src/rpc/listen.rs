//! Accepts connections: with TLS on the control port, without it on the unix socket.

use super::access::{IdentifiedConnection, Peer};
use crate::identity::ca;
use crate::sockets;
use anyhow::{Context, Result};
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream, UdpSocket, UnixListener, UnixStream};
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;

/// How long a client may take for its handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of concurrent handshakes.
const HANDSHAKES_MAX: usize = 256;

/// Connections that have completed their handshake.
pub type Incoming<IO> = ReceiverStream<std::io::Result<IdentifiedConnection<IO>>>;

/// Binds the control port. Also tests the overlay's UDP port with the same number, to detect a conflict early.
pub async fn bind(addr: SocketAddr) -> Result<TcpListener> {
    let listener = sockets::listen_dual_stack(addr).and_then(TcpListener::from_std);
    let listener = listener.with_context(|| bind_error(addr, "TCP"))?;
    UdpSocket::bind(addr).await.with_context(|| bind_error(addr, "UDP"))?;
    Ok(listener)
}

fn bind_error(addr: SocketAddr, kind: &str) -> String {
    format!(
        "cannot listen on {addr} ({kind}); the port must be free and the address must belong to this machine, or \
        choose another with --listen-addr"
    )
}

/// Accepts TLS connections until `stop` is canceled.
pub fn accept_tls(
    listener: TcpListener,
    config: Arc<ServerConfig>,
    cluster: String,
    stop: CancellationToken,
) -> Incoming<TlsStream<TcpStream>> {
    let (sender, incoming) = mpsc::channel(64);
    let acceptor = TlsAcceptor::from(config);
    let slots = Arc::new(tokio::sync::Semaphore::new(HANDSHAKES_MAX));
    crate::background::spawn(async move {
        loop {
            let accepted = tokio::select! {
                () = stop.cancelled() => return,
                accepted = listener.accept() => accepted,
            };
            let (stream, addr) = match accepted {
                // A dual-stack socket shows IPv4 clients as ::ffff:A.B.C.D.
                Ok((stream, addr)) => (stream, SocketAddr::new(addr.ip().to_canonical(), addr.port())),
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(Duration::from_millis(50)).await;
                    continue;
                }
            };
            let Ok(slot) = slots.clone().acquire_owned().await else { return };
            let (acceptor, sender, cluster) = (acceptor.clone(), sender.clone(), cluster.clone());
            crate::background::spawn(async move {
                let _slot = slot;
                let _ = stream.set_nodelay(true);
                match tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await {
                    Ok(Ok(stream)) => {
                        let expired = peer_certificate(&stream).is_some_and(ca::has_expired);
                        let peer = Peer::Remote { addr, node: peer_node_id(&stream, &cluster), expired };
                        let _ = sender.send(Ok(IdentifiedConnection::new(stream, peer))).await;
                    }
                    Ok(Err(error)) => tracing::debug!(%addr, %error, "handshake failed"),
                    Err(_) => tracing::debug!(%addr, "handshake timed out"),
                }
            });
        }
    });
    ReceiverStream::new(incoming)
}

fn peer_certificate(stream: &TlsStream<TcpStream>) -> Option<&CertificateDer<'static>> {
    stream.get_ref().1.peer_certificates()?.first()
}

/// The node that the client's certificate names.
fn peer_node_id(stream: &TlsStream<TcpStream>, cluster: &str) -> Option<rswarm_control::ids::NodeId> {
    let (its_cluster, node) = ca::parse_subject(peer_certificate(stream)?)?;
    if its_cluster == cluster { node.parse().ok() } else { None }
}

/// Listens on the Unix socket (mode 0660). A stale socket file is replaced; it is an error if another daemon is
/// listening on it.
pub async fn accept_unix(path: &Path, stop: CancellationToken) -> Result<Incoming<UnixStream>> {
    if let Some(dir) = path.parent() {
        std::fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    }
    if UnixStream::connect(path).await.is_ok() {
        anyhow::bail!(
            "another daemon is listening on {}: stop it, or start this one with a different --socket",
            path.display()
        );
    }
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            return Err(error).with_context(|| format!("cannot replace {}", path.display()));
        }
        _ => {}
    }
    let listener =
        UnixListener::bind(path).with_context(|| format!("cannot listen on {}", path.display()))?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o660))
        .with_context(|| format!("cannot set the mode of {}", path.display()))?;
    let (sender, incoming) = mpsc::channel(16);
    crate::background::spawn(async move {
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                accepted = listener.accept() => match accepted {
                    Ok((stream, _)) => {
                        if sender.send(Ok(IdentifiedConnection::new(stream, Peer::Local))).await.is_err() {
                            return;
                        }
                    }
                    Err(error) => tracing::warn!(%error, "cannot accept on the unix socket"),
                },
            }
        }
    });
    Ok(ReceiverStream::new(incoming))
}
