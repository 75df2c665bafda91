//! Which CA issues the certificate of a host, and what happens to certificates when that changes.

use crate::model::{Acme, FileObject, FileObjectKind, HostCertificate, InternalCa, Settings};
use crate::state::{Change, State};
use std::net::IpAddr;
use std::sync::Arc;

/// The name of the secret that holds the internal CA's root certificate and key. Also a label on that secret.
pub const INTERNAL_CA_SECRET: &str = "rswarm.internal-ca";
/// Domains that are not in public DNS: the special-use domains of RFC 6761, RFC 6762 and RFC 8375, and common private
/// domains that ICANN does not delegate. The cluster's CA is name-constrained to them.
pub const PRIVATE_DOMAINS: [&str; 11] = [
    "corp",
    "example",
    "home",
    "home.arpa",
    "internal",
    "invalid",
    "lan",
    "local",
    "localdomain",
    "localhost",
    "test",
];
/// The domains of CAs that are known to serve public hostnames only.
const PUBLIC_CAS: [&str; 5] = ["buypass.com", "letsencrypt.org", "pki.goog", "ssl.com", "zerossl.com"];

/// A source of certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Issuer<'a> {
    /// An ACME server.
    Acme(&'a Acme),
    /// The cluster's own CA.
    Internal,
}

/// Why no certificate is requested for a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoIssuer {
    /// No ACME server is configured.
    #[error("ACME is off; run `rswarm http enable --acme-email ADDRESS`, or add your own certificate")]
    Disabled,
    /// The host is private, and the cluster's CA is not enabled.
    #[error(
        "no public CA serves this name; run `rswarm http enable --internal-ca`, or add your own certificate"
    )]
    Private,
    /// No CA accepts the name.
    #[error("CAs do not issue certificates for IP addresses, single labels or names with `_`")]
    InvalidName,
    /// A wildcard needs DNS-01.
    #[error(
        "a wildcard needs the DNS-01 challenge; add a DNS provider with the label rswarm.dns, or add your own certificate"
    )]
    NoDnsProvider,
}

/// The CA for a host, or for `*.` and a domain.
///
/// # Errors
/// If there is none.
pub fn select_issuer<'a>(state: &State, settings: &'a Settings, host: &str) -> Result<Issuer<'a>, NoIssuer> {
    let domain = host.strip_prefix("*.").unwrap_or(host);
    let is_private = PRIVATE_DOMAINS.iter().any(|private| is_within(domain, private));
    // A private ACME server may validate private names, but no server reaches this machine as `localhost`.
    let acme = settings
        .acme
        .as_ref()
        .filter(|acme| !is_private || !is_public(acme) && !is_within(domain, "localhost"));
    match (acme, settings.http.internal_ca) {
        (_, Some(InternalCa::Always)) | (None, Some(InternalCa::Fallback)) if is_private => {
            Ok(Issuer::Internal)
        }
        (None, _) if is_private => Err(NoIssuer::Private),
        _ if !domain.contains('.') || domain.contains('_') || domain.parse::<IpAddr>().is_ok() => {
            Err(NoIssuer::InvalidName)
        }
        (None, _) => Err(NoIssuer::Disabled),
        (Some(_), _) if domain != host && super::dns::find_solver(state, domain).is_none() => {
            Err(NoIssuer::NoDnsProvider)
        }
        (Some(acme), _) => Ok(Issuer::Acme(acme)),
    }
}

impl Issuer<'_> {
    /// The value of [`HostCertificate::issuer`] for certificates from this issuer.
    pub fn id(self, state: &State) -> String {
        match self {
            Self::Acme(acme) => acme.server.clone(),
            // Include the version, because each version of the secret is a different root certificate.
            Self::Internal => match internal_ca(state).map(|root| (root.id, root.current_version().0)) {
                None => "internal:".into(),
                Some((id, 1)) => format!("internal:{id}"),
                Some((id, version)) => format!("internal:{id}:{version}"),
            },
        }
    }
}

/// The internal CA setting after `rswarm http enable`. If the user gives no value, the first `enable` makes the
/// internal CA the fallback, and later runs keep the current setting.
pub fn internal_ca_after_enable(
    current: Option<InternalCa>,
    requested: Option<bool>,
    is_first: bool,
) -> Option<InternalCa> {
    match requested {
        Some(is_enabled) => is_enabled.then_some(InternalCa::Always),
        None => current.or(is_first.then_some(InternalCa::Fallback)),
    }
}

/// The secret of the cluster's own CA, once it exists.
pub fn internal_ca(state: &State) -> Option<&Arc<FileObject>> {
    state
        .file_object_by_name(FileObjectKind::Secret, INTERNAL_CA_SECRET)
        .filter(|it| it.labels.contains_key(INTERNAL_CA_SECRET))
}

/// Updates certificate records when the settings change. Orders, failures and rate limits do not carry over to another
/// CA or account. Certificates with no recorded CA are attributed to the previous CA, so that they are reissued.
pub(crate) fn apply_settings_change(state: &State, before: &Settings, after: &Settings) -> Vec<Change> {
    let changed = state.certificates().filter_map(|record| {
        let old_issuer = select_issuer(state, before, &record.host).ok();
        let new_issuer = select_issuer(state, after, &record.host).ok();
        let mut next = HostCertificate { failure: None, ..HostCertificate::clone(record) };
        let old_issuer_id = old_issuer.map(|it| it.id(state));
        if old_issuer_id != new_issuer.map(|it| it.id(state)) {
            next.order = None;
            next.ordered = Vec::new();
            if next.issuer.is_empty() && next.secret.is_some() {
                next.issuer = old_issuer_id.unwrap_or_default();
            }
        }
        let next = next.downgrade_to_level(state.feature_level());
        (old_issuer != new_issuer && next != **record).then(|| next.into_change())
    });
    changed.collect()
}

fn is_public(acme: &Acme) -> bool {
    let host = acme.server.split('/').nth(2).unwrap_or_default();
    PUBLIC_CAS.iter().any(|domain| is_within(host, domain))
}

fn is_within(host: &str, domain: &str) -> bool {
    host.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}
