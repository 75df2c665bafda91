//! Clients attached to a container's live output. A client that reads too slowly is disconnected, unless the
//! container is configured to block on it.

use std::io;
use std::mem;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};

use crate::log::Stream;
use crate::sys;

/// An attached client.
pub struct Attachment {
    client: RawFd,
    /// For standard output and standard error.
    sinks: [Option<OwnedFd>; 2],
    /// The container blocks until this client has read everything.
    is_waited_for: bool,
    /// Output that the client has yet to read.
    rest: [Vec<u8>; 2],
    lags: bool,
}

impl Attachment {
    /// A client with one or two descriptors to write to.
    pub fn new(client: RawFd, fds: Vec<OwnedFd>, is_waited_for: bool) -> io::Result<Self> {
        let mut fds = fds.into_iter();
        let mut sinks = [None, None];
        for sink in &mut sinks {
            let Some(fd) = fds.next() else { break };
            sys::set_nonblocking(&fd)?;
            *sink = Some(fd);
        }
        Ok(Self { client, sinks, is_waited_for, rest: Default::default(), lags: false })
    }

    pub fn client(&self) -> RawFd {
        self.client
    }

    /// The descriptors with pending output, which must drain before the container can continue.
    pub fn full(&self) -> impl Iterator<Item = RawFd> {
        let sinks = self.sinks.iter().zip(&self.rest).filter(|(_, rest)| !rest.is_empty());
        sinks.filter_map(|(sink, _)| sink.as_ref().map(AsRawFd::as_raw_fd))
    }

    /// Writes the output that is still pending.
    pub fn flush_pending(&mut self) {
        for stream in [Stream::Stdout, Stream::Stderr] {
            let rest = mem::take(&mut self.rest[stream as usize]);
            if !rest.is_empty() {
                self.write(stream, &rest);
            }
        }
    }

    /// Stops blocking the container on this client.
    pub fn stop_waiting(&mut self) {
        self.is_waited_for = false;
        self.flush_pending();
    }

    fn write(&mut self, stream: Stream, bytes: &[u8]) {
        let sink = &mut self.sinks[stream as usize];
        let Some(fd) = sink else { return };
        // SAFETY: pointer and length of a live buffer.
        let count = unsafe { libc::write(fd.as_raw_fd(), bytes.as_ptr().cast(), bytes.len()) };
        let taken = usize::try_from(count).unwrap_or(0);
        if taken == bytes.len() {
            return;
        }
        let closed = count < 0 && io::Error::last_os_error().raw_os_error() == Some(libc::EPIPE);
        if self.is_waited_for && !closed {
            self.rest[stream as usize] = bytes[taken..].to_vec();
            return;
        }
        *sink = None;
        self.lags |= !closed;
    }
}

/// Forwards the container's output to all clients.
pub fn broadcast(attachments: &mut [Attachment], stream: Stream, bytes: &[u8]) {
    for attachment in attachments {
        attachment.write(stream, bytes);
    }
}

/// Removes the clients that were too slow, and returns them.
pub fn lagging(attachments: &mut Vec<Attachment>) -> Vec<RawFd> {
    let gone = attachments.iter().filter(|attachment| attachment.lags).map(Attachment::client).collect();
    attachments.retain(|attachment| !attachment.lags);
    gone
}
