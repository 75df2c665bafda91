//! Nothing is pruned before its release has succeeded, except to make way for a successor that may start.

use super::*;

/// A project whose server has this name, and publishes these ports.
fn named(mark: u32, migration: &str, name: &str, ports: &[u16]) -> Request {
    let port = |published: &u16| PortSpec {
        protocol: Protocol::Tcp,
        target: 80,
        published: Some(*published),
        mode: PortMode::Ingress,
        proxy_protocol: false,
        host_ip: None,
    };
    let mut set = DeclaredSet { prune: true, ..project(mark, migration, "app") };
    let server = &mut set.services[1];
    server.spec.name = name.into();
    server.spec.endpoint.ports = ports.iter().map(port).collect();
    server.fields.insert("ports".into());
    Request::ApplySet(set)
}

#[test]
fn an_old_service_serves_until_the_release_has_succeeded() {
    let mut shop = Shop::deployed();
    shop.run(named(2, "broken", "api", &[]), 60);
    assert_eq!(shop.running("web"), [1, 1]);

    shop.run(named(3, "done", "api", &[]), 3);
    assert_eq!([shop.running("web"), shop.running("api")], [[1, 1], [3, 3]]);
    shop.world.new_leader();
    shop.pass(30);
    assert_eq!(shop.world.state.service_by_name("web"), None);
}

#[test]
fn a_predecessor_keeps_its_port_until_its_successor_may_start() {
    let mut shop = Shop::new();
    shop.run(named(1, "done", "web", &[8080]), 30);
    for (mark, migration) in [(2, "broken"), (3, "work")] {
        shop.run(named(mark, migration, "api", &[8080]), 5);
        assert_eq!(shop.running("web"), [1, 1]);
        assert_eq!(shop.service("web").endpoint.ports[0].published, 8080);
    }

    shop.pass(30);
    assert_eq!(shop.running("api"), [3, 3]);
    assert_eq!(shop.service("api").endpoint.ports[0].published, 8080);
    assert_eq!(shop.outcomes().last(), Some(&"succeeded"));
}

/// The project of [`named`] with one port, whose server runs this image.
fn with_image(mark: u32, name: &str, image: &str) -> Request {
    let Request::ApplySet(mut set) = named(mark, "done", name, &[8080]) else { unreachable!() };
    Arc::make_mut(&mut set.services[1].spec.task).containers[0].image = image.into();
    Request::ApplySet(set)
}

fn port_holder(shop: &Shop) -> &str {
    let holder = shop.world.state.services().find(|service| !service.endpoint.ports.is_empty());
    &holder.expect("the port is published").spec.name
}

#[test]
fn a_predecessor_keeps_its_port_until_its_successor_has_served() {
    let mut shop = Shop::new();
    shop.run(with_image(1, "web", "app"), 30);
    for mark in [2, 2, 3] {
        shop.run(with_image(mark, "api", "broken"), 90);
        assert_eq!((port_holder(&shop), shop.running("web")), ("web", vec![1, 1]));
        assert_eq!(shop.outcomes().last(), Some(&"failed"));
    }

    shop.run(with_image(4, "api", "app"), 1);
    assert_eq!(port_holder(&shop), "web");
    shop.pass(60);
    assert_eq!((port_holder(&shop), shop.running("api")), ("api", vec![4, 4]));
    assert_eq!(shop.world.state.service_by_name("web"), None);
    assert_eq!(shop.outcomes().last(), Some(&"succeeded"));
}

#[test]
fn the_rollback_of_a_rename_keeps_the_port_served() {
    let mut shop = Shop::new();
    shop.run(with_image(1, "web", "app"), 30);
    shop.run(with_image(2, "api", "app"), 30);

    shop.run(stack_rollback(None), 1);
    assert_eq!((port_holder(&shop), shop.running("api")), ("api", vec![2, 2]));
    shop.pass(60);
    assert_eq!((port_holder(&shop), shop.running("web")), ("web", vec![1, 1]));
    assert_eq!(shop.world.state.service_by_name("api"), None);
    assert_eq!(shop.outcomes().last(), Some(&"succeeded"));
}

#[test]
fn a_successor_that_is_fixed_by_hand_gets_its_port() {
    let mut shop = Shop::new();
    shop.run(with_image(1, "web", "app"), 30);
    shop.run(with_image(2, "api", "broken"), 90);

    let mut spec = shop.service("api").spec.clone();
    Arc::make_mut(&mut spec.task).containers[0].image = "app".into();
    shop.run(update(spec), 60);
    assert_eq!((port_holder(&shop), shop.running("api")), ("api", vec![2, 2]));
}

#[test]
fn a_successor_has_no_revision_without_its_port() {
    let mut shop = Shop::new();
    shop.run(with_image(1, "web", "app"), 30);
    shop.run(with_image(2, "api", "app"), 30);
    assert_eq!(port_holder(&shop), "api");
    assert_eq!(shop.service("api").previous, []);
}

#[test]
fn a_successor_gets_the_reservations_of_its_predecessor_if_it_needs_them() {
    let mut shop = Shop::new();
    let capacity = shop.world.state.nodes().map(|node| node.description.capacity.memory_bytes).max();
    let nodes = u32::try_from(shop.nodes.len()).unwrap();
    for (mark, name) in [(1, "web"), (2, "api")] {
        let Request::ApplySet(mut set) = with_image(mark, name, "app") else { unreachable!() };
        let server = &mut set.services[1].spec;
        server.mode = Mode::Replicated { replicas: nodes };
        Arc::make_mut(&mut server.task).resources.reservations.memory_bytes = capacity.unwrap() / 4 * 3;
        shop.run(Request::ApplySet(set), 60);
        assert_eq!(port_holder(&shop), name);
        assert_eq!(shop.outcomes().last(), Some(&"succeeded"));
    }
}

#[test]
fn a_release_that_is_stopped_or_taken_back_prunes_nothing() {
    let stop = Request::ScaleService { service: "api".into(), replicas: 0 };
    let mut both = project(2, "work", "app");
    both.services[1] = project(1, "done", "app").services.remove(1);
    for request in [stop, Request::ApplySet(both)] {
        let mut shop = Shop::deployed();
        shop.run(named(2, "work", "api", &[]), 2);
        shop.run(request, 60);
        assert_eq!(shop.running("web"), [1, 1]);
    }
}

#[test]
fn a_release_that_is_scaled_to_zero_succeeds_only_once_it_runs() {
    let mut shop = Shop::deployed();
    shop.run(named(2, "work", "api", &[]), 2);
    for (replicas, outcome) in [(0, ReleaseOutcome::Failed), (1, ReleaseOutcome::Succeeded)] {
        shop.run(Request::ScaleService { service: "api".into(), replicas }, 60);
        assert_eq!(shop.world.state.releases_of("shop")[1].outcome, Some(outcome));
        assert_eq!(shop.world.state.service_by_name("web").is_some(), replicas == 0);
    }
}

#[test]
fn a_service_that_waits_to_be_pruned_is_no_orphan() {
    let mut shop = Shop::deployed();
    let mut set = DeclaredSet { prune: true, compose: Some(Default::default()), ..project(2, "work", "app") };
    set.services[1].spec.name = "api".into();
    shop.run(Request::ApplySet(set.clone()), 1);
    assert_eq!(shop.running("web"), [1, 1]);
    assert_eq!(stack_warnings(&shop.world.state, &set), [""; 0]);
}
