//! The connections of browsers.

use super::access::Access;
use super::live::Live;
use super::reply;
use super::routes::Site;
use anyhow::Result;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use rswarm_client::{Ages, Client};
use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// The maximum number of open connections. A browser opens six for all its tabs.
const CONNECTIONS_MAX: usize = 256;
/// The time limit for receiving the request headers.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay after `accept` fails, for example because there are too many open files.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct Server {
    site: Arc<Site>,
    /// Allows stale reads, so that the web UI works while there is no leader.
    reader: Client,
    ages: Ages,
}

impl Server {
    /// A server backed by the daemon at `socket`. `client` makes the changes that users request.
    pub(super) async fn new(socket: &Path, client: Client, access: Access) -> Result<Self> {
        let ages = Ages::default();
        let reader = rswarm_client::connect(socket, Some(ages.clone())).await?;
        let site = Arc::new(Site { access, client, live: Arc::new(Live::new()) });
        Ok(Self { site, reader, ages })
    }

    /// Serves browsers until the future is dropped.
    pub(super) async fn serve(self, listener: TcpListener) -> Result<()> {
        let Self { site, reader, ages } = self;
        let mut background = JoinSet::new();
        let (live, client) = (site.live.clone(), reader.clone());
        background.spawn(async move { live.follow_events(client).await });
        let live = site.live.clone();
        background.spawn(async move { live.follow(reader, ages).await });
        let mut connections = JoinSet::new();
        loop {
            while connections.try_join_next().is_some() {}
            if connections.len() >= CONNECTIONS_MAX {
                connections.join_next().await;
            }
            match listener.accept().await {
                Ok((stream, peer)) => {
                    connections.spawn(answer(site.clone(), stream, peer));
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot accept a browser connection");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }
}

async fn answer(site: Arc<Site>, stream: TcpStream, peer: SocketAddr) {
    let service = service_fn(move |request| {
        let site = site.clone();
        async move { Ok::<_, Infallible>(site.answer(request, peer).await.unwrap_or_else(reply::rejected)) }
    });
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .serve_connection(TokioIo::new(stream), service);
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

    /// Starts a server without a daemon, and returns its port and one-time token.
    async fn serve() -> (u16, String, JoinSet<Result<()>>) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a port");
        let port = listener.local_addr().expect("it listens").port();
        let (access, word) = Access::new(port);
        let client = rswarm_client::over(|| Err(io::ErrorKind::NotFound.into()));
        let site = Arc::new(Site { access, client: client.clone(), live: Arc::new(Live::new()) });
        let server = Server { site, reader: client, ages: Ages::default() };
        let mut running = JoinSet::new();
        running.spawn(server.serve(listener));
        (port, word, running)
    }

    /// Returns the response to a request, read to its end or up to `until`.
    async fn ask(port: u16, line: &str, headers: &str, body: &str, until: &str) -> String {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.expect("it listens");
        let length = body.len();
        let request = format!(
            "{line} HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\nConnection: close\r\nContent-Length: {length}\r\n\
             {headers}\r\n{body}"
        );
        stream.write_all(request.as_bytes()).await.expect("it reads");
        let (mut response, mut buffer) = (Vec::new(), [0; 4096]);
        while let Ok(count @ 1..) = stream.read(&mut buffer).await {
            response.extend_from_slice(&buffer[..count]);
            if !until.is_empty() && String::from_utf8_lossy(&response).contains(until) {
                break;
            }
        }
        String::from_utf8_lossy(&response).into_owned()
    }

    #[tokio::test]
    async fn a_browser_enters_with_the_word_and_stays_with_its_cookie() {
        let (port, word, _running) = serve().await;
        let status = |response: &str| response.split(' ').nth(1).unwrap_or_default().to_owned();
        assert_eq!(status(&ask(port, "GET /", "", "", "").await), "200");
        let unknown = ask(port, "GET /session", "", "", "").await;
        assert!(status(&unknown) == "401" && unknown.contains("`rswarm ui`"), "{unknown}");

        let origin = format!("Origin: http://127.0.0.1:{port}\r\n");
        assert_eq!(status(&ask(port, "POST /enter", "", &word, "").await), "403");
        let entered = ask(port, "POST /enter", &origin, &word, "").await;
        let (_, cookie) = entered.split_once("set-cookie: ").expect("a cookie");
        let cookie = format!("Cookie: {}\r\n", cookie.split(';').next().expect("a pair"));
        assert_eq!(status(&ask(port, "POST /enter", &origin, &word, "").await), "401");
        assert_eq!(status(&ask(port, "GET /session", &cookie, "", "").await), "204");
        assert_eq!(status(&ask(port, "GET /nothing", &cookie, "", "").await), "404");

        // Without a daemon, the web UI shows an error instead of staying empty.
        let changes = ask(port, "GET /changes", &cookie, "", "\"trouble\":\"").await;
        assert!(changes.contains("event: "), "{changes}");
    }
}
