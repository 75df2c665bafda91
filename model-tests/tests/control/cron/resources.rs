//! Cron jobs as users of configs, networks, images and volumes.

use super::*;
use crate::file_objects;
use crate::scenarios::described;
use rswarm_control::admission::BackupAction;
use rswarm_control::{reconcile::backups, reconcile::volumes, rules::images};

#[test]
fn the_next_run_gets_a_new_version_and_no_finished_run_executes_again() {
    let mut world = cluster();
    let mut reader = template("done");
    file_objects::put(&mut world, "token", "one").expect("it is valid");
    Arc::make_mut(&mut reader.task).containers[0]
        .options
        .configs
        .push(file_objects::file("token", OnChange::Restart));
    create(&mut world, on(MINUTELY), reader).expect("it is valid");
    run_until(&mut world, 17 * MINUTE);
    let first = newest_task(&world);
    file_objects::put(&mut world, "token", "two").expect("it is valid");
    assert_eq!(newest_task(&world), first);
    run_until(&mut world, 18 * MINUTE);
    assert_eq!(newest_task(&world).spec.containers[0].options.configs[0].version, 2);
    let remove = Request::RemoveFileObject { kind: FileObjectKind::Config, file_object: "token".into() };
    assert!(submit(&mut world, &remove).is_err_and(|error| error.contains("in use by cron job job")));
    update(&mut world, on(MINUTELY), template("done"));
    assert_eq!(submit(&mut world, &remove), Ok(()));
}

#[test]
fn a_cron_job_keeps_its_network_and_image_but_finished_runs_do_not() {
    let mut world = cluster();
    submit(&mut world, &Request::CreateNetwork(NetworkSpec::new("back"))).expect("it is valid");
    let action = CronAction::Create {
        spec: on(MINUTELY),
        job: Box::new(template("done")),
        networks: vec!["back".into()],
    };
    act(&mut world, action).expect("it is valid");
    let retained = |world: &World| {
        images::retained_images(&world.state).into_iter().map(|it| it.name).collect::<Vec<_>>()
    };
    let remove = Request::RemoveNetwork { network: "back".into() };
    assert!(submit(&mut world, &remove).is_err_and(|error| error.contains("cron job job")));
    assert_eq!(retained(&world), ["done"]);
    run_until(&mut world, 17 * MINUTE);
    update(&mut world, on(MINUTELY), template("demo"));
    assert_eq!(submit(&mut world, &remove), Ok(()));
    assert_eq!(retained(&world), ["demo"]);
}

#[test]
fn runs_stay_with_their_data_even_if_none_is_kept() {
    let target = "/data".to_owned();
    let scope = VolumeScope::Auto;
    for mount in [
        Mount::Bind {
            source: "/srv/data".into(),
            target: target.clone(),
            read_only: false,
            propagation: Propagation::default(),
            scope,
        },
        Mount::Volume {
            source: "data".into(),
            target,
            read_only: false,
            no_copy: false,
            spec: VolumeSpec::default(),
            scope,
            upload: None,
        },
    ] {
        let is_host_path = matches!(mount, Mount::Bind { .. });
        let mut writer = template("work");
        Arc::make_mut(&mut writer.task).containers[0].mounts.push(mount);
        let mut world = cluster_with(CronSpec { keep_successful: 0, ..on(MINUTELY) }, writer);
        run_until(&mut world, 17 * MINUTE + 1);
        assert_eq!(job(&world).placeholder_service().is_pinned_by_host_path(), is_host_path);
        let home = newest_task(&world).node.expect("it runs");
        run_until(&mut world, 17 * MINUTE + 30);
        assert_eq!(world.state.services().count(), 0);
        let users: Vec<_> =
            volumes::list_volumes(&world.state).into_iter().flat_map(|it| it.services).collect();
        assert_eq!(users, ["job"]);
        world.power_off(home);
        run_until(&mut world, 20 * MINUTE);
        assert!(world.running().is_empty(), "the run waits for its data");
        let removed = submit(&mut world, &Request::RemoveNode { node: home.to_string(), force: false });
        assert!(removed.is_err_and(|error| error.contains("(job)")));
        world.power_on(home);
        run_until(&mut world, 20 * MINUTE + 30);
        assert_eq!(job(&world).succeeded, 2);
    }
}

#[test]
fn a_backup_that_stops_writers_waits_for_runs() {
    let backup = |world: &mut World, action| {
        let now = WallTime(world.now.0);
        submit(world, &Request::ChangeBackup { volume: "data".into(), action, now })
    };
    let mut world =
        cluster_with(on(MINUTELY), described(&["service", "job", "volume=data"], template("demo")));
    run_until(&mut world, 17 * MINUTE + 5);
    let mut spec = BackupSpec { destinations: vec!["node:m1".into()], ..BackupSpec::default() };
    assert!(backups::warnings(&world.state, "data", &spec).concat().contains("unfinished run"));
    spec.consistency = Consistency::Stop;
    backup(&mut world, BackupAction::Set(Box::new(spec))).expect("it is valid");
    assert!(backup(&mut world, BackupAction::Run).is_err_and(|why| why.contains("cron job job")));
    exit(&mut world, 0);
    backup(&mut world, BackupAction::Run).expect("the run has ended");

    run_until(&mut world, 18 * MINUTE + 5);
    let stops_writers = |world: &mut World| {
        let run = world.state.backup_run("data").expect("a backup").id;
        backup(world, BackupAction::StopWriters { run, stop: true }).expect("a policy");
        world.state.backup_run("data").expect("a backup").stops_writers
    };
    assert!(!stops_writers(&mut world));
    exit(&mut world, 0);
    assert!(stops_writers(&mut world));
    assert_eq!(states(&world), "succeeded succeeded");
}

#[test]
fn a_scheduled_backup_waits_a_limited_time_for_a_run_that_is_due_with_it() {
    let mut world =
        cluster_with(on(MINUTELY), described(&["service", "job", "volume=data"], template("demo")));
    run_until(&mut world, 17 * MINUTE + 5);
    exit(&mut world, 0);
    let schedule = on(MINUTELY).schedule;
    let destinations = vec!["node:m1".into()];
    let action = BackupAction::Set(Box::new(BackupSpec { schedule, destinations, ..BackupSpec::default() }));
    let now = WallTime(world.now.0);
    submit(&mut world, &Request::ChangeBackup { volume: "data".into(), action, now }).expect("it is valid");
    for (second, has_started) in [(28, false), (31, true)] {
        run_until(&mut world, 18 * MINUTE + second);
        assert_eq!(world.state.backup_run("data").is_some(), has_started);
    }
}
