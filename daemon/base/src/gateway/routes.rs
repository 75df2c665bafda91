//! Extracts the routes that the HTTP gateway needs from the node's endpoint table.

use rswarm_control::dispatch::endpoints::{
    EndpointTable, GATEWAY_SERVICE_ID, NetworkTable, Route, RoutedService, compile_routes,
};
use rswarm_control::ids::{NodeId, ServiceId};
use rswarm_control::model::{ChallengeResponse, Protocol};
use rswarm_control::rules::http::{self, GATEWAY_PORTS};
use rswarm_gateway::table::{Autoscale, Service, Split, Task};
use rswarm_netoverlay::decide::balance;
use rswarm_netoverlay::table as overlay;
use rswarm_routes::EntryPoints;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

/// The services with routes, and the ports on which the gateway serves them.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Routes {
    /// The services that have routes.
    pub services: Vec<Service>,
    /// The gateway's ports. If a service publishes the same port, the service takes precedence.
    pub ports: BTreeSet<u16>,
    /// The ports that the gateway may use, even if no service needs them.
    pub allowed_ports: BTreeSet<u16>,
    /// The responses to pending ACME challenges.
    pub challenge_responses: Vec<ChallengeResponse>,
    /// The node of each task.
    pub nodes: BTreeMap<Task, NodeId>,
}

impl Routes {
    /// Builds the gateway's routes from the endpoint table of `local_node`.
    pub fn new(table: &EndpointTable, local_node: NodeId) -> Self {
        let local_addresses = gateway_addresses(table, local_node);
        let service = |(routed, routes): (&RoutedService, _)| Service {
            name: routed.name.clone(),
            routes,
            tasks: routed.backends.iter().map(|backend| gateway_task(routed.vni, backend.address)).collect(),
            versions: routed.backends.iter().map(|backend| backend.spec_version).collect(),
            port_overrides: routed
                .overrides
                .iter()
                .map(|it| (gateway_task(routed.vni, it.address), it.port, it.target))
                .collect(),
            own_address: local_addresses.get(&routed.vni).copied(),
            id: routed.service.0,
            split: routed.split.map(|it| Split { version: it.spec_version, percent: it.percent }),
            autoscale: (routed.is_autoscaled || routed.wake_timeout.is_some())
                .then_some(Autoscale { wake_timeout: routed.wake_timeout }),
        };
        let services: Vec<Service> =
            table.routed_services.iter().zip(compile_routes(&table.routed_services)).map(service).collect();
        let is_needed =
            services.iter().flat_map(|it| &it.routes).any(|route| route.entry_points != EntryPoints::None);
        let is_published = |port: u16| {
            table.ports.iter().any(|entry| entry.published_port == port && entry.protocol == Protocol::Tcp)
        };
        let allowed_ports: BTreeSet<u16> =
            GATEWAY_PORTS.into_iter().filter(|port| !table.without_http && !is_published(*port)).collect();
        let nodes = table.routed_services.iter().flat_map(|routed| {
            routed.backends.iter().map(|backend| (gateway_task(routed.vni, backend.address), backend.node))
        });
        Self {
            services,
            ports: if is_needed { allowed_ports.clone() } else { BTreeSet::new() },
            allowed_ports,
            challenge_responses: table.challenge_responses.clone(),
            nodes: nodes.collect(),
        }
    }

    /// The container ports that gateways connect to, by service. `table` must be the source of these routes.
    pub fn target_ports(&self, table: &EndpointTable) -> BTreeMap<ServiceId, BTreeSet<u16>> {
        let mut ports = http::target_ports(self.services.iter().map(|it| (it.name.as_str(), &it.routes[..])));
        table
            .routed_services
            .iter()
            .filter_map(|it| Some((it.service, ports.remove(it.name.as_str())?)))
            .collect()
    }

    /// Returns these routes without the tasks on `unreachable` nodes, unless that would leave a service with no tasks.
    pub(super) fn without_nodes(&self, unreachable: &BTreeSet<overlay::NodeId>) -> Self {
        let mut routes = self.clone();
        let node_of = |(task, _): &(Task, u64)| Some(overlay::NodeId::new(self.nodes.get(task)?.to_string()));
        for service in routes.services.iter_mut().filter(|_| !unreachable.is_empty()) {
            let mut tasks: Vec<_> =
                service.tasks.iter().copied().zip(service.versions.iter().copied()).collect();
            // Exclude canary tasks that get 0% of the traffic, because they cannot take over from unreachable tasks.
            tasks.retain(|&(_, version)| service.split != Some(Split { version, percent: 0 }));
            (service.tasks, service.versions) =
                balance::usable_backends(&tasks, unreachable, node_of).into_iter().unzip();
        }
        routes
    }

    /// Whether a gateway with these routes serves all ACME challenge responses in `latest`.
    pub(super) fn has_challenges_of(&self, latest: &Self) -> bool {
        latest.challenge_responses.is_empty() || self.challenge_responses == latest.challenge_responses
    }
}

/// The addresses of this node's gateway, by VNI.
fn gateway_addresses(table: &EndpointTable, local_node: NodeId) -> BTreeMap<u32, Ipv4Addr> {
    let local_route =
        Route { node: local_node, service: Some(GATEWAY_SERVICE_ID), dns_names: Vec::new(), primary: None };
    let address_in_network = |network: &NetworkTable| {
        let (address, _) = network.routes.iter().find(|(_, route)| **route == local_route)?;
        Some((network.network.vni, *address))
    };
    table.networks.values().filter_map(address_in_network).collect()
}

fn gateway_task(network: u32, address: Ipv4Addr) -> Task {
    Task { network, address }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_control::dispatch::endpoints::Backend;
    use rswarm_control::dispatch::endpoints::PublishedPort;
    use rswarm_control::model::{PortMode, Slot};

    fn routed(name: &str, http: &[&str]) -> RoutedService {
        RoutedService {
            service: ServiceId(7),
            name: name.into(),
            legacy_http_routes: http.iter().map(|route| route.parse().expect("a route")).collect(),
            labels: Default::default(),
            source: None,
            exposed_port: 0,
            split: None,
            is_autoscaled: false,
            wake_timeout: None,
            overrides: Vec::new(),
            vni: 4096,
            backends: Vec::new(),
        }
    }

    fn published(published: u16) -> PublishedPort {
        PublishedPort {
            published_port: published,
            protocol: Protocol::Tcp,
            target: 80,
            mode: PortMode::Ingress,
            service: ServiceId(8),
            service_name: "traefik".into(),
            proxy_protocol: false,
            client_affinity: false,
            vni: 4096,
            backends: Vec::new(),
            host_ip: None,
            overrides: Vec::new(),
            split: None,
        }
    }

    #[test]
    fn tasks_on_unreachable_nodes_are_omitted_unless_there_are_no_others() {
        let backend = |node: u8| Backend {
            slot: Slot::Replica(node.into()),
            node: NodeId(node.into()),
            address: Ipv4Addr::new(10, 0, 0, node),
            spec_version: node.into(),
        };
        let routed =
            vec![RoutedService { backends: vec![backend(1), backend(2)], ..routed("web", &["a.test"]) }];
        let routes =
            Routes::new(&EndpointTable { routed_services: routed, ..EndpointTable::default() }, NodeId(3));
        let versions = |nodes: &[u64]| {
            let nodes = nodes.iter().map(|node| overlay::NodeId::new(NodeId(*node).to_string())).collect();
            routes.without_nodes(&nodes).services.remove(0).versions
        };
        assert_eq!([versions(&[]), versions(&[1]), versions(&[1, 2])], [vec![1, 2], vec![2], vec![1, 2]]);
    }

    #[test]
    fn the_gateway_leaves_published_ports_to_their_services() {
        let ports = |routed: &[RoutedService], ports: &[u16]| {
            let ports = ports.iter().map(|port| published(*port)).collect();
            Routes::new(
                &EndpointTable { routed_services: routed.to_vec(), ports, ..EndpointTable::default() },
                NodeId(1),
            )
            .ports
        };
        assert_eq!(ports(&[routed("web", &["a.test"])], &[]), [80, 443].into());
        assert_eq!(ports(&[routed("web", &["a.test"])], &[443, 8080]), [80].into());
        assert_eq!(ports(&[routed("only-middlewares", &[])], &[]), BTreeSet::new());
        assert_eq!(ports(&[], &[]), BTreeSet::new());
        let left_out = EndpointTable {
            routed_services: vec![routed("web", &["a.test"])],
            without_http: true,
            ..EndpointTable::default()
        };
        assert_eq!(Routes::new(&left_out, NodeId(1)).ports, BTreeSet::new());
    }
}
