//! Prometheus scrape targets: which tasks are scraped, and at which address.
//!
//! A service opts in with labels. Each of its running tasks is one target, even if the task is on several networks:
//! the address is one that the client can reach.

use crate::ids::NetworkId;
use crate::model::{Desired, Network, Node, Observed, PortMode, Protocol, PublishedPort, Service, Task};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

/// The service label that sets the metrics port of its tasks.
pub const PORT_LABEL: &str = "prometheus.port";
/// The label that sets the metrics path, if it is not `/metrics`.
pub const PATH_LABEL: &str = "prometheus.path";
/// The label that names the network on which tasks are scraped.
pub const NETWORK_LABEL: &str = "prometheus.network";

/// A task's scrape target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScrapeTarget {
    /// The IP address and port to scrape.
    pub addr: SocketAddr,
    /// The network of the address; `None` if it is the node's own address.
    pub network: Option<NetworkId>,
}

/// The metrics port of a service's tasks, if the service has the label for it.
pub fn port(service: &Service) -> Option<u16> {
    let port = service.spec.labels.get(PORT_LABEL)?.parse::<u16>().ok()?;
    (port != 0).then_some(port)
}

/// The address at which `client` can scrape a task, if its service has opted in and the task is running.
///
/// Prefers the network that the service's label names, then a network shared with the client. Any other client is
/// probably outside the cluster, so it gets a port on the task's node. If there is no such port, Prometheus shows the
/// target as down.
pub fn scrape_target(
    service: &Service,
    task: &Task,
    node: Option<&Node>,
    networks: &BTreeMap<NetworkId, Network>,
    client: Option<IpAddr>,
) -> Option<ScrapeTarget> {
    let port = port(service)?;
    if (task.desired, task.observed) != (Desired::Running, Observed::Running) {
        return None;
    }
    let on = |is_chosen: &dyn Fn(&Network) -> bool| {
        let mut addresses = task.addresses.iter();
        let (network, at) = addresses.find(|(id, _)| networks.get(id).is_some_and(is_chosen))?;
        Some(ScrapeTarget { addr: SocketAddr::new(IpAddr::V4(*at), port), network: Some(*network) })
    };
    let network_label = service.spec.labels.get(NETWORK_LABEL);
    on(&|network| network_label == Some(&network.name))
        .or_else(|| on(&|network| matches!(client, Some(IpAddr::V4(at)) if network.subnet.contains(at))))
        .or_else(|| target_on_node(service, task, node?, port))
        .or_else(|| on(&|_| true))
}

/// The scrape target at the node's own address, if the task uses the host network or publishes its metrics port in host
/// mode.
fn target_on_node(service: &Service, task: &Task, node: &Node, port: u16) -> Option<ScrapeTarget> {
    let is_own = |published: &&PublishedPort| {
        (published.target, published.protocol, published.mode) == (port, Protocol::Tcp, PortMode::Host)
    };
    let port = if task.spec.uses_host_network() {
        port
    } else {
        service.endpoint.ports.iter().find(is_own)?.published
    };
    let node: SocketAddr = node.addr.parse().ok()?;
    Some(ScrapeTarget { addr: SocketAddr::new(node.ip(), port), network: None })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::{NetworkSpec, Request, RequestResult};
    use crate::ids::ServiceId;
    use crate::model::ServiceSpec;
    use crate::testing::{self, Testbed, spec};

    /// A cluster with one node for tasks, `192.0.2.2`, and two networks.
    fn testbed() -> Testbed {
        let mut testbed = testing::testbed();
        for name in ["front", "back"] {
            testbed.submit(&Request::CreateNetwork(NetworkSpec::new(name))).expect("a network");
        }
        testbed
    }

    /// Runs a service on these networks, with these labels.
    fn run(
        testbed: &mut Testbed,
        mut spec: ServiceSpec,
        networks: &[&str],
        labels: &[(&str, &str)],
    ) -> ServiceId {
        spec.labels = labels.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
        let networks = networks.iter().map(ToString::to_string).collect();
        let response = testbed.submit(&Request::CreateService { spec, networks });
        let Ok(RequestResult::Service(service)) = response else { panic!("{response:?}") };
        testbed.settle();
        service
    }

    /// The targets among a service's tasks: the name of the network with the port, or the whole address of a node.
    fn targets(testbed: &Testbed, service: ServiceId, client: Option<IpAddr>) -> Vec<String> {
        let state = &testbed.state;
        let networks: BTreeMap<NetworkId, Network> =
            state.networks().map(|network| (network.id, Network::clone(network))).collect();
        let service = state.service(service).expect("it exists");
        let tasks = testbed.tasks(service.id);
        let found = tasks.iter().filter_map(|task| {
            let node = task.node.and_then(|node| state.node(node)).map(|node| &**node);
            scrape_target(service, task, node, &networks, client)
        });
        let rendered = found.map(|ScrapeTarget { addr, network }| match network {
            Some(network) => format!("{}:{}", networks[&network].name, addr.port()),
            None => addr.to_string(),
        });
        rendered.collect()
    }

    #[test]
    fn each_running_task_of_a_labeled_service_is_one_target() {
        let mut testbed = testbed();
        let label = [(PORT_LABEL, "9090")];
        let one = run(&mut testbed, spec("one", 2), &["front"], &label);
        let two = run(&mut testbed, spec("two", 1), &["front", "back"], &label);
        let three = run(&mut testbed, spec("three", 1), &["front"], &[]);
        assert_eq!([one, two, three].map(|service| targets(&testbed, service, None).len()), [2, 1, 0]);
        for (at, port) in ["", "0", "http", "70000"].into_iter().enumerate() {
            let odd = run(&mut testbed, spec(&format!("odd{at}"), 1), &["front"], &[(PORT_LABEL, port)]);
            assert_eq!(targets(&testbed, odd, None), [""; 0], "port {port:?}");
        }
        testbed.scale("one", 1);
        testbed.tick();
        assert_eq!(targets(&testbed, one, None).len(), 1, "the other task is about to end");
    }

    #[test]
    fn a_client_gets_the_address_that_it_reaches() {
        let mut testbed = testbed();
        let label = (PORT_LABEL, "9090");
        let both = run(&mut testbed, spec("both", 1), &["front", "back"], &[label]);
        let named =
            run(&mut testbed, spec("named", 1), &["front", "back"], &[label, (NETWORK_LABEL, "front")]);
        let mut open = spec("open", 1);
        open.endpoint.ports.push(testing::port(Some(8000), 9090, PortMode::Host));
        let open = run(&mut testbed, open, &["front"], &[label]);
        let mut mesh = spec("mesh", 1);
        mesh.endpoint.ports.push(testing::port(Some(8001), 9090, PortMode::Ingress));
        let mesh = run(&mut testbed, mesh, &["front"], &[label]);
        let host = run(&mut testbed, spec("host", 1), &["host"], &[label]);
        let inside = |name: &str| {
            let network = testbed.state.network_by_name(name).expect("it exists");
            network.subnet.nth_address(200).map(IpAddr::V4)
        };
        let front = inside("front");
        let back = inside("back");
        let outside = Some(IpAddr::from([198, 51, 100, 7]));
        for (service, client, expected) in [
            (both, front, "front:9090"),
            (both, back, "back:9090"),
            (named, back, "front:9090"),
            (open, front, "front:9090"),
            (open, outside, "192.0.2.2:8000"),
            (mesh, outside, "front:9090"),
            (host, front, "192.0.2.2:9090"),
        ] {
            assert_eq!(targets(&testbed, service, client), [expected], "for {client:?}");
        }
    }
}
