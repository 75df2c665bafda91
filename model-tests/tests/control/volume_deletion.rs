//! The volumes of Kubernetes claims in a simulated cluster: their deletion, and who may move them.

use crate::scenarios::submit;
use crate::volume_scripts::stack;
use rswarm_control::admission::{Request, VolumeAction};
use rswarm_control::level;
use rswarm_control::model::{DeclaredSet, Manifest, Role};
use rswarm_control::reconcile::volumes::list_volumes;
use rswarm_model_tests::world::{World, capacity};
use std::time::Duration;

const RETENTION: Duration = Duration::from_secs(30);
const DELETE: VolumeAction = VolumeAction::Delete { retention: RETENTION };

/// `db` writes to the volume `data` on n1, and n2 is idle.
fn cluster() -> World {
    let mut world = World::new();
    world.join("n1", Role::Worker, capacity(8)).unwrap();
    world.run(Duration::from_secs(1));
    deploy(&mut world, "db volume=data").unwrap();
    world.join("n2", Role::Worker, capacity(8)).unwrap();
    world.settle();
    world
}

fn deploy(world: &mut World, service: &str) -> Result<(), String> {
    let set = stack(&Vec::from_iter(["stack", "shop", ";"].into_iter().chain(service.split(' '))));
    submit(
        world,
        Request::ApplySet(DeclaredSet { origin: Manifest::API_ORIGIN.into(), prune: false, ..set }),
    )?;
    world.run(Duration::from_secs(3));
    Ok(())
}

fn change(world: &mut World, action: VolumeAction) -> Result<(), String> {
    submit(world, Request::ChangeVolume { name: "data".into(), action })
}

fn deleted() -> World {
    let mut world = cluster();
    assert!(change(&mut world, DELETE).unwrap_err().contains("used by db"));
    submit(&mut world, Request::RemoveService { service: "db".into() }).unwrap();
    change(&mut world, DELETE).unwrap();
    world
}

#[test]
fn a_deleted_volume_disappears_after_its_retention() {
    let mut world = deleted();
    world.run(RETENTION / 2);
    assert!(matches!(&list_volumes(&world.state)[..], [only] if only.is_deleted() && only.copies.len() == 1));
    world.run(RETENTION);
    assert_eq!(list_volumes(&world.state), []);
}

#[test]
fn a_successor_starts_empty_unless_the_copy_is_adopted_and_keeps_what_it_writes() {
    for adopts in [false, true] {
        let mut world = deleted();
        if adopts {
            change(&mut world, VolumeAction::Adopt { node: "n1".into(), generation: None }).unwrap();
        }
        deploy(&mut world, "db volume=data").unwrap();
        assert_eq!(std::mem::take(&mut world.contents.losses).is_empty(), adopts);
        world.run(RETENTION * 2);
        deploy(&mut world, "db volume=data image=v2").unwrap();
        assert_eq!((world.running().len(), world.contents.losses.len()), (1, 0));
        assert_eq!(list_volumes(&world.state)[0].copies.len(), 1);
    }
}

#[test]
fn only_its_own_workload_moves_a_claim() {
    let mut world = cluster();
    let error = deploy(&mut world, "debug volume=data constraint:node.hostname==n2").unwrap_err();
    assert!(error.contains("db uses volume data on n1, but debug selects other nodes"), "{error}");
    deploy(&mut world, "cache volume=other constraint:node.hostname==n2").unwrap();
    let error = deploy(&mut world, "debug volume=data volume=other").unwrap_err();
    assert!(error.contains("also needs volume other on n2"), "{error}");
    deploy(&mut world, "db volume=data constraint:node.hostname==n2").unwrap();
    assert_eq!(world.state.volume("data").unwrap().home, Some(world.node_named("n2")));
    deploy(&mut world, "debug volume=data volume=other").unwrap();
}

#[test]
fn deleted_copies_without_a_generation_are_set_aside_and_expire() {
    let mut world = cluster();
    let other = world.node_named("n2");
    world.machine(other).disk.create("data", [1_000].into());
    world.settle();
    world.power_off(other);
    submit(&mut world, Request::RemoveService { service: "db".into() }).unwrap();
    change(&mut world, DELETE).unwrap();
    world.run(RETENTION / 3);

    world.power_on(other);
    world.run(RETENTION / 3);
    assert_eq!(world.machine(other).disk.rows("data"), None);
    assert!(matches!(&list_volumes(&world.state)[..], [only] if only.is_deleted() && only.copies.len() == 2));
    world.run(RETENTION);
    assert_eq!(list_volumes(&world.state), []);
}

#[test]
fn a_copy_that_an_earlier_version_has_deleted_and_then_reused_stays_in_use() {
    let mut world = World::of_level(level::DELETED_COPIES - 1);
    let node = world.join("n1", Role::Worker, capacity(8)).unwrap();
    world.run(Duration::from_secs(1));
    deploy(&mut world, "db volume=data").unwrap();
    submit(&mut world, Request::RemoveService { service: "db".into() }).unwrap();
    change(&mut world, DELETE).unwrap();
    deploy(&mut world, "db global volume=data").unwrap();
    world.run(RETENTION * 2);
    let rows = world.machine(node).disk.rows("data").unwrap().clone();

    world.upgrade(level::LATEST);
    deploy(&mut world, "db global volume=data image=v2").unwrap();
    assert_eq!(world.state.feature_level(), level::LATEST);
    assert!(world.machine(node).disk.rows("data").unwrap().is_superset(&rows));
}
