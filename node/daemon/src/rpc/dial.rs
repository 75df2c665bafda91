//! Connections that this node makes: to a node that must prove to be the one that was meant.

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

/// The protocol name of gRPC on the control port.
pub const ALPN: &[u8] = b"h2";
/// How long a node may take to answer the telephone.
const CONNECT: Duration = Duration::from_secs(2);

/// The purpose of a connection. Each purpose gets a connection of its own, so that a large snapshot does not stand before a
/// heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Purpose {
    /// Requests and sessions.
    Calls,
    /// Votes, heartbeats and appended entries.
    Raft,
    /// Snapshots.
    Snapshots,
    /// Files that are copied to and from tasks.
    Bulk,
    /// Blobs of images.
    Blobs,
    /// Volumes that move to this node.
    Volumes,
    /// New certificates.
    Certificates,
}

impl Purpose {
    /// Whether it is open to nodes whose certificate has ended: a cluster that was switched off for long needs the log to
    /// have a leader, and a leader to have certificates.
    fn outlives_certificates(self) -> bool {
        matches!(self, Self::Raft | Self::Snapshots | Self::Certificates)
    }
}

/// Connections to other nodes, made when first needed and again when they break.
pub struct Dialer {
    credentials: Arc<Credentials>,
    config: Arc<ClientConfig>,
    /// For the lines that outlive certificates.
    lasting: Arc<ClientConfig>,
    cluster: String,
    channels: Mutex<BTreeMap<(String, String, Purpose), Channel>>,
    addresses: Addresses,
    /// Where this node reaches itself, if not at its advertised address.
    local: Option<SocketAddr>,
}

impl Dialer {
    /// A dialer that shows and trusts what `credentials` say at the moment of each handshake.
    ///
    /// # Errors
    /// If TLS cannot be spoken with them.
    pub fn new(credentials: Arc<Credentials>, cluster: String) -> Result<Self> {
        let config = tls::client(credentials.clone(), ALPN)?;
        let lasting = tls::client_of_managers(credentials.clone(), ALPN)?;
        Ok(Self {
            credentials,
            config,
            lasting,
            cluster,
            channels: Mutex::default(),
            addresses: Addresses::default(),
            local: None,
        })
    }

    /// For a node that others reach at `addr`.
    #[must_use]
    pub fn at(self, node: &str, addr: &str) -> Self {
        Self { addresses: Addresses::of(node, addr), ..self }
    }

    /// For a node that reaches itself at `local`, and not at its advertised address.
    #[must_use]
    pub fn via(self, local: Option<SocketAddr>) -> Self {
        Self { local, ..self }
    }

    /// Where nodes are that have moved.
    pub fn addresses(&self) -> &Addresses {
        &self.addresses
    }

    /// A connection to `node` at `addr`; it is only made when something is sent.
    pub fn channel(&self, node: &str, addr: &str, line: Purpose) -> Result<Channel> {
        let local = self.local.filter(|_| self.addresses.is_own(node));
        let addr = &local.map_or_else(|| self.addresses.present(node, addr), |local| local.to_string());
        let key = (node.to_owned(), addr.to_owned(), line);
        let mut channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(channel) = channels.get(&key) {
            return Ok(channel.clone());
        }
        let name = ServerName::try_from(ca::server_name(node, &self.cluster))
            .with_context(|| format!("{node} cannot be a node's id"))?;
        let channel = match line.outlives_certificates() {
            true => lazy(addr.to_owned(), name, self.lasting.clone()),
            false => {
                // The other end would remember of the whole connection that the certificate had ended.
                let credentials = self.credentials.clone();
                let ready = move || match credentials.have_ended() {
                    true => Err(std::io::Error::other(ENDED)),
                    false => Ok(()),
                };
                let connector = connector(addr.to_owned(), name, self.config.clone(), ready);
                endpoint().connect_with_connector_lazy(connector)
            }
        };
        channels.retain(|(node, _, kind), _| node != &key.0 || *kind != line);
        channels.insert(key, channel.clone());
        Ok(channel)
    }

    /// Which node of this cluster answers at an address.
    ///
    /// # Errors
    /// If none does.
    pub async fn node_at(&self, addr: SocketAddr) -> Result<String> {
        let name =
            ServerName::try_from(ca::any_node(&self.cluster)).context("the cluster's id is no name")?;
        let connect = async {
            let stream = TcpStream::connect(addr).await?;
            TlsConnector::from(self.lasting.clone()).connect(name, stream).await
        };
        let connected = tokio::time::timeout(CONNECT, connect).await;
        let stream = connected.with_context(|| format!("{addr} does not answer"))?;
        let stream = stream.with_context(|| format!("no manager of this cluster answers at {addr}"))?;
        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let (_, node) = certificate.and_then(ca::subject).context("a certificate that names no node")?;
        Ok(node)
    }

    /// A connection that has just answered. One that broke unnoticed, as when its node lost power and is back, would fail
    /// the next call, which nobody could repeat.
    pub async fn live(&self, node: &str, addr: &str, line: Purpose) -> Result<Channel> {
        let channel = self.channel(node, addr, line)?;
        for _ in 0..2 {
            // If the node is away, the call itself says so.
            if let Ok(Ok(())) = tokio::time::timeout(CONNECT, self.warm(node, addr, line)).await {
                break;
            }
        }
        Ok(channel)
    }

    /// Makes a connection before it is needed, or finds that it stands: asks for a page that no node has.
    pub async fn warm(&self, node: &str, addr: &str, line: Purpose) -> Result<()> {
        use tower::Service;
        let mut channel = self.channel(node, addr, line)?;
        std::future::poll_fn(|cx| channel.poll_ready(cx)).await?;
        channel.call(http::Request::new(tonic::body::Body::empty())).await?;
        Ok(())
    }
}

const ENDED: &str = "this node's certificate has ended, and a manager is asked for a new one";

/// A connection for joining: any node of the cluster whose root has this digest.
pub async fn joining(addr: &str, digest: &str) -> Result<Channel> {
    let config = tls::joining(digest, ALPN)?;
    let name = ServerName::try_from("join.rswarm").context("a fixed name is a name")?;
    endpoint().connect_with_connector(connector(addr.to_owned(), name, config, || Ok(()))).await.map_err(
        |error| {
            match root_cause(&error) {
                // It was reached, and is another's.
                foreign if foreign.contains(tls::FOREIGN_CA) => {
                    anyhow::anyhow!("{addr}: {}", tls::FOREIGN_CA)
                }
                cause => anyhow::anyhow!("cannot reach {addr}: {cause}"),
            }
        },
    )
}

/// The innermost of an error's causes: tonic wraps what happened in two layers that say "transport error".
pub fn root_cause(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    cause.to_string()
}

/// A connection to the node that proves to be `name` at `addr`; it is only made when something is sent.
pub fn lazy(addr: String, name: ServerName<'static>, config: Arc<ClientConfig>) -> Channel {
    endpoint().connect_with_connector_lazy(connector(addr, name, config, || Ok(())))
}

fn endpoint() -> Endpoint {
    Endpoint::from_static("http://rswarm")
        // The connector gives up first, and says why.
        .connect_timeout(CONNECT + Duration::from_secs(1))
        .http2_keep_alive_interval(Duration::from_secs(5))
        .keep_alive_timeout(Duration::from_secs(5))
        .initial_stream_window_size(4 << 20)
        .max_frame_size(windows::FRAME_BYTES)
        .initial_connection_window_size(windows::CONNECTION_BYTES)
}

type Secure = TokioIo<tokio_rustls::client::TlsStream<TcpStream>>;

fn connector(
    addr: String,
    name: ServerName<'static>,
    config: Arc<ClientConfig>,
    ready: impl Fn() -> std::io::Result<()> + Send,
) -> impl tower::Service<http::Uri, Response = Secure, Error = std::io::Error, Future = impl Future + Send> + Send
{
    tower::service_fn(move |_: http::Uri| {
        let (addr, name, tls) = (addr.clone(), name.clone(), TlsConnector::from(config.clone()));
        let ready = ready();
        async move {
            ready?;
            let connect = async {
                let stream = TcpStream::connect(&addr).await?;
                stream.set_nodelay(true)?;
                tls.connect(name, stream).await
            };
            match tokio::time::timeout(CONNECT, connect).await {
                Ok(stream) => stream.map(TokioIo::new),
                Err(_) => {
                    Err(std::io::Error::new(std::io::ErrorKind::TimedOut, format!("{addr} does not answer")))
                }
            }
        }
    })
}

#[cfg(test)]
#[path = "../../../../client/tests/unread/mod.rs"]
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
