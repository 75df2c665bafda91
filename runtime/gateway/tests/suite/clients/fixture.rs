//! Test fixture: a gateway for the host `a.test`, and tasks that consume request bodies.

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, Response, Version};
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Body, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rswarm_gateway::table::{Certificate, Service, Table, Task};
use rswarm_gateway::{ClientTimeouts, Connector, Gateway};
use rswarm_routes::{Protocol, Route};
use rustls::RootCertStore;
use rustls::pki_types::ServerName;
use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::sync::CancellationToken;

/// The timeout for each operation in these tests.
const SOON: Duration = Duration::from_secs(60);

pub struct Fixture {
    /// The plain HTTP and HTTPS addresses.
    pub plain: SocketAddr,
    pub tls: SocketAddr,
    /// The gateway's certificate, which clients trust.
    pub certificate: String,
    roots: RootCertStore,
    closing: CancellationToken,
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.closing.cancel();
    }
}

/// Awaits a future, and panics if it times out.
pub async fn soon<T>(what: impl Future<Output = T>) -> T {
    timeout(SOON, what).await.expect("in time")
}

async fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a free port");
    let address = listener.local_addr().expect("it has an address");
    (listener, address)
}

impl Fixture {
    /// Starts the gateway, with HTTP/1.1 tasks at `/` and h2c tasks at `/rpc`.
    pub async fn new(timeouts: ClientTimeouts) -> Self {
        let (one, one_at) = listen().await;
        let (two, two_at) = listen().await;
        tokio::spawn(run(one, Protocol::Http1));
        tokio::spawn(run(two, Protocol::Http2));
        let route = |rule: &str, port| Route::new(rule.parse().expect("a rule"), port);
        let mut rpc = route("a.test/rpc", two_at.port());
        rpc.target.protocol = Protocol::Http2;
        let task = Task { network: 1, address: Ipv4Addr::LOCALHOST };
        let name = "web".to_owned();
        let routes = vec![route("a.test", one_at.port()), rpc];
        let service = Service { name, routes, tasks: vec![task], ..Service::default() };
        let generated = rcgen::generate_simple_self_signed(["a.test".to_owned()]).expect("a certificate");
        let certificate = generated.cert.pem();
        let pem = format!("{certificate}{}", generated.signing_key.serialize_pem());
        let certificates = vec![Certificate { name: "a".into(), pem }];
        let table = Table { services: vec![service], certificates, ..Table::default() };
        let mut roots = RootCertStore::empty();
        roots.add(generated.cert.der().clone()).expect("a certificate");
        let gateway = Gateway::new(Connector::Direct, timeouts);
        gateway.apply(&table);
        let closing = CancellationToken::new();
        let (without, plain) = listen().await;
        let (with, tls) = listen().await;
        crate::serve_on_workers(&gateway, without, false, &closing);
        crate::serve_on_workers(&gateway, with, true, &closing);
        Self { plain, tls, certificate, roots, closing }
    }

    /// Opens a TLS connection for HTTP/2.
    pub async fn connect(&self) -> TlsStream<TcpStream> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config =
            rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let config = config.expect("TLS").with_root_certificates(self.roots.clone());
        let mut config = config.with_no_client_auth();
        config.alpn_protocols = vec![b"h2".to_vec()];
        let stream = soon(TcpStream::connect(self.tls)).await.expect("the gateway listens");
        let name = ServerName::try_from("a.test").expect("a name");
        soon(TlsConnector::from(Arc::new(config)).connect(name, stream)).await.expect("a certificate")
    }
}

async fn run(listener: TcpListener, protocol: Protocol) {
    while let Ok((stream, _)) = listener.accept().await {
        let stream = TokioIo::new(stream);
        match protocol {
            Protocol::Http1 | Protocol::Https => {
                let server = hyper::server::conn::http1::Builder::new();
                tokio::spawn(server.serve_connection(stream, service_fn(respond)));
            }
            Protocol::Http2 => {
                let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
                tokio::spawn(server.serve_connection(stream, service_fn(respond)));
            }
        }
    }
}

/// Reads the whole request body and responds with its length. With HTTP/2, a gRPC-style status trailer follows.
async fn respond(
    request: Request<Incoming>,
) -> Result<Response<impl Body<Data = Bytes, Error = Infallible>>, Infallible> {
    let trailers = (request.version() == Version::HTTP_2).then(|| {
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", HeaderValue::from_static("0"));
        Ok(trailers)
    });
    let length = request.into_body().collect().await.map_or(0, |body| body.to_bytes().len());
    let body = Full::new(Bytes::from(format!("{length} bytes\n")));
    Ok(Response::new(body.with_trailers(std::future::ready(trailers))))
}
