//! Invariants of the certificates that the cluster obtains through ACME.

use super::{CheckResult, Step, fail};
use rswarm_control::model::{HTTP_LABEL, HostCertificate, Node, NodeStatus};
use rswarm_control::{Change, State, level};

/// Whether a node serves HTTP, and so needs the certificates and their keys. No other node may have them.
pub(crate) fn has_gateway(node: &Node) -> bool {
    node.status != NodeStatus::Left
        && level::reported_by_node(&node.description) >= level::HTTP_ROUTES
        && node.labels.get(HTTP_LABEL).is_none_or(|value| value != "false")
}

fn is_routed(state: &State, host: &str) -> bool {
    let mut routes = state.services().flat_map(|service| &service.spec.endpoint.http);
    routes.any(|route| route.address.split('/').next() == Some(host))
}

/// Checks that no order that the CA has accepted is abandoned for another.
pub(super) fn check_orders_resume(step: &Step<'_>) -> CheckResult {
    for change in &step.proposal.changes {
        let Change::SetCertificate { host, certificate: Some(next), .. } = change else { continue };
        let previous_order = step.before.certificate(host).and_then(|certificate| certificate.order.as_ref());
        let Some(previous_order) = previous_order.filter(|order| !order.url.is_empty()) else { continue };
        if next.order.as_ref().is_some_and(|order| order.key != previous_order.key) {
            return fail(format!("{} for {host} was abandoned for another order", previous_order.url));
        }
    }
    Ok(())
}

/// Checks that a host with a route keeps its certificate until it expires.
pub(super) fn check_retained(step: &Step<'_>) -> CheckResult {
    let has_secret = |state: &State, certificate: &HostCertificate| {
        certificate.secret.is_some_and(|secret| state.file_object(secret).is_some())
    };
    for certificate in step.before.certificates() {
        let is_retained = step
            .after
            .certificate(&certificate.host)
            .is_some_and(|certificate| has_secret(step.after, certificate));
        let is_valid =
            has_secret(step.before, certificate) && certificate.expires_at > step.proposal.proposed_at;
        if !is_retained && is_valid && is_routed(step.planned_from, &certificate.host) {
            return fail(format!("{} has lost its certificate", certificate.host));
        }
    }
    Ok(())
}
