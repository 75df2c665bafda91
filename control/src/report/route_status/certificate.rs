//! The certificate that a client gets for a host, or why there is none.

use super::RouteInspector;
use crate::model::HostCertificate;
use crate::rules::certificates::{self, NoIssuer};
use crate::time::Timestamp;
use rswarm_routes::{EntryPoints, HostRule, Route};
use std::collections::BTreeMap;
use std::ops::Range;

/// How far a CA's clock may be ahead.
const CLOCK_SKEW_SECONDS: u64 = 60;

/// A TLS certificate, as parsed by a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParsedCertificate {
    /// The name of the secret that holds the certificate.
    pub secret: String,
    /// The hostnames and wildcard domains that the certificate covers.
    pub hosts: Vec<String>,
    /// The certificate's validity period, in Unix seconds.
    pub validity: Range<u64>,
    /// Whether the cluster renews the certificate automatically; false for a user-provided certificate.
    pub is_renewed: bool,
}

/// The state of a host's certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateStatus<'a> {
    /// The certificate that gateways serve.
    pub served_certificate: Option<&'a ParsedCertificate>,
    /// The certificate's issuance and renewal state, if the cluster manages the certificate.
    pub order_record: Option<&'a HostCertificate>,
    /// Why clients cannot use HTTPS.
    pub problem: Option<String>,
}

impl ParsedCertificate {
    fn is_valid_at(&self, now: Timestamp) -> bool {
        let seconds = now.0 / 1000;
        self.validity.start <= seconds + CLOCK_SKEW_SECONDS && seconds < self.validity.end
    }
}

/// The valid or else the latest-expiring certificate for each name, indexed separately for user-provided and managed certificates.
pub(super) struct CertificateIndex<'a>(BTreeMap<(bool, &'a str), &'a ParsedCertificate>);

impl<'a> CertificateIndex<'a> {
    pub(super) fn new(certificates: &'a [ParsedCertificate], now: Timestamp) -> Self {
        let mut sorted: Vec<&ParsedCertificate> = certificates.iter().collect();
        sorted.sort_by_key(|certificate| (certificate.is_valid_at(now), certificate.validity.end));
        Self(
            sorted
                .into_iter()
                .flat_map(|it| it.hosts.iter().map(move |host| ((it.is_renewed, host.as_str()), it)))
                .collect(),
        )
    }
}

impl<'a> RouteInspector<'a> {
    /// The certificate status of a hostname, or of a wildcard such as `*.example.com`.
    pub fn certificate_status(&self, host: &str) -> CertificateStatus<'a> {
        let seconds = self.now.0 / 1000;
        let wildcard = host.split_once('.').map(|(_, domain)| format!("*.{domain}")).unwrap_or_default();
        let is_valid = |certificate: &&ParsedCertificate| certificate.is_valid_at(self.now);
        let [custom, renewed] = [false, true].map(|is_renewed| {
            let [exact, of_domain] =
                [host, &wildcard].map(|name| self.certificates.0.get(&(is_renewed, name)).copied());
            exact.filter(is_valid).or(of_domain).or(exact)
        });
        let served = custom.filter(is_valid).or(renewed).or(custom);
        let issuer = certificates::select_issuer(self.state, self.settings, host);
        let records = [host, &wildcard].into_iter().filter_map(|name| self.state.certificate(name));
        let mut records = records.map(AsRef::as_ref).filter(|_| issuer.is_ok());
        let managed = records.find(|record| match served {
            Some(served) if served.is_renewed => served.hosts.contains(&record.host),
            // The cluster replaces a user's certificate once that is no longer valid.
            Some(served) => !is_valid(&served),
            None => true,
        });
        let failure = managed.and_then(|record| record.failure.as_ref());
        let cause = match (issuer, failure) {
            (_, None) if served.is_some_and(|served| !served.is_renewed) => {
                "renew it with `rswarm secret update`".to_owned()
            }
            (Err(reason), _) => reason.to_string(),
            (_, Some(failure)) => format!("{}; `rswarm http renew` tries again", failure.message),
            _ => certificates::blocking_rate_limit(self.state, host, self.state.cluster_time())
                .unwrap_or("it is being requested".into()),
        };
        let problem = match served {
            None => Some(format!("no certificate: {cause}")),
            Some(it) if it.validity.end <= seconds => Some(format!("the certificate has expired: {cause}")),
            Some(it) if !is_valid(&it) => Some("the certificate is not valid yet".to_owned()),
            Some(_) => None,
        };
        CertificateStatus { served_certificate: served, order_record: managed, problem }
    }

    /// The certificate of a route; `None` if it takes no HTTPS requests, or is for no particular host.
    pub fn route_certificate(&self, route: &Route) -> Option<CertificateStatus<'a>> {
        certificates::certificate_name(route).map(|name| self.certificate_status(&name))
    }

    /// Why a request for this host on this route cannot use HTTPS. A certificate is only obtained for the route's host.
    pub(super) fn request_certificate_problem(&self, host: &str, route: &Route) -> Option<String> {
        let problem = self.certificate_status(host).problem?;
        Some(match certificates::certificate_name(route) {
            Some(name) => self.certificate_status(&name).problem.unwrap_or(problem),
            None => format!("no certificate: no route names {host}, so none is requested"),
        })
    }

    /// The route's certificate problem. For a route that also works over plain HTTP, a missing certificate is reported
    /// only if one is expected.
    pub(super) fn certificate_problem(&self, route: &Route) -> Option<String> {
        let is_required = self.needs_certificate(route);
        let Some(name) = certificates::certificate_name(route) else {
            let has_none = self.certificates.0.is_empty()
                && matches!(route.rule.host, HostRule::Any | HostRule::Pattern(_));
            return (is_required && has_none)
                .then(|| "no certificate: the route names no host; add your own certificate".into());
        };
        let status = self.certificate_status(&name);
        let is_expected = match certificates::select_issuer(self.state, self.settings, &name) {
            Ok(_) => true,
            Err(NoIssuer::InvalidName) if !name.contains('_') => false,
            Err(_) => self.settings.acme.is_some(),
        };
        status.problem.filter(|_| is_required || is_expected || status.served_certificate.is_some())
    }

    /// Whether a route works only over HTTPS, and has lost that because its certificate has expired.
    pub(crate) fn is_down_for_expiry(&self, route: &Route) -> bool {
        let served = self.route_certificate(route).and_then(|status| status.served_certificate);
        self.needs_certificate(route) && served.is_some_and(|served| served.validity.end <= self.now.0 / 1000)
    }

    fn needs_certificate(&self, route: &Route) -> bool {
        // A trusted load balancer in front of the cluster may terminate TLS.
        let may_be_offloaded =
            route.entry_points == EntryPoints::All && !self.settings.gateways.trusted.is_empty();
        route.requires_tls() && !may_be_offloaded
    }
}

impl CertificateStatus<'_> {
    /// When the certificate will be renewed, if the cluster does that.
    pub fn renews_at(&self) -> Option<Timestamp> {
        self.served_certificate.and(self.order_record).map(|managed| managed.renew_at)
    }
}
