//! The proof that a host is the cluster's own: the authority says what it will look for, and looks once that is there.

use super::dns::{CHANGE, Records};
use super::{ORDER, Orders};
use anyhow::{Context as _, Result, anyhow, bail};
use instant_acme::{AuthorizationStatus, ChallengeType, Order, OrderStatus, RetryPolicy};
use rswarm_control::certificates::{self, Proof};
use rswarm_control::model::ChallengeAnswer;
use std::time::Duration;
use tokio::time::timeout;

/// How long the authority may take for each of its decisions.
const DECISION: Duration = Duration::from_secs(90);
/// The first pause before it is asked whether it has decided. Each further one is twice as long.
const LOOK: Duration = Duration::from_millis(100);

/// How long a proof by records may take.
const BY_RECORDS: Duration = Duration::from_secs(210);
// An order that is given up removes nothing, and the next attempt may prove the host in another way.
const _: () = assert!(BY_RECORDS.as_secs() + CHANGE.as_secs() < ORDER.as_secs());

/// The authority has checked a host, and has not found the answer.
#[derive(Debug, thiserror::Error)]
#[error("validation failed: {0}")]
pub(super) struct Refused(String);

pub(super) fn patience() -> RetryPolicy {
    RetryPolicy::new().initial_delay(LOOK).timeout(DECISION)
}

/// Proves to the authority that the host leads to this cluster, unless it knows that already.
pub(super) async fn prove(orders: &Orders, host: &str, order: &mut Order) -> Result<()> {
    let proof = certificates::proof(&orders.cluster.state(), host);
    match proof.context("no service and no secret with the label rswarm.dns is for this domain")? {
        Proof::Dns(writer) => by_records(&Records::new(orders, host, writer).await, order).await,
        Proof::Http => by_answers(orders, host, order, false).await,
        Proof::Tls => by_answers(orders, host, order, true).await,
    }
}

/// By records in DNS. A former leader may have left some, so they are removed in any case.
async fn by_records(records: &Records<'_>, order: &mut Order) -> Result<()> {
    let mut texts = Vec::new();
    let mut open = order.authorizations();
    while let Some(authorization) = open.next().await {
        let mut authorization = authorization.context("the authority does not say how to prove the host")?;
        let is_proven = authorization.status == AuthorizationStatus::Valid;
        match authorization.challenge(ChallengeType::Dns01) {
            Some(challenge) => texts.push(challenge.key_authorization().dns_value()),
            None if is_proven => {}
            None => bail!("the authority does not check by DNS"),
        }
    }
    let status = order.state().status;
    let proven = match status {
        OrderStatus::Pending => {
            let checked = async {
                records.write(&texts).await?;
                check(order, &ChallengeType::Dns01).await
            };
            let late = |_| Err(anyhow!("the proof by DNS takes longer than {} s", BY_RECORDS.as_secs()));
            timeout(BY_RECORDS, checked).await.unwrap_or_else(late)
        }
        _ => not_refused(order).await,
    };
    records.remove(&texts).await;
    proven
}

/// By the gateways' answers, in a TLS handshake or over HTTP.
async fn by_answers(orders: &Orders, host: &str, order: &mut Order, by_tls: bool) -> Result<()> {
    // The authority may have given it up since the last leader asked.
    not_refused(order).await?;
    let url = order.url().to_owned();
    let kind = if by_tls { ChallengeType::TlsAlpn01 } else { ChallengeType::Http01 };
    let mut answers = Vec::new();
    if order.state().status == OrderStatus::Pending {
        let mut open = order.authorizations();
        while let Some(authorization) = open.next().await {
            let mut authorization =
                authorization.context("the authority does not say how to prove the host")?;
            if authorization.status == AuthorizationStatus::Valid {
                continue;
            }
            let challenge = authorization.challenge(kind.clone());
            let challenge = challenge.context("the authority checks neither by HTTP nor by TLS")?;
            let text = challenge.key_authorization().as_str().to_owned();
            answers.push(ChallengeAnswer { host: host.into(), token: challenge.token.clone(), text, by_tls });
        }
    }
    if answers.is_empty() {
        return Ok(());
    }
    let index = orders.record(host, |known, _| known.accept(&url, answers)).await?;
    orders.answers_reach_gateways(index).await;
    check(order, &kind).await
}

/// Lets the authority look, and waits for its decision.
async fn check(order: &mut Order, kind: &ChallengeType) -> Result<()> {
    let mut open = order.authorizations();
    while let Some(authorization) = open.next().await {
        let mut authorization = authorization?;
        if authorization.status != AuthorizationStatus::Valid
            && let Some(mut challenge) = authorization.challenge(kind.clone())
        {
            challenge.set_ready().await.context("the authority does not check the host")?;
        }
    }
    order.poll_ready(&patience()).await.context("validation failed")?;
    not_refused(order).await
}

async fn not_refused(order: &mut Order) -> Result<()> {
    if order.state().status == OrderStatus::Invalid {
        return Err(Refused(refusal(order).await).into());
    }
    Ok(())
}

/// The reason why the authority does not believe that a host leads here.
async fn refusal(order: &mut Order) -> String {
    let mut open = order.authorizations();
    while let Some(Ok(mut authorization)) = open.next().await {
        let Ok(state) = authorization.refresh().await else { continue };
        let mut challenges = state.challenges.iter();
        if let Some(words) = challenges.find_map(|challenge| challenge.error.as_ref()?.detail.clone()) {
            return words;
        }
    }
    "the CA gave no reason".into()
}
