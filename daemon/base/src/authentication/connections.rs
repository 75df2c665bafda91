//! The open connections of `api-addr`. At a limit, a new connection replaces the oldest unauthenticated one, so idle
//! anonymous clients cannot keep others out.

use super::locked;
use super::rate_limit::{Source, source_of};
use rswarm_control::model::Identity;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio_util::sync::CancellationToken;

const CONNECTIONS_MAX: usize = 2048;
const SOURCE_CONNECTIONS_MAX: usize = 256;

static OPEN_CONNECTIONS: Mutex<BTreeMap<u64, Entry>> = Mutex::new(BTreeMap::new());
static NEXT_ID: AtomicU64 = AtomicU64::new(1);

struct Entry {
    source: Source,
    client: Option<Identity>,
    close: CancellationToken,
}

/// Counts one connection against the connection limits until the permit is dropped.
pub struct ConnectionPermit {
    /// The connection's unique ID, also stored as the `generation` of its anonymous identity.
    pub id: u64,
}

impl ConnectionPermit {
    /// Admits a connection. At a limit, evicts the oldest unauthenticated connection, or returns `None` if there is
    /// none. `close` is canceled if the new connection is evicted later.
    pub fn try_acquire(address: &str, close: CancellationToken) -> Option<Self> {
        let mut open = locked(&OPEN_CONNECTIONS);
        let source = source_of(address);
        let is_source_full = open.values().filter(|it| it.source == source).count() >= SOURCE_CONNECTIONS_MAX;
        if is_source_full || open.len() >= CONNECTIONS_MAX {
            let (&oldest, _) = open
                .iter()
                .find(|(_, it)| it.client.is_none() && (it.source == source || !is_source_full))?;
            open.remove(&oldest)?.close.cancel();
        }
        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        open.insert(id, Entry { source, client: None, close });
        Some(Self { id })
    }

    /// Returns the identity that last authenticated on this connection.
    pub fn last_client(&self) -> Option<Identity> {
        locked(&OPEN_CONNECTIONS).get(&self.id)?.client.clone()
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        locked(&OPEN_CONNECTIONS).remove(&self.id);
    }
}

/// Records that a client has authenticated on a connection.
pub fn set_client(id: u64, client: &Identity) {
    if let Some(entry) =
        locked(&OPEN_CONNECTIONS).get_mut(&id).filter(|entry| entry.client.as_ref() != Some(client))
    {
        entry.client = Some(client.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_control::model::IdentityKind;

    #[test]
    fn only_unauthenticated_connections_are_evicted() {
        let authenticated = |address| {
            let permit = ConnectionPermit::try_acquire(address, CancellationToken::new())?;
            set_client(permit.id, &Identity::new(IdentityKind::User, "ann"));
            Some(permit)
        };
        let close = CancellationToken::new();
        let _idle = ConnectionPermit::try_acquire("192.0.2.1", close.clone());
        let permits: Vec<_> = (0..300).filter_map(|_| authenticated("192.0.2.1")).collect();
        assert_eq!((permits.len(), close.is_cancelled()), (SOURCE_CONNECTIONS_MAX, true));
        assert!(authenticated("192.0.2.2").is_some());
        drop(permits);
        assert!(authenticated("192.0.2.1").is_some());
    }
}
