use super::*;
use crate::admission::{self, JoinRequest, NetworkSpec, Request};
use crate::model::{Availability, Description};
use crate::reconcile::conditions;
use crate::report::problems::collect_problems;
use crate::state::Change;
use crate::testing::{Testbed, init, spec};
use crate::time::Timestamp;

fn subnets(texts: &[&str]) -> Vec<Subnet> {
    texts.iter().map(|text| text.parse().expect("a subnet")).collect()
}

fn subnet_of(testbed: &Testbed, network: &str) -> String {
    testbed.state.network_by_name(network).expect("a network").subnet.to_string()
}

fn overlaps(testbed: &Testbed) -> Vec<String> {
    let all = collect_problems(&testbed.state, testbed.now).into_iter();
    all.filter(|problem| problem.kind == Kind::SubnetOverlap).map(|problem| problem.message).collect()
}

/// A cluster with the pool 10.0.0.0/8, and a worker with these routes.
fn with_routes(routes: &[&str]) -> Testbed {
    let mut testbed = Testbed::new();
    let node = testbed.node("w1", 1024);
    testbed.upgrade();
    let report = conditions::record_report(&testbed.state, node, &subnets(routes), &[], testbed.now);
    testbed.commit(report.into_iter().collect()).expect("reports are never stale");
    testbed
}

fn set_pools(testbed: &mut Testbed, pools: &[&str]) -> String {
    let settings = testbed.state.cluster().expect("a cluster").settings.clone();
    let settings = Settings { address_pools: subnets(pools), ..settings };
    testbed.message(&Request::UpdateSettings { version: None, settings })
}

#[test]
fn a_new_cluster_avoids_the_routes_of_its_first_node() {
    for (routes, expected) in [
        (&["10.0.0.0/16"][..], "10.64.0.0/16"),
        (&["10.64.3.0/24"], "10.65.0.0/16"),
        (&["10.0.0.0/8"], "172.24.0.0/16"),
        (&["10.0.0.0/8", "172.16.0.0/12"], "192.168.128.0/17"),
        (&["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"], "10.64.0.0/16"),
    ] {
        let mut init = init();
        init.settings.address_pools = default_pools();
        init.description.routes = subnets(routes);
        let (changes, _) = admission::init(&State::default(), &init, Timestamp(1)).expect("a cluster");
        let Some(Change::CreateNetwork(network)) = changes.last() else { panic!("{changes:?}") };
        assert_eq!(network.subnet.to_string(), expected, "{routes:?}");
    }
}

#[test]
fn new_networks_avoid_the_routes_of_every_node() {
    let mut testbed = with_routes(&["10.1.0.0/16", "10.2.0.0/24"]);
    testbed.submit(&Request::CreateNetwork(NetworkSpec::new("backend"))).expect("a free subnet");
    assert_eq!(subnet_of(&testbed, "backend"), "10.2.1.0/24");
    assert!(overlaps(&testbed).is_empty());
}

#[test]
fn an_overlap_is_a_problem_until_the_default_network_is_replaced() {
    let mut testbed = with_routes(&["10.0.0.0/16"]);
    assert!(overlaps(&testbed)[0].contains("default (10.0.0.0/16) overlaps the route 10.0.0.0/16 of w1"));
    let replace = Request::ReplaceDefaultNetwork { network: "default".into(), subnet: None };
    testbed.service(spec("web", 0));
    assert!(testbed.message(&replace).contains("in use by service web"));
    testbed.submit(&Request::RemoveService { service: "web".into() }).expect("it exists");
    assert_eq!(testbed.message(&replace), "done");
    assert_eq!(subnet_of(&testbed, "default"), "10.1.0.0/16");
    assert!(overlaps(&testbed).is_empty());

    let service = testbed.service(spec("web", 1));
    let vips = &testbed.state.service(service).expect("a service").endpoint.vips;
    assert!(vips.values().all(|vip| vip.octets()[..2] == [10, 1]) && vips.len() == 1, "{vips:?}");
}

#[test]
fn new_pools_move_the_default_network_only_while_it_is_unused() {
    let mut testbed = with_routes(&[]);
    assert_eq!(set_pools(&mut testbed, &["172.30.0.0/16"]), "done");
    assert_eq!(subnet_of(&testbed, "default"), "172.30.0.0/17");
    assert_eq!(default_network_warning(&testbed.state), None);
    testbed.service(spec("web", 0));
    assert_eq!(set_pools(&mut testbed, &["10.200.0.0/14"]), "done");
    assert_eq!(subnet_of(&testbed, "default"), "172.30.0.0/17");
    assert!(default_network_warning(&testbed.state).is_some_and(|warning| warning.contains("in use")));
}

#[test]
fn pools_that_cannot_work_are_rejected() {
    let mut testbed = with_routes(&["172.16.0.0/12"]);
    for (pool, cause) in [
        ("127.0.0.0/8", "reserved"),
        ("169.254.0.0/16", "reserved"),
        ("0.0.0.0/0", "reserved"),
        ("10.9.0.0/28", "cannot be split"),
        ("172.20.0.0/16", "route 172.16.0.0/12"),
    ] {
        let result = set_pools(&mut testbed, &[pool]);
        assert!(result.contains(cause), "{pool}: {result}");
    }
}

#[test]
fn an_unused_default_network_moves_out_of_the_way_of_a_joining_node() {
    let mut testbed = with_routes(&[]);
    let join = |testbed: &mut Testbed, addr: &str, route: &str| {
        let secret = testbed.state.cluster().expect("a cluster").tokens.worker.clone();
        let description = Description { routes: subnets(&[route]), ..Description::default() };
        let hostname = "w2".into();
        let availability = Availability::Active;
        testbed.message(&Request::Join(JoinRequest {
            secret,
            hostname,
            addr: addr.into(),
            availability,
            description,
        }))
    };
    assert_eq!(join(&mut testbed, "10.0.1.7:2377", "10.0.0.0/15"), "done");
    assert_eq!(subnet_of(&testbed, "default"), "10.2.0.0/16");
    testbed.service(spec("web", 0));
    assert!(
        join(&mut testbed, "10.2.1.7:2377", "10.2.1.0/24").contains("network update --subnet auto default")
    );
}
