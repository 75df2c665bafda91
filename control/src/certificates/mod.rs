//! Which hosts need a certificate, when the cluster orders it, and when it tries again after a failure.
//!
//! The leader's daemon talks to the authority. Everything that it would have to remember is in the state: another
//! leader goes on with the same order, and never asks more often than the authority allows.

pub mod dns;
mod issuer;
mod progress;
mod renew;
#[cfg(test)]
mod tests;

pub(crate) use issuer::follow_settings;
pub use issuer::{INTERNAL_CA_SECRET, Issuer, NoIssuer, PRIVATE_DOMAINS, internal_ca, issuer};
pub use progress::{Setback, renewal};
pub use renew::{request_renewal, to_renew};

use crate::http;
use crate::level;
use crate::model::{
    Acme, CERTIFICATE_LABEL, ContentKind, HostCertificate, ORDERED_LABEL, OrderFailure, Protocol, Service,
};
use crate::refused::Refused;
use crate::state::{Change, State};
use crate::time::Timestamp;
use rswarm_routes::{HostRule, Route, Rule};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// Maximum number of orders for one host in a day.
pub const HOST_ORDERS_MAX: usize = 10;
/// The same when an administrator asks for them.
const REQUESTED_ORDERS_MAX: usize = 30;
/// Maximum number of orders in three hours. Let's Encrypt allows 300.
pub const ORDERS_MAX: usize = 250;
/// The time for which [`ORDERS_MAX`] holds.
const ORDERS_WITHIN: Duration = Duration::from_secs(3 * 3600);

/// The certificate for all hosts of a domain begins so.
const WILDCARD: &str = "*.";

/// The longest name of a secret leaves room for this part of a host.
const HOST_CHARS: usize = 50;

/// The work on certificates that is due.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Due {
    /// The hosts whose orders begin or go on now. Those that have failed least come first, so that hosts which lead elsewhere
    /// do not use up the orders of others, and then those without a certificate.
    pub hosts: Vec<String>,
    /// The hosts that have had no route for long, and whose certificate is forgotten.
    pub gone: Vec<String>,
    /// When more will be due.
    pub next: Option<Timestamp>,
}

/// The work that is due now. `covered` has the names in certificates that users have brought, such as `a.test` and
/// `*.a.test`. `lag` is how far the cluster's time is behind the wall clock, by which certificates expire.
pub fn due(state: &State, covered: &BTreeSet<String>, now: Timestamp, lag: Duration) -> Due {
    let wanted = hosts(state, covered);
    let open_at = open_at(state);
    let mut due = Due::default();
    let mut ready = Vec::new();
    for host in &wanted {
        let known: Option<&HostCertificate> = state.certificate(host).map(AsRef::as_ref);
        let open_at =
            if issuer_of(state, host) == Some(Issuer::Internal) { Timestamp::default() } else { open_at };
        let at = known.map_or(open_at, |known| ready_at(state, known, open_at, lag));
        if at <= now {
            let failures = known.and_then(|known| known.failure.as_ref()).map_or(0, |failure| failure.count);
            let expires_at = known.filter(|known| is_there(state, known)).map(|known| known.expires_at);
            ready.push((failures, expires_at, host));
        } else {
            due.expect(at);
        }
    }
    ready.sort();
    due.hosts = ready.into_iter().map(|(.., host)| host.clone()).collect();
    for known in state.certificates().filter(|known| !wanted.contains(&known.host)) {
        let at = forgotten_at(known);
        if at <= now {
            due.gone.push(known.host.clone());
        } else {
            due.expect(at);
        }
    }
    due
}

impl Due {
    fn expect(&mut self, at: Timestamp) {
        self.next = Some(self.next.map_or(at, |next| next.min(at)));
    }
}

/// The hosts for which the cluster orders certificates: those that routes with TLS name.
fn hosts(state: &State, covered: &BTreeSet<String>) -> BTreeSet<String> {
    if !state.cluster().is_some_and(|it| it.settings.acme.is_some() || it.settings.http.internal_ca.is_some())
    {
        return BTreeSet::new();
    }
    let is_covered = |host: &str| {
        let domain = host.split_once('.').map(|(_, domain)| format!("*.{domain}"));
        covered.contains(host) || domain.is_some_and(|domain| covered.contains(&domain))
    };
    let all = http::all(state);
    let routes = all.iter().flat_map(|routed| &routed.routes).filter(|route| is_published_with_tls(route));
    let hosts = routes.flat_map(|route| {
        let name = name_of(route);
        // `tls.domains` asks for wildcards, and names the hosts of a rule that has only a pattern.
        let domains = route.router.iter().flat_map(|router| &router.domains);
        let is_wanted = |domain: &&String| {
            let is_valid = domain
                .parse::<Rule>()
                .is_ok_and(|rule| rule.to_string() == **domain && !domain.contains('/'));
            is_valid && cluster_reads_domains(state) && (name.is_none() || domain.starts_with(WILDCARD))
        };
        domains.filter(is_wanted).cloned().chain(name.clone()).collect::<Vec<_>>()
    });
    let mut hosts: BTreeSet<String> =
        hosts.filter(|host| !is_covered(host) && issuer_of(state, host).is_some()).collect();
    // A domain's certificate is renewed for its hosts, too.
    let domains = hosts.iter().filter_map(|host| host.split_once('.')).map(|(_, domain)| domain);
    let domains: BTreeSet<String> = domains.map(|domain| format!("{WILDCARD}{domain}")).collect();
    let is_kept = |domain: &String| {
        state.certificate(domain).is_some_and(|known| is_there(state, known))
            && issuer_of(state, domain).is_some()
    };
    hosts.extend(domains.into_iter().filter(is_kept));
    let enough: BTreeSet<String> =
        hosts.iter().filter(|host| host.starts_with(WILDCARD) && will_do(state, host)).cloned().collect();
    hosts.retain(|host| {
        let domain = host.split_once('.').map(|(_, domain)| format!("{WILDCARD}{domain}"));
        host.starts_with(WILDCARD) || domain.is_none_or(|domain| !enough.contains(&domain))
    });
    hosts
}

/// The host of a route with TLS, or `*.` and its domain.
pub fn name_of(route: &Route) -> Option<String> {
    match &route.rule.host {
        _ if !is_published_with_tls(route) => None,
        HostRule::Name(host) => Some(host.clone()),
        HostRule::Wildcard(domain) => Some(format!("{WILDCARD}{domain}")),
        HostRule::Pattern(_) | HostRule::Any => None,
    }
}

/// A certificate makes a hostname public, so a router that an upgrade holds back gets none.
fn is_published_with_tls(route: &Route) -> bool {
    route.entry_points.accept(true) && route.router.as_ref().is_none_or(|router| !router.is_held)
}

fn cluster_reads_domains(state: &State) -> bool {
    state.cluster().is_some_and(|cluster| cluster.settings.http.labels.is_some())
}

/// The CA for a host under the cluster's settings.
pub fn issuer_of<'a>(state: &'a State, host: &str) -> Option<Issuer<'a>> {
    issuer(state, &state.cluster()?.settings, host).ok()
}

/// Whether the certificate exists, is from the host's present CA, and nobody has asked for another.
fn is_current(state: &State, known: &HostCertificate) -> bool {
    let is_from = |issuer: Issuer<'_>| known.issuer.is_empty() || known.issuer == issuer.id(state);
    is_there(state, known) && !known.is_requested && issuer_of(state, &known.host).is_none_or(is_from)
}

/// The rate limit for which the order of a host without a failure waits.
pub fn waits_for(state: &State, host: &str, now: Timestamp) -> Option<String> {
    let failures = state.certificates().filter_map(|known| known.failure.as_ref());
    let closing = failures.filter(|it| it.for_all && it.retry_at > now).max_by_key(|it| it.retry_at);
    let own = state.certificate(host).map(|known| free_at(&known.ordered, HOST_ORDERS_MAX, DAY));
    match closing {
        _ if issuer_of(state, host) == Some(Issuer::Internal) => None,
        Some(failure) => Some(format!("the CA has paused all orders: {}", failure.words)),
        None if open_at(state) > now => {
            Some(format!("the cluster has placed {ORDERS_MAX} orders in 3 hours"))
        }
        None if own.is_some_and(|at| at > now) => {
            Some(format!("it was ordered {HOST_ORDERS_MAX} times in a day"))
        }
        None => None,
    }
}

/// The certificates that these changes would store, each with the name of its secret and whether the cluster renews it.
pub fn stored_by<'a>(state: &'a State, changes: &'a [Change]) -> Vec<(&'a str, &'a [u8], bool)> {
    let stored = changes.iter().filter_map(|change| {
        let (content, labels, payload) = match change {
            Change::CreateContent(content) => (&**content, &content.labels, content.current().1.payload),
            Change::UpdateContent { content, labels, payload, .. } => {
                let content = &**state.content(*content)?;
                let unchanged = (!content.is_certificate()).then(|| content.current().1.payload);
                (content, labels, payload.or(unchanged)?)
            }
            _ => return None,
        };
        let is_certificate = content.kind == ContentKind::Secret && labels.contains_key(CERTIFICATE_LABEL);
        let bytes = &state.payload(payload).filter(|_| is_certificate)?.bytes.0;
        Some((content.name.as_str(), &**bytes, labels.contains_key(ORDERED_LABEL)))
    });
    stored.collect()
}

/// Whether a domain's certificate will do for all its hosts: it is there, or its order has not failed yet.
fn will_do(state: &State, domain: &str) -> bool {
    state.certificate(domain).is_none_or(|known| {
        known.failure.as_ref().is_none_or(|failure| is_there(state, known) && !failure.lasts())
    })
}

/// The name of the secret with the certificate of a host or of a domain.
pub fn secret_name(host: &str) -> String {
    let host = host.replace(WILDCARD, "all.");
    let surplus = host.chars().count().saturating_sub(HOST_CHARS);
    format!("acme-{}", host.chars().skip(surplus).collect::<String>())
}

/// Whether an imported certificate for this host is adopted: the cluster has not ordered one, or has failed to.
pub fn accepts_import(state: &State, host: &str) -> bool {
    state.certificate(host).is_none_or(|known| known.failure.is_some() && !is_there(state, known))
}

/// Whether the certificate exists. An administrator may have removed its secret.
pub(crate) fn is_there(state: &State, known: &HostCertificate) -> bool {
    known.secret.is_some_and(|secret| state.content(secret).is_some())
}

/// The way in which the cluster proves to an authority that a host is its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proof {
    /// By a record in DNS (DNS-01).
    Dns(dns::Writer),
    /// By an answer at port 80 (HTTP-01).
    Http,
    /// By a certificate in a TLS handshake at port 443 (TLS-ALPN-01).
    Tls,
}

/// The proof for the next attempt; `None` if there is none. Whole domains are proven by DNS only. For hosts, another way is
/// tried after each failure: a firewall may let only one of the ports through, and a domain may be with another provider.
/// Gateways do not have a port that a service publishes.
pub fn proof(state: &State, host: &str) -> Option<Proof> {
    let by_dns = dns::writer(state, host).map(Proof::Dns);
    if host.starts_with(WILDCARD) {
        return by_dns;
    }
    let has_port = |service: &Service, port: u16| {
        service.endpoint.ports.iter().any(|of| of.published == port && of.protocol == Protocol::Tcp)
    };
    let is_taken = |port| state.services().any(|service| has_port(service, port));
    let by_http = (!is_taken(80)).then_some(Proof::Http);
    let by_tls = (by_http.is_none() || !is_taken(443)).then_some(Proof::Tls);
    let mut proofs: Vec<Proof> = [by_dns, by_http, by_tls].into_iter().flatten().collect();
    let failures = |known: &HostCertificate| match &known.failure {
        Some(failure) => failure.count as usize,
        // `rswarm http renew` clears the failure, so the orders that led to no certificate count instead.
        None if known.is_requested => {
            let orders = known.ordered.iter().filter(|at| **at > known.issued_at).count();
            orders.saturating_sub(usize::from(known.order.is_some()))
        }
        None => 0,
    };
    let turn = state.certificate(host).map_or(0, |known| failures(known)) % proofs.len();
    Some(proofs.swap_remove(turn))
}

/// The earliest time of another order for any host.
fn open_at(state: &State) -> Timestamp {
    let mut ordered: Vec<Timestamp> = state.certificates().flat_map(|known| known.ordered.clone()).collect();
    ordered.sort();
    free_at(&ordered, ORDERS_MAX, ORDERS_WITHIN).max(closed_until(state))
}

/// Whether the authority wants no requests at all now.
pub fn is_closed(state: &State, now: Timestamp) -> bool {
    closed_until(state) > now
}

/// Until when the authority wants no requests at all.
fn closed_until(state: &State) -> Timestamp {
    let failures = state.certificates().filter_map(|known| known.failure.as_ref());
    failures.filter(|failure| failure.for_all).map(|failure| failure.retry_at).max().unwrap_or_default()
}

/// When there may be another order if `most` are allowed within a time. `ordered` is sorted.
fn free_at(ordered: &[Timestamp], most: usize, within: Duration) -> Timestamp {
    ordered.len().checked_sub(most).map_or(Timestamp::default(), |first| ordered[first].after(within))
}

/// When the order for a host goes on, or the next one begins.
fn ready_at(state: &State, known: &HostCertificate, open_at: Timestamp, lag: Duration) -> Timestamp {
    let retry_at = known.failure.as_ref().map_or(Timestamp::default(), OrderFailure::next_at);
    if known.order.as_ref().is_some_and(|order| !order.url.is_empty()) {
        return retry_at.max(closed_until(state));
    }
    let by_wall_clock = Timestamp(known.renew_at.0.saturating_sub(lag.as_millis() as u64));
    let renew_at = if is_current(state, known) {
        by_wall_clock.max(known.cooldown_until())
    } else {
        Timestamp::default()
    };
    let free_at =
        free_at(&known.ordered, if known.is_requested { REQUESTED_ORDERS_MAX } else { HOST_ORDERS_MAX }, DAY);
    [retry_at, open_at, renew_at, free_at].into_iter().max().unwrap_or_default()
}

/// When the record of a host without a route is no longer needed: its certificate has expired, and its last order no
/// longer counts.
fn forgotten_at(known: &HostCertificate) -> Timestamp {
    let last = known.ordered.last().map_or(Timestamp::default(), |last| last.after(DAY));
    let retry_at = known.failure.as_ref().map_or(Timestamp::default(), OrderFailure::next_at);
    last.max(retry_at).max(known.expires_at)
}

/// Checks the authority that an administrator names.
///
/// # Errors
/// If its URL or the administrator's address is not valid, or a manager is too old.
pub(crate) fn check(state: &State, acme: &Acme) -> Result<(), Refused> {
    if state.level() < level::CERTIFICATES {
        return Err(Refused::FailedPrecondition(
            "certificates can be ordered when all managers run this version: upgrade the others first".into(),
        ));
    }
    let is_plain =
        |text: &str| text.len() <= 512 && !text.contains(|c: char| c.is_whitespace() || c.is_control());
    let is_address =
        acme.email.split_once('@').is_some_and(|(name, host)| !name.is_empty() && !host.is_empty());
    if !is_address || !is_plain(&acme.email) {
        return Err(Refused::Invalid(format!("`{}` is not an email address", acme.email)));
    }
    if !is_url(&acme.server) || !is_plain(&acme.server) {
        return Err(Refused::Invalid(format!(
            "`{}` is not an ACME directory: give a URL that begins with https://",
            acme.server
        )));
    }
    if acme.eab_kid.is_empty() != acme.eab_secret.is_empty() || !is_plain(&acme.eab_kid) {
        return Err(Refused::Invalid("external account binding needs a key id and a secret".into()));
    }
    if !acme.eab_kid.is_empty() {
        crate::support::has_level(state, level::HTTP_OPTIONS)?;
        let missing = || Refused::NotFound(format!("no such secret: {}", acme.eab_secret));
        state.content_named(ContentKind::Secret, &acme.eab_secret).ok_or_else(missing)?;
    }
    Ok(())
}

/// Whether a text is the URL of a server whose answers nobody else can forge.
pub fn is_url(text: &str) -> bool {
    let Some((scheme, rest)) = text.split_once("://") else { return false };
    let authority = rest.split('/').next().unwrap_or_default();
    // A name and a password may stand before the host, and look like one.
    let authority = authority.rsplit('@').next().unwrap_or_default();
    let host = authority.split_once(':').map_or(authority, |(host, _)| host);
    let is_here =
        || host == "localhost" || host.parse::<Ipv4Addr>().is_ok_and(|address| address.is_loopback());
    !host.is_empty() && (scheme == "https" || scheme == "http" && is_here())
}
