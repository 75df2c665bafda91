//! Which namespace may serve a hostname. A host belongs to one namespace with all its paths, because a longer path or
//! a higher priority would take over its requests. Traefik labels count even if the gateway ignores them, since Traefik
//! itself may read them.

use super::{affected_namespaces, state_after, submitted_spec};
use crate::model::{ACME_LABEL, DEFAULT_NAMESPACE, Namespace, Protocol, ServiceSpec, namespace_of};
use crate::rejection::Rejection;
use crate::rules::http::{GATEWAY_PORTS, ui, webhooks};
use crate::state::{Change, State};
use crate::util::spelling::sanitize_for_display;
use rswarm_routes::{HostRule, PathRule, Pattern, Rule, labels};
use std::collections::BTreeSet;

/// Returns the hostnames in a certificate, which this crate cannot parse.
type CertificateNames<'a> = &'a dyn Fn(&[u8]) -> Vec<String>;

/// The entry of a `hosts` quota that lets a namespace claim any hostname, even one that another namespace uses.
const ALL_HOSTS: &str = "*";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct HostClaim {
    host: HostRule,
    source: ClaimSource,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ClaimSource {
    /// A route that never outranks one for a more specific host.
    Route,
    /// A Traefik router that matches many hosts, with a fingerprint of the settings that determine which requests it
    /// receives.
    Router(u64),
    /// A published port that the gateway would otherwise listen on, and that so receives the requests for all hosts.
    Port(u16),
    Certificate,
}

/// Repeats admission's check of hostnames, including those in certificate secrets.
pub fn check_certificates(
    state: &State,
    changes: &[Change],
    names: CertificateNames<'_>,
) -> Result<(), Rejection> {
    // Admission adds a `TouchNamespace` for `default` to every proposal that claims a hostname, so skip all other
    // proposals.
    if !changes
        .iter()
        .any(|it| matches!(it, Change::TouchNamespace { name, .. } if name == DEFAULT_NAMESPACE))
    {
        return Ok(());
    }
    let after = state_after(state, changes)?;
    let mut affected = affected_namespaces(state, changes).into_iter();
    affected.try_for_each(|name| {
        check_new_claims(state, &after, changes, &after.namespace_or_default(name), names).map(drop)
    })
}

/// Checks the hostname claims that `changes` add to a namespace. Returns whether there are any.
pub(super) fn check_new_claims(
    before: &State,
    after: &State,
    changes: &[Change],
    namespace: &Namespace,
    names: CertificateNames<'_>,
) -> Result<bool, Rejection> {
    let is_own = |name: &str| namespace_of(name) == namespace.name;
    let mut new = &certificate_claims(after, &is_own, names) - &certificate_claims(before, &is_own, names);
    for (spec, old) in
        changes.iter().filter_map(|it| submitted_spec(before, it)).filter(|it| is_own(&it.0.name))
    {
        new.extend(&spec_claims(spec) - &old.map(spec_claims).unwrap_or_default());
    }
    new.extend(&webhook_claims(after, &is_own) - &webhook_claims(before, &is_own));
    if new.is_empty() || namespace.hosts.contains(ALL_HOSTS) {
        return Ok(!new.is_empty());
    }
    let own_claims = route_claims(before, &is_own);
    let routes = route_claims(after, &|name| !is_own(name));
    let certificates = certificate_claims(after, &|name| !is_own(name), names);
    // Exclude the certificates in `default`: they serve the routes of all namespaces, so no route conflicts with them.
    let private =
        certificate_claims(after, &|name| !is_own(name) && namespace_of(name) != DEFAULT_NAMESPACE, names);
    for claim in &new {
        let mut other_claims = routes.iter().chain(if claim.source == ClaimSource::Certificate {
            &certificates
        } else {
            &private
        });
        let why = match hosts_quota_violation(namespace, claim) {
            Some(why) => why,
            None if own_claims.contains(claim)
                || !other_claims.any(|other| captures_requests_of(namespace, claim, other)) =>
            {
                continue;
            }
            None => "it overlaps a host of another namespace".to_owned(),
        };
        return Err(Rejection::FailedPrecondition(format!(
            "namespace {0} may not claim {1}: {why}\nhelp: use another host, or have a cluster admin run \
             `rswarm namespace update {0} --quota hosts=…`",
            namespace.name,
            claim.describe()
        )));
    }
    Ok(true)
}

/// Describes a hostname in an existing spec that its namespace's `hosts` quota no longer allows.
pub(super) fn violation(state: &State, spec: &ServiceSpec) -> Option<String> {
    let namespace = state.namespace(namespace_of(&spec.name)).filter(|it| !it.hosts.is_empty())?;
    let claim =
        spec_claims(spec).into_iter().find(|claim| hosts_quota_violation(namespace, claim).is_some())?;
    Some(format!("violates the hosts quota of namespace {}: it claims {}", namespace.name, claim.describe()))
}

/// Whether publishing a port would take requests from the gateway that the namespace has no right to.
pub fn is_reserved_port(namespace: &Namespace, protocol: Protocol, port: u16) -> bool {
    protocol == Protocol::Tcp && GATEWAY_PORTS.contains(&port) && !may_claim_all_hosts(namespace)
}

fn may_claim_all_hosts(namespace: &Namespace) -> bool {
    namespace.hosts.contains(ALL_HOSTS) || namespace.hosts.is_empty() && namespace.name == DEFAULT_NAMESPACE
}

fn hosts_quota_violation(namespace: &Namespace, claim: &HostClaim) -> Option<String> {
    let hosts = &namespace.hosts;
    if may_claim_all_hosts(namespace) {
        return None;
    }
    if matches!(claim.host, HostRule::Any | HostRule::Pattern(_)) {
        return Some("a catch-all or pattern needs `*` in its hosts quota".into());
    }
    let host = host_text(&claim.host);
    let covers_host =
        |entry: &String| entry.strip_prefix('*').map_or(*entry == host, |suffix| host.ends_with(suffix));
    (!hosts.is_empty() && !hosts.iter().any(covers_host))
        .then(|| format!("its hosts quota allows only {}", Vec::from_iter(hosts.iter().cloned()).join(", ")))
}

/// Whether `claim`, which is within the namespace's quota, could get requests that `other` is meant to get.
fn captures_requests_of(namespace: &Namespace, claim: &HostClaim, other: &HostClaim) -> bool {
    use HostRule::{Any, Name, Pattern as Regexp, Wildcard};
    // A `hosts` quota means that a cluster admin assigned the hostname, so it may overlap another namespace's wildcard
    // or pattern.
    let is_assigned = !namespace.hosts.is_empty();
    let is_child = |name: &str, domain: &str| name.split_once('.').is_some_and(|(_, rest)| rest == domain);
    let matches = |pattern: &str, host: &str| Pattern::from(pattern).is_match(host);
    match (&claim.host, &other.host) {
        (Name(name), Name(held)) => name == held && !namespace.hosts.contains(name),
        (Name(name), Wildcard(domain)) => !is_assigned && is_child(name, domain),
        (Wildcard(domain), Name(held)) => is_child(held, domain),
        (Wildcard(domain), Wildcard(held)) => domain == held,
        // A catch-all is a fallback, and reserves no host.
        (Name(_) | Wildcard(_), Any) => false,
        (Name(_) | Wildcard(_), Regexp(held)) => {
            !is_assigned
                && matches(held, &host_text(&claim.host).replace('*', "a"))
                && !matches(held, "unclaimed.invalid")
        }
        (Regexp(pattern), Name(held)) => matches(pattern, held),
        (Any, held) if claim.source == ClaimSource::Route => *held == Any,
        (Any | Regexp(_), _) => true,
    }
}

/// The hostnames claimed by the selected services, cron jobs and syncs. Includes pending and rollback specs, which can
/// take effect without a new request.
fn route_claims(state: &State, selects: &dyn Fn(&str) -> bool) -> BTreeSet<HostClaim> {
    let specs = state.services().flat_map(|service| {
        let rollback =
            if service.is_settled() { None } else { crate::model::history::fallback_revision(service) };
        [Some(&service.spec), service.pending.as_ref().map(|it| &it.spec), rollback.map(|it| &it.spec)]
    });
    let specs = specs.flatten().chain(state.cron_jobs().map(|it| &it.job));
    // Treat the web UI's hostname as claimed by `default` (the namespace of the unqualified name `ui`), so that no
    // other namespace can supply its certificate.
    let ui = ui::host(state).filter(|_| selects("ui"));
    specs
        .filter(|spec| selects(&spec.name))
        .flat_map(spec_claims)
        .chain(webhook_claims(state, selects))
        .chain(ui.map(|host| HostClaim { host: HostRule::Name(host.into()), source: ClaimSource::Route }))
        .collect()
}

fn webhook_claims(state: &State, selects: &dyn Fn(&str) -> bool) -> BTreeSet<HostClaim> {
    let selected = webhooks::hosts(state).filter(|(sync, _)| selects(sync));
    selected
        .map(|(_, host)| HostClaim { host: HostRule::Name(host.into()), source: ClaimSource::Route })
        .collect()
}

fn spec_claims(spec: &ServiceSpec) -> BTreeSet<HostClaim> {
    let native = spec.endpoint.http.iter().filter_map(|route| route.route_or_blocked());
    let mut claims: BTreeSet<_> =
        native.map(|it| HostClaim { host: it.rule.host, source: ClaimSource::Route }).collect();
    let all_labels = spec.task.containers.iter().flat_map(|it| &it.labels).chain(&spec.labels);
    claims.extend(labels::claimed_hosts(all_labels).into_iter().map(|(host, settings)| {
        let source = if matches!(host, HostRule::Name(_)) {
            ClaimSource::Route
        } else {
            ClaimSource::Router(settings)
        };
        HostClaim { host, source }
    }));
    let ports =
        spec.endpoint.ports.iter().filter(|it| it.protocol == Protocol::Tcp).filter_map(|it| it.published);
    claims.extend(
        ports
            .filter(|it| GATEWAY_PORTS.contains(it))
            .map(|it| HostClaim { host: HostRule::Any, source: ClaimSource::Port(it) }),
    );
    claims
}

/// The hostnames claimed by the selected certificate secrets. The cluster's own ACME certificates are skipped, because
/// routes already claim their hosts.
fn certificate_claims(
    state: &State,
    selects: &dyn Fn(&str) -> bool,
    names: CertificateNames<'_>,
) -> BTreeSet<HostClaim> {
    let secrets = state.certificate_secrets().filter(|secret| selects(&secret.name));
    secrets
        .filter(|it| !it.labels.contains_key(ACME_LABEL) || namespace_of(&it.name) != DEFAULT_NAMESPACE)
        .filter_map(|it| state.payload(it.current_version().1.payload))
        .flat_map(|payload| names(&payload.bytes.0))
        .map(|name| {
            let host = name.parse::<Rule>().map_or(HostRule::Name(name), |rule| rule.host);
            HostClaim { host, source: ClaimSource::Certificate }
        })
        .collect()
}

fn host_text(host: &HostRule) -> String {
    Rule { host: host.clone(), path: PathRule::default() }.to_string()
}

impl HostClaim {
    fn describe(&self) -> String {
        let host = sanitize_for_display(&host_text(&self.host));
        match (&self.source, &self.host) {
            (ClaimSource::Port(port), _) => format!("port {port}, which gets the requests for all hosts"),
            (ClaimSource::Certificate, _) => format!("a certificate for {host}"),
            (ClaimSource::Router(_), HostRule::Any) => {
                "all hosts, with a Traefik rule that is invalid or not limited to a host".into()
            }
            _ => format!("the host {host}"),
        }
    }
}
