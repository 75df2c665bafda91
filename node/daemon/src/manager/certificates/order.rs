//! One order: the authority is asked for a certificate, gets a [proof](super::proof) that the host is the cluster's, and
//! issues it. Each step is recorded before the next, so that another leader can go on.

use super::https::Https;
use super::proof::{patience, prove};
use super::{Orders, failure, renewal_info};
use crate::identity::ca;
use anyhow::{Context as _, Result};
use instant_acme::{Account, CertificateIdentifier, Identifier, NewOrder, Order, OrderStatus};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use rswarm_control::certificates::{self, Setback};
use rswarm_control::model::{Acme, HostCertificate};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

/// Obtains a certificate for a host, or continues the order that another leader has begun. The error is as for
/// [`failure::setback`].
pub async fn carry_out(orders: &Orders, acme: &Acme, host: &str) -> Result<(), Option<Setback>> {
    let https = Https::new().map_err(|error| failure::setback(&error, None))?;
    let obtained = async {
        let account = orders.account(acme, &https, None).await?;
        match attempt(orders, acme, &account, host, &https).await {
            Err(error) if failure::has_lost_account(&error) => {
                tracing::warn!("the CA no longer knows the ACME account; registering another");
                let account = orders.account(acme, &https, Some(account.id())).await?;
                orders.record(host, |known, _| HostCertificate { order: None, ..known }).await?;
                attempt(orders, acme, &account, host, &https).await
            }
            other => other,
        }
    };
    obtained.await.map_err(|error| failure::setback(&error, https.pause()))
}

async fn attempt(orders: &Orders, acme: &Acme, account: &Account, host: &str, https: &Https) -> Result<()> {
    let known = orders.cluster.state().certificate(host).cloned();
    let begun = known.and_then(|known| known.order.clone());
    let begun =
        begun.filter(|order| !order.url.is_empty() && ["", &acme.server].contains(&order.issuer.as_str()));
    let (mut order, key) = match begun {
        Some(begun) => (account.order(begun.url).await.context("cannot continue the order")?, begun.key),
        None => {
            let key = KeyPair::generate().context("cannot make a key")?.serialize_pem();
            let key = orders.add(key.into_bytes()).await?;
            let begin = |known: HostCertificate, now| {
                let mut begun = known.begin(key, now);
                begun.order.iter_mut().for_each(|order| order.issuer.clone_from(&acme.server));
                begun
            };
            orders.record(host, begin).await?;
            let order = place(orders, account, host, https).await?;
            // From now on, another leader asks for no second one.
            let url = order.url().to_owned();
            orders.record(host, |known, _| known.accept(&url, Vec::new())).await?;
            (order, key)
        }
    };
    prove(orders, host, &mut order).await?;
    let key_pem = orders.text(key).context("the key of the order is gone")?;
    if order.state().status == OrderStatus::Ready {
        order
            .finalize_csr(&request(host, &key_pem)?)
            .await
            .context("the CA did not issue the certificate")?;
    }
    let chain = order.poll_certificate(&patience()).await.context("the CA did not issue the certificate")?;
    let valid = ca::validity(&chain)?;
    let window = renewal_info::fetch(account, &chain).await.map(|(window, _)| window);
    let (renew_at, pem) =
        (certificates::renewal(host, &valid, window.as_ref()), format!("{}\n{key_pem}", chain.trim_end()));
    orders.keep_certificate(host, pem, valid.end, renew_at, acme.server.clone()).await
}

/// Places an order. Authorities that advise about renewals learn which certificate is replaced, and do not count such an
/// order.
async fn place(orders: &Orders, account: &Account, host: &str, https: &Https) -> Result<Order> {
    let names = [Identifier::Dns(host.to_owned())];
    let replaced =
        orders.certificate(host).and_then(|pem| CertificateDer::from_pem_slice(pem.as_bytes()).ok());
    let replaced = replaced.as_ref().and_then(|replaced| CertificateIdentifier::try_from(replaced).ok());
    if let Some(replaced) = replaced {
        match account.new_order(&NewOrder::new(&names).replaces(replaced)).await {
            Ok(order) => return Ok(order),
            Err(error) if https.pause().is_some() => return Err(error.into()),
            Err(error) => tracing::debug!(host, %error, "the authority takes no order that replaces another"),
        }
    }
    account.new_order(&NewOrder::new(&names)).await.context("the CA rejected the order")
}

/// The request for a certificate with this key.
fn request(host: &str, key_pem: &str) -> Result<Vec<u8>> {
    let key = KeyPair::from_pem(key_pem).context("the key of the order cannot be read")?;
    let mut params = CertificateParams::new([host.to_owned()]).context("the host is not valid")?;
    params.distinguished_name = DistinguishedName::new();
    Ok(params.serialize_request(&key).context("cannot make a request")?.der().to_vec())
}
