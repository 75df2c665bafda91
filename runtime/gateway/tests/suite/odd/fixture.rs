//! Test fixture: a gateway with one service, whose task's behavior depends on the request path.

use rswarm_gateway::table::{Certificate, Service, Table, Task};
use rswarm_gateway::{ClientTimeouts, Connector, Gateway};
use rswarm_routes::{GatewaySettings, Route};
use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, ServerName};
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::sync::CancellationToken;

/// The timeout for each operation in these tests.
const SOON: Duration = Duration::from_secs(20);

/// A gateway for the hosts `a.test` and `b.test`, which share a certificate, and `c.test`, which has its own.
pub struct Fixture {
    plain: SocketAddr,
    pub tls: SocketAddr,
    pub roots: RootCertStore,
    /// The headers of the requests that the task has received.
    pub heads: Shared<Vec<String>>,
    /// The lines of the access log.
    pub log: Shared<Vec<u8>>,
    closing: CancellationToken,
}

/// A value shared between a test and a task.
#[derive(Clone, Default)]
pub struct Shared<T>(Arc<Mutex<T>>);

impl<T: Clone> Shared<T> {
    pub fn get(&self) -> T {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn change(&self, change: impl FnOnce(&mut T)) {
        change(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner));
    }
}

impl Write for Shared<Vec<u8>> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.change(|all| all.extend_from_slice(bytes));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.closing.cancel();
    }
}

/// Awaits a future, and panics if it times out.
pub async fn soon<T>(what: impl Future<Output = T>) -> T {
    tokio::time::timeout(SOON, what).await.expect("in time")
}

impl Fixture {
    pub async fn new(settings: GatewaySettings) -> Self {
        let (fixture, listener) = Self::with_task_listener(settings).await;
        tokio::spawn(run(listener, fixture.heads.clone()));
        fixture
    }

    /// For tests that play the task themselves.
    pub async fn with_task_listener(settings: GatewaySettings) -> (Self, TcpListener) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let port = listener.local_addr().expect("it has an address").port();
        let heads = Shared::<Vec<String>>::default();
        let log = Shared::<Vec<u8>>::default();
        let gateway = Gateway::with_log(Connector::Direct, ClientTimeouts::default(), Box::new(log.clone()));
        let (one, first) = certificate(&["a.test", "b.test"]);
        let (other, second) = certificate(&["c.test"]);
        let mut roots = RootCertStore::empty();
        for certificate in [first, second] {
            roots.add(certificate).expect("a certificate");
        }
        let route = |host: &str| Route::new(host.parse().expect("a rule"), port);
        let mut service = Service {
            name: "web".into(),
            routes: ["a.test", "b.test", "c.test"].map(route).into(),
            tasks: vec![Task { network: 1, address: Ipv4Addr::LOCALHOST }],
            ..Service::default()
        };
        service.versions = vec![7];
        let mut table = Table { services: vec![service], certificates: vec![one, other], ..Table::default() };
        table.settings = settings;
        gateway.apply(&table);
        let closing = CancellationToken::new();
        let mut ports = Vec::new();
        for is_tls in [false, true] {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
            ports.push(listener.local_addr().expect("it has an address"));
            crate::serve_on_workers(&gateway, listener, is_tls, &closing);
        }
        (Self { plain: ports[0], tls: ports[1], roots, heads, log, closing }, listener)
    }

    /// A connection without TLS.
    pub async fn connect(&self) -> TcpStream {
        soon(TcpStream::connect(self.plain)).await.expect("the gateway listens")
    }

    /// Opens a TLS connection, sending `before` ahead of the handshake.
    pub async fn connect_tls(
        &self,
        name: &'static str,
        protocol: &str,
        before: &[u8],
    ) -> TlsStream<TcpStream> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config =
            rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let config = config.expect("TLS").with_root_certificates(self.roots.clone());
        let mut config = config.with_no_client_auth();
        config.alpn_protocols = vec![protocol.into()];
        let mut stream = soon(TcpStream::connect(self.tls)).await.expect("the gateway listens");
        stream.write_all(before).await.expect("it is sent");
        let name = ServerName::try_from(name).expect("a name");
        soon(TlsConnector::from(Arc::new(config)).connect(name, stream)).await.expect("a certificate")
    }
}

fn certificate(hosts: &[&str]) -> (Certificate, CertificateDer<'static>) {
    let hosts: Vec<String> = hosts.iter().map(ToString::to_string).collect();
    let generated = rcgen::generate_simple_self_signed(hosts).expect("a certificate");
    let pem = format!("{}{}", generated.cert.pem(), generated.signing_key.serialize_pem());
    (Certificate { name: "test".into(), pem }, generated.cert.der().clone())
}

/// Sends bytes, and returns everything received until the connection is closed or reset.
pub async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, bytes: &[u8]) -> String {
    let mut response = Vec::new();
    // The gateway may have closed the connection already, but its response is still readable.
    let _ = soon(stream.write_all(bytes)).await;
    let _ = soon(stream.read_to_end(&mut response)).await;
    String::from_utf8_lossy(&response).into_owned()
}

async fn run(listener: TcpListener, heads: Shared<Vec<String>>) {
    while let Ok((stream, _)) = listener.accept().await {
        tokio::spawn(respond(stream, heads.clone()));
    }
}

/// Serves requests. The path selects the response.
async fn respond(mut stream: TcpStream, heads: Shared<Vec<String>>) {
    while let Some(head) = head(&mut stream).await {
        heads.change(|heads| heads.push(head.clone()));
        let (response, goes_on) = match head.split(' ').nth(1) {
            Some("/cut") => ("HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\na part".to_owned(), false),
            Some("/open") => ("HTTP/1.1 200 OK\r\n\r\nall of it".to_owned(), false),
            Some("/socket") => (
                "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n"
                    .into(),
                true,
            ),
            _ => (format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{head}", head.len()), true),
        };
        if stream.write_all(response.as_bytes()).await.is_err() || !goes_on {
            return;
        }
        if response.starts_with("HTTP/1.1 101 ") {
            let (mut read, mut write) = stream.split();
            let _ = tokio::io::copy(&mut read, &mut write).await;
            return;
        }
    }
}

/// Reads the headers of a request or a response.
pub async fn head(stream: &mut (impl AsyncRead + Unpin)) -> Option<String> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.ok()?);
    }
    String::from_utf8(head).ok()
}
