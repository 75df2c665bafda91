//! Clients attached to a container's live output. A client that reads too slowly is disconnected, unless the
//! container is configured to block on it.

use std::io;
use std::mem;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};

use crate::stream::Stream;
use crate::sys;

/// An attached client.
pub struct AttachedClient {
    client: RawFd,
    /// The client's descriptors for standard output and standard error.
    output_fds: [Option<OwnedFd>; 2],
    /// Whether the container blocks until this client has read all output.
    is_waited_for: bool,
    /// Output that the client has yet to read.
    pending_output: [Vec<u8>; 2],
    is_lagging: bool,
}

impl AttachedClient {
    /// Creates a client whose `fds` receive stdout and, optionally, stderr. With `is_waited_for`, the container blocks
    /// when the client reads too slowly.
    pub fn new(client: RawFd, fds: Vec<OwnedFd>, is_waited_for: bool) -> io::Result<Self> {
        let mut fds = fds.into_iter();
        let mut sinks = [None, None];
        for sink in &mut sinks {
            let Some(fd) = fds.next() else { break };
            sys::set_nonblocking(&fd)?;
            *sink = Some(fd);
        }
        Ok(Self {
            client,
            output_fds: sinks,
            is_waited_for,
            pending_output: Default::default(),
            is_lagging: false,
        })
    }

    pub fn client(&self) -> RawFd {
        self.client
    }

    /// The descriptors with pending output, which must drain before the container can continue.
    pub fn blocked_fds(&self) -> impl Iterator<Item = RawFd> {
        let sinks = self.output_fds.iter().zip(&self.pending_output).filter(|(_, rest)| !rest.is_empty());
        sinks.filter_map(|(sink, _)| sink.as_ref().map(AsRawFd::as_raw_fd))
    }

    /// Writes the output that is still pending.
    pub fn flush_pending(&mut self) {
        for stream in [Stream::Stdout, Stream::Stderr] {
            let pending = mem::take(&mut self.pending_output[stream as usize]);
            if !pending.is_empty() {
                self.write(stream, &pending);
            }
        }
    }

    /// Stops applying backpressure to the container when this client reads too slowly.
    pub fn stop_waiting(&mut self) {
        self.is_waited_for = false;
        self.flush_pending();
    }

    fn write(&mut self, stream: Stream, bytes: &[u8]) {
        let sink = &mut self.output_fds[stream as usize];
        let Some(fd) = sink else { return };
        // SAFETY: the pointer and length come from `bytes`, which outlives the call.
        let count = unsafe { libc::write(fd.as_raw_fd(), bytes.as_ptr().cast(), bytes.len()) };
        let written = usize::try_from(count).unwrap_or(0);
        if written == bytes.len() {
            return;
        }
        let closed = count < 0 && io::Error::last_os_error().raw_os_error() == Some(libc::EPIPE);
        if self.is_waited_for && !closed {
            self.pending_output[stream as usize] = bytes[written..].to_vec();
            return;
        }
        *sink = None;
        self.is_lagging |= !closed;
    }
}

/// Forwards the container's output to all clients.
pub fn broadcast(attachments: &mut [AttachedClient], stream: Stream, bytes: &[u8]) {
    for attachment in attachments {
        attachment.write(stream, bytes);
    }
}

/// Removes the clients that were too slow, and returns them.
pub fn remove_lagging(attachments: &mut Vec<AttachedClient>) -> Vec<RawFd> {
    let lagging =
        attachments.iter().filter(|attachment| attachment.is_lagging).map(AttachedClient::client).collect();
    attachments.retain(|attachment| !attachment.is_lagging);
    lagging
}
