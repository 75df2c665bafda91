//! A migration that has started finishes, and runs again only on request. The image `work` takes ten seconds.

use super::*;

/// A project whose second migration has just started.
fn migrating() -> Shop {
    let mut shop = Shop::deployed();
    shop.run(Request::ApplySet(project(2, "work", "app")), 2);
    assert_eq!(shop.running("migrate"), [2]);
    shop
}

/// The mark and the state of each run.
fn runs(shop: &Shop) -> Vec<(u32, Observed)> {
    let mut tasks: Vec<_> = shop.world.state.tasks_of(shop.service("migrate").id).collect();
    tasks.sort_by_key(|task| task.meta.number);
    tasks.iter().map(|task| (mark_of(&task.spec), task.observed)).collect()
}

fn completed(marks: &[u32]) -> Vec<(u32, Observed)> {
    marks.iter().map(|mark| (*mark, Observed::Completed)).collect()
}

#[test]
fn a_deployment_waits_for_the_run_and_says_so() {
    let mut shop = migrating();
    let waits = shop.deploy(project(3, "work", "app"));
    shop.pass(2);
    assert_eq!(shop.status(waits[0]).reason, "waits for the current run of migrate to finish");
    let problems = rswarm_control::report::problems::collect_problems(&shop.world.state, shop.world.now);
    assert!(problems.iter().any(|problem| problem.message.contains("--interrupt")), "{problems:?}");

    shop.world.new_leader();
    assert_eq!(shop.finish(&waits), [Stage::Succeeded; 2]);
    assert_eq!(runs(&shop), completed(&[1, 2, 3]));
}

#[test]
fn a_restart_waits_for_the_run_and_then_for_its_own() {
    let mut shop = migrating();
    let waits = shop.submit(&shop.restart("migrate"), &["migrate"], true);
    assert_eq!(shop.finish(&waits), [Stage::Succeeded]);
    assert_eq!(runs(&shop), completed(&[1, 2, 2]));
}

#[test]
fn each_request_can_interrupt_the_run() {
    let interrupt = RequestOptions { interrupts: true, ..RequestOptions::default() };
    let deployment = Request::ApplySet(project(3, "done", "app"));
    for request in
        [deployment, migrating().restart("migrate"), stack_rollback(None), service_rollback("migrate", None)]
    {
        for (options, end) in
            [(RequestOptions::default(), Observed::Completed), (interrupt, Observed::Shutdown)]
        {
            let mut shop = migrating();
            shop.run(request.clone().with_options(options), 30);
            assert_eq!(runs(&shop)[1], (2, end), "{request:?}");
        }
    }
}

#[test]
fn a_failed_attempt_ends_the_wait() {
    let mut shop = Shop::deployed();
    let mut retried = project(2, "work", "app");
    let restart = &mut Arc::make_mut(&mut retried.services[0].spec.task).restart;
    restart.condition = RestartCondition::OnFailure;
    restart.delay = Duration::ZERO;
    shop.run(Request::ApplySet(retried), 2);
    shop.run(Request::ApplySet(project(3, "done", "app")), 1);

    let attempt =
        shop.world.state.tasks_of(shop.service("migrate").id).find(|task| task.is_live()).map(|task| task.id);
    shop.world.exit(attempt.expect("it runs"), 1);
    shop.pass(30);
    assert_eq!(runs(&shop)[1..], [(2, Observed::Failed), (3, Observed::Completed)]);
}

#[test]
fn a_completed_migration_runs_again_only_on_request() {
    let redeployment = Request::ApplySet(project(2, "work", "app"));
    for (request, mark) in
        [(stack_rollback(None), 1), (service_rollback("migrate", None), 1), (redeployment, 2)]
    {
        for (reruns, marks) in [(false, &[1, 2][..]), (true, &[1, 2, mark])] {
            let mut shop = migrating();
            shop.pass(40);
            let request =
                request.clone().with_options(RequestOptions { reruns, ..RequestOptions::default() });
            let waits = shop.submit(&request, &["migrate", "web"], false);
            assert_eq!(shop.finish(&waits), [Stage::Succeeded; 2]);
            assert_eq!(runs(&shop), completed(marks), "{request:?}");
        }
    }
}

#[test]
fn after_a_rollback_the_old_files_change_nothing() {
    let mut shop = migrating();
    shop.run(stack_rollback(None), 40);
    shop.run(Request::ApplySet(project(1, "done", "app")), 10);
    assert_eq!(shop.outcomes(), ["succeeded", "superseded", "succeeded"]);
    assert_eq!(runs(&shop), completed(&[1, 2]));
    assert_eq!(shop.running("web"), [1, 1]);
}

#[test]
fn canceling_a_waiting_migration_does_not_release_its_dependents() {
    let mut labeled = migrating().service("migrate").spec.clone();
    labeled.labels.insert("team".into(), "shop".into());
    for request in [service_rollback("migrate", None), update(labeled)] {
        let mut shop = migrating();
        shop.run(Request::ApplySet(project(3, "done", "app")), 1);
        shop.run(request, 40);
        assert_eq!(shop.running("web"), [1, 1]);
    }
}

#[test]
fn pruning_waits_for_the_run_but_removing_the_stack_does_not() {
    let mut pruned = DeclaredSet { prune: true, ..project(3, "done", "app") };
    pruned.services.remove(0);
    pruned.services[0].spec.depends_on.clear();
    for is_removed in [false, true] {
        let mut shop = migrating();
        shop.run(Request::ApplySet(pruned.clone()), 3);
        assert_eq!(shop.running("migrate"), [2]);
        if is_removed {
            shop.run(Request::RemoveSet { owner: "shop".into() }, 0);
        } else {
            shop.pass(10);
        }
        assert!(shop.world.state.service_by_name("migrate").is_none());
    }
}

#[test]
fn a_rotation_reaches_the_next_run() {
    let mut shop = Shop::new();
    shop.set_password("old");
    shop.run(with_password(project(1, "done", "app")), 30);
    shop.set_password("new");
    shop.run(with_password(project(1, "done", "app")), 30);
    assert_eq!(runs(&shop), completed(&[1]));

    shop.run(shop.restart("migrate"), 10);
    assert_eq!(runs(&shop), completed(&[1, 1]));
    assert_eq!(shop.password_of("migrate"), "new");
}

#[test]
fn a_job_that_is_scaled_after_its_rollback_runs_only_the_added_slots() {
    let job = |mark| {
        let mode = Mode::ReplicatedJob { completions: 2, max_concurrent: 0, deadline: Duration::ZERO };
        ServiceSpec { mode, ..project(mark, "work", "app").services.remove(0).spec }
    };
    let mut shop = Shop::new();
    shop.run(Request::CreateService { spec: job(1), networks: Vec::new() }, 15);
    shop.run(update(job(2)), 15);
    shop.run(service_rollback("migrate", None), 3);
    assert_eq!(shop.running("migrate"), [0; 0]);
    assert_eq!(runs(&shop), completed(&[2, 2, 1, 1]));

    shop.run(Request::ScaleService { service: "migrate".into(), replicas: 3 }, 3);
    assert_eq!(shop.running("migrate"), [1]);
}

/// Adds a cron job that is due every minute, and waits for the migration.
fn with_report(mut set: DeclaredSet) -> Request {
    let mut report = set.services[1].clone();
    report.spec.name = "report".into();
    set.services.push(report);
    let schedule = Schedule { expressions: vec!["* * * * *".into()], timezone: String::new() };
    set.cron_jobs.insert("report".into(), CronSpec { schedule, ..CronSpec::default() });
    Request::ApplySet(set)
}

#[test]
fn rolling_back_a_failed_migration_takes_back_the_cron_jobs_that_wait_for_it() {
    let mut shop = Shop::new();
    shop.run(with_report(project(1, "done", "app")), 20);
    shop.run(with_report(project(2, "broken", "app")), 20);
    shop.run(service_rollback("migrate", None), 1);
    assert_eq!(mark_of(&shop.world.state.cron_job("report").expect("it is deployed").job.task), 1);
}

#[test]
fn an_isolated_restore_runs_no_migration_or_cron_job_until_it_is_resumed() {
    let mut shop = Shop::new();
    shop.world.submit(&with_report(project(1, "done", "app"))).expect("a valid project");
    shop.world
        .restore_on_new_machine(&shop.world.state.clone(), rswarm_control::admission::RestoreMode::Isolate);
    shop.nodes.iter().for_each(|node| shop.world.hear_if_powered(*node));
    let has_cron_run = |shop: &Shop| shop.world.state.services().any(|service| service.run_of.is_some());

    shop.pass(130);
    assert!(shop.world.state.tasks().all(|task| task.node.is_none()) && !has_cron_run(&shop));
    shop.run(Request::ResumeCluster { now: shop.world.wall_time() }, 70);
    assert_eq!(runs(&shop), completed(&[1]));
    assert!(has_cron_run(&shop));
}
