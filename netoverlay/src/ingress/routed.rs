//! Connections from this node's gateway to local and remote tasks. The gateway chooses the task; peers allow access
//! only to the ports listed in the table.
//!
//! On a network where the gateway has an address, its connections run through the network like those of a container,
//! and outlive the daemon. On other networks, the daemon relays connections to other nodes.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr, SocketAddrV4},
    time::Duration,
};

use tokio::{
    net::{TcpSocket, TcpStream, UnixStream},
    time::timeout,
};

use super::{
    CONNECT_TIMEOUT, Ingress,
    stream_header::Request,
    tcp::{Unreachable, download, upload},
};
use crate::{
    peer::{OpenError, Stream},
    table::{NetworkId, NodeId, Protocol, RoutedPort, Table},
};

/// The timeout for connecting from the gateway's own address. On timeout, the connection is retried without that
/// source address, which the task's node might not know yet.
const DIRECT_CONNECT_TIMEOUT: Duration = Duration::from_millis(300);

/// A connection of a gateway to a task.
pub enum TaskConnection {
    /// The socket is connected to the task, and no longer depends on the daemon.
    Local(TcpStream),
    /// The task is on another node, and the daemon relays the connection.
    Remote(RelayedStream),
}

/// A stream to a task on another node.
pub struct RelayedStream(Stream);

/// Why a connection to a task failed.
#[derive(Debug, thiserror::Error)]
pub enum TaskConnectError {
    /// The port is not a routed port in the table.
    #[error("no route to this task and port")]
    Unknown,
    /// The task did not respond.
    #[error("connection timed out")]
    Timeout,
    /// The connection to a local task failed.
    #[error(transparent)]
    Local(#[from] io::Error),
    /// The task's node cannot be reached.
    #[error(transparent)]
    NodeUnreachable(#[from] OpenError),
    /// The task on another node refused the connection.
    #[error("connection refused")]
    RemoteRefused,
}

impl TaskConnectError {
    /// `true` if the task refused the connection, `false` if the task is currently unreachable.
    pub fn is_rejection(&self) -> bool {
        match self {
            Self::Local(error) => error.kind() == io::ErrorKind::ConnectionRefused,
            Self::RemoteRefused => true,
            Self::Unknown | Self::Timeout | Self::NodeUnreachable(_) => false,
        }
    }
}

/// Whether `request` targets a task on `node` at a port that an HTTP route exposes.
pub(super) fn is_routed_task(table: &Table, request: &Request, node: &NodeId) -> bool {
    request.protocol == Protocol::Tcp
        && node_of(table, request.network, request.target).is_some_and(|task_node| task_node == *node)
}

fn routed_ports(table: &Table, network: NetworkId, target_port: u16) -> impl Iterator<Item = &RoutedPort> {
    table.routed_ports.iter().filter(move |port| port.network == network && port.target_port == target_port)
}

/// The node that runs `task`, if an HTTP route exposes that address and port.
fn node_of(table: &Table, network: NetworkId, task: SocketAddrV4) -> Option<NodeId> {
    let mut backends = routed_ports(table, network, task.port()).flat_map(|port| &port.backends);
    backends.find(|backend| backend.address == *task.ip()).map(|backend| backend.node.clone())
}

impl Ingress {
    /// Sockets that connect to tasks of a network from the gateway's address there.
    pub(crate) fn gateway_sockets(
        &self,
        network: NetworkId,
        count: usize,
    ) -> io::Result<Vec<std::net::TcpStream>> {
        let gateway_address = self.view.borrow().table.gateway_of(&self.node, network);
        let gateway_address =
            gateway_address.ok_or_else(|| io::Error::from(io::ErrorKind::AddrNotAvailable))?;
        self.connector.sockets(network, gateway_address, count)
    }

    /// Connects from the gateway's own address, if it has one.
    async fn connect_directly(&self, network: NetworkId, task: SocketAddrV4) -> Option<TcpStream> {
        let socket = TcpSocket::from_std_stream(self.gateway_sockets(network, 1).ok()?.pop()?);
        timeout(DIRECT_CONNECT_TIMEOUT, socket.connect(task.into())).await.ok()?.ok()
    }

    /// Connects to a task of a routed service. The task sees the address of the HTTP gateway or of the network's
    /// gateway, because one connection carries many clients' requests. Client addresses are in the request headers.
    pub(crate) async fn connect_routed(
        &self,
        network: NetworkId,
        task: SocketAddrV4,
    ) -> Result<TaskConnection, TaskConnectError> {
        let mut view = self.view.clone();
        // Wait for routes: a restarted daemon has none yet, but the running gateway still sends requests.
        let has_routes =
            view.wait_for(|view| routed_ports(&view.table, network, task.port()).next().is_some());
        let _ = timeout(CONNECT_TIMEOUT, has_routes).await;
        let node = node_of(&self.view.borrow().table, network, task).ok_or(TaskConnectError::Unknown)?;
        if let Some(connected) = self.connect_directly(network, task).await {
            return Ok(TaskConnection::Local(connected));
        }
        let client = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        if node == self.node {
            let connected = timeout(CONNECT_TIMEOUT, self.connector.connect(network, client, task)).await;
            return Ok(TaskConnection::Local(connected.map_err(|_| TaskConnectError::Timeout)??));
        }
        let request = Request { protocol: Protocol::Tcp, network, target: task, client };
        let opened = timeout(CONNECT_TIMEOUT, self.open_remote_stream(&node, request))
            .await
            .map_err(|_| TaskConnectError::Timeout)?;
        let stream = opened.map_err(|error| match error {
            Unreachable::Open(error) => TaskConnectError::NodeUnreachable(error),
            Unreachable::Reset(_) | Unreachable::Refused | Unreachable::NotPublished => {
                TaskConnectError::RemoteRefused
            }
        })?;
        Ok(TaskConnection::Remote(RelayedStream(stream)))
    }
}

impl RelayedStream {
    /// Relays bytes between the gateway and the task until both have closed.
    pub async fn join(self, mut gateway: UnixStream) {
        let Self(stream) = self;
        let (read, write) = gateway.split();
        // Either error ends both directions, and the gateway learns of it when its socket closes.
        let _ = tokio::try_join!(upload(read, stream.sender), download(stream.receiver, write));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::Backend;

    #[test]
    fn a_gateway_reaches_only_the_ports_of_routes() {
        let network = NetworkId::new(7).unwrap();
        let backend = Backend { node: NodeId::new("a"), address: [10, 50, 0, 2].into() };
        let routed = RoutedPort { network, target_port: 80, backends: vec![backend] };
        let table = Table { routed_ports: vec![routed], ..Table::default() };
        let to = |number, text: &str| node_of(&table, NetworkId::new(number).unwrap(), text.parse().unwrap());
        assert_eq!(to(7, "10.50.0.2:80"), Some(NodeId::new("a")));
        for (number, text) in [(7, "10.50.0.2:81"), (7, "10.50.0.3:80"), (8, "10.50.0.2:80")] {
            assert_eq!(to(number, text), None, "{text}");
        }
        let client = "127.0.0.1:0".parse().unwrap();
        let target = "10.50.0.2:80".parse().unwrap();
        let request = |protocol| Request { protocol, network, target, client };
        assert!(is_routed_task(&table, &request(Protocol::Tcp), &NodeId::new("a")));
        assert!(!is_routed_task(&table, &request(Protocol::Udp), &NodeId::new("a")));
        assert!(!is_routed_task(&table, &request(Protocol::Tcp), &NodeId::new("b")));
    }
}
