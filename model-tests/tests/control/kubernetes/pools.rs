//! Services that lead to several workloads, at once or in turn.

use super::selectors::{PORT, ingress, service};
use super::workloads::Running;
use super::*;
use rswarm_control::dispatch::endpoints::{Backend, PortOverride, table_for_node};
use rswarm_control::model::CanaryConfig;
use rswarm_control::reconcile::canary;
use rswarm_control::report::problems::route_problems;
use rswarm_control::rules::load::{CanaryTraffic, Comparison, LoadReport, LoadReports};
use std::time::Duration;

const PORTS: &str = "ports: [{port: 80, targetPort: http}]";

fn workload(name: &str, replicas: u32) -> String {
    deployment(name, &PORT.replace("8080", if name == "blue" { "8080" } else { "9090" }))
        .replace("replicas: 2", &format!("replicas: {replicas}"))
        .replace("{labels: {", "{labels: {tier: web, ")
}

fn exposed(name: &str, selector: &str) -> String {
    service(name, &format!("type: NodePort, selector: {{{selector}}}, {PORTS}")) + &ingress(name)
}

fn addresses(running: &Running) -> [String; 2] {
    ["spec.clusterIP", "spec.ports"].map(|it| running.cluster.column("Service", it))
}

/// The pods and container ports behind the cluster IP that a Service shows, behind its node port, and behind its route.
fn reached(running: &Running, name: &str) -> [String; 3] {
    let state = &running.cluster.state;
    let table = table_for_node(state, state.nodes().next().unwrap().id);
    let shown =
        rswarm_kubernetes::status::get(state, Resource::for_kind("Service").unwrap(), "default", name)
            .unwrap()
            .0;
    let describe = |backends: &[Backend], port: u16, overrides: &[PortOverride]| {
        Vec::from_iter(backends.iter().map(|backend| {
            let task = running.live().into_iter().find(|it| it.addresses[0].1 == backend.address).unwrap();
            let own = overrides.iter().find(|it| it.address == backend.address);
            format!("{}:{}", task.service_name, own.map_or(port, |it| it.target))
        }))
    };
    let mut found: [Vec<String>; 3] = Default::default();
    for entry in table.networks.values().flat_map(|it| &it.services) {
        let named = entry
            .named
            .iter()
            .filter(|it| it.vip.is_some_and(|it| shown["spec"]["clusterIP"] == it.to_string()));
        for (_, port) in named.filter_map(|it| it.endpoint.ports()).flatten() {
            found[0].extend(describe(&entry.backends, *port, &[]));
        }
    }
    for port in table.ports.iter().filter(|it| shown["spec"]["ports"][0]["nodePort"] == it.published_port) {
        found[1].extend(describe(&port.backends, port.target, &port.overrides));
    }
    for routed in &table.routed_services {
        for route in routed.source.iter().flat_map(|it| &it.routes).filter(|it| it.address.starts_with(name))
        {
            found[2].extend(describe(&routed.backends, route.port, &routed.overrides));
        }
    }
    found.map(|mut pods| {
        pods.sort();
        pods.join(" ")
    })
}

#[test]
fn a_service_keeps_its_addresses_and_leads_to_all_pods_that_it_selects() {
    let mut running = Running::new(&exposed("web", "tier: web"));
    let first = addresses(&running);
    for (write, expected) in [
        (api(&workload("blue", 2)), "blue:8080 blue:8080"),
        (api(&workload("green", 1)), "blue:8080 blue:8080 green:9090"),
        (api(&exposed("web", "app: blue")), "blue:8080 blue:8080"),
        (api(&exposed("web", "app: none")), ""),
        (api(&(exposed("web", "tier: web") + &workload("blue", 0))), "green:9090"),
        (deletion_of(&workload("blue", 0)), "green:9090"),
    ] {
        running.cluster.write(write);
        running.pass(60);
        assert_eq!(reached(&running, "web"), [expected; 3]);
        assert_eq!(addresses(&running), first);
        assert_eq!(route_problems(&running.cluster.state, &[], NOW).is_empty(), !expected.is_empty());
    }
    running.cluster.write(deletion_of(&exposed("web", "tier: web")));
    assert!(running.cluster.state.services().all(|it| it.spec.endpoint.named.is_empty()));
}

#[test]
fn two_services_swap_their_workloads_in_one_release() {
    let release = |live: &str, next: &str| {
        stack(
            &[workload("blue", 1), workload("green", 1), exposed("live", live), exposed("next", next)]
                .concat(),
        )
    };
    let mut running = Running::new(&config_map("unused"));
    running.cluster.write(release("app: blue", "app: green"));
    running.pass(1);
    let first = addresses(&running);
    let tasks = running.live();
    let mut sides = [("app: blue", "blue:8080"), ("app: green", "green:9090")];
    for revision in 1..=2 {
        sides.reverse();
        running.cluster.write(release(sides[0].0, sides[1].0));
        running.pass(1);
        assert_eq!(["live", "next"].map(|it| reached(&running, it)), sides.map(|it| [it.1; 3]));
        assert_eq!((&addresses(&running), &running.live()), (&first, &tasks));
        assert_eq!(running.cluster.service("blue").previous.len(), revision);
        assert!(!running.cluster.write(release(sides[0].0, sides[1].0)));
    }
    let rollback = Request::RollbackSet { owner: "shop".into(), to: Some(1) };
    running
        .cluster
        .commit(admit_as(&running.cluster.state, &Caller::root(), None, &rollback, NOW).unwrap().0);
    assert_eq!(reached(&running, "live"), ["blue:8080"; 3]);
    assert_eq!(addresses(&running), first);
}

#[test]
fn an_editor_switches_a_selector_while_values_are_deferred() {
    let mut running = Running::new(
        &[config_map("a"), workload("blue", 1), workload("green", 1), exposed("web", "app: blue")].concat(),
    );
    for yaml in [config_map("b"), exposed("web", "app: green")] {
        running.cluster.write_as(&user(AccessRole::Editor), Write { may_defer: true, ..api(&yaml) }).unwrap();
    }
    assert_eq!(reached(&running, "web"), ["green:9090"; 3]);
}

#[test]
fn a_route_to_a_headless_service_leads_to_all_of_its_pods() {
    let headless = service("web", &format!("clusterIP: None, selector: {{tier: web}}, {PORTS}"));
    let mut running = Running::new(&[workload("blue", 1), workload("green", 1), headless].concat());
    assert_eq!(running.cluster.state.services().count(), 2);
    running.apply(&ingress("web"));
    assert_eq!(reached(&running, "web"), ["", "", "blue:8080 green:9090"]);
}

#[test]
fn services_of_one_workload_get_their_own_node_ports() {
    let running = Running::new(
        &[workload("blue", 1), exposed("live", "app: blue"), exposed("next", "app: blue")].concat(),
    );
    assert_eq!(running.cluster.service("blue").endpoint.ports.len(), 2);
}

#[test]
fn a_canary_is_judged_by_the_requests_that_reach_it_through_a_shared_service() {
    let mut running =
        Running::new(&(exposed("web", "tier: web") + &workload("blue", 2) + &workload("green", 2)));
    running.pass(60);
    let green = running.cluster.state.service_by_name("green").unwrap().clone();
    let mut spec = green.spec.clone();
    Arc::make_mut(&mut spec.task).containers[0].image = "app:2".into();
    let duration = Duration::from_secs(600);
    spec.strategy.get_or_insert_default().once.canary =
        Some(CanaryConfig { weight: 50, duration, replicas: 0, blue_green: false });
    let networks = Vec::new();
    running.cluster.send(Request::UpdateService { service: "green".into(), version: None, spec, networks });
    running.pass(10);

    let state = &running.cluster.state;
    let table = table_for_node(state, state.nodes().next().unwrap().id);
    let (service, split) =
        table.routed_services.iter().find_map(|routed| Some((routed.service, routed.split?))).unwrap();
    assert_eq!(split.percent, 25);

    let decisions = |server_errors: u64| {
        let mut total = Comparison::default();
        total.stable.responses[0] = 600;
        total.canary.responses[0] = 200;
        total.canary.server_errors = server_errors;
        let traffic = CanaryTraffic { service, spec_version: split.spec_version, total, recent: total };
        let report = LoadReport { canaries: vec![traffic], ..LoadReport::default() };
        let mut reports = LoadReports::default();
        state.nodes().for_each(|node| reports.record(node.id, report.clone(), running.cluster.now));
        canary::evaluate(state, &reports, running.cluster.now)
    };
    assert!(decisions(0).is_empty());
    let rollback = decisions(200);
    running.cluster.commit(rollback);
    assert_eq!(running.cluster.state.service(green.id).unwrap().spec.task, green.spec.task);
}
