//! `rswarm http renew`: orders certificates now, instead of after a backoff or at their renewal time.

use super::{
    DAY, REQUESTED_ORDERS_MAX, WILDCARD_PREFIX, is_current, next_allowed_at, next_order_at, select_issuer,
    tls_hosts,
};
use crate::model::HostCertificate;
use crate::rejection::Rejection;
use crate::state::{Change, State};
use crate::time::Timestamp;
use crate::{level, rules::support};
use std::collections::BTreeSet;

/// The certificates to renew: the certificate for `host`, or else all missing, outdated or failed certificates.
/// `covered` is as for [`due_work`](super::due_work).
///
/// # Errors
/// If the cluster does not manage the certificate of the host.
pub fn hosts_to_renew(
    state: &State,
    covered: &BTreeSet<String>,
    host: Option<&str>,
    now: Timestamp,
) -> Result<Vec<String>, Rejection> {
    let managed = tls_hosts(state, covered);
    let Some(host) = host else {
        let is_fine =
            |it: &HostCertificate| it.failure.is_none() && is_current(state, it) && it.renew_at > now;
        return Ok(managed
            .into_iter()
            .filter(|host| !state.certificate(host).is_some_and(|it| is_fine(it)))
            .collect());
    };
    let names =
        [Some(host.to_owned()), host.split_once('.').map(|(_, domain)| format!("{WILDCARD_PREFIX}{domain}"))];
    if let Some(name) = names.iter().flatten().find(|name| managed.contains(*name)) {
        return Ok(vec![name.clone()]);
    }
    let reason = match state.cluster().map(|cluster| select_issuer(state, &cluster.settings, host)) {
        _ if names.iter().flatten().any(|name| covered.contains(name)) => {
            "it has a certificate that you added; replace that with `rswarm secret update`".to_owned()
        }
        Some(Err(reason)) => reason.to_string(),
        _ => "no HTTPS route names it; `rswarm http ls` lists the routes".to_owned(),
    };
    Err(Rejection::FailedPrecondition(format!("cannot renew the certificate of {host}: {reason}")))
}

/// Requests a new certificate for a host.
///
/// # Errors
/// If that would exceed a rate limit.
pub fn request_renewal(state: &State, host: &str, now: Timestamp) -> Result<Change, Rejection> {
    support::require_feature_level(state, level::HTTP_OPTIONS, "renewing certificates on request")?;
    let record =
        state.certificate(host).map_or_else(|| HostCertificate::new(host), |it| HostCertificate::clone(it));
    let limit = record.failure.as_ref().filter(|failure| failure.is_rate_limit);
    let allowed_at = [
        limit.map(|failure| failure.retry_at).unwrap_or_default(),
        next_allowed_at(&record.ordered, REQUESTED_ORDERS_MAX, DAY),
        next_order_at(state),
    ];
    let wait = allowed_at.into_iter().max().unwrap_or_default().since(now);
    if !wait.is_zero() {
        let minutes = wait.as_secs().div_ceil(60).max(1);
        let cause = limit.map(|it| format!(": {}", it.message));
        let reason = format!(
            "{host}: a rate limit allows the next order in {minutes} min{}",
            cause.unwrap_or_default()
        );
        return Err(Rejection::FailedPrecondition(reason));
    }
    Ok(HostCertificate { is_requested: true, failure: None, ..record }.into_change())
}
