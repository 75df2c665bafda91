//! Accepts browser connections. `axum::serve` is not used, because it has no connection limit and no header timeout.

use super::access::Access;
use super::routes::App;
use axum::{Extension, Router};
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use rswarm_client::Connection;
use rswarm_system::accept::next_connection;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

/// The maximum number of open connections. A browser opens six for all its tabs.
const CONNECTIONS_MAX: usize = 256;
/// The time limit for receiving the request headers.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// Serves browsers until the future is dropped.
pub(super) async fn serve(listener: TcpListener, access: Access, connection: Connection) {
    let App { router, background: _background, .. } = App::new(connection);
    let router = access.into_router(router);
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        if connections.len() >= CONNECTIONS_MAX {
            connections.join_next().await;
        }
        let (stream, peer) = next_connection("the web UI's port", || listener.accept()).await;
        // Disable Nagle's algorithm, so that small writes such as log lines and shell frames are sent immediately.
        let _ = stream.set_nodelay(true);
        connections.spawn(serve_connection(router.clone().layer(Extension(peer)), stream));
    }
}

pub(super) async fn serve_connection(router: Router, stream: impl AsyncRead + AsyncWrite + Unpin) {
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .serve_connection(TokioIo::new(stream), TowerToHyperService::new(router));
    if let Err(error) = served.await {
        tracing::debug!(%error, "browser connection failed");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io;
    use std::net::Ipv4Addr;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpStream;

    /// Starts a server without a daemon, and returns its port and one-time token.
    async fn start() -> (u16, String, JoinSet<()>) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a port");
        let port = listener.local_addr().expect("it listens").port();
        let (access, token) = Access::new(port);
        let connection = Connection::with_connector(Box::new(|| Err(io::ErrorKind::NotFound.into())));
        let mut running = JoinSet::new();
        running.spawn(serve(listener, access, connection));
        (port, token, running)
    }

    /// Returns the response to a request, read to its end or up to `until`.
    async fn send_request(port: u16, line: &str, headers: &str, body: &str, until: &str) -> String {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.expect("it listens");
        let length = body.len();
        let request = format!(
            "{line} HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\nConnection: close\r\nContent-Length: {length}\r\n\
             {headers}\r\n{body}"
        );
        stream.write_all(request.as_bytes()).await.expect("it reads");
        let mut response = Vec::new();
        let mut buffer = [0; 4096];
        while let Ok(count @ 1..) = stream.read(&mut buffer).await {
            response.extend_from_slice(&buffer[..count]);
            if !until.is_empty() && String::from_utf8_lossy(&response).contains(until) {
                break;
            }
        }
        String::from_utf8_lossy(&response).into_owned()
    }

    #[tokio::test]
    async fn a_browser_exchanges_the_token_for_a_cookie() {
        let (port, token, _running) = start().await;
        let status = |response: &str| response.split(' ').nth(1).unwrap_or_default().to_owned();
        assert_eq!(status(&send_request(port, "GET /", "", "", "").await), "200");
        let unknown = send_request(port, "GET /session", "", "", "").await;
        assert!(status(&unknown) == "401" && unknown.contains("`rswarm ui`"), "{unknown}");

        let origin = format!("Origin: http://127.0.0.1:{port}\r\n");
        assert_eq!(status(&send_request(port, "POST /enter", "", &token, "").await), "403");
        let entered = send_request(port, "POST /enter", &origin, &token, "").await;
        let (_, cookie) = entered.split_once("set-cookie: ").expect("a cookie");
        let cookie = format!("Cookie: {}\r\n", cookie.split(';').next().expect("a pair"));
        assert_eq!(status(&send_request(port, "POST /enter", &origin, &token, "").await), "401");
        assert_eq!(status(&send_request(port, "GET /session", &cookie, "", "").await), "204");
        assert_eq!(status(&send_request(port, "GET /nothing", &cookie, "", "").await), "404");

        // Without a daemon, the web UI shows an error instead of staying empty.
        let changes = send_request(port, "GET /changes", &cookie, "", "\"trouble\":\"").await;
        assert!(changes.contains("event: "), "{changes}");
    }

    #[tokio::test]
    async fn every_route_checks_the_cookie_and_the_origin_and_sends_the_security_headers() {
        let (port, _, _running) = start().await;
        let origin = format!("Origin: http://127.0.0.1:{port}\r\n");
        let reads = ["GET /session", "GET /changes", "GET /history", "GET /logs", "GET /why", "GET /nothing"];
        let writes = ["POST /plan", "POST /apply", "POST /update", "POST /session", "POST /enter"];
        let cases = (reads.iter().chain(&writes).map(|line| (*line, origin.as_str(), 401)))
            .chain(writes.map(|line| (line, "", 403)))
            .chain([("GET /app.js", "", 200), ("GET /enter", "", 404)]);
        for (line, headers, status) in cases {
            let response = send_request(port, line, headers, "", "").await;
            assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{line}: {response}");
            for header in
                ["content-security-policy: default-src 'none'", "no-store", "no-referrer", "nosniff"]
            {
                assert!(response.contains(header), "{line}: {response}");
            }
        }
    }
}
