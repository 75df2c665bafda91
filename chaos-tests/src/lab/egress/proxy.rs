//! Relays the nodes' TCP connections and DNS queries from the switch to the host's network.

use std::{
    io,
    net::{self, IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    thread,
    time::Duration,
};

use anyhow::{Context, Result, anyhow, bail};
use rustix::net::sockopt;
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream, UdpSocket},
    sync::{Semaphore, oneshot},
    time::{sleep, timeout},
};

use super::{DNS_PORT, PROXY_PORT, Upstream, resolv_conf, upstream_of};
use crate::lab::{process::Process, record::Subnet};

/// The concurrency limits. Together they stay below the usual limit of 1024 open files.
const CONNECTIONS_MAX: usize = 400;
const QUERIES_MAX: usize = 100;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(8);
/// The timeout for one DNS server.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// The idle time before keepalive probes, which detect the connections of a node that has lost power.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
/// The delay after a socket error, which is most likely a lack of descriptors or memory.
const RETRY_DELAY: Duration = Duration::from_millis(50);
const DATAGRAM_BYTES_MAX: usize = 64 << 10;

/// The proxy's sockets on the switch.
pub(super) struct Proxy {
    subnet: Subnet,
    connections: net::TcpListener,
    queries: net::UdpSocket,
}

impl Proxy {
    /// Opens the sockets. Call it in the switch's network namespace.
    pub fn bind(subnet: Subnet) -> io::Result<Self> {
        let connections = net::TcpListener::bind((subnet.switch(), PROXY_PORT))?;
        connections.set_nonblocking(true)?;
        let queries = net::UdpSocket::bind((subnet.switch(), DNS_PORT))?;
        queries.set_nonblocking(true)?;
        Ok(Self { subnet, connections, queries })
    }

    /// Relays traffic to the network namespace of the calling thread until `process` exits.
    pub fn serve_until_exit_of(self, process: Process) -> Result<()> {
        let (sender, exit) = oneshot::channel();
        thread::spawn(move || {
            while !process.wait(Duration::from_secs(3600)).unwrap_or(true) {}
            sender.send(())
        });
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.context("cannot start the async runtime")?.block_on(async {
            tokio::select! {
                served = serve_connections(TcpListener::from_std(self.connections)?, self.subnet) => served,
                served = serve_queries(UdpSocket::from_std(self.queries)?) => served,
                _ = exit => Ok(()),
            }
        })
    }
}

async fn serve_connections(listener: TcpListener, subnet: Subnet) -> Result<()> {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let permit = permits.clone().acquire_owned().await?;
        let Ok((mut client, from)) = listener.accept().await else {
            sleep(RETRY_DELAY).await;
            continue;
        };
        tokio::spawn(async move {
            if let Err(error) = relay(&mut client, subnet).await {
                eprintln!("{}: {error:#}", from.ip());
            }
            drop(permit);
        });
    }
}

async fn relay(client: &mut TcpStream, subnet: Subnet) -> Result<()> {
    // Close with a reset unless the relay completes. Only that can report a failure after the handshake, and when
    // the proxy exits, it leaves no orphaned socket that keeps the switch's namespace alive.
    sockopt::set_socket_linger(&*client, Some(Duration::ZERO))?;
    let destination = sockopt::ip_original_dst(&*client).context("cannot read the destination")?;
    let addresses = match upstream_of(destination, subnet) {
        Upstream::Original => vec![destination.into()],
        Upstream::Dns => resolv_conf::host_servers(),
        Upstream::Rejected => bail!("connections to {destination} are not allowed"),
    };
    let mut server = connect(&addresses).await?;
    sockopt::set_socket_keepalive(&*client, true)?;
    sockopt::set_tcp_keepidle(&*client, KEEPALIVE_IDLE)?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let copied = copy_bidirectional(client, &mut server).await;
    copied.with_context(|| format!("the connection to {destination} failed"))?;
    Ok(sockopt::set_socket_linger(&*client, None)?)
}

/// Connects to the first address that accepts.
async fn connect(addresses: &[SocketAddr]) -> Result<TcpStream> {
    let mut failure = anyhow!("there is no address to connect to");
    for address in addresses {
        failure = match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => anyhow!("cannot connect to {address}: {error}"),
            Err(_) => anyhow!("cannot connect to {address}: timed out"),
        };
    }
    Err(failure)
}

async fn serve_queries(socket: UdpSocket) -> Result<()> {
    let socket = Arc::new(socket);
    let permits = Arc::new(Semaphore::new(QUERIES_MAX));
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    loop {
        let permit = permits.clone().acquire_owned().await?;
        let Ok((length, from)) = socket.recv_from(&mut buffer).await else {
            sleep(RETRY_DELAY).await;
            continue;
        };
        let socket = socket.clone();
        let query = buffer[..length].to_vec();
        tokio::spawn(async move {
            match resolve(&query).await {
                // A lost response is retried by the client.
                Ok(response) => drop(socket.send_to(&response, from).await),
                Err(error) => eprintln!("{}: {error:#}", from.ip()),
            }
            drop(permit);
        });
    }
}

/// Returns the response of the first of the host's DNS servers that sends one.
async fn resolve(query: &[u8]) -> Result<Vec<u8>> {
    let servers = resolv_conf::host_servers();
    for server in &servers {
        if let Ok(Ok(response)) = timeout(QUERY_TIMEOUT, exchange(*server, query)).await {
            return Ok(response);
        }
    }
    bail!("no response from this machine's DNS servers, {servers:?}")
}

async fn exchange(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    socket.send(query).await?;
    let mut response = vec![0; DATAGRAM_BYTES_MAX];
    let length = socket.recv(&mut response).await?;
    response.truncate(length);
    Ok(response)
}
