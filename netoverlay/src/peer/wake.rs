//! A queue into the data thread, which sleeps in `poll`: adding an entry wakes it through an eventfd.

use std::{
    io, mem,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    sync::{Mutex, PoisonError},
};

use rustix::event::EventfdFlags;

/// A queue that wakes the data thread when an entry is added. Its senders bound its length: at most one entry per
/// stream, and one per call in progress.
#[derive(Debug)]
pub(super) struct WakeQueue<T> {
    eventfd: OwnedFd,
    /// The queued entries; `None` once the data thread has exited.
    queue: Mutex<Option<Vec<T>>>,
}

impl<T> WakeQueue<T> {
    pub fn new() -> io::Result<Self> {
        let eventfd = rustix::event::eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        Ok(Self { eventfd, queue: Mutex::new(Some(Vec::new())) })
    }

    /// Adds an entry and wakes the data thread. If the thread has exited, the entry is dropped.
    pub fn send(&self, item: T) {
        let first = {
            let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
            let Some(queue) = &mut *queue else { return };
            queue.push(item);
            queue.len() == 1
        };
        if first {
            // Fails only when the counter is full, and then the thread is being woken already.
            let _ = rustix::io::write(&self.eventfd, &1u64.to_ne_bytes());
        }
    }

    /// Takes all entries and resets the eventfd.
    pub fn take(&self) -> Vec<T> {
        // Read before the queue is emptied, so that an entry added in between wakes the thread again.
        let _ = rustix::io::read(&self.eventfd, &mut [0; 8]);
        let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        queue.as_mut().map(mem::take).unwrap_or_default()
    }

    /// Closes the queue when the thread exits. Queued and later entries are dropped, so that their callers do not wait
    /// for a response.
    pub fn close(&self) {
        let waited = self.queue.lock().unwrap_or_else(PoisonError::into_inner).take();
        drop(waited);
    }
}

impl<T> AsFd for WakeQueue<T> {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.eventfd.as_fd()
    }
}
