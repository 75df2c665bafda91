//! Passes webhook requests to the daemon. Only the leader has the secret that verifies them, so every request here is
//! anonymous and strictly limited.

use crate::body::{Body, error};
use crate::daemon_protocol::{RESPONSE_OK, WEBHOOK_BYTES_MAX, WebhookRequest};
use crate::exchange::EarlyResponse;
use crate::gateway::Gateway;
use crate::table::Webhook;
use http::header::{ALLOW, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use http_body_util::BodyExt as _;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::SemaphorePermit;
use tokio::time::timeout;

/// The maximum length of a signature or token.
const CREDENTIAL_BYTES_MAX: usize = 128;
/// The timeout for the client's body, and for the daemon's response.
const TIMEOUT: Duration = Duration::from_secs(10);

impl Gateway {
    pub(crate) async fn deliver_webhook(
        &self,
        webhook: &Webhook,
        request: Request<Body>,
    ) -> Result<Response<Body>, EarlyResponse> {
        let (parts, body) = request.into_parts();
        if parts.method != Method::POST {
            let mut response = rejection(StatusCode::METHOD_NOT_ALLOWED);
            response.headers_mut().insert(ALLOW, HeaderValue::from_static("POST"));
            return Err(response);
        }
        let header = |name: &str| {
            let value = parts.headers.get(name).filter(|value| value.len() <= CREDENTIAL_BYTES_MAX)?;
            value.to_str().ok().map(str::to_owned)
        };
        // Bitbucket sends its SHA-256 signature in the header that GitHub has for SHA-1 (adnanh/webhook#662).
        let signature =
            header("x-hub-signature-256").or_else(|| header("x-hub-signature")).unwrap_or_default();
        let token = header("x-gitlab-token").unwrap_or_default();
        if signature.is_empty() && token.is_empty() {
            return Err(rejection(StatusCode::UNAUTHORIZED));
        }
        let buffered = timeout(TIMEOUT, self.buffer_body(body)).await;
        let (body, _permit) = buffered.unwrap_or(Err(StatusCode::REQUEST_TIMEOUT)).map_err(rejection)?;
        let call = WebhookRequest { sync: webhook.sync.clone(), signature, token, body_bytes: body.len() };
        let delivered = async {
            let mut daemon = self.connector.call_daemon(&call).await.ok()?;
            daemon.read_u8().await.ok().filter(|byte| *byte == RESPONSE_OK)?;
            daemon.write_all(&body).await.ok()?;
            StatusCode::from_u16(daemon.read_u16().await.ok()?).ok()
        };
        let status = timeout(TIMEOUT, delivered).await.ok().flatten();
        Ok(error(status.unwrap_or(StatusCode::SERVICE_UNAVAILABLE), ""))
    }

    async fn buffer_body(&self, mut body: Body) -> Result<(Vec<u8>, SemaphorePermit<'_>), StatusCode> {
        let reserve = |bytes: usize| {
            self.webhook_bytes.try_acquire_many(bytes as u32).map_err(|_| StatusCode::TOO_MANY_REQUESTS)
        };
        let mut bytes = Vec::new();
        let mut permit = reserve(0)?;
        while let Some(frame) = body.frame().await {
            let data = frame.map_err(|_| StatusCode::BAD_REQUEST)?.into_data().unwrap_or_default();
            if bytes.len() + data.len() > WEBHOOK_BYTES_MAX {
                return Err(StatusCode::PAYLOAD_TOO_LARGE);
            }
            permit.merge(reserve(data.len())?);
            bytes.extend_from_slice(&data);
        }
        Ok((bytes, permit))
    }
}

fn rejection(status: StatusCode) -> EarlyResponse {
    Box::new(error(status, ""))
}
