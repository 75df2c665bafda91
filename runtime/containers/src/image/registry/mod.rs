//! A client for registries that follows the OCI distribution protocol: manifests, blobs and authentication.
//!
//! Common libraries read a manifest of any length into memory, hide the registry's error message, and bring a second
//! HTTP stack. This client limits the size of every response and has a timeout on every operation. It uses HTTP/1.1,
//! and does not support proxies that are themselves reached over TLS.

mod address;
pub(super) mod auth;
mod authenticate;
mod connect;
mod http;
mod request_error;
mod retry_after;
mod tls;
mod upload;

use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use ::http::header::{
    ACCEPT, AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, RANGE,
    USER_AGENT,
};
use ::http::{Method, Request, Response, StatusCode};
use base64::Engine as _;
use bytes::Bytes;
use hyper::body::Incoming;

use self::address::{content_range_start, is_same_host, redirect_target, url_origin, with_tls};
use self::authenticate::Challenger;
use self::http::{HttpClient, full_body};
pub use self::request_error::RequestError;
use self::request_error::{error_detail, has_denial_code};
use self::upload::{Payload, Upload};
use super::credentials::Credentials;
use super::store::JSON_BLOB_BYTES_MAX;
use super::{Digest, RegistrySettings, Result};

/// The maximum number of redirects to follow.
const REDIRECTS_MAX: usize = 5;
/// The maximum size of an error or token response, in bytes.
const SMALL_BODY_MAX: usize = 256 << 10;
/// The slowest upload rate allowed for when computing a request's timeout, in bytes per second.
const UPLOAD_RATE_MIN: u64 = 64 << 10;

const DIGEST_HEADER: HeaderName = HeaderName::from_static("docker-content-digest");
const MANIFEST_TYPES: &str = "application/vnd.oci.image.manifest.v1+json, application/vnd.oci.image.index.v1+json, \
     application/vnd.docker.distribution.manifest.v2+json, \
     application/vnd.docker.distribution.manifest.list.v2+json";

/// A client for one repository of a registry, used by one pull or push.
pub struct RepositoryClient {
    http: HttpClient,
    /// The registry's URL, such as `https://host`, without a trailing slash.
    base_url: String,
    repository: String,
    /// The requested permissions: `pull`, or `pull,push`.
    scope_actions: &'static str,
    /// The credentials to try, in order.
    credentials: Vec<Credentials>,
    /// The index of the credentials in use. It advances when the registry rejects them.
    credential_index: AtomicUsize,
    /// The authorization header that the registry has accepted.
    authorization: Mutex<Option<HeaderValue>>,
    /// The origin of the last other registry that a redirect has led to, and the header with its anonymous token.
    redirect_authorization: Mutex<Option<(String, HeaderValue)>>,
}

/// A response that streams a blob.
pub struct BlobStream {
    /// The offset of the first byte in the blob.
    pub start_offset: u64,
    body: Incoming,
}

impl RepositoryClient {
    /// Creates a client, without connecting yet.
    ///
    /// # Errors
    /// If the certificate configured for this registry cannot be used.
    pub fn new(
        host: &str,
        repository: &str,
        actions: &'static str,
        registries: &RegistrySettings,
        credentials: Vec<Credentials>,
    ) -> Result<Self> {
        let scheme = if registries.is_insecure(host) { "http" } else { "https" };
        let at = if host == "docker.io" { "registry-1.docker.io" } else { host };
        Ok(Self {
            http: HttpClient::new(host, registries)?,
            base_url: format!("{scheme}://{at}"),
            repository: repository.to_owned(),
            scope_actions: actions,
            credentials,
            credential_index: AtomicUsize::new(0),
            authorization: Mutex::default(),
            redirect_authorization: Mutex::default(),
        })
    }

    /// Checks that the registry accepts the credentials.
    pub async fn ping(&self) -> Result<(), RequestError> {
        self.call(&Method::GET, format!("{}/v2/", self.base_url), &HeaderMap::new(), None).await.map(drop)
    }

    /// The current digest for a tag.
    pub async fn digest(&self, tag: &str) -> Result<Digest, RequestError> {
        let url = self.url("manifests", tag);
        let response = match self.call(&Method::HEAD, url, &accept_headers(), None).await {
            Err(error) if error.is_unsupported_method() => {
                return Ok(Digest::compute(&self.fetch_manifest(tag).await?));
            }
            reply => reply?,
        };
        match response.headers().get(DIGEST_HEADER).and_then(|value| value.to_str().ok()) {
            Some(digest) => digest
                .parse()
                .map_err(|_| RequestError::Protocol("the registry returned a malformed digest".into())),
            None => Ok(Digest::compute(&self.fetch_manifest(tag).await?)),
        }
    }

    /// Repeats a failed [`Self::digest`] as a GET, if the registry has given no reason because responses to HEAD have no body.
    pub async fn explain_failure(&self, tag: &str, error: RequestError) -> Result<Digest, RequestError> {
        if !error.lacks_reason() || error.retry_after().is_some() {
            return Err(error);
        }
        Ok(Digest::compute(&self.fetch_manifest(tag).await?))
    }

    /// Fetches a manifest, up to the size limit for manifests and configurations.
    pub async fn fetch_manifest(&self, tag_or_digest: &str) -> Result<Vec<u8>, RequestError> {
        let url = self.url("manifests", tag_or_digest);
        let response = self.call(&Method::GET, url, &accept_headers(), None).await?;
        self.http.read(response.into_body(), JSON_BLOB_BYTES_MAX as usize).await
    }

    /// Requests a blob from offset `from`. The registry may start earlier; the response contains the actual offset.
    pub async fn fetch_blob(&self, digest: &Digest, from: u64) -> Result<BlobStream, RequestError> {
        let mut headers = HeaderMap::new();
        if from > 0 {
            headers.insert(RANGE, header_value(&format!("bytes={from}-")));
        }
        let response = self.call(&Method::GET, self.url("blobs", digest.as_str()), &headers, None).await?;
        let offset = match response.status() {
            StatusCode::PARTIAL_CONTENT => content_range_start(response.headers()).ok_or_else(|| {
                RequestError::Protocol("the partial response has no valid Content-Range header".into())
            })?,
            _ => 0,
        };
        if offset != 0 && offset != from {
            return Err(RequestError::Protocol(format!(
                "the partial response starts at byte {offset} instead of {from}"
            )));
        }
        Ok(BlobStream { start_offset: offset, body: response.into_body() })
    }

    /// The next bytes of a blob, `None` at its end.
    pub async fn next_chunk(&self, stream: &mut BlobStream) -> Result<Option<Bytes>, RequestError> {
        self.http.next_chunk(&mut stream.body).await
    }

    pub async fn has_blob(&self, digest: &Digest) -> Result<bool, RequestError> {
        let url = self.url("blobs", digest.as_str());
        match self.call(&Method::HEAD, url, &HeaderMap::new(), None).await {
            Ok(_) => Ok(true),
            Err(RequestError::Status { status: 404, .. }) => Ok(false),
            Err(error) if error.is_unsupported_method() => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Sends a blob from a file, and reports the progress.
    pub async fn send_blob(
        &self,
        digest: &Digest,
        path: &Path,
        size: u64,
        sent: impl Fn(u64) + Send + Sync + Clone + 'static,
    ) -> Result<(), RequestError> {
        let empty = HeaderMap::new();
        let url = format!("{}/", self.url("blobs", "uploads"));
        let started = self.call(&Method::POST, url.clone(), &empty, None).await?;
        let location = self.upgrade_to_https(redirect_target(&started, &url)?);
        let separator = if location.contains('?') { '&' } else { '?' };
        let url = format!("{location}{separator}{}", auth::encode_query(&[("digest", digest.as_str())]));
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, header_value("application/octet-stream"));
        headers.insert(CONTENT_LENGTH, header_value(&size.to_string()));
        let upload = Upload { path, size, on_progress: &sent };
        self.call(&Method::PUT, url, &headers, Some(&upload)).await.map(drop)
    }

    /// Sends a manifest, and gives it this tag.
    pub async fn send_manifest(&self, tag: &str, kind: &str, bytes: &[u8]) -> Result<(), RequestError> {
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, header_value(kind));
        let body = bytes.to_vec();
        self.call(&Method::PUT, self.url("manifests", tag), &headers, Some(&body)).await.map(drop)
    }

    fn url(&self, kind: &str, reference: &str) -> String {
        format!("{}/v2/{}/{kind}/{reference}", self.base_url, self.repository)
    }

    /// The credentials in use.
    fn current_credentials(&self) -> &Credentials {
        self.credentials.get(self.credential_index.load(Ordering::Relaxed)).unwrap_or(&Credentials::None)
    }

    /// Sends a request. If the registry rejects the credentials (expired, for example), retries with the next ones.
    async fn call(
        &self,
        method: &Method,
        url: String,
        headers: &HeaderMap,
        body: Option<&dyn Payload>,
    ) -> Result<Response<Incoming>, RequestError> {
        loop {
            let tried = self.credential_index.load(Ordering::Relaxed);
            match self.send_authenticated(method, url.clone(), headers, body).await {
                Err(RequestError::Denied { .. }) if tried + 1 < self.credentials.len() => {
                    // Use `fetch_max`, so that concurrent failures advance to the next credentials only once.
                    if self.credential_index.fetch_max(tried + 1, Ordering::Relaxed) == tried {
                        *self.authorization.lock().unwrap_or_else(PoisonError::into_inner) = None;
                    }
                }
                result => return result,
            }
        }
    }

    /// Sends a request, authenticates if the registry demands it, and follows redirects.
    async fn send_authenticated(
        &self,
        method: &Method,
        url: String,
        headers: &HeaderMap,
        body: Option<&dyn Payload>,
    ) -> Result<Response<Incoming>, RequestError> {
        let mut url = url;
        let mut redirects = 0;
        let mut authenticated_origins = Vec::new();
        loop {
            let origin = url_origin(&url);
            let mut request = Request::new(match body {
                Some(body) => body.body().await?,
                None => full_body(Bytes::new()),
            });
            *request.method_mut() = method.clone();
            *request.uri_mut() = url
                .parse()
                .map_err(|_| RequestError::Protocol("the registry returned an invalid URL".into()))?;
            *request.headers_mut() = headers.clone();
            request.headers_mut().insert(USER_AGENT, HeaderValue::from_static(USER_AGENT_VALUE));
            if body.is_none() && *method == Method::POST {
                // The HTTP library omits `Content-Length` for an empty body, but some registries require it.
                request.headers_mut().insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
            }
            if let Some(authorization) = self.authorization(&origin) {
                request.headers_mut().insert(AUTHORIZATION, authorization);
            }
            let upload_time =
                body.map_or(Duration::ZERO, |body| Duration::from_secs(body.size() / UPLOAD_RATE_MIN));
            let response = self.http.send(request, upload_time).await?;
            match response.status() {
                status if status.is_success() => return Ok(response),
                status if status.is_redirection() && body.is_none() => {
                    redirects += 1;
                    let to = self.upgrade_to_https(redirect_target(&response, &url)?);
                    if redirects > REDIRECTS_MAX || url.starts_with("https:") && !to.starts_with("https:") {
                        return Err(RequestError::Protocol(format!(
                            "refusing to follow a redirect to {}",
                            url_origin(&to)
                        )));
                    }
                    url = to;
                }
                StatusCode::UNAUTHORIZED if !authenticated_origins.contains(&origin) => {
                    self.authorize(&origin, response).await?;
                    authenticated_origins.push(origin);
                }
                status => {
                    let has_token = self
                        .authorization(&origin)
                        .is_some_and(|authorization| authorization.as_bytes().starts_with(b"Bearer "));
                    return Err(self
                        .response_error(response, has_token || status == StatusCode::FORBIDDEN)
                        .await);
                }
            }
        }
    }

    /// Upgrades a URL on the registry's host to HTTPS if the registry uses TLS. Some proxied registries advertise HTTP.
    fn upgrade_to_https(&self, url: String) -> String {
        let needs_tls = self.base_url.starts_with("https:") && is_same_host(&url, &self.base_url);
        if needs_tls { with_tls(&url) } else { url }
    }

    /// Answers the challenge of the registry, or of a host that it has redirected to.
    async fn authorize(&self, origin: &str, challenge: Response<Incoming>) -> Result<(), RequestError> {
        if origin == url_origin(&self.base_url) {
            let header = self.authenticate(challenge, Challenger::Registry).await?;
            *self.authorization.lock().unwrap_or_else(PoisonError::into_inner) = Some(header);
        } else {
            let header = self.authenticate(challenge, Challenger::RedirectTarget).await?;
            *self.redirect_authorization.lock().unwrap_or_else(PoisonError::into_inner) =
                Some((origin.to_owned(), header));
        }
        Ok(())
    }

    fn authorization(&self, origin: &str) -> Option<HeaderValue> {
        if origin == url_origin(&self.base_url) {
            return self.authorization.lock().unwrap_or_else(PoisonError::into_inner).clone();
        }
        let redirected = self.redirect_authorization.lock().unwrap_or_else(PoisonError::into_inner).clone();
        redirected.filter(|(issuer, _)| issuer == origin).map(|(_, header)| header)
    }

    /// Converts an error response. `is_authenticated` says whether the credentials themselves were accepted before.
    async fn response_error(&self, response: Response<Incoming>, is_authenticated: bool) -> RequestError {
        let status = response.status();
        let after = retry_after::parse_retry_after(response.headers());
        let retry_hint = after.map_or(String::new(), |seconds| format!("; retry after {seconds} s"));
        let body = self.http.read(response.into_body(), SMALL_BODY_MAX).await.unwrap_or_default();
        let error_detail = error_detail(&body);
        let has_reason = error_detail.is_some();
        // ECR Public answers an expired token with 400 (aws/containers-roadmap#2835).
        let is_denial = status == StatusCode::BAD_REQUEST && has_denial_code(&body);
        match status {
            _ if is_denial || matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => {
                let had_credentials = *self.current_credentials() != Credentials::None;
                RequestError::Denied {
                    error_message: error_detail.unwrap_or_else(|| format!("HTTP status {}", status.as_u16())),
                    has_reason,
                    had_credentials,
                    repository_may_be_missing: self.scope_actions == "pull"
                        && (is_authenticated || !had_credentials),
                }
            }
            status => {
                let message = match (error_detail, status) {
                    (detail, StatusCode::TOO_MANY_REQUESTS) => {
                        let detail = detail.map(|detail| format!(": {detail}")).unwrap_or_default();
                        format!("the registry's rate limit is exceeded (HTTP status 429){detail}{retry_hint}")
                    }
                    (Some(detail), StatusCode::NOT_FOUND) => {
                        format!("the registry has no such image: {detail}")
                    }
                    (None, StatusCode::NOT_FOUND) => "the registry has no such image".into(),
                    (Some(error_detail), _) => format!("registry error: {error_detail}{retry_hint}"),
                    (None, StatusCode::BAD_REQUEST) if self.is_tls_required_error(&body) => format!(
                        "the registry requires TLS but was contacted over plain HTTP; set `ca` to its certificate under \
                         `[registry.\"{}\"]` in rswarm.toml and restart the daemon",
                        self.base_url.trim_start_matches("http://")
                    ),
                    (None, status) => format!("unexpected HTTP status {}{retry_hint}", status.as_u16()),
                };
                RequestError::Status {
                    status: status.as_u16(),
                    error_message: message,
                    has_reason,
                    retry_after: after.map(Duration::from_secs),
                }
            }
        }
    }

    /// Whether an error body says that the server expects TLS. The phrases are those of Go, nginx and Apache.
    fn is_tls_required_error(&self, body: &[u8]) -> bool {
        let body = String::from_utf8_lossy(body);
        let mentions_tls =
            ["HTTPS server", "HTTPS port", "SSL-enabled server"].iter().any(|phrase| body.contains(phrase));
        self.base_url.starts_with("http:") && mentions_tls
    }
}

const USER_AGENT_VALUE: &str = concat!("rswarm/", env!("CARGO_PKG_VERSION"));

fn accept_headers() -> HeaderMap {
    HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(MANIFEST_TYPES))])
}

fn header_value(value: &str) -> HeaderValue {
    HeaderValue::from_str(value).unwrap_or(HeaderValue::from_static(""))
}

/// A header value that is hidden in logs.
fn sensitive_header_value(value: &str) -> HeaderValue {
    let mut value = header_value(value);
    value.set_sensitive(true);
    value
}

fn basic_auth_header(username: &str, password: &str) -> HeaderValue {
    let encoded = base64::engine::general_purpose::STANDARD.encode(format!("{username}:{password}"));
    sensitive_header_value(&format!("Basic {encoded}"))
}
