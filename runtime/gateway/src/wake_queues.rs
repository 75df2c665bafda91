//! The requests that wait for services that have scaled to zero, and their limits.

use crate::lock::lock;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, Weak};
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

/// The maximum number and total size of queued requests, across all services.
const REQUESTS_MAX: usize = 1_000;
const BYTES_MAX: usize = 64 << 20;
/// How many requests from one queue are forwarded at a time.
const CONCURRENT_FORWARDS_MAX: usize = 100;

pub(crate) struct WakeQueues {
    /// The queues by service ID and port. A queue is dropped with its last request.
    queues: Mutex<BTreeMap<(u64, u16), Weak<Queue>>>,
    pub(crate) requests: Semaphore,
    pub(crate) bytes: Semaphore,
    /// The wake requests not yet sent to the daemon: the client's address by service ID.
    pub(crate) calls: Mutex<BTreeMap<u64, IpAddr>>,
    pub(crate) call_added: Notify,
}

pub(crate) struct Queue {
    /// When a probe last found the service listening. The mutex is FIFO, so the requests waiting for it form the queue.
    pub(crate) listening_at: tokio::sync::Mutex<Option<Instant>>,
    pub(crate) forward_permits: Semaphore,
}

impl Default for WakeQueues {
    fn default() -> Self {
        Self {
            queues: Mutex::default(),
            requests: Semaphore::new(REQUESTS_MAX),
            bytes: Semaphore::new(BYTES_MAX),
            calls: Mutex::default(),
            call_added: Notify::new(),
        }
    }
}

impl WakeQueues {
    pub(crate) fn request_wake(&self, service: u64, client: IpAddr) {
        lock(&self.calls).insert(service, client);
        self.call_added.notify_one();
    }

    pub(crate) fn queue(&self, key: (u64, u16)) -> Arc<Queue> {
        let mut queues = lock(&self.queues);
        queues.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            let queue = Arc::new(Queue {
                listening_at: None.into(),
                forward_permits: Semaphore::new(CONCURRENT_FORWARDS_MAX),
            });
            queues.retain(|_, queue| queue.strong_count() > 0);
            queues.insert(key, Arc::downgrade(&queue));
            queue
        })
    }
}
