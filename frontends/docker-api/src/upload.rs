//! Request bodies and their timeouts. A slow upload holds a connection, and an archive also holds a stream into a
//! container.

use crate::Failure;
use crate::limits::{Limiter, Permit};
use bytes::{Bytes, BytesMut};
use http::StatusCode;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use std::time::Duration;
use tokio::time::timeout;

/// The time limit for receiving a buffered body.
pub(crate) const BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// The idle timeout for an archive, which another process may still be producing while the client sends it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);

/// Bodies up to this size, in bytes, need no permit. Service specs are smaller.
const SMALL_BODY_BYTES_MAX: usize = 64 << 10;

/// A body that was read as a whole.
pub(crate) struct BufferedBody {
    pub(crate) bytes: Bytes,
    /// The permit for a large body, which is released once the request has been handled.
    pub(crate) permit: Option<Permit>,
}

/// Reads a request body of at most `max_bytes` bytes. A large body must acquire a permit, which limits concurrent large
/// uploads.
pub(crate) async fn read_body(
    mut body: Incoming,
    max_bytes: usize,
    time_limit: Duration,
    large: &Limiter,
) -> Result<BufferedBody, Failure> {
    let read = async {
        let mut buffer = BytesMut::new();
        let mut permit = None;
        while let Some(frame) = body.frame().await {
            let frame =
                frame.map_err(|error| Failure::invalid(format!("cannot read the request body: {error}")))?;
            let Ok(bytes) = frame.into_data() else { continue };
            let size = buffer.len() + bytes.len();
            if size > max_bytes {
                let message = format!("the request body exceeds {max_bytes} bytes");
                return Err(Failure::new(StatusCode::PAYLOAD_TOO_LARGE, message));
            }
            if size > SMALL_BODY_BYTES_MAX && permit.is_none() {
                permit = large.acquire().await;
            }
            buffer.extend_from_slice(&bytes);
        }
        Ok(BufferedBody { bytes: buffer.freeze(), permit })
    };
    timeout(time_limit, read)
        .await
        .map_err(|_| timeout_error("the request body did not arrive", time_limit))?
}

/// A streamed archive upload.
pub(crate) struct Upload {
    body: Incoming,
    idle_timeout: Duration,
}

impl Upload {
    pub(crate) fn new(body: Incoming) -> Self {
        Self { body, idle_timeout: IDLE_TIMEOUT }
    }

    /// The next chunk; `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, Failure> {
        loop {
            let frame = timeout(self.idle_timeout, self.body.frame()).await;
            let frame = frame.map_err(|_| timeout_error("no archive data arrived", self.idle_timeout))?;
            let Some(frame) = frame else { return Ok(None) };
            let frame =
                frame.map_err(|error| Failure::invalid(format!("cannot read the archive: {error}")))?;
            if let Ok(bytes) = frame.into_data() {
                return Ok(Some(bytes));
            }
        }
    }
}

fn timeout_error(problem: &str, time_limit: Duration) -> Failure {
    Failure::new(StatusCode::REQUEST_TIMEOUT, format!("{problem} within {} s", time_limit.as_secs()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::SocketLimits;
    use crate::reply::{Body, Reply};
    use hyper::server::conn::http1;
    use hyper::service::service_fn;
    use hyper_util::rt::TokioIo;
    use std::convert::Infallible;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::UnixStream;

    const SOON: Duration = Duration::from_millis(100);

    async fn respond(request: http::Request<Incoming>) -> Result<http::Response<Body>, Infallible> {
        let is_whole = request.uri().path() == "/whole";
        let body = request.into_body();
        let large = SocketLimits::for_host().large_bodies;
        let read =
            if is_whole { read_body(body, 8, SOON, &large).await.map(|_| ()) } else { drain(body).await };
        let reply = match read {
            Ok(()) => Reply::empty(StatusCode::OK),
            Err(failure) => Reply::from_failure(&failure),
        };
        Ok(reply.0)
    }

    async fn drain(body: Incoming) -> Result<(), Failure> {
        let mut upload = Upload { body, idle_timeout: SOON };
        while upload.next().await?.is_some() {}
        Ok(())
    }

    /// Returns the response status for a client that sends this request and then stalls.
    async fn status(path: &str, rest: &str) -> String {
        let (mut client, server) = UnixStream::pair().expect("a pair of sockets");
        let served = http1::Builder::new().serve_connection(TokioIo::new(server), service_fn(respond));
        let served = tokio::spawn(served);
        let request = format!("POST /{path} HTTP/1.1\r\nhost: docker\r\n{rest}");
        client.write_all(request.as_bytes()).await.expect("the server reads it");
        let mut begin = [0; 12];
        client.read_exact(&mut begin).await.expect("the server answers");
        served.abort();
        String::from_utf8_lossy(&begin).replace("HTTP/1.1 ", "")
    }

    #[tokio::test]
    async fn a_client_that_stops_sending_gets_a_response() {
        assert_eq!(status("whole", "content-length: 3\r\n\r\nabc").await, "200");
        assert_eq!(status("whole", "content-length: 3\r\n\r\nab").await, "408");
        assert_eq!(status("archive", "content-length: 3\r\n\r\nabc").await, "200");
        assert_eq!(status("archive", "transfer-encoding: chunked\r\n\r\n3\r\nabc\r\n").await, "408");
    }

    #[tokio::test]
    async fn a_client_that_sends_too_much_gets_a_response() {
        assert_eq!(status("whole", "content-length: 9\r\n\r\nabcdefghi").await, "413");
        assert_eq!(status("whole", "transfer-encoding: chunked\r\n\r\n9\r\nabcdefghi\r\n").await, "413");
    }
}
