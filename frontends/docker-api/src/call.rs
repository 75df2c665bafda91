//! A parsed request.

use crate::Failure;
use crate::address::{self, RequestUri};
use crate::limits::{Limiter, Permit, SocketLimits};
use crate::upload::{self, BODY_TIMEOUT, BufferedBody, Upload};
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, Method};
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use serde_json::Value as Json;

/// The maximum size of a JSON body. A service spec is far smaller, and a config takes up to 1.4 MB in Base64.
const JSON_BYTES_MAX: usize = 4 << 20;

const DISCARD_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// A request of a Docker client.
pub(crate) struct Call {
    pub(crate) method: Method,
    /// The client's API version; defaults to the newest version.
    pub(crate) version: (u32, u32),
    /// The decoded path segments after the version.
    pub(crate) path: Vec<String>,
    query: Vec<(String, String)>,
    pub(crate) headers: HeaderMap,
    body: Option<Incoming>,
    large_bodies: Limiter,
    /// The permit for holding a large body in memory.
    _permit: Option<Permit>,
    upgrade: Option<OnUpgrade>,
}

impl Call {
    /// Parses a request from a socket with the given concurrency limits.
    pub(crate) fn new(mut request: http::Request<Incoming>, limits: &SocketLimits) -> Result<Self, Failure> {
        let upgrade = hyper::upgrade::on(&mut request);
        let (Parts { method, uri, headers, .. }, body) = request.into_parts();
        let RequestUri { version, mut path, query } = RequestUri::read(&uri)?;
        address::join_qualified_name(&method, &mut path);
        let newest = || address::version(&format!("v{}", crate::VERSION));
        let version = version.or_else(newest).unwrap_or_default();
        Ok(Self {
            method,
            version,
            path,
            query,
            headers,
            body: Some(body),
            large_bodies: limits.large_bodies.clone(),
            _permit: None,
            upgrade: Some(upgrade),
        })
    }

    /// The value of a query parameter; empty if it is absent.
    pub(crate) fn query(&self, key: &str) -> &str {
        self.query_values(key).last().unwrap_or_default()
    }

    /// All values of a query parameter.
    pub(crate) fn query_values(&self, key: &str) -> impl Iterator<Item = &str> {
        self.query.iter().filter(move |(known, _)| known == key).map(|(_, value)| value.as_str())
    }

    /// Parses a boolean query parameter as Docker does.
    pub(crate) fn query_flag(&self, key: &str) -> bool {
        !matches!(self.query(key).trim().to_lowercase().as_str(), "" | "0" | "no" | "false" | "none")
    }

    pub(crate) async fn read_json(&mut self) -> Result<Json, Failure> {
        let body = self.read_bytes(JSON_BYTES_MAX).await?;
        serde_json::from_slice(&body)
            .map_err(|error| Failure::invalid(format!("the body is not JSON: {error}")))
    }

    /// The whole body, if it has at most `max_bytes` bytes.
    pub(crate) async fn read_bytes(&mut self, max_bytes: usize) -> Result<Bytes, Failure> {
        let Some(body) = self.body.take() else { return Ok(Bytes::new()) };
        let BufferedBody { bytes, permit } =
            upload::read_body(body, max_bytes, BODY_TIMEOUT, &self.large_bodies).await?;
        self._permit = permit;
        Ok(bytes)
    }

    /// Reads and discards any unread request body. Otherwise a client that is still sending it would see a broken pipe
    /// instead of the response.
    pub(crate) async fn discard_body(&mut self) {
        let Some(mut body) = self.body() else { return };
        let discard = async { while let Ok(Some(_)) = body.next().await {} };
        let _ = tokio::time::timeout(DISCARD_TIMEOUT, discard).await;
    }

    /// The body as a stream.
    pub(crate) fn body(&mut self) -> Option<Upload> {
        self.body.take().map(Upload::new)
    }

    /// The upgraded connection, for hijacked streams. It becomes available once the response has been sent.
    pub(crate) fn upgrade(&mut self) -> Option<OnUpgrade> {
        self.upgrade.take()
    }
}
