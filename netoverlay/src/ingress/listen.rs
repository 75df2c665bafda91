//! The listening sockets of published ports.
//!
//! IPv4 and IPv6 use separate sockets. This way an IPv4 socket inherited from the previous daemon keeps its queued
//! clients, and a host without IPv6 needs no special case.

use std::{
    io,
    net::{IpAddr, Ipv6Addr, SocketAddr},
};

use socket2::{Domain, Socket, Type};

use crate::table::{Protocol, PublishedPort};

/// The listen backlog. It equals the default of `net.core.somaxconn`, at which the kernel caps any backlog.
const BACKLOG: i32 = 4096;

/// The addresses to bind for `listen`: the IPv4 wildcard stands for both families.
pub(super) fn bind_addresses(listen: IpAddr) -> impl Iterator<Item = IpAddr> {
    let is_wildcard = listen.is_ipv4() && listen.is_unspecified();
    [listen].into_iter().chain(is_wildcard.then_some(Ipv6Addr::UNSPECIFIED.into()))
}

/// Returns the `inherited` socket, or opens a nonblocking socket for `address`. `None` if the kernel has no IPv6.
pub(super) fn open(
    address: SocketAddr,
    port: &PublishedPort,
    inherited: Option<Socket>,
) -> io::Result<Option<Socket>> {
    let socket = match inherited.map_or_else(|| bind(address, port), Ok) {
        Err(error) if address.is_ipv6() && error.raw_os_error() == Some(libc::EAFNOSUPPORT) => {
            return Ok(None);
        }
        socket => socket?,
    };
    if port.protocol == Protocol::Tcp {
        // Also raises the backlog of an inherited socket.
        socket.listen(BACKLOG)?;
    }
    Ok(Some(socket))
}

fn bind(address: SocketAddr, port: &PublishedPort) -> io::Result<Socket> {
    let protocol = port.protocol;
    let kind = if protocol == Protocol::Tcp { Type::STREAM } else { Type::DGRAM };
    let socket = Socket::new(Domain::for_address(address), kind.nonblocking(), None)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    // Use `IP_FREEBIND`, because the address exists only on some nodes and might appear later, such as when a VPN comes
    // up.
    match port.host_ip {
        Some(IpAddr::V4(_)) => socket.set_freebind_v4(true)?,
        Some(IpAddr::V6(_)) => socket.set_freebind_v6(true)?,
        None => {}
    }
    socket.set_reuse_address(protocol == Protocol::Tcp)?;
    socket.bind(&address.into())?;
    Ok(socket)
}
