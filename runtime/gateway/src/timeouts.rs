//! Timeouts for client connections. They limit inactivity, not a request's duration: a slow link is not an attack.

use crate::request_line::RequestLine;
use crate::stream::Stream;
use bytes::Bytes;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, sleep_until};

/// The maximum size of a request's headers, in bytes.
pub(crate) const HEADER_BYTES_MAX: usize = 64 << 10;
/// The HTTP/2 receive window of a stream, which limits an upload to this much per round trip.
pub(crate) const RECEIVE_WINDOW_BYTES: u32 = 1 << 20;

/// The timeouts for client connections.
#[derive(Clone, Copy, Debug)]
pub struct ClientTimeouts {
    /// The maximum idle time between two requests.
    pub idle_timeout: Duration,
    /// The maximum time from the first byte of a request to the end of its headers.
    pub header_timeout: Duration,
    /// The idle timeout while the client is sending a request body.
    pub body: Duration,
    /// How long the client can go without reading a response.
    pub send: Duration,
}

impl Default for ClientTimeouts {
    fn default() -> Self {
        let seconds = Duration::from_secs;
        Self {
            idle_timeout: seconds(180),
            header_timeout: seconds(10),
            body: seconds(60),
            send: seconds(600),
        }
    }
}

/// The state of a client's connection.
pub(crate) struct ConnectionActivity {
    timeouts: ClientTimeouts,
    state: Mutex<State>,
}

struct State {
    /// The number of in-flight requests.
    requests: usize,
    /// Whether there has been any request.
    has_served: bool,
    /// Whether part of the request headers has arrived. Never set for HTTP/2, where this is not known.
    has_partial_headers: bool,
    is_http2: bool,
    /// When the connection became idle, or the headers started.
    since: Instant,
    /// When the client stopped reading a response.
    blocked_since: Option<Instant>,
    /// The bytes received since the headers started (HTTP/1 only).
    header: Vec<u8>,
    line: RequestLine,
    /// The number of open request bodies and tunnels. While nonzero, incoming bytes are not assumed to be headers.
    open_bodies: usize,
    /// The send timeout of the latest request's route, if it overrides the default.
    send_timeout: Option<Duration>,
    resets_unless_shut_down: bool,
}

/// The maximum capacity of the header buffer that an idle connection retains.
const HEADER_BUFFER_RETAINED_MAX: usize = 4 << 10;

/// A guard that marks a request as in flight.
pub(crate) struct RequestGuard(Arc<ConnectionActivity>);

impl ConnectionActivity {
    pub(crate) fn new(timeouts: ClientTimeouts, is_http2: bool) -> Arc<Self> {
        let state = State {
            requests: 0,
            has_served: false,
            has_partial_headers: false,
            is_http2,
            since: Instant::now(),
            blocked_since: None,
            header: Vec::new(),
            line: RequestLine::Done,
            open_bodies: 0,
            send_timeout: None,
            resets_unless_shut_down: false,
        };
        Arc::new(Self { timeouts, state: Mutex::new(state) })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Marks a request as in flight until the result is dropped.
    pub(crate) fn begin(self: &Arc<Self>) -> RequestGuard {
        let mut state = self.state();
        state.requests += 1;
        state.has_served = true;
        if !std::mem::take(&mut state.has_partial_headers) {
            // This request was pipelined, so the buffered header bytes belong to an earlier request.
            state.header.clear();
        }
        drop(state);
        RequestGuard(self.clone())
    }

    /// Whether the current request has a `Content-Length` header. This is not known for a pipelined request.
    pub(crate) fn has_content_length(&self) -> bool {
        has_content_length(&self.state().header)
    }

    /// Records that a request has a body or may become a tunnel.
    pub(crate) fn begin_body(&self) {
        self.state().open_bodies += 1;
    }

    /// Records that a body has been read completely.
    pub(crate) fn end_body(&self) {
        let mut state = self.state();
        state.open_bodies = state.open_bodies.saturating_sub(1);
    }

    pub(crate) fn set_send_timeout(&self, timeout: Option<Duration>) {
        self.state().send_timeout = timeout;
    }

    /// Makes the connection end with a reset if it is dropped without an orderly shutdown.
    pub(crate) fn reset_unless_shut_down(&self) {
        self.state().resets_unless_shut_down = true;
    }

    /// Records bytes from the client. Returns a percent-encoded copy if the request target needs encoding.
    fn record_read(&self, bytes: &[u8]) -> Option<Vec<u8>> {
        let mut state = self.state();
        // Reads do not count as activity on HTTP/2, or control frames would keep the connection from going idle.
        if state.requests > 0 || state.is_http2 {
            return None;
        }
        if !state.has_partial_headers {
            state.since = Instant::now();
            state.has_partial_headers = true;
            state.header.clear();
            state.line = if state.open_bodies == 0 { RequestLine::Start } else { RequestLine::Done };
        }
        if state.header.len() < HEADER_BYTES_MAX {
            state.header.extend_from_slice(bytes);
        }
        state.line.encode(bytes)
    }

    fn record_write(&self, is_blocked: bool) {
        let mut state = self.state();
        state.blocked_since =
            if is_blocked { state.blocked_since.or_else(|| Some(Instant::now())) } else { None };
    }

    /// The deadline of the timeout that currently applies, if any.
    fn deadline(&self) -> Option<Instant> {
        let state = self.state();
        let (since, limit) = match state.blocked_since {
            Some(since) => (since, state.send_timeout.unwrap_or(self.timeouts.send)),
            None if state.requests > 0 => return None,
            None if state.has_partial_headers => (state.since, self.timeouts.header_timeout),
            None => (state.since, self.timeouts.idle_timeout),
        };
        Some(since + limit)
    }

    /// Waits until the connection has received a request. Must be polled in the same way as [`Self::wait_for_timeout`].
    pub(crate) async fn wait_for_first_request(&self) {
        poll_fn(|_| if self.state().has_served { Poll::Ready(()) } else { Poll::Pending }).await;
    }

    /// Waits until the client times out. Must be polled after the connection, in the same task, since nothing else
    /// wakes it when the state changes.
    pub(crate) async fn wait_for_timeout(&self) {
        let mut sleep = pin!(sleep_until(Instant::now() + self.timeouts.idle_timeout));
        poll_fn(|cx| {
            loop {
                let Some(deadline) = self.deadline() else { return Poll::Pending };
                // Reset the timer now only if the deadline moved earlier. A later deadline is applied when the timer
                // fires, which avoids a reset on every request.
                if deadline < sleep.deadline() {
                    sleep.as_mut().reset(deadline);
                }
                ready!(sleep.as_mut().poll(cx));
                if deadline <= sleep.deadline() {
                    return Poll::Ready(());
                }
                sleep.as_mut().reset(deadline);
            }
        })
        .await;
    }
}

impl Drop for RequestGuard {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.requests -= 1;
        state.since = Instant::now();
        if state.header.capacity() > HEADER_BUFFER_RETAINED_MAX {
            state.header = Vec::new();
        }
    }
}

/// Whether the headers at the start of these bytes include `Content-Length`.
fn has_content_length(bytes: &[u8]) -> bool {
    const CONTENT_LENGTH_PREFIX: &[u8] = b"content-length:";
    let lines = bytes.trim_ascii_start().split(|byte| *byte == b'\n');
    let mut header = lines.take_while(|line| !line.trim_ascii_end().is_empty());
    header.any(|line| {
        line.get(..CONTENT_LENGTH_PREFIX.len())
            .is_some_and(|name| name.eq_ignore_ascii_case(CONTENT_LENGTH_PREFIX))
    })
}

/// A client connection that records its activity.
pub(crate) struct MonitoredStream<S: Stream> {
    stream: S,
    activity: Arc<ConnectionActivity>,
    /// Request bytes whose target was percent-encoded, and that hyper has not read yet.
    encoded: Bytes,
    is_shut_down: bool,
}

impl<S: Stream> MonitoredStream<S> {
    pub(crate) fn new(stream: S, activity: Arc<ConnectionActivity>) -> Self {
        Self { stream, activity, encoded: Bytes::new(), is_shut_down: false }
    }

    fn track_write<T>(&self, result: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        self.activity.record_write(result.is_pending());
        result
    }
}

impl<S: Stream> Drop for MonitoredStream<S> {
    fn drop(&mut self) {
        if !self.is_shut_down && self.activity.state().resets_unless_shut_down {
            self.stream.reset_on_drop();
        }
    }
}

impl<S: Stream> AsyncRead for MonitoredStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.encoded.is_empty() {
            let before = buffer.filled().len();
            ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
            let bytes = Some(&buffer.filled()[before..]).filter(|bytes| !bytes.is_empty());
            let Some(encoded) = bytes.and_then(|bytes| self.activity.record_read(bytes)) else {
                return Poll::Ready(Ok(()));
            };
            buffer.set_filled(before);
            self.encoded = encoded.into();
        }
        let length = self.encoded.len().min(buffer.remaining());
        buffer.put_slice(&self.encoded.split_to(length));
        Poll::Ready(Ok(()))
    }
}

impl<S: Stream> AsyncWrite for MonitoredStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.track_write(result)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write_vectored(cx, parts);
        self.track_write(result)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_flush(cx);
        self.track_write(result)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.is_shut_down = result.is_ready();
        self.track_write(result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_length_is_detected_only_in_request_headers() {
        for (text, names) in [
            ("POST / HTTP/1.1\r\nhost: a\r\nCONTENT-length: 5\r\n\r\n", true),
            ("\r\nPOST / HTTP/1.1\ncontent-length:5\n\n", true),
            ("POST / HTTP/1.1\r\nx-content-length: 5\r\n\r\ncontent-length: 5\r\n", false),
            ("", false),
        ] {
            assert_eq!(has_content_length(text.as_bytes()), names, "{text}");
        }
    }

    #[test]
    fn an_http2_client_that_only_acknowledges_pings_is_idle() {
        let activity = ConnectionActivity::new(ClientTimeouts::default(), true);
        drop(activity.begin());
        let deadline = activity.deadline();
        activity.record_read(b"the answer to a ping");
        assert_eq!(activity.deadline(), deadline);
    }

    #[test]
    fn headers_of_a_pipelined_request_are_not_tracked() {
        let activity = ConnectionActivity::new(ClientTimeouts::default(), false);
        let header = b"POST / HTTP/1.1\r\ncontent-length: 0\r\n\r\n";
        for _ in 0..2 {
            activity.record_read(header);
            let first = activity.begin();
            assert!(activity.has_content_length());
            activity.record_read(header);
            drop(first);
            let second = activity.begin();
            assert!(!activity.has_content_length());
            drop(second);
        }
    }
}
