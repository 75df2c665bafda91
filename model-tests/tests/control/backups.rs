//! Backup policies in the simulated cluster. The tests take the part of the leader's driver.

mod checks;
mod faults;
mod replicas;

use crate::scenarios::described;
use rswarm_control::admission::{self, BackupAction, BootstrapNode, Request, RequestResult, VolumeAction};
use rswarm_control::model::*;
use rswarm_control::{WallTime, reconcile::backups, report::problems};
use rswarm_model_tests::world::{World, capacity, spec};
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

/// A cluster in which the service `db` writes to the volume `data` on n1, and n2 is idle.
fn cluster() -> World {
    let mut world = World::new();
    world.join("n1", Role::Worker, capacity(8)).unwrap();
    service(&mut world, "db volume=data");
    world.join("n2", Role::Worker, capacity(8)).unwrap();
    world.settle();
    world
}

/// The same, with a backup of `data` every minute.
fn scheduled() -> World {
    let mut world = cluster();
    set(&mut world, "data", |_| {}).unwrap();
    world
}

fn submit(world: &mut World, request: Request) -> Result<RequestResult, String> {
    let result = world.submit(&request).map_err(|rejected| rejected.to_string());
    world.settle();
    result
}

fn service(world: &mut World, line: &str) {
    let words: Vec<&str> = ["service"].into_iter().chain(line.split(' ')).collect();
    let spec = described(&words, spec(words[1], 1, "demo"));
    submit(world, Request::CreateService { spec, networks: Vec::new() }).unwrap();
    world.run(Duration::from_secs(1));
}

fn secret(world: &mut World, name: &str, text: &str) {
    let added = submit(world, Request::AddPayload(RedactedBytes(text.as_bytes().into())));
    let Ok(RequestResult::Payload(payload)) = added else { panic!("{added:?}") };
    let kind = FileObjectKind::Secret;
    let labels = Labels::new();
    submit(
        world,
        Request::CreateFileObject(FileObjectSpec {
            kind,
            name: name.into(),
            labels,
            template: false,
            payload,
        }),
    )
    .unwrap();
}

fn act(world: &mut World, volume: &str, action: BackupAction) -> Result<(), String> {
    let now = WallTime(world.now.0);
    submit(world, Request::ChangeBackup { volume: volume.into(), action, now }).map(drop)
}

fn set(world: &mut World, volume: &str, edit: fn(&mut BackupSpec)) -> Result<(), String> {
    let schedule = Schedule { expressions: vec!["@every 1m".into()], ..Schedule::default() };
    let mut spec = BackupSpec { schedule, destinations: vec!["node:m1".into()], ..BackupSpec::default() };
    edit(&mut spec);
    act(world, volume, BackupAction::Set(Box::new(spec)))
}

fn change_volume(world: &mut World, action: VolumeAction) {
    submit(world, Request::ChangeVolume { name: "data".into(), action }).unwrap();
}

fn run_id(world: &World) -> Option<u64> {
    world.state.backup_run("data").map(|run| run.id)
}

fn succeed(world: &mut World, volume: &str) {
    let run = world.state.backup_run(volume).expect("a run").id;
    let destinations = &world.state.backup_policy(volume).expect("a policy").spec.destinations;
    let stored =
        destinations.iter().map(|name| StoredSnapshot { destination: name.clone(), ..Default::default() });
    let result = BackupResult { run, stored: stored.collect(), ..BackupResult::default() };
    act(world, volume, BackupAction::Finish(result)).unwrap();
}

/// Makes a backup of `data`, and returns its time.
fn back_up(world: &mut World) -> WallTime {
    world.run(Duration::from_secs(1));
    act(world, "data", BackupAction::Run).unwrap();
    succeed(world, "data");
    newest_backup(world).expect("a backup")
}

fn newest_backup(world: &World) -> Option<WallTime> {
    world.state.backup_policy("data").expect("a policy").newest_backup()
}

fn stop_writers(world: &mut World, stop: bool) {
    let run = run_id(world).expect("a run");
    act(world, "data", BackupAction::StopWriters { run, stop }).unwrap();
    world.run_coarsely(Duration::from_secs(10));
}

fn status(world: &World) -> String {
    problems::collect_problems(&world.state, world.now).into_iter().map(|it| it.message + "\n").collect()
}

#[track_caller]
fn assert_contains(text: impl AsRef<str>, part: &str) {
    assert!(text.as_ref().contains(part), "`{part}` is not in: {}", text.as_ref());
}

#[test]
fn policies_that_cannot_work_are_rejected() {
    let mut world = cluster();
    world.join_at(6, "old", Role::Worker, capacity(8)).unwrap();
    service(&mut world, "agent global volume=cache");
    service(&mut world, "second volume=data");
    secret(&mut world, "keys", "RESTIC_PASSWORD=a\nAWS_ACCESS_KEY_ID=b");
    let mut rejects = |volume: &str, edit: fn(&mut BackupSpec), why: &str| {
        assert_contains(set(&mut world, volume, edit).expect_err(why), why);
    };
    rejects("dat", |_| {}, "did you mean `data`");
    rejects("cache", |_| {}, "agent uses a copy on each");
    rejects("./data", |_| {}, "STACK_path.data");
    rejects("/srv", |_| {}, "host path");
    rejects("data", |it| it.destinations.clear(), "1 to 8 destinations");
    rejects("data", |it| it.destinations.push("node:m1".into()), "twice");
    rejects("data", |it| it.destinations.push("node:n9".into()), "no such node");
    rejects("data", |it| it.destinations.push("node:old".into()), "upgrade");
    rejects("data", |it| it.destinations.push("s3://b".into()), "--credentials");
    rejects("data", |it| it.credentials = "key".into(), "did you mean `keys`");
    rejects(
        "data",
        |it| (it.destinations, it.credentials) = (vec!["s3://b".into()], "keys".into()),
        "set AWS_SECRET",
    );
    rejects("data", |it| it.images = true, "only backups of the cluster");
    rejects("data", |it| it.consistency = Consistency::Hook, "`before` hook");
    rejects("data", |it| it.before.push("sync".into()), "db and second write");
    rejects("data", |it| it.service = "agent".into(), "no service named agent uses");
    rejects("data", |it| it.retention = Some(Retention::default()), "keeps no snapshots");
    rejects("data", |it| it.schedule.timezone = "Mars".into(), "Mars");
    rejects("", |_| {}, "RESTIC_PASSWORD");
    rejects("", |it| it.after.push("sync".into()), "only to backups of volumes");
    assert_eq!(backups::unprotected_volumes(&world.state), ["data"]);
    let at_home = BackupSpec { destinations: vec!["node:n1".into()], ..BackupSpec::default() };
    assert_contains(backups::warnings(&world.state, "data", &at_home).concat(), "would not leave the node");
    let manager = world.state.nodes().find(|node| node.raft.is_some()).unwrap();
    assert_contains(
        backups::check_backup_is_off_node(&world.state, "", manager).unwrap_err(),
        "is the only manager",
    );
}

#[test]
fn credentials_cannot_be_removed_while_a_policy_uses_them() {
    let mut world = cluster();
    secret(&mut world, "keys", "RESTIC_PASSWORD=a");
    set(&mut world, "", |it| it.credentials = "keys".into()).unwrap();
    let removal = || Request::RemoveFileObject { kind: FileObjectKind::Secret, file_object: "keys".into() };
    assert_contains(submit(&mut world, removal()).unwrap_err(), "backup");
    act(&mut world, "", BackupAction::Remove).unwrap();
    submit(&mut world, removal()).unwrap();
}

#[test]
fn a_hanging_run_is_overdue_and_the_times_that_it_missed_lead_to_one_run() {
    let mut world = scheduled();
    world.run_coarsely(Duration::from_secs(6));
    let entries = world.log.len();
    world.run_coarsely(Duration::from_secs(84));
    assert_eq!(status(&world), "");
    let first = run_id(&world).expect("it is due");
    assert_contains(act(&mut world, "data", BackupAction::Run).unwrap_err(), "already running");
    world.new_leader();
    world.run_coarsely(MINUTE * 3);
    assert_eq!(world.log.len(), entries + 1, "only the start is logged");
    assert_contains(status(&world), "overdue; none has been stored yet; a run has been in progress");
    succeed(&mut world, "data");
    let late = BackupResult { run: first, ..BackupResult::failed("late") };
    act(&mut world, "data", BackupAction::Finish(late)).unwrap();
    assert!(run_id(&world) > Some(first));
    succeed(&mut world, "data");
    assert_eq!((run_id(&world), status(&world).as_str()), (None, ""));
    assert!(
        world.state.events().any(|event| event.kind() == "backup" && event.action.to_string() == "succeed")
    );
}

#[test]
fn a_node_runs_two_backups_at_once_and_volumes_need_no_service() {
    let mut world = cluster();
    for name in ["one", "two", "three"] {
        world.machine(world.node_named("n2")).disk.create(name, [0].into());
        world.settle();
        set(&mut world, name, |_| {}).unwrap();
    }
    let running = |world: &World| ["one", "three", "two"].map(|name| world.state.backup_run(name).is_some());
    world.run_coarsely(MINUTE);
    assert_eq!(running(&world), [true, true, false]);
    succeed(&mut world, "one");
    assert_eq!(running(&world), [false, true, true]);
}

#[test]
fn the_volumes_of_one_service_are_backed_up_in_turn() {
    let mut world = cluster();
    service(&mut world, "app volume=one volume=two");
    set(&mut world, "one", |_| {}).unwrap();
    set(&mut world, "two", |_| {}).unwrap();
    world.run_coarsely(MINUTE);
    assert_eq!(world.state.backup_run("two"), None);
    for volume in ["one", "two"] {
        let run = Request::ChangeBackup {
            volume: volume.into(),
            action: BackupAction::Run,
            now: WallTime(world.now.0),
        };
        let admitted = admission::admit(&world.state, &run, world.now);
        assert!(matches!(admitted, Err(admission::Rejection::Conflict(_))), "the client waits");
    }
    succeed(&mut world, "one");
    succeed(&mut world, "two");
}

#[test]
fn stopped_tasks_come_back_however_the_run_ends() {
    let endings: [fn(&mut World); 8] = [
        |world| stop_writers(world, false),
        |world| succeed(world, "data"),
        |world| act(world, "data", BackupAction::Cancel).unwrap(),
        |world| act(world, "data", BackupAction::Remove).unwrap(),
        |world| change_volume(world, VolumeAction::Reset),
        |world| change_volume(world, VolumeAction::Move { to: None, downtime_max: Duration::ZERO }),
        |world| {
            world.new_leader();
            let result =
                BackupResult { run: run_id(world).unwrap(), ..BackupResult::failed("full\u{1b}[2J") };
            act(world, "data", BackupAction::Finish(result)).unwrap();
            assert_contains(status(world), "the last backup of volume data failed: full [2J");
        },
        |world| {
            world.power_off(world.node_named("n1"));
            world.run_coarsely(MINUTE / 2);
            assert_contains(status(world), "node n1 was lost during the backup");
            world.power_on(world.node_named("n1"));
        },
    ];
    for (case, end) in endings.into_iter().enumerate() {
        let mut world = scheduled();
        act(&mut world, "data", BackupAction::Run).unwrap();
        stop_writers(&mut world, true);
        assert_eq!(world.running().len(), 0);
        assert_contains(status(&world), "volume data is being backed up");
        assert!(world.state.tasks().flat_map(|task| &task.history).any(|it| it.why.contains("for a backup")));
        end(&mut world);
        world.run_coarsely(Duration::from_secs(10));
        assert_eq!(world.running().len(), 1, "case {case}");
    }
}

#[test]
fn a_backup_that_a_move_interrupts_is_repeated_on_the_new_node() {
    let mut world = scheduled();
    act(&mut world, "data", BackupAction::Run).unwrap();
    change_volume(&mut world, VolumeAction::Move { to: None, downtime_max: Duration::ZERO });
    assert_contains(act(&mut world, "data", BackupAction::Run).unwrap_err(), "being moved");
    world.run_coarsely(Duration::from_secs(10));
    assert_eq!(world.state.backup_run("data").and_then(|run| run.node), Some(world.node_named("n2")));
}

#[test]
fn a_volume_that_lost_its_data_is_not_backed_up_until_that_is_dismissed() {
    let mut world = scheduled();
    world.run_coarsely(MINUTE);
    succeed(&mut world, "data");
    world.power_off(world.node_named("n1"));
    world.run_coarsely(MINUTE);
    assert_contains(status(&world), "failed: volume data is on n1, which is down");
    assert_contains(status(&world), "`rswarm volume restore data latest`");
    submit(&mut world, Request::RemoveNode { node: "n1".into(), force: true }).unwrap();
    world.run_coarsely(MINUTE);
    assert_contains(status(&world), "failed: volume data was abandoned");
    assert_contains(act(&mut world, "data", BackupAction::Run).unwrap_err(), "latest --replace");
    change_volume(&mut world, VolumeAction::Dismiss);
    act(&mut world, "data", BackupAction::Run).unwrap();
}

#[test]
fn suspension_and_failed_verification_are_problems_until_they_end() {
    let mut world = scheduled();
    let verified = |error: &str| {
        BackupAction::RecordVerification(BackupVerification {
            error: error.into(),
            ..BackupVerification::default()
        })
    };
    act(&mut world, "data", BackupAction::Suspend).unwrap();
    act(&mut world, "data", verified("unhealthy")).unwrap();
    world.run_coarsely(MINUTE * 3);
    assert_contains(status(&world), "`rswarm volume backup resume data`");
    assert_contains(status(&world), "failed verification: unhealthy");
    act(&mut world, "data", BackupAction::Resume).unwrap();
    act(&mut world, "data", verified("")).unwrap();
    assert_eq!((run_id(&world), status(&world).as_str()), (None, ""));
    world.run_coarsely(MINUTE);
    assert!(run_id(&world).is_some());
}

#[test]
fn a_clock_that_was_ahead_does_not_postpone_backups() {
    let mut world = scheduled();
    act(&mut world, "data", BackupAction::Suspend).unwrap();
    let now = WallTime(world.now.0).after(MINUTE * 100_000);
    submit(&mut world, Request::ChangeBackup { volume: "data".into(), action: BackupAction::Resume, now })
        .unwrap();
    world.run_coarsely(MINUTE);
    assert!(run_id(&world).is_some());
}

#[test]
fn a_restored_cluster_has_no_runs_and_suspended_policies() {
    let mut world = scheduled();
    act(&mut world, "data", BackupAction::Run).unwrap();
    act(&mut world, "data", BackupAction::Cancel).unwrap();
    act(&mut world, "data", BackupAction::Run).unwrap();
    stop_writers(&mut world, true);
    let hostname = "new".into();
    let addr = "10.9.1.1:2377".into();
    let description = Description { level: rswarm_control::level::LATEST, ..Description::default() };
    let node = BootstrapNode { hostname, addr, availability: Availability::Active, description };
    world.state = admission::restore(&world.state, &node, 99, admission::RestoreMode::Recover, world.now)
        .unwrap()
        .state;
    assert_eq!(run_id(&world), None);
    assert!(!status(&world).contains("canceled"));
    assert_contains(status(&world), "suspended (the cluster was restored");
    assert_contains(act(&mut world, "data", BackupAction::Run).unwrap_err(), "backup resume --all");
}

#[test]
fn a_volume_without_a_policy_is_reported_and_looked_for_in_all_destinations() {
    let mut world = scheduled();
    service(&mut world, "app volume=shop_path.data");
    assert_eq!(backups::unprotected_volumes(&world.state), ["shop_path.data"]);
    secret(&mut world, "keys", "RESTIC_PASSWORD=a");
    set(&mut world, "", |it| (it.destinations, it.credentials) = (vec!["node:n2".into()], "keys".into()))
        .unwrap();
    let searched = |volume| backups::restore::search_destinations(&world.state, volume);
    assert_eq!(searched("data"), ["node:m1"]);
    assert_eq!(searched("shop_path.data"), ["node:m1", "node:n2"]);
}

#[test]
fn a_move_stops_no_database_under_a_running_job() {
    use rswarm_control::reconcile::volumes::{awaited_run_warning, node_with_copy};
    for line in ["migrate job volume=data", "migrate job after=db"] {
        let mut world = cluster();
        service(&mut world, line);
        world.run(Duration::from_secs(10));
        let before = world.running();
        let action = VolumeAction::Move { to: Some("n2".into()), downtime_max: Duration::ZERO };
        world.submit(&Request::ChangeVolume { name: "data".into(), action }).unwrap();
        assert_contains(awaited_run_warning(&world.state, "data").unwrap(), "service migrate");
        world.run(Duration::from_secs(30));
        assert_eq!(world.running(), before);

        let job = world.state.service_by_name("migrate").expect("a job").id;
        let task = world.state.tasks_of(job).next().expect("its task").id;
        world.exit(task, 0);
        world.run(Duration::from_secs(10));
        assert_eq!(node_with_copy(&world.state, "data").unwrap().hostname, "n2");
    }
}

#[test]
fn a_volume_joins_its_backups_only_on_request_and_never_silently() {
    for (destination, other) in [("n3", "n2"), ("n2", "n3")] {
        let mut world = scheduled();
        world.join("n3", Role::Worker, capacity(8)).unwrap();
        world.settle();
        let mut spec = world.state.backup_policy("data").unwrap().spec.clone();
        spec.destinations = vec![format!("node:{destination}")];
        act(&mut world, "data", BackupAction::Set(Box::new(spec))).unwrap();
        for (to, home) in [(None, other), (Some(destination.to_owned()), destination)] {
            let action = VolumeAction::Move { to, downtime_max: Duration::ZERO };
            world.submit(&Request::ChangeVolume { name: "data".into(), action }).unwrap();
            assert_eq!(backups::move_warnings(&world.state, "data").len(), usize::from(home == destination));
            world.run(Duration::from_secs(10));
            assert_eq!(
                rswarm_control::reconcile::volumes::node_with_copy(&world.state, "data").unwrap().hostname,
                home
            );
            assert_eq!(status(&world).contains("would not leave the node"), home == destination);
        }
    }
}

#[test]
fn the_node_with_the_only_backups_leaves_only_by_force() {
    let mut world = cluster();
    set(&mut world, "data", |spec| spec.destinations = vec!["node:n2".into()]).unwrap();
    world.run_coarsely(Duration::from_secs(70));
    let stored = vec![StoredSnapshot { destination: "node:n2".into(), ..StoredSnapshot::default() }];
    let result = BackupResult { run: run_id(&world).unwrap(), stored, ..BackupResult::default() };
    act(&mut world, "data", BackupAction::Finish(result)).unwrap();

    let node = backups::destination_node(&world.state, "n2").unwrap().id;
    assert_contains(
        submit(&mut world, Request::Leave { node, force: false }).unwrap_err(),
        "only backups of volume data",
    );
    set(&mut world, "data", |_| {}).unwrap();
    assert_contains(submit(&mut world, Request::Leave { node, force: false }).unwrap_err(), "only backups");
    set(&mut world, "data", |spec| spec.destinations = vec!["node:n2".into()]).unwrap();
    submit(&mut world, Request::Leave { node, force: true }).unwrap();
    assert_contains(status(&world), "n2 has left the cluster");
}
