//! Classifies ACME order errors. Only a rejection by the CA counts as a failure for the hostname.

use super::account::RegistrationFailed;
use super::challenge::Rejection;
use crate::cluster::WriteError;
use instant_acme::{Error, Problem};
use rswarm_control::rules::certificates::OrderError;
use std::time::Duration;

/// Substrings that identify account-wide rate limits in Let's Encrypt's messages. RFC 8555 has no field for the scope.
const ACCOUNT_RATE_LIMIT_MARKERS: [&str; 2] = ["new-orders-per-account", "too many new orders"];

/// Converts an error to the order failure to record. Returns `None` for an internal cluster error, after which the
/// order is simply retried. `pause` is the `Retry-After` of the CA's last response.
pub(super) fn order_error(error: &anyhow::Error, pause: Option<Duration>) -> Option<OrderError> {
    if error.downcast_ref::<WriteError>().is_some_and(|it| !matches!(it, WriteError::Rejected(_))) {
        return None;
    }
    let mut order_error = OrderError { message: format!("{error:#}"), pause, ..OrderError::default() };
    match error.downcast_ref::<Error>() {
        Some(Error::Api(problem))
            if is_problem_type(problem, "rateLimited") || problem.status == Some(429) =>
        {
            let detail = problem.detail.as_deref().unwrap_or_default();
            order_error.for_all = error.is::<RegistrationFailed>()
                || ACCOUNT_RATE_LIMIT_MARKERS.iter().any(|it| detail.contains(it));
        }
        Some(Error::Api(problem))
            if !is_problem_type(problem, "badNonce") && !is_problem_type(problem, "serverInternal") =>
        {
            order_error.is_final = true;
            if is_problem_type(problem, "externalAccountRequired") {
                order_error.message += "; pass --acme-eab-kid and --acme-eab-secret to `rswarm http enable`";
            }
        }
        Some(Error::Api(_) | Error::Other(_) | Error::Json(_)) => {
            (order_error.is_transient, order_error.for_all) = (true, true)
        }
        _ => order_error.is_final = error.is::<Rejection>(),
    }
    Some(order_error)
}

/// Whether the CA does not know the account, or no longer accepts it.
pub(super) fn has_lost_account(error: &anyhow::Error) -> bool {
    // Match on the message text, because RFC 8555 has no problem type for a deactivated account.
    let is_deactivated = |it: &Problem| {
        is_problem_type(it, "unauthorized") && it.detail.as_ref().is_some_and(|it| it.contains("deactivated"))
    };
    matches!(error.downcast_ref(), Some(Error::Api(problem)) if is_problem_type(problem, "accountDoesNotExist") || is_deactivated(problem))
}

fn is_problem_type(problem: &Problem, kind: &str) -> bool {
    problem.r#type.as_deref().and_then(|it| it.strip_prefix("urn:ietf:params:acme:error:")) == Some(kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_limits_of_the_account_and_outages_pause_all_orders() {
        for (kind, detail, for_all, is_transient, is_final) in [
            ("rateLimited", "too many certificates (50) already issued for \"a.test\"", false, false, false),
            ("rateLimited", "too many new orders (300) from this account", true, false, false),
            ("serverInternal", "down for maintenance", true, true, false),
            ("rejectedIdentifier", "forbidden", false, false, true),
        ] {
            let problem =
                serde_json::json!({ "type": format!("urn:ietf:params:acme:error:{kind}"), "detail": detail });
            let error = Error::Api(serde_json::from_value(problem).expect("a problem"));
            let found = order_error(&anyhow::Error::new(error).context("x"), Some(Duration::from_secs(9)))
                .expect("a failure");
            assert_eq!(
                (found.for_all, found.is_transient, found.is_final),
                (for_all, is_transient, is_final),
                "{detail}"
            );
        }
    }

    #[test]
    fn a_lost_quorum_does_not_count_against_a_host() {
        assert_eq!(
            order_error(&anyhow::Error::new(WriteError::Timeout).context("cannot record the order"), None),
            None
        );
    }
}
