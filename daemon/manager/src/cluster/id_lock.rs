//! Serializes the creation of objects. Object IDs are sequential, so concurrent proposals would pick the same ID and all
//! but one would conflict.

use std::time::Duration;
use tokio::sync::{Mutex, MutexGuard};

/// The longest that the control loop waits behind client requests. Some delay lets one reconcile pass cover many writes.
const PRIORITY_WAIT_MAX: Duration = Duration::from_millis(200);

/// A FIFO lock whose queue the control loop can skip, so that a backlog of requests cannot delay failure detection.
#[derive(Default)]
pub(super) struct IdLock {
    queue: Mutex<()>,
    inner: Mutex<()>,
}

/// Releases the ID allocation lock on drop.
pub struct IdGuard<'a> {
    _inner: MutexGuard<'a, ()>,
    _queue: Option<MutexGuard<'a, ()>>,
}

impl IdLock {
    pub(super) async fn lock(&self) -> IdGuard<'_> {
        let queue = self.queue.lock().await;
        IdGuard { _inner: self.inner.lock().await, _queue: Some(queue) }
    }

    pub(super) async fn lock_with_priority(&self) -> IdGuard<'_> {
        let queue = tokio::time::timeout(PRIORITY_WAIT_MAX, self.queue.lock()).await;
        IdGuard { _inner: self.inner.lock().await, _queue: queue.ok() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::join_all;
    use tokio::time::{Instant, sleep};

    #[tokio::test(start_paused = true)]
    async fn the_control_loop_waits_for_the_current_write_but_not_for_the_backlog() {
        let lock = IdLock::default();
        let started = Instant::now();
        let write_time = Duration::from_secs(1);
        let writes = join_all((0..20).map(|_| async {
            let _guard = lock.lock().await;
            sleep(write_time).await;
        }));
        let control_loop = async {
            let _guard = lock.lock_with_priority().await;
            started.elapsed()
        };
        let (_, waited) = tokio::join!(writes, control_loop);
        assert!((write_time..write_time * 2).contains(&waited), "{waited:?}");
    }
}
