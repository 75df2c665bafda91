//! An HTTP and HTTPS client for external servers: ACME servers, DNS providers, metrics collectors and downloads.
//! Requests are rare, so each uses its own connection. Redirects are not followed.

pub mod lab;
pub mod progress;
pub mod tcp;
pub mod unverified;

use anyhow::{Context as _, Result, anyhow};
use bytes::Bytes;
use http::header::{HOST, HeaderValue, PROXY_AUTHORIZATION};
use http::uri::{PathAndQuery, Scheme};
use http::{Request, Response, Uri};
use http_body_util::{BodyExt as _, Full, Limited};
pub use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

/// The timeout for a whole request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum response size, in bytes.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// A client for HTTP and HTTPS.
#[derive(Clone, Debug)]
pub struct HttpsClient {
    tls: Arc<ClientConfig>,
    proxy_matcher: Arc<Matcher>,
    address_check: Option<AddressCheck>,
}

/// Fails for an address that must not be contacted.
pub type AddressCheck = fn(IpAddr) -> Result<()>;

/// A response future. It is boxed, so that the request code is compiled once here and not in every calling crate.
type ResponseFuture<'a, B = Bytes> = Pin<Box<dyn Future<Output = Result<Response<B>>> + Send + 'a>>;

/// A connection with or without TLS.
trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

impl HttpsClient {
    /// Creates a client that uses the system's current trust store and the proxy in `HTTPS_PROXY`.
    ///
    /// # Errors
    /// If TLS is not available.
    pub fn new() -> Result<Self> {
        Self::with_extra_roots(RootCertStore::empty())
    }

    /// Like [`Self::new`], but also trusts these roots.
    ///
    /// # Errors
    /// If TLS is not available.
    pub fn with_extra_roots(mut roots: RootCertStore) -> Result<Self> {
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let config = config.context("TLS is not available")?.with_root_certificates(roots);
        Ok(Self {
            tls: Arc::new(config.with_no_client_auth()),
            proxy_matcher: Arc::new(Matcher::from_env()),
            address_check: None,
        })
    }

    /// Runs `address_check` on a server's resolved addresses and connects only to the checked ones, which defeats DNS
    /// rebinding. A proxy, however, resolves the name again on its own.
    #[must_use]
    pub fn with_address_check(self, address_check: Option<AddressCheck>) -> Self {
        Self { address_check, ..self }
    }

    /// Sends a request, and reads the whole response regardless of its status.
    ///
    /// # Errors
    /// If the server is unreachable or the request times out.
    pub fn send_request(&self, request: Request<Bytes>) -> ResponseFuture<'_> {
        Box::pin(async move {
            let outcome = timeout(REQUEST_TIMEOUT, self.send_and_read(request)).await;
            outcome.unwrap_or_else(|_| Err(anyhow!("no response within {} s", REQUEST_TIMEOUT.as_secs())))
        })
    }

    /// Sends a request, and returns the response before its body has arrived. The caller limits its time and size.
    /// Unlike [`Self::send_request`], this also uses the proxy in `HTTP_PROXY`.
    ///
    /// # Errors
    /// If the server is unreachable.
    pub fn send_streaming(&self, request: Request<Bytes>) -> ResponseFuture<'_, Incoming> {
        let uri = request.uri();
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let proxy =
            tcp::find_proxy(&self.proxy_matcher, uri, host).filter(|_| uri.scheme() == Some(&Scheme::HTTP));
        Box::pin(self.send(request, proxy))
    }

    async fn send_and_read(&self, request: Request<Bytes>) -> Result<Response<Bytes>> {
        let server = host_and_port(request.uri())?.to_owned();
        let (parts, body) = self.send(request, None).await?.into_parts();
        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await;
        let body = body.map_err(|error| anyhow!("cannot read the response from {server}: {error}"))?;
        Ok(Response::from_parts(parts, body.to_bytes()))
    }

    async fn send(
        &self,
        mut request: Request<Bytes>,
        http_proxy: Option<Intercept>,
    ) -> Result<Response<Incoming>> {
        let uri = request.uri().clone();
        let server = host_and_port(&uri)?;
        let path = uri.path_and_query().map_or("/", PathAndQuery::as_str);
        request.headers_mut().insert(HOST, HeaderValue::from_str(server)?);
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let stream: Box<dyn Stream> = if let Some(proxy) = http_proxy {
            self.check_proxied_host(host).await?;
            // A request to a proxy uses the absolute form of the target (RFC 9112, section 3.2.2).
            *request.uri_mut() = format!("http://{server}{path}").parse()?;
            request.headers_mut().extend(proxy.basic_auth().map(|auth| (PROXY_AUTHORIZATION, auth.clone())));
            Box::new(tcp::connect_to_proxy(&proxy).await.context("cannot reach the proxy in HTTP_PROXY")?)
        } else {
            *request.uri_mut() = path.parse()?;
            let is_tls = uri.scheme() == Some(&Scheme::HTTPS);
            let port = uri.port_u16().unwrap_or(if is_tls { 443 } else { 80 });
            self.connect(&uri, host, port, is_tls).await.with_context(|| format!("cannot reach {server}"))?
        };
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        // The task finishes once the response has been read or dropped.
        tokio::spawn(connection);
        let sent = request.extensions_mut().remove::<progress::SentBytes>().unwrap_or_default();
        Ok(sender.send_request(request.map(|bytes| Full::new(progress::CountedBody { bytes, sent }))).await?)
    }

    async fn connect(&self, url: &Uri, host: &str, port: u16, is_tls: bool) -> Result<Box<dyn Stream>> {
        let stream = if let Some(proxy) = tcp::find_proxy(&self.proxy_matcher, url, host).filter(|_| is_tls) {
            self.check_proxied_host(host).await?;
            tcp::connect_via_proxy(&proxy, host, port).await?
        } else {
            let addresses = tcp::resolve_host(host, port).await?;
            self.check_addresses(&addresses)?;
            tcp::connect_to_any(addresses).await?
        };
        if !is_tls {
            return Ok(Box::new(stream));
        }
        let name = ServerName::try_from(host.to_owned())?;
        Ok(Box::new(TlsConnector::from(self.tls.clone()).connect(name, stream).await?))
    }

    async fn check_proxied_host(&self, host: &str) -> Result<()> {
        if self.address_check.is_none() {
            return Ok(());
        }
        // Ignore DNS errors: behind a proxy, this machine may be unable to resolve external names.
        self.check_addresses(&tcp::resolve_host(host, 0).await.unwrap_or_default())
    }

    fn check_addresses(&self, addresses: &[SocketAddr]) -> Result<()> {
        self.address_check.map_or(Ok(()), |check| addresses.iter().map(SocketAddr::ip).try_for_each(check))
    }
}

/// The URL's authority without its userinfo.
fn host_and_port(uri: &Uri) -> Result<&str> {
    Ok(uri.authority().context("the URL has no host")?.as_str().rsplit('@').next().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    /// Returns the request that a server receives for `path`, and the client's result for the server's `response`.
    async fn exchanged(path: &str, response: Vec<u8>) -> (String, Result<Response<Bytes>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let server = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\nabc") {
                assert!(stream.read_buf(&mut request).await.expect("a request") > 0);
            }
            // A client that has read enough closes the connection.
            let _ = stream.write_all(&response).await;
            String::from_utf8(request).expect("text").to_lowercase()
        });
        let url = format!("http://ann:secret@127.0.0.1:{port}{path}");
        let request = Request::post(url).body(Bytes::from_static(b"abc")).expect("a request");
        let response = HttpsClient::new().expect("TLS").send_request(request).await;
        (server.await.expect("the server has ended").replace(&port.to_string(), "PORT"), response)
    }

    #[tokio::test]
    async fn a_request_names_the_host_without_credentials_and_gets_the_full_response() {
        let response = b"HTTP/1.1 429 Too Many Requests\r\nContent-Length: 5\r\n\r\nlater";
        let (request, response) = exchanged("/a?b=c", response.to_vec()).await;
        assert!(request.starts_with("post /a?b=c http/1.1\r\n"), "{request}");
        assert!(request.contains("\r\nhost: 127.0.0.1:PORT\r\n") && !request.contains("secret"), "{request}");
        let response = response.expect("any status is an answer");
        assert_eq!((response.status().as_u16(), &response.body()[..]), (429, &b"later"[..]));
    }

    #[tokio::test]
    async fn an_https_request_goes_through_the_proxy() {
        let proxy = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let proxies =
            Matcher::builder().https(format!("http://{}", proxy.local_addr().expect("an address"))).build();
        let client = HttpsClient { proxy_matcher: Arc::new(proxies), ..HttpsClient::new().expect("TLS") };
        let serve = async {
            let (mut stream, _) = proxy.accept().await.expect("a connection");
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                assert!(stream.read_buf(&mut request).await.expect("a request") > 0);
            }
            stream.write_all(b"HTTP/1.1 407 Who Are You\r\n\r\n").await.expect("a response");
            request
        };
        let request = Request::get("https://acme.test/directory").body(Bytes::new()).expect("a request");
        let (received, result) = tokio::join!(serve, client.send_request(request));
        assert!(received.starts_with(b"CONNECT acme.test:443 "));
        assert!(format!("{:#}", result.expect_err("the proxy rejects it")).contains("status 407"));
    }

    #[tokio::test]
    async fn a_plain_download_goes_through_the_proxy() {
        let proxy = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let proxies = Matcher::builder()
            .http(format!("http://a:b@{}", proxy.local_addr().expect("an address")))
            .build();
        let client = HttpsClient { proxy_matcher: Arc::new(proxies), ..HttpsClient::new().expect("TLS") };
        let serve = async {
            let (mut stream, _) = proxy.accept().await.expect("a connection");
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                assert!(stream.read_buf(&mut request).await.expect("a request") > 0);
            }
            stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.expect("a response");
            String::from_utf8(request).expect("text")
        };
        let request = Request::get("http://files.test/a").body(Bytes::new()).expect("a request");
        let (received, result) = tokio::join!(serve, client.send_streaming(request));
        assert!(received.starts_with("GET http://files.test/a "), "{received}");
        assert!(received.contains("proxy-authorization: Basic YTpi"), "{received}");
        assert_eq!(result.expect("a response").status(), 204);
    }

    #[tokio::test]
    async fn an_oversized_or_truncated_response_is_an_error() {
        let head =
            |length: usize| format!("HTTP/1.1 200 OK\r\nContent-Length: {length}\r\n\r\n").into_bytes();
        let long = [head(RESPONSE_BYTES_MAX + 1), vec![b'x'; RESPONSE_BYTES_MAX + 1]].concat();
        for response in [long, head(5)] {
            let error = exchanged("/", response).await.1.expect_err("it is no whole answer").to_string();
            assert!(error.contains("cannot read the response"), "{error}");
        }
    }
}
