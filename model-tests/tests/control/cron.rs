//! Cron jobs: the life of their runs. The world's clock starts at 00:16:40 on January 1, 1970.

mod resources;
mod schedules;

use rswarm_control::admission::{CronAction, Request, apply_cron_defaults};
use rswarm_control::model::*;
use rswarm_control::report::problems::collect_problems;
use rswarm_control::{Timestamp, WallTime, report::explain, rules::access};
use rswarm_model_tests::world::{World, capacity, spec};
use std::sync::Arc;
use std::time::Duration;

const MINUTELY: &str = "* * * * *";
const MINUTE: u64 = 60;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

fn cluster() -> World {
    let mut world = World::new();
    for name in ["n1", "n2", "n3"] {
        world.join(name, Role::Worker, capacity(4)).expect("a valid token");
    }
    world.run_coarsely(Duration::from_secs(10));
    world
}

fn on(expression: &str) -> CronSpec {
    CronSpec {
        schedule: Schedule { expressions: vec![expression.into()], ..Schedule::default() },
        ..CronSpec::default()
    }
}

fn template(image: &str) -> ServiceSpec {
    let mut job = spec("job", 1, image);
    apply_cron_defaults(&mut job);
    job
}

fn submit(world: &mut World, request: &Request) -> Result<(), String> {
    world.submit(request).map_err(|error| error.to_string())?;
    world.settle();
    Ok(())
}

fn act(world: &mut World, action: CronAction) -> Result<(), String> {
    submit(world, &Request::ChangeCronJob { name: "job".into(), action, now: WallTime(world.now.0) })
}

fn create(world: &mut World, spec: CronSpec, job: ServiceSpec) -> Result<(), String> {
    let name = job.name.clone();
    let now = WallTime(world.now.0);
    let action = CronAction::Create { spec, job: Box::new(job), networks: vec![] };
    submit(world, &Request::ChangeCronJob { name, action, now })
}

fn update(world: &mut World, spec: CronSpec, job: ServiceSpec) {
    act(world, CronAction::Update { version: None, spec, job: Box::new(job), networks: vec![] })
        .expect("it is valid");
}

fn cluster_with(spec: CronSpec, job: ServiceSpec) -> World {
    let mut world = cluster();
    create(&mut world, spec, job).expect("it is valid");
    world
}

/// Advances the clock in one step, so that the leader has no pass in between.
fn jump_to(world: &mut World, seconds: u64) {
    world.step(Timestamp(seconds * 1000).since(world.now));
}

fn run_until(world: &mut World, seconds: u64) {
    while world.now.0 < seconds * 1000 {
        world.step(Duration::from_secs(1));
    }
}

fn job(world: &World) -> Arc<CronJob> {
    world.state.cron_job("job").expect("it exists").clone()
}

fn states(world: &World) -> String {
    job(world).history.iter().map(|run| run.state.to_string()).collect::<Vec<_>>().join(" ")
}

fn problems(world: &World) -> Vec<String> {
    let all = collect_problems(&world.state, world.now).into_iter();
    all.map(|it| format!("{} {}: {}", it.subject.kind_name(), it.subject.name(), it.message)).collect()
}

fn newest_task(world: &World) -> Arc<Task> {
    world.state.tasks().max_by_key(|task| task.meta.number).expect("a task").clone()
}

fn exit(world: &mut World, code: i32) {
    world.exit(newest_task(world).id, code);
    world.settle();
}

#[test]
fn the_overlap_policy_decides_about_a_job_that_takes_150_seconds() {
    for (overlap, expected, concurrency) in [
        (Overlap::Skip, "succeeded skipped skipped succeeded skipped skipped running", 1),
        (Overlap::Allow, "succeeded succeeded succeeded succeeded running running running", 3),
        (Overlap::Replace, "replaced replaced replaced replaced replaced replaced running", 1),
        (Overlap::Queue, "succeeded succeeded skipped running skipped skipped queued", 1),
    ] {
        let mut world = cluster_with(CronSpec { overlap, ..on(MINUTELY) }, template("lingers"));
        let mut peak = 0;
        for second in 17 * MINUTE..23 * MINUTE + 10 {
            jump_to(&mut world, second);
            peak = peak.max(world.running().len());
            for task in world.running().into_keys() {
                let since = world.state.task(task).and_then(|task| task.status.running_at);
                if since.is_some_and(|since| world.now.since(since).as_secs() >= 150) {
                    world.exit(task, 0);
                }
            }
        }
        assert_eq!((states(&world).as_str(), peak), (expected, concurrency), "{overlap}");
    }
}

#[test]
fn a_run_on_a_lost_node_starts_elsewhere_with_the_same_key() {
    let mut world = cluster_with(on("17 0 * * *"), template("demo"));
    run_until(&mut world, 17 * MINUTE);
    let first = newest_task(&world);
    world.power_off(first.node.expect("it runs"));
    run_until(&mut world, 19 * MINUTE);
    let second = newest_task(&world);
    assert_ne!(first.node, second.node);
    let key = EnvVar { name: "RSWARM_RUN".into(), value: "job/1970-01-01T00:17:00Z".into() };
    assert!([first, second].iter().all(|task| task.spec.containers[0].env.contains(&key)));
    exit(&mut world, 1);
    assert_eq!(states(&world), "failed", "the lost attempt does not keep the run active");
}

#[test]
fn an_at_most_once_run_fails_and_names_its_lost_node() {
    let mut world = cluster_with(CronSpec { at_most_once: true, ..on("17 0 * * *") }, template("demo"));
    run_until(&mut world, 17 * MINUTE);
    let first = newest_task(&world);
    let node = world.state.node(first.node.expect("it runs")).expect("a member").clone();
    world.power_off(node.id);
    run_until(&mut world, 19 * MINUTE);
    assert_eq!((states(&world).as_str(), newest_task(&world).id), ("failed", first.id));
    assert!(job(&world).history[0].message.starts_with(&format!("its node {} was lost", node.hostname)));
}

#[test]
fn a_manual_run_keeps_the_schedule_and_is_rejected_during_another() {
    let mut world = cluster_with(on("@daily"), template("demo"));
    act(&mut world, CronAction::Run).expect("nothing runs");
    assert_eq!((job(&world).next, world.running().len()), (Some(WallTime(DAY * 1000)), 1));
    let error = act(&mut world, CronAction::Run).expect_err("one runs");
    assert!(error.contains("run job-19700101-001650 is still active"), "{error}");
    act(&mut world, CronAction::Remove).expect("it exists");
    assert_eq!((world.state.services().count(), world.running().len()), (0, 0));
}

#[test]
fn failures_are_one_problem_until_a_run_succeeds() {
    let mut world = cluster_with(on(MINUTELY), template("broken"));
    run_until(&mut world, 18 * MINUTE);
    let found = problems(&world);
    assert!(
        matches!(&found[..], [only] if only.starts_with("cron job: run job-19700101-0018 failed: exited with code 1")),
        "{found:?}"
    );
    let view = access::view(&Arc::new(world.state.clone()), &access::Caller::root());
    let why = explain::explain_cron_job(&world.state, &view, &world.heartbeats, world.now, &job(&world).name)
        .unwrap();
    assert!(found[0].ends_with(&why.facts[0].1), "{why:?}");
    update(&mut world, on(MINUTELY), template("done"));
    run_until(&mut world, 19 * MINUTE);
    assert_eq!(problems(&world), [""; 0]);
    let events: Vec<_> =
        world.state.events().filter(|it| it.kind() == "cron").map(|it| it.action.word()).collect();
    assert_eq!(events.join(" "), "create start fail start fail update start succeed");
}

#[test]
fn a_hanging_or_unschedulable_run_is_a_problem() {
    for (memory_bytes, expected) in [(0, "the last 3 scheduled times were skipped"), (1 << 40, "memory")] {
        let mut job = template("demo");
        Arc::make_mut(&mut job.task).resources.reservations.memory_bytes = memory_bytes;
        let mut world = cluster_with(on(MINUTELY), job);
        run_until(&mut world, 20 * MINUTE);
        let found = problems(&world);
        assert!(
            matches!(&found[..], [only] if only.starts_with("cron job") && only.contains(expected)),
            "{found:?}"
        );
    }
}

#[test]
fn a_run_fails_at_its_deadline() {
    let mode = Mode::ReplicatedJob { completions: 1, max_concurrent: 0, deadline: Duration::from_secs(20) };
    let mut world = cluster_with(on(MINUTELY), ServiceSpec { mode, ..template("demo") });
    run_until(&mut world, 18 * MINUTE);
    assert_eq!((states(&world).as_str(), world.running().len()), ("failed running", 1));
    assert!(job(&world).history[0].message.contains("deadline"));
}

#[test]
fn the_history_and_the_kept_runs_are_bounded() {
    let mut world = cluster_with(on("@every 10s"), template("broken"));
    run_until(&mut world, 17 * MINUTE);
    update(&mut world, CronSpec { keep_successful: 2, ..on("@every 10s") }, template("done"));
    run_until(&mut world, 23 * MINUTE);
    let mut names: Vec<_> = world.state.services().map(|it| it.spec.name.as_str()).collect();
    names.sort_unstable();
    assert_eq!(names, ["job-19700101-001700", "job-19700101-002250", "job-19700101-002300"]);
    assert_eq!((job(&world).history.len(), job(&world).succeeded), (CronJob::HISTORY_MAX + 1, 36));
    assert!(world.state.services().all(|it| it.endpoint.vips.is_empty()));
}

#[test]
fn a_finished_global_run_does_not_start_on_a_new_node() {
    let mode = Mode::GlobalJob { deadline: Duration::ZERO };
    let mut world = cluster_with(on("17 0 * * *"), ServiceSpec { mode, ..template("done") });
    run_until(&mut world, 17 * MINUTE);
    world.join("n4", Role::Worker, capacity(4)).expect("a valid token");
    run_until(&mut world, 18 * MINUTE);
    assert_eq!((states(&world).as_str(), world.state.tasks().count()), ("succeeded", 3));
}

#[test]
fn a_run_can_be_removed_but_not_changed() {
    let mut world = cluster_with(on(MINUTELY), template("demo"));
    run_until(&mut world, 17 * MINUTE);
    let service = job(&world).history[0].name.clone();
    let scaled = submit(&mut world, &Request::ScaleService { service: service.clone(), replicas: 2 });
    assert!(scaled.is_err_and(|error| error.contains("rswarm cron update job")));
    submit(&mut world, &Request::RemoveService { service }).expect("it exists");
    run_until(&mut world, 18 * MINUTE);
    assert_eq!(states(&world), "failed running");
}

#[test]
fn a_queued_run_whose_name_was_taken_fails() {
    let mut world = cluster_with(CronSpec { overlap: Overlap::Queue, ..on(MINUTELY) }, template("demo"));
    run_until(&mut world, 18 * MINUTE);
    let service = |name| Request::CreateService { spec: spec(name, 0, "demo"), networks: vec![] };
    assert_eq!(submit(&mut world, &service("job")), Err("a cron job named job already exists".into()));
    submit(&mut world, &service("job-19700101-0018")).expect("a free name");
    exit(&mut world, 0);
    assert_eq!(states(&world), "succeeded failed");
}

#[test]
fn runs_of_the_longest_name_get_letters_instead_of_seconds() {
    let name = format!("shop_{}", "x".repeat(43));
    let named = |name: String| ServiceSpec { name, ..template("done") };
    let mut world = cluster_with(on("*/30 * * * * *"), named(name.clone()));
    run_until(&mut world, 17 * MINUTE + 30);
    for time in ["0017", "0017b"] {
        assert!(world.state.service_by_name(&format!("{name}-19700101-{time}")).is_some(), "{time}");
    }
    assert!(
        create(&mut world, on(MINUTELY), named(name + "x")).is_err_and(|error| error.contains("too long"))
    );
}

#[test]
fn a_global_run_names_the_nodes_that_it_left_out() {
    let mode = Mode::GlobalJob { deadline: Duration::ZERO };
    let mut world = cluster_with(on("20 0 * * *"), ServiceSpec { mode, ..template("done") });
    let lost = world.state.nodes().find(|node| node.hostname == "n2").expect("a member").id;
    world.power_off(lost);
    run_until(&mut world, 20 * MINUTE + 5);
    assert_eq!(job(&world).history[0].message, "left out nodes that were down: n2");
}
