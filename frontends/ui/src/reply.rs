//! Responses to the browser.

use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use futures_util::{Stream, StreamExt as _};
use http::HeaderValue;
use http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use std::convert::Infallible;

/// The Content Security Policy: the web UI only runs its own files, and cannot be framed.
const CSP: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

pub(super) fn json(body: String) -> Response {
    ([(CONTENT_TYPE, "application/json")], body).into_response()
}

/// A streamed response. Chunks are pulled only as fast as the browser reads them.
pub(super) fn stream(kind: &'static str, chunks: impl Stream<Item = String> + Send + 'static) -> Response {
    ([(CONTENT_TYPE, kind)], Body::from_stream(chunks.map(Ok::<_, Infallible>))).into_response()
}

/// Middleware that adds the headers that every response has, including errors.
pub(super) async fn add_security_headers(mut response: Response) -> Response {
    for (name, value) in [
        (CACHE_CONTROL, "no-store"),
        (CONTENT_SECURITY_POLICY, CSP),
        (REFERRER_POLICY, "no-referrer"),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}
