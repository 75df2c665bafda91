//! Follows a root CA rotation: the node trusts the roots that the leader lists, obtains a certificate from the new
//! root, and reports its progress.

use super::{Denial, Member};
use anyhow::{Context, Result, ensure};
use rswarm_base::identity::tls::Credentials;
use rswarm_base::identity::{Identity, ca, token};
use rswarm_proto::v1 as pb;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

/// The retry delay after a certificate could not be obtained.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The maximum number of roots that are trusted at the same time.
const ROOTS_MAX: usize = 16;

impl Denial {
    /// The error for a node that was offline when a root CA rotation finished.
    pub(super) fn missed_root_rotation() -> Self {
        Self {
            message: "the managers present certificates from a root CA that this node does not trust: the cluster's root \
                    certificate was rotated while this node was offline, and the old one is no longer trusted"
                .into(),
            fix: "run `rswarm leave --force --keep-volumes`, then `rswarm join` with the token that `rswarm join-token` shows on a \
                   manager, then `rswarm node rm --force --keep-volumes` with the old node ID"
                .into(),
        }
    }
}

impl Member {
    /// Follows the leader's list of root certificates, whenever it changes.
    pub(super) async fn follow_roots(self: Arc<Self>) {
        let mut roots = self.agent.trusted_roots();
        loop {
            let announced = roots.borrow_and_update().clone();
            let followed = match &announced {
                Some(announced) => self.apply_roots(announced).await,
                None => Ok(()),
            };
            if let Err(error) = &followed {
                tracing::warn!(error = format!("{error:#}"), "cannot apply the root CA rotation yet");
            }
            tokio::select! {
                () = self.stop.cancelled() => return,
                changed = roots.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(RETRY_DELAY), if followed.is_err() => {}
            }
        }
    }

    async fn apply_roots(&self, announced: &pb::Roots) -> Result<()> {
        ensure!(
            announced.also.len() < ROOTS_MAX,
            "the leader sent too many root certificates ({})",
            announced.also.len() + 1
        );
        self.replace_credentials(|identity| {
            identity.set_trusted_roots(announced.ca_pem.clone(), announced.also.clone())
        })?;
        if !announced.wanted.is_empty() && certificate_report(&self.identity())?.issuer != announced.wanted {
            self.agent.report_certificate(certificate_report(&self.identity())?);
            self.renew_once().await.context("cannot obtain a certificate from the new root CA")?;
        }
        self.agent.report_certificate(certificate_report(&self.identity())?);
        Ok(())
    }

    /// Updates the certificate and the trusted roots, saving them to disk first. `change` returns whether it changed
    /// anything.
    pub(super) fn replace_credentials(&self, change: impl FnOnce(&mut Identity) -> bool) -> Result<()> {
        let mut identity = self.identity.lock().unwrap_or_else(PoisonError::into_inner);
        let mut next = identity.clone();
        if !change(&mut next) {
            return Ok(());
        }
        next.check().context("the leader sent invalid credentials")?;
        Credentials::from_identity(&next)?
            .check()
            .context("the leader sent credentials that other nodes would reject")?;
        next.save(&self.state_dir)?;
        self.credentials.replace(&next)?;
        *identity = next;
        Ok(())
    }
}

/// Builds the report for the leader: the digests of the root CAs that this node trusts, and of the one that issued its
/// certificate.
fn certificate_report(identity: &Identity) -> Result<pb::Papers> {
    let digest = |root: &str| Ok(token::digest(&ca::pem_to_der(root)?));
    Ok(pb::Papers {
        trusted: identity.roots().map(digest).collect::<Result<_>>()?,
        issuer: identity.issuer().map(digest).transpose()?.unwrap_or_default(),
    })
}
