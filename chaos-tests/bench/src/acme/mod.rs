//! A small ACME server for tests and benchmarks. It does not verify signatures, since only test daemons use it. It
//! validates challenges like a real CA: HTTP-01 on port 80, TLS-ALPN-01 on port 443, or DNS-01 against records that
//! the caller provides.

mod responses;
mod tls_alpn;

use anyhow::{Context as _, Result};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use ring::digest::{SHA256, digest};
use serde_json::Value;
use std::convert::Infallible;
use std::io;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

/// The loopback port of the ACME server. Clusters accept only a loopback address without TLS.
pub const PORT: u16 = 14000;
/// The lifetime of issued certificates.
const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(90 * 24 * 3600);

/// Returns whether the name has a TXT record with the given value.
type HasRecord = Box<dyn Fn(&str, &str) -> bool + Send + Sync>;

/// An ACME server with its root certificate and state.
pub struct AcmeServer {
    root: CertificateParams,
    root_pem: String,
    key: KeyPair,
    /// The machine that all hosts resolve to.
    machine: Ipv4Addr,
    has_record: HasRecord,
    state: Mutex<ServerState>,
}

#[derive(Default)]
struct ServerState {
    /// The thumbprint of the account key, which is the suffix of every key authorization.
    thumbprint: String,
    orders: Vec<Order>,
    /// Whether responses to authorization requests are withheld.
    is_stalled: bool,
    /// The number of authorization requests received.
    authorization_requests: usize,
    /// If set, orders are rejected with a `Retry-After` of this many seconds.
    retry_after_secs: Option<u64>,
    /// Whether requests for a validation are rejected as repeated ones.
    are_validations_repeated: bool,
}

struct Order {
    host: String,
    status: &'static str,
    chain: String,
}

/// The URL of the ACME directory.
pub fn directory() -> String {
    url("directory")
}

fn url(path: &str) -> String {
    format!("http://127.0.0.1:{PORT}/{path}")
}

impl AcmeServer {
    /// Creates an ACME server that validates all hosts against one machine. `has_record` says whether a host's DNS
    /// records contain the challenge response.
    ///
    /// # Errors
    /// If the root key or certificate cannot be generated.
    pub fn new(
        machine: Ipv4Addr,
        has_record: impl Fn(&str, &str) -> bool + Send + Sync + 'static,
    ) -> Result<Self> {
        let key = KeyPair::generate().context("cannot generate a key")?;
        let mut root = CertificateParams::default();
        root.distinguished_name.push(DnType::CommonName, "rswarm test CA");
        root.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let root_pem = root.self_signed(&key).context("cannot create a root certificate")?.pem();
        let has_record = Box::new(has_record);
        Ok(Self { root, root_pem, key, machine, has_record, state: Mutex::default() })
    }

    /// Serves daemons on [`PORT`] of one network, forever.
    pub async fn serve(self: Arc<Self>, listener: TcpListener) {
        while let Ok((stream, _)) = listener.accept().await {
            let acme_server = self.clone();
            let service = service_fn(move |request: Request<Incoming>| {
                let acme_server = acme_server.clone();
                async move { Ok::<_, Infallible>(acme_server.respond(request).await) }
            });
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    }

    /// The root certificate, in PEM format.
    pub fn root_pem(&self) -> &str {
        &self.root_pem
    }

    /// A certificate for these hosts that no cluster has ordered, and its key, both in PEM.
    ///
    /// # Errors
    /// If a host is not valid.
    pub fn issue(&self, hosts: &[&str]) -> Result<(String, String)> {
        let key = KeyPair::generate().context("cannot generate a key")?;
        let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
        let mut params = CertificateParams::new(hosts).context("a host is not valid")?;
        set_validity(&mut params);
        let certificate = params.signed_by(&key, &Issuer::from_params(&self.root, &self.key));
        Ok((certificate.context("cannot create a certificate")?.pem(), key.serialize_pem()))
    }

    /// The hosts of all accepted orders.
    pub fn orders(&self) -> Vec<String> {
        self.state().orders.iter().map(|order| order.host.clone()).collect()
    }

    /// Withholds responses to authorization requests, or resumes them.
    pub fn stall_authorizations(&self, is_stalled: bool) {
        self.state().is_stalled = is_stalled;
    }

    /// Whether a client has requested an authorization.
    pub fn has_authorization_request(&self) -> bool {
        self.state().authorization_requests > 0
    }

    /// Invalidates all orders, as if they had expired.
    pub fn invalidate_orders(&self) {
        self.state().orders.iter_mut().for_each(|order| order.status = "invalid");
    }

    /// Rejects new orders, and tells clients to retry after `seconds`.
    pub fn rate_limit_orders(&self, seconds: u64) {
        self.state().retry_after_secs = Some(seconds);
    }

    /// Acts as if another client had asked for each validation a moment earlier. Pebble rejects the second request.
    pub fn treat_validations_as_repeated(&self) {
        self.state().are_validations_repeated = true;
    }

    fn state(&self) -> MutexGuard<'_, ServerState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn respond(&self, request: Request<Incoming>) -> Response<Full<Bytes>> {
        let path = request.uri().path().trim_start_matches('/').to_owned();
        let body = request.into_body().collect().await.map(|body| body.to_bytes()).unwrap_or_default();
        let (kind, number) = path.split_once('/').unwrap_or((path.as_str(), "0"));
        let number: usize = number.parse().unwrap_or_default();
        match kind {
            "account" => {
                let thumbprint = thumbprint(&decode_jws_field(&body, "protected")["jwk"]);
                self.state().thumbprint = thumbprint;
            }
            "authorization" => self.wait_while_stalled().await,
            "challenge" | "handshake" | "record" => self.validate_challenge(kind, number).await,
            _ => {}
        }
        let reply = self.route(kind, number, &decode_jws_field(&body, "payload"));
        let (status, headers, body) = reply.unwrap_or_else(|| (400, vec![], String::new()));
        let mut response = Response::builder().status(status).header("replay-nonce", "nonce");
        for (name, value) in headers {
            response = response.header(name, value);
        }
        response.body(Full::new(body.into())).expect("the status and all headers are valid")
    }

    /// Waits while responses are withheld.
    async fn wait_while_stalled(&self) {
        self.state().authorization_requests += 1;
        while self.state().is_stalled {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Validates the challenge at an order's host, and records the result.
    async fn validate_challenge(&self, kind: &str, number: usize) {
        let host = self.state().orders.get(number).map(|order| order.host.clone());
        let Some(host) = host else { return };
        let expected = format!("{}.{}", token(number), self.state().thumbprint);
        let is_valid = match kind {
            "handshake" => tls_alpn::validate(self.machine, &host, &expected).await,
            "record" => Ok((self.has_record)(&host, &expected)),
            _ => validate_http(self.machine, &host, &token(number), &expected).await,
        };
        let status = if is_valid.unwrap_or_default() { "ready" } else { "invalid" };
        if let Some(order) = self.state().orders.get_mut(number) {
            order.status = status;
        }
    }
}

/// Decodes a field of a JWS request body. Returns null if the field is empty.
fn decode_jws_field(body: &[u8], name: &str) -> Value {
    let signed: Value = serde_json::from_slice(body).unwrap_or_default();
    let part = URL_SAFE_NO_PAD.decode(signed[name].as_str().unwrap_or_default()).unwrap_or_default();
    serde_json::from_slice(&part).unwrap_or_default()
}

/// The JWK thumbprint of a public key (RFC 7638).
fn thumbprint(key: &Value) -> String {
    let text = |name: &str| key[name].as_str().unwrap_or_default().to_owned();
    let crv = text("crv");
    let kty = text("kty");
    let x = text("x");
    let y = text("y");
    let canonical = format!(r#"{{"crv":"{crv}","kty":"{kty}","x":"{x}","y":"{y}"}}"#);
    URL_SAFE_NO_PAD.encode(digest(&SHA256, canonical.as_bytes()))
}

fn token(number: usize) -> String {
    format!("token-{number}")
}

/// Sets a certificate's validity period, starting now.
fn set_validity(params: &mut CertificateParams) {
    let now = SystemTime::now();
    params.not_before = (now - Duration::from_secs(3600)).into();
    params.not_after = (now + CERTIFICATE_LIFETIME).into();
}

/// Whether a machine serves the expected HTTP-01 response for this token and host.
async fn validate_http(machine: Ipv4Addr, host: &str, token: &str, expected: &str) -> io::Result<bool> {
    let mut stream = TcpStream::connect((machine, 80)).await?;
    let path = format!("/.well-known/acme-challenge/{token}");
    let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut text = String::new();
    stream.read_to_string(&mut text).await?;
    let body = text.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    Ok(text.starts_with("HTTP/1.1 200 ") && body.trim_end() == expected)
}
