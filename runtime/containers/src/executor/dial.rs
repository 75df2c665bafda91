//! Connections to a container's own ports, made inside its network namespace.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::{fs, thread};

use rswarm_shim::protocol::{RunningRecord, start_ticks};
use rustix::net::{AddressFamily, SocketFlags, SocketType};
use tokio::net::{TcpSocket, TcpStream};

use super::run_blocking;

/// Connects to `port` on the container's loopback interface.
pub(super) async fn connect(running: &RunningRecord, port: u16) -> io::Result<TcpStream> {
    let running = running.clone();
    let (v4_socket, v6_socket) = run_blocking(move || create_netns_sockets(&running)).await?;
    let v4 = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port);
    let rejected = match connect_socket(v4_socket, v4).await {
        Ok(stream) => return Ok(stream),
        Err(error) => error,
    };
    let Some(socket) = v6_socket else { return Err(rejected) };
    // The IPv4 error is reported, because servers rarely listen on IPv6 alone.
    connect_socket(socket, SocketAddr::new(IpAddr::V6(Ipv6Addr::LOCALHOST), port)).await.map_err(|_| rejected)
}

/// Connects to one of the container's addresses.
pub(super) async fn connect_to(running: &RunningRecord, address: SocketAddr) -> io::Result<TcpStream> {
    let running = running.clone();
    let (v4_socket, v6_socket) = run_blocking(move || create_netns_sockets(&running)).await?;
    let socket = if address.is_ipv4() { Some(v4_socket) } else { v6_socket };
    connect_socket(socket.ok_or(io::ErrorKind::AddrNotAvailable)?, address).await
}

async fn connect_socket(socket: OwnedFd, to: SocketAddr) -> io::Result<TcpStream> {
    TcpSocket::from_std_stream(socket.into()).connect(to).await
}

/// Creates sockets in the container's network namespace: one for IPv4, and one for IPv6 if available. A socket stays
/// in the namespace in which it was created, so only a short-lived thread enters it.
fn create_netns_sockets(running: &RunningRecord) -> io::Result<(OwnedFd, Option<OwnedFd>)> {
    let namespace = fs::File::open(format!("/proc/{}/ns/net", running.pid))?;
    if start_ticks(running.pid) != Some(running.start_ticks) {
        // The container's PID has been reused by another process.
        return Err(io::Error::new(io::ErrorKind::NotFound, "the container has exited"));
    }
    let visit = thread::Builder::new().name("netns".into()).spawn(move || {
        let kind = Some(rustix::thread::LinkNameSpaceType::Network);
        rustix::thread::move_into_link_name_space(std::os::fd::AsFd::as_fd(&namespace), kind)?;
        let socket = |family| {
            let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
            rustix::net::socket_with(family, SocketType::STREAM, flags, None)
        };
        Ok((socket(AddressFamily::INET)?, socket(AddressFamily::INET6).ok()))
    })?;
    visit.join().map_err(|_| io::Error::other("the thread that enters the container panicked"))?
}
