//! Certificates that expire soon, and those that the cluster cannot order. The node parses them; here they are periods of
//! time.

use super::{Kind, Problem, Severity, Subject};
use crate::model::HostCertificate;
use crate::route_status::HostsCertificate;
use crate::state::State;
use crate::time::Timestamp;
use std::ops::Range;
use std::time::Duration;

/// Remaining part of a certificate's life, in per cent, below which it is reported. Nodes renew theirs long
/// before.
const LEFT_PERCENT: u64 = 15;
/// Maximum time before the end at which a certificate is reported, in seconds, for those that are valid for
/// years.
const LEFT_MAX: u64 = 90 * 24 * 3600;

/// The problem of a certificate that is valid for this period, in seconds since the epoch. It is the
/// cluster's root certificate or that of a node.
pub fn certificate(subject: Subject, valid: &Range<u64>, now: Timestamp) -> Option<Problem> {
    let life = valid.end.saturating_sub(valid.start);
    let near = valid.end.saturating_sub((life / 100 * LEFT_PERCENT).min(LEFT_MAX));
    let seconds = now.0 / 1000;
    if seconds < near {
        return None;
    }
    let is_root = subject == Subject::Cluster;
    let what = if is_root { "the root certificate" } else { "its certificate" };
    let (severity, since, words) = match valid.end.checked_sub(seconds).filter(|left| *left > 0) {
        Some(left) => (Severity::Warning, near, format!("{what} ends in {}", rough(left))),
        None => (Severity::Outage, valid.end, format!("{what} has ended")),
    };
    let (words, command) = match is_root {
        true => (words, "rswarm ca --rotate"),
        false => {
            (format!("{words}, and could not be renewed; the daemon's log says why"), "journalctl -u rswarm")
        }
    };
    let since = Some(Timestamp(since.saturating_mul(1000)));
    Some(Problem { severity, kind: Kind::Certificate, subject, since, words, command: command.into() })
}

/// Maximum time before the end at which a certificate for hosts is reported, in seconds.
const OWN_LEFT_MAX: u64 = 30 * 24 * 3600;

/// The problems of certificates that users have to renew. One whose hosts all have another for longer is not needed any more.
pub fn own_certificates(all: &[HostsCertificate], now: Timestamp) -> Vec<Problem> {
    let seconds = now.0 / 1000;
    let problem = |own: &HostsCertificate| {
        let Range { start, end } = own.valid;
        let near = end.saturating_sub((end.saturating_sub(start) / 100 * LEFT_PERCENT).min(OWN_LEFT_MAX));
        let has_other = |host| all.iter().any(|other| other.valid.end > end && other.hosts.contains(host));
        if own.is_renewed || seconds < near || own.hosts.iter().all(has_other) {
            return None;
        }
        let (severity, since, state) = match end.checked_sub(seconds).filter(|left| *left > 0) {
            Some(left) => (Severity::Warning, near, format!("ends in {}", rough(left))),
            None => (Severity::Degraded, end, "has ended".into()),
        };
        let (hosts, secret) = (own.hosts.join(", "), &own.secret);
        Some(Problem {
            severity,
            kind: Kind::Certificate,
            subject: Subject::Cluster,
            since: Some(Timestamp(since.saturating_mul(1000))),
            words: format!("the certificate of {hosts} {state}: renew it, and update the secret {secret}"),
            command: format!("rswarm secret inspect {secret}"),
        })
    };
    all.iter().filter_map(problem).collect()
}

/// The problem of a certificate that gateways cannot use. Earlier versions stored these.
pub fn unusable_certificate(secret: &str, reason: &str) -> Problem {
    Problem {
        severity: Severity::Degraded,
        kind: Kind::Certificate,
        subject: Subject::Cluster,
        since: None,
        words: format!("secret {secret} is not a usable certificate: {reason}"),
        command: format!("rswarm secret inspect {secret}"),
    }
}

/// How long after the time of the next attempt a failure is shown. A host whose route was removed has no next attempt.
const ATTEMPTED_WITHIN: Duration = Duration::from_secs(3600);

/// The problems of certificates for hosts of routes.
pub(super) fn ordered(state: &State, now: Timestamp) -> impl Iterator<Item = Problem> {
    let is_ordering = state.cluster().is_some_and(|cluster| cluster.settings.acme.is_some());
    state
        .certificates()
        .filter(move |_| is_ordering)
        .filter_map(move |certificate| failed(state, certificate, now))
}

fn failed(state: &State, certificate: &HostCertificate, now: Timestamp) -> Option<Problem> {
    let failure = certificate.failure.as_ref()?;
    let wildcard =
        certificate.host.split_once('.').and_then(|(_, domain)| state.certificate(&format!("*.{domain}")));
    let is_covered =
        wildcard.is_some_and(|it| it.failure.is_none() && crate::certificates::is_there(state, it));
    if is_covered || failure.next_at().after(ATTEMPTED_WITHIN) < now {
        return None;
    }
    let (host, left) = (&certificate.host, certificate.expires_at.since(now).as_secs());
    let (severity, state) = match left {
        _ if left == 0 || !crate::certificates::is_there(state, certificate) => {
            (Severity::Degraded, format!("{host} has no certificate"))
        }
        _ if certificate.is_requested || certificate.renew_at > now => {
            (Severity::Warning, format!("the certificate of {host} cannot be replaced"))
        }
        // A short-lived certificate would expire before its failures last for days.
        _ if !failure.lasts() && left > 3 * 86_400 => return None,
        _ => {
            let words = format!("the certificate of {host} ends in {}, and cannot be renewed", rough(left));
            (Severity::Warning, words)
        }
    };
    let next = match failure.next_at().since(now).as_secs() {
        0 => "now".to_owned(),
        wait => format!("in {}", rough(wait)),
    };
    let words = format!("{state}: {}; the next attempt is {next}", failure.words);
    let (subject, since, command) = (Subject::Cluster, Some(failure.since), "rswarm http ls".into());
    Some(Problem { severity, kind: Kind::Certificate, subject, since, words, command })
}

fn rough(seconds: u64) -> String {
    match seconds {
        0..7200 => format!("{} min", seconds.div_ceil(60)),
        7200..172_800 => format!("{} hours", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}
