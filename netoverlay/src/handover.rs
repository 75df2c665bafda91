//! Hands over the listening sockets for DNS and published ports. An overlay that shuts down passes them to the next
//! one, so that clients arriving in between are queued in the kernel instead of being refused.

use std::{
    collections::BTreeMap,
    os::fd::{AsFd, OwnedFd},
    sync::{Mutex, PoisonError},
    time::Duration,
};

use tokio_util::sync::CancellationToken;

/// The sockets that an overlay leaves to the next one, by purpose.
pub type Sockets = BTreeMap<String, OwnedFd>;

/// A socket that is not claimed by then is closed: its container has exited, or its port is no longer published.
pub(crate) const CLAIM_TIMEOUT: Duration = Duration::from_secs(15);

/// The sockets left by the previous overlay, and later those left to the next one.
#[derive(Debug)]
pub(crate) struct Handover {
    sockets: Mutex<Sockets>,
    stop: CancellationToken,
}

impl Handover {
    /// Starts with the sockets that were left. A socket is left to the next overlay only if `stop` is why it
    /// is no longer used.
    pub fn new(sockets: Sockets, stop: CancellationToken) -> Self {
        Self { sockets: Mutex::new(sockets), stop }
    }

    /// The socket for `what`, if one was left.
    pub fn take<S: From<OwnedFd>>(&self, what: &str) -> Option<S> {
        self.sockets.lock().unwrap_or_else(PoisonError::into_inner).remove(what).map(S::from)
    }

    /// Leaves `socket` to the next overlay if this one stops.
    pub fn leave(&self, what: String, socket: &impl AsFd) {
        if !self.stop.is_cancelled() {
            return;
        }
        match socket.as_fd().try_clone_to_owned() {
            Ok(socket) => {
                self.sockets.lock().unwrap_or_else(PoisonError::into_inner).insert(what, socket);
            }
            Err(error) => tracing::debug!(what, %error, "cannot hand over a socket to the next daemon"),
        }
    }

    /// Removes and returns all sockets.
    pub fn take_all(&self) -> Sockets {
        std::mem::take(&mut self.sockets.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
