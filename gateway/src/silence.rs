//! Clients that say nothing. Only silence counts, never the duration of a request: a slow line is no attack.

use crate::request_line::RequestLine;
use bytes::Bytes;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, sleep_until};

/// The most bytes in the head of a request.
pub(crate) const HEAD_BYTES_MAX: usize = 64 << 10;

/// The silence that clients are allowed.
#[derive(Clone, Copy, Debug)]
pub struct Patience {
    /// Between two requests.
    pub idle: Duration,
    /// From the first byte of a request to the end of its head.
    pub head: Duration,
    /// While the client sends a body.
    pub within: Duration,
    /// While the client does not read a response.
    pub send: Duration,
}

impl Default for Patience {
    fn default() -> Self {
        let seconds = Duration::from_secs;
        Self { idle: seconds(180), head: seconds(10), within: seconds(60), send: seconds(600) }
    }
}

/// The state of a client's connection.
pub(crate) struct Activity {
    patience: Patience,
    state: Mutex<State>,
}

struct State {
    /// Requests that are being answered.
    requests: usize,
    /// Whether there has been any request.
    has_served: bool,
    /// Whether a part of a head has arrived. With HTTP/2 this is not known, and never set.
    has_begun: bool,
    is_http2: bool,
    /// When the connection became idle, or the head began.
    since: Instant,
    /// When the client stopped taking an answer.
    blocked: Option<Instant>,
    /// The bytes since the head began, with HTTP/1.
    head: Vec<u8>,
    line: RequestLine,
    /// The request bodies and tunnels that have not ended. While there is one, bytes may not belong to a head.
    open_bodies: usize,
    /// The timeout for an unread response, if the last route has its own.
    send_timeout: Option<Duration>,
}

/// The most bytes that an idle connection keeps of its last head.
const HEAD_KEPT: usize = 4 << 10;

/// A request that is being answered.
pub(crate) struct Busy(Arc<Activity>);

impl Activity {
    pub(crate) fn new(patience: Patience, is_http2: bool) -> Arc<Self> {
        let state = State {
            requests: 0,
            has_served: false,
            has_begun: false,
            is_http2,
            since: Instant::now(),
            blocked: None,
            head: Vec::new(),
            line: RequestLine::Done,
            open_bodies: 0,
            send_timeout: None,
        };
        Arc::new(Self { patience, state: Mutex::new(state) })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes a request, until the result is dropped.
    pub(crate) fn begin(self: &Arc<Self>) -> Busy {
        let mut state = self.state();
        state.requests += 1;
        state.has_served = true;
        if !std::mem::take(&mut state.has_begun) {
            // The request came together with the one before.
            state.head.clear();
        }
        drop(state);
        Busy(self.clone())
    }

    /// Whether the head of the present request names the length of its body. Of a request that came together with the
    /// one before, this is not known.
    pub(crate) fn names_length(&self) -> bool {
        names_length(&self.state().head)
    }

    /// Notes that a request has a body or may become a tunnel.
    pub(crate) fn begin_body(&self) {
        self.state().open_bodies += 1;
    }

    /// Notes that a body has been read to its end.
    pub(crate) fn end_body(&self) {
        let mut state = self.state();
        state.open_bodies = state.open_bodies.saturating_sub(1);
    }

    pub(crate) fn set_send_timeout(&self, timeout: Option<Duration>) {
        self.state().send_timeout = timeout;
    }

    /// Notes bytes from the client. Returns their replacement if they have a request target that needs encoding.
    fn heard(&self, bytes: &[u8]) -> Option<Vec<u8>> {
        let mut state = self.state();
        // With HTTP/2, clients also send frames that are no requests, and would never be idle.
        if state.requests > 0 || state.is_http2 {
            return None;
        }
        if !state.has_begun {
            state.since = Instant::now();
            state.has_begun = true;
            state.head.clear();
            state.line = if state.open_bodies == 0 { RequestLine::Start } else { RequestLine::Done };
        }
        if state.head.len() < HEAD_BYTES_MAX {
            state.head.extend_from_slice(bytes);
        }
        state.line.encode(bytes)
    }

    fn wrote(&self, is_blocked: bool) {
        let mut state = self.state();
        state.blocked = if is_blocked { state.blocked.or_else(|| Some(Instant::now())) } else { None };
    }

    /// The end of the present silence, if it has one.
    fn due(&self) -> Option<Instant> {
        let state = self.state();
        let (since, limit) = match state.blocked {
            Some(since) => (since, state.send_timeout.unwrap_or(self.patience.send)),
            None if state.requests > 0 => return None,
            None if state.has_begun => (state.since, self.patience.head),
            None => (state.since, self.patience.idle),
        };
        Some(since + limit)
    }

    /// Returns when the connection has had a request. It has to be polled as [`Self::silence`].
    pub(crate) async fn has_served(&self) {
        poll_fn(|_| if self.state().has_served { Poll::Ready(()) } else { Poll::Pending }).await;
    }

    /// Returns when the client has been silent for too long. It has to be polled after the connection, in the same
    /// task, since nothing else wakes it when the state changes.
    pub(crate) async fn silence(&self) {
        let mut sleep = pin!(sleep_until(Instant::now()));
        poll_fn(|cx| {
            loop {
                let Some(due) = self.due() else { return Poll::Pending };
                if due <= Instant::now() {
                    return Poll::Ready(());
                }
                sleep.as_mut().reset(due);
                ready!(sleep.as_mut().poll(cx));
            }
        })
        .await;
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.requests -= 1;
        state.since = Instant::now();
        if state.head.capacity() > HEAD_KEPT {
            state.head = Vec::new();
        }
    }
}

/// Whether the head at the beginning of these bytes has a `Content-Length`.
fn names_length(bytes: &[u8]) -> bool {
    const NAME: &[u8] = b"content-length:";
    let lines = bytes.trim_ascii_start().split(|byte| *byte == b'\n');
    let mut head = lines.take_while(|line| !line.trim_ascii_end().is_empty());
    head.any(|line| line.get(..NAME.len()).is_some_and(|name| name.eq_ignore_ascii_case(NAME)))
}

/// A client's connection that notes its activity.
pub(crate) struct Watched<S> {
    stream: S,
    activity: Arc<Activity>,
    /// Encoded bytes that have not been read yet.
    encoded: Bytes,
}

impl<S> Watched<S> {
    pub(crate) fn new(stream: S, activity: Arc<Activity>) -> Self {
        Self { stream, activity, encoded: Bytes::new() }
    }

    fn note<T>(&self, wrote: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        self.activity.wrote(wrote.is_pending());
        wrote
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Watched<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.encoded.is_empty() {
            let before = buffer.filled().len();
            ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
            let bytes = Some(&buffer.filled()[before..]).filter(|bytes| !bytes.is_empty());
            let Some(encoded) = bytes.and_then(|bytes| self.activity.heard(bytes)) else {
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

impl<S: AsyncWrite + Unpin> AsyncWrite for Watched<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let wrote = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.note(wrote)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let wrote = Pin::new(&mut self.stream).poll_write_vectored(cx, parts);
        self.note(wrote)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let wrote = Pin::new(&mut self.stream).poll_flush(cx);
        self.note(wrote)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let wrote = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.note(wrote)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_head_of_a_request_names_its_length() {
        for (text, names) in [
            ("POST / HTTP/1.1\r\nhost: a\r\nCONTENT-length: 5\r\n\r\n", true),
            ("\r\nPOST / HTTP/1.1\ncontent-length:5\n\n", true),
            ("POST / HTTP/1.1\r\nx-content-length: 5\r\n\r\ncontent-length: 5\r\n", false),
            ("", false),
        ] {
            assert_eq!(names_length(text.as_bytes()), names, "{text}");
        }
    }

    #[test]
    fn a_client_of_http_2_is_idle_though_it_answers_questions() {
        let activity = Activity::new(Patience::default(), true);
        drop(activity.begin());
        let due = activity.due();
        activity.heard(b"the answer to a ping");
        assert_eq!(activity.due(), due);
    }

    #[test]
    fn the_head_of_a_request_that_came_with_another_is_not_known() {
        let activity = Activity::new(Patience::default(), false);
        let head = b"POST / HTTP/1.1\r\ncontent-length: 0\r\n\r\n";
        for _ in 0..2 {
            activity.heard(head);
            let first = activity.begin();
            assert!(activity.names_length());
            activity.heard(head);
            drop(first);
            let second = activity.begin();
            assert!(!activity.names_length());
            drop(second);
        }
    }
}
