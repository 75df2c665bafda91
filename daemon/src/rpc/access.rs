//! Authorizes calls. All rules are in one table; calls that are not in it are rejected.

use super::container_access;
use futures_util::future::BoxFuture;
use rswarm_control::ids::{NodeId, TaskId};
use rswarm_control::model::ApiSocket;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::Status;
use tonic::body::Body;
use tonic::transport::server::Connected;
use tower::layer::{Layer, layer_fn};

/// The other end of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names and types are self-explanatory")]
pub enum Peer {
    /// A client on the Unix socket. The socket's file permissions control access.
    Local,
    /// A client in a container, on the container's own API socket. The kind of socket determines its permissions.
    Container { task: TaskId, socket: ApiSocket },
    /// A client on the network. `node` is the identity in its certificate, if it has one; `expired` is whether the
    /// certificate had expired when the client connected.
    Remote { addr: SocketAddr, node: Option<NodeId>, expired: bool },
}

/// The clients that may make a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AllowedClients {
    /// Clients on the unix socket.
    Local,
    /// Clients on the unix socket of this node, or of a manager that forwards the call.
    Operator,
    /// All clients: the call checks a join token itself.
    Anyone,
    /// Nodes that are members now.
    Member,
    /// Nodes with a certificate of this cluster, unless this node knows that they were removed.
    Node,
    /// Nodes that are managers now.
    Manager,
    /// Current members of the Raft group. A demoted manager remains a member until its vote is removed.
    RaftMember,
}

/// The allowed clients for each gRPC path. Paths that end in `*` cover a whole service.
const ACCESS_RULES: [(&str, AllowedClients); 22] = [
    ("/rswarm.v1.Agent/*", AllowedClients::Manager),
    ("/rswarm.v1.BackupAgent/*", AllowedClients::Manager),
    // The handler further restricts this to managers, and to nodes that a manager has granted the repository.
    ("/rswarm.v1.BackupStore/*", AllowedClients::Node),
    ("/rswarm.v1.Backups/*", AllowedClients::Operator),
    ("/rswarm.v1.Blobs/*", AllowedClients::Node),
    ("/rswarm.v1.Builds/*", AllowedClients::Local),
    ("/rswarm.v1.Containers/*", AllowedClients::Local),
    ("/rswarm.v1.Control/*", AllowedClients::Operator),
    ("/rswarm.v1.CronJobs/*", AllowedClients::Operator),
    ("/rswarm.v1.Dispatcher/*", AllowedClients::Member),
    ("/rswarm.v1.EventLog/*", AllowedClients::Operator),
    ("/rswarm.v1.Insight/*", AllowedClients::Operator),
    ("/rswarm.v1.Join/*", AllowedClients::Anyone),
    ("/rswarm.v1.Local/*", AllowedClients::Local),
    ("/rswarm.v1.Raft/*", AllowedClients::RaftMember),
    ("/rswarm.v1.Registries/*", AllowedClients::Operator),
    ("/rswarm.v1.Tasks/*", AllowedClients::Operator),
    ("/rswarm.v1.UploadTransfer/Compare", AllowedClients::Manager),
    // The handler further restricts this to managers, and to nodes with a task that mounts the files.
    ("/rswarm.v1.UploadTransfer/Fetch", AllowedClients::Node),
    ("/rswarm.v1.UploadTransfer/Pull", AllowedClients::Manager),
    ("/rswarm.v1.Uploads/*", AllowedClients::Local),
    // The handler further restricts this to the target node of the volume move.
    ("/rswarm.v1.VolumeTransfer/*", AllowedClients::Node),
];

fn rule_for_path(path: &str) -> Option<AllowedClients> {
    let covers = |pattern: &str| match pattern.strip_suffix('*') {
        Some(service) => path.starts_with(service),
        None => path == pattern,
    };
    ACCESS_RULES.iter().find(|(pattern, _)| covers(pattern)).map(|(_, allow)| *allow)
}

/// Whether this is a cluster-level call that only operators are allowed to make.
pub fn is_for_operators(path: &str) -> bool {
    rule_for_path(path) == Some(AllowedClients::Operator)
}

/// This node's view of other nodes' roles. On a manager, the view comes from the replicated state.
pub trait Roles: Send + Sync + 'static {
    /// Whether the node is a member of the cluster now.
    fn is_member(&self, node: NodeId) -> bool;
    /// Whether the node is known to have been removed from the cluster.
    fn is_removed(&self, node: NodeId) -> bool;
    /// Whether the node is a manager now.
    fn is_manager(&self, node: NodeId) -> bool;
    /// Whether the node is a member of the Raft group, or is about to become one.
    fn is_raft_member(&self, node: NodeId) -> bool;
    /// The kind of Docker API socket that a live task on another node has.
    fn socket(&self, node: NodeId, task: TaskId) -> ApiSocket;
}

/// Checks whether a client is allowed to make a call. [`container_access::admit`] handles clients in containers and
/// workers that read the state.
pub fn check(path: &str, peer: &Peer, roles: &dyn Roles) -> Result<(), Status> {
    let allow =
        rule_for_path(path).ok_or_else(|| Status::unimplemented(format!("unknown RPC method: {path}")))?;
    let (node, expired) = match peer {
        Peer::Local | Peer::Container { .. } => (None, false),
        Peer::Remote { node, expired, .. } => (*node, *expired),
    };
    // Renewing a certificate needs a leader that issues it, and managers with expired certificates must be
    // able to elect one.
    if expired && !matches!(allow, AllowedClients::Anyone | AllowedClients::RaftMember) {
        return Err(Status::unauthenticated(format!("{path} requires an unexpired certificate")));
    }
    let allowed = match allow {
        AllowedClients::Anyone => true,
        AllowedClients::Local => *peer == Peer::Local,
        AllowedClients::Operator => *peer == Peer::Local || node.is_some_and(|node| roles.is_manager(node)),
        AllowedClients::Member => node.is_some_and(|node| roles.is_member(node)),
        AllowedClients::Node => node.is_some_and(|node| !roles.is_removed(node)),
        AllowedClients::Manager => node.is_some_and(|node| roles.is_manager(node)),
        AllowedClients::RaftMember => node.is_some_and(|node| roles.is_raft_member(node)),
    };
    match (allowed, node) {
        (true, _) => Ok(()),
        (false, Some(node)) => Err(Status::permission_denied(format!("node {node} may not call {path}"))),
        (false, None) => Err(Status::unauthenticated(format!("{path} needs a certificate of this cluster"))),
    }
}

/// A layer that authorizes all calls, and looks up roles in `roles`.
pub fn layer<S>(roles: Arc<dyn Roles>) -> impl Layer<S, Service = AccessService<S>> + Clone {
    layer_fn(move |inner| AccessService { inner, roles: roles.clone() })
}

/// A service behind [`layer`].
#[derive(Clone)]
pub struct AccessService<S> {
    inner: S,
    roles: Arc<dyn Roles>,
}

impl<S> tower::Service<http::Request<Body>> for AccessService<S>
where
    S: tower::Service<http::Request<Body>, Response = http::Response<Body>>,
    S::Future: Send + 'static,
    S::Error: Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Self::Response, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let peer = request.extensions().get::<Peer>().cloned();
        let verdict = match peer {
            Some(peer) => container_access::admit(&mut request, &peer, &*self.roles),
            None => Err(Status::internal("the connection has no peer identity")),
        };
        match verdict {
            Ok(()) => Box::pin(self.inner.call(request)),
            Err(status) => Box::pin(async move { Ok(status.into_http()) }),
        }
    }
}

/// The client of a request that has passed [`layer`].
pub fn peer<T>(request: &tonic::Request<T>) -> Result<Peer, Status> {
    request
        .extensions()
        .get::<Peer>()
        .cloned()
        .ok_or_else(|| Status::internal("the connection has no peer identity"))
}

/// The node that has sent a request.
pub fn calling_node<T>(request: &tonic::Request<T>) -> Result<NodeId, Status> {
    match peer(request)? {
        Peer::Remote { node: Some(node), .. } => Ok(node),
        _ => Err(Status::unauthenticated("this call needs a certificate of this cluster")),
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

#[cfg(test)]
mod tests {
    use super::*;

    struct Cluster;

    impl Roles for Cluster {
        fn is_member(&self, node: NodeId) -> bool {
            node.0 < 10
        }

        fn is_removed(&self, node: NodeId) -> bool {
            node.0 >= 10
        }

        fn is_manager(&self, node: NodeId) -> bool {
            node.0 < 3
        }

        fn is_raft_member(&self, node: NodeId) -> bool {
            node.0 < 4
        }

        fn socket(&self, _: NodeId, _: TaskId) -> ApiSocket {
            ApiSocket::Node
        }
    }

    fn allowed(path: &str, peer: &Peer) -> bool {
        check(path, peer, &Cluster).is_ok()
    }

    #[test]
    fn each_kind_of_client_can_make_its_own_calls_only() {
        let remote = |node: Option<u64>| Peer::Remote {
            addr: ([127, 0, 0, 1], 1).into(),
            node: node.map(NodeId),
            expired: false,
        };
        //                   local  manager worker removed nobody
        let table = [
            ("Agent/TaskLogs", [false, true, false, false, false]),
            ("Builds/Build", [true, false, false, false, false]),
            ("Containers/Enter", [true, false, false, false, false]),
            ("Control/ListNodes", [true, true, false, false, false]),
            ("EventLog/Events", [true, true, false, false, false]),
            ("Dispatcher/Session", [false, true, true, false, false]),
            ("Join/IssueCertificate", [true, true, true, true, true]),
            ("Local/Init", [true, false, false, false, false]),
            ("Raft/Append", [false, true, false, false, false]),
            ("Raft/Call", [false, true, false, false, false]),
            ("Raft2/Append", [false; 5]),
            ("Blobs/Fetch", [false, true, true, false, false]),
            ("Registries/LookUp", [true, true, false, false, false]),
            ("Blobs/Turn", [false, true, true, false, false]),
            ("Agent/Enter", [false, true, false, false, false]),
            ("Tasks/Enter", [true, true, false, false, false]),
            ("Tasks/Ask", [true, true, false, false, false]),
        ];
        let callers = [Peer::Local, remote(Some(1)), remote(Some(5)), remote(Some(50)), remote(None)];
        for (call, expected) in table {
            for (caller, expected) in callers.iter().zip(expected) {
                assert_eq!(allowed(&format!("/rswarm.v1.{call}"), caller), expected, "{call} by {caller:?}");
            }
        }
    }

    #[test]
    fn an_expired_certificate_allows_its_renewal_and_the_log_between_managers() {
        let expired =
            |node| Peer::Remote { addr: ([127, 0, 0, 1], 1).into(), node: Some(NodeId(node)), expired: true };
        let (manager, worker, removed) = (expired(1), expired(5), expired(50));
        let open = |peer: &Peer| -> Vec<&str> {
            let services = ACCESS_RULES.iter().map(|(pattern, _)| pattern.trim_end_matches('*'));
            services.filter(|service| allowed(&format!("{service}Any"), peer)).collect()
        };
        assert_eq!(open(&manager), ["/rswarm.v1.Join/", "/rswarm.v1.Raft/"]);
        assert_eq!(open(&worker), ["/rswarm.v1.Join/"]);
        assert_eq!(open(&removed), ["/rswarm.v1.Join/"], "the call itself refuses nodes that are no members");
    }
}
