//! Restarts the data thread after a failure, such as a panic on input from a container or a peer. It keeps its socket,
//! devices, routes and commands, and reconnects. The QUIC state and the packet keys are discarded, because they may be
//! inconsistent.

use std::{
    any::Any,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::atomic::Ordering,
    thread,
    time::{Duration, Instant},
};

use super::{Driver, NICE};
use crate::{decide::connection::Input, peer::Event, supervisor::RestartDelay};

/// Why the thread failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error("cannot wait for packets: {0}")]
    Poll(rustix::io::Errno),
    #[error("panic: {0}")]
    Panic(String),
}

impl Driver {
    /// Runs the thread until it is told to stop, and restarts it after failures.
    pub fn run(self) {
        if let Err(error) = rustix::process::setpriority_process(Some(rustix::thread::gettid()), NICE) {
            tracing::debug!(%error, "cannot raise the priority of the overlay's data thread");
        }
        let wake = self.wake.clone();
        self.run_supervised();
        wake.close();
    }

    fn run_supervised(mut self) {
        let mut restart_delay = RestartDelay::default();
        loop {
            let started_at = Instant::now();
            let result = catch_unwind(AssertUnwindSafe(|| self.run_loop()))
                .unwrap_or_else(|panic| Err(Failure::Panic(panic_message(&*panic))));
            let Err(failure) = result else { return };
            if self.stop_deadline.is_some() {
                tracing::error!(%failure, "the overlay's data thread failed while stopping");
                return;
            }
            let pause = restart_delay.next_delay(started_at.elapsed());
            tracing::error!(%failure, ?pause, "the overlay's data thread failed; restarting it");
            self.counters.restarts.fetch_add(1, Ordering::Relaxed);
            thread::sleep(pause);
            self = self.into_restarted(pause, Instant::now());
            // Ignore the error: the event receiver is gone only during shutdown.
            let _ = self.events.send(Event::Restarted { why: failure.to_string() });
        }
    }

    /// Rebuilds the driver after a failure, without its connections. `delay` is how long the thread was paused.
    fn into_restarted(self, delay: Duration, now: Instant) -> Self {
        let Self { config, quic, socket, wake, counters, events, accepted, .. } = self;
        let Self { pending, routes, peers, devices, endpoint, links, .. } = self;
        // The QUIC state might be so corrupt that even dropping it panics.
        if catch_unwind(AssertUnwindSafe(|| drop((endpoint, links)))).is_err() {
            tracing::error!("cannot drop the connections from before the restart; leaking their memory");
        }
        let mut restarted = Self::from_parts(config, quic, socket, wake, counters, events, accepted);
        restarted.pending = pending;
        restarted.devices = devices;
        restarted.peers = peers;
        for slot in 0..restarted.peers.len() {
            restarted.peers[slot].waiting.clear();
            restarted.peers[slot].ping_waiters.clear();
            restarted.handle_input(slot, Input::Reset, now);
            restarted.handle_input(slot, Input::Paused(delay), now);
        }
        restarted.set_routes(routes, now);
        restarted.busy = true;
        restarted
    }
}

/// The message of a panic.
fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "no message".to_owned())
}

/// In tests, a packet that ends with one of these suffixes makes the thread panic.
#[cfg(test)]
pub(super) const CONTAINER_PANIC_SUFFIX: &[u8] = b"from a container: panic";
#[cfg(test)]
pub(super) const PEER_PANIC_SUFFIX: &[u8] = b"from a peer: panic";

#[cfg(test)]
pub(super) fn inject_panic(suffix: &[u8], bytes: &[u8]) {
    assert!(!bytes.ends_with(suffix), "{}", suffix.escape_ascii());
}

#[cfg(test)]
#[path = "restart/tests.rs"]
mod tests;
