use super::*;
use crate::admission::Request;
use crate::dispatch::endpoints::{self, GATEWAY_SERVICE_ID, Route};
use crate::model::{HTTP_LABEL, NetworkSpec, Observed, ServiceSpec};
use crate::testing::{Testbed, spec};

fn routed(name: &str, replicas: u32) -> ServiceSpec {
    let mut spec = spec(name, replicas);
    spec.endpoint.http = vec![format!("{name}.test").parse().expect("a route")];
    spec
}

/// The nodes whose gateways have an address on a network.
fn holders(testbed: &Testbed, network: NetworkId) -> Vec<NodeId> {
    let all = testbed.state.gateway_addresses().filter(|(_, on, _)| *on == network);
    all.map(|(node, _, _)| node).collect()
}

fn settle(testbed: &mut Testbed) {
    while !testbed.tick().changes.is_empty() {}
}

#[test]
fn each_gateway_has_an_address_where_a_service_has_routes() {
    let mut testbed = Testbed::new();
    let mut nodes = vec![testbed.node("n1", 64), testbed.node("n2", 64), testbed.node("n3", 64)];
    testbed.upgrade();
    testbed.service(spec("db", 1));
    settle(&mut testbed);
    assert_eq!(testbed.state.gateway_addresses().count(), 0, "nothing is routed");
    let service = testbed.service(routed("web", 1));
    settle(&mut testbed);
    let task = testbed.tasks(service)[0].clone();
    let network = task.addresses[0].0;
    let home = task.node.expect("it has a node");
    let idle = testbed.state.nodes().find(|node| node.hostname == "m1").expect("it is drained").id;
    nodes.push(idle);
    nodes.sort();
    assert_eq!(holders(&testbed, network), nodes);

    let restored = State::restore(testbed.state.snapshot());
    assert!(restored.gateway_addresses().eq(testbed.state.gateway_addresses()));
    // Each node can use its own address, and the tasks' nodes know its owner. Other nodes need no route to it.
    for node in &nodes {
        let address = testbed.state.gateway_address(*node, network).expect("it has one");
        assert_eq!(restored.address_owner(network, address), Some(Owner::Gateway(*node)));
        for other in [*node, home] {
            let table = endpoints::table_for_node(&testbed.state, other);
            let expected = Route {
                node: *node,
                service: Some(GATEWAY_SERVICE_ID),
                dns_names: Vec::new(),
                primary: None,
            };
            assert_eq!(table.networks[&network].routes[&address], expected);
        }
    }

    let table = endpoints::table_for_node(&testbed.state, idle);
    let routes = table.networks[&network].routes.values();
    assert_eq!(routes.filter(|route| route.service == Some(GATEWAY_SERVICE_ID)).count(), 1);

    let before = testbed.state.clone();
    testbed.submit(&Request::RemoveService { service: "web".into() }).expect("it is there");
    testbed.tick();
    assert_eq!(holders(&testbed, network), nodes, "a task may still answer");
    testbed.report(task.id, Observed::Shutdown);
    settle(&mut testbed);
    assert_eq!(testbed.state.gateway_addresses().count(), 0);
    assert!(nodes.iter().all(|node| {
        crate::dispatch::affected_nodes::affected_between(&before, &testbed.state).contains(*node)
    }));
    let part = endpoints::DirectoryPart::Network(network);
    assert!(endpoints::deltas_between(&before, &testbed.state).contains_key(&part), "its members are told");
}

#[test]
fn a_node_that_is_left_out_has_neither_a_gateway_nor_an_address() {
    let mut testbed = Testbed::new();
    let one = testbed.node("n1", 64);
    let other = testbed.node("n2", 64);
    testbed.upgrade();
    let service = testbed.service(routed("web", 2));
    settle(&mut testbed);
    let network = testbed.tasks(service)[0].addresses[0].0;
    let before = testbed.state.clone();
    testbed.alter(one, |node| node.labels = [(HTTP_LABEL.to_owned(), "false".to_owned())].into());
    settle(&mut testbed);
    let held = holders(&testbed, network);
    assert!(!held.contains(&one) && held.contains(&other));
    assert!(endpoints::table_for_node(&testbed.state, one).without_http);
    assert!(!endpoints::table_for_node(&testbed.state, other).without_http);
    assert!(
        endpoints::deltas_between(&before, &testbed.state).contains_key(&endpoints::DirectoryPart::Nodes)
    );
    testbed.alter(one, |node| node.labels.clear());
    settle(&mut testbed);
    assert!(holders(&testbed, network).contains(&one));
}

#[test]
fn gateways_leave_a_small_network_to_its_tasks() {
    let mut testbed = Testbed::new();
    for name in ["n1", "n2", "n3", "n4"] {
        testbed.node(name, 64);
    }
    testbed.upgrade();
    let subnet = "10.77.0.0/29".parse().expect("a subnet");
    let network = NetworkSpec { subnet: Some(subnet), ..NetworkSpec::new("small") };
    testbed.submit(&Request::CreateNetwork(network)).expect("a network");
    let network = testbed.state.network_by_name("small").expect("it is there").id;
    let create = |name: &str, replicas| Request::CreateService {
        spec: routed(name, replicas),
        networks: vec!["small".into()],
    };
    testbed.submit(&create("web", 0)).expect("a service");
    settle(&mut testbed);
    assert_eq!(holders(&testbed, network).len(), 1, "they fill half of it at most");
    // Six addresses: one for the default gateway, one for the service, and four for tasks.
    testbed.scale("web", 4);
    settle(&mut testbed);
    let service = testbed.state.service_by_name("web").expect("it is there").id;
    assert!(testbed.tasks(service).iter().all(|task| task.node.is_some()), "they take the gateway's");
    assert_eq!(holders(&testbed, network), []);
    assert!(testbed.message(&create("other", 0)).contains("no free address"));
}
