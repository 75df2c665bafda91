//! Limits the connections through a node's published ports. All ports share a pool. When that is empty, each can still
//! take a part of a reserve, so that a busy port does not close the others.

use std::sync::Arc;

use rustix::process::{Resource, getrlimit};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The size of the shared pool.
const SHARED_MAX: usize = 16 << 10;
/// The ratio of the shared pool to the reserve, and of the reserve to one port's part.
const RESERVE_DIVISOR: usize = 8;

/// The limit of a node.
#[derive(Clone)]
pub(super) struct NodeConnections {
    shared: Arc<Semaphore>,
    reserve: Arc<Semaphore>,
    reserve_per_port: usize,
}

/// The limit of one port.
pub(super) struct PortConnections {
    node: NodeConnections,
    reserve_part: Arc<Semaphore>,
}

/// Counts one connection until it is dropped.
pub(super) struct Permit {
    _node: OwnedSemaphorePermit,
    _port: Option<OwnedSemaphorePermit>,
}

impl Default for NodeConnections {
    /// A connection needs two file descriptors, so a quarter of them remains for the rest of the daemon.
    fn default() -> Self {
        let descriptors = getrlimit(Resource::Nofile).current;
        Self::new(descriptors.map_or(SHARED_MAX, |max| SHARED_MAX.min(max as usize / 3)))
    }
}

impl NodeConnections {
    fn new(shared: usize) -> Self {
        let reserve = shared / RESERVE_DIVISOR;
        Self {
            shared: Arc::new(Semaphore::new(shared)),
            reserve: Arc::new(Semaphore::new(reserve)),
            reserve_per_port: reserve / RESERVE_DIVISOR,
        }
    }

    pub(super) fn for_port(&self) -> PortConnections {
        PortConnections { node: self.clone(), reserve_part: Arc::new(Semaphore::new(self.reserve_per_port)) }
    }
}

impl PortConnections {
    pub(super) fn try_acquire(&self) -> Option<Permit> {
        if let Ok(shared) = self.node.shared.clone().try_acquire_owned() {
            return Some(Permit { _node: shared, _port: None });
        }
        let part = self.reserve_part.clone().try_acquire_owned().ok()?;
        let reserve = self.node.reserve.clone().try_acquire_owned().ok()?;
        Some(Permit { _node: reserve, _port: Some(part) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_that_takes_all_it_can_leaves_connections_for_others() {
        let node = NodeConnections::new(128);
        let ports: [PortConnections; 9] = std::array::from_fn(|_| node.for_port());
        let exhaust = |port: &PortConnections| std::iter::from_fn(|| port.try_acquire()).collect::<Vec<_>>();

        let permits = ports.each_ref().map(exhaust);
        assert_eq!(permits.each_ref().map(Vec::len), [130, 2, 2, 2, 2, 2, 2, 2, 0]);
        drop(permits);
        assert_eq!(exhaust(&ports[1]).len(), 130);
    }
}
