//! The gateway's listening sockets. Each port has separate IPv4 and IPv6 sockets, so that IPv6 can be added alongside a
//! socket inherited from an older version without refusing any connection.

use crate::sockets;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::os::fd::OwnedFd;

/// Listening sockets, by their addresses.
pub(super) type Listeners = BTreeMap<SocketAddr, TcpListener>;

/// The state of the gateway's ports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PortStatus {
    /// The ports that the routes need.
    pub required_ports: BTreeSet<u16>,
    /// The addresses on which the gateway cannot listen, with the error.
    pub unavailable: BTreeMap<SocketAddr, String>,
}

/// The addresses on which the gateway listens for a port.
pub(super) fn listen_addresses(port: u16) -> [SocketAddr; 2] {
    [(Ipv4Addr::UNSPECIFIED, port).into(), (Ipv6Addr::UNSPECIFIED, port).into()]
}

/// Opens the sockets for the wanted ports that are not `open` yet.
pub(super) fn open_missing(
    desired_ports: &BTreeSet<u16>,
    open: &BTreeSet<SocketAddr>,
) -> (Listeners, PortStatus) {
    let mut listeners = Listeners::new();
    let mut unavailable = BTreeMap::new();
    for addr in
        desired_ports.iter().flat_map(|port| listen_addresses(*port)).filter(|addr| !open.contains(addr))
    {
        match sockets::listen(addr) {
            Ok(listener) => drop(listeners.insert(addr, listener)),
            Err(error) if addr.is_ipv6() && sockets::lacks_ipv6(&error) => {}
            Err(error) => drop(unavailable.insert(addr, error.to_string())),
        }
    }
    (listeners, PortStatus { required_ports: desired_ports.clone(), unavailable })
}

/// The sockets that a former gateway has handed over.
pub(super) fn inherit_listeners(sockets: Vec<OwnedFd>) -> std::io::Result<Listeners> {
    let inherit = |socket| {
        let listener = TcpListener::from(socket);
        sockets::raise_backlog(&listener)?;
        Ok((listener.local_addr()?, listener))
    };
    sockets.into_iter().map(inherit).collect()
}
