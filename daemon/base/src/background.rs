//! Spawns async tasks and blocking work.
//!
//! The runtime's code for a task is about 5 KB, and is monomorphized for each future type and each kind of scheduler.
//! Boxing gives all futures with the same output the same type, which reduces the binary size.

use crate::idle_memory;
use futures_util::future::BoxFuture;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tonic::Status;

/// [`tokio::spawn`] with a boxed future, for tasks that are not spawned many times per second.
pub fn spawn<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    let work: BoxFuture<'static, T> = Box::pin(work);
    tokio::spawn(work)
}

/// [`tokio::task::spawn_blocking`] with a boxed closure. The thread returns free memory from time to time.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let work: Box<dyn FnOnce() -> T + Send> = Box::new(|| idle_memory::run_watched(work));
    tokio::task::spawn_blocking(work)
}

/// Work on more objects than this does not run directly on the async runtime.
pub const INLINE_OBJECTS_MAX: usize = 100;
/// Builds the responses of list requests.
static LISTINGS: WorkQueue = WorkQueue::new(2);
/// Simulates dry runs, which can take much longer than other requests.
pub static DRY_RUNS: WorkQueue = WorkQueue::new(4);
/// Computes the problems and explanations that `status` and `why` show.
pub static DIAGNOSTICS: WorkQueue = WorkQueue::new(2);

/// Runs work that grows with the cluster on a limited number of blocking threads, so that clients cannot starve
/// heartbeats or published ports. Work whose caller gives up while it is queued never starts.
pub struct WorkQueue(Semaphore);

impl WorkQueue {
    const fn new(threads: usize) -> Self {
        Self(Semaphore::const_new(threads))
    }

    /// Runs `work` once one of the queue's threads is free.
    pub async fn run<T: Send + 'static>(
        &'static self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, tokio::task::JoinError> {
        let permit = self.0.acquire().await;
        spawn_blocking(move || {
            let _permit = permit;
            work()
        })
        .await
    }

    /// Like [`Self::run`], for work that can end early. Its token is canceled when the caller gives up.
    pub async fn run_until_abandoned<T: Send + 'static>(
        &'static self,
        work: impl FnOnce(CancellationToken) -> T + Send + 'static,
    ) -> Result<T, tokio::task::JoinError> {
        let abandoned = CancellationToken::new();
        let _guard = abandoned.clone().drop_guard();
        self.run(move || work(abandoned)).await
    }
}

/// Builds the response to a request that lists `count` objects. Only long lists go through [`LISTINGS`].
pub async fn build_list<T: Send + 'static>(
    count: usize,
    build: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    if count <= INLINE_OBJECTS_MAX {
        return Ok(build());
    }
    LISTINGS.run(build).await.map_err(|error| Status::internal(format!("cannot build the list: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[tokio::test]
    async fn abandoned_work_counts_against_the_limit_until_it_ends() {
        static QUEUE: WorkQueue = WorkQueue::new(1);
        let (release, released) = std::sync::mpsc::channel::<()>();
        assert!(QUEUE.run(move || released.recv()).now_or_never().is_none());
        let (start, started) = std::sync::mpsc::channel();
        assert!(QUEUE.run(move || start.send(())).now_or_never().is_none());
        assert!(started.recv().is_err(), "queued work is dropped with its caller");
        drop(release);
        assert_eq!(QUEUE.run(|| 1).await.unwrap(), 1);
    }

    #[tokio::test]
    async fn work_that_has_started_learns_that_it_was_abandoned() {
        static QUEUE: WorkQueue = WorkQueue::new(1);
        let runtime = tokio::runtime::Handle::current();
        let endless = QUEUE.run_until_abandoned(move |abandoned| runtime.block_on(abandoned.cancelled()));
        assert!(endless.now_or_never().is_none());
        assert!(!QUEUE.run_until_abandoned(|abandoned| abandoned.is_cancelled()).await.unwrap());
    }
}
