//! Follows a task's response to its end, and judges it as its client would. A status of 200 says little about a gRPC
//! call, or about a body that breaks off or stalls.

use crate::canary::{Attempt, Outcome, Phase, Quality};
use crate::counts::Counters;
use crate::silence::Silence;
use crate::upload::Upload;
use bytes::Bytes;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderValue, UPGRADE};
use http::{HeaderMap, Response, StatusCode};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::time::Instant;

/// The media types of responses that may have nothing to send for any time.
const EVENT_STREAM_TYPES: [&str; 3] =
    ["text/event-stream", "application/x-ndjson", "multipart/x-mixed-replace"];

/// What a request says about the response that its client wants.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expectation {
    WebSocket,
    /// A gRPC call that has to end in time.
    Deadline,
    Any,
}

/// Reports on one response to the metrics, and to a canary's analysis. Dropping it before [`Self::end`] means that the
/// client has left.
pub(crate) struct ResponseWatch {
    counters: Arc<Counters>,
    attempt: Option<Attempt>,
    upload: Option<Arc<Upload>>,
    header_quality: Quality,
    awaits_grpc_status: bool,
    /// Whether the response looks good so far, and is of no use to its client until it ends.
    must_finish: bool,
    silence: Silence,
}

/// A task's response body. Dropping it before its end means that the client has left.
pub(crate) struct WatchedBody {
    body: Incoming,
    watch: Option<ResponseWatch>,
}

impl Expectation {
    pub(crate) fn of(request: &HeaderMap) -> Self {
        if request.get(UPGRADE).is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"websocket")) {
            Self::WebSocket
        } else if request.contains_key("grpc-timeout") {
            Self::Deadline
        } else {
            Self::Any
        }
    }
}

impl ResponseWatch {
    pub(crate) fn begin(
        response: &Response<Incoming>,
        expectation: Expectation,
        counters: Arc<Counters>,
        attempt: Option<Attempt>,
        upload: Option<Arc<Upload>>,
    ) -> Self {
        let status = response.status();
        let content_type = response.headers().get(CONTENT_TYPE).map_or(&[][..], HeaderValue::as_bytes);
        let grpc_variant = content_type.strip_prefix(b"application/grpc");
        let grpc_status = grpc_variant.and_then(|_| grpc_quality(response.headers()));
        let header_quality = match status.as_u16() {
            500..600 => Quality::Failed,
            400..500 => Quality::Rejected,
            200..400 if expectation == Expectation::WebSocket => Quality::Rejected,
            300..400 if status != StatusCode::NOT_MODIFIED => Quality::Redirected,
            _ => grpc_status.unwrap_or(Quality::Good),
        };
        if header_quality == Quality::Failed && !status.is_server_error() {
            counters.add_broken();
        }

        let phase = if status == StatusCode::SWITCHING_PROTOCOLS { Phase::Tunnel } else { Phase::Body };
        if let Some(attempt) = &attempt {
            attempt.begin_response(header_quality, phase);
        }

        let has_stream_type = match grpc_variant {
            Some(_) => expectation != Expectation::Deadline,
            None => EVENT_STREAM_TYPES.iter().any(|name| content_type.starts_with(name.as_bytes())),
        };
        let may_idle = has_stream_type && !response.headers().contains_key(CONTENT_LENGTH);
        let must_finish = header_quality == Quality::Good && phase == Phase::Body && !may_idle;
        if must_finish {
            counters.begin_body();
        }

        // gRPC-Web has its trailers inside the body.
        let awaits_grpc_status =
            grpc_status.is_none() && grpc_variant.is_some_and(|variant| !variant.starts_with(b"-web"));
        let silence = Silence::default();
        Self { counters, attempt, upload, header_quality, awaits_grpc_status, must_finish, silence }
    }

    pub(crate) fn wrap(self, body: Incoming) -> WatchedBody {
        let mut watched = WatchedBody { body, watch: Some(self) };
        if watched.body.is_end_stream() {
            watched.end(None);
        }
        watched
    }

    /// Records that the client has all of the response so far, and waits for more.
    pub(crate) fn await_data(&mut self) {
        if self.silence.since().is_some() {
            return;
        }
        let now = Instant::now();
        self.silence.begin(now);
        if let Some(attempt) = &self.attempt {
            attempt.await_data(now);
        }
    }

    pub(crate) fn receive_data(&mut self) {
        if self.silence.since().is_none() && self.attempt.is_none() {
            return;
        }
        let now = Instant::now();
        self.silence.end(now);
        if let Some(attempt) = &self.attempt {
            attempt.receive_data(now);
        }
    }

    /// A response counts against its task at most once, and not if the client's upload has ended it.
    pub(crate) fn end(mut self, quality: Quality) {
        let counts = self.header_quality == Quality::Good && !self.has_client_failed();
        let quality = if counts { quality } else { Quality::Good };
        if quality == Quality::Failed {
            self.counters.add_broken();
        }
        if let Some(attempt) = self.attempt.take() {
            attempt.finish(Outcome::Ended(quality));
        }
        self.silence = Silence::default();
    }

    fn has_client_failed(&self) -> bool {
        self.upload.as_ref().is_some_and(|upload| upload.error().is_some())
    }
}

impl Drop for ResponseWatch {
    fn drop(&mut self) {
        if !self.must_finish {
            return;
        }
        let has_stalled = self.silence.since().is_some() && self.silence.is_stall(Instant::now());
        if has_stalled && !self.has_client_failed() {
            self.counters.add_broken();
        }
        self.counters.end_body();
    }
}

impl WatchedBody {
    fn end(&mut self, trailers: Option<&HeaderMap>) {
        let Some(watch) = self.watch.take() else { return };
        let quality = if watch.awaits_grpc_status {
            trailers.and_then(grpc_quality).unwrap_or(Quality::Failed)
        } else {
            Quality::Good
        };
        watch.end(quality);
    }
}

impl Body for WatchedBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        if let Some(watch) = &mut self.watch {
            match &polled {
                Poll::Pending => watch.await_data(),
                Poll::Ready(Some(Err(_))) => {}
                Poll::Ready(_) => watch.receive_data(),
            }
        }

        let next = ready!(polled);
        match &next {
            Some(Ok(frame)) if frame.is_data() && !self.body.is_end_stream() => {}
            Some(Ok(frame)) => self.end(frame.trailers_ref()),
            Some(Err(_)) => self.watch.take().into_iter().for_each(|watch| watch.end(Quality::Failed)),
            None => self.end(None),
        }
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Follows the mapping to HTTP statuses in `google/rpc/code.proto`.
fn grpc_quality(headers: &HeaderMap) -> Option<Quality> {
    let code = headers.get("grpc-status")?.to_str().unwrap_or_default();
    Some(match code.parse::<u8>() {
        Ok(0) => Quality::Good,
        Ok(1 | 3 | 5..=11 | 16) => Quality::Rejected,
        _ => Quality::Failed,
    })
}
