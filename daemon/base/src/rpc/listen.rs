//! Accepts TLS connections on the control port.

use super::connection::{IdentifiedConnection, Incoming, Peer};
use crate::identity::ca;
use crate::sockets;
use anyhow::{Context, Result};
use rswarm_system::accept::next_connection;
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;

/// How long a client may take for its handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of concurrent handshakes.
const HANDSHAKES_MAX: usize = 256;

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
            let (stream, addr) = tokio::select! {
                () = stop.cancelled() => return,
                accepted = next_connection("the cluster port", || listener.accept()) => accepted,
            };
            // Canonicalize the address, because a dual-stack socket reports IPv4 clients as `::ffff:A.B.C.D`.
            let addr = SocketAddr::new(addr.ip().to_canonical(), addr.port());
            let Ok(slot) = slots.clone().acquire_owned().await else { return };
            let acceptor = acceptor.clone();
            let sender = sender.clone();
            let cluster = cluster.clone();
            crate::background::spawn(async move {
                let _slot = slot;
                let _ = stream.set_nodelay(true);
                match tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await {
                    Ok(Ok(stream)) => {
                        let expired =
                            peer_certificate(&stream).filter(|certificate| ca::has_expired(certificate));
                        let expired_at = expired.map(|certificate| ca::expires_at(certificate).unwrap_or(0));
                        let peer = Peer::Remote { addr, node: peer_node_id(&stream, &cluster), expired_at };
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
