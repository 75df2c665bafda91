//! Unbound TCP sockets in a network's namespace. Entering the namespace takes a new thread, which costs more than a
//! connection does, so sockets are created in batches.

use std::{
    io,
    sync::{Mutex, PoisonError},
};

use socket2::{Domain, Protocol, Socket, Type};

use crate::device::netns::Netns;

/// The maximum number of sockets created at once. Batches start small and double, so that a network with few
/// connections holds few descriptors.
const BATCH_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct SocketPool(Mutex<Batch>);

#[derive(Debug, Default)]
struct Batch {
    sockets: Vec<Socket>,
    size: usize,
}

impl SocketPool {
    /// A nonblocking socket that can bind to any address.
    pub(super) fn take(&self, netns: &Netns) -> io::Result<Socket> {
        let mut batch = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(socket) = batch.sockets.pop() {
            return Ok(socket);
        }
        let Batch { sockets, size } = &mut *batch;
        *size = (*size * 2).clamp(1, BATCH_MAX);
        let refill = || {
            let first = transparent_socket()?;
            sockets.extend((1..*size).map_while(|_| transparent_socket().ok()));
            Ok(first)
        };
        netns.run(refill).map_err(io::Error::other)?
    }
}

fn transparent_socket() -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM.nonblocking().cloexec(), Some(Protocol::TCP))?;
    socket.set_ip_transparent_v4(true)?;
    socket.set_reuse_address(true)?;
    // Enable keepalive to detect a container that was removed with unsent data, which sends neither FIN nor RST.
    socket.set_tcp_keepalive(&super::KEEPALIVE)?;
    Ok(socket)
}
