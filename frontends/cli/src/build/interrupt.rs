//! Catches termination signals during a build, so that temporary files are removed and the terminal is restored.
//!
//! Tokio's handlers cannot be uninstalled, and would disable Ctrl-C for the push or deployment that follows.

use anyhow::{Context as _, Result};
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};
use std::sync::atomic::{AtomicBool, Ordering};

static SIGNAL_RECEIVED: AtomicBool = AtomicBool::new(false);

/// Records SIGINT and SIGTERM until it is dropped. A repeated signal ends the process at once.
pub struct InterruptGuard(Vec<(Signal, SigAction)>);

impl InterruptGuard {
    pub fn install() -> Result<Self> {
        let flags = SaFlags::SA_RESTART | SaFlags::SA_RESETHAND;
        let action = SigAction::new(SigHandler::Handler(record), flags, SigSet::empty());
        let mut guard = Self(Vec::new());
        for signal in [Signal::SIGINT, Signal::SIGTERM] {
            // SAFETY: the handler only stores to an atomic, which is async-signal-safe.
            let previous = unsafe { sigaction(signal, &action) }.context("cannot handle signals")?;
            guard.0.push((signal, previous));
        }
        Ok(guard)
    }

    pub fn was_received(&self) -> bool {
        SIGNAL_RECEIVED.load(Ordering::Relaxed)
    }
}

impl Drop for InterruptGuard {
    fn drop(&mut self) {
        for (signal, previous) in &self.0 {
            // SAFETY: this restores the action that the kernel returned.
            let _ = unsafe { sigaction(*signal, previous) };
        }
    }
}

extern "C" fn record(_: std::ffi::c_int) {
    SIGNAL_RECEIVED.store(true, Ordering::Relaxed);
}
