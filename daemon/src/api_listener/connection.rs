//! Handles one TLS connection to `api-addr`. The decrypted traffic is relayed to the gRPC server or the Docker API, so
//! that this module can close the connection at any time, even during a request.

use super::pipe::{PipeWriter, pipe};
use super::server_tls::ServerTls;
use crate::membership::Daemon;
use anyhow::{Context, Result};
use http::HeaderMap;
use http::header::{AUTHORIZATION, UPGRADE};
use rswarm_base::authentication::connections::{self, ConnectionPermit};
use rswarm_base::authentication::{self, certificates, now};
use rswarm_base::rpc::dial::ALPN;
use rswarm_control::model::{ALL_NAMESPACES, Identity, IdentityKind};
use rswarm_control::rules::access::{Action, Caller};
use rswarm_control::rules::accounts;
use rswarm_manager::cluster::Cluster;
use rswarm_proto::headers::NAMESPACE;
use rustix::net::sockopt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tonic::Status;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a connection may stay open without a valid credential.
const UNAUTHENTICATED_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a manager tries to catch up with the leader, which may just have issued the client's credential.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// How long connections stay open after their listener closes, so that the request that reconfigured the listener still
/// gets its response.
const CLOSE_GRACE: Duration = Duration::from_secs(4);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
const BUFFER_BYTES: usize = 16 << 10;

/// A Docker or Kubernetes client's connection. It is closed when the client loses a permission that its request may use.
pub struct DockerConnection {
    /// Plaintext HTTP/1.1.
    pub requests: UnixStream,
    /// Takes the responses.
    pub responses: PipeWriter,
    /// Authenticates the requests.
    pub access: RemoteAccess,
}

/// Authenticates the requests of one connection, and connects to the daemon on their behalf.
#[derive(Clone)]
pub struct RemoteAccess {
    daemon: Arc<Daemon>,
    /// The user in the client's certificate, or an anonymous identity.
    identity: Identity,
    /// The caller of the latest Docker request, and the minimum permission that the request needs.
    latest: watch::Sender<Option<(Caller, Action)>>,
}

impl RemoteAccess {
    /// Authenticates a request from its headers and the connection's client certificate. A certificate takes precedence
    /// over a bearer token.
    pub fn authenticate(&self, headers: &HeaderMap) -> Result<Caller, Status> {
        let state = local_cluster(&self.daemon)?.state();
        let header = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or_default());
        let identity = match header(AUTHORIZATION.as_str()) {
            _ if self.identity.kind != IdentityKind::Anonymous => self.identity.clone(),
            Some(header) => authentication::authenticate_bearer(&state, &self.identity, header)?,
            None => {
                return Err(Status::unauthenticated(
                    "this request needs a certificate from `rswarm auth login`, or `Authorization: Bearer TOKEN`",
                ));
            }
        };
        let mut caller = accounts::resolve(&state, &identity, now()).map_err(Status::unauthenticated)?;
        let scope = header(NAMESPACE).unwrap_or(&identity.home_namespace);
        caller.scope = (!matches!(scope, "" | ALL_NAMESPACES)).then(|| scope.to_owned());
        // Treat an upgrade as a connection hijack (exec, attach) only if the caller has the exec permission. The gRPC
        // calls that a request causes are authorized separately.
        let is_hijack = headers.contains_key(UPGRADE) && caller.require_in_scope(Action::Exec).is_ok();
        let action = if is_hijack { Action::Exec } else { Action::ReadObjects };
        self.latest.send_replace(Some((caller.clone(), action)));
        caller.identity = identity;
        Ok(caller)
    }

    /// Opens a gRPC connection to the daemon for an authenticated client.
    pub fn connect(&self, identity: Identity) -> io::Result<UnixStream> {
        self.daemon.connector.connect(identity)
    }

    fn current_caller(&self, identity: &Identity) -> Option<Caller> {
        accounts::resolve(&local_cluster(&self.daemon).ok()?.state(), identity, now()).ok()
    }

    fn has_lost_permission(&self) -> bool {
        self.latest.borrow().as_ref().is_some_and(|(before, action)| {
            self.current_caller(&before.identity).is_none_or(|after| !before.may_continue(*action, &after))
        })
    }

    /// Completes when the connection must close, because it has had no valid credential for too long or a Docker client
    /// has lost a permission. The gRPC server terminates its own calls, with an error status.
    async fn wait_until_invalid(&self, permit: &ConnectionPermit) {
        let mut valid_at = Instant::now();
        while valid_at.elapsed() < UNAUTHENTICATED_TIMEOUT && !self.has_lost_permission() {
            sleep(CHECK_INTERVAL).await;
            if permit.last_client().is_some_and(|client| self.current_caller(&client).is_some()) {
                valid_at = Instant::now();
            }
        }
    }
}

/// State shared by all connections of one `api-addr` listener.
pub(super) struct Server {
    pub daemon: Arc<Daemon>,
    pub docker: mpsc::Sender<DockerConnection>,
    pub tls: ServerTls,
    pub closed: CancellationToken,
}

impl Server {
    pub async fn serve_client(self: Arc<Self>, stream: TcpStream, peer: SocketAddr) {
        let address = peer.ip().to_canonical().to_string();
        let evicted = CancellationToken::new();
        let Some(permit) = ConnectionPermit::try_acquire(&address, evicted.clone()) else {
            return tracing::debug!(%peer, "too many connections on api-addr");
        };
        let closed = async {
            self.closed.cancelled().await;
            sleep(CLOSE_GRACE).await;
        };
        tokio::select! {
            () = closed => {}
            () = evicted.cancelled() => {}
            result = self.relay_client(stream, address, &permit) => if let Err(error) = result {
                tracing::debug!(%peer, "a connection on api-addr failed: {error:#}");
            },
        }
    }

    async fn relay_client(
        &self,
        stream: TcpStream,
        address: String,
        permit: &ConnectionPermit,
    ) -> Result<()> {
        let mut stream = timeout(HANDSHAKE_TIMEOUT, self.handshake(stream)).await??;
        let is_grpc = stream.get_ref().1.alpn_protocol() == Some(ALPN);
        let anonymous = Identity {
            generation: permit.id,
            front_end: if is_grpc { "api" } else { "docker" }.into(),
            address,
            ..Identity::new(IdentityKind::Anonymous, "")
        };
        let identity = self.identify_client(&stream, anonymous).await?;
        let access = RemoteAccess { daemon: self.daemon.clone(), identity, latest: watch::Sender::default() };
        let copy = async {
            if is_grpc {
                return relay(&mut stream, access.connect(access.identity.clone())?).await;
            }
            let (request_writer, requests) = UnixStream::pair()?;
            let (response_reader, responses) = pipe();
            let sent =
                self.docker.send(DockerConnection { requests, responses, access: access.clone() }).await;
            sent.ok().context("the Docker API is not running")?;
            relay(&mut stream, tokio::io::join(response_reader, request_writer)).await
        };
        tokio::select! {
            copied = copy => copied,
            () = access.wait_until_invalid(permit) => Ok(()),
        }
    }

    async fn handshake(&self, stream: TcpStream) -> Result<TlsStream<TcpStream>> {
        stream.set_nodelay(true)?;
        sockopt::set_socket_keepalive(&stream, true)?;
        sockopt::set_tcp_keepidle(&stream, KEEPALIVE_IDLE)?;
        let local_ip = stream.local_addr()?.ip().to_canonical();
        let start = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), stream).await?;
        let config = match start.client_hello().server_name() {
            Some(hostname) => self.tls.config_for(Some(hostname), Default::default())?,
            // A client that dials an IP address sends no SNI (RFC 6066, section 3), and NAT may have rewritten the
            // address, so list every known IP address in the certificate.
            None => {
                let mut ips = accounts::server_ips(&local_cluster(&self.daemon)?.state(), now());
                let advertised = self.daemon.member()?.identity().advertise_addr.parse::<SocketAddr>()?.ip();
                ips.extend([
                    local_ip,
                    advertised,
                    IpAddr::V4(Ipv4Addr::LOCALHOST),
                    IpAddr::V6(Ipv6Addr::LOCALHOST),
                ]);
                self.tls.config_for(None, ips)?
            }
        };
        Ok(start.into_stream(config).await?)
    }

    /// Returns the identity of the user named in the client certificate. A client with any other certificate, such as a
    /// node's, stays anonymous.
    async fn identify_client(&self, stream: &TlsStream<TcpStream>, anonymous: Identity) -> Result<Identity> {
        let cluster = local_cluster(&self.daemon)?;
        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        // Catch up with the leader, which may just have issued the credential. gRPC clients that use a token are
        // skipped, because the gRPC server catches up before it looks the token up.
        if certificate.is_some()
            || anonymous.front_end == "docker" && !authentication::is_rate_limited(&anonymous)
        {
            let _ = timeout(CATCH_UP_TIMEOUT, cluster.read_linearizable()).await;
        }
        let state = cluster.state();
        let cluster_id = certificates::cluster_of(&state)?.id.to_string();
        let Some(user) = certificate.and_then(|der| certificates::parse_user(der, &cluster_id)) else {
            return Ok(anonymous);
        };
        let identity = accounts::user_identity(&state, &user.name, user.session_id, user.expires_at);
        let identity = authentication::with_origin(identity, &anonymous);
        match accounts::resolve(&state, &identity, now()) {
            Ok(_) => connections::set_client(anonymous.generation, &identity),
            // No audit record is needed here: the gRPC server rejects and audits each request on this connection.
            Err(_) if identity.front_end == "api" => {}
            Err(why) => drop(authentication::reject(&identity, "auth.certificate", &user.name, &why)),
        }
        Ok(identity)
    }
}

async fn relay(
    client: &mut TlsStream<TcpStream>,
    mut server: impl AsyncRead + AsyncWrite + Unpin,
) -> Result<()> {
    tokio::io::copy_bidirectional_with_sizes(client, &mut server, BUFFER_BYTES, BUFFER_BYTES).await?;
    Ok(())
}

fn local_cluster(daemon: &Daemon) -> Result<Cluster, Status> {
    let manager =
        daemon.member()?.manager().ok_or_else(|| Status::unavailable("this node is not a manager"))?;
    Ok(manager.cluster().clone())
}
