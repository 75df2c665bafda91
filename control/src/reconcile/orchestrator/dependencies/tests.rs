use crate::admission::{DeclaredService, DeclaredSet, Request, field_names};
use crate::ids::ServiceId;
use crate::leader::rollout::{self, AwaitedChange, Stage};
use crate::model::{Condition, Health, Mode, Observed, RestartCondition, ServiceSpec, UpdateOrder};
use crate::report::explain::{ObjectRef, explain};
use crate::state::{Change, State};
use crate::testing::{Testbed, spec, with_task};
use crate::{reconcile::convergence, report::dry_run, report::problems};
use std::time::Duration;

/// A cluster of two workers, where services may wait for others.
fn testbed() -> Testbed {
    let mut testbed = Testbed::new();
    testbed.node("n1", 64);
    testbed.node("n2", 64);
    testbed.upgrade();
    testbed
}

fn after(dependency: &str, condition: Condition, mut spec: ServiceSpec) -> ServiceSpec {
    spec.depends_on.insert(dependency.into(), condition);
    spec
}

/// A service whose tasks are not replaced.
fn once(name: &str) -> ServiceSpec {
    with_task(spec(name, 1), |task| task.restart.condition = RestartCondition::None)
}

fn job(name: &str, deadline: Duration) -> ServiceSpec {
    let mode = Mode::ReplicatedJob { completions: 1, max_concurrent: 0, deadline };
    ServiceSpec { mode, ..once(name) }
}

/// Advances time while all nodes send heartbeats.
fn pass(testbed: &mut Testbed, seconds: u64) {
    testbed.pass(Duration::from_secs(seconds));
    for node in testbed.state.nodes() {
        testbed.heartbeats.record_heartbeat(node.id, testbed.now);
    }
}

fn status(testbed: &Testbed, service: ServiceId) -> (Stage, String) {
    let status =
        rollout::status(&testbed.state, service, AwaitedChange::default(), testbed.now).expect("it is there");
    (status.stage, status.reason)
}

/// Runs reconcile passes until nothing is left to do, and returns the number of a service's tasks.
fn count(testbed: &mut Testbed, service: ServiceId) -> usize {
    while !testbed.tick().changes.is_empty() {}
    testbed.tasks(service).len()
}

#[test]
fn a_new_service_has_no_tasks_before_all_tasks_of_the_other_run() {
    let mut testbed = testbed();
    let web = after("db", Condition::Started, spec("web", 3));
    let mut global = after("db", Condition::Started, spec("agent", 1));
    global.mode = Mode::Global;
    let db = testbed.service(spec("db", 2));
    let web = testbed.service(web);
    let agent = testbed.service(global);
    assert_eq!([db, web, agent].map(|service| count(&mut testbed, service)), [2, 0, 0]);
    let tasks = testbed.tasks(db);
    testbed.report(tasks[0].id, Observed::Running);
    assert_eq!([web, agent].map(|service| count(&mut testbed, service)), [0, 0]);
    testbed.report(tasks[1].id, Observed::Running);
    assert_eq!([web, agent].map(|service| count(&mut testbed, service)), [3, 2]);
}

#[test]
fn each_condition_is_met_by_its_own_state() {
    use Condition::{Completed, Healthy, Started};
    let steps = [
        ("prepared", Observed::Ready, Health::Unchecked, None),
        ("checked", Observed::Starting, Health::Starting, Some(7)),
        ("healthy", Observed::Running, Health::Healthy, Some(7)),
        ("completed", Observed::Completed, Health::Unchecked, None),
    ];
    for (other, condition, expected) in [
        (once("db"), Started, "checked"),
        (once("db"), Healthy, "healthy"),
        (once("db"), Completed, "completed"),
        (spec("db", 1), Completed, "completed"),
        (job("db", Duration::ZERO), Started, "checked"),
        (job("db", Duration::ZERO), Healthy, "healthy"),
        (job("db", Duration::ZERO), Completed, "completed"),
    ] {
        let mut testbed = testbed();
        let mode = other.mode.name();
        let db = testbed.service(other);
        let web = testbed.service(after("db", condition, spec("web", 1)));
        assert_eq!(count(&mut testbed, web), 0);
        let task = testbed.tasks(db)[0].id;
        let met = steps.iter().find(|(_, observed, health, pid)| {
            let mut report = testbed.report_of(task, *observed);
            report.health = *health;
            report.pid = *pid;
            testbed.commit(vec![Change::Report(report)]).expect("reports are never stale");
            count(&mut testbed, web) > 0
        });
        assert_eq!(met.map(|(name, ..)| *name), Some(expected), "{condition} of a {mode} service");
    }
}

#[test]
fn a_service_that_has_started_never_waits_again() {
    let mut testbed = testbed();
    testbed.service(spec("db", 1));
    let web = testbed.service(after("db", Condition::Started, spec("web", 1)));
    count(&mut testbed, web);
    testbed.report_all_running();
    assert_eq!(count(&mut testbed, web), 1);
    testbed.report_all_running();
    testbed.submit(&Request::RemoveService { service: "db".into() }).expect("others may name it");
    testbed.state = State::restore(testbed.state.snapshot());
    testbed.scale("web", 2);
    assert_eq!(count(&mut testbed, web), 2, "it grows without the other");

    testbed.service(spec("cache", 1));
    let newer = with_task(spec("web", 3), |task| task.containers[0].image = "newer".into());
    testbed.update(after("cache", Condition::Completed, newer));
    assert!(!testbed.state.service(web).expect("it is there").held);
    assert!(count(&mut testbed, web) > 2, "a new dependency does not hold up an update");
}

#[test]
fn a_service_with_a_failing_dependency_is_reported_as_failed_but_can_still_start() {
    let mut testbed = testbed();
    let db = testbed.service(spec("db", 1));
    let web = testbed.service(after("db", Condition::Healthy, spec("web", 1)));
    count(&mut testbed, web);
    let began = testbed.now;
    let output = |testbed: &Testbed| {
        let found = problems::collect_problems(&testbed.state, testbed.now);
        let of_web = found.into_iter().filter(|problem| problem.subject.name() == "web");
        let of_web = of_web.map(|problem| problem.message).collect::<Vec<_>>().join("; ");
        let (stage, reason) = status(testbed, web);
        ((stage == Stage::TimedOut).then_some(reason), of_web)
    };
    let why = explain(&testbed.state, &testbed.heartbeats, testbed.now, ObjectRef::Service(web));
    let why = why.expect("it is there");
    assert_eq!(why.summary, "waits for db to be healthy");
    let wait = &why.waits[0];
    let until = began.after(Duration::from_secs(600));
    assert_eq!((wait.subject.as_str(), wait.condition.as_str()), ("web", "db to be healthy"));
    assert_eq!((wait.since, wait.next), (Some(began), Some(until)));
    pass(&mut testbed, 59);
    assert_eq!(output(&testbed), (None, String::new()));
    pass(&mut testbed, 540);
    assert_eq!(output(&testbed), (None, "0 of 1 task running; waits for db to be healthy".into()));

    pass(&mut testbed, 1);
    let late = "dependency failed to start: after 10 min the service still waits for db to be healthy";
    assert_eq!(output(&testbed), (Some(late.into()), format!("0 of 1 task running; {late}")));
    testbed.report(testbed.tasks(db)[0].id, Observed::Running);
    testbed.tick();
    assert_eq!(testbed.tasks(web).len(), 1);
    assert_eq!(output(&testbed), (None, String::new()), "its own time begins now");
}

#[test]
fn a_permanent_failure_is_reported_immediately() {
    let mut testbed = testbed();
    let migration = testbed.service(job("migrate", Duration::ZERO));
    let web = testbed.service(after("migrate", Condition::Completed, spec("web", 1)));
    let proxy = testbed.service(after("web", Condition::Started, spec("proxy", 1)));
    count(&mut testbed, web);
    let output = |testbed: &Testbed| status(testbed, web);
    assert_eq!(output(&testbed), (Stage::Converging, "waits for migrate to complete".into()));
    let mut report = testbed.report_of(testbed.tasks(migration)[0].id, Observed::Failed);
    report.exit_code = Some(3);
    testbed.commit(vec![Change::Report(report)]).expect("reports are never stale");
    assert_eq!(count(&mut testbed, web), 0);
    let failed = "dependency failed to start: migrate.1 has failed: exited with code 3";
    assert_eq!(output(&testbed), (Stage::Failed, failed.into()));
    assert_eq!(status(&testbed, proxy).1, failed, "it waits for the same");
    testbed.submit(&Request::RemoveService { service: "migrate".into() }).expect("others may name it");
    let removed = "waits for migrate, which was removed";
    assert_eq!(output(&testbed), (Stage::Converging, removed.into()));
}

#[test]
fn a_waiting_service_takes_changes_and_starts_without_its_dependency() {
    let mut testbed = testbed();
    testbed.service(spec("db", 1));
    let web = testbed.service(after("db", Condition::Completed, spec("web", 1)));
    let newer = || with_task(spec("web", 2), |task| task.containers[0].image = "newer".into());
    testbed.update(after("db", Condition::Completed, newer()));
    assert_eq!(count(&mut testbed, web), 0);
    pass(&mut testbed, 2);
    testbed.update(newer());
    testbed.tick();
    assert_eq!(testbed.tasks(web).len(), 2);
    let service = testbed.state.service(web).expect("it is there");
    assert_eq!(service.update_status, None, "there was no task to replace");
}

fn deploy(testbed: &mut Testbed, owner: &str, specs: Vec<ServiceSpec>) {
    let declare = |spec| DeclaredService {
        spec,
        fields: field_names().map(Into::into).collect(),
        networks: Vec::new(),
    };
    let services = specs.into_iter().map(declare).collect();
    let set = DeclaredSet { owner: owner.into(), services, ..DeclaredSet::default() };
    testbed.submit(&Request::ApplySet(set)).expect("the set is valid");
}

#[test]
fn a_rollback_blocks_only_the_services_that_were_deployed_with_the_dependency() {
    let mut testbed = testbed();
    deploy(&mut testbed, "shop", vec![spec("db", 1)]);
    testbed.roll_out();

    let newer = with_task(spec("db", 1), |task| task.containers[0].image = "newer".into());
    let dependent = |name| after("db", Condition::Started, spec(name, 1));
    deploy(&mut testbed, "shop", vec![newer, dependent("web")]);
    deploy(&mut testbed, "blog", vec![dependent("comments")]);
    testbed.service(dependent("report"));
    testbed
        .submit(&Request::RollbackService { service: "db".into(), version: None, to: None })
        .expect("it was updated");
    testbed.tick();

    let blocked_reason = |name| {
        let service = testbed.state.service_by_name(name).expect("it is there");
        convergence::blocked_reason(&testbed.state, service)
    };
    assert_eq!(blocked_reason("report"), None);
    assert_eq!(blocked_reason("comments"), None);
    assert_eq!(blocked_reason("web").as_deref(), Some("waits for db, which was rolled back"));
}

#[test]
fn a_stuck_update_blocks_only_the_services_in_the_stack_of_the_dependency() {
    let mut testbed = testbed();
    let mut db = spec("db", 1);
    db.update.order = UpdateOrder::StartFirst;
    deploy(&mut testbed, "shop", vec![db.clone()]);
    testbed.settle();

    let newer = with_task(db, |task| task.containers[0].image = "newer".into());
    let dependent = |name| after("db", Condition::Healthy, spec(name, 1));
    deploy(&mut testbed, "shop", vec![newer, dependent("web")]);
    testbed.service(dependent("report"));
    testbed.tick();

    assert!(!is_held(&testbed, "report"), "the old task of db serves");
    assert!(is_held(&testbed, "web"), "the new task of db has not started");
}

#[test]
fn a_service_outside_a_stack_does_not_wait_for_indirect_dependencies() {
    let mut testbed = testbed();
    let db = testbed.service(spec("db", 1));
    let api = testbed.service(after("db", Condition::Started, spec("api", 1)));
    testbed.tick();
    testbed.report(testbed.tasks(db)[0].id, Observed::Running);
    testbed.tick();
    testbed.service(after("api", Condition::Started, spec("web", 1)));

    let spec = with_task(spec("db", 1), |task| task.containers[0].image = "newer".into());
    let update = Request::UpdateService { service: "db".into(), version: None, spec, networks: Vec::new() };
    testbed.submit(&update).expect("the update is valid");
    testbed.tick();
    testbed.report(testbed.tasks(api)[0].id, Observed::Running);
    testbed.tick();
    assert!(!is_held(&testbed, "web"));
}

fn is_held(testbed: &Testbed, name: &str) -> bool {
    testbed.state.service_by_name(name).expect("it is there").held
}

#[test]
fn the_deadline_of_a_job_counts_from_its_start() {
    let mut testbed = testbed();
    let db = testbed.service(spec("db", 1));
    let pack = testbed.service(after("db", Condition::Started, job("pack", Duration::from_secs(60))));
    count(&mut testbed, pack);
    pass(&mut testbed, 90);
    testbed.report(testbed.tasks(db)[0].id, Observed::Running);
    testbed.tick();
    assert_eq!(testbed.tasks(pack).len(), 1);
    let due = testbed.state.service(pack).and_then(|service| service.job_deadline_at());
    assert_eq!(due, Some(testbed.now.after(Duration::from_secs(60))));
}

#[test]
fn a_dry_run_continues_past_dependency_waits() {
    let mut testbed = testbed();
    testbed.service(job("migrate", Duration::ZERO));
    testbed.service(after("migrate", Condition::Completed, spec("db", 1)));
    let web = after("db", Condition::Healthy, spec("web", 1));
    let create = Request::CreateService { spec: web, networks: Vec::new() };
    let (outcome, _) = dry_run::simulate(&testbed.state, &create, testbed.now).expect("it is admitted");
    assert!(outcome.converges, "{outcome:?}");
    assert!(
        outcome
            .placements
            .iter()
            .any(|placement| placement.name == "web.1" && !placement.node_after.is_empty())
    );
    assert!(testbed.tasks(testbed.state.service_by_name("db").expect("it is there").id).is_empty());
}
