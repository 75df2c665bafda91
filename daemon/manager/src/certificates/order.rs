//! One ACME order (RFC 8555, section 7.4): creates the order, completes a [challenge](super::challenge), and finalizes
//! it. Each step is recorded before the next, so that another leader can resume it.

use super::challenge::{retry_policy, solve_challenge};
use super::https::HttpsClient;
use super::{OrderManager, failure, renewal_info};
use anyhow::{Context as _, Result};
use instant_acme::{Account, CertificateIdentifier, Identifier, NewOrder, Order, OrderStatus};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use rswarm_base::identity::ca;
use rswarm_control::model::{Acme, HostCertificate};
use rswarm_control::rules::certificates::{self, OrderError};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

/// Obtains a certificate for a host, or resumes an order started by a previous leader. Errors are classified by
/// [`failure::order_error`].
pub async fn obtain_certificate(
    order_manager: &OrderManager,
    acme: &Acme,
    host: &str,
) -> Result<(), Option<OrderError>> {
    let https = HttpsClient::new().map_err(|error| failure::order_error(&error, None))?;
    let obtained = async {
        let account = order_manager.get_or_register_account(acme, &https, None).await?;
        match attempt_order(order_manager, acme, &account, host, &https).await {
            Err(error) if failure::has_lost_account(&error) => {
                tracing::warn!("the CA no longer knows the ACME account; registering another");
                let account = order_manager.get_or_register_account(acme, &https, Some(account.id())).await?;
                order_manager.record(host, |existing, _| HostCertificate { order: None, ..existing }).await?;
                attempt_order(order_manager, acme, &account, host, &https).await
            }
            other => other,
        }
    };
    obtained.await.map_err(|error| failure::order_error(&error, https.requested_backoff()))
}

async fn attempt_order(
    order_manager: &OrderManager,
    acme: &Acme,
    account: &Account,
    host: &str,
    https: &HttpsClient,
) -> Result<()> {
    let existing = order_manager.cluster.state().certificate(host).cloned();
    let begun = existing.and_then(|existing| existing.order.clone());
    let begun =
        begun.filter(|order| !order.url.is_empty() && ["", &acme.server].contains(&order.issuer.as_str()));
    let (mut order, key) = match begun {
        Some(begun) => (account.order(begun.url).await.context("cannot continue the order")?, begun.key),
        None => {
            let key = KeyPair::generate().context("cannot generate a private key")?.serialize_pem();
            let key = order_manager.store_payload(key.into_bytes()).await?;
            let begin = |existing: HostCertificate, now| {
                let mut begun = existing.begin(key, now);
                begun.order.iter_mut().for_each(|order| order.issuer.clone_from(&acme.server));
                begun
            };
            order_manager.record(host, begin).await?;
            let order = create_order(order_manager, account, host, https).await?;
            // Record the order's URL, so that a new leader resumes this order instead of creating a second one.
            let url = order.url().to_owned();
            order_manager.record(host, |existing, _| existing.accept(&url, Vec::new())).await?;
            (order, key)
        }
    };
    solve_challenge(order_manager, host, &mut order).await?;
    let key_pem = order_manager.payload_text(key).context("the order's private key is missing")?;
    if order.state().status == OrderStatus::Ready {
        order
            .finalize_csr(&build_csr(host, &key_pem)?)
            .await
            .context("the CA did not issue the certificate")?;
    }
    let chain =
        order.poll_certificate(&retry_policy()).await.context("the CA did not issue the certificate")?;
    let valid = ca::validity(&chain)?;
    let window = renewal_info::fetch(account, &chain).await.map(|(window, _)| window);
    let renew_at = certificates::renewal_time(host, &valid, window.as_ref());
    let pem = format!("{}\n{key_pem}", chain.trim_end());
    order_manager.store_certificate(host, pem, valid.end, renew_at, acme.server.clone()).await
}

/// Creates an order. CAs that support ARI (RFC 9773) are told which certificate it replaces, and exempt such an order
/// from rate limits.
async fn create_order(
    order_manager: &OrderManager,
    account: &Account,
    host: &str,
    https: &HttpsClient,
) -> Result<Order> {
    let names = [Identifier::Dns(host.to_owned())];
    let replaced = order_manager
        .current_certificate(host)
        .and_then(|pem| CertificateDer::from_pem_slice(pem.as_bytes()).ok());
    let replaced = replaced.as_ref().and_then(|replaced| CertificateIdentifier::try_from(replaced).ok());
    if let Some(replaced) = replaced {
        match account.new_order(&NewOrder::new(&names).replaces(replaced)).await {
            Ok(order) => return Ok(order),
            Err(error) if https.requested_backoff().is_some() => return Err(error.into()),
            Err(error) => tracing::debug!(host, %error, "the CA rejected the order as a replacement"),
        }
    }
    account.new_order(&NewOrder::new(&names)).await.context("the CA rejected the order")
}

/// Builds the CSR for this key.
fn build_csr(host: &str, key_pem: &str) -> Result<Vec<u8>> {
    let key = KeyPair::from_pem(key_pem).context("cannot parse the order's private key")?;
    let mut params = CertificateParams::new([host.to_owned()]).context("invalid hostname")?;
    params.distinguished_name = DistinguishedName::new();
    Ok(params.serialize_request(&key).context("cannot create the CSR")?.der().to_vec())
}
