//! Request and response bodies. They are streamed, including their trailers, and never fully buffered.

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Empty, Full};
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use std::error::Error;
use std::pin::Pin;
use std::task::{Context, Poll};

/// An error while streaming a body.
pub(crate) type BodyError = Box<dyn Error + Send + Sync>;
/// A type-erased body.
pub(crate) type Body = UnsyncBoxBody<Bytes, BodyError>;

/// The content type of plain text.
pub(crate) const TEXT_PLAIN: &str = "text/plain; charset=utf-8";

/// An empty body.
pub(crate) fn empty() -> Body {
    Empty::new().map_err(|never| match never {}).boxed_unsync()
}

/// A response that the gateway generates itself.
pub(crate) fn local_response(status: StatusCode, content_type: &'static str, text: String) -> Response<Body> {
    let mut response = Response::new(Full::new(text.into()).map_err(|never| match never {}).boxed_unsync());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// An error page: the status with its standard reason phrase, and a detail unless that is empty.
pub(crate) fn error(status: StatusCode, detail: &str) -> Response<Body> {
    let separator = if detail.is_empty() { "" } else { ": " };
    local_response(status, TEXT_PLAIN, format!("{status}{separator}{detail}\n"))
}

/// A body that keeps a guard, such as a permit, alive until the body is dropped.
pub(crate) struct GuardedBody<B, T> {
    body: B,
    _guard: T,
}

impl<B, T> GuardedBody<B, T> {
    pub(crate) fn new(body: B, guard: T) -> Self {
        Self { body, _guard: guard }
    }
}

impl<B: HttpBody + Unpin, T: Unpin> HttpBody for GuardedBody<B, T> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
