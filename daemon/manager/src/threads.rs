//! Dedicated threads for urgent work: two for the Raft log, so that nothing delays a leader's heartbeats, and one for
//! the leader's decisions. [`run_with_priority`] prioritizes work that all nodes wait for. If the daemon is privileged
//! enough, these threads also get a higher OS priority. A separate pool serves other nodes, so that local requests do
//! not queue behind requests from a thousand nodes.

use rswarm_base::idle_memory;
use rustix::process::{getpid, getpriority_process, setpriority_process};
use std::io;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinError;

/// The `nice` adjustment for high-priority threads.
const NICE: i32 = -5;

/// The runtime for the Raft log. It has two threads, so that one can send heartbeats while the other is busy with large
/// entries.
static LOG_RUNTIME: LazyLock<io::Result<Runtime>> = LazyLock::new(|| build_priority_runtime("log", 2));
static LEADER_RUNTIME: LazyLock<io::Result<Runtime>> = LazyLock::new(|| build_priority_runtime("leader", 1));
/// The runtime that serves other nodes on the control port, with one thread per CPU.
static PORT_RUNTIME: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    idle_memory::watch(&mut Builder::new_multi_thread()).thread_name("port").enable_all().build()
});

fn build_priority_runtime(name: &str, threads: usize) -> io::Result<Runtime> {
    let started = AtomicUsize::new(0);
    // Use the main thread's nice value as the baseline. On Linux, the value is per thread, and the process ID refers to
    // the main thread.
    let normal = getpriority_process(Some(getpid()))?;
    idle_memory::watch(&mut Builder::new_multi_thread())
        .worker_threads(threads)
        .thread_name(name)
        .on_thread_start(move || {
            // Only the worker threads, which start first, get a higher priority. Later threads do non-urgent blocking
            // work (disk I/O, applying entries, snapshots). Reset their inherited priority, or they could starve the
            // threads that serve heartbeats.
            let is_worker = started.fetch_add(1, Ordering::Relaxed) < threads;
            // Raising the priority fails without `CAP_SYS_NICE`, which is harmless.
            let _ = setpriority_process(None, if is_worker { normal + NICE } else { normal });
        })
        .enable_all()
        .build()
}

/// Runs `work` on a blocking thread with raised OS priority. Meant for work that all nodes wait for, which should take
/// precedence over work for a single node.
pub async fn run_with_priority<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    rswarm_base::background::spawn_blocking(|| {
        let _priority = PriorityGuard::begin();
        work()
    })
    .await
}

/// Raises the current thread's priority, if permitted, until dropped.
struct PriorityGuard(bool);

impl PriorityGuard {
    fn begin() -> Self {
        Self(rustix::process::nice(NICE).is_ok())
    }
}

impl Drop for PriorityGuard {
    fn drop(&mut self) {
        if self.0 {
            // Lowering the priority is always permitted.
            let _ = rustix::process::nice(-NICE);
        }
    }
}

/// The runtime that runs the Raft log and its connections.
pub fn log_runtime() -> io::Result<&'static Handle> {
    handle(&LOG_RUNTIME)
}

/// The thread that runs the control loop and schedules table deltas.
pub fn leader_runtime() -> io::Result<&'static Handle> {
    handle(&LEADER_RUNTIME)
}

/// The threads that serve the control port.
pub fn port_runtime() -> io::Result<&'static Handle> {
    handle(&PORT_RUNTIME)
}

fn handle(runtime: &'static io::Result<Runtime>) -> io::Result<&'static Handle> {
    let copied = |error: &io::Error| io::Error::new(error.kind(), error.to_string());
    runtime.as_ref().map(Runtime::handle).map_err(copied)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocking_threads_do_not_inherit_the_priority() {
        let runtime = build_priority_runtime("test", 1).unwrap();
        let priority = || getpriority_process(None).unwrap();
        let from_worker =
            runtime.spawn(async move { rswarm_base::background::spawn_blocking(priority).await });
        assert_eq!(runtime.block_on(from_worker).unwrap().unwrap(), priority());
    }
}
