//! Certificates that expire soon, and certificates that the cluster cannot obtain. The node parses them; this module
//! only sees their validity periods.

use super::{Kind, ObjectType, Problem, Severity, Subject};
use crate::model::HostCertificate;
use crate::report::route_status::ParsedCertificate;
use crate::rules::certificates::{Issuer, issuer_for_host};
use crate::state::State;
use crate::time::Timestamp;
use std::ops::Range;
use std::time::Duration;

/// A certificate is reported when less than this percentage of its lifetime remains. Nodes renew theirs much earlier.
const EXPIRY_WARNING_PERCENT: u64 = 15;
/// The maximum advance warning before a certificate expires, in seconds. It matters for long-lived certificates.
const EXPIRY_WARNING_SECS_MAX: u64 = 90 * 24 * 3600;

/// Reports the root certificate or a node certificate if it is about to expire. `valid` is in seconds since the epoch.
pub fn expiry_problem(subject: Subject, valid: &Range<u64>, now: Timestamp) -> Option<Problem> {
    let lifetime = valid.end.saturating_sub(valid.start);
    let warn_at =
        valid.end.saturating_sub((lifetime / 100 * EXPIRY_WARNING_PERCENT).min(EXPIRY_WARNING_SECS_MAX));
    let seconds = now.0 / 1000;
    if seconds < warn_at {
        return None;
    }
    let is_root = subject == Subject::Cluster;
    let description = if is_root { "the root certificate" } else { "its certificate" };
    let (severity, since, text) =
        match valid.end.checked_sub(seconds).filter(|remaining_secs| *remaining_secs > 0) {
            Some(remaining_secs) => (
                Severity::Warning,
                warn_at,
                format!("{description} expires in {}", format_duration(remaining_secs)),
            ),
            None => (Severity::Outage, valid.end, format!("{description} has expired")),
        };
    let (text, command) = if is_root {
        (text, "rswarm ca --rotate")
    } else {
        (format!("{text} and could not be renewed; check the daemon log"), "journalctl -u rswarm")
    };
    let since = Some(Timestamp(since.saturating_mul(1000)));
    Some(Problem {
        severity,
        kind: Kind::Certificate,
        subject,
        since,
        message: text,
        command: command.into(),
    })
}

/// The maximum advance warning before a user-provided TLS certificate expires, in seconds.
const USER_CERT_WARNING_SECS_MAX: u64 = 30 * 24 * 3600;

/// Reports expiring user-provided certificates, unless all their hosts are covered by certificates that expire later.
/// One from the internal CA is no successor, because clients that trust the user's CA reject it.
pub fn user_certificate_problems(
    state: &State,
    certificates: &[ParsedCertificate],
    now: Timestamp,
) -> Vec<Problem> {
    let is_internal = |certificate: &ParsedCertificate, host: &str| {
        certificate.is_renewed && issuer_for_host(state, host) == Some(Issuer::Internal)
    };
    let seconds = now.0 / 1000;
    let problem = |certificate: &ParsedCertificate| {
        let Range { start, end } = certificate.validity;
        let warn_at = end.saturating_sub(
            (end.saturating_sub(start) / 100 * EXPIRY_WARNING_PERCENT).min(USER_CERT_WARNING_SECS_MAX),
        );
        let has_other = |host: &String| {
            let mut later = certificates.iter().filter(|other| other.validity.end > end);
            later.any(|other| other.hosts.contains(host) && !is_internal(other, host))
        };
        if certificate.is_renewed || seconds < warn_at || certificate.hosts.iter().all(has_other) {
            return None;
        }
        let (severity, since, state) =
            match end.checked_sub(seconds).filter(|remaining_secs| *remaining_secs > 0) {
                Some(remaining_secs) => {
                    (Severity::Warning, warn_at, format!("expires in {}", format_duration(remaining_secs)))
                }
                None => (Severity::Degraded, end, "has expired".into()),
            };
        let hosts = certificate.hosts.join(", ");
        let secret = &certificate.secret;
        Some(Problem {
            severity,
            kind: Kind::Certificate,
            subject: Subject::Other(ObjectType::Secret, secret.clone()),
            since: Some(Timestamp(since.saturating_mul(1000))),
            message: format!("the certificate for {hosts} {state}: renew it and update secret {secret}"),
            command: format!("rswarm secret inspect {secret}"),
        })
    };
    certificates.iter().filter_map(problem).collect()
}

/// Reports a certificate that gateways cannot use. Earlier versions could store such certificates.
pub fn unusable_certificate_problem(secret: &str, reason: &str) -> Problem {
    Problem {
        severity: Severity::Degraded,
        kind: Kind::Certificate,
        subject: Subject::Other(ObjectType::Secret, secret.into()),
        since: None,
        message: format!("secret {secret} is not a usable certificate: {reason}"),
        command: format!("rswarm secret inspect {secret}"),
    }
}

/// How long a failed certificate order is still reported after its retry was due. The report has to expire, because the
/// order is never retried if the host's route was removed.
const FAILURE_RETENTION: Duration = Duration::from_secs(3600);

/// Reports certificates that could not be obtained or renewed.
pub(super) fn issuance_problems(state: &State, now: Timestamp) -> impl Iterator<Item = Problem> {
    let has_acme = state.cluster().is_some_and(|cluster| cluster.settings.acme.is_some());
    state
        .certificates()
        .filter(move |it| has_acme || issuer_for_host(state, &it.host) == Some(Issuer::Internal))
        .filter_map(move |certificate| order_failure_problem(state, certificate, now))
}

fn order_failure_problem(state: &State, certificate: &HostCertificate, now: Timestamp) -> Option<Problem> {
    let failure = certificate.failure.as_ref()?;
    let wildcard =
        certificate.host.split_once('.').and_then(|(_, domain)| state.certificate(&format!("*.{domain}")));
    let is_covered = wildcard
        .is_some_and(|it| it.failure.is_none() && crate::rules::certificates::certificate_exists(state, it));
    if is_covered || failure.next_at().after(FAILURE_RETENTION) < now {
        return None;
    }
    let host = &certificate.host;
    let remaining_secs = certificate.expires_at.since(now).as_secs();
    let (severity, state) = match remaining_secs {
        _ if remaining_secs == 0 || !crate::rules::certificates::certificate_exists(state, certificate) => {
            (Severity::Degraded, format!("{host} has no certificate"))
        }
        _ if certificate.is_requested || certificate.renew_at > now => {
            (Severity::Warning, format!("the certificate for {host} cannot be replaced"))
        }
        // Ignore transient renewal failures, unless the certificate expires within three days: a short-lived
        // certificate would expire before the failure counts as persistent.
        _ if !failure.is_persistent() && remaining_secs > 3 * 86_400 => return None,
        _ => {
            let text = format!(
                "the certificate for {host} expires in {} and cannot be renewed",
                format_duration(remaining_secs)
            );
            (Severity::Warning, text)
        }
    };
    let next = match failure.next_at().since(now).as_secs() {
        0 => "now".to_owned(),
        wait => format!("in {}", format_duration(wait)),
    };
    let text = format!("{state}: {}; retrying {next}", failure.message);
    let subject = Subject::Other(ObjectType::Certificate, host.clone());
    let since = Some(failure.since);
    let command = "rswarm http ls".into();
    Some(Problem { severity, kind: Kind::Certificate, subject, since, message: text, command })
}

fn format_duration(seconds: u64) -> String {
    match seconds {
        0..7200 => format!("{} min", seconds.div_ceil(60)),
        7200..172_800 => format!("{} hours", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}
