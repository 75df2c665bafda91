//! A dry run predicts the real result, as long as nothing else happens.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use rswarm_control::admission::{NodeUpdate, Request, admit};
use rswarm_control::model::*;
use rswarm_control::report::dry_run::{DryRunOutcome, SlotChange, simulate};
use rswarm_model_tests::world::{GIB, World, capacity, spec};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone, Debug)]
struct ServiceParams {
    replicas: u32,
    memory: u64,
    start_first: bool,
    parallelism: u32,
    packed: bool,
}

#[derive(Clone, Debug)]
enum Act {
    Create(ServiceParams),
    Update(usize),
    Scale(usize, u32),
    Drain(usize),
    Rollback(usize),
}

fn service_params() -> impl Strategy<Value = ServiceParams> {
    (1..6u32, 0..3u64, any::<bool>(), 0..3u32, any::<bool>()).prop_map(
        |(replicas, memory, start_first, parallelism, packed)| ServiceParams {
            replicas,
            memory,
            start_first,
            parallelism,
            packed,
        },
    )
}

fn act() -> impl Strategy<Value = Act> {
    prop_oneof![
        service_params().prop_map(Act::Create),
        (0..4usize).prop_map(Act::Update),
        (0..4usize, 0..8u32).prop_map(|(service, replicas)| Act::Scale(service, replicas)),
        (0..6usize).prop_map(Act::Drain),
        (0..4usize).prop_map(Act::Rollback),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(577), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_dry_run_predicts_the_real_result(
        nodes in prop::collection::vec(4..12u64, 2..6),
        services in prop::collection::vec(service_params(), 1..4),
        acts in prop::collection::vec(act(), 1..4),
    ) {
        let mut world = World::new();
        for (number, memory) in nodes.iter().enumerate() {
            world.join(&format!("n{number}"), Role::Worker, capacity(*memory)).expect("a token that is valid");
        }
        for (number, requested) in services.iter().enumerate() {
            let spec = described(&format!("s{number}"), requested);
            world.submit(&Request::CreateService { spec, networks: vec![] }).expect("nothing is wrong with it");
            world.settle();
        }
        world.run_coarsely(Duration::from_secs(120));
        for (number, act) in acts.iter().enumerate() {
            let Some(query) = request(&world, act, number) else { continue };
            let Ok((planned, _)) = simulate(&world.state, &query, world.now) else { continue };
            let (again, _) = simulate(&world.state, &query, world.now).expect("it was possible just now");
            prop_assert_eq!(planned.describe_drift(&again), None);
            world.submit(&query).expect("it was rehearsed");
            world.settle();
            world.run_coarsely(planned.min_duration + Duration::from_secs(60));
            prop_assert_eq!(planned_nodes(&planned), actual_nodes(&world, &planned), "{:?} came to something else", act);
        }
    }

    #[test]
    fn a_rebalance_matches_its_dry_run_and_comes_to_an_end(
        nodes in prop::collection::vec(4..12u64, 2..5),
        services in prop::collection::vec(service_params(), 1..4),
        packed in any::<bool>(),
        more in prop::collection::vec(4..12u64, 1..3),
    ) {
        let mut world = World::new();
        let join = |world: &mut World, name: String, memory: u64| {
            world.join(&name, Role::Worker, capacity(memory)).expect("a token that is valid");
        };
        for (number, memory) in nodes.iter().enumerate() {
            join(&mut world, format!("n{number}"), *memory);
        }
        for (number, requested) in services.iter().enumerate() {
            let spec = described(&format!("s{number}"), &ServiceParams { packed, ..requested.clone() });
            world.submit(&Request::CreateService { spec, networks: vec![] }).expect("nothing is wrong with it");
            world.settle();
        }
        world.run_coarsely(Duration::from_secs(60));
        for (number, memory) in more.iter().enumerate() {
            join(&mut world, format!("new{number}"), *memory);
        }
        world.run_coarsely(Duration::from_secs(10));
        let one = Request::Rebalance { services: vec!["s0".into()] };
        let (planned, _) = simulate(&world.state, &one, world.now).expect("it can be rebalanced");
        world.submit(&one).expect("it was rehearsed");
        world.settle();
        world.run_coarsely(planned.min_duration + Duration::from_secs(60));
        prop_assert_eq!(planned_nodes(&planned), actual_nodes(&world, &planned));

        let all = Request::Rebalance { services: Vec::new() };
        let is_balanced = |world: &World| {
            let (changes, _) = admit(&world.state, &all, world.now).expect("all can be rebalanced");
            changes.is_empty()
        };
        for _ in 0..4 {
            world.submit(&all).expect("all can be rebalanced");
            world.settle();
            world.run_coarsely(Duration::from_secs(600));
            prop_assert!(world.state.services().all(|service| service.rebalance.is_none()), "it ends");
            if is_balanced(&world) {
                break;
            }
        }
        prop_assert!(is_balanced(&world), "one more does nothing");
    }
}

#[test]
fn a_task_moves_although_its_node_looks_fuller_than_it_will_be_while_it_leaves() {
    for start_first in [false, true] {
        let mut world = World::new();
        let join = |world: &mut World, name: &str, memory: u64| {
            world.join(name, Role::Worker, capacity(memory)).expect("a token that is valid");
        };
        join(&mut world, "small", 7);
        for (name, memory) in [("moves", 2), ("stays", 2), ("large", 4)] {
            if name == "large" {
                join(&mut world, "big", 9);
            }
            let requested = ServiceParams { replicas: 1, memory, start_first, parallelism: 1, packed: true };
            let request = Request::CreateService { spec: described(name, &requested), networks: vec![] };
            world.submit(&request).expect("nothing is wrong with it");
            world.settle();
            world.run_coarsely(Duration::from_secs(60));
        }
        let home = |world: &World| {
            let mut tasks = world.state.tasks().filter(|task| task.is_live() && task.is_wanted());
            let task = tasks.find(|task| task.service_name == "moves");
            let node = task.and_then(|task| task.node).and_then(|node| world.state.node(node));
            node.map(|node| node.hostname.clone())
        };
        assert_eq!(home(&world).as_deref(), Some("small"));
        let query = Request::Rebalance { services: vec!["moves".into()] };
        world.submit(&query).expect("it can be rebalanced");
        world.settle();
        world.run_coarsely(Duration::from_secs(60));
        assert_eq!(home(&world).as_deref(), Some("big"), "start first: {start_first}");
        assert!(world.state.services().all(|service| service.rebalance.is_none()));
    }
}

fn described(name: &str, requested: &ServiceParams) -> ServiceSpec {
    let mut spec = spec(name, requested.replicas, "v0");
    let task = Arc::make_mut(&mut spec.task);
    task.resources.reservations.memory_bytes = requested.memory * GIB;
    task.placement.strategy =
        Some(if requested.packed { PlacementStrategy::BinPack } else { PlacementStrategy::Spread });
    spec.update.parallelism = requested.parallelism;
    spec.update.monitor = Duration::from_secs(1);
    if requested.start_first {
        spec.update.order = UpdateOrder::StartFirst;
    }
    spec.rollback = spec.update.clone();
    spec
}

fn request(world: &World, act: &Act, number: usize) -> Option<Request> {
    let services: Vec<_> = world.state.services().collect();
    let named = |at: usize| services.get(at % services.len().max(1)).map(|service| service.spec.name.clone());
    Some(match act {
        Act::Create(requested) => {
            Request::CreateService { spec: described(&format!("new{number}"), requested), networks: vec![] }
        }
        Act::Update(at) => {
            let service = named(*at)?;
            let mut spec = world.state.service_by_name(&service)?.spec.clone();
            Arc::make_mut(&mut spec.task).containers[0].image = format!("v{number}-next");
            Request::UpdateService { service, version: None, spec, networks: vec![] }
        }
        Act::Scale(at, replicas) => Request::ScaleService { service: named(*at)?, replicas: *replicas },
        Act::Drain(at) => {
            let node = format!("n{at}");
            let availability = Some(Availability::Drain);
            Request::UpdateNode(NodeUpdate { node, availability, ..NodeUpdate::default() })
        }
        Act::Rollback(at) => Request::RollbackService { service: named(*at)?, version: None, to: None },
    })
}

/// The planned node of each task.
fn planned_nodes(planned: &DryRunOutcome) -> BTreeMap<String, String> {
    let lasting = planned.placements.iter().filter(|place| place.change != SlotChange::Stops);
    lasting.map(|place| (place.name.clone(), place.node_after.clone())).collect()
}

/// The actual node of each task, for the services in the plan.
fn actual_nodes(world: &World, planned: &DryRunOutcome) -> BTreeMap<String, String> {
    let service = |name: &str| name.rsplit_once('.').map(|(service, _)| service.to_owned());
    let spoken: Vec<_> = planned.placements.iter().filter_map(|place| service(&place.name)).collect();
    let wanted = world.state.tasks().filter(|task| task.is_live() && task.is_wanted());
    wanted
        .filter(|task| spoken.contains(&task.service_name))
        .map(|task| {
            let node = task.node.and_then(|node| world.state.node(node));
            (task.name(), node.map_or(String::new(), |node| node.hostname.clone()))
        })
        .collect()
}
