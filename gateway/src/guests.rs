//! The places for connections of clients. They are limited, and no single client gets all of them.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;

/// The most connections of clients at the same time.
pub(crate) const CONNECTIONS: usize = 32 << 10;
/// The most of them from one address.
const OF_ONE_MAX: usize = CONNECTIONS / 2;
/// After this silence, a client's machine is asked whether it still has the connection, up to [`PROBES`] times.
const SILENCE: Duration = Duration::from_secs(180);
const PROBE_EVERY: Duration = Duration::from_secs(30);
const PROBES: u32 = 4;
/// The most unsent bytes in a socket. By default, a socket becomes writable only when a third of its buffer has drained, so
/// a slow client would look like a stalled one for minutes.
const UNSENT_MAX: u32 = 128 << 10;

/// The numbers of connections by their clients' addresses.
#[derive(Clone, Default)]
pub(crate) struct Guests(Arc<Mutex<BTreeMap<IpAddr, usize>>>);

/// A place that is taken until this is dropped.
pub(crate) struct Place {
    guests: Guests,
    address: IpAddr,
    _permit: OwnedSemaphorePermit,
}

impl Guests {
    fn all(&self) -> MutexGuard<'_, BTreeMap<IpAddr, usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A place for a client; `None` if it has too many. A proxy that is trusted stands for many clients.
    pub(crate) fn seat(
        &self,
        address: IpAddr,
        is_trusted: bool,
        permit: OwnedSemaphorePermit,
    ) -> Option<Place> {
        let address = network(address);
        let mut all = self.all();
        let count = all.entry(address).or_default();
        if *count >= OF_ONE_MAX && !is_trusted {
            return None;
        }
        *count += 1;
        Some(Place { guests: self.clone(), address, _permit: permit })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut all = self.guests.all();
        if let Some(count) = all.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                all.remove(&self.address);
            }
        }
    }
}

/// The address under which a client is counted. One IPv6 client usually has a whole /64 to choose addresses from.
pub(crate) fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6((address.to_bits() >> 64 << 64).into()),
        address => address,
    }
}

/// Prepares a client's connection. If its machine is gone without a word, it ends: a web socket may be silent for days, and
/// would keep its place for ever.
pub(crate) fn prepare(stream: &TcpStream) -> io::Result<()> {
    use rustix::net::sockopt::{set_socket_keepalive, set_tcp_keepcnt, set_tcp_keepidle, set_tcp_keepintvl};
    stream.set_nodelay(true)?;
    socket2::SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_MAX)?;
    set_tcp_keepidle(stream, SILENCE)?;
    set_tcp_keepintvl(stream, PROBE_EVERY)?;
    set_tcp_keepcnt(stream, PROBES)?;
    Ok(set_socket_keepalive(stream, true)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;
    use tokio::sync::Semaphore;

    #[tokio::test]
    async fn one_client_never_gets_all_places() {
        let (places, guests) = (Arc::new(Semaphore::new(CONNECTIONS)), Guests::default());
        let seat = |address: &str, is_trusted| {
            let permit = places.clone().try_acquire_owned().expect("there is room");
            guests.seat(address.parse().expect("an address"), is_trusted, permit)
        };
        let mut taken: Vec<Place> = std::iter::from_fn(|| seat("192.0.2.1", false)).collect();
        assert_eq!((taken.len(), places.available_permits()), (OF_ONE_MAX, CONNECTIONS - OF_ONE_MAX));
        assert!(seat("192.0.2.2", false).is_some() && seat("192.0.2.1", true).is_some());
        taken.pop();
        assert!(seat("192.0.2.1", false).is_some(), "a place is free again");
        taken.clear();
        assert!(guests.all().is_empty() && places.available_permits() == CONNECTIONS);
    }

    #[tokio::test]
    async fn a_client_that_is_gone_is_asked_for() {
        use rustix::net::sockopt::{socket_keepalive, tcp_keepidle};
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("it has an address");
        let (client, accepted) = tokio::join!(TcpStream::connect(address), listener.accept());
        let (_client, (accepted, _)) = (client.expect("it listens"), accepted.expect("a client"));
        prepare(&accepted).expect("it is open");
        assert!(socket_keepalive(&accepted).expect("it is open"));
        assert_eq!(tcp_keepidle(&accepted).expect("it is open"), SILENCE);
    }
}
