//! Polls the CA for when to renew each certificate (ARI, RFC 9773). A CA that has to revoke certificates suggests an
//! earlier time.

use super::https::HttpsClient;
use super::{ORDER_TIMEOUT, OrderManager};
use anyhow::{Context as _, Result};
use instant_acme::{Account, CertificateIdentifier};
use rswarm_base::clock;
use rswarm_base::identity::ca;
use rswarm_base::timer::sleep_coalesced;
use rswarm_control::model::{Acme, HostCertificate};
use rswarm_control::rules::certificates::{self, Issuer};
use rswarm_control::time::Timestamp;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How often the certificates and the account are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The range to which the CA's `Retry-After` is clamped. The maximum is also used for a CA without ARI support.
const POLL_INTERVAL: Range<Duration> = Duration::from_secs(60)..Duration::from_secs(6 * 3600);
/// The retry delay after the CA could not be reached.
const RETRY_DELAY: Duration = Duration::from_secs(600);

/// The CA's suggested renewal window for a certificate, in seconds since the epoch, and the delay until the next poll.
pub(super) async fn fetch(account: &Account, pem: &str) -> Option<(Range<u64>, Duration)> {
    let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
    let id = CertificateIdentifier::try_from(&certificate).ok()?;
    let (info, retry_after) = account.renewal_info(&id).await.ok()?;
    let seconds = |at: i64| u64::try_from(at).unwrap_or(0);
    let window = info.suggested_window;
    Some((seconds(window.start.unix_timestamp())..seconds(window.end.unix_timestamp()), retry_after))
}

impl OrderManager {
    /// Keeps renewal times and the account's contact address up to date until the future is dropped.
    pub(super) async fn poll_renewal_info(&self) {
        // When to next poll each certificate's renewal info, keyed by host and issue time.
        let mut next_polls: BTreeMap<(String, Timestamp), Instant> = BTreeMap::new();
        let mut failed: Option<(Acme, Instant)> = None;
        loop {
            sleep_coalesced(CHECK_INTERVAL).await;
            let state = self.cluster.state();
            let Some(acme) = state.cluster().and_then(|cluster| cluster.settings.acme.as_ref()) else {
                continue;
            };
            let has_failed =
                failed.as_ref().is_some_and(|(with, at)| with == acme && at.elapsed() < RETRY_DELAY);
            if has_failed
                || certificates::is_rate_limited(&state, clock::cluster_time_after(state.cluster_time()))
            {
                continue;
            }
            let is_polled = |it: &&HostCertificate| {
                let is_ours = it.issuer.is_empty() || it.issuer == acme.server;
                it.order.is_none()
                    && it.secret.is_some()
                    && is_ours
                    && certificates::issuer_for_host(&state, &it.host) == Some(Issuer::Acme(acme))
            };
            next_polls.retain(|_, at| *at > Instant::now());
            let keys = state
                .certificates()
                .map(AsRef::as_ref)
                .filter(is_polled)
                .map(|it| (it.host.clone(), it.issued_at));
            let due: Vec<_> = keys.filter(|key| !next_polls.contains_key(key)).collect();
            let polled = async {
                for key in due {
                    let interval = self.poll(acme, &key.0).await?;
                    next_polls
                        .insert(key, Instant::now() + interval.clamp(POLL_INTERVAL.start, POLL_INTERVAL.end));
                }
                self.update_contact(acme).await.context("cannot update the contact of the ACME account")
            };
            if let Ok(Err(error)) = timeout(ORDER_TIMEOUT, polled).await {
                tracing::warn!(
                    "ACME request failed, retrying in {} min: {error:#}",
                    RETRY_DELAY.as_secs() / 60
                );
                failed = Some((acme.clone(), Instant::now()));
            }
        }
    }

    /// Moves a certificate's renewal time into the CA's suggested window, and returns the delay until the next poll.
    async fn poll(&self, acme: &Acme, host: &str) -> Result<Duration> {
        let Some(pem) = self.current_certificate(host) else { return Ok(POLL_INTERVAL.end) };
        let account = self.get_or_register_account(acme, &HttpsClient::new()?, None).await?;
        let Some((window, retry_after)) = fetch(&account, &pem).await else { return Ok(POLL_INTERVAL.end) };
        let renew_at = certificates::renewal_time(host, &ca::validity(&pem)?, Some(&window));
        let has_changed =
            self.cluster.state().certificate(host).is_some_and(|existing| existing.renew_at != renew_at);
        if has_changed && self.current_certificate(host) == Some(pem) {
            self.record(host, |existing, _| HostCertificate { renew_at, ..existing }).await?;
        }
        Ok(retry_after)
    }
}
