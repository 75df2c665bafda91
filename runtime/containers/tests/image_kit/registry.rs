//! A mock registry with configurable content, access control and fault injection. It serves one request per
//! connection.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rswarm_containers::image::{Digest, Reference};

use super::profiles::{Cause, Profile, Refusal};
use super::quirks::Quirks;
use super::{gzip, oci_blobs};

#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// The connection breaks after this many bytes of the body.
    Cut(usize),
    /// After this many bytes nothing more is sent, but the connection stays open.
    Stall(usize),
    /// The response has this status instead.
    Status(u16),
}

/// The access control of the registry.
#[derive(Clone, Debug, Default)]
pub enum Auth {
    /// Every client may read.
    #[default]
    Open,
    /// Clients must send this `Authorization` header.
    Basic(String),
    /// Clients must send a token. They get it at `/token` for this `Authorization` header.
    Bearer(String),
}

/// The contents and the behavior of the registry.
#[derive(Default)]
pub struct RegistryState {
    /// Media type and bytes by path.
    pub content: BTreeMap<String, (String, Vec<u8>)>,
    /// The faults to inject into the next responses for a path, in order.
    pub faults: BTreeMap<String, Vec<Fault>>,
    /// Requests for this path wait until it is cleared.
    pub paused_path: Option<String>,
    /// The access control.
    pub auth: Auth,
    /// The registry's deviations from the protocol.
    pub quirks: Quirks,
    /// The public registry whose errors this one sends.
    pub profile: Option<Profile>,
    /// With a profile, why all requests are refused.
    pub outage: Option<Cause>,
    /// Requests for a range get the whole blob.
    pub no_ranges: bool,
    /// Redirects: the `Location` for each path.
    pub redirects: BTreeMap<String, String>,
    /// The bandwidth that all connections share, in bytes per second; `None` means unlimited.
    pub bandwidth: Option<u64>,
    /// The time until which the simulated link is busy.
    pub busy_until: Option<Instant>,
    /// Method, path and range of each request, in order.
    pub requests: Vec<String>,
    /// The `Authorization` header of each request, in order.
    pub auth_headers: Vec<Option<String>>,
}

/// The chunk size for response bodies, in bytes.
const PART: usize = 256 * 1024;

/// The token of `Auth::Bearer`.
const TOKEN: &str = "opensesame";

/// A registry on loopback, which runs until the test process exits.
pub struct Registry {
    pub address: SocketAddr,
    pub state: Arc<Mutex<RegistryState>>,
    /// The CA certificate (PEM) that signed the registry's certificate, if it uses TLS.
    pub root: Option<String>,
}

impl Registry {
    pub fn start() -> Self {
        Self::listen(None, None)
    }

    /// Starts a registry that behaves like a public one, and takes the credentials u:p.
    pub fn imitate(profile: Profile) -> Self {
        let registry = Self::start();
        let login = "Basic dTpw".to_owned();
        registry.require_auth(if profile.uses_tokens() { Auth::Bearer(login) } else { Auth::Basic(login) });
        registry.state.lock().unwrap().profile = Some(profile);
        registry
    }

    /// The number of pulls, as Docker Hub counts them.
    pub fn pulls(&self) -> usize {
        self.requests("/manifests/").iter().filter(|line| line.starts_with("GET")).count()
    }

    pub fn start_tls() -> Self {
        let mut params = rcgen::CertificateParams::new(Vec::<String>::new()).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let key = rcgen::KeyPair::generate().unwrap();
        let root = params.self_signed(&key).unwrap();
        let issuer = rcgen::Issuer::new(params, key);
        let own_key = rcgen::KeyPair::generate().unwrap();
        let own = rcgen::CertificateParams::new(vec!["127.0.0.1".into(), "localhost".into()]).unwrap();
        let own = own.signed_by(&own_key, &issuer).unwrap();
        Self::show(&own, &own_key, root.pem())
    }

    /// Starts a TLS registry with a self-signed CA certificate, as the Docker registry documentation describes.
    pub fn start_self_signed(name: &str, not_after: i32) -> Self {
        let mut params = rcgen::CertificateParams::new(vec![name.into()]).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.not_after = rcgen::date_time_ymd(not_after, 1, 1);
        let key = rcgen::KeyPair::generate().unwrap();
        let own = params.self_signed(&key).unwrap();
        Self::show(&own, &key, own.pem())
    }

    fn show(certificate: &rcgen::Certificate, key: &rcgen::KeyPair, root: String) -> Self {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let private = rustls::pki_types::PrivateKeyDer::try_from(key.serialize_der()).unwrap();
        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![certificate.der().clone()], private)
            .unwrap();
        Self::listen(Some(Arc::new(config)), Some(root))
    }

    fn listen(tls: Option<Arc<rustls::ServerConfig>>, root: Option<String>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let registry = Self { address: listener.local_addr().unwrap(), state: Arc::default(), root };
        let state = registry.state.clone();
        let base = registry.base();
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let state = state.clone();
                let tls = tls.clone();
                let base = base.clone();
                std::thread::spawn(move || {
                    let stream = stream?;
                    match tls {
                        None => respond(stream, &base, &state),
                        Some(tls) => {
                            let connection = rustls::ServerConnection::new(tls).map_err(io::Error::other)?;
                            respond(rustls::StreamOwned::new(connection, stream), &base, &state)
                        }
                    }
                });
            }
            io::Result::Ok(())
        });
        registry
    }

    pub fn base(&self) -> String {
        format!("{}://{}", if self.root.is_some() { "https" } else { "http" }, self.address)
    }

    /// Publishes an image as `name:tag`, and returns the digests of its manifest and its layer blobs.
    pub fn offer(&self, name: &str, tag: &str, layers: &[Vec<u8>]) -> (Digest, Vec<Digest>) {
        let (manifest, blobs) = oci_blobs(layers, gzip);
        let digest = Digest::compute(&manifest);
        let mut state = self.state.lock().unwrap();
        for name_or_digest in [tag, digest.as_str()] {
            let path = format!("/v2/{name}/manifests/{name_or_digest}");
            state
                .content
                .insert(path, ("application/vnd.oci.image.manifest.v1+json".into(), manifest.clone()));
        }
        for (digest, blob) in blobs {
            let path = format!("/v2/{name}/blobs/{digest}");
            state.content.insert(path, ("application/octet-stream".into(), blob));
        }
        (digest, layers.iter().map(|layer| Digest::compute(&gzip(layer))).collect())
    }

    pub fn reference(&self, rest: &str) -> Reference {
        format!("{}/{rest}", self.address).parse().unwrap()
    }

    /// The requests whose path contains `part`.
    pub fn requests(&self, part: &str) -> Vec<String> {
        self.state.lock().unwrap().requests.iter().filter(|line| line.contains(part)).cloned().collect()
    }

    /// Sets the faults to inject into the next responses for a path.
    pub fn inject_faults(&self, path: &str, faults: &[Fault]) {
        self.state.lock().unwrap().faults.insert(path.to_owned(), faults.to_vec());
    }

    pub fn require_auth(&self, auth: Auth) {
        self.state.lock().unwrap().auth = auth;
    }
}

/// The parts of a request that matter here.
#[derive(Default)]
struct ParsedRequest {
    method: String,
    path: String,
    query: String,
    range: Option<String>,
    length: Option<usize>,
    auth: Option<String>,
    kind: String,
    body: Vec<u8>,
}

fn read<S: Read>(stream: &mut io::BufReader<S>) -> io::Result<ParsedRequest> {
    let mut request = ParsedRequest::default();
    let mut first = true;
    loop {
        let mut line = String::new();
        if stream.read_line(&mut line)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let line = line.trim_end();
        match line.split_once(": ") {
            _ if first => {
                let mut fields = line.split(' ').map(str::to_owned);
                request.method = fields.next().unwrap_or_default();
                let target = fields.next().unwrap_or_default();
                let (path, query) = target.split_once('?').unwrap_or((&target, ""));
                request.path = path.to_owned();
                request.query = query.to_owned();
                first = false;
            }
            _ if line.is_empty() => break,
            None => {}
            Some((key, value)) => match &*key.to_ascii_lowercase() {
                "range" => request.range = Some(value.to_owned()),
                "authorization" => request.auth = Some(value.to_owned()),
                "content-type" => request.kind = value.to_owned(),
                "content-length" => request.length = Some(value.parse().unwrap()),
                _ => {}
            },
        }
    }
    request.body.resize(request.length.unwrap_or(0), 0);
    stream.read_exact(&mut request.body)?;
    Ok(request)
}

fn respond<S: Read + Write>(stream: S, base: &str, state: &Mutex<RegistryState>) -> io::Result<()> {
    let mut stream = io::BufReader::new(stream);
    let request = read(&mut stream)?;
    let (head, body, fault) = {
        let mut state = state.lock().unwrap();
        let range = request.range.as_ref().map_or(String::new(), |range| format!(" {range}"));
        state.requests.push(format!("{} {}{range}", request.method, request.path));
        state.auth_headers.push(request.auth.clone());
        let fault = state.faults.get_mut(&request.path).filter(|faults| !faults.is_empty());
        match fault.map(|faults| faults.remove(0)) {
            Some(Fault::Status(status)) => {
                let after = state.quirks.retry_after;
                let after = after.map_or(String::new(), |seconds| format!("\r\nRetry-After: {seconds}"));
                (format!("{status} No{after}"), Vec::new(), None)
            }
            fault => {
                let (head, body) = state.respond(&request, base);
                (head, body, fault)
            }
        }
    };
    while state.lock().unwrap().paused_path.as_ref() == Some(&request.path) {
        std::thread::sleep(Duration::from_millis(10));
    }
    let stream = stream.get_mut();
    write!(stream, "HTTP/1.1 {head}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n", body.len())?;
    if request.method != "HEAD" {
        let end = match fault {
            Some(Fault::Cut(at) | Fault::Stall(at)) => at.min(body.len()),
            _ => body.len(),
        };
        for part in body[..end].chunks(PART) {
            let until = state.lock().unwrap().occupy(part.len());
            std::thread::sleep(until.saturating_duration_since(Instant::now()));
            stream.write_all(part)?;
        }
    }
    stream.flush()?;
    if matches!(fault, Some(Fault::Stall(_))) {
        // Longer than any test waits; the process exits first.
        std::thread::sleep(Duration::from_secs(600));
    }
    Ok(())
}

impl RegistryState {
    /// Queues bytes on the simulated link, and returns the time at which they are sent.
    fn occupy(&mut self, bytes: usize) -> Instant {
        let now = Instant::now();
        let Some(rate) = self.bandwidth else { return now };
        let until =
            self.busy_until.unwrap_or(now).max(now) + Duration::from_secs_f64(bytes as f64 / rate as f64);
        self.busy_until = Some(until);
        until
    }

    /// The profile's error for a request that is for a token, or has answered a challenge.
    fn refusal(&self, request: &ParsedRequest) -> Option<Refusal> {
        let is_for_token = request.path == "/token";
        let repository = if is_for_token {
            request.query.split("repository%3A").nth(1)?.split("%3A").next()?.replace("%2F", "/")
        } else {
            request.auth.as_ref()?;
            request.path.strip_prefix("/v2/")?.split_once("/manifests/")?.0.to_owned()
        };
        let exists = self.content.keys().any(|path| path.starts_with(&format!("/v2/{repository}/")));
        let cause = match self.outage {
            Some(cause) => cause,
            None if !exists => Cause::MissingRepository,
            None if !is_for_token && !self.content.contains_key(&request.path) => Cause::MissingTag,
            None => return None,
        };
        Some(self.profile?.refusal(cause)).filter(|refusal| refusal.is_from_token_server == is_for_token)
    }

    fn respond(&mut self, request: &ParsedRequest, base: &str) -> (String, Vec<u8>) {
        let json = "Content-Type: application/json";
        if let Some(Refusal { status, code, message, .. }) = self.refusal(request) {
            let challenge =
                format!("WWW-Authenticate: {},error=\"insufficient_scope\"", self.quirks.challenge(base));
            let body = format!(r#"{{"errors":[{{"code":"{code}","message":"{message}"}}]}}"#);
            return (format!("{status} No\r\n{challenge}\r\n{json}"), body.into_bytes());
        }
        if request.path == "/old-token" {
            return (
                format!("307 Temporary Redirect\r\nLocation: {base}/token?{}", request.query),
                Vec::new(),
            );
        }
        if request.path == "/token" {
            let is_open = self.quirks.hides_names && request.auth.is_none();
            return match &self.auth {
                Auth::Bearer(expected) if is_open || request.auth.as_ref() == Some(expected) => {
                    let token = if self.quirks.grants(&request.query) { TOKEN } else { "useless" };
                    (format!("200 OK\r\n{json}"), format!(r#"{{"token":"{token}"}}"#).into_bytes())
                }
                _ => {
                    let body = br#"{"details":"incorrect username or password"}"#.to_vec();
                    (format!("401 Unauthorized\r\n{json}"), body)
                }
            };
        }
        let (needed, challenge) = match &self.auth {
            Auth::Open => (None, String::new()),
            Auth::Basic(expected) => (Some(expected.clone()), "Basic realm=\"test\"".to_owned()),
            Auth::Bearer(_) => (Some(format!("Bearer {TOKEN}")), self.quirks.challenge(base)),
        };
        let is_hidden =
            self.quirks.hides_names && request.method == "GET" && !self.content.contains_key(&request.path);
        if needed.is_some() && (needed != request.auth || is_hidden) {
            let body =
                br#"{"errors":[{"code":"UNAUTHORIZED","message":"authentication required for the vault"}]}"#;
            return (format!("401 Unauthorized\r\nWWW-Authenticate: {challenge}\r\n{json}"), body.to_vec());
        }
        if let Some(to) = self.redirects.get(&request.path) {
            return (format!("307 Temporary Redirect\r\nLocation: {to}"), Vec::new());
        }
        match &*request.method {
            "HEAD" if self.quirks.no_head => ("405 Method Not Allowed".into(), Vec::new()),
            "POST" if self.quirks.wants_length && request.length.is_none() => {
                ("411 Length Required".into(), Vec::new())
            }
            "POST" if request.path.ends_with("/blobs/uploads/") => {
                let address = if self.quirks.forgets_tls { self.quirks.address(base) } else { String::new() };
                (format!("202 Accepted\r\nLocation: {address}{}1?state=x", request.path), Vec::new())
            }
            "PUT" if request.path.contains("/blobs/uploads/") => {
                let digest = request.query.split("digest=sha256%3A").nth(1).unwrap_or_default();
                if Digest::compute(&request.body).hex() != digest {
                    let body = br#"{"errors":[{"code":"DIGEST_INVALID","message":"not what it says"}]}"#;
                    return (format!("400 Bad Request\r\n{json}"), body.to_vec());
                }
                let repository = request.path.split("/blobs/").next().unwrap_or_default();
                let path = format!("{repository}/blobs/sha256:{digest}");
                self.content.insert(path, ("application/octet-stream".into(), request.body.clone()));
                ("201 Created".into(), Vec::new())
            }
            "PUT" => {
                let digest = Digest::compute(&request.body);
                let (name, _) = request.path.rsplit_once('/').unwrap_or_default();
                for path in [request.path.clone(), format!("{name}/{digest}")] {
                    self.content.insert(path, (request.kind.clone(), request.body.clone()));
                }
                ("201 Created".into(), Vec::new())
            }
            _ if request.path == "/v2/" => (format!("200 OK\r\n{json}"), b"{}".to_vec()),
            _ => self.get(request),
        }
    }

    fn get(&self, request: &ParsedRequest) -> (String, Vec<u8>) {
        let Some((kind, bytes)) = self.content.get(&request.path) else {
            let body = br#"{"errors":[{"code":"MANIFEST_UNKNOWN","message":"manifest unknown"}]}"#;
            return ("404 Not Found\r\nContent-Type: application/json".into(), body.to_vec());
        };
        let range = request.range.as_ref().filter(|_| !self.no_ranges);
        let from = range.and_then(|range| range.strip_prefix("bytes=")?.strip_suffix('-')?.parse().ok());
        let digest = Digest::compute(bytes);
        match from {
            Some(from) if from > 0 => {
                let last = bytes.len() - 1;
                let head = format!(
                    "206 Partial Content\r\nContent-Type: {kind}\r\nContent-Range: bytes {from}-{last}/{}",
                    bytes.len()
                );
                (head, bytes[from..].to_vec())
            }
            _ => {
                (format!("200 OK\r\nContent-Type: {kind}\r\nDocker-Content-Digest: {digest}"), bytes.clone())
            }
        }
    }
}
