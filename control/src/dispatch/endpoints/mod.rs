//! The data that a node needs to reach services: addresses, virtual IPs, names and published ports.
//!
//! A node learns only of published ports and of the networks that its gateway or its own live tasks join. It
//! receives parts of a [`EndpointDirectory`], which are the same for all nodes, first in full and then as deltas, and
//! derives its [`EndpointTable`] from them.

mod delta;
mod directory;
#[cfg(test)]
mod discovery_tests;
mod names;
mod pools;
mod split;
mod subsets;

pub(crate) use delta::is_routed;
pub use delta::{
    NodesDelta, PartDelta, SectionDelta, deltas_between, full_snapshot, is_published, removes_backends,
    required_parts,
};
pub use directory::{
    DeltaMismatch, DirectoryPart, EndpointDirectory, GATEWAY_SERVICE_ID, NetworkAddress, NodeEntry,
    PrimaryAddress, Section, ServiceAccess, TaskEntry, TrafficState,
};
pub use names::{DiscoverySettings, NamedEntry};
pub use pools::find_frontend;
pub use pools::pooled_version;
pub use split::remove_standby;
pub use subsets::{PortOverride, Selection};

use crate::dispatch::assignment;
use crate::ids::{NetworkId, NodeId, ServiceId};
use crate::model::{
    Allow, ChallengeResponse, HttpRoute, Labels, Network, NodeStatus, PortMode, Protocol, Service, Slot,
    Task, TaskSubset, TrafficSplit,
};
use crate::rules::http::{self, HttpSource, RouteCandidate};
use crate::state::State;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

/// The endpoint table of one node.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct EndpointTable {
    /// Whether this node has no gateway.
    pub without_http: bool,
    /// The `ip:port` addresses of the other nodes that this table refers to.
    pub peers: BTreeMap<NodeId, String>,
    /// The networks that live tasks of this node join, and those on which its gateway has an address.
    pub networks: BTreeMap<NetworkId, NetworkTable>,
    /// The ports that this node listens on, sorted.
    pub ports: Vec<PublishedPort>,
    /// The services that gateways route to, by id.
    pub routed_services: Vec<RoutedService>,
    /// The ACME HTTP-01 challenge responses, by token.
    pub challenge_responses: Vec<ChallengeResponse>,
}

/// One network, as seen by its members.
#[derive(Clone, Debug, PartialEq)]
pub struct NetworkTable {
    /// The network itself.
    pub network: Arc<Network>,
    /// The node of each address, including those of tasks that are starting or draining, and of gateways.
    pub routes: BTreeMap<Ipv4Addr, Route>,
    /// The services on the network, by id.
    pub services: Vec<ServiceEntry>,
}

/// The destination of an address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    /// The node that has the address.
    pub node: NodeId,
    /// The service whose task has the address; it may no longer exist. `None` if the sender of the table does
    /// not know it.
    pub service: Option<ServiceId>,
    /// The DNS names of the task.
    pub dns_names: Vec<String>,
    /// The task's address on another network, at which the members of this one reach it too.
    pub primary: Option<PrimaryAddress>,
}

/// A service, as seen on one network. Its name resolves to `vip`, or to the backends if there is none;
/// `tasks.NAME` always resolves to the backends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceEntry {
    /// The service's id.
    pub service: ServiceId,
    /// The service's name.
    pub name: String,
    /// The service's DNS aliases on this network.
    pub aliases: BTreeSet<String>,
    /// The service's virtual IP, which balances new connections across the backends.
    pub vip: Option<Ipv4Addr>,
    /// Whether all connections of a client to the virtual IP go to the same backend.
    pub client_affinity: bool,
    /// Tasks that may be given new connections, by address.
    pub backends: Vec<Backend>,
    /// Addresses of tasks that are being stopped as planned, or are not ready: they get no new connections,
    /// but keep their existing ones.
    pub draining: Vec<Ipv4Addr>,
    /// The services whose tasks may connect to this service.
    pub allow_list: Vec<Allow>,
    /// The name of the service's stack; empty if it has none.
    pub stack: String,
    /// How new connections are divided between a canary and the other tasks.
    pub split: Option<TrafficSplit>,
    /// The cron job's name, if this service is a run of a cron job.
    pub run_of: Option<String>,
    /// The service's named endpoints.
    pub named: Vec<NamedEntry>,
    /// Addresses of live tasks that are not ready; only if a named endpoint includes them.
    pub unready: Vec<Ipv4Addr>,
    /// Endpoint overrides for subsets of the service's tasks.
    pub subsets: Vec<TaskSubset>,
    /// The service's tasks that match each selector used by `subsets` or by the network's allow lists.
    pub selections: Vec<Selection>,
}

/// A task that may be given new connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Backend {
    /// The slot that the task fills.
    pub slot: Slot,
    /// The task's node.
    pub node: NodeId,
    /// The task's address on the network over which it is reached.
    pub address: Ipv4Addr,
    /// The version of the task spec that the task runs.
    pub spec_version: u64,
}

/// A port that this node listens on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs, reason = "the names and types are self-explanatory")]
pub struct PublishedPort {
    pub published_port: u16,
    pub protocol: Protocol,
    pub target: u16,
    /// Whether every node listens on the port; if not, all backends are on this node.
    pub mode: PortMode,
    pub service: ServiceId,
    pub service_name: String,
    /// Whether each connection begins with a PROXY protocol v2 header.
    pub proxy_protocol: bool,
    /// Whether all connections of a client go to the same task.
    pub client_affinity: bool,
    /// The number (VNI) of the network on which the tasks are reached; 0 if there is none. A node may serve
    /// the port without having joined that network.
    pub vni: u32,
    /// Tasks that may be given new connections, by address.
    pub backends: Vec<Backend>,
    /// The only address on which the node listens; `None` means all.
    pub host_ip: Option<IpAddr>,
    /// The backends whose container port differs from `target`.
    pub overrides: Vec<PortOverride>,
    /// How new connections are divided between a canary and the other tasks.
    pub split: Option<TrafficSplit>,
}

/// A service that defines HTTP routes, or middlewares for other services' routes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoutedService {
    /// The service's id.
    pub service: ServiceId,
    /// The service's name.
    pub name: String,
    /// The service's HTTP routes, in the legacy format of release 0.1.0.
    pub legacy_http_routes: Vec<HttpRoute>,
    /// The service's routing labels, in the legacy format of release 0.1.0.
    pub labels: Labels,
    /// The input from which the service's HTTP routes are compiled. Supersedes `legacy_http_routes` and `labels`.
    pub source: Option<HttpSource>,
    /// The lowest port exposed by the image of the service's newest backend; 0 if there is none.
    pub exposed_port: u16,
    /// The number (VNI) of the network on which the tasks are reached; 0 if there is none.
    pub vni: u32,
    /// Tasks that may be given new connections, by address.
    pub backends: Vec<Backend>,
    /// How new connections are divided between a canary and the other tasks.
    pub split: Option<TrafficSplit>,
    /// Whether gateways report the service's request load for autoscaling.
    pub is_autoscaled: bool,
    /// How long a request that finds no task waits for one, if the service scales from zero.
    pub wake_timeout: Option<Duration>,
    /// The backends whose container port differs from the port in the route.
    pub overrides: Vec<PortOverride>,
}

/// The routes of each of these services, in the same order.
pub fn compile_routes(services: &[RoutedService]) -> Vec<Vec<rswarm_routes::Route>> {
    let released = |it: &RoutedService| HttpSource::from_legacy(&it.legacy_http_routes, &it.labels);
    let sources: Vec<Cow<'_, HttpSource>> = services
        .iter()
        .map(|it| it.source.as_ref().map_or_else(|| Cow::Owned(released(it)), Cow::Borrowed))
        .collect();
    let candidates = services.iter().zip(&sources);
    let candidates = candidates.map(|(it, source)| RouteCandidate {
        name: &it.name,
        source,
        exposed_port: it.exposed_port,
    });
    http::compile_routes(&candidates.collect::<Vec<_>>())
        .into_iter()
        .map(|compiled| compiled.routes)
        .collect()
}

/// Builds the endpoint table of `node`.
pub fn table_for_node(state: &State, node: NodeId) -> EndpointTable {
    let mut directory = EndpointDirectory::default();
    for part in required_parts(assignment::for_node(state, node).networks.into_keys(), is_published(state)) {
        directory
            .apply_delta(full_snapshot(state, part))
            .expect("a full snapshot applies to an empty directory");
    }
    directory.table_for_node(node)
}

/// The tasks of a service to which node `from` can send new connections, sorted by ID. A node's own tasks stay usable
/// when the managers lose contact with the node. If all tasks are on suspect nodes, they are used anyway rather than
/// refusing the connection.
pub fn routable_tasks<'a>(state: &'a State, service: &Service, from: NodeId) -> Vec<&'a Arc<Task>> {
    let mut responsive = Vec::new();
    let mut suspect = Vec::new();
    for task in state.tasks_of(service.id) {
        let Some(node) = task.node.and_then(|node| state.node(node)) else { continue };
        if !task.is_serving() || !task.is_wanted() {
            continue;
        }
        match node.status {
            _ if node.id == from => responsive.push(task),
            NodeStatus::Ready => responsive.push(task),
            NodeStatus::Suspect => suspect.push(task),
            NodeStatus::Unknown | NodeStatus::Down | NodeStatus::Left => {}
        }
    }
    if responsive.is_empty() { suspect } else { responsive }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::Request;
    use crate::model::Observed;
    use crate::testing::{Testbed, port, spec};
    use std::collections::BTreeSet;
    use std::time::Duration;

    /// A service of two tasks on two nodes that publishes a port.
    fn published(mode: PortMode) -> (Testbed, ServiceId, Vec<NodeId>) {
        let mut testbed = Testbed::new();
        let nodes = vec![testbed.node("n1", 64), testbed.node("n2", 64), testbed.node("n3", 64)];
        let mut wanted = spec("web", 2);
        wanted.endpoint.ports.push(port(Some(80), 8080, mode));
        let service = testbed.service(wanted);
        testbed.settle();
        (testbed, service, nodes)
    }

    fn homes(testbed: &Testbed, service: ServiceId) -> Vec<NodeId> {
        testbed.tasks(service).iter().map(|task| task.node.expect("it has a node")).collect()
    }

    #[test]
    fn an_ingress_port_is_published_on_every_node_even_without_tasks() {
        let (testbed, service, nodes) = published(PortMode::Ingress);
        let idle = nodes
            .iter()
            .find(|node| !homes(&testbed, service).contains(node))
            .expect("two tasks, three nodes");
        let table = table_for_node(&testbed.state, *idle);
        assert_eq!(table.ports[0].backends.len(), 2);
        assert_eq!(table.networks.len(), 0, "it has no task, so it learns of no network");
        assert_eq!(table.peers.len(), 2, "but it must reach the nodes that have");
        for home in homes(&testbed, service) {
            assert!(
                table_for_node(&testbed.state, home).peers.contains_key(idle),
                "and they must know who calls"
            );
        }
    }

    #[test]
    fn every_node_receives_routes_and_enabled_labels() {
        let mut testbed = Testbed::new();
        let nodes = [testbed.node("n1", 64), testbed.node("n2", 64)];
        testbed.upgrade();
        let mut wanted = spec("web", 1);
        wanted.endpoint.http = vec!["a.test=8080".parse().expect("a route")];
        let service = testbed.service(wanted.clone());
        let mut labelled = spec("old", 1);
        labelled.labels = [("traefik.enable", "true"), ("tier", "front")]
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into();
        testbed.service(labelled);
        testbed.settle();
        let home = homes(&testbed, service)[0];
        for node in nodes {
            let table = table_for_node(&testbed.state, node);
            let [routed] = &table.routed_services[..] else { panic!("{:?}", table.routed_services) };
            assert_eq!((&routed.name, &routed.legacy_http_routes), (&wanted.name, &wanted.endpoint.http));
            assert_eq!(routed.backends.iter().map(|backend| backend.node).collect::<Vec<_>>(), [home]);
            assert!(table.ports.is_empty() && (node == home || table.peers.contains_key(&home)));
        }
        let before = testbed.state.clone();
        let settings = crate::model::Settings { http_labels: true, ..Default::default() };
        testbed.submit(&Request::UpdateSettings { version: None, settings }).expect("a setting");
        let table = table_for_node(&testbed.state, nodes[0]);
        let old = table.routed_services.iter().find(|routed| routed.name == "old").expect("its labels count");
        assert_eq!(old.labels.keys().collect::<Vec<_>>(), ["traefik.enable"]);
        assert!(!deltas_between(&before, &testbed.state).is_empty(), "nodes are told");
    }

    #[test]
    fn a_host_port_is_published_where_a_task_runs() {
        let (testbed, service, nodes) = published(PortMode::Host);
        for node in nodes {
            let backends: Vec<NodeId> = table_for_node(&testbed.state, node)
                .ports
                .iter()
                .flat_map(|port| &port.backends)
                .map(|b| b.node)
                .collect();
            let expected = if homes(&testbed, service).contains(&node) { vec![node] } else { vec![] };
            assert_eq!(backends, expected);
        }
    }

    #[test]
    fn members_of_a_network_learn_its_names_and_routes() {
        let (testbed, service, _) = published(PortMode::Ingress);
        let table = table_for_node(&testbed.state, homes(&testbed, service)[0]);
        let network = table.networks.values().next().expect("the default network");
        assert_eq!(network.routes.len(), 2);
        let entry = &network.services[0];
        assert_eq!((entry.name.as_str(), entry.backends.len()), ("web", 2));
        assert!(entry.vip.is_some_and(|vip| network.network.subnet.contains(vip)));
    }

    #[test]
    fn a_suspect_nodes_tasks_get_no_new_connections_unless_there_are_no_others() {
        let (mut testbed, service, nodes) = published(PortMode::Ingress);
        let homes = homes(&testbed, service);
        let idle = *nodes.iter().find(|node| !homes.contains(node)).expect("two tasks, three nodes");
        let backends = |testbed: &Testbed, from| {
            let table = table_for_node(&testbed.state, from);
            table.ports[0].backends.iter().map(|backend| backend.node).collect::<Vec<_>>()
        };
        let draining = |testbed: &Testbed, from| {
            let table = table_for_node(&testbed.state, from);
            table.networks.values().next().expect("the default network").services[0].draining.len()
        };
        testbed.alter(homes[0], |node| node.status = NodeStatus::Suspect);
        assert_eq!(backends(&testbed, idle), [homes[1]]);
        assert_eq!(draining(&testbed, homes[1]), 1, "open connections wait for the node");
        assert_eq!(backends(&testbed, homes[0]).len(), 2, "its own task is nobody else's to judge");
        testbed.alter(homes[1], |node| node.status = NodeStatus::Suspect);
        assert_eq!(backends(&testbed, idle).len(), 2, "better an attempt than a certain refusal");
        testbed.alter(homes[1], |node| node.status = NodeStatus::Down);
        assert_eq!(backends(&testbed, idle), [homes[0]]);
    }

    #[test]
    fn a_stopping_task_is_drained_but_still_routable() {
        let (mut testbed, service, _) = published(PortMode::Ingress);
        let task = testbed.tasks(service)[0].clone();
        let change =
            crate::state::Change::SetDesired { task: task.id, desired: crate::model::Desired::Shutdown };
        testbed.commit(vec![change]).expect("in time");
        let table = table_for_node(&testbed.state, task.node.expect("it has a node"));
        assert_eq!(table.ports[0].backends.len(), 1);
        let network = table.networks.values().next().expect("the default network");
        assert_eq!(network.routes.len(), 2, "open connections go on");
    }

    #[test]
    fn an_unhealthy_or_unready_task_keeps_its_connections_and_gets_no_new_ones() {
        use crate::model::Health;
        let (mut testbed, service, nodes) = published(PortMode::Ingress);
        let [one, other] = testbed.tasks(service).try_into().expect("two");
        let network = one.addresses[0].0;
        let mut reported = |health, ready| {
            let before = testbed.state.clone();
            let report =
                crate::state::Report { health, ready, ..testbed.report_of(one.id, Observed::Running) };
            testbed.commit(vec![crate::state::Change::Report(report)]).expect("reports are never stale");
            let tables =
                |state: &State| nodes.iter().map(|node| table_for_node(state, *node)).collect::<Vec<_>>();
            assert_eq!(
                tables(&before) != tables(&testbed.state),
                !deltas_between(&before, &testbed.state).is_empty()
            );
            let table = table_for_node(&testbed.state, one.node.expect("it has a node"));
            let entry = &table.networks[&network].services[0];
            assert_eq!(entry.backends, table.ports[0].backends);
            let backends: Vec<Ipv4Addr> = entry.backends.iter().map(|backend| backend.address).collect();
            (backends, entry.draining.clone())
        };
        let address = one.addresses[0].1;
        let its = other.addresses[0].1;
        let mut both = vec![address, its];
        both.sort();
        assert_eq!(reported(Health::Healthy, None), (both.clone(), vec![]));
        assert_eq!(reported(Health::Healthy, Some(false)), (vec![its], vec![address]));
        assert_eq!(reported(Health::Healthy, None), (vec![its], vec![address]), "nothing new is known");
        assert_eq!(reported(Health::Healthy, Some(true)), (both.clone(), vec![]));
        assert_eq!(reported(Health::Unhealthy, Some(true)), (vec![its], vec![address]));
    }

    #[test]
    fn aliases_are_sent_to_every_member_and_restart_nothing() {
        let (mut testbed, service, _) = published(PortMode::Ingress);
        let tasks = testbed.tasks(service);
        let network = tasks[0].addresses[0].0;
        let called = |testbed: &mut Testbed, names: &[&str]| {
            let mut spec = testbed.state.service(service).expect("it is there").spec.clone();
            let names = names.iter().map(ToString::to_string).collect();
            spec.endpoint.aliases = BTreeMap::from([(network, names)]);
            let name = "web".to_owned();
            let networks = Vec::new();
            let report =
                testbed.message(&Request::UpdateService { service: name, version: None, spec, networks });
            testbed.tick();
            let table = table_for_node(&testbed.state, tasks[0].node.expect("it has a node"));
            let aliases: Vec<String> = table.networks[&network].services[0].aliases.iter().cloned().collect();
            (report, aliases.join(" "))
        };
        assert!(called(&mut testbed, &["db"]).0.contains("upgrade all managers first"));
        testbed.upgrade();
        assert_eq!(
            called(&mut testbed, &["www.example.com", "db"]),
            ("done".into(), "db www.example.com".into())
        );
        assert!(called(&mut testbed, &["a..b"]).0.contains("alias name `` is not allowed"));
        assert_eq!(called(&mut testbed, &[]), ("done".into(), String::new()));
        assert_eq!(testbed.tasks(service), tasks);
    }

    #[test]
    fn an_allow_list_is_sent_to_every_member_and_restarts_nothing() {
        let (mut testbed, service, _) = published(PortMode::Ingress);
        testbed.upgrade();
        let before = testbed.state.clone();
        let mut spec = testbed.state.service(service).expect("it is there").spec.clone();
        spec.endpoint.allow.push("front:8080".parse().expect("an entry"));
        testbed.update(spec.clone());
        let [(_, PartDelta::Section(_, update))] =
            &deltas_between(&before, &testbed.state).into_iter().collect::<Vec<_>>()[..]
        else {
            panic!("news of the network, and of nothing else")
        };
        assert!(!update.is_snapshot && update.upserted_tasks.is_empty() && update.services.len() == 1);
        for home in homes(&testbed, service) {
            let table = table_for_node(&testbed.state, home);
            let network = table.networks.values().next().expect("the default network");
            assert_eq!(network.services[0].allow_list, spec.endpoint.allow);
            assert!(network.routes.values().all(|route| route.service == Some(service)));
        }
        testbed.tick();
        assert!(testbed.tasks(service).iter().all(|task| task.spec_version == 1 && task.is_wanted()));
    }

    #[test]
    fn isolating_a_network_is_sent_to_its_members_and_restarts_nothing() {
        let (mut testbed, service, nodes) = published(PortMode::Host);
        testbed.upgrade();
        let members: BTreeSet<NodeId> = homes(&testbed, service).into_iter().collect();
        let isolate = |isolated| Request::UpdateNetwork { network: "default".into(), isolated };
        for isolated in [true, false] {
            let before = testbed.state.clone();
            testbed.submit(&isolate(isolated)).expect("it may be asked");
            let event = testbed.state.events().next_back().expect("it has happened").clone();
            assert_eq!((event.action.word(), &*event.name), ("update", "default"));
            assert!(event.attributes.contains(&("isolated.new".into(), isolated.to_string())));
            assert_eq!(testbed.message(&isolate(isolated)), "done", "and nothing has changed");
            let mut report = EndpointDirectory::default();
            let joined = assignment::for_node(&before, homes(&testbed, service)[0]).networks;
            for part in required_parts(joined.into_keys(), true) {
                report.apply_delta(full_snapshot(&before, part)).expect("a whole part follows from nothing");
            }
            for chunk in deltas_between(&before, &testbed.state).into_values() {
                report.apply_delta(chunk).expect("it follows");
            }
            let table = report.table_for_node(homes(&testbed, service)[0]);
            assert_eq!(table, table_for_node(&testbed.state, homes(&testbed, service)[0]));
            assert!(table.networks.values().all(|table| table.network.isolated == isolated));
            let affected = crate::dispatch::affected_nodes::affected_between(&before, &testbed.state);
            assert!(nodes.iter().all(|node| affected.contains(*node) == members.contains(node)));
            testbed.tick();
            assert!(testbed.tasks(service).iter().all(|task| task.spec_version == 1 && task.is_wanted()));
        }
    }

    #[test]
    fn without_a_virtual_ip_a_name_resolves_to_the_tasks() {
        use crate::model::EndpointMode;

        let (mut testbed, service, _) = published(PortMode::Host);
        testbed.upgrade();
        let network = testbed.tasks(service)[0].addresses[0].0;
        let home = homes(&testbed, service)[0];
        let report = |testbed: &Testbed| {
            let table = table_for_node(&testbed.state, home);
            let [entry] = &table.networks[&network].services[..] else { panic!("one service") };
            (entry.vip.is_some(), entry.backends.len())
        };
        assert_eq!(report(&testbed), (true, 2));
        let vip = testbed.state.service(service).expect("it is there").endpoint.vips[&network];
        for (mode, has_vip) in [(EndpointMode::Dnsrr, false), (EndpointMode::Vip, true)] {
            let before = testbed.state.clone();
            let mut spec = testbed.state.service(service).expect("it is there").spec.clone();
            spec.endpoint.mode = mode;
            testbed.update(spec);
            assert_eq!(report(&testbed), (has_vip, 2));
            assert!(deltas_between(&before, &testbed.state).contains_key(&DirectoryPart::Network(network)));
            assert_eq!(
                testbed.state.address_owner(network, vip).is_some(),
                has_vip,
                "its address is free for others"
            );
            testbed.tick();
            assert!(testbed.tasks(service).iter().all(|task| task.spec_version == 1 && task.is_wanted()));
        }
    }

    #[test]
    fn an_unchanged_state_yields_an_equal_table() {
        let (mut testbed, service, nodes) = published(PortMode::Ingress);
        let before: Vec<EndpointTable> =
            nodes.iter().map(|node| table_for_node(&testbed.state, *node)).collect();
        testbed.pass(Duration::from_millis(250));
        let task = testbed.tasks(service)[0].id;
        let mut report = testbed.report_of(task, Observed::Running);
        report.message = "still well".into();
        testbed.commit(vec![crate::state::Change::Report(report)]).expect("reports are never stale");
        let after: Vec<EndpointTable> =
            nodes.iter().map(|node| table_for_node(&testbed.state, *node)).collect();
        assert_eq!(before, after);
    }
}
