//! Cron jobs as users of configs, networks, images and volumes.

use super::*;
use crate::contents;
use rswarm_control::{images, volumes};

#[test]
fn the_next_run_gets_a_new_version_and_no_finished_run_executes_again() {
    let (mut world, mut reader) = (cluster(), template("done"));
    contents::put(&mut world, "token", "one").expect("it is valid");
    Arc::make_mut(&mut reader.task).containers[0]
        .options
        .configs
        .push(contents::file("token", OnChange::Restart));
    create(&mut world, on(MINUTELY), reader).expect("it is valid");
    run_until(&mut world, 17 * MINUTE);
    let first = newest_task(&world);
    contents::put(&mut world, "token", "two").expect("it is valid");
    assert_eq!(newest_task(&world), first);
    run_until(&mut world, 18 * MINUTE);
    assert_eq!(newest_task(&world).spec.containers[0].options.configs[0].version, 2);
    let remove = Request::RemoveContent { kind: ContentKind::Config, content: "token".into() };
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
    let (target, scope) = ("/data".to_owned(), VolumeScope::Auto);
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
        let mut writer = template("work");
        Arc::make_mut(&mut writer.task).containers[0].mounts.push(mount);
        let mut world = cluster_with(CronSpec { keep_successful: 0, ..on(MINUTELY) }, writer);
        run_until(&mut world, 17 * MINUTE + 1);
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
