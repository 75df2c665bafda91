//! Per-socket concurrency limits. A container that exhausts its own limits blocks neither other containers nor the
//! host's clients.

use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

/// The stream permits shared by all containers.
static CONTAINER_STREAMS: Semaphore = Semaphore::const_new(1_024);
/// The copy permits shared by all containers. A node allows 32 concurrent copies; the rest are for host clients.
static CONTAINER_COPIES: Semaphore = Semaphore::const_new(24);
static CONTAINER_LARGE_BODIES: Semaphore = Semaphore::const_new(4);

pub(crate) struct SocketLimits {
    /// The maximum number of open connections. Clients keep theirs open, especially to follow events or logs.
    pub(crate) connections: usize,
    /// Limits exec and attach sessions, and the connections of buildx.
    pub(crate) streams: Limiter,
    /// Limits archive copies from and to containers.
    pub(crate) copies: Limiter,
    /// Limits large bodies held in memory. Parsed as JSON, they take many times their size.
    pub(crate) large_bodies: Limiter,
}

impl SocketLimits {
    /// The limits for the host's socket, or for `docker-addr`.
    pub(crate) fn for_host() -> Self {
        Self {
            connections: 1_024,
            streams: Limiter::new(1_024, None),
            copies: Limiter::new(32, None),
            large_bodies: Limiter::new(4, None),
        }
    }

    /// The limits for the clients in a container, or for one login or token.
    pub(crate) fn for_container() -> Self {
        Self {
            connections: 256,
            streams: Limiter::new(128, Some(&CONTAINER_STREAMS)),
            copies: Limiter::new(8, Some(&CONTAINER_COPIES)),
            large_bodies: Limiter::new(1, Some(&CONTAINER_LARGE_BODIES)),
        }
    }
}

/// Limits the concurrency of one kind of work.
#[derive(Clone)]
pub(crate) struct Limiter {
    socket_permits: Arc<Semaphore>,
    shared_permits: Option<&'static Semaphore>,
}

/// An acquired permit, which is released on drop.
pub(crate) struct Permit {
    _socket_permit: OwnedSemaphorePermit,
    _shared_permit: Option<SemaphorePermit<'static>>,
}

impl Limiter {
    fn new(socket_max: usize, common: Option<&'static Semaphore>) -> Self {
        Self { socket_permits: Arc::new(Semaphore::new(socket_max)), shared_permits: common }
    }

    /// Waits for a permit. This always succeeds eventually, because the semaphores are never closed.
    pub(crate) async fn acquire(&self) -> Option<Permit> {
        // Take the per-socket permit first, so that a container never queues for more shared permits than its limit.
        let socket_permit = self.socket_permits.clone().acquire_owned().await.ok()?;
        let common = match self.shared_permits {
            Some(common) => Some(common.acquire().await.ok()?),
            None => None,
        };
        Some(Permit { _socket_permit: socket_permit, _shared_permit: common })
    }

    /// Acquires a permit if one is available.
    pub(crate) fn try_acquire(&self) -> Option<Permit> {
        let socket_permit = self.socket_permits.clone().try_acquire_owned().ok()?;
        let common = match self.shared_permits {
            Some(common) => Some(common.try_acquire().ok()?),
            None => None,
        };
        Some(Permit { _socket_permit: socket_permit, _shared_permit: common })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_container_cannot_take_all_permits() {
        let greedy = SocketLimits::for_container();
        let other = SocketLimits::for_container();
        let machine = SocketLimits::for_host();
        let kinds: [fn(&SocketLimits) -> Limiter; 3] =
            [|share| share.streams.clone(), |share| share.copies.clone(), |share| share.large_bodies.clone()];
        for kind in kinds {
            let greedy = kind(&greedy);
            let taken: Vec<Permit> = std::iter::from_fn(|| greedy.try_acquire()).collect();
            assert!(!taken.is_empty());
            assert!(kind(&other).try_acquire().is_some() && kind(&machine).try_acquire().is_some());
            drop(taken);
            assert!(greedy.try_acquire().is_some(), "its places are free again");
        }
    }

    #[test]
    fn containers_share_a_total_limit() {
        static COMMON: Semaphore = Semaphore::const_new(3);
        let containers = [(); 2].map(|()| Limiter::new(2, Some(&COMMON)));
        let taken = containers.each_ref().map(|limiter| (limiter.try_acquire(), limiter.try_acquire()));
        assert!(matches!(taken, [(Some(_), Some(_)), (Some(_), None)]));
    }
}
