//! Projects and synced stacks, driven by histories. These state outcomes that the oracle leaves to the product.

use rswarm_model_tests::history;
use rswarm_model_tests::observation::{Cluster as _, Exit};
use rswarm_model_tests::run::Run;
use rswarm_model_tests::simulated::Simulated;

struct Shop(Run<Simulated>);

impl Shop {
    fn after(lines: &str) -> Self {
        let mut shop = Self(Run::new(Simulated::default()));
        shop.run(lines);
        shop
    }

    /// Runs steps that are separated by semicolons, and returns their transcript.
    #[track_caller]
    fn run(&mut self, lines: &str) -> String {
        self.0.transcript = Some(String::new());
        for step in history::parse(&lines.replace(';', "\n")).unwrap() {
            self.0.step(&step);
        }
        let transcript = self.0.transcript.take().unwrap();
        println!("{transcript}");
        assert!(self.0.oracle.verdicts.violations.is_empty());
        transcript
    }

    fn exit(&self) -> Exit {
        self.0.results.last().unwrap().0.exit
    }

    fn running(&mut self) -> String {
        let containers = self.0.cluster.snapshot().containers;
        let mut names: Vec<_> = containers
            .iter()
            .map(|container| format!("{}={}", container.service, container.image.version))
            .collect();
        names.sort();
        names.join(" ")
    }
}

#[test]
fn a_stopped_project_runs_nothing_and_repeats_no_migration() {
    let mut shop = Shop::after("up shop web=1 migrate=2 report=3; compose-stop shop");
    let stopped = shop.run("new-leader now; wait 660");
    assert!(!stopped.contains("starts") && !stopped.contains("status:"));

    let started = shop.run("compose-start shop; wait 130");
    assert!(started.contains("shop_web answers with [app:1]") && started.contains("report:3 on"));
    assert!(!started.contains("migrate:2 on"));
}

#[test]
fn starting_a_stopped_project_tries_its_failed_migration_again() {
    for options in ["", "job"] {
        let mut shop = Shop::after(&format!(
            "up shop web=1 migrate=2-crash {options}; wait 5; compose-stop shop; wait 5"
        ));
        let started = shop.run("compose-start shop");
        assert!(started.contains("ends: Failed"), "the command waits for a new attempt");
        assert_eq!(shop.exit(), Exit::Failed);
    }
}

#[test]
fn start_leaves_a_suspended_cron_job_alone() {
    let mut shop = Shop::after("up shop web=1 report=2; cron-suspend shop_report; compose-stop shop");
    assert!(!shop.run("compose-start shop; wait 130").contains("report:2 on"));
}

#[test]
fn the_old_version_of_a_stopped_service_does_not_run_during_the_next_migration() {
    let mut shop = Shop::after("up shop web=1 migrate=2; compose-stop shop");
    assert!(!shop.run("up shop web=3 migrate=4-slow").contains("app:1 on"));
    assert_eq!(shop.running(), "shop_web=3");
}

#[test]
fn a_failed_update_of_a_stopped_service_is_rolled_back() {
    let mut shop = Shop::after(
        "up shop web=1 auto-rollback; compose-stop shop; wait 660; up shop web=2-crash auto-rollback",
    );
    assert_eq!(shop.exit(), Exit::Failed);
    assert_eq!(shop.running(), "shop_web=1");
}

#[test]
fn a_failed_fix_keeps_the_services_that_were_added_before_a_rollback() {
    let mut shop = Shop::after(
        "sync-add ops; push shop web=1; push shop web=2; push shop web=2 api=3; service-rollback shop_web",
    );
    shop.run("push shop web=4-crash api=3; push shop web=5-crash api=3; wait 660");
    assert_eq!(shop.running(), "shop_api=3 shop_web=1");
}

#[test]
fn a_commit_that_was_rolled_back_leaves_nothing_to_undo() {
    let mut shop = Shop::after(
        "sync-add ops; push shop web=1; push shop web=2; push shop web=3-crash; sync-rollback ops",
    );
    assert_eq!(shop.exit(), Exit::Rejected);
    assert_eq!(shop.running(), "shop_web=2");
}

#[test]
fn reverting_a_failed_commit_clears_the_status() {
    let mut shop = Shop::after(
        "sync-add ops; push shop web=1 auto-rollback; push shop web=2-crash auto-rollback; wait 30",
    );
    assert!(!shop.run("push shop web=1 auto-rollback").contains("status:"));
}

#[test]
fn a_port_returns_if_the_stack_that_it_has_moved_to_fails() {
    let mut shop = Shop::after("sync-add ops; push shop web=1 api=2 port=8080; push blog api=3");
    shop.run("push blog web=4-crash api=3 port=8080 from=shop; wait 130; push-readme ops");
    assert_eq!(shop.running(), "blog_api=3 shop_api=2 shop_web=1");
    assert_eq!(shop.0.cluster.snapshot().ports[&8080].len(), 1);

    shop.run("push blog web=5 api=3 port=8080; sync-retry ops");
    assert_eq!(shop.running(), "blog_api=3 blog_web=5 shop_api=2");
}

#[test]
fn a_rotation_does_not_rerun_a_failed_migration() {
    let mut shop = Shop::after("up shop web=1 migrate=2-crash secret; wait 130");
    assert!(!shop.run("secret-update password value=3; wait 30").contains("starts"));

    shop.run("up shop web=1 migrate=2-crash secret");
    let migration = shop.0.cluster.world.state.service_by_name("shop_migrate").unwrap();
    assert_eq!(migration.spec.task.containers[0].options.secrets[0].version, 2);
}

#[test]
fn a_pruned_cron_job_finishes_its_run() {
    let mut shop = Shop::after("up shop web=1 report=2-slow; cron-run shop_report");
    let transcript = shop.run("up shop web=1 prune; wait 130");
    assert!(transcript.contains("ends: Completed") && transcript.contains("shop_report is removed"));
    assert!(!transcript.contains("ends: Stopped"));
}

#[test]
fn a_cron_job_runs_while_the_canary_of_its_dependency_waits() {
    let mut shop = Shop::after(
        "up shop web=1 report=2 api-after-web; up shop web=3 report=2 api-after-web canary=manual",
    );
    assert!(shop.run("wait 130").contains("ends: Completed"));
}
