//! Which hosts need a certificate, when the cluster orders it, and when it tries again after a failure.
//!
//! The leader's daemon talks to the CA. All of its progress is in the replicated state, so a new leader continues the
//! same order and stays within the CA's rate limits.

pub mod dns;
mod issuer;
mod progress;
mod renew;
#[cfg(test)]
mod tests;

pub(crate) use issuer::apply_settings_change;
pub use issuer::{
    INTERNAL_CA_SECRET, Issuer, NoIssuer, PRIVATE_DOMAINS, internal_ca, internal_ca_after_enable,
    select_issuer,
};
pub use progress::{OrderError, renewal_time};
pub use renew::{hosts_to_renew, request_renewal};

use crate::level;
use crate::model::{
    ACME_LABEL, Acme, CERTIFICATE_LABEL, FileObjectKind, HostCertificate, OrderFailure, Protocol, Service,
};
use crate::rejection::Rejection;
use crate::rules::http;
use crate::state::{Change, State};
use crate::time::Timestamp;
use rswarm_routes::{HostRule, Route, Rule};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// Maximum number of orders for one host in a day.
pub const HOST_ORDERS_MAX: usize = 10;
/// Like [`HOST_ORDERS_MAX`], for orders that an administrator requests.
const REQUESTED_ORDERS_MAX: usize = 30;
/// Maximum number of orders in three hours. Let's Encrypt allows 300.
pub const ORDERS_MAX: usize = 250;
/// The time window of [`ORDERS_MAX`].
const ORDER_LIMIT_WINDOW: Duration = Duration::from_secs(3 * 3600);

/// The prefix of a wildcard name.
const WILDCARD_PREFIX: &str = "*.";

/// Maximum number of hostname characters that fit in a secret's name.
const MAX_HOST_CHARS: usize = 50;

/// The certificate orders and deletions that are due.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DueWork {
    /// The hosts whose orders start or continue now. Hosts with the fewest failures come first, so that misconfigured
    /// hosts do not exhaust the rate limit. Among those, hosts without a certificate come first.
    pub hosts_to_order: Vec<String>,
    /// The hosts that have had no route for a long time, and whose certificate is deleted.
    pub hosts_to_delete: Vec<String>,
    /// When the next work is due.
    pub next: Option<Timestamp>,
}

/// The work that is due now. `covered` lists the names in user-provided certificates, such as `a.test` and `*.a.test`.
/// `lag` is how far cluster time is behind the wall clock, which determines when certificates expire.
pub fn due_work(state: &State, covered: &BTreeSet<String>, now: Timestamp, lag: Duration) -> DueWork {
    let desired_hosts = tls_hosts(state, covered);
    let next_order_at = next_order_at(state);
    let mut due = DueWork::default();
    let mut ready = Vec::new();
    for host in &desired_hosts {
        let record: Option<&HostCertificate> = state.certificate(host).map(AsRef::as_ref);
        let next_order_at = if issuer_for_host(state, host) == Some(Issuer::Internal) {
            Timestamp::default()
        } else if state.holds(crate::model::Activity::Certificates) {
            continue;
        } else {
            next_order_at
        };
        let at = record.map_or(next_order_at, |record| next_attempt_at(state, record, next_order_at, lag));
        if at <= now {
            let failures =
                record.and_then(|record| record.failure.as_ref()).map_or(0, |failure| failure.count);
            let expires_at =
                record.filter(|record| certificate_exists(state, record)).map(|record| record.expires_at);
            ready.push((failures, expires_at, host));
        } else {
            due.schedule_wakeup(at);
        }
    }
    ready.sort();
    due.hosts_to_order = ready.into_iter().map(|(.., host)| host.clone()).collect();
    for record in state.certificates().filter(|record| !desired_hosts.contains(&record.host)) {
        let at = removable_at(record);
        if at <= now {
            due.hosts_to_delete.push(record.host.clone());
        } else {
            due.schedule_wakeup(at);
        }
    }
    due
}

impl DueWork {
    fn schedule_wakeup(&mut self, at: Timestamp) {
        self.next = Some(self.next.map_or(at, |next| next.min(at)));
    }
}

/// The hosts for which the cluster obtains certificates: those of its TLS routes and webhooks.
fn tls_hosts(state: &State, covered: &BTreeSet<String>) -> BTreeSet<String> {
    if !state.cluster().is_some_and(|it| it.settings.acme.is_some() || it.settings.http.internal_ca.is_some())
    {
        return BTreeSet::new();
    }
    let is_covered = |host: &str| {
        let domain = host.split_once('.').map(|(_, domain)| format!("*.{domain}"));
        covered.contains(host) || domain.is_some_and(|domain| covered.contains(&domain))
    };
    let services = http::routed_services(state);
    let routes =
        services.iter().flat_map(|routed| &routed.routes).filter(|route| is_published_with_tls(route));
    let hosts = routes.flat_map(|route| {
        let name = certificate_name(route);
        // `tls.domains` requests wildcards, and lists the hosts for a rule that has only a pattern.
        let domains = route.router.iter().flat_map(|router| &router.domains);
        let is_wanted = |domain: &&String| {
            let is_valid = domain
                .parse::<Rule>()
                .is_ok_and(|rule| rule.to_string() == **domain && !domain.contains('/'));
            is_valid && has_label_settings(state) && (name.is_none() || domain.starts_with(WILDCARD_PREFIX))
        };
        domains.filter(is_wanted).cloned().chain(name.clone()).collect::<Vec<_>>()
    });
    let hosts = hosts.chain(http::webhooks::hosts(state).map(|(_, host)| host.to_owned()));
    let hosts = hosts.chain(http::ui::host(state).map(str::to_owned));
    let mut hosts: BTreeSet<String> =
        hosts.filter(|host| !is_covered(host) && issuer_for_host(state, host).is_some()).collect();
    // An existing wildcard certificate keeps being renewed as long as a route uses one of its hosts.
    let domains = hosts.iter().filter_map(|host| host.split_once('.')).map(|(_, domain)| domain);
    let domains: BTreeSet<String> = domains.map(|domain| format!("{WILDCARD_PREFIX}{domain}")).collect();
    let is_kept = |domain: &String| {
        state.certificate(domain).is_some_and(|record| certificate_exists(state, record))
            && issuer_for_host(state, domain).is_some()
    };
    hosts.extend(domains.into_iter().filter(is_kept));
    let covering_wildcards: BTreeSet<String> = hosts
        .iter()
        .filter(|host| host.starts_with(WILDCARD_PREFIX) && covers_all_hosts(state, host))
        .cloned()
        .collect();
    hosts.retain(|host| {
        let domain = host.split_once('.').map(|(_, domain)| format!("{WILDCARD_PREFIX}{domain}"));
        host.starts_with(WILDCARD_PREFIX) || domain.is_none_or(|domain| !covering_wildcards.contains(&domain))
    });
    hosts
}

/// The name to request a certificate for: a TLS route's host, or a wildcard for its domain.
pub fn certificate_name(route: &Route) -> Option<String> {
    match &route.rule.host {
        _ if !is_published_with_tls(route) => None,
        HostRule::Name(host) => Some(host.clone()),
        HostRule::Wildcard(domain) => Some(format!("{WILDCARD_PREFIX}{domain}")),
        HostRule::Pattern(_) | HostRule::Any => None,
    }
}

/// Whether a route accepts TLS and is active. A router held back after an upgrade gets no certificate, because
/// Certificate Transparency would make its hostname public.
fn is_published_with_tls(route: &Route) -> bool {
    route.entry_points.accept(true) && route.router.as_ref().is_none_or(|router| !router.is_held)
}

fn has_label_settings(state: &State) -> bool {
    state.cluster().is_some_and(|cluster| cluster.settings.http.labels.is_some())
}

/// The CA for a host under the cluster's settings.
pub fn issuer_for_host<'a>(state: &'a State, host: &str) -> Option<Issuer<'a>> {
    select_issuer(state, &state.cluster()?.settings, host).ok()
}

/// Whether the certificate exists, is from the host's current CA, and no renewal was requested.
fn is_current(state: &State, record: &HostCertificate) -> bool {
    let is_from = |issuer: Issuer<'_>| record.issuer.is_empty() || record.issuer == issuer.id(state);
    certificate_exists(state, record)
        && !record.is_requested
        && issuer_for_host(state, &record.host).is_none_or(is_from)
}

/// The rate limit, if any, that delays a host's order even though that host has not failed.
pub fn blocking_rate_limit(state: &State, host: &str, now: Timestamp) -> Option<String> {
    let failures = state.certificates().filter_map(|record| record.failure.as_ref());
    let account_limit = failures.filter(|it| it.for_all && it.retry_at > now).max_by_key(|it| it.retry_at);
    let host_allowed_at =
        state.certificate(host).map(|record| next_allowed_at(&record.ordered, HOST_ORDERS_MAX, DAY));
    match account_limit {
        _ if issuer_for_host(state, host) == Some(Issuer::Internal) => None,
        Some(failure) => Some(format!("the CA has paused all orders: {}", failure.message)),
        None if next_order_at(state) > now => {
            Some(format!("the cluster has placed {ORDERS_MAX} orders in 3 hours"))
        }
        None if host_allowed_at.is_some_and(|at| at > now) => {
            Some(format!("the certificate was ordered {HOST_ORDERS_MAX} times in a day"))
        }
        None => None,
    }
}

/// The certificates that these changes would store, each with the name of its secret and whether the cluster renews it.
pub fn certificates_in_changes<'a>(
    state: &'a State,
    changes: &'a [Change],
) -> Vec<(&'a str, &'a [u8], bool)> {
    let stored = changes.iter().filter_map(|change| {
        let (file_object, labels, payload) = match change {
            Change::CreateFileObject(file_object) => {
                (&**file_object, &file_object.labels, file_object.current_version().1.payload)
            }
            Change::UpdateFileObject { file_object, labels, payload, .. } => {
                let file_object = &**state.file_object(*file_object)?;
                let unchanged =
                    (!file_object.is_certificate()).then(|| file_object.current_version().1.payload);
                (file_object, labels, payload.or(unchanged)?)
            }
            _ => return None,
        };
        let is_certificate =
            file_object.kind == FileObjectKind::Secret && labels.contains_key(CERTIFICATE_LABEL);
        let bytes = &state.payload(payload).filter(|_| is_certificate)?.bytes.0;
        Some((file_object.name.as_str(), &**bytes, labels.contains_key(ACME_LABEL)))
    });
    stored.collect()
}

/// Whether a domain's hosts can rely on its wildcard certificate, because it exists or its order has not failed yet.
fn covers_all_hosts(state: &State, domain: &str) -> bool {
    state.certificate(domain).is_none_or(|record| {
        record
            .failure
            .as_ref()
            .is_none_or(|failure| certificate_exists(state, record) && !failure.is_persistent())
    })
}

/// The name of the secret with the certificate of a host or of a domain.
pub fn secret_name(host: &str) -> String {
    let host = host.replace(WILDCARD_PREFIX, "all.");
    let surplus = host.chars().count().saturating_sub(MAX_HOST_CHARS);
    format!("acme-{}", host.chars().skip(surplus).collect::<String>())
}

/// Whether to accept an imported certificate for this host: only if the cluster has no order for it, or its order
/// failed.
pub fn accepts_import(state: &State, host: &str) -> bool {
    state
        .certificate(host)
        .is_none_or(|record| record.failure.is_some() && !certificate_exists(state, record))
}

/// Whether the certificate exists. An administrator may have removed its secret.
pub(crate) fn certificate_exists(state: &State, record: &HostCertificate) -> bool {
    record.secret.is_some_and(|secret| state.file_object(secret).is_some())
}

/// An ACME challenge type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChallengeMethod {
    /// DNS-01: a TXT record.
    Dns(dns::DnsSolver),
    /// HTTP-01: a response on port 80.
    Http,
    /// TLS-ALPN-01: a certificate in a TLS handshake on port 443.
    Tls,
}

/// The challenge for the next attempt, if any. Wildcards require DNS-01. For hosts, the next type is tried after each
/// failure: a firewall may allow only one of the ports, and a domain may be hosted by another DNS provider. Gateways do
/// not listen on a port that a service publishes.
pub fn challenge_method(state: &State, host: &str) -> Option<ChallengeMethod> {
    let by_dns = dns::find_solver(state, host).map(ChallengeMethod::Dns);
    if host.starts_with(WILDCARD_PREFIX) {
        return by_dns;
    }
    let has_port = |service: &Service, port: u16| {
        service
            .endpoint
            .ports
            .iter()
            .any(|mapping| mapping.published == port && mapping.protocol == Protocol::Tcp)
    };
    let is_taken = |port| state.services().any(|service| has_port(service, port));
    let by_http = (!is_taken(80)).then_some(ChallengeMethod::Http);
    let by_tls = (by_http.is_none() || !is_taken(443)).then_some(ChallengeMethod::Tls);
    let prefers_tls = state.certificate(host).is_some_and(|record| record.prefers_tls);
    let by_gateways = if prefers_tls { [by_tls, by_http] } else { [by_http, by_tls] };
    let mut challenges: Vec<ChallengeMethod> = [by_dns].into_iter().chain(by_gateways).flatten().collect();
    let failures = |record: &HostCertificate| match &record.failure {
        Some(failure) => failure.count as usize,
        // `rswarm http renew` clears the failure, so count the unsuccessful orders instead.
        None if record.is_requested => {
            let order_count = record.ordered.iter().filter(|at| **at > record.issued_at).count();
            order_count.saturating_sub(usize::from(record.order.is_some()))
        }
        None => 0,
    };
    let attempt = state.certificate(host).map_or(0, |record| failures(record)) % challenges.len();
    Some(challenges.swap_remove(attempt))
}

/// The earliest time at which the cluster can place another order, for any host.
fn next_order_at(state: &State) -> Timestamp {
    let mut ordered: Vec<Timestamp> =
        state.certificates().flat_map(|record| record.ordered.clone()).collect();
    ordered.sort();
    next_allowed_at(&ordered, ORDERS_MAX, ORDER_LIMIT_WINDOW).max(rate_limited_until(state))
}

/// Whether the CA is currently rate-limiting all requests.
pub fn is_rate_limited(state: &State, now: Timestamp) -> bool {
    rate_limited_until(state) > now
}

/// Until when the CA is rate-limiting all requests.
fn rate_limited_until(state: &State) -> Timestamp {
    let failures = state.certificates().filter_map(|record| record.failure.as_ref());
    failures.filter(|failure| failure.for_all).map(|failure| failure.retry_at).max().unwrap_or_default()
}

/// When the next order is allowed under a limit of `max` per sliding window. `ordered` is sorted.
fn next_allowed_at(ordered: &[Timestamp], max: usize, window: Duration) -> Timestamp {
    ordered.len().checked_sub(max).map_or(Timestamp::default(), |first| ordered[first].after(window))
}

/// When to resume the host's current order or place a new order.
fn next_attempt_at(
    state: &State,
    record: &HostCertificate,
    next_order_at: Timestamp,
    lag: Duration,
) -> Timestamp {
    let retry_at = record.failure.as_ref().map_or(Timestamp::default(), OrderFailure::next_at);
    if record.order.as_ref().is_some_and(|order| !order.url.is_empty()) {
        return retry_at.max(rate_limited_until(state));
    }
    let by_wall_clock = Timestamp(record.renew_at.0.saturating_sub(lag.as_millis() as u64));
    let renew_at = if is_current(state, record) {
        by_wall_clock.max(record.cooldown_until())
    } else {
        Timestamp::default()
    };
    let next_allowed_at = next_allowed_at(
        &record.ordered,
        if record.is_requested { REQUESTED_ORDERS_MAX } else { HOST_ORDERS_MAX },
        DAY,
    );
    [retry_at, next_order_at, renew_at, next_allowed_at].into_iter().max().unwrap_or_default()
}

/// When the record of a host without a route is no longer needed: its certificate has expired, and its last order no
/// longer counts toward the rate limit.
fn removable_at(record: &HostCertificate) -> Timestamp {
    let last = record.ordered.last().map_or(Timestamp::default(), |last| last.after(DAY));
    let retry_at = record.failure.as_ref().map_or(Timestamp::default(), OrderFailure::next_at);
    last.max(retry_at).max(record.expires_at)
}

/// Validates the ACME settings.
///
/// # Errors
/// If the directory URL or the email address is invalid, or a manager is too old.
pub(crate) fn check_acme_settings(state: &State, acme: &Acme) -> Result<(), Rejection> {
    if state.feature_level() < level::ACME_CERTIFICATES {
        return Err(Rejection::FailedPrecondition(
            "ACME certificates require all managers to run this version; upgrade the others first".into(),
        ));
    }
    let is_plain =
        |text: &str| text.len() <= 512 && !text.contains(|c: char| c.is_whitespace() || c.is_control());
    let is_address =
        acme.email.split_once('@').is_some_and(|(name, host)| !name.is_empty() && !host.is_empty());
    if !is_address || !is_plain(&acme.email) {
        return Err(Rejection::Invalid(format!("`{}` is not an email address", acme.email)));
    }
    if !is_secure_url(&acme.server) || !is_plain(&acme.server) {
        return Err(Rejection::Invalid(format!(
            "`{}` is not an ACME directory: specify a URL that begins with https://",
            acme.server
        )));
    }
    if acme.eab_kid.is_empty() != acme.eab_secret.is_empty() || !is_plain(&acme.eab_kid) {
        return Err(Rejection::Invalid("external account binding needs a key id and a secret".into()));
    }
    if !acme.eab_kid.is_empty() {
        crate::rules::support::require_feature_level(state, level::HTTP_OPTIONS, "external account binding")?;
        let missing = || Rejection::NotFound(format!("no such secret: {}", acme.eab_secret));
        state.file_object_by_name(FileObjectKind::Secret, &acme.eab_secret).ok_or_else(missing)?;
    }
    Ok(())
}

/// Whether a URL is secure: HTTPS, or HTTP on the loopback interface.
pub fn is_secure_url(text: &str) -> bool {
    let Some((scheme, rest)) = text.split_once("://") else { return false };
    let authority = rest.split('/').next().unwrap_or_default();
    // Strip the userinfo (name and password), which precedes the host and could be mistaken for it.
    let authority = authority.rsplit('@').next().unwrap_or_default();
    let host = authority.split_once(':').map_or(authority, |(host, _)| host);
    let is_loopback =
        || host == "localhost" || host.parse::<Ipv4Addr>().is_ok_and(|address| address.is_loopback());
    !host.is_empty() && (scheme == "https" || scheme == "http" && is_loopback())
}
