//! Outgoing connections to other nodes, whose certificates must match the expected node.

use crate::identity::ca;
use crate::identity::tls::{self, Credentials};
use crate::rpc::addresses::Addresses;
use anyhow::{Context, Result};
use hyper_util::rt::TokioIo;
use rswarm_proto::windows;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint};

/// The ALPN protocol ID of gRPC on the control port.
pub const ALPN: &[u8] = b"h2";
/// The timeout for the TCP connection and TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The purpose of a connection. Each purpose has its own connection, so that a large snapshot does not block a
/// heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Purpose {
    /// Ordinary RPCs and agent sessions.
    Calls,
    /// Votes, heartbeats and appended entries.
    Raft,
    /// Raft snapshot transfers.
    Snapshots,
    /// Files that are copied to and from tasks.
    Bulk,
    /// Image blob transfers between nodes.
    Blobs,
    /// Volumes that move to this node.
    Volumes,
    /// The files of backup repositories.
    Backups,
    /// Certificate requests.
    Certificates,
    /// Browser requests relayed to the web UI, which may be unauthenticated.
    WebUi,
}

impl Purpose {
    /// Whether expired certificates are accepted. A cluster that was off for a long time needs Raft to elect a leader,
    /// and a leader to renew certificates.
    fn allows_expired_certificates(self) -> bool {
        matches!(self, Self::Raft | Self::Snapshots | Self::Certificates)
    }
}

/// Connections to other nodes, opened on first use and reopened after a failure.
pub struct Dialer {
    credentials: Arc<Credentials>,
    config: Arc<ClientConfig>,
    /// The TLS configuration for connection purposes that accept expired certificates.
    expiry_tolerant_config: Arc<ClientConfig>,
    cluster: String,
    channels: Mutex<BTreeMap<(String, String, Purpose), Channel>>,
    addresses: Addresses,
    /// The address at which this node connects to itself, if that differs from its advertise address.
    local: Option<SocketAddr>,
}

impl Dialer {
    /// Creates a dialer that uses the current certificate and roots in `credentials` for each handshake.
    ///
    /// # Errors
    /// If the credentials do not yield a valid TLS configuration.
    pub fn new(credentials: Arc<Credentials>, cluster: String) -> Result<Self> {
        let config = tls::client(credentials.clone(), ALPN)?;
        let expiry_tolerant_config = tls::manager_client_config(credentials.clone(), ALPN)?;
        Ok(Self {
            credentials,
            config,
            expiry_tolerant_config,
            cluster,
            channels: Mutex::default(),
            addresses: Addresses::default(),
            local: None,
        })
    }

    /// Sets this node's ID and the address at which others reach it.
    #[must_use]
    pub fn with_identity(self, node: &str, addr: &str) -> Self {
        Self { addresses: Addresses::for_node(node, addr), ..self }
    }

    /// Sets the address at which this node reaches itself, if that is not its advertise address.
    #[must_use]
    pub fn with_local_address(self, local: Option<SocketAddr>) -> Self {
        Self { local, ..self }
    }

    /// The current addresses of nodes that have moved.
    pub fn addresses(&self) -> &Addresses {
        &self.addresses
    }

    /// A lazy connection to `node` at `addr`, which is established on first use.
    pub fn channel(&self, node: &str, addr: &str, purpose: Purpose) -> Result<Channel> {
        let local = self.local.filter(|_| self.addresses.is_own(node));
        let addr =
            &local.map_or_else(|| self.addresses.current_address(node, addr), |local| local.to_string());
        let key = (node.to_owned(), addr.to_owned(), purpose);
        let mut channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(channel) = channels.get(&key) {
            return Ok(channel.clone());
        }
        let name = ServerName::try_from(ca::server_name(node, &self.cluster))
            .with_context(|| format!("{node} is not a valid node ID"))?;
        let channel = if purpose.allows_expired_certificates() {
            lazy_channel(addr.to_owned(), name, self.expiry_tolerant_config.clone())
        } else {
            // Do not connect while this node's certificate is expired: the peer would treat it as expired for the
            // connection's lifetime, even after a renewal.
            let credentials = self.credentials.clone();
            let ready = move || {
                if credentials.is_expired() {
                    Err(std::io::Error::other(CERTIFICATE_EXPIRED))
                } else {
                    Ok(())
                }
            };
            let connector = connector(addr.to_owned(), name, self.config.clone(), ready);
            endpoint().connect_with_connector_lazy(connector)
        };
        channels.retain(|(node, _, kind), _| node != &key.0 || *kind != purpose);
        channels.insert(key, channel.clone());
        Ok(channel)
    }

    /// Returns the ID of the cluster node that listens at an address.
    ///
    /// # Errors
    /// If no node of this cluster listens there.
    pub async fn node_at(&self, addr: SocketAddr) -> Result<String> {
        let name = ServerName::try_from(ca::any_node_name(&self.cluster))
            .context("the cluster ID is not a valid server name")?;
        let connect = async {
            let stream = TcpStream::connect(addr).await?;
            TlsConnector::from(self.expiry_tolerant_config.clone()).connect(name, stream).await
        };
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, connect).await;
        let stream = connected.with_context(|| format!("{addr} does not respond"))?;
        let stream = stream.with_context(|| format!("no manager of this cluster responds at {addr}"))?;
        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let (_, node) =
            certificate.and_then(ca::parse_subject).context("the certificate contains no node ID")?;
        Ok(node)
    }

    /// Returns a connection after checking that it is alive. A silently broken connection, such as after the peer lost
    /// power, would fail the next call, which might not be retryable.
    pub async fn probed_channel(&self, node: &str, addr: &str, purpose: Purpose) -> Result<Channel> {
        let channel = self.channel(node, addr, purpose)?;
        for _ in 0..2 {
            // Ignore probe failures: if the node is down, the caller's actual request reports the error.
            if let Ok(Ok(())) = tokio::time::timeout(CONNECT_TIMEOUT, self.warm_up(node, addr, purpose)).await
            {
                break;
            }
        }
        Ok(channel)
    }

    /// Opens a connection in advance, or checks that it is still alive, by requesting a path that does not exist.
    pub async fn warm_up(&self, node: &str, addr: &str, purpose: Purpose) -> Result<()> {
        use tower::Service;
        let mut channel = self.channel(node, addr, purpose)?;
        std::future::poll_fn(|cx| channel.poll_ready(cx)).await?;
        channel.call(http::Request::new(tonic::body::Body::empty())).await?;
        Ok(())
    }
}

const CERTIFICATE_EXPIRED: &str = "this node's certificate has expired; requesting a new one from a manager";

/// Opens a connection for joining. Accepts any node whose root certificate has this digest.
pub async fn join_channel(addr: &str, digest: &str) -> Result<Channel> {
    let config = tls::join_client_config(digest, ALPN)?;
    let name = ServerName::try_from("join.rswarm").context("invalid server name")?;
    endpoint().connect_with_connector(connector(addr.to_owned(), name, config, || Ok(()))).await.map_err(
        |error| match tls::find_error(&error) {
            // The node is reachable, but belongs to another cluster.
            Some(rustls::Error::Other(cause)) if cause.0.is::<tls::ForeignCa>() => {
                anyhow::anyhow!("{addr}: {}", tls::ForeignCa)
            }
            _ => anyhow::anyhow!("cannot reach {addr}: {}", root_cause(&error)),
        },
    )
}

/// The innermost cause of an error. tonic wraps it in two layers that only say "transport error".
pub fn root_cause(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    cause.to_string()
}

/// A lazy connection to `addr`, established on first use. The server's certificate must match `name`.
pub fn lazy_channel(addr: String, name: ServerName<'static>, config: Arc<ClientConfig>) -> Channel {
    endpoint().connect_with_connector_lazy(connector(addr, name, config, || Ok(())))
}

fn endpoint() -> Endpoint {
    Endpoint::from_static("http://rswarm")
        // Longer than the connector's own timeout, so that its more specific error is reported.
        .connect_timeout(CONNECT_TIMEOUT + Duration::from_secs(1))
        .http2_keep_alive_interval(Duration::from_secs(5))
        .keep_alive_timeout(Duration::from_secs(5))
        .initial_stream_window_size(4 << 20)
        .max_frame_size(windows::FRAME_BYTES)
        .initial_connection_window_size(windows::CONNECTION_BYTES)
}

type TlsIo = TokioIo<tokio_rustls::client::TlsStream<TcpStream>>;

fn connector(
    addr: String,
    name: ServerName<'static>,
    config: Arc<ClientConfig>,
    ready: impl Fn() -> std::io::Result<()> + Send,
) -> impl tower::Service<http::Uri, Response = TlsIo, Error = std::io::Error, Future = impl Future + Send> + Send
{
    tower::service_fn(move |_: http::Uri| {
        let addr = addr.clone();
        let name = name.clone();
        let tls = TlsConnector::from(config.clone());
        let ready = ready();
        async move {
            ready?;
            let connect = async {
                let stream = TcpStream::connect(&addr).await?;
                stream.set_nodelay(true)?;
                tls.connect(name, stream).await
            };
            match tokio::time::timeout(CONNECT_TIMEOUT, connect).await {
                Ok(stream) => stream.map(TokioIo::new),
                Err(_) => {
                    Err(std::io::Error::new(std::io::ErrorKind::TimedOut, format!("{addr} does not respond")))
                }
            }
        }
    })
}

#[cfg(test)]
#[path = "../../../../libs/client/tests/unread/mod.rs"]
mod unread;

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_proto::v1::event_log_client::EventLogClient;
    use tokio::net::UnixStream;

    #[tokio::test]
    async fn unread_logs_hold_up_no_other_call_to_a_node() {
        let connect = |socket: std::path::PathBuf| async move {
            let connector = tower::service_fn(move |_: http::Uri| {
                let socket = socket.clone();
                async move { Ok::<_, std::io::Error>(TokioIo::new(UnixStream::connect(socket).await?)) }
            });
            EventLogClient::new(endpoint().connect_with_connector_lazy(connector))
        };
        unread::check(connect).await;
    }
}
