//! `x-backup` for the volumes of replicas.

use super::*;

const TEMPLATE: &str = "db-{{.Task.Slot}}";

/// A stack whose service `db` has two replicas, and backs up their volumes.
fn stack() -> DeclaredSet {
    let spec = described(&["service", "db", &format!("volume={TEMPLATE}")], spec("db", 2, "demo"));
    let backup = BackupSpec {
        destinations: vec!["node:m1".into()],
        before: vec!["dump".into()],
        ..Default::default()
    };
    DeclaredSet {
        owner: "shop".into(),
        services: vec![DeclaredService { spec, fields: ["mounts".to_owned()].into(), networks: Vec::new() }],
        backups: [(TEMPLATE.into(), backup)].into(),
        ..DeclaredSet::default()
    }
}

fn deploy(world: &mut World, edit: impl FnOnce(&mut DeclaredSet)) -> Result<(), String> {
    let mut set = stack();
    edit(&mut set);
    submit(world, Request::ApplySet(set))?;
    world.run_coarsely(Duration::from_secs(10));
    Ok(())
}

fn deployed() -> World {
    let mut world = World::new();
    world.join("n1", Role::Worker, capacity(8)).unwrap();
    world.settle();
    deploy(&mut world, |_| {}).unwrap();
    world
}

fn scale(world: &mut World, replicas: u32) {
    submit(world, Request::ScaleService { service: "db".into(), replicas }).unwrap();
    world.run_coarsely(Duration::from_secs(10));
}

fn settings(set: &mut DeclaredSet) -> &mut BackupSpec {
    set.backups.get_mut(TEMPLATE).expect("a policy")
}

/// The volumes whose settings meet a condition.
fn volumes_with(world: &World, condition: impl Fn(&BackupSpec) -> bool) -> Vec<&str> {
    let policies =
        world.state.backup_policies().filter(|policy| !policy.is_template() && condition(&policy.spec));
    policies.map(|policy| policy.volume.as_str()).collect()
}

#[test]
fn every_replica_is_backed_up_also_after_scaling() {
    let mut world = deployed();
    assert_eq!(volumes_with(&world, BackupSpec::has_hooks), ["db-1", "db-2"]);
    let index = world.state.applied_index();
    deploy(&mut world, |_| {}).unwrap();
    assert_eq!(world.state.applied_index(), index);

    deploy(&mut world, |set| settings(set).schedule.expressions.push("@every 1m".into())).unwrap();
    scale(&mut world, 3);
    assert!(backups::unprotected_volumes(&world.state).is_empty());
    world.run_coarsely(MINUTE);
    for volume in ["db-1", "db-2", "db-3"] {
        succeed(&mut world, volume);
    }
    assert_eq!(status(&world), "");

    scale(&mut world, 2);
    assert_eq!(
        volumes_with(&world, |spec| !spec.has_hooks()),
        ["db-3"],
        "its data stays, but not its container"
    );
    scale(&mut world, 3);
    assert_eq!(volumes_with(&world, BackupSpec::has_hooks).len(), 3);
}

#[test]
fn the_policies_of_replicas_follow_deployments_and_rollbacks() {
    let mut world = deployed();
    let added =
        submit(&mut world, Request::AddPayload(RedactedBytes(b"RESTIC_PASSWORD=a".as_slice().into())));
    let Ok(RequestResult::Payload(payload)) = added else { panic!("{added:?}") };
    deploy(&mut world, |set| {
        set.file_objects.push(FileObjectSpec {
            kind: FileObjectKind::Secret,
            name: "keys".into(),
            payload,
            ..Default::default()
        });
        settings(set).credentials = "keys".into();
    })
    .unwrap();
    assert_eq!(volumes_with(&world, |spec| spec.credentials == "keys"), ["db-1", "db-2"]);

    deploy(&mut world, |set| set.prune = true).unwrap();
    assert!(world.state.file_object_by_name(FileObjectKind::Secret, "keys").is_none());
    deploy(&mut world, |set| set.backups.clear()).unwrap();
    assert_eq!(world.state.backup_policies().count(), 0);
    submit(&mut world, Request::RollbackSet { owner: "shop".into(), to: Some(1) }).unwrap();
    assert_eq!(volumes_with(&world, BackupSpec::has_hooks), ["db-1", "db-2"]);
}

#[test]
fn a_replica_keeps_a_policy_of_its_own_until_that_is_removed() {
    let mut world = deployed();
    assert_contains(act(&mut world, "db-1", BackupAction::Remove).unwrap_err(), "backup suspend db-1");
    assert_contains(act(&mut world, TEMPLATE, BackupAction::Run).unwrap_err(), "name one of them");
    set(&mut world, "db-1", |_| {}).unwrap();
    assert_contains(admission::stack_warnings(&world.state, &stack()).concat(), "does not apply to db-1");
    deploy(&mut world, |set| set.backups.clear()).unwrap();
    deploy(&mut world, |_| {}).unwrap();
    assert_eq!(volumes_with(&world, BackupSpec::has_hooks), ["db-2"]);

    act(&mut world, "db-1", BackupAction::Remove).unwrap();
    assert_eq!(volumes_with(&world, BackupSpec::has_hooks), ["db-1", "db-2"]);
}

#[test]
fn backups_stop_one_replica_at_a_time() {
    let mut world = deployed();
    deploy(&mut world, |set| settings(set).consistency = Consistency::Stop).unwrap();
    act(&mut world, "db-1", BackupAction::Run).unwrap();
    assert_contains(act(&mut world, "db-2", BackupAction::Run).unwrap_err(), "db-1 of another replica");
    succeed(&mut world, "db-1");
    act(&mut world, "db-2", BackupAction::Run).unwrap();
}

#[test]
fn a_template_that_could_protect_nothing_is_rejected() {
    for (options, template, reason) in [
        ("global", TEMPLATE, "belongs to a node"),
        ("", "db-{{.Node.Hostname}}", "belongs to a node"),
        ("", "db-{{.Task.ID}}", "belongs to a node or a task"),
    ] {
        let line = format!("service db {options} volume={template}");
        let rejection = deploy(&mut World::new(), |set| {
            set.services[0].spec =
                described(&line.split_whitespace().collect::<Vec<_>>(), spec("db", 2, "demo"));
            set.backups = [(template.into(), settings(set).clone())].into();
        });
        assert_contains(rejection.unwrap_err(), reason);
    }
    assert_contains(deploy(&mut World::of_level(7), |_| {}).unwrap_err(), "upgrade all managers");
}

#[test]
fn a_replica_that_is_added_to_a_restored_cluster_waits_for_its_backups() {
    let mut world = deployed();
    let backup = world.state.clone();
    world.restore_on_new_machine(&backup, admission::RestoreMode::Recover);
    world.hear(world.node_named("n1"), true);
    scale(&mut world, 3);
    assert_contains(status(&world), "volume db-3 may have backups");
    assert_eq!(world.running().len(), 2);

    let now = WallTime(world.now.0);
    submit(&mut world, Request::ResumeCluster { now }).unwrap();
    world.run_coarsely(Duration::from_secs(10));
    assert_eq!(world.running().len(), 3);
    assert!(world.state.backup_policies().all(|policy| policy.suspended.is_empty()));
}
