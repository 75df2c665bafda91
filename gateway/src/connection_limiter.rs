//! Limits client connections, both in total and per client.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::net::TcpStream;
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
const UNSENT_MAX: u32 = 128 << 10;

/// The number of connections per client address.
#[derive(Clone, Default)]
pub(crate) struct ConnectionLimiter(Arc<Mutex<BTreeMap<IpAddr, usize>>>);

/// A permit for one connection, released on drop.
pub(crate) struct ConnectionPermit {
    limiter: ConnectionLimiter,
    address: IpAddr,
    _permit: OwnedSemaphorePermit,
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
        let mut all = self.lock_counts();
        let count = all.entry(address).or_default();
        if *count >= CONNECTIONS_PER_CLIENT_MAX && !is_trusted {
            return None;
        }
        *count += 1;
        Some(ConnectionPermit { limiter: self.clone(), address, _permit: permit })
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut all = self.limiter.lock_counts();
        if let Some(count) = all.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                all.remove(&self.address);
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

/// Sets the socket options of a client connection. TCP keepalive closes it if the client's machine disappears: a
/// WebSocket may be idle for days, and would otherwise hold its permit forever.
pub(crate) fn set_socket_options(stream: &TcpStream) -> io::Result<()> {
    use rustix::net::sockopt::{set_socket_keepalive, set_tcp_keepcnt, set_tcp_keepidle, set_tcp_keepintvl};
    stream.set_nodelay(true)?;
    socket2::SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_MAX)?;
    set_tcp_keepidle(stream, KEEPALIVE_IDLE)?;
    set_tcp_keepintvl(stream, KEEPALIVE_INTERVAL)?;
    set_tcp_keepcnt(stream, KEEPALIVE_PROBES)?;
    Ok(set_socket_keepalive(stream, true)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;
    use tokio::sync::Semaphore;

    #[tokio::test]
    async fn one_client_cannot_take_all_permits() {
        let (permits, limiter) = (Arc::new(Semaphore::new(CONNECTIONS_MAX)), ConnectionLimiter::default());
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

    #[tokio::test]
    async fn tcp_keepalive_is_enabled_for_clients() {
        use rustix::net::sockopt::{socket_keepalive, tcp_keepidle};
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("it has an address");
        let (client, accepted) = tokio::join!(TcpStream::connect(address), listener.accept());
        let (_client, (accepted, _)) = (client.expect("it listens"), accepted.expect("a client"));
        set_socket_options(&accepted).expect("it is open");
        assert!(socket_keepalive(&accepted).expect("it is open"));
        assert_eq!(tcp_keepidle(&accepted).expect("it is open"), KEEPALIVE_IDLE);
    }
}
