//! Spawns async tasks and blocking work.
//!
//! The runtime's code for a task is about 5 KB, and is monomorphized for each future type and each kind of scheduler.
//! Boxing gives all futures with the same output the same type, which reduces the binary size.

use futures_util::future::BoxFuture;
use tokio::task::JoinHandle;

/// [`tokio::spawn`] with a boxed future, for tasks that are not spawned many times per second.
pub fn spawn<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    let work: BoxFuture<'static, T> = Box::pin(work);
    tokio::spawn(work)
}

/// [`tokio::task::spawn_blocking`] with a boxed closure.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
    tokio::task::spawn_blocking(work)
}
