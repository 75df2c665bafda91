//! The HTTP client through which the ACME library talks to the CA.

use anyhow::Result;
use bytes::Bytes;
use http::header::RETRY_AFTER;
use http::response::Parts;
use http::{Request, StatusCode};
use http_body_util::BodyExt as _;
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// The backoff after a 429 response without `Retry-After`.
const DEFAULT_RETRY_AFTER: Duration = Duration::from_secs(3600);

/// The HTTP client for one order.
#[derive(Clone)]
pub struct HttpsClient {
    client: rswarm_https::HttpsClient,
    retry_after: Arc<Mutex<Option<Duration>>>,
}

impl HttpsClient {
    /// Creates a client that trusts the system's root certificates.
    pub fn new() -> Result<Self> {
        Ok(Self { client: rswarm_https::HttpsClient::new()?, retry_after: Arc::default() })
    }

    /// The backoff that the CA requested in its last response, if any. The ACME library does not expose it.
    pub fn requested_backoff(&self) -> Option<Duration> {
        *self.retry_after.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl HttpClient for HttpsClient {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let Self { client, retry_after } = self.clone();
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let Ok(body) = body.collect().await;
            let result = client.send_request(Request::from_parts(head, body.to_bytes())).await;
            let response = result.map_err(|error| Error::Other(format!("{error:#}").into()))?;
            let (parts, body) = response.into_parts();
            *retry_after.lock().unwrap_or_else(PoisonError::into_inner) = retry_after_of(&parts);
            Ok(BytesResponse { parts, body: Box::new(body) })
        })
    }
}

/// The backoff that a response requests.
fn retry_after_of(response: &Parts) -> Option<Duration> {
    let seconds = || response.headers.get(RETRY_AFTER)?.to_str().ok()?.trim().parse().ok();
    match response.status {
        StatusCode::TOO_MANY_REQUESTS => Some(seconds().map_or(DEFAULT_RETRY_AFTER, Duration::from_secs)),
        // Let's Encrypt also sends the header with a 500 (Boulder's `wfe2/wfe.go`).
        status if status.is_server_error() => seconds().map(Duration::from_secs),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::Response;

    #[test]
    fn retry_after_from_the_ca_is_honored() {
        let requested = |status: u16, after: &str| {
            let response = Response::builder().status(status).header(RETRY_AFTER, after).body(());
            retry_after_of(&response.expect("an answer").into_parts().0)
                .map(|retry_after| retry_after.as_secs())
        };
        assert_eq!((requested(429, "600"), requested(429, "soon")), (Some(600), Some(3600)));
        assert_eq!(requested(500, "60"), Some(60));
        assert_eq!((requested(503, "60"), requested(503, ""), requested(200, "3")), (Some(60), None, None));
    }
}
