//! Priorities, preemption and disruption budgets.

use rswarm_control::admission::Request;
use rswarm_control::model::*;
use rswarm_control::reconcile::namespaces;
use rswarm_control::report::explain::{ObjectRef, explain};
use rswarm_control::report::{drain, dry_run};
use rswarm_control::rules::access;
use rswarm_control::*;
use rswarm_model_tests::world::{GIB, STEP, World, capacity, spec};
use std::sync::Arc;
use std::time::Duration;

fn cluster(nodes: u32, gib: u64) -> World {
    let mut world = World::new();
    for number in 1..=nodes {
        world.join(&format!("n{number}"), Role::Worker, capacity(gib)).unwrap();
    }
    world.run(Duration::from_secs(1));
    world
}

fn priority(priority: u32) -> Scheduling {
    Scheduling { priority, ..Scheduling::default() }
}

/// Creates a service whose tasks take 3 s to stop.
fn create(world: &mut World, name: &str, replicas: u32, gib: u64, scheduling: Scheduling) {
    let mut spec = ServiceSpec { scheduling: Some(scheduling), ..spec(name, replicas, "lingers") };
    Arc::make_mut(&mut spec.task).resources.reservations.memory_bytes = gib * GIB;
    world.submit(&Request::CreateService { spec, networks: Vec::new() }).unwrap();
    world.settle();
}

fn count(world: &World, name: &str, matches: impl Fn(&Task) -> bool) -> usize {
    world.state.tasks().filter(|task| task.service_name == name && matches(task)).count()
}

fn running(world: &World, name: &str) -> usize {
    count(world, name, |task| task.is_wanted() && task.is_serving())
}

/// Runs for 15 s without overcommitting a node. Returns how many tasks of `low` were stopping at once.
fn run(world: &mut World) -> usize {
    let stopping = (0..300).map(|_| {
        world.step(STEP);
        for node in world.state.nodes() {
            let live = world.state.tasks_on(node.id).filter(|task| task.is_live());
            let reserved: u64 = live.map(|task| task.spec.resources.reservations.memory_bytes).sum();
            assert!(reserved <= node.description.capacity.memory_bytes);
        }
        count(world, "low", |task| task.is_live() && !task.is_wanted())
    });
    stopping.max().unwrap()
}

#[track_caller]
fn assert_explains(world: &World, name: &str, text: &str) {
    let service = ObjectRef::Service(world.state.service_by_name(name).unwrap().id);
    let why = format!("{:?}", explain(&world.state, &world.heartbeats, world.now, service));
    assert!(why.contains(text), "{why}");
}

#[test]
fn a_higher_priority_preempts_one_task_at_a_time_and_an_equal_one_waits() {
    let mut world = cluster(2, 2);
    create(&mut world, "low", 4, 1, priority(100));
    create(&mut world, "equal", 1, 1, priority(100));
    create(&mut world, "high", 3, 1, priority(500));
    assert_explains(&world, "high", "preempted tasks to stop on n");
    assert_explains(&world, "high", "their grace period ends in");
    assert_eq!(run(&mut world), 1);
    assert_eq!(["low", "equal", "high"].map(|name| running(&world, name)), [1, 0, 3]);
    assert_explains(&world, "low", "preempted by high");
    assert_explains(&world, "equal", "the same or a higher priority");
    assert_eq!(count(&world, "low", |task| task.failures + task.restarts > 0), 0);
}

#[test]
fn why_never_names_a_preemptor_or_victim_of_another_namespace() {
    let mut world = cluster(1, 2);
    for name in ["shop", "blog"] {
        let action = namespaces::NamespaceAction::Create(Box::default());
        world.submit(&Request::ChangeNamespace { name: name.into(), action }).unwrap();
    }
    create(&mut world, "blog/archiver", 2, 1, priority(0));
    create(&mut world, "shop/checkout", 1, 2, priority(500));
    for _ in 0..300 {
        let state = Arc::new(world.state.clone());
        for own in ["shop", "blog"] {
            let view = access::view(&state, &access::Caller::user("ann", AccessRole::Editor, own));
            let objects =
                view.tasks().flat_map(|it| [ObjectRef::Task(it.id), ObjectRef::Service(it.service)]);
            let why = format!(
                "{:?}",
                Vec::from_iter(objects.map(|it| explain(&state, &world.heartbeats, world.now, it)))
            );
            assert!(why.contains(own), "{why}");
            for other in state.tasks().filter(|it| namespace_of(&it.service_name) != own) {
                let names = format!("{}/{}/{}", other.service_name, other.service, other.id);
                assert!(!names.split('/').any(|name| why.contains(name)), "{names} in {why}");
            }
        }
        world.step(STEP);
    }
    assert_eq!(running(&world, "shop/checkout"), 1);
    assert_explains(&world, "blog/archiver", "preempted by a service in another namespace");
}

#[test]
fn a_drain_warns_about_the_tasks_that_a_budget_holds() {
    let mut world = cluster(1, 2);
    create(&mut world, "low", 2, 1, Scheduling { max_disrupted: 1, ..priority(0) });
    let update = admission::NodeUpdate {
        node: "n1".into(),
        availability: Some(Availability::Drain),
        ..Default::default()
    };
    let request = Request::UpdateNode(update);
    let warnings = dry_run::request_warnings(&world.state, &request, world.now);
    assert!(matches!(&warnings[..], [only] if only.contains("stays on n1")), "{warnings:?}");
}

#[test]
fn no_third_task_takes_what_several_victims_free() {
    let mut world = cluster(1, 4);
    create(&mut world, "low", 4, 1, priority(0));
    create(&mut world, "high", 1, 3, priority(500));
    create(&mut world, "third", 1, 1, Scheduling { preempts: false, ..priority(600) });
    assert_eq!(run(&mut world), 1);
    assert_eq!(["low", "high", "third"].map(|name| running(&world, name)), [1, 1, 0]);
    assert_explains(&world, "third", "--preempt=false");
    world.submit(&Request::RemoveService { service: "high".into() }).unwrap();
    run(&mut world);
    assert_eq!(["low", "third"].map(|name| running(&world, name)), [3, 1]);
}

#[test]
fn nothing_is_preempted_unless_that_makes_the_task_fit() {
    let mut world = cluster(1, 2);
    create(&mut world, "low", 1, 1, priority(0));
    create(&mut world, "top", 1, 1, priority(900));
    create(&mut world, "high", 1, 2, priority(500));
    assert_eq!(run(&mut world), 0);
    assert_explains(&world, "high", "would not free enough");
}

#[test]
fn victims_have_the_lowest_priority_then_are_fewest_then_youngest() {
    let mut world = cluster(4, 2);
    let services = [("old", 1, 2, 10), ("young", 1, 2, 10), ("higher", 1, 2, 20), ("two", 2, 1, 10)];
    for (name, replicas, gib, level) in services {
        create(&mut world, name, replicas, gib, priority(level));
    }
    create(&mut world, "high", 1, 2, priority(500));
    run(&mut world);
    assert_eq!(services.map(|(name, ..)| running(&world, name)), [1, 0, 1, 2]);
}

#[test]
fn an_explicit_budget_limits_the_unavailable_tasks() {
    let mut world = cluster(2, 2);
    create(&mut world, "low", 4, 1, Scheduling { max_disrupted: 2, ..priority(0) });
    create(&mut world, "high", 4, 1, priority(500));
    assert_eq!(run(&mut world), 2);
    assert_eq!(["low", "high"].map(|name| running(&world, name)), [2, 2]);
    assert_explains(&world, "high", "--max-disrupted");
}

#[test]
fn a_drain_respects_only_an_explicit_budget_and_setting_one_restarts_nothing() {
    for (max_disrupted, at_once) in [(0, 3), (1, 1)] {
        let mut world = cluster(2, 6);
        create(&mut world, "low", 6, 1, priority(100));
        let mut spec = world.state.service_by_name("low").unwrap().spec.clone();
        spec.update.parallelism = 0;
        spec.scheduling = Some(Scheduling { max_disrupted, ..priority(7) });
        let update =
            Request::UpdateService { service: "low".into(), version: None, spec, networks: Vec::new() };
        world.submit(&update).unwrap();
        assert_eq!(run(&mut world), 0);
        let Node { id: node, meta, role, labels, taints, .. } =
            Node::clone(world.state.node(world.node_named("n1")).unwrap());
        let version = meta.version;
        let availability = Availability::Drain;
        world.commit(vec![Change::UpdateNode { node, version, role, availability, labels, taints }]).unwrap();
        assert_eq!(run(&mut world), at_once);
        assert_eq!(drain::remaining_tasks(&world.state, node), []);
    }
}

#[test]
#[allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "the test measures time")]
fn preemption_on_a_hundred_full_nodes_is_decided_within_100_ms() {
    let mut world = cluster(100, 2);
    create(&mut world, "low", 200, 1, priority(0));
    let mut spec = spec("high", 1, "demo");
    Arc::make_mut(&mut spec.task).resources.reservations.memory_bytes = GIB;
    let request = Request::CreateService { spec, networks: Vec::new() };
    world.commit(admission::admit(&world.state, &request, world.now).unwrap().0).unwrap();
    let is_fast = |_| {
        let began = std::time::Instant::now();
        let plan = tick(&world.state, &world.heartbeats, world.now);
        assert!(plan.changes.iter().any(|change| matches!(change, Change::Preempt { .. })));
        began.elapsed() < Duration::from_millis(100)
    };
    assert!((0..50).any(is_fast));
}
