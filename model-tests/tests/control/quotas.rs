//! The quotas, defaults and policies of namespaces.

mod hosts;
mod policies;
mod recreation;

use rswarm_control::admission::{CronAction, Request, admit};
use rswarm_control::model::*;
use rswarm_control::reconcile::namespaces::{self, NamespaceAction};
use rswarm_control::report::problems::collect_problems;
use rswarm_control::{WallTime, service_warnings};
use rswarm_model_tests::world::{World, capacity, spec};
use std::sync::Arc;
use std::time::Duration;

const MIB: u64 = 1 << 20;

type Outcome = Result<(), String>;

/// A cluster with the namespaces `blog` and `shop`, which has these quotas.
fn cluster(quota: &[(&str, u64)]) -> World {
    let mut world = World::new();
    world.join("n1", Role::Worker, capacity(4)).expect("a valid token");
    world.run_coarsely(Duration::from_secs(10));
    for name in ["shop", "blog"] {
        act(&mut world, name, NamespaceAction::Create(Box::default())).expect("a new name");
    }
    set_quota(&mut world, quota);
    world
}

fn submit(world: &mut World, request: &Request) -> Outcome {
    world.submit(request).map_err(|error| error.to_string())?;
    world.run_coarsely(Duration::from_secs(30));
    Ok(())
}

fn act(world: &mut World, name: &str, action: NamespaceAction) -> Outcome {
    submit(world, &Request::ChangeNamespace { name: name.into(), action })
}

fn configure(world: &mut World, change: impl FnOnce(&mut Namespace)) {
    let mut namespace = Namespace::clone(&world.state.namespace_or_default("shop"));
    change(&mut namespace);
    act(world, "shop", NamespaceAction::Update(Box::new(namespace))).expect("valid settings");
}

fn set_quota(world: &mut World, quota: &[(&str, u64)]) {
    configure(world, |it| it.quota = quota.iter().map(|(name, limit)| (name.to_string(), *limit)).collect());
}

fn web(replicas: u32, change: impl FnOnce(&mut TaskSpec)) -> ServiceSpec {
    let mut web = spec("shop/web", replicas, "demo");
    change(Arc::make_mut(&mut web.task));
    web
}

fn create(world: &mut World, spec: ServiceSpec) -> Outcome {
    submit(world, &Request::CreateService { spec, networks: vec![] })
}

fn update(spec: ServiceSpec) -> Request {
    Request::UpdateService { service: spec.name.clone(), version: None, spec, networks: vec![] }
}

fn scale(world: &mut World, replicas: u32) -> Outcome {
    submit(world, &Request::ScaleService { service: "shop/web".into(), replicas })
}

fn create_cron(world: &mut World) -> Outcome {
    let job = Box::new(spec("shop/job", 1, "demo"));
    let schedule = Schedule { expressions: vec!["* * * * *".into()], ..Schedule::default() };
    let spec = CronSpec { schedule, overlap: Overlap::Allow, ..CronSpec::default() };
    let action = CronAction::Create { spec, job, networks: vec![] };
    let now = WallTime(world.now.0);
    submit(world, &Request::ChangeCronJob { name: "shop/job".into(), action, now })
}

fn service(world: &World) -> Arc<Service> {
    world.state.service_by_name("shop/web").expect("it exists").clone()
}

#[track_caller]
fn assert_rejected(outcome: Outcome, expected: &str) {
    assert!(outcome.as_ref().is_err_and(|it| it.contains(expected)), "{outcome:?} lacks {expected:?}");
}

#[track_caller]
fn assert_problem(world: &World, expected: &str) {
    let all = collect_problems(&world.state, world.now);
    assert!(all.iter().any(|it| it.message.contains(expected)), "{all:#?}");
}

#[test]
fn a_request_beyond_the_quota_is_rejected_with_the_numbers() -> Outcome {
    let world = &mut cluster(&[("tasks", 10)]);
    create(world, web(8, |_| ()))?;
    let expected = "8 of 10 used, and the request needs 3 more";
    assert_rejected(create(world, spec("shop/db", 3, "demo")), expected);
    assert_rejected(scale(world, 11), expected);
    scale(world, 5)?;
    create(world, spec("shop/db", 3, "demo"))?;
    assert_rejected(
        submit(world, &Request::RollbackService { service: "shop/web".into(), version: None, to: None }),
        expected,
    );
    create(world, spec("blog/web", 11, "demo"))
}

#[test]
fn concurrent_requests_are_checked_in_log_order() -> Outcome {
    let world = &mut cluster(&[("tasks", 3)]);
    create(world, web(1, |_| ()))?;
    create(world, spec("shop/db", 1, "demo"))?;
    let grow = |name: &str| Request::ScaleService { service: name.into(), replicas: 2 };
    let remove = Request::ChangeNamespace { name: "blog".into(), action: NamespaceAction::Remove };
    for requests in
        [[grow("shop/web"), grow("shop/db")], [hosts::secret(world, "blog/key", "", Labels::new()), remove]]
    {
        let proposals = requests.map(|it| admit(&world.state, &it, world.now).expect("it is valid alone").0);
        assert_eq!(proposals.map(|changes| world.commit(changes).is_ok()), [true, false]);
    }
    Ok(())
}

#[test]
fn a_start_first_update_exceeds_the_quota_by_at_most_a_quarter() -> Outcome {
    for (quota, expected) in [(10, 12), (3, 3)] {
        let world = &mut cluster(&[("tasks", quota.into())]);
        create(world, web(quota, |_| ()))?;
        let mut next = web(quota, |task| task.force = 1);
        next.update.order = UpdateOrder::StartFirst;
        next.update.parallelism = 0;
        next.update.healthy_time = Duration::from_secs(3);
        world.submit(&update(next)).expect("it needs no more");
        let counts = (0..120).map(|_| {
            world.step(Duration::from_secs(1));
            world.running().len()
        });
        assert_eq!(counts.max(), Some(expected));
        assert!(service(world).is_settled());
        let warnings = service_warnings(&world.state, service(world).id).concat();
        assert_eq!(warnings.contains("stop-first"), quota == 3);
    }
    Ok(())
}

#[test]
fn a_lower_quota_stops_nothing() -> Outcome {
    let world = &mut cluster(&[("tasks", 10)]);
    create(world, web(8, |_| ()))?;
    let running = world.running();
    set_quota(world, &[("tasks", 5)]);
    assert_eq!(world.running(), running);
    assert_problem(world, "namespace shop is over its quota: tasks 8 of 5");
    running.keys().for_each(|task| world.exit(*task, 1));
    world.run_coarsely(Duration::from_secs(30));
    assert_eq!(world.running().len(), 8, "failed tasks are replaced");
    for replicas in [7, 5, 4] {
        scale(world, replicas)?;
        assert_eq!(create(world, spec("shop/db", 1, "demo")).is_ok(), replicas == 4);
    }
    Ok(())
}

#[test]
fn a_global_service_waits_for_quota_on_a_new_node() -> Outcome {
    let world = &mut cluster(&[]);
    let global = |force| ServiceSpec { mode: Mode::Global, ..web(1, |task| task.force = force) };
    create(world, global(0))?;
    let count = world.running().len();
    set_quota(world, &[("tasks", count as u64)]);
    world.join("n2", Role::Worker, capacity(4)).expect("a valid token");
    world.run_coarsely(Duration::from_secs(30));
    submit(world, &update(global(1)))?;
    assert_eq!((world.running().len(), service(world).is_settled()), (count, true));
    assert_problem(world, "is pending: namespace shop has reached its quota tasks=");
    set_quota(world, &[]);
    assert_eq!(world.running().len(), count + 1);
    Ok(())
}

#[test]
fn a_global_service_keeps_its_share_while_a_node_is_away() -> Outcome {
    let world = &mut cluster(&[]);
    create(world, ServiceSpec { mode: Mode::Global, ..web(1, |_| ()) })?;
    let count = world.running().len();
    let node = world.node_named("n1");
    set_quota(world, &[("tasks", count as u64)]);
    world.power_off(node);
    world.run_coarsely(Duration::from_secs(60));
    assert_rejected(create(world, spec("shop/db", 1, "demo")), "tasks quota");
    set_quota(world, &[("tasks", 0)]);
    world.power_on(node);
    world.run_coarsely(Duration::from_secs(60));
    assert_eq!(world.running().len(), count);
    Ok(())
}

#[test]
fn cron_runs_wait_for_quota() -> Outcome {
    let world = &mut cluster(&[("tasks", 2)]);
    create_cron(world)?;
    world.run_coarsely(Duration::from_secs(240));
    let first = world.running();
    assert_eq!(first.len(), 2);
    first.keys().for_each(|task| world.exit(*task, 0));
    world.run_coarsely(Duration::from_secs(5));
    assert_eq!(world.running().keys().filter(|it| !first.contains_key(it)).count(), 2);
    Ok(())
}

#[test]
fn each_resource_is_counted() -> Outcome {
    let mut sample = web(2, |task| {
        task.resources.limits = Resources { nano_cpus: 500_000_000, memory_bytes: 64 * MIB };
        task.resources.reservations.memory_bytes = 16 * MIB;
        task.resources.generic.insert("nvidia.com/gpu".into(), 1);
        let mut mount = Mount::anonymous("/data");
        if let Mount::Volume { source, .. } = &mut mount {
            *source = "data{{.Task.Slot}}".into();
        }
        task.containers[0].mounts.push(mount);
    });
    sample.endpoint.ports.push(hosts::port(8080));
    for (resource, needed) in [
        ("services", 1),
        ("cpu", 1_000_000_000),
        ("memory", 32 * MIB),
        ("gpus", 2),
        ("volumes", 2),
        ("ports", 1),
    ] {
        let world = &mut cluster(&[(resource, needed - 1)]);
        assert_rejected(
            create(world, sample.clone()),
            &format!("{resource} quota of namespace shop exceeded"),
        );
        set_quota(world, &[(resource, needed)]);
        create(world, sample.clone())?;
    }
    let world = &mut cluster(&[("memory", MIB), ("secrets", 0)]);
    assert_rejected(create(world, web(1, |_| ())), "set --reserve-memory or --limit-memory");
    let secret = hosts::secret(world, "shop/key", "", Labels::new());
    assert_rejected(submit(world, &secret), "secrets quota");
    Ok(())
}

#[test]
fn only_crossing_the_volume_bytes_quota_is_recorded() {
    let world = &mut cluster(&[("volume-bytes", 100)]);
    for (bytes, is_complete, expected) in [
        (50, true, (false, true)),
        (150, false, (true, false)),
        (160, true, (false, false)),
        (0, false, (false, false)),
        (0, true, (true, true)),
    ] {
        let change =
            namespaces::record_volume_bytes(&world.state.namespace_or_default("shop"), bytes, is_complete);
        let is_recorded = change.is_some_and(|change| world.commit(vec![change]).is_ok());
        assert_eq!(
            (is_recorded, namespaces::check_new_volume(&world.state, "shop/data", &[]).is_ok()),
            expected
        );
    }
}

#[test]
fn only_an_empty_namespace_is_removed() -> Outcome {
    let world = &mut cluster(&[("tasks", 1)]);
    create(world, web(1, |_| ()))?;
    assert_rejected(act(world, "shop", NamespaceAction::Remove), "still has service shop/web");
    assert_rejected(act(world, "default", NamespaceAction::Remove), "cannot be removed");
    submit(world, &Request::RemoveService { service: "shop/web".into() })?;
    act(world, "shop", NamespaceAction::Remove)?;
    assert!(world.state.network_by_name("shop/default").is_none());
    act(world, "shop", NamespaceAction::Create(Box::default()))?;
    create(world, web(2, |_| ()))
}
