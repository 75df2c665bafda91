//! Closed-loop proxy clients: each sends its next request as soon as it receives a response.

use super::backend::BODY_BYTES;
use super::proxy::Ports;
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::client::Resumption;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// The host that all requests name.
pub const HOST: &str = "bench.test";
/// The number of HTTP/1.1 connections.
const CONNECTIONS: usize = 64;
/// The number of HTTP/2 connections, and of concurrent requests on each.
const HTTP2_CONNECTIONS: usize = 2;
const STREAMS: usize = 100;
/// The number of clients that make a new connection for each request.
const RECONNECTING_CLIENTS: usize = 16;
/// How long one request may take.
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);
/// The end of the response headers.
const HEADERS_END: &[u8] = b"\r\n\r\n";

/// The kinds of load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Load {
    /// Requests on keep-alive HTTP/1.1 connections.
    Plain,
    /// The same with TLS 1.3.
    Tls,
    /// Requests on a few multiplexed HTTP/2 connections.
    Http2,
    /// A new connection with TLS 1.3 for each request.
    Handshakes,
}

/// The clients for all proxies, with a TLS configuration for each ALPN protocol.
#[derive(Clone)]
pub struct Clients {
    http1: Arc<ClientConfig>,
    http2: Arc<ClientConfig>,
}

/// The progress of a load.
#[derive(Default)]
struct Progress {
    completed: AtomicU64,
    is_stopped: AtomicBool,
}

impl Clients {
    /// Clients that trust this certificate.
    pub fn new(certificate: CertificateDer<'static>) -> Result<Self> {
        let mut roots = RootCertStore::empty();
        roots.add(certificate)?;
        Ok(Self { http1: config(&roots, "http/1.1")?, http2: config(&roots, "h2")? })
    }

    /// Puts a proxy under load for a while. `cpu_seconds` reads the proxy's CPU time; the result is the number of
    /// requests per CPU second.
    pub async fn load(
        &self,
        load: Load,
        ports: Ports,
        warm_up: Duration,
        duration: Duration,
        cpu_seconds: impl Fn() -> Result<f64>,
    ) -> Result<f64> {
        let progress = Arc::new(Progress::default());
        let mut clients = JoinSet::new();
        let count = match load {
            Load::Plain | Load::Tls => CONNECTIONS,
            Load::Http2 => HTTP2_CONNECTIONS,
            Load::Handshakes => RECONNECTING_CLIENTS,
        };
        for _ in 0..count {
            clients.spawn(self.clone().run_client(load, ports, progress.clone()));
        }
        tokio::time::sleep(warm_up).await;
        let completed = progress.completed.load(Ordering::Relaxed);
        let before = cpu_seconds()?;
        tokio::time::sleep(duration).await;
        let completed = progress.completed.load(Ordering::Relaxed) - completed;
        let cpu_seconds = cpu_seconds()? - before;
        progress.is_stopped.store(true, Ordering::Relaxed);
        while let Some(client) = clients.join_next().await {
            client.context("a client has panicked")??;
        }
        ensure!(
            completed > 0 && cpu_seconds > 0.0,
            "the proxy served {completed} requests in {cpu_seconds} s"
        );
        Ok(completed as f64 / cpu_seconds)
    }

    async fn run_client(self, load: Load, ports: Ports, progress: Arc<Progress>) -> Result<()> {
        let mut response = Vec::with_capacity(4 << 10);
        match load {
            Load::Plain => {
                let mut stream = connect(ports.plain).await?;
                while progress.is_running() {
                    send_request(&mut stream, &mut response).await?;
                    progress.record_response();
                }
            }
            Load::Tls => {
                let mut stream = connect_tls(ports.tls, &self.http1).await?;
                while progress.is_running() {
                    send_request(&mut stream, &mut response).await?;
                    progress.record_response();
                }
            }
            Load::Handshakes => {
                while progress.is_running() {
                    let mut stream = connect_tls(ports.tls, &self.http1).await?;
                    send_request(&mut stream, &mut response).await?;
                    progress.record_response();
                }
            }
            Load::Http2 => {
                let stream = TokioIo::new(connect_tls(ports.tls, &self.http2).await?);
                let (sender, connection) = http2::handshake(TokioExecutor::new(), stream).await?;
                tokio::spawn(connection);
                let mut streams = JoinSet::new();
                for _ in 0..STREAMS {
                    streams.spawn(send_http2_requests(sender.clone(), progress.clone()));
                }
                while let Some(result) = streams.join_next().await {
                    result.context("a client has panicked")??;
                }
            }
        }
        Ok(())
    }

    /// Opens WebSockets through a proxy, and returns them.
    pub async fn open_websockets(&self, ports: Ports, count: usize) -> Result<Vec<TcpStream>> {
        let mut sockets = Vec::with_capacity(count);
        for _ in 0..count {
            let mut stream = connect(ports.plain).await?;
            let upgrade = format!(
                "GET / HTTP/1.1\r\nhost: {HOST}\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n"
            );
            stream.write_all(upgrade.as_bytes()).await?;
            let mut response = Vec::new();
            while !response.ends_with(HEADERS_END) {
                ensure!(stream.read_buf(&mut response).await? > 0, "the proxy rejected a WebSocket upgrade");
            }
            ensure!(response.starts_with(b"HTTP/1.1 101 "), "the proxy rejected a WebSocket upgrade");
            sockets.push(stream);
        }
        Ok(sockets)
    }
}

impl Progress {
    /// Whether to send another request.
    fn is_running(&self) -> bool {
        !self.is_stopped.load(Ordering::Relaxed)
    }

    fn record_response(&self) {
        self.completed.fetch_add(1, Ordering::Relaxed);
    }
}

/// A TLS client configuration that trusts `roots` and offers `protocol` through ALPN.
pub fn config(roots: &RootCertStore, protocol: &str) -> Result<Arc<ClientConfig>> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider);
    let config = config.with_protocol_versions(&[&rustls::version::TLS13])?;
    let mut config = config.with_root_certificates(roots.clone()).with_no_client_auth();
    config.alpn_protocols = vec![protocol.into()];
    // Force a full handshake every time.
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

async fn connect(address: SocketAddr) -> Result<TcpStream> {
    let stream = TcpStream::connect(address).await.context("cannot connect to the proxy")?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

async fn connect_tls(address: SocketAddr, config: &Arc<ClientConfig>) -> Result<TlsStream<TcpStream>> {
    let stream = connect(address).await?;
    let connected = TlsConnector::from(config.clone()).connect(ServerName::try_from(HOST)?, stream);
    connected.await.context("the TLS handshake failed")
}

/// Sends a request, and waits for the complete response.
async fn send_request(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    response: &mut Vec<u8>,
) -> Result<()> {
    let exchange = async {
        stream.write_all(format!("GET / HTTP/1.1\r\nhost: {HOST}\r\n\r\n").as_bytes()).await?;
        stream.flush().await?;
        response.clear();
        loop {
            ensure!(stream.read_buf(response).await? > 0, "the proxy closed the connection");
            let headers_end = response.windows(HEADERS_END.len()).position(|bytes| bytes == HEADERS_END);
            if headers_end.is_some_and(|at| response.len() >= at + HEADERS_END.len() + BODY_BYTES) {
                return anyhow::Ok(());
            }
        }
    };
    timeout(WAIT_TIMEOUT, exchange).await.context("the proxy did not respond")??;
    ensure!(
        response.starts_with(b"HTTP/1.1 200 "),
        "the proxy returned {}",
        String::from_utf8_lossy(response)
    );
    Ok(())
}

/// Sends one request after the other on a connection that others share.
async fn send_http2_requests(
    mut sender: http2::SendRequest<Empty<Bytes>>,
    progress: Arc<Progress>,
) -> Result<()> {
    while progress.is_running() {
        let request = http::Request::get(format!("https://{HOST}/")).body(Empty::new())?;
        let exchange = async {
            sender.ready().await?;
            let response = sender.send_request(request).await?;
            ensure!(response.status().is_success(), "the proxy returned {}", response.status());
            Ok(response.into_body().collect().await?.to_bytes())
        };
        let body = timeout(WAIT_TIMEOUT, exchange).await.context("the proxy did not respond")??;
        ensure!(body.len() == BODY_BYTES, "unexpected response size: {} bytes", body.len());
        progress.record_response();
    }
    Ok(())
}
