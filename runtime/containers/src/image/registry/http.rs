//! HTTP connections to registries: over TLS (or without, where that is allowed), through the proxy that the
//! environment configures, and with a timeout on every operation.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::BodyExt as _;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::{Body as _, Incoming};
use hyper_util::client::legacy::Client;
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::TokioExecutor;

use super::connect::Connector;
use super::{RequestError, tls};
use crate::image::{RegistrySettings, Result};

/// The body of a request: empty, a document, or a file that is read while it is sent.
pub type Body = UnsyncBoxBody<Bytes, io::Error>;

/// A request body from bytes in memory.
pub fn full_body(bytes: impl Into<Bytes>) -> Body {
    http_body_util::Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}

/// Connections to a registry, and to the hosts that it redirects to.
pub struct HttpClient {
    client: Client<Connector, Body>,
    idle_timeout: Duration,
}

impl HttpClient {
    /// Creates the client for one registry, which also trusts the CA that is configured for it.
    pub fn new(host: &str, registries: &RegistrySettings) -> Result<Self> {
        let tls = tls::client_config(host, registries)?;
        let connector = Connector { tls, proxy_matcher: Arc::new(Matcher::from_env()) };
        let client = Client::builder(TokioExecutor::new())
            .pool_idle_timeout(Duration::from_secs(20))
            .http1_max_buf_size(64 << 10)
            .build(connector);
        Ok(Self { client, idle_timeout: registries.idle_timeout })
    }

    /// Sends a request, and waits for the response headers. `extra_time` extends the timeout for a large body.
    pub async fn send(
        &self,
        request: Request<Body>,
        extra_time: Duration,
    ) -> Result<Response<Incoming>, RequestError> {
        match tokio::time::timeout(self.idle_timeout + extra_time, self.client.request(request)).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) if error.is_connect() => Err(RequestError::Unreachable {
                error_message: format_error_chain(&error),
                is_connection_refused: is_connection_refused(&error),
            }),
            Ok(Err(error)) => Err(RequestError::Interrupted(format_error_chain(&error))),
            Err(_) => Err(self.timeout_error()),
        }
    }

    /// The next chunk of a response body, or `None` at its end.
    pub async fn next_chunk(&self, body: &mut Incoming) -> Result<Option<Bytes>, RequestError> {
        loop {
            let frame = match tokio::time::timeout(self.idle_timeout, body.frame()).await {
                Ok(None) => return Ok(None),
                Ok(Some(Ok(frame))) => frame,
                Ok(Some(Err(error))) => return Err(RequestError::Interrupted(format_error_chain(&error))),
                Err(_) => return Err(self.timeout_error()),
            };
            if let Ok(data) = frame.into_data() {
                return Ok(Some(data));
            }
        }
    }

    /// Reads a complete response body of at most `max` bytes. A larger body is rejected up front if it declares its
    /// size, and otherwise as soon as it exceeds the limit.
    pub async fn read(&self, mut body: Incoming, max: usize) -> Result<Vec<u8>, RequestError> {
        let too_long = || RequestError::Protocol(format!("the response is larger than {max} bytes"));
        if body.size_hint().lower() > max as u64 {
            return Err(too_long());
        }
        let mut bytes = Vec::new();
        while let Some(data) = self.next_chunk(&mut body).await? {
            if bytes.len() + data.len() > max {
                return Err(too_long());
            }
            bytes.extend_from_slice(&data);
        }
        Ok(bytes)
    }

    fn timeout_error(&self) -> RequestError {
        RequestError::Interrupted(format!(
            "timed out: no data received for {} s",
            self.idle_timeout.as_secs_f32()
        ))
    }
}

/// Formats an error with its chain of sources, which hyper omits from its own message.
fn format_error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let message = error.to_string();
        if !text.contains(&message) {
            text = format!("{text}: {message}");
        }
        cause = error.source();
    }
    text
}

/// Whether the error was caused by a refused connection.
fn is_connection_refused(error: &(dyn std::error::Error + 'static)) -> bool {
    let mut cause = Some(error);
    while let Some(error) = cause {
        let system = error.downcast_ref::<io::Error>();
        if system.is_some_and(|system| system.kind() == io::ErrorKind::ConnectionRefused) {
            return true;
        }
        cause = error.source();
    }
    false
}
