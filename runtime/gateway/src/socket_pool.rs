//! A pool of unconnected sockets that the daemon has created in the tasks' networks. The gateway uses them to reach
//! tasks while the daemon is down.

use crate::daemon_protocol::{RESPONSE_OK, SOCKETS_MAX, SocketsRequest, receive_response, send_request};
use crate::table::Table;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, TcpStream};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::net::{TcpSocket, UnixStream};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// The number of sockets per network. The daemon is down only briefly, and most requests reuse open connections.
const SOCKETS_PER_NETWORK: usize = SOCKETS_MAX;
/// The timeout for the daemon's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay after a failed request, such as for a network that is still being created. It doubles each time.
const RETRY_DELAY: Duration = Duration::from_millis(500);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60);

/// The spare sockets of all networks.
#[derive(Debug, Default)]
pub(crate) struct SocketPool {
    networks: Mutex<BTreeMap<u32, NetworkSockets>>,
    refill_needed: Notify,
}

/// The sockets of one network.
#[derive(Debug)]
struct NetworkSockets {
    /// The gateway's address on this network, to which the sockets are bound.
    address: Ipv4Addr,
    sockets: Vec<OwnedFd>,
}

impl SocketPool {
    fn networks(&self) -> MutexGuard<'_, BTreeMap<u32, NetworkSockets>> {
        self.networks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Updates the networks from a new routing table. Returns the networks on which the gateway's address changed or
    /// was removed, because connections from the old address are dead.
    pub(crate) fn update_networks(&self, table: &Table) -> BTreeSet<u32> {
        let service_networks = table.services.iter().filter_map(|service| {
            let network = service.tasks.first()?.network;
            Some((network, service.own_address?))
        });
        let desired: BTreeMap<u32, Ipv4Addr> = service_networks.collect();
        let mut networks = self.networks();
        let is_lost = |(network, pool): &(&u32, &NetworkSockets)| desired.get(network) != Some(&pool.address);
        let lost: BTreeSet<u32> = networks.iter().filter(is_lost).map(|(network, _)| *network).collect();
        networks.retain(|network, _| !lost.contains(network));
        for (network, address) in desired {
            networks.entry(network).or_insert_with(|| NetworkSockets { address, sockets: Vec::new() });
        }
        self.refill_needed.notify_one();
        lost
    }

    /// Takes a socket for a network, if one is left.
    pub(crate) fn take(&self, network: u32) -> io::Result<TcpSocket> {
        let socket = self.networks().get_mut(&network).and_then(|pool| pool.sockets.pop());
        self.refill_needed.notify_one();
        let socket = TcpStream::from(socket.ok_or(io::ErrorKind::NetworkUnreachable)?);
        socket.set_nonblocking(true)?;
        Ok(TcpSocket::from_std_stream(socket))
    }

    /// Requests sockets from the daemon at `path` whenever the pool is not full. Never returns.
    pub(crate) async fn fill(&self, path: &Path) {
        let mut delay = RETRY_DELAY;
        loop {
            let mut is_complete = true;
            for (network, address, count) in self.shortfalls() {
                let response = timeout(
                    RESPONSE_TIMEOUT,
                    request_sockets(path, SocketsRequest { network, sockets: count }),
                )
                .await;
                match response.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
                    Ok(sockets) => self.put(network, address, sockets),
                    Err(error) => {
                        tracing::debug!(network, %error, "cannot get sockets for this network from the daemon");
                        is_complete = false;
                    }
                }
            }
            delay = if is_complete { RETRY_DELAY } else { (delay * 2).min(RETRY_DELAY_MAX) };
            tokio::select! {
                () = self.refill_needed.notified() => {}
                () = sleep(delay), if !is_complete => {}
            }
        }
    }

    /// The networks with too few sockets, each with the gateway's address and the number of missing sockets.
    fn shortfalls(&self) -> Vec<(u32, Ipv4Addr, usize)> {
        let networks = self.networks();
        let lacking = networks.iter().filter(|(_, pool)| pool.sockets.len() < SOCKETS_PER_NETWORK);
        lacking
            .map(|(network, pool)| (*network, pool.address, SOCKETS_PER_NETWORK - pool.sockets.len()))
            .collect()
    }

    /// Adds sockets that are bound to the gateway's address on a network.
    pub(crate) fn put(&self, network: u32, address: Ipv4Addr, sockets: Vec<OwnedFd>) {
        if let Some(pool) = self.networks().get_mut(&network).filter(|pool| pool.address == address) {
            pool.sockets.extend(sockets);
        }
    }
}

async fn request_sockets(path: &Path, request: SocketsRequest) -> io::Result<Vec<OwnedFd>> {
    let mut stream = UnixStream::connect(path).await?;
    send_request(&mut stream, &request).await?;
    match receive_response(&stream).await? {
        (RESPONSE_OK, sockets) if !sockets.is_empty() => Ok(sockets),
        _ => Err(io::ErrorKind::NetworkUnreachable.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::{Service, Task};

    fn table(address: Option<[u8; 4]>) -> Table {
        let tasks = vec![Task { network: 7, address: [10, 0, 0, 2].into() }];
        let service = Service { tasks, own_address: address.map(Into::into), ..Service::default() };
        Table { services: vec![service], ..Table::default() }
    }

    fn socket() -> OwnedFd {
        let address = std::net::SocketAddr::from(([127, 0, 0, 1], 0));
        std::net::UdpSocket::bind(address).expect("a free port").into()
    }

    #[test]
    fn sockets_are_kept_as_long_as_the_gateway_has_their_address() {
        let socket_pool = SocketPool::default();
        assert!(socket_pool.update_networks(&table(None)).is_empty());
        assert!(socket_pool.shortfalls().is_empty(), "its connections pass through the daemon");
        let own = [10, 0, 0, 9];
        assert!(socket_pool.update_networks(&table(Some(own))).is_empty());
        assert_eq!(socket_pool.shortfalls(), [(7, own.into(), SOCKETS_PER_NETWORK)]);
        socket_pool.put(7, own.into(), vec![socket()]);
        socket_pool.put(7, [10, 0, 0, 8].into(), vec![socket()]);
        assert!(socket_pool.update_networks(&table(Some(own))).is_empty());
        assert_eq!(socket_pool.shortfalls(), [(7, own.into(), SOCKETS_PER_NETWORK - 1)], "one came too late");
        assert_eq!(socket_pool.update_networks(&table(Some([10, 0, 0, 8]))), [7].into());
        assert_eq!(socket_pool.shortfalls(), [(7, [10, 0, 0, 8].into(), SOCKETS_PER_NETWORK)]);
        assert!(socket_pool.take(7).is_err() && socket_pool.take(8).is_err());
    }
}
