//! Renews a node's certificate, normally before it expires. After a long downtime, the expired certificate is still
//! accepted, but only for the renewal.

use super::Member;
use anyhow::{Context, Result, bail, ensure};
use futures_util::future::select_ok;
use rswarm_base::clock;
use rswarm_base::failpoint;
use rswarm_base::identity::{Identity, ManagerAddr, ca};
use rswarm_base::rpc::dial::Purpose;
use rswarm_control::reconcile::root_ca;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::join_client::JoinClient;
use std::sync::Arc;
use std::time::Duration;

/// How long a manager may take to issue a certificate.
const ISSUE_TIMEOUT: Duration = Duration::from_secs(10);

impl Member {
    /// Renews the certificate whenever it is due.
    pub(super) async fn renew(self: Arc<Self>) {
        /// How often the renewal time is recomputed, in case the clock has been corrected.
        const POLL_INTERVAL: Duration = Duration::from_secs(10);
        /// The initial retry delay, which doubles each time. A failure usually means that the leader was just lost.
        const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
        /// The maximum retry delay, and the delay after a success: if the leader's clock is ahead, the new
        /// certificate may be due for renewal immediately.
        const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);
        let mut backoff = RETRY_DELAY_MIN;
        loop {
            let wait = match time_until_renewal(&self.identity()) {
                // A test failpoint forces a renewal. Wait briefly, so that the node can find the leader first.
                Ok(_) if failpoint::forces_renewal() => Duration::from_secs(2),
                Ok(wait) => wait,
                Err(error) => {
                    tracing::error!(error = format!("{error:#}"), "the certificate cannot be read");
                    return;
                }
            };
            tokio::select! {
                () = self.stop.cancelled() => return,
                () = tokio::time::sleep(wait.min(POLL_INTERVAL)) => {}
            }
            if wait > POLL_INTERVAL {
                continue;
            }
            // After startup, wait until the leader is known. Skip the wait if the certificate has expired, because
            // the node then gets no session until it renews.
            let mut contact = self.agent.last_leader_contact();
            if !self.credentials.is_expired() {
                tokio::select! {
                    () = self.stop.cancelled() => return,
                    _ = contact.wait_for(Option::is_some) => {}
                }
            }
            let delay = match self.renew_once().await {
                Ok(()) => {
                    backoff = RETRY_DELAY_MIN;
                    RETRY_DELAY_MAX
                }
                Err(error) => {
                    tracing::warn!(error = format!("{error:#}"), "cannot renew the certificate yet");
                    let next = (backoff * 2).min(RETRY_DELAY_MAX);
                    std::mem::replace(&mut backoff, next)
                }
            };
            tokio::select! {
                () = self.stop.cancelled() => return,
                () = tokio::time::sleep(delay) => {}
            }
        }
    }

    pub(super) async fn renew_once(&self) -> Result<()> {
        // One renewal at a time, so that an earlier certificate does not replace a later one.
        let _renewing = self.renewal_lock.lock().await;
        let (key_pem, csr_pem) = ca::generate_key_and_csr()?;
        let issued = self.request_certificate(&csr_pem).await?;
        failpoint::abort_if_armed("renewal.issued");
        let subject = ca::parse_subject(&ca::pem_to_der(&issued.cert_pem)?);
        let identity = self.identity();
        ensure!(
            subject == Some((identity.cluster, identity.node)),
            "the manager sent the certificate of another node"
        );
        self.replace_credentials(|identity| {
            identity.cert_pem = issued.cert_pem;
            identity.key_pem = key_pem;
            identity.cross_pem = Some(issued.cross_pem).filter(|pem| !pem.is_empty());
            let ca_pem = identity.ca_pem.clone();
            let extra_roots = identity.also_trusted.clone();
            identity.set_trusted_roots(ca_pem, extra_roots);
            true
        })?;
        failpoint::abort_if_armed("renewal.saved");
        tracing::info!("certificate renewed");
        Ok(())
    }

    /// Requests a certificate from the leader, the only issuer. Tries all managers if the leader is unknown.
    async fn request_certificate(&self, csr_pem: &str) -> Result<pb::IssueCertificateResponse> {
        let managers = match self.agent.leader() {
            Some(leader) => vec![leader],
            None => self.agent.managers(),
        };
        if managers.is_empty() {
            bail!("no manager is known");
        }
        let requests =
            managers.into_iter().map(|manager| Box::pin(self.request_from_manager(manager, csr_pem)));
        select_ok(requests).await.map(|(issued, _)| issued)
    }

    async fn request_from_manager(
        &self,
        manager: ManagerAddr,
        csr_pem: &str,
    ) -> Result<pb::IssueCertificateResponse> {
        let channel = self.dialer.channel(&manager.node, &manager.addr, Purpose::Certificates)?;
        let request = pb::IssueCertificateRequest { csr_pem: csr_pem.to_owned(), ..Default::default() };
        let mut client = JoinClient::new(channel);
        let issued = tokio::time::timeout(ISSUE_TIMEOUT, client.issue_certificate(request)).await;
        let issued = issued.with_context(|| format!("the manager at {} did not respond", manager.addr))?;
        Ok(issued
            .with_context(|| format!("the manager at {} did not issue a certificate", manager.addr))?
            .into_inner())
    }
}

/// The time until a node should renew its certificate. It is jittered by node ID, so that the nodes of a cluster do not
/// all renew at once.
fn time_until_renewal(identity: &Identity) -> Result<Duration> {
    let valid = ca::validity(&identity.cert_pem)?;
    let share =
        identity.node.bytes().fold(0u64, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into())) % 1000;
    Ok(root_ca::time_until_renewal(&valid, share, clock::now()))
}
