//! Creates IPv4 and IPv6 TCP listeners with a large backlog.

use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener};

/// The listen backlog, which holds connections during a daemon restart. The kernel caps it at `somaxconn`.
const BACKLOG: i32 = 4096;

/// Listens on exactly this address. An IPv6 socket accepts no IPv4 clients.
pub fn listen(addr: SocketAddr) -> io::Result<TcpListener> {
    open(addr, true)
}

/// Listens on this address. As in Docker, a wildcard address means both families if the kernel has IPv6.
pub fn listen_dual_stack(addr: SocketAddr) -> io::Result<TcpListener> {
    if !addr.ip().is_unspecified() {
        return listen(addr);
    }
    match open(SocketAddr::new(IpAddr::V6(Ipv6Addr::UNSPECIFIED), addr.port()), false) {
        Err(error) if lacks_ipv6(&error) && addr.is_ipv4() => listen(addr),
        result => result,
    }
}

/// Whether the error only means that this machine has no IPv6.
pub fn lacks_ipv6(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::AFNOSUPPORT | Errno::ADDRNOTAVAIL))
}

fn open(addr: SocketAddr, is_v6_only: bool) -> io::Result<TcpListener> {
    let family = if addr.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(family, SocketType::STREAM, flags, None)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    if addr.is_ipv6() {
        sockopt::set_ipv6_v6only(&socket, is_v6_only)?;
    }
    rustix::net::bind(&socket, &addr)?;
    rustix::net::listen(&socket, BACKLOG)?;
    Ok(socket.into())
}

/// Raises the backlog of a listener inherited from an older version of the daemon.
pub fn raise_backlog(listener: &TcpListener) -> io::Result<()> {
    Ok(rustix::net::listen(listener, BACKLOG)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpStream;
    use std::time::Duration;

    #[test]
    fn hundreds_of_clients_can_wait_to_be_accepted() {
        let listener = listen(SocketAddr::from(([127, 0, 0, 1], 0))).expect("a free port");
        let addr = listener.local_addr().expect("it listens");
        // A connection that overflows the backlog is only retried after a second.
        let connect = |_| TcpStream::connect_timeout(&addr, Duration::from_millis(900));
        (0..300).map(connect).collect::<io::Result<Vec<_>>>().expect("all fit into the backlog");
    }
}
