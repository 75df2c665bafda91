//! A stop-first update stops no task for an image that cannot run, and otherwise places tasks as it would without that.

use super::*;
use rswarm_control::admission::NodeUpdate;
use rswarm_control::service_warnings;

fn with_image(shop: &Shop, mark: u32, image: &str) -> ServiceSpec {
    let mut spec = marked(shop.service("web").spec.clone(), mark);
    Arc::make_mut(&mut spec.task).containers[0].image = image.into();
    spec
}

fn create(spec: ServiceSpec) -> Request {
    Request::CreateService { spec, networks: Vec::new() }
}

fn nodes_of(shop: &Shop, name: &str) -> BTreeSet<NodeId> {
    let tasks = shop.world.state.tasks_of(shop.service(name).id);
    tasks.filter(|task| task.is_serving()).filter_map(|task| task.node).collect()
}

#[test]
fn tasks_keep_running_while_their_successors_cannot_be_pulled() {
    for failure_action in [FailureAction::Pause, FailureAction::Continue, FailureAction::Rollback] {
        let mut shop = Shop::deployed();
        let before = shop.world.running();
        let mut spec = with_image(&shop, 2, "missing");
        spec.update = UpdateConfig { parallelism: 0, failure_action, ..spec.update };
        shop.run(update(spec), 120);
        assert_eq!(shop.world.running(), before, "{failure_action:?}");

        shop.run(update(with_image(&shop, 3, "other")), 30);
        assert_eq!(shop.running("web"), [3, 3], "{failure_action:?}");
        assert_eq!(nodes_of(&shop, "web").len(), 2, "{failure_action:?}");
    }
}

#[test]
fn an_image_for_another_platform_gets_a_warning_and_stops_nothing() {
    let mut shop = Shop::deployed();
    let mut spec = with_image(&shop, 2, "other");
    Arc::make_mut(&mut spec.task).placement.platforms =
        vec![Platform { os: "linux".into(), arch: "s390x".into() }];
    shop.run(update(spec), 120);

    assert_eq!(shop.running("web"), [1, 1]);
    let warnings = service_warnings(&shop.world.state, shop.service("web").id);
    assert!(warnings.iter().any(|warning| warning.contains("only for linux/s390x")), "{warnings:?}");
}

#[test]
fn a_successor_that_needs_the_room_of_its_predecessor_preempts_nothing() {
    let reserving = |name: &str, gib: u64, priority: u32| {
        let mut spec = marked(spec(name, 2, "app"), 1);
        Arc::make_mut(&mut spec.task).resources.reservations.memory_bytes = gib << 30;
        spec.scheduling = Some(Scheduling { priority, ..Scheduling::default() });
        create(spec)
    };
    let mut shop = Shop::new();
    shop.run(reserving("batch", 3, 1), 10);
    shop.run(reserving("web", 4, PRIORITY_DEFAULT), 10);
    let batch = shop.world.state.tasks_of(shop.service("batch").id).cloned().collect::<Vec<_>>();

    shop.run(update(with_image(&shop, 2, "other")), 60);
    assert_eq!(shop.running("web"), [2, 2]);
    assert!(shop.world.state.tasks_of(shop.service("batch").id).eq(&batch));
}

#[test]
fn a_task_with_a_static_address_gives_it_to_its_successor() {
    let mut shop = Shop::new();
    shop.run(create(marked(spec("web", 1, "app"), 1)), 10);
    let network = shop.service("web").spec.task.networks[0];
    let address = shop.world.state.network(network).unwrap().subnet.nth_address(200).unwrap();
    let mut spec = shop.service("web").spec.clone();
    Arc::make_mut(&mut spec.task).addresses.insert(network, address);
    shop.run(update(spec), 30);

    shop.run(update(with_image(&shop, 2, "other")), 30);
    assert_eq!(shop.running("web"), [2]);
}

#[test]
fn a_task_with_a_host_port_stays_until_its_successor_is_prepared() {
    let mut shop = Shop::new();
    let mut web = ServiceSpec { mode: Mode::Global, ..marked(spec("web", 1, "app"), 1) };
    web.endpoint.ports.push(PortSpec {
        protocol: Protocol::Tcp,
        target: 80,
        published: Some(8080),
        mode: PortMode::Host,
        proxy_protocol: false,
        host_ip: None,
    });
    shop.run(create(web), 10);
    shop.run(update(with_image(&shop, 2, "missing")), 60);
    assert_eq!(shop.running("web"), [1, 1]);

    shop.run(update(with_image(&shop, 3, "other")), 0);
    for _ in 0..120 {
        shop.world.step(TICK);
        let running = shop.world.running();
        assert_eq!(BTreeSet::from_iter(running.values()).len(), running.len());
    }
    assert_eq!(shop.running("web"), [3, 3]);
}

#[test]
fn a_drain_moves_a_task_whose_successor_cannot_be_pulled() {
    for condition in [RestartCondition::Any, RestartCondition::None] {
        let mut shop = Shop::deployed();
        let mut spec = with_image(&shop, 2, "missing");
        Arc::make_mut(&mut spec.task).restart.condition = condition;
        shop.run(update(spec), 30);
        let drain = NodeUpdate {
            node: shop.nodes[0].to_string(),
            availability: Some(Availability::Drain),
            ..NodeUpdate::default()
        };
        shop.run(Request::UpdateNode(drain), 120);
        assert_eq!(shop.running("web"), [1, 1], "{condition:?}");
        assert!(!nodes_of(&shop, "web").contains(&shop.nodes[0]), "{condition:?}");
    }
}

#[test]
fn the_update_of_a_global_service_fails_if_its_image_is_for_another_platform() {
    for (failure_action, outcome) in
        [(FailureAction::Pause, Stage::Paused), (FailureAction::Rollback, Stage::RolledBack)]
    {
        let mut shop = Shop::new();
        shop.run(create(ServiceSpec { mode: Mode::Global, ..marked(spec("web", 1, "app"), 1) }), 10);
        let mut spec = with_image(&shop, 2, "other");
        spec.update.failure_action = failure_action;
        Arc::make_mut(&mut spec.task).placement.platforms =
            vec![Platform { os: "linux".into(), arch: "s390x".into() }];
        let waits = shop.submit(&update(spec), &["web"], true);
        assert_eq!(shop.finish(&waits), [outcome]);

        assert_eq!(shop.running("web"), [1, 1]);
        let status = shop.service("web").update_status.as_ref().unwrap();
        assert!(status.message.contains("the image is not built for node"), "{}", status.message);
    }
}

#[test]
fn a_rotation_starts_no_canary_of_a_paused_version() {
    let mut shop = Shop::new();
    shop.set_password("first");
    shop.run(with_password(project(1, "done", "app")), 30);
    let mut spec = with_image(&shop, 2, "other");
    let canary = CanaryConfig { weight: 50, duration: Duration::from_secs(5), ..CanaryConfig::default() };
    let mut strategy = RolloutStrategy { canary: Some(canary), ..RolloutStrategy::default() };
    strategy.once.skips_canary = true;
    spec.strategy = Some(strategy);
    shop.run(update(spec), 2);
    shop.run(Request::PauseUpdate { service: "web".into(), pause: true }, 10);
    assert_eq!(shop.running("web"), [2, 1]);

    shop.set_password("second");
    shop.world.run(Duration::from_secs(60));
    assert_eq!(shop.running("web"), [2, 1]);

    shop.run(Request::PauseUpdate { service: "web".into(), pause: false }, 60);
    assert_eq!(shop.running("web"), [2, 2]);
    assert_eq!(shop.password_of("web"), "second");
}

#[test]
fn a_rotation_leaves_the_update_to_another_version_paused() {
    let mut shop = Shop::new();
    shop.set_password("first");
    shop.run(with_password(project(1, "done", "app")), 30);
    let before = shop.world.running();
    shop.run(update(with_image(&shop, 2, "missing")), 30);
    let paused = shop.service("web").update_status.clone().unwrap();
    assert_eq!(paused.state, UpdateState::Paused);
    let tasks = shop.world.state.tasks_of(shop.service("web").id).count();

    shop.set_password("second");
    let status = shop.service("web").update_status.as_ref().unwrap();
    assert_eq!(status.state, UpdateState::Paused);
    assert!(status.message.starts_with("new data waits") && status.message.ends_with(&paused.message));
    assert_eq!(shop.world.state.tasks_of(shop.service("web").id).count(), tasks);
    assert_eq!(shop.world.running(), before);

    shop.run(service_rollback("web", None), 30);
    assert_eq!(shop.running("web"), [1, 1]);
    assert_eq!(shop.password_of("web"), "second");
}
