//! Responses to the browser.

use super::error::HttpError;
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use http::{HeaderValue, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::Frame;
use std::io;

pub(super) type Reply = Response<UnsyncBoxBody<Bytes, io::Error>>;

/// The Content Security Policy: the web UI only runs its own files, and cannot be framed.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// A buffered response.
pub(super) fn whole(kind: &'static str, body: impl Into<Bytes>) -> Reply {
    with_headers(kind, Full::new(body.into()).map_err(|never| match never {}).boxed_unsync())
}

pub(super) fn json(body: String) -> Reply {
    whole("application/json", body)
}

/// A streamed response. Chunks are pulled only as fast as the browser reads them.
pub(super) fn stream(kind: &'static str, chunks: impl Stream<Item = String> + Send + 'static) -> Reply {
    let frames = chunks.map(|chunk| Ok::<_, io::Error>(Frame::data(Bytes::from(chunk))));
    with_headers(kind, StreamBody::new(frames).boxed_unsync())
}

pub(super) fn rejected(refusal: HttpError) -> Reply {
    let mut reply = whole("text/plain; charset=utf-8", refusal.message);
    *reply.status_mut() = refusal.status;
    reply
}

/// An empty response.
pub(super) fn done() -> Reply {
    let mut reply = whole("text/plain; charset=utf-8", "");
    *reply.status_mut() = StatusCode::NO_CONTENT;
    reply
}

fn with_headers(kind: &'static str, body: UnsyncBoxBody<Bytes, io::Error>) -> Reply {
    let mut reply = Response::new(body);
    for (name, value) in [
        (CONTENT_TYPE, kind),
        (CACHE_CONTROL, "no-store"),
        (CONTENT_SECURITY_POLICY, POLICY),
        (REFERRER_POLICY, "no-referrer"),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ] {
        reply.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    reply
}
