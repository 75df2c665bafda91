//! Streams a client's request body to a task. Handles the idle timeout, the size limit and `Expect: 100-continue`, and
//! records whether the client caused a failure.

use crate::body::BodyError;
use crate::timeouts::ConnectionActivity;
use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::body::{Body as HttpBody, Frame, Incoming, SizeHint};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

/// How long a body is held back for a task that ignores `Expect: 100-continue`. Matches Go's HTTP client.
const CONTINUE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the rest of a rejected body is read. Stopping at once would reset the connection or the stream before the
/// client has read the response.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a request body is incomplete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UploadError {
    TimedOut,
    Aborted,
    TooLarge,
}

/// The state of a request body, shared with the request handler.
#[derive(Debug)]
pub(crate) struct Upload {
    limit: AtomicU64,
    error: OnceLock<UploadError>,
    /// The idle timeout of the route, if it has its own.
    pub(crate) idle_timeout: OnceLock<Duration>,
    /// Canceled when the task is ready for the body.
    pub(crate) body_requested: CancellationToken,
    /// Canceled when no more of the body will be sent.
    pub(crate) body_finished: CancellationToken,
    /// When the last byte of the request body was forwarded.
    pub(crate) completed_at: OnceLock<Instant>,
    pub(crate) is_http2: bool,
}

/// A request body from a client.
pub(crate) struct ClientBody {
    body: Option<Incoming>,
    upload: Arc<Upload>,
    /// The HTTP/1 connection, until the body has ended.
    connection: Option<Arc<ConnectionActivity>>,
    /// For `Expect: 100-continue`, a future that completes when the body may be read from the client.
    continue_gate: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    received: u64,
    idle_timeout: Duration,
    is_waiting: bool,
    deadline: Option<Pin<Box<Sleep>>>,
}

impl Upload {
    pub(crate) fn set_limit(&self, bytes: u64) {
        self.limit.fetch_min(bytes, Ordering::Relaxed);
    }

    pub(crate) fn error(&self) -> Option<UploadError> {
        self.error.get().copied()
    }
}

impl ClientBody {
    pub(crate) fn new(
        body: Incoming,
        connection: Option<Arc<ConnectionActivity>>,
        idle_timeout: Duration,
        expects_continue: bool,
    ) -> (Self, Arc<Upload>) {
        let body_requested = CancellationToken::new();
        let sent = CancellationToken::new();
        let upload = Arc::new(Upload {
            limit: u64::MAX.into(),
            error: OnceLock::new(),
            idle_timeout: OnceLock::new(),
            body_requested,
            body_finished: sent,
            completed_at: OnceLock::new(),
            is_http2: connection.is_none(),
        });
        let continue_gate = expects_continue.then(|| {
            let body_requested = upload.body_requested.clone();
            Box::pin(async move { drop(timeout(CONTINUE_TIMEOUT, body_requested.cancelled()).await) }) as _
        });
        let body = Some(body);
        let shared = upload.clone();
        (
            Self {
                body,
                upload,
                connection,
                continue_gate,
                received: 0,
                idle_timeout,
                is_waiting: false,
                deadline: None,
            },
            shared,
        )
    }

    fn fail(&self, error: UploadError) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let _ = self.upload.error.set(error);
        Poll::Ready(Some(Err(format!("the request body is incomplete: {error:?}").into())))
    }

    fn poll_idle(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let at = Instant::now() + *self.upload.idle_timeout.get().unwrap_or(&self.idle_timeout);
        let deadline = self.deadline.get_or_insert_with(|| Box::pin(sleep_until(at)));
        // Restart the idle timer when the wait for the client begins, so that backpressure from the task does not count
        // toward it.
        if !std::mem::replace(&mut self.is_waiting, true) {
            deadline.as_mut().reset(at);
        }
        deadline.as_mut().poll(cx)
    }
}

impl HttpBody for ClientBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        if let Some(continue_gate) = &mut self.continue_gate {
            ready!(continue_gate.as_mut().poll(cx));
            self.continue_gate = None;
        }
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let frame = match Pin::new(&mut *body).poll_frame(cx) {
            Poll::Ready(Some(Err(_))) => return self.fail(UploadError::Aborted),
            Poll::Ready(frame) => frame.and_then(Result::ok),
            Poll::Pending => {
                ready!(self.poll_idle(cx));
                return self.fail(UploadError::TimedOut);
            }
        };
        if frame.as_ref().is_none_or(Frame::is_trailers) || body.is_end_stream() {
            self.body = None;
            self.upload.completed_at.get_or_init(Instant::now);
            self.connection.take().inspect(|connection| connection.end_body());
            self.upload.body_finished.cancel();
        }
        self.is_waiting = false;
        self.received += frame.as_ref().and_then(Frame::data_ref).map_or(0, |data| data.len() as u64);
        if self.received > self.upload.limit.load(Ordering::Relaxed) {
            return self.fail(UploadError::TooLarge);
        }
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Incoming::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map(Incoming::size_hint).unwrap_or_default()
    }
}

impl Drop for ClientBody {
    fn drop(&mut self) {
        self.upload.body_finished.cancel();
        let (Some(mut body), connection) = (self.body.take(), self.connection.take()) else { return };
        // Drain the rest of the body to avoid a reset. This is unnecessary for an HTTP/1 client that has stalled or is
        // waiting for 100 Continue.
        let is_sending =
            self.continue_gate.is_none() && self.upload.error().is_none_or(|it| it == UploadError::TooLarge);
        let runtime = tokio::runtime::Handle::try_current().ok();
        let Some(runtime) = runtime.filter(|_| is_sending || connection.is_none()) else { return };
        runtime.spawn(timeout(DRAIN_TIMEOUT, async move {
            while let Some(frame) = body.frame().await {
                if frame.is_err() {
                    return;
                }
            }
            connection.inspect(|connection| connection.end_body());
        }));
    }
}
