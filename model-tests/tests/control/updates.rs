//! Properties that hold at every moment of an update, whatever happens to the leader.

use rswarm_control::admission::{NodeUpdate, Request};
use rswarm_control::model::*;
use rswarm_control::{NodeId, TaskId};
use rswarm_model_tests::world::{World, capacity, spec};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const REPLICAS: u32 = 5;
const STEP: Duration = Duration::from_millis(50);

/// Three nodes, and a service that is completely rolled out.
fn cluster(update_config: &UpdateConfig) -> World {
    populated(World::new(), update_config)
}

fn populated(mut world: World, update_config: &UpdateConfig) -> World {
    for name in ["n1", "n2", "n3"] {
        world.join(name, Role::Worker, capacity(8)).expect("a token that is valid");
    }
    let mut spec = spec("web", REPLICAS, "v1");
    spec.update = update_config.clone();
    spec.rollback = update_config.clone();
    if spec.rollback.failure_action == FailureAction::Rollback {
        spec.rollback.failure_action = FailureAction::Pause;
    }
    world.submit(&Request::CreateService { spec, networks: vec![] }).expect("nothing is wrong with it");
    world.run(Duration::from_secs(6));
    world
}

fn update(world: &mut World, image: &str) {
    let mut spec = world.state.service_by_name("web").expect("it exists").spec.clone();
    Arc::make_mut(&mut spec.task).containers[0].image = image.into();
    let service = "web".into();
    world
        .submit(&Request::UpdateService { service, version: None, spec, networks: vec![] })
        .expect("nothing is wrong with it");
    world.settle();
}

/// The slots with running tasks, and their images.
fn runs(world: &World) -> Vec<(Slot, String)> {
    let running: Vec<(TaskId, NodeId)> = world.running().into_iter().collect();
    let mut all: Vec<_> = running
        .iter()
        .filter_map(|(task, _)| world.state.task(*task))
        .map(|task| (task.slot, task.spec.containers[0].image.clone()))
        .collect();
    all.sort();
    all
}

fn end(world: &World) -> (Vec<(Slot, String)>, Option<UpdateState>) {
    let status = world.state.service_by_name("web").and_then(|service| service.update_status.clone());
    (runs(world), status.map(|status| status.state))
}

fn update_configs() -> Vec<UpdateConfig> {
    let one = UpdateConfig { monitor: Duration::from_secs(1), ..UpdateConfig::default() };
    let back = FailureAction::Rollback;
    vec![
        one.clone(),
        UpdateConfig {
            parallelism: 2,
            delay: Duration::from_millis(300),
            failure_action: back,
            ..one.clone()
        },
        UpdateConfig { order: UpdateOrder::StartFirst, failure_action: back, ..one.clone() },
        UpdateConfig { order: UpdateOrder::StartFirst, parallelism: 0, healthy_time: STEP * 4, ..one },
    ]
}

#[test]
fn no_more_slots_are_down_than_are_replaced_at_a_time() {
    for update_config in update_configs() {
        let mut world = cluster(&update_config);
        update(&mut world, "slow");
        for _ in 0..1_000 {
            world.run(STEP);
            let up: BTreeSet<Slot> = runs(&world).into_iter().map(|(slot, _)| slot).collect();
            let down = REPLICAS as usize - up.len();
            let allowed = match update_config.order {
                UpdateOrder::StartFirst => 0,
                UpdateOrder::StopFirst => update_config.parallelism as usize,
            };
            assert!(down <= allowed, "{down} slots are down under {update_config:?}");
        }
        let done = (1..=REPLICAS).map(|slot| (Slot::Replica(slot), "slow".into())).collect();
        assert_eq!(end(&world), (done, Some(UpdateState::Completed)), "{update_config:?}");
    }
}

#[test]
fn a_leader_may_die_at_any_step_of_an_update_or_a_rollback() {
    for update_config in update_configs() {
        for image in ["v2", "broken"] {
            let steps = 200;
            let play = |death: Option<u32>| {
                let mut world = cluster(&update_config);
                update(&mut world, image);
                for step in 0..steps {
                    if death == Some(step) {
                        world.new_leader();
                    }
                    world.run(STEP);
                }
                world.run_coarsely(Duration::from_secs(20));
                end(&world)
            };
            let undisturbed = play(None);
            for step in (0..steps).step_by(3) {
                assert_eq!(
                    play(Some(step)),
                    undisturbed,
                    "the leader dies at step {step} of {image}, {update_config:?}"
                );
            }
        }
    }
}

#[test]
fn an_update_may_be_superseded_at_any_moment() {
    for update_config in update_configs() {
        for first in ["v2", "slow", "missing"] {
            for step in (0..160).step_by(5) {
                let mut world = cluster(&update_config);
                update(&mut world, first);
                world.run(STEP * step);
                update(&mut world, "v3");
                world.run_coarsely(Duration::from_secs(40));
                let done = (1..=REPLICAS).map(|slot| (Slot::Replica(slot), "v3".into())).collect();
                let state = Some(UpdateState::Completed);
                assert_eq!(end(&world), (done, state), "{first} after {step} steps, {update_config:?}");
            }
        }
    }
}

#[test]
fn a_rollback_that_keeps_tasks_ends_though_one_slot_finds_no_node() {
    let mut world = World::new();
    for name in ["n1", "n2", "n3"] {
        world.join(name, Role::Worker, capacity(8)).expect("a token that is valid");
    }
    let mut spec = spec("web", 3, "v1");
    Arc::make_mut(&mut spec.task).placement.max_per_node = 1;
    world.submit(&Request::CreateService { spec, networks: vec![] }).expect("nothing is wrong with it");
    world.run(Duration::from_secs(6));
    update(&mut world, "slow");
    world.run(Duration::from_secs(1));
    let of_new = |task: &Arc<Task>| task.node.filter(|_| task.spec.containers[0].image == "slow");
    let node = world.state.tasks().find_map(of_new).expect("the first slot is being replaced").to_string();
    let open = |availability| {
        let node = node.clone();
        let availability = Some(availability);
        Request::UpdateNode(NodeUpdate { node, availability, ..NodeUpdate::default() })
    };
    let former = |slots: &[u32]| -> Vec<(Slot, String)> {
        slots.iter().map(|slot| (Slot::Replica(*slot), "v1".into())).collect()
    };

    world.submit(&open(Availability::Pause)).expect("a node may be paused");
    world
        .submit(&Request::RollbackService { service: "web".into(), version: None, to: None })
        .expect("there is an earlier spec");
    world.run(Duration::from_secs(20));
    assert_eq!(end(&world), (former(&[2, 3]), Some(UpdateState::RollbackCompleted)));
    world.submit(&open(Availability::Active)).expect("a node may take tasks again");
    world.run(Duration::from_secs(20));
    assert_eq!(end(&world), (former(&[1, 2, 3]), Some(UpdateState::RollbackCompleted)));
}

fn limit(world: &mut World, memory_bytes: u64, reserved: u64) {
    let mut spec = world.state.service_by_name("web").expect("it exists").spec.clone();
    let resources = &mut Arc::make_mut(&mut spec.task).resources;
    resources.limits.memory_bytes = memory_bytes;
    resources.reservations.memory_bytes = reserved;
    let service = "web".into();
    world
        .submit(&Request::UpdateService { service, version: None, spec, networks: vec![] })
        .expect("nothing is wrong with it");
    world.run(Duration::from_secs(30));
}

/// The wanted tasks, with their memory limits.
fn limits(world: &World) -> Vec<(TaskId, u64)> {
    let wanted = world.state.tasks().filter(|task| task.is_live() && task.is_wanted());
    wanted.map(|task| (task.id, task.spec.resources.limits.memory_bytes)).collect()
}

#[test]
fn limits_are_updated_in_place() {
    let update_config = UpdateConfig { monitor: Duration::from_secs(1), ..UpdateConfig::default() };
    let mut world = populated(World::of_level(rswarm_control::level::RUNTIME_OPTIONS - 1), &update_config);
    let before = limits(&world);
    assert_eq!(before.len(), REPLICAS as usize);
    // At an older feature level, managers cannot update limits in place, so they replace the tasks.
    limit(&mut world, 1 << 30, 0);
    let replaced = limits(&world);
    assert!(
        replaced.iter().all(|(task, limit)| *limit == 1 << 30 && before.iter().all(|(old, _)| old != task))
    );

    world.upgrade(rswarm_control::level::LATEST);
    world.settle();
    limit(&mut world, 2 << 30, 1 << 30);
    let ids = |tasks: &[(TaskId, u64)]| tasks.iter().map(|(task, _)| *task).collect::<Vec<_>>();
    let retuned = limits(&world);
    assert_eq!(ids(&retuned), ids(&replaced));
    assert!(retuned.iter().all(|(_, limit)| *limit == 2 << 30));
    let status = world.state.service_by_name("web").and_then(|service| service.update_status.clone());
    assert_eq!(status.map(|status| status.state), Some(UpdateState::Completed));

    // A node with 8 GiB has room for one reservation of 5 GiB: the second task moves to another node, or
    // waits.
    limit(&mut world, 6 << 30, 5 << 30);
    let reserved = |node: &Node| -> u64 {
        let own = world.state.tasks_on(node.id).filter(|task| task.is_live());
        own.map(|task| task.spec.resources.reservations.memory_bytes).sum()
    };
    assert!(world.state.nodes().all(|node| reserved(node) <= node.description.capacity.memory_bytes));
    assert!(limits(&world).iter().any(|(task, limit)| *limit == 6 << 30 && ids(&retuned).contains(task)));
}

#[test]
fn undoing_a_start_first_update_keeps_the_task_that_it_has_not_replaced_yet() {
    let mut spec = spec("web", 1, "v1");
    spec.update.order = UpdateOrder::StartFirst;
    spec.update.healthy_time = Duration::from_secs(20);
    let mut web = crate::canary::Web::create(spec);
    web.run(30);
    let original = web.serving()[0].id;
    for (image, expected) in [("v2", "1:v1 1:v2"), ("v1", "1:v1")] {
        web.update(&format!("image={image}"), |_| ()).unwrap();
        web.run(5);
        assert_eq!((web.slots().as_str(), web.serving()[0].id), (expected, original));
    }
}
