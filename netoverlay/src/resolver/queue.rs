//! Limits the concurrent upstream queries of one container, and queues the others.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit},
    time::timeout,
};

/// How long a query may be queued: its client retries after 5 s.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Debug)]
pub(super) struct Queue {
    capacity: Arc<Semaphore>,
    in_flight_permits: Arc<Semaphore>,
}

/// One query's entry in the queue, released on drop.
#[derive(Debug)]
pub(super) struct QueueEntry {
    in_flight_permits: Arc<Semaphore>,
    _permit: OwnedSemaphorePermit,
}

impl Queue {
    pub fn new(in_flight: usize, waiting: usize) -> Self {
        Self {
            capacity: Arc::new(Semaphore::new(in_flight + waiting)),
            in_flight_permits: Arc::new(Semaphore::new(in_flight)),
        }
    }

    /// Enqueues a query, unless the queue is full.
    pub fn try_enqueue(&self) -> Option<QueueEntry> {
        let permit = self.capacity.clone().try_acquire_owned().ok()?;
        Some(QueueEntry { in_flight_permits: self.in_flight_permits.clone(), _permit: permit })
    }
}

impl QueueEntry {
    /// Waits for a permit to send the query upstream; `None` on timeout. The query counts as in flight until the permit
    /// is dropped.
    pub async fn acquire_permit(&self) -> Option<SemaphorePermit<'_>> {
        timeout(QUEUE_TIMEOUT, self.in_flight_permits.acquire()).await.ok()?.ok()
    }
}

#[cfg(test)]
mod tests {
    use std::{future::poll_fn, task::Poll};

    use super::*;

    #[tokio::test]
    async fn a_query_waits_until_another_one_is_answered() {
        let queue = Queue::new(1, 1);
        let first = queue.try_enqueue().unwrap();
        let second = queue.try_enqueue().unwrap();
        assert!(queue.try_enqueue().is_none(), "there is no third place");
        let first_permit = first.acquire_permit().await.unwrap();
        let mut waiting = std::pin::pin!(second.acquire_permit());
        let is_waiting = poll_fn(|cx| Poll::Ready(waiting.as_mut().poll(cx).is_pending())).await;
        assert!(is_waiting, "the first question is under way");
        drop(first_permit);
        assert!(waiting.await.is_some());
        drop(first);
        assert!(queue.try_enqueue().is_some());
    }
}
