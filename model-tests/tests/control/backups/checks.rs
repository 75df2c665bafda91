//! What `status` knows about a volume's protection between its backups.

use super::*;
use backups::SnapshotInfo;
use backups::checks::{self, Finding};

fn policy(world: &World) -> &BackupPolicy {
    world.state.backup_policy("data").expect("a policy")
}

fn record(world: &mut World, finding: Finding) {
    act(world, "data", BackupAction::RecordCheck(Box::new(finding))).unwrap();
}

/// A listing that finds the cluster's snapshots of these times, and a later one of another cluster.
fn listing(world: &World, destination: &str, times: &[WallTime]) -> Finding {
    let cluster = world.state.cluster().expect("a cluster").id.to_string();
    let own =
        times.iter().map(|time| SnapshotInfo { time: *time, cluster: cluster.clone(), ..Default::default() });
    let foreign = SnapshotInfo { time: world.wall_time(), cluster: "other".into(), ..Default::default() };
    let listings = [(destination.to_owned(), own.chain([foreign]).collect())].into();
    Finding::Snapshots { version: policy(world).version, listings }
}

fn list(world: &mut World, destination: &str, times: &[WallTime]) {
    let finding = listing(world, destination, times);
    record(world, finding);
}

#[test]
fn a_new_destination_has_only_the_backups_that_are_found_in_it() {
    let mut world = scheduled();
    let first = back_up(&mut world);
    set(&mut world, "data", |spec| spec.destinations = vec!["node:n2".into()]).unwrap();
    assert_eq!(newest_backup(&world), None);
    list(&mut world, "node:n2", &[]);
    assert_eq!(newest_backup(&world), None);
    assert_eq!(status(&world), "", "nothing was lost");

    assert!(back_up(&mut world) > first);
    set(&mut world, "data", |_| {}).unwrap();
    list(&mut world, "node:m1", &[first]);
    assert_eq!(newest_backup(&world), Some(first));
    assert_eq!(status(&world), "");
}

#[test]
fn a_listing_reports_deleted_snapshots_and_writes_nothing_otherwise() {
    let mut world = scheduled();
    let first = back_up(&mut world);
    let second = back_up(&mut world);
    let index = world.state.applied_index();
    list(&mut world, "node:m1", &[first, second]);
    assert_eq!(world.state.applied_index(), index);

    list(&mut world, "node:m1", &[first]);
    assert_eq!(newest_backup(&world), Some(first));
    assert_contains(status(&world), "has vanished");
    let index = world.state.applied_index();
    list(&mut world, "node:m1", &[first]);
    assert_eq!(world.state.applied_index(), index);

    list(&mut world, "node:m1", &[]);
    assert_eq!(newest_backup(&world), None);
    assert_contains(status(&world), "in node:m1 are gone");
    let third = back_up(&mut world);
    assert!(third > second && !policy(&world).is_lost());
}

#[test]
fn a_listing_that_overlaps_a_run_is_ignored() {
    let mut world = scheduled();
    back_up(&mut world);
    let earlier = listing(&world, "node:m1", &[]);
    act(&mut world, "data", BackupAction::Run).unwrap();
    list(&mut world, "node:m1", &[]);
    assert!(!policy(&world).is_lost());
    succeed(&mut world, "data");
    record(&mut world, earlier);
    assert_eq!(status(&world), "");
}

#[test]
fn the_advice_after_the_removal_of_a_destination_names_the_way_to_another() {
    let mut world = cluster();
    set(&mut world, "data", |spec| spec.destinations = vec!["node:n2".into()]).unwrap();
    back_up(&mut world);
    world.power_off(world.node_named("n2"));
    submit(&mut world, Request::RemoveNode { node: "n2".into(), force: true }).unwrap();
    world.run(Duration::from_secs(2));
    assert_contains(status(&world), "are gone");
    for problem in status(&world).lines().filter(|problem| problem.contains("backups of")) {
        assert_contains(problem, "`rswarm volume backup set data --to`");
    }
}

#[test]
fn a_destination_that_rejects_its_keys_is_a_problem_until_a_check_passes() {
    let mut world = scheduled();
    for errors in [vec!["wrong keys".to_owned()], Vec::new()] {
        assert!(checks::is_due(&world.state, policy(&world)));
        let is_failure = !errors.is_empty();
        let setup = checks::setup(&world.state, policy(&world));
        let finding = Finding::Access { version: policy(&world).version, setup, errors };
        record(&mut world, finding);
        assert_eq!(status(&world).contains("backups of volume data cannot work: wrong keys"), is_failure);
    }
    assert!(!checks::is_due(&world.state, policy(&world)));
}

#[test]
fn space_is_watched_only_for_backups_that_make_a_copy() {
    let mut world = scheduled();
    let expected = [(world.node_named("n1"), vec!["data".to_owned()])];
    assert_eq!(backups::space::volumes_to_measure(&world.state), expected.into());
    record(&mut world, Finding::Space { is_short: true });
    assert_contains(status(&world), "volume data is outgrowing the free space on n1");

    set(&mut world, "data", |spec| {
        spec.consistency = Consistency::Hook;
        spec.before = vec!["dump".into()];
    })
    .unwrap();
    assert!(backups::space::volumes_to_measure(&world.state).is_empty());
    assert_eq!(status(&world), "");
}

#[test]
fn after_a_restore_on_the_machine_of_a_volume_no_hint_deletes_its_only_copy() {
    let mut world = cluster();
    let backup = world.state.clone();
    let machine = world.unplug(world.node_named("n1")).expect("a machine");
    world.restore_on_new_machine(&backup, admission::RestoreMode::Recover);
    let manager = world.state.nodes().find(|node| node.raft.is_some()).expect("a manager").id;
    world.machine(manager).disk = machine.disk;
    world.machine(manager).disk.restart();
    for wait in [Duration::from_secs(1), MINUTE] {
        world.run_coarsely(wait);
        assert!(!status(&world).contains("stale"), "{}", status(&world));
    }
    let home = world.state.volume("data").and_then(|volume| volume.home);
    assert_eq!(home, Some(manager), "{}", status(&world));
}

#[test]
fn no_hint_deletes_a_stale_copy_while_the_current_one_is_unreachable() {
    let mut world = cluster();
    world.machine(world.node_named("n2")).disk.create("data", [0].into());
    world.run(Duration::from_secs(1));
    assert_contains(status(&world), "--stale-copies");

    world.power_off(world.node_named("n1"));
    world.run_coarsely(MINUTE);
    assert_contains(status(&world), "the only reachable files of volume data are on n2");
    assert!(!status(&world).contains("--stale-copies"), "{}", status(&world));
}

#[test]
fn scaling_that_ends_a_volumes_backups_is_reported_at_once() {
    let mut world = scheduled();
    back_up(&mut world);
    submit(&mut world, Request::ScaleService { service: "db".into(), replicas: 2 }).unwrap();

    let expected = "backups of volume data cannot work: volume data has no single current copy";
    let id = world.state.service_by_name("db").expect("a service").id;
    let warnings = rswarm_control::service_warnings(&world.state, id);
    assert_contains(warnings.join("\n"), expected);
    assert_contains(status(&world), expected);
}

#[test]
fn a_backup_that_stops_writers_waits_for_a_running_job() {
    for line in ["migrate job volume=data", "migrate job after=db"] {
        let mut world = cluster();
        set(&mut world, "data", |spec| spec.consistency = Consistency::Stop).unwrap();
        service(&mut world, line);
        world.run_coarsely(Duration::from_secs(100));
        assert_eq!(run_id(&world), None);
        assert_contains(act(&mut world, "data", BackupAction::Run).unwrap_err(), "a run of service migrate");

        let job = world.state.service_by_name("migrate").expect("a job").id;
        let task = world.state.tasks_of(job).next().expect("its task").id;
        world.exit(task, 0);
        world.run(Duration::from_secs(2));
        assert!(run_id(&world).is_some());
    }
}

#[test]
fn a_new_volume_avoids_the_node_of_its_backups() {
    for (destination, other, users) in [("n1", "n2", 1), ("n2", "n1", 1), ("n1", "n2", 2), ("n2", "n1", 2)] {
        let mut world = World::new();
        for name in ["n1", "n2"] {
            world.join(name, Role::Worker, capacity(8)).unwrap();
        }
        world.settle();
        let declare = |name: &&str| DeclaredService {
            spec: described(&["service", name, "volume=data"], spec(name, 1, "demo")),
            fields: ["mounts".to_owned()].into(),
            networks: Vec::new(),
        };
        let backup = BackupSpec { destinations: vec![format!("node:{destination}")], ..Default::default() };
        let set = DeclaredSet {
            owner: "shop".into(),
            services: ["db", "worker"][..users].iter().map(declare).collect(),
            backups: [("data".into(), backup)].into(),
            ..DeclaredSet::default()
        };
        submit(&mut world, Request::ApplySet(set)).unwrap();
        world.run(Duration::from_secs(2));
        assert_eq!(world.state.volume("data").expect("a volume").home, Some(world.node_named(other)));
    }
}

#[test]
fn a_scheduled_stop_waits_for_a_while_for_a_job_that_can_reach_the_service() {
    let mut world = cluster();
    service(&mut world, "report job");
    set(&mut world, "data", |spec| spec.consistency = Consistency::Stop).unwrap();
    let due = policy(&world).next.expect("a schedule");
    world.run(due.since(world.wall_time()) + Duration::from_secs(20));
    assert_eq!(run_id(&world), None);
    assert_contains(act(&mut world, "data", BackupAction::Run).unwrap_err(), "a run of service report");

    world.run(Duration::from_secs(12));
    assert!(run_id(&world).is_some(), "half of the interval is over");
}
