//! Hands over the listening sockets for DNS and published ports from a stopping overlay to its successor. Clients that
//! connect in between are queued in the kernel instead of being refused.

use std::{
    collections::BTreeMap,
    os::fd::{AsFd, OwnedFd},
    sync::{Mutex, PoisonError},
    time::Duration,
};

use tokio_util::sync::CancellationToken;

/// The sockets that an overlay hands over to its successor, keyed by purpose.
pub type Sockets = BTreeMap<String, OwnedFd>;

/// An inherited socket that stays unclaimed this long is closed: its container has exited, or its port was unpublished.
pub(crate) const CLAIM_TIMEOUT: Duration = Duration::from_secs(15);

/// Holds the sockets inherited from the previous overlay, and at shutdown the sockets for the next overlay.
#[derive(Debug)]
pub(crate) struct Handover {
    sockets: Mutex<Sockets>,
    stop: CancellationToken,
}

impl Handover {
    /// Starts with the inherited sockets. A socket is handed over to the next overlay only if it is released after
    /// `stop` was canceled.
    pub fn new(sockets: Sockets, stop: CancellationToken) -> Self {
        Self { sockets: Mutex::new(sockets), stop }
    }

    /// Takes the inherited socket for `name`, if any.
    pub fn take<S: From<OwnedFd>>(&self, name: &str) -> Option<S> {
        self.sockets.lock().unwrap_or_else(PoisonError::into_inner).remove(name).map(S::from)
    }

    /// Hands `socket` over to the next overlay if the current overlay is shutting down.
    pub fn hand_over(&self, what: String, socket: &impl AsFd) {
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
