//! Relays webhook requests, and requests to wake services that are scaled to zero, from the gateway to the leader. The
//! gateway has no credentials to call the leader itself.

use crate::identity::ManagerAddr;
use crate::rpc::dial::{Dialer, Purpose};
use anyhow::{Context as _, Result, ensure};
use http::StatusCode;
use rswarm_gateway::{RESPONSE_OK, WEBHOOK_BYTES_MAX, WakeRequest, WebhookRequest};
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::webhooks_client::WebhooksClient;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

/// The maximum number of webhook requests that a node queues, and that it sends to the leader concurrently. Both are
/// limited because the requests are not yet authenticated.
const QUEUED_WEBHOOKS_MAX: usize = 128;
const DELIVERIES_MAX: usize = 2;
/// How long to keep trying to deliver a webhook request to the leader. Long enough for a leader election, because
/// GitHub does not retry.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(8);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The gateway's connection to the leader.
pub struct LeaderLink {
    pub(super) wake: Box<dyn Fn(WakeRequest) + Send + Sync>,
    pub(super) managers: Box<dyn Fn() -> Vec<ManagerAddr> + Send + Sync>,
    pub(super) dialer: Arc<Dialer>,
    waiting: Semaphore,
    deliveries: Semaphore,
}

impl LeaderLink {
    /// Creates a link to the leader. `managers` must list the leader first, and `wake` queues a wake request on the
    /// node's agent session.
    pub fn new(
        dialer: Arc<Dialer>,
        managers: impl Fn() -> Vec<ManagerAddr> + Send + Sync + 'static,
        wake: impl Fn(WakeRequest) + Send + Sync + 'static,
    ) -> Self {
        let waiting = Semaphore::new(QUEUED_WEBHOOKS_MAX);
        let deliveries = Semaphore::new(DELIVERIES_MAX);
        Self { wake: Box::new(wake), managers: Box::new(managers), dialer, waiting, deliveries }
    }

    /// Delivers a webhook request. After an error, the gateway responds with 503.
    pub(super) async fn relay_webhook(&self, mut gateway: UnixStream, request: WebhookRequest) -> Result<()> {
        let WebhookRequest { sync, signature, token, body_bytes } = request;
        ensure!(body_bytes <= WEBHOOK_BYTES_MAX, "the body of a webhook request is too large");
        let _waiting = self.waiting.try_acquire().context("too many webhook requests are waiting")?;
        let relayed = async {
            let _delivery = self.deliveries.acquire().await?;
            let mut body = vec![0; body_bytes];
            gateway.write_u8(RESPONSE_OK).await?;
            gateway.read_exact(&mut body).await?;
            let call = pb::WebhookCall { sync, signature, token, body: body.into() };
            let status = loop {
                match self.call_leader(call.clone()).await {
                    Ok(true) => break StatusCode::ACCEPTED,
                    Ok(false) => break StatusCode::UNAUTHORIZED,
                    Err(error) => tracing::debug!("cannot deliver a webhook request yet: {error:#}"),
                }
                sleep(RETRY_DELAY).await;
            };
            anyhow::Ok(gateway.write_u16(status.as_u16()).await?)
        };
        timeout(DELIVERY_TIMEOUT, relayed).await.context("no leader accepted a webhook request in time")?
    }

    async fn call_leader(&self, call: pb::WebhookCall) -> Result<bool> {
        let leader = (self.managers)().into_iter().next().context("no manager is known")?;
        // Use the bulk connection, so that large bodies do not delay the agent session's heartbeats.
        let mut client =
            WebhooksClient::new(self.dialer.channel(&leader.node, &leader.addr, Purpose::Bulk)?);
        Ok(timeout(ATTEMPT_TIMEOUT, client.deliver(call)).await??.into_inner().is_accepted)
    }
}
