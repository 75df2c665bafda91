//! Limits client connections, both in total and per client.

use crate::workers::WorkerLoadGuard;
use rustix::net::sockopt;
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;

/// The maximum number of concurrent client connections.
pub(crate) const CONNECTIONS_MAX: usize = 32 << 10;
/// The maximum number of connections from one address.
const CONNECTIONS_PER_CLIENT_MAX: usize = CONNECTIONS_MAX / 2;
/// The idle time before the first TCP keepalive probe. Up to [`KEEPALIVE_PROBES`] are sent.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(180);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);
const KEEPALIVE_PROBES: u32 = 4;
/// The limit for unsent bytes in a socket (`TCP_NOTSENT_LOWAT`). By default, a socket becomes writable only when a
/// third of its buffer has drained, so a slow client would appear stalled for minutes.
const UNSENT_BYTES_MAX: u32 = 128 << 10;

/// The number of connections per client address.
#[derive(Clone, Default)]
pub(crate) struct ConnectionLimiter(Arc<Mutex<BTreeMap<IpAddr, usize>>>);

/// A permit for one connection, released on drop.
pub(crate) struct ConnectionPermit {
    limiter: ConnectionLimiter,
    address: IpAddr,
    _permit: OwnedSemaphorePermit,
    _assignment: Option<WorkerLoadGuard>,
}

impl ConnectionLimiter {
    fn lock_counts(&self) -> MutexGuard<'_, BTreeMap<IpAddr, usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a permit, or `None` if the client is at its limit. Trusted proxies are exempt: they serve many clients.
    pub(crate) fn try_acquire(
        &self,
        address: IpAddr,
        is_trusted: bool,
        permit: OwnedSemaphorePermit,
    ) -> Option<ConnectionPermit> {
        let address = client_key(address);
        let mut counts = self.lock_counts();
        let count = counts.entry(address).or_default();
        if *count >= CONNECTIONS_PER_CLIENT_MAX && !is_trusted {
            return None;
        }
        *count += 1;
        Some(ConnectionPermit { limiter: self.clone(), address, _permit: permit, _assignment: None })
    }
}

impl ConnectionPermit {
    /// Counts the connection toward its worker thread's load for as long as the permit is held.
    pub(crate) fn with_assignment(mut self, assignment: Option<WorkerLoadGuard>) -> Self {
        self._assignment = assignment;
        self
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut counts = self.limiter.lock_counts();
        if let Some(count) = counts.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.address);
            }
        }
    }
}

/// The address under which a client is counted. One IPv6 client usually has a whole /64 to choose addresses from.
pub(crate) fn client_key(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6((address.to_bits() >> 64 << 64).into()),
        address => address,
    }
}

/// Sets a connection's socket options unless it inherited them. A connection that was already in the backlog when the
/// listener's options were set has not.
pub(crate) fn ensure_socket_options(socket: &impl AsFd) -> io::Result<()> {
    // `set_socket_options` enables keepalive last, so if it is on, all other options are set too.
    if sockopt::socket_keepalive(socket)? { Ok(()) } else { set_socket_options(socket) }
}

/// Sets the socket options of a client connection. TCP keepalive closes it if the client's machine disappears: a
/// WebSocket may be idle for days, and would otherwise hold its permit forever.
pub(crate) fn set_socket_options(socket: &impl AsFd) -> io::Result<()> {
    sockopt::set_tcp_nodelay(socket, true)?;
    socket2::SockRef::from(socket).set_tcp_notsent_lowat(UNSENT_BYTES_MAX)?;
    sockopt::set_tcp_keepidle(socket, KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(socket, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(socket, KEEPALIVE_PROBES)?;
    Ok(sockopt::set_socket_keepalive(socket, true)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn connections_have_their_options_even_if_they_precede_those_of_the_listener() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        for _ in 0..2 {
            let _client = TcpStream::connect(listener.local_addr().expect("an address")).expect("it listens");
            set_socket_options(&listener).expect("valid options");
            let (stream, _) = listener.accept().expect("a connection");
            ensure_socket_options(&stream).expect("valid options");
            assert_eq!(sockopt::tcp_nodelay(&stream), Ok(true));
            assert_eq!(sockopt::socket_keepalive(&stream), Ok(true));
            assert_eq!(sockopt::tcp_keepidle(&stream), Ok(KEEPALIVE_IDLE));
            assert_eq!(sockopt::tcp_keepintvl(&stream), Ok(KEEPALIVE_INTERVAL));
            assert_eq!(sockopt::tcp_keepcnt(&stream), Ok(KEEPALIVE_PROBES));
            assert_eq!(socket2::SockRef::from(&stream).tcp_notsent_lowat().ok(), Some(UNSENT_BYTES_MAX));
        }
    }
    use tokio::sync::Semaphore;

    #[tokio::test]
    async fn one_client_cannot_take_all_permits() {
        let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        let limiter = ConnectionLimiter::default();
        let try_acquire = |address: &str, is_trusted| {
            let permit = permits.clone().try_acquire_owned().expect("there is room");
            limiter.try_acquire(address.parse().expect("an address"), is_trusted, permit)
        };
        let mut taken: Vec<ConnectionPermit> =
            std::iter::from_fn(|| try_acquire("192.0.2.1", false)).collect();
        assert_eq!(
            (taken.len(), permits.available_permits()),
            (CONNECTIONS_PER_CLIENT_MAX, CONNECTIONS_MAX - CONNECTIONS_PER_CLIENT_MAX)
        );
        assert!(try_acquire("192.0.2.2", false).is_some() && try_acquire("192.0.2.1", true).is_some());
        taken.pop();
        assert!(try_acquire("192.0.2.1", false).is_some(), "a place is free again");
        taken.clear();
        assert!(limiter.lock_counts().is_empty() && permits.available_permits() == CONNECTIONS_MAX);
    }
}
