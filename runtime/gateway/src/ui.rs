//! Passes the requests for the web UI's hostname to the daemon, which relays them to a manager.

use crate::body::{Body, BodyError, GuardedBody, error};
use crate::daemon_protocol::{RESPONSE_OK, UiRequest};
use crate::gateway::Gateway;
use crate::origin::Origin;
use crate::{headers, middleware};
use anyhow::Result;
use http::header::{EXPECT, HOST};
use http::uri::PathAndQuery;
use http::{Request, Response, StatusCode, Version};
use http_body_util::BodyExt as _;
use hyper_util::rt::TokioIo;
use std::time::Duration;
use tokio::io::AsyncReadExt as _;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

/// How long the response headers may take. Longer operations stream their progress.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);

impl Gateway {
    pub(crate) async fn forward_to_ui(
        &self,
        origin: &Origin<'_>,
        target: PathAndQuery,
        mut request: Request<Body>,
    ) -> Response<Body> {
        if !origin.is_tls {
            let location = format!("https://{}{target}", middleware::without_port(origin.host));
            return middleware::redirect(request.method(), &location, true);
        }
        *request.uri_mut() = target.into();
        *request.version_mut() = Version::HTTP_11;
        match timeout(RESPONSE_TIMEOUT, self.exchange_with_ui(origin, request)).await {
            Ok(Ok(response)) => response,
            Ok(Err(why)) => {
                tracing::debug!("a request for the web UI failed: {why:#}");
                error(StatusCode::SERVICE_UNAVAILABLE, "no manager responded; see `rswarm status`")
            }
            Err(_) => error(StatusCode::GATEWAY_TIMEOUT, ""),
        }
    }

    async fn exchange_with_ui(
        &self,
        origin: &Origin<'_>,
        mut request: Request<Body>,
    ) -> Result<Response<Body>> {
        request.headers_mut().insert(HOST, origin.host.parse()?);
        request.headers_mut().remove(EXPECT);
        let mut daemon = self.connector.call_daemon(&UiRequest { browser: origin.client }).await?;
        if daemon.read_u8().await? != RESPONSE_OK {
            return Ok(error(StatusCode::TOO_MANY_REQUESTS, ""));
        }
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(daemon)).await?;
        let connection = AbortOnDropHandle::new(tokio::spawn(connection));
        let mut response = sender.send_request(request).await?;
        headers::strip_hop_by_hop(response.headers_mut());
        Ok(response.map(|body| GuardedBody::new(body, connection).map_err(BodyError::from).boxed_unsync()))
    }
}
