//! Builds responses.

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use http::StatusCode;
use http::header::{CONTENT_TYPE, HeaderValue, WARNING};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::Frame;
use serde_json::Value;
use std::convert::Infallible;

pub(crate) type Body = UnsyncBoxBody<Bytes, Infallible>;
pub(crate) type Response = http::Response<Body>;

pub(crate) const JSON: &str = "application/json";
const WARNINGS_MAX: usize = 64;
const WARNING_CHARS_MAX: usize = 1_024;

pub(crate) fn empty(status: StatusCode) -> Response {
    let mut response = Response::default();
    *response.status_mut() = status;
    response
}

pub(crate) fn bytes(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Response {
    let mut response = empty(status).map(|_| Full::new(body.into()).boxed_unsync());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

pub(crate) fn json(status: StatusCode, value: &Value) -> Response {
    bytes(status, JSON, format!("{value}\n"))
}

/// A `Status` object that reports success.
pub(crate) fn success(status: StatusCode) -> Response {
    json(
        status,
        &serde_json::json!({"apiVersion": "v1", "kind": "Status", "metadata": {}, "status": "Success"}),
    )
}

pub(crate) fn stream(
    content_type: &'static str,
    chunks: impl Stream<Item = Bytes> + Send + 'static,
) -> Response {
    let body = StreamBody::new(chunks.map(|chunk| Ok(Frame::data(chunk)))).boxed_unsync();
    bytes(StatusCode::OK, content_type, "").map(|_| body)
}

/// Adds `Warning` headers (RFC 7234, section 5.5), which clients print.
pub(crate) fn add_warnings(response: &mut Response, warnings: &[String]) {
    let overflow_notice =
        (warnings.len() > WARNINGS_MAX).then(|| format!("{} more warnings", warnings.len() - WARNINGS_MAX));
    for warning in warnings.iter().take(WARNINGS_MAX).chain(&overflow_notice) {
        let text: String = warning.chars().take(WARNING_CHARS_MAX).collect();
        let text = text.replace(char::is_control, " ").replace('\\', "\\\\").replace('"', "\\\"");
        if let Ok(value) = HeaderValue::from_bytes(format!("299 - \"{text}\"").as_bytes()) {
            response.headers_mut().append(WARNING, value);
        }
    }
}
