//! The upstream server behind the proxies: it responds to each request with the same 1 KiB, and keeps WebSockets open.

use anyhow::{Context, Result};
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// The length of each response body.
pub const BODY_BYTES: usize = 1024;
/// The end of the request headers.
const HEADERS_END: &[u8] = b"\r\n\r\n";

/// Starts the server on a free loopback port. It stops with its runtime.
pub async fn start() -> Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0").await.context("there is no free port")?;
    let address = listener.local_addr()?;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve_connection(stream));
        }
    });
    Ok(address)
}

async fn serve_connection(mut stream: TcpStream) {
    let _ = stream.set_nodelay(true);
    let headers =
        format!("HTTP/1.1 200 OK\r\ncontent-type: text/plain\r\ncontent-length: {BODY_BYTES}\r\n\r\n");
    let page = [headers.as_bytes(), &[b'x'; BODY_BYTES]].concat();
    let mut request = Vec::with_capacity(4 << 10);
    while let Ok(1..) = stream.read_buf(&mut request).await {
        // Proxies do not pipeline requests, and no request has a body.
        if !request.ends_with(HEADERS_END) {
            continue;
        }
        let is_websocket = request.to_ascii_lowercase().windows(9).any(|window| window == b"websocket");
        let response = if is_websocket {
            &b"HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n"[..]
        } else {
            &page[..]
        };
        if stream.write_all(response).await.is_err() {
            return;
        }
        request.clear();
    }
}
