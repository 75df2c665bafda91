//! Takes over a connection after `101 Switching Protocols`.
//!
//! Docker's Python SDK reads the response headers through a buffer, and the output from the bare socket. It silently
//! loses any output that arrives together with the headers, so the output has to wait until they have been read.

use http::HeaderMap;
use http::header::USER_AGENT;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use std::io::Cursor;
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio::net::UnixStream;

/// How long a client may take to read the headers before the output is sent anyway.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The extra wait for a client behind a relay such as SSH, whose reads cannot be observed.
const RELAY_DELAY: Duration = Duration::from_millis(50);

/// A hijacked connection.
pub(crate) trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

/// Whether the client is Docker's own CLI, which handles output that arrives together with the response headers, and
/// reads until the process exits.
pub(crate) fn is_docker_cli(headers: &HeaderMap) -> bool {
    headers.get(USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"Docker-Client/"))
}

/// Returns the connection once the client has read the response headers.
pub(crate) async fn wait_until_headers_read(upgraded: Upgraded) -> Box<dyn Connection> {
    let connection: Box<dyn Connection> = match upgraded.downcast::<TokioIo<UnixStream>>() {
        Ok(parts) => {
            let socket = parts.io.into_inner();
            wait_until_read(&socket).await;
            let (reader, writer) = socket.into_split();
            Box::new(tokio::io::join(Cursor::new(parts.read_buf).chain(reader), writer))
        }
        Err(other) => Box::new(TokioIo::new(other)),
    };
    tokio::time::sleep(RELAY_DELAY).await;
    connection
}

async fn wait_until_read(socket: &UnixStream) {
    let deadline = Instant::now() + READ_TIMEOUT;
    while has_unread_output(socket) && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn has_unread_output(socket: &UnixStream) -> bool {
    const SIOCOUTQ: rustix::ioctl::Opcode = 0x5411;
    // SAFETY: SIOCOUTQ writes one C `int`.
    let queued = unsafe { rustix::ioctl::ioctl(socket, rustix::ioctl::Getter::<SIOCOUTQ, i32>::new()) };
    queued.is_ok_and(|bytes| bytes > 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::Empty;
    use hyper::{Request, Response, body::Incoming, server::conn::http1, service::service_fn};
    use tokio::io::AsyncWriteExt as _;

    #[tokio::test]
    async fn a_slow_client_receives_the_headers_alone_and_loses_no_input() {
        let (mut client, server) = UnixStream::pair().unwrap();
        let echo = service_fn(|request: Request<Incoming>| async move {
            tokio::spawn(async move {
                let mut connection =
                    wait_until_headers_read(hyper::upgrade::on(request).await.unwrap()).await;
                let byte = connection.read_u8().await.unwrap();
                connection.write_u8(byte).await.unwrap();
            });
            Response::builder().status(101).body(Empty::<bytes::Bytes>::new())
        });
        tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(server), echo).with_upgrades());
        client.write_all(b"POST / HTTP/1.1\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\nx").await.unwrap();
        client.readable().await.unwrap();
        tokio::time::sleep(3 * RELAY_DELAY).await;

        let mut headers = Vec::with_capacity(4096);
        client.read_buf(&mut headers).await.unwrap();
        assert!(headers.ends_with(b"\r\n\r\n"), "{}", headers.escape_ascii());
        assert_eq!(client.read_u8().await.unwrap(), b'x');
    }
}
