//! Tracks tasks whose exit was announced by their own node before the managers reported it. They get no new connections
//! while the next routing table is pending. The managers are authoritative: an address that they keep listing is used
//! again.

use std::{
    collections::BTreeMap,
    net::Ipv4Addr,
    time::{Duration, Instant},
};

use crate::table::{Backend, NetworkId, NodeId, Table};

/// How long the managers have to confirm that a task has exited.
pub const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(10);

/// The exited tasks, by network and address.
#[derive(Debug, Default)]
pub struct ExitedTasks(BTreeMap<(NetworkId, Ipv4Addr), Instant>);

impl ExitedTasks {
    /// Records that node `reporter` reports the exit of its task at `address`. Returns `false` if the address does not
    /// belong to that node, or the report is a duplicate.
    pub fn record_exit(
        &mut self,
        table: &Table,
        reporter: &NodeId,
        (network, address): (NetworkId, Ipv4Addr),
        now: Instant,
    ) -> bool {
        let belongs_to_reporter = table.endpoints.iter().any(|endpoint| {
            endpoint.network == network && endpoint.address == address && endpoint.node == *reporter
        });
        belongs_to_reporter
            && is_backend_address(table, network, address)
            && self.0.insert((network, address), now + CONFIRMATION_TIMEOUT).is_none()
    }

    /// Drops exit reports that are older than [`CONFIRMATION_TIMEOUT`], or whose address is no longer in `table` and so
    /// can be reused by another task.
    pub fn prune(&mut self, table: &Table, now: Instant) {
        self.0.retain(|(network, address), until| {
            *until > now && is_backend_address(table, *network, *address)
        });
    }

    /// Removes the exited tasks from the backends in `table`, so that they get no new connections. Packets of existing
    /// connections are still routed.
    pub fn remove_from(&self, mut table: Table) -> Table {
        if self.0.is_empty() {
            return table;
        }
        for service in &mut table.services {
            let is_alive = |address: &Ipv4Addr| !self.0.contains_key(&(service.network, *address));
            service.backends.retain(is_alive);
            service.draining.retain(is_alive);
        }
        for port in &mut table.ports {
            port.backends.retain(|backend| !self.0.contains_key(&(port.network, backend.address)));
        }
        for port in &mut table.routed_ports {
            port.backends.retain(|backend| !self.0.contains_key(&(port.network, backend.address)));
        }
        table
    }

    /// When the next exit report expires.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.0.values().min().copied()
    }
}

fn is_backend_address(table: &Table, network: NetworkId, address: Ipv4Addr) -> bool {
    let by_service = table
        .services
        .iter()
        .filter(|service| service.network == network)
        .any(|service| service.backends.contains(&address) || service.draining.contains(&address));
    let mut ports = table.ports.iter().filter(|port| port.network == network);
    let mut routed = table.routed_ports.iter().filter(|port| port.network == network);
    let has_address = |backends: &[Backend]| backends.iter().any(|backend| backend.address == address);
    by_service
        || ports.any(|port| has_address(&port.backends))
        || routed.any(|port| has_address(&port.backends))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::{Endpoint, Protocol, PublishedPort, Service};

    const FIRST: Ipv4Addr = Ipv4Addr::new(10, 50, 0, 2);
    const SECOND: Ipv4Addr = Ipv4Addr::new(10, 50, 0, 3);

    fn net() -> NetworkId {
        NetworkId::new(7).unwrap()
    }

    fn table(backends: &[Ipv4Addr]) -> Table {
        let endpoint = |address: Ipv4Addr, node: &str| Endpoint::new(net(), address, NodeId::new(node));
        Table {
            endpoints: vec![endpoint(FIRST, "a"), endpoint(SECOND, "b")],
            services: vec![Service {
                backends: backends.to_vec(),
                ..Service::new(net(), "web", [10, 50, 0, 100])
            }],
            ports: vec![PublishedPort {
                port: 80,
                protocol: Protocol::Tcp,
                service: "web".into(),
                network: net(),
                target_port: 80,
                target_overrides: Default::default(),
                proxy_protocol: false,
                client_affinity: false,
                split: None,
                backends: backends
                    .iter()
                    .map(|address| Backend { node: NodeId::new("a"), address: *address })
                    .collect(),
                host_ip: None,
            }],
            ..Table::default()
        }
    }

    #[test]
    fn an_exited_task_gets_no_connections_until_the_managers_confirm() {
        let now = Instant::now();
        let report = table(&[FIRST, SECOND]);
        let mut ended = ExitedTasks::default();
        assert!(ended.record_exit(&report, &NodeId::new("a"), (net(), FIRST), now));
        assert!(!ended.record_exit(&report, &NodeId::new("a"), (net(), FIRST), now), "said once");
        let used = ended.remove_from(report.clone());
        assert_eq!(used.services[0].backends, [SECOND]);
        assert_eq!(used.ports[0].backends.len(), 1);
        assert_eq!(used.endpoints.len(), 2, "open connections may still end in order");

        // A table without the exited task, then one with another task at its address.
        ended.prune(&table(&[SECOND]), now);
        ended.prune(&report, now);
        assert_eq!(ended.remove_from(report.clone()), report);
    }

    #[test]
    fn the_managers_table_takes_precedence() {
        let now = Instant::now();
        let report = table(&[FIRST]);
        let mut ended = ExitedTasks::default();
        ended.record_exit(&report, &NodeId::new("a"), (net(), FIRST), now);
        assert_eq!(ended.next_deadline(), Some(now + CONFIRMATION_TIMEOUT));
        ended.prune(&report, now + CONFIRMATION_TIMEOUT / 2);
        assert!(ended.remove_from(report.clone()).services[0].backends.is_empty(), "refused, not tried");
        ended.prune(&report, now + CONFIRMATION_TIMEOUT);
        assert_eq!(ended.remove_from(report.clone()), report);
    }

    #[test]
    fn a_node_can_report_exits_only_for_its_own_tasks() {
        let report = table(&[FIRST, SECOND]);
        let mut ended = ExitedTasks::default();
        assert!(!ended.record_exit(&report, &NodeId::new("a"), (net(), SECOND), Instant::now()));
        assert!(!ended.record_exit(
            &report,
            &NodeId::new("a"),
            (net(), [10, 50, 0, 9].into()),
            Instant::now()
        ));
        assert_eq!(ended.next_deadline(), None);
    }
}
