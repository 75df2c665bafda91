use super::*;
use crate::admission::Request;
use crate::model::{ContainerSpec, Mount, Observed, PortMode};
use crate::reconcile::backups::restore::tests::{adopt, database, running, set_policy};
use crate::reconcile::volumes::record_reported_copies;
use crate::report::problems::collect_problems;
use crate::testing::{Testbed, port, with_task};

fn plan(testbed: &Testbed) -> Result<Verification, Rejection> {
    Verification::plan(&testbed.state, "data", 1, "", &[])
}

#[test]
fn the_container_shares_no_mount_with_the_service() {
    let mut spec = with_task(database(), |task| {
        let container = &mut task.containers[0];
        container.labels.insert("tier".into(), "db".into());
        container.options.host_pid = true;
        for (path, read_only) in [("/srv/logs", false), ("/etc/db", true), ("/run/docker.sock", true)] {
            let (propagation, scope) = Default::default();
            container.mounts.push(Mount::Bind {
                source: path.into(),
                target: path.into(),
                read_only,
                propagation,
                scope,
            });
        }
    });
    spec.endpoint.ports.push(port(Some(5432), 5432, PortMode::Host));
    let (mut testbed, nodes) = running(spec);
    let Verification { name, node, restores, spec, warnings, .. } = plan(&testbed).expect("a plan");
    let container = &spec.task.containers[0];
    let sources = container.mounts.iter().map(|mount| match mount {
        Mount::Bind { source, .. } | Mount::Volume { source, .. } => source.replace(&name, "scratch"),
        Mount::Tmpfs { .. } => "tmpfs".into(),
    });
    assert_eq!(sources.collect::<Vec<_>>(), ["scratch-0", "scratch-1", ""]);
    assert!(container.labels.is_empty() && !container.options.host_pid && spec.task.networks.is_empty());
    assert_eq!(
        (spec.endpoint, node.id, restores.len(), warnings.len()),
        (Default::default(), nodes[0], 1, 4)
    );
    set_policy(&mut testbed, "wal", None);
    assert!(plan(&testbed).expect("a plan").restores.keys().eq(["data", "wal"]));
}

#[test]
fn a_service_that_cannot_be_isolated_or_checked_is_rejected() {
    let rejection = |change: fn(&mut ContainerSpec)| {
        let (testbed, _) = running(with_task(database(), |task| change(&mut task.containers[0])));
        plan(&testbed).expect_err("a rejection").to_string()
    };
    assert!(rejection(|it| it.options.privileged = true).contains("is privileged"));
    assert!(rejection(|it| it.options.cap_add.push("SYS_ADMIN".into())).contains("SYS_ADMIN"));
    assert!(rejection(|it| it.health.test = HealthTest::None).contains("has no health check"));
}

#[test]
fn the_container_needs_capacity_beside_the_service() {
    let (testbed, nodes) =
        running(with_task(database(), |task| task.resources.reservations.memory_bytes = 600 << 20));
    assert_ne!(plan(&testbed).expect("a plan").node.id, nodes[0]);
}

#[test]
fn an_interrupted_verification_expires_without_raising_problems() {
    let (mut testbed, nodes) = running(database());
    let live = testbed.state.reported_copies(nodes[0]).to_vec();
    let planned = plan(&testbed).expect("a plan");
    let name = &planned.name;
    let scratch = &planned.restores["data"];
    testbed.submit(&Request::CreateNetwork(planned.network())).expect("a network");
    adopt(&mut testbed, nodes[0], scratch);
    testbed
        .submit(&Request::CreateService { spec: planned.spec.clone(), networks: vec![name.clone()] })
        .expect("a job");
    testbed.settle();
    let task = testbed.tasks(testbed.state.service_by_name(name).expect("a service").id)[0].id;
    testbed.report(task, Observed::Failed);
    let pass = |testbed: &mut Testbed| {
        testbed.pass(LEASE * 2 / 3);
        for node in testbed.state.nodes() {
            testbed.heartbeats.record_heartbeat(node.id, testbed.now);
        }
        testbed.tick();
        testbed.tick();
        let problems = format!("{:?}", collect_problems(&testbed.state, testbed.now));
        assert!(!problems.contains(name), "{problems}");
    };
    pass(&mut testbed);
    testbed.commit(renew_lease(&testbed.state, name).into_iter().collect()).expect("a renewal");
    pass(&mut testbed);
    assert!(testbed.state.service_by_name(name).is_some());
    pass(&mut testbed);
    assert!(testbed.state.service_by_name(name).is_none() && testbed.state.network_by_name(name).is_none());
    assert!(testbed.state.volume(scratch).expect("a record").stale[0].discard);
    assert_eq!(testbed.tick().changes, []);
    testbed
        .commit(record_reported_copies(&testbed.state, nodes[0], live).into_iter().collect())
        .expect("a report");
    testbed.tick();
    assert!(testbed.state.cluster_volumes().map(|volume| &volume.name).eq(["data", "wal"]));
}

#[test]
fn a_read_only_volume_is_replaced_too() {
    let (mut testbed, _) = running(database());
    let mut reader = with_task(database(), |task| {
        if let [Mount::Volume { source, .. }, Mount::Volume { read_only, .. }] =
            &mut task.containers[0].mounts[..]
        {
            *source = "own".into();
            *read_only = true;
        }
    });
    reader.name = "reader".into();
    testbed.service(reader);
    testbed.settle();
    let planned = Verification::plan(&testbed.state, "own", 1, "", &[]).expect("a plan");
    assert!(planned.spec.task.volumes().all(|volume| volume.starts_with(&planned.name)));
}

#[test]
fn the_command_replaces_that_of_a_cron_job() {
    let mut testbed = Testbed::new();
    testbed.node("n1", 1024);
    testbed.upgrade();
    let mut job = with_task(database(), |task| task.containers[0].args = vec!["dump".into()]);
    job.mode =
        crate::model::Mode::ReplicatedJob { completions: 1, max_concurrent: 0, deadline: Duration::ZERO };
    let put = Change::PutCronJob { version: 0, spec: Box::default(), job: Box::new(job), declaration: None };
    testbed.commit(vec![put]).expect("a cron job");
    assert!(plan(&testbed).expect_err("a rejection").to_string().contains("-- COMMAND"));
    let planned = Verification::plan(&testbed.state, "data", 1, "", &["check".into()]).expect("a plan");
    let container = &planned.spec.task.containers[0];
    assert!(planned.replaces_command && container.command == ["check"] && container.args.is_empty());
}
