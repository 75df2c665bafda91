//! The threads that serve connections, each with its own single-threaded runtime. A request and its upstream connection
//! stay on one thread, and tasks run in FIFO order, so a busy thread reads from all ready sockets and then writes in a
//! burst. A work-stealing runtime finishes one request at a time, and pays to wake the receiver of almost every write.

use std::cell::Cell;
use std::io;
use std::num::NonZero;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// The worker threads of a gateway. They stop, and close their connections, when the last clone is dropped.
#[derive(Clone)]
pub struct Workers(Arc<[Worker]>);

struct Worker {
    runtime: Handle,
    connections: Arc<AtomicUsize>,
    _running: oneshot::Sender<()>,
}

/// Counts a connection toward its worker's load until it is dropped.
pub(crate) struct WorkerLoadGuard(Arc<AtomicUsize>);

thread_local! {
    static INDEX: Cell<usize> = const { Cell::new(0) };
}

impl Workers {
    /// Starts the threads.
    ///
    /// # Errors
    /// If a thread or its runtime cannot be created.
    pub fn start(count: NonZero<usize>) -> io::Result<Self> {
        (0..count.get()).map(Worker::start).collect::<io::Result<_>>().map(Self)
    }

    /// The runtime that accepts connections.
    pub(crate) fn acceptor(&self) -> &Handle {
        &self.0[0].runtime
    }

    /// Assigns a connection to the worker thread with the fewest connections. Also returns that worker's runtime,
    /// unless it is the current thread's.
    pub(crate) fn assign(&self) -> (WorkerLoadGuard, Option<&Handle>) {
        let load = |index: &usize| self.0[*index].connections.load(Ordering::Relaxed);
        let index = (0..self.0.len()).min_by_key(load).unwrap_or_default();
        let Worker { runtime, connections, .. } = &self.0[index];
        connections.fetch_add(1, Ordering::Relaxed);
        (WorkerLoadGuard(connections.clone()), (index != current_index()).then_some(runtime))
    }
}

/// The index of this thread's worker; 0 on any other thread.
pub(crate) fn current_index() -> usize {
    INDEX.get()
}

impl Worker {
    fn start(index: usize) -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let (running, stopped) = oneshot::channel();
        std::thread::Builder::new().name(format!("gateway-{index}")).spawn(move || {
            INDEX.set(index);
            let _ = runtime.block_on(stopped);
        })?;
        Ok(Self { runtime: handle, connections: Arc::default(), _running: running })
    }
}

impl Drop for WorkerLoadGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_connection_goes_to_the_worker_that_has_the_fewest() {
        let workers = Workers::start(NonZero::new(3).expect("not zero")).expect("threads");
        let assign = async |expected: usize| {
            let (assignment, runtime) = workers.assign();
            let index = runtime.unwrap_or(workers.acceptor()).spawn(async { current_index() });
            assert_eq!(index.await.ok(), Some(expected));
            assignment
        };
        let _first = assign(0).await;
        let second = assign(1).await;
        let _third = assign(2).await;
        drop(second);
        assign(1).await;
    }
}
