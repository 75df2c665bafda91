//! Certificate checks for a converged cluster: each host has a certificate, and each gateway has all of them.

use super::World;
use super::acme::Certificate;
use super::machine::Power;
use crate::invariants::has_gateway;
use rswarm_control::model::{ACME_LABEL, HostCertificate, NodeStatus};
use rswarm_control::{PayloadId, State, Timestamp, level, rules::certificates};
use std::collections::BTreeSet;
use std::time::Duration;

/// The cluster has converged if no order is due within this time.
const IDLE_HORIZON: Duration = Duration::from_secs(300);
/// The time that a certificate order may take.
const ORDER_TIMEOUT_MS: u64 = 30_000;

impl World {
    /// How long the cluster will back off from ordering for some host after failed orders, in milliseconds.
    pub(super) fn order_backoff_ms(&self) -> u64 {
        let records = self.log.committed_state.certificates();
        records.filter_map(|record| self.backoff_ms(record)).max().unwrap_or_default()
    }

    /// The time that orders still need if a fault has failed them after the repair of all others.
    pub(super) fn late_order_delay_ms(&self) -> u64 {
        let Some(http) = &self.http else { return 0 };
        let records = self.log.committed_state.certificates();
        let delayed = records.filter(|record| http.acme_server.delayed_hosts.contains(&record.host));
        let backoff_ms = delayed.filter_map(|record| self.backoff_ms(record)).max();
        backoff_ms.map_or(0, |backoff_ms| self.with_slow_clocks(backoff_ms + ORDER_TIMEOUT_MS))
    }

    /// The time until a host's next order, if its last one has failed.
    fn backoff_ms(&self, record: &HostCertificate) -> Option<u64> {
        let now = Timestamp(self.now).max(self.log.committed_state.cluster_time());
        record.failure.as_ref().map(|failure| failure.next_at().0.saturating_sub(now.0))
    }

    /// Describes any pending certificate work, or a host or node that lacks a certificate.
    pub(super) fn certificate_problem(&self) -> Option<String> {
        let state = &self.log.committed_state;
        if self.http.is_none() || state.feature_level() < level::ACME_CERTIFICATES {
            return None;
        }
        if state.cluster()?.settings.acme.is_none() {
            return Some("no ACME server is configured".into());
        }
        let now = Timestamp(self.now).max(state.cluster_time());
        let user_hosts = user_managed_hosts(state);
        let due = certificates::due_work(state, &user_hosts, now, Duration::ZERO);
        let is_soon = due.next.is_some_and(|next| next.since(now) < IDLE_HORIZON);
        if is_soon || !due.hosts_to_order.is_empty() || !due.hosts_to_delete.is_empty() {
            return Some(format!("certificate work is pending: {due:?}"));
        }
        for route in state.services().flat_map(|service| &service.spec.endpoint.http) {
            let host = route.address.split('/').next().unwrap_or_default();
            let is_certified = |name: &str| {
                let secret = state.certificate(name).and_then(|record| state.file_object(record.secret?));
                let certificate = secret.and_then(|secret| Certificate::of(state, secret));
                certificate.is_some_and(|certificate| {
                    certificate.host == name && certificate.valid.contains(&(self.now / 1_000))
                })
            };
            let domain = host.split_once('.').map(|(_, domain)| format!("*.{domain}"));
            let can_validate =
                !host.starts_with("*.") || certificates::dns::find_solver(state, host).is_some();
            let is_covered = user_hosts.contains(host) || domain.is_some_and(|domain| is_certified(&domain));
            if can_validate && !is_covered && !is_certified(host) {
                return Some(format!("{host} has no certificate: {:?}", state.certificate(host)));
            }
        }
        self.key_mismatch()
    }

    /// A node with a gateway that lacks a certificate, or another one that has the key, if there is one.
    fn key_mismatch(&self) -> Option<String> {
        let state = &self.log.committed_state;
        let keys = state.file_objects().filter(|file_object| file_object.is_certificate());
        let keys: Vec<PayloadId> = keys.map(|file_object| file_object.current_version().1.payload).collect();
        self.machines.iter().enumerate().find_map(|(m, machine)| {
            let node = state.node(machine.node?).filter(|node| node.status == NodeStatus::Ready)?;
            let is_wrong = |key: &&PayloadId| machine.payloads.contains(*key) != has_gateway(node);
            let mismatched = keys.iter().find(is_wrong)?;
            let is_active = machine.power == Power::On && !machine.leaving;
            is_active.then(|| {
                format!(
                    "m{m} has {:?}, which wrongly includes or omits the key {mismatched}",
                    machine.payloads
                )
            })
        })
    }
}

/// The hosts for which users have supplied their own certificates.
pub(super) fn user_managed_hosts(state: &State) -> BTreeSet<String> {
    let own = state
        .file_objects()
        .filter(|file_object| file_object.is_certificate() && !file_object.labels.contains_key(ACME_LABEL));
    own.filter_map(|file_object| Certificate::of(state, file_object))
        .map(|certificate| certificate.host)
        .collect()
}
