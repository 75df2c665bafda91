//! ACME challenges (RFC 8555, section 8): provisions the response, and then asks the CA to validate it.

use super::dns::{ChallengeRecords, RECORD_CHANGE_TIMEOUT};
use super::{ORDER_TIMEOUT, OrderManager};
use anyhow::{Context as _, Result, anyhow, bail};
use instant_acme::{AuthorizationStatus, ChallengeStatus, ChallengeType, Order, OrderStatus, RetryPolicy};
use rswarm_control::model::ChallengeResponse;
use rswarm_control::rules::certificates::{self, ChallengeMethod};
use std::time::Duration;
use tokio::time::timeout;

/// How long the CA may take to validate a challenge or to issue a certificate.
const CA_TIMEOUT: Duration = Duration::from_secs(90);
/// The initial delay before polling the order's status. It doubles with each poll.
const INITIAL_POLL_DELAY: Duration = Duration::from_millis(100);

/// How long a DNS-01 challenge may take.
const DNS01_TIMEOUT: Duration = Duration::from_secs(210);
// The challenge must time out before the order does: a timed-out order does not clean up its DNS records, and the next
// attempt might use another challenge type.
const _: () = assert!(DNS01_TIMEOUT.as_secs() + RECORD_CHANGE_TIMEOUT.as_secs() < ORDER_TIMEOUT.as_secs());

/// The CA could not validate the challenge.
#[derive(Debug, thiserror::Error)]
#[error("validation failed: {0}")]
pub(super) struct Rejection(String);

pub(super) fn retry_policy() -> RetryPolicy {
    RetryPolicy::new().initial_delay(INITIAL_POLL_DELAY).timeout(CA_TIMEOUT)
}

/// Completes a challenge for the host, unless the CA already has a valid authorization.
pub(super) async fn solve_challenge(
    order_manager: &OrderManager,
    host: &str,
    order: &mut Order,
) -> Result<()> {
    let method = certificates::challenge_method(&order_manager.cluster.state(), host);
    match method.context("no service or secret with the rswarm.dns label covers this domain")? {
        ChallengeMethod::Dns(writer) => {
            solve_dns01(&ChallengeRecords::new(order_manager, host, writer).await, order).await
        }
        ChallengeMethod::Http => solve_via_gateways(order_manager, host, order, false).await,
        ChallengeMethod::Tls => solve_via_gateways(order_manager, host, order, true).await,
    }
}

/// Completes a DNS-01 challenge. Always removes the TXT records, because a former leader might have left some.
async fn solve_dns01(records: &ChallengeRecords<'_>, order: &mut Order) -> Result<()> {
    let mut texts = Vec::new();
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization.context("cannot fetch the authorization from the CA")?;
        let is_validated = authorization.status == AuthorizationStatus::Valid;
        match authorization.challenge(ChallengeType::Dns01) {
            Some(challenge) => texts.push(challenge.key_authorization().dns_value()),
            None if is_validated => {}
            None => bail!("the CA does not offer a DNS-01 challenge"),
        }
    }
    let status = order.state().status;
    let validation = match status {
        OrderStatus::Pending => {
            let checked = async {
                records.write(&texts).await?;
                request_validation(order, &ChallengeType::Dns01).await
            };
            let on_timeout =
                |_| Err(anyhow!("the DNS-01 challenge timed out after {} s", DNS01_TIMEOUT.as_secs()));
            timeout(DNS01_TIMEOUT, checked).await.unwrap_or_else(on_timeout)
        }
        _ => ensure_not_invalid(order).await,
    };
    records.remove(&texts).await;
    validation
}

/// Completes a TLS-ALPN-01 or HTTP-01 challenge, which the gateways serve.
async fn solve_via_gateways(
    order_manager: &OrderManager,
    host: &str,
    order: &mut Order,
    by_tls: bool,
) -> Result<()> {
    // The CA may have invalidated the order since the previous leader checked.
    ensure_not_invalid(order).await?;
    let url = order.url().to_owned();
    let kind = if by_tls { ChallengeType::TlsAlpn01 } else { ChallengeType::Http01 };
    let mut challenge_responses = Vec::new();
    if order.state().status == OrderStatus::Pending {
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization.context("cannot fetch the authorization from the CA")?;
            if authorization.status == AuthorizationStatus::Valid {
                continue;
            }
            let challenge = authorization.challenge(kind.clone());
            let challenge =
                challenge.context("the CA does not offer the required HTTP-01 or TLS-ALPN-01 challenge")?;
            let text = challenge.key_authorization().as_str().to_owned();
            challenge_responses.push(ChallengeResponse {
                host: host.into(),
                token: challenge.token.clone(),
                text,
                by_tls,
            });
        }
    }
    if challenge_responses.is_empty() {
        return Ok(());
    }
    let index = order_manager.record(host, |existing, _| existing.accept(&url, challenge_responses)).await?;
    order_manager.await_gateways(index).await;
    request_validation(order, &kind).await
}

/// Asks the CA to validate the challenges, and waits for the result.
async fn request_validation(order: &mut Order, kind: &ChallengeType) -> Result<()> {
    let mut first_error = None;
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status != AuthorizationStatus::Valid
            && let Some(mut challenge) = authorization.challenge(kind.clone())
            && let Err(error) = challenge.set_ready().await
        {
            first_error.get_or_insert(error);
        }
    }
    // A CA may reject the request because the previous leader has already made it.
    if let Some(error) = first_error
        && has_pending_challenge(order, kind).await.unwrap_or(true)
    {
        return Err(error).context("cannot ask the CA to validate the challenge");
    }
    order.poll_ready(&retry_policy()).await.context("validation failed")?;
    ensure_not_invalid(order).await
}

/// Whether the CA still waits for a request to validate one of the challenges.
async fn has_pending_challenge(order: &mut Order, kind: &ChallengeType) -> Result<bool> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        let state = authorization.refresh().await?;
        let mut challenges = state.challenges.iter().filter(|challenge| challenge.r#type == *kind);
        if state.status == AuthorizationStatus::Pending
            && challenges.any(|challenge| challenge.status == ChallengeStatus::Pending)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn ensure_not_invalid(order: &mut Order) -> Result<()> {
    if order.state().status == OrderStatus::Invalid {
        return Err(Rejection(failure_reason(order).await).into());
    }
    Ok(())
}

/// The CA's reason for the failed validation.
async fn failure_reason(order: &mut Order) -> String {
    let mut authorizations = order.authorizations();
    while let Some(Ok(mut authorization)) = authorizations.next().await {
        let Ok(state) = authorization.refresh().await else { continue };
        let mut challenges = state.challenges.iter();
        if let Some(detail) = challenges.find_map(|challenge| challenge.error.as_ref()?.detail.clone()) {
            return detail;
        }
    }
    "the CA gave no reason".into()
}
