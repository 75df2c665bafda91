//! Named endpoints, traffic splits and ordered slots in the tables of nodes.

use super::*;
use crate::admission::Request;
use crate::model::{Observed, RolloutStrategy, ServiceSpec, Settings};
use crate::testing::{Testbed, port, spec, with_task};

fn cluster() -> (Testbed, NodeId) {
    let mut testbed = Testbed::new();
    let node = testbed.node("n1", 64);
    testbed.upgrade();
    (testbed, node)
}

fn named(name: &str, endpoints: &[&str]) -> ServiceSpec {
    let mut spec = spec(name, 1);
    spec.endpoint.named = endpoints.iter().map(|it| it.parse().expect("valid")).collect();
    spec
}

fn network(mut table: EndpointTable) -> NetworkTable {
    table.networks.pop_first().expect("the default network").1
}

#[test]
fn named_endpoints_keep_their_own_virtual_ips_and_can_be_shared() {
    let (mut testbed, node) = cluster();
    testbed.service(named("next", &["web=80:9090"]));
    let id = testbed.service(named("web", &["admin=none", "web=80:8080", "peers=headless"]));
    testbed.settle();
    let table = network(table_for_node(&testbed.state, node));
    let vips =
        table.services.iter().flat_map(|it| it.named.iter().map(|it| it.vip).chain([it.vip])).flatten();
    assert_eq!(BTreeSet::from_iter(vips.chain(table.routes.keys().copied())).len(), 7);

    let before = testbed.state.service(id).expect("it exists").clone();
    let tasks = testbed.tasks(id);
    let mut update = |endpoints: &[&str]| {
        let spec = ServiceSpec { endpoint: named("web", endpoints).endpoint, ..before.spec.clone() };
        testbed.message(&Request::UpdateService {
            service: "web".into(),
            version: None,
            spec,
            networks: Vec::new(),
        })
    };
    assert!(update(&["web=80", "web=81"]).contains("defined twice"));
    assert!(update(&["web=80", "next=80"]).contains("resolves to service next"));
    assert_eq!(update(&["web=81"]), "done");
    testbed.tick();
    let vips = &before.endpoint.named_vips;
    assert_eq!(testbed.state.service(id).expect("it exists").endpoint.named_vips["web"], vips["web"]);
    assert!(vips["admin"].iter().all(|(network, vip)| !testbed.state.is_taken(*network, *vip)));
    assert_eq!(testbed.tasks(id), tasks);
}

#[test]
fn a_side_without_a_share_only_keeps_its_connections() {
    let (mut testbed, node) = cluster();
    let mut web = spec("web", 2);
    web.endpoint.ports.push(port(Some(80), 80, PortMode::Ingress));
    let id = testbed.service(web);
    testbed.settle();
    for (versions, percent, expected) in [
        ([1, 2], 0, &[1][..]),
        ([1, 2], 10, &[1, 2]),
        ([1, 2], 100, &[2]),
        ([1, 1], 100, &[1, 1]),
        ([2, 2], 0, &[]),
    ] {
        let mut directory = EndpointDirectory::default();
        for part in required_parts([testbed.tasks(id)[0].addresses[0].0], true) {
            directory.apply_delta(full_snapshot(&testbed.state, part)).expect("a snapshot");
        }
        for section in directory.sections.values_mut() {
            section
                .services
                .values_mut()
                .for_each(|it| it.split = Some(TrafficSplit { spec_version: 2, percent }));
            section.tasks.values_mut().zip(versions).for_each(|(row, version)| row.spec_version = version);
        }
        let table = directory.table_for_node(node);
        assert_eq!(table.ports[0].backends.len(), 2);
        let entry = network(table).services.remove(0);
        assert_eq!(Vec::from_iter(entry.backends.iter().map(|it| it.spec_version)), expected);
        assert_eq!(entry.draining.len(), 2 - expected.len());
    }
}

#[test]
fn a_pool_gives_a_canary_its_weight_of_its_own_services_share() {
    let (mut testbed, _) = cluster();
    let [web, _] = ["web", "api"].map(|name| {
        let mut spec = spec(name, 2);
        spec.endpoint.ports.push(port(None, 80, PortMode::Ingress));
        testbed.service(spec)
    });
    testbed.settle();
    let mut directory = EndpointDirectory::default();
    directory.apply_delta(full_snapshot(&testbed.state, DirectoryPart::Published)).expect("a snapshot");
    let section = directory.sections.get_mut(&DirectoryPart::Published).expect("it was added");
    section.tasks.values_mut().find(|task| task.service == web).expect("it has two").spec_version = 2;

    // The other task of `web` is one of three that are no canary.
    for (weight, expected) in [(0, (0, 2)), (30, (10, 2)), (100, (0, 1))] {
        section.services.get_mut(&web).expect("it has a port").split =
            Some(TrafficSplit { spec_version: 2, percent: weight });
        let mut tasks = Vec::from_iter(section.tasks.clone());
        let split = super::pools::merge_splits(section, &mut tasks).expect("a backend has one");
        let marked = tasks.iter().filter(|(_, task)| task.spec_version == split.spec_version);
        let originals = Vec::from_iter(marked.map(|(address, _)| section.tasks[address]));
        assert_eq!(Vec::from_iter(originals.iter().map(|task| task.service)), [web]);
        assert_eq!((split.percent, originals[0].spec_version), expected);
    }
}

#[test]
fn an_ordered_slot_keeps_its_address_and_resolves_before_it_runs() {
    let (mut testbed, node) = cluster();
    let settings = Settings { task_history_limit: 0, ..Default::default() };
    testbed.submit(&Request::UpdateSettings { version: None, settings }).expect("a setting");
    let strategy = Some(RolloutStrategy { ordering: Some(Default::default()), ..Default::default() });
    let id = testbed.service(ServiceSpec { strategy, ..named("db", &["peers=headless,unready"]) });
    testbed.tick();
    let address = testbed.tasks(id)[0].addresses[0].1;
    let table = network(table_for_node(&testbed.state, node));
    let names = &table.routes[&address].dns_names;
    assert_eq!(names[..4], ["db-1.peers", "db-1.peers.default", "db-1.db", "db-1.db.default"]);
    assert_eq!(table.services[0].unready, [address]);
    testbed.settle();
    testbed.report(testbed.tasks(id)[0].id, Observed::Failed);
    assert!(crate::reconcile::allocator::reserved_addresses(&testbed.state).contains(&address));
    testbed.tick();
    let next = testbed.tasks(id).into_iter().find(|task| task.is_live()).expect("a replacement");
    assert_eq!(next.addresses[0].1, address);
}

#[test]
fn an_unscheduled_task_passes_its_slots_address_on_in_one_pass() {
    let (mut testbed, _) = cluster();
    let strategy = Some(RolloutStrategy { ordering: Some(Default::default()), ..Default::default() });
    let too_large = with_task(spec("db", 1), |task| task.resources.reservations.memory_bytes = 1 << 50);
    let id = testbed.service(ServiceSpec { strategy, ..too_large });
    testbed.tick();
    let first = testbed.tasks(id).remove(0);
    testbed.update(with_task(testbed.state.service(id).expect("it exists").spec.clone(), |task| {
        task.force += 1
    }));
    testbed.tick();
    let next = testbed.tasks(id).into_iter().find(|task| task.is_live()).expect("a replacement");
    assert_eq!((next.spec_version, &next.addresses), (2, &first.addresses));
}
