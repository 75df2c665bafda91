//! Responses, with the headers that Docker's clients expect.

use crate::Failure;
use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderName};
use http::{HeaderValue, Response, StatusCode};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Empty, Full, StreamBody};
use hyper::body::Frame;
use rswarm_formats::docker::value::Value;
use serde_json::{Value as Json, json};
use std::io;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;

/// Longer responses are sent in chunks of this size, in bytes.
pub(crate) const CHUNK_BYTES: usize = 256 << 10;
/// The buffer capacity for a chunk, in bytes. The last item written may overshoot the chunk size.
pub(crate) const CHUNK_CAPACITY: usize = CHUNK_BYTES + CHUNK_BYTES / 8;
/// How long to wait for a client that is not reading. A long response holds memory until then.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) type Body = BoxBody<Bytes, io::Error>;

pub(crate) struct Reply(pub(crate) Response<Body>);

impl Reply {
    fn new(status: StatusCode, kind: &'static str, body: impl Into<Bytes>) -> Self {
        let body: Bytes = body.into();
        if body.len() > CHUNK_BYTES {
            return Self::chunked(kind, split_chunks(body)).status(status);
        }
        let mut response = Response::new(Full::new(body).map_err(|never| match never {}).boxed());
        *response.status_mut() = status;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
        Self(response)
    }

    /// An object, or a list of them, in Docker's JSON.
    pub(crate) fn value(value: &Value) -> Self {
        Self::new(StatusCode::OK, "application/json", value.to_json())
    }

    pub(crate) fn json(json: &Json) -> Self {
        Self::new(StatusCode::OK, "application/json", json.to_string())
    }

    pub(crate) fn text(text: &'static str) -> Self {
        Self::new(StatusCode::OK, "text/plain; charset=utf-8", text)
    }

    /// A response with a generated text body of the given content type.
    pub(crate) fn with_content_type(kind: &'static str, text: String) -> Self {
        Self::new(StatusCode::OK, kind, text)
    }

    pub(crate) fn empty(status: StatusCode) -> Self {
        let mut response = Response::new(Empty::new().map_err(|never| match never {}).boxed());
        *response.status_mut() = status;
        Self(response)
    }

    /// A long response. Each chunk is produced while the client reads the previous one.
    pub(crate) fn chunked(kind: &'static str, chunks: impl Iterator<Item = Bytes> + Send + 'static) -> Self {
        let (sender, receiver) = mpsc::channel(1);
        tokio::spawn(send_chunks(chunks, WRITE_TIMEOUT, sender));
        Self::stream(kind, receiver)
    }

    /// Streams chunks until the sender is dropped. A slow client applies backpressure to the sender.
    pub(crate) fn stream(kind: &'static str, chunks: mpsc::Receiver<io::Result<Bytes>>) -> Self {
        let frames = ReceiverStream::new(chunks).map(|chunk| chunk.map(Frame::data));
        let mut response = Response::new(BodyExt::boxed(StreamBody::new(frames)));
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
        Self(response)
    }

    pub(crate) fn status(mut self, status: StatusCode) -> Self {
        *self.0.status_mut() = status;
        self
    }

    pub(crate) fn header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.0.headers_mut().insert(name, value);
        self
    }

    pub(crate) fn without_body(self) -> Self {
        let (head, _) = self.0.into_parts();
        Self(Response::from_parts(head, Empty::new().map_err(|never| match never {}).boxed()))
    }

    pub(crate) fn from_failure(failure: &Failure) -> Self {
        Self::json(&json!({ "message": rswarm_formats::terminal::escape(&failure.message) }))
            .status(failure.status)
    }

    /// Adds the headers common to all responses.
    pub(crate) fn add_common_headers(&mut self) {
        let headers = self.0.headers_mut();
        for (name, value) in [
            ("api-version", crate::VERSION),
            ("docker-experimental", "false"),
            ("ostype", "linux"),
            ("server", concat!("rswarm/", env!("CARGO_PKG_VERSION"), " (linux)")),
        ] {
            headers.insert(HeaderName::from_static(name), HeaderValue::from_static(value));
        }
    }
}

/// Splits a long response into chunks.
fn split_chunks(mut rest: Bytes) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || {
        let next = rest.split_to(rest.len().min(CHUNK_BYTES));
        // Without the copy, each chunk would keep the whole buffer alive.
        (!next.is_empty()).then(|| Bytes::copy_from_slice(&next))
    })
}

/// Sends a long response. If the client stops reading, the rest is dropped and the response is aborted.
pub(crate) async fn send_chunks(
    mut chunks: impl Iterator<Item = Bytes>,
    time_limit: Duration,
    sender: mpsc::Sender<io::Result<Bytes>>,
) {
    while let Some(chunk) = chunks.next() {
        match timeout(time_limit, sender.send(Ok(chunk))).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return,
            Err(_) => {
                drop(chunks);
                let _ = sender.send(Err(io::Error::other("the client stopped reading the response"))).await;
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_long_response_arrives_whole() {
        let bytes: Bytes = (0..CHUNK_BYTES + 9).map(|at| at as u8).collect();
        let reply = Reply::new(StatusCode::CREATED, "text/plain", bytes.clone());
        assert_eq!(reply.0.status(), StatusCode::CREATED);
        assert_eq!(reply.0.into_body().collect().await.expect("it is whole").to_bytes(), bytes);
    }

    #[tokio::test]
    async fn an_unread_response_does_not_stay_in_memory() {
        let bytes = Bytes::from(vec![7; 3 * CHUNK_BYTES]);
        let (sender, mut receiver) = mpsc::channel(1);
        tokio::spawn(send_chunks(split_chunks(bytes.clone()), Duration::from_millis(20), sender));
        while !bytes.is_unique() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert!(receiver.recv().await.is_some_and(|chunk| chunk.is_ok()));
        assert!(receiver.recv().await.is_some_and(|broken| broken.is_err()), "it does not look complete");
    }

    #[tokio::test]
    async fn an_error_cannot_control_the_clients_terminal() {
        let reply = Reply::from_failure(&Failure::invalid("no image b\x1b[2J"));
        let body = http_body_util::BodyExt::collect(reply.0.into_body()).await.expect("a body").to_bytes();
        let json: Json = serde_json::from_slice(&body).expect("JSON");
        assert_eq!(json["message"], r"no image b\u001b[2J");
    }
}
