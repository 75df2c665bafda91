//! Canaries and ordered services on a real daemon.

use crate::sandbox::{CommandOutput, Node, Sandbox};
use std::time::Duration;

const CREATE: &str = "service create -d --name web --http a.test --update-monitor 1s rswarm/demo";

fn run(node: &Node<'_>, line: &str) -> CommandOutput {
    let words = rswarm_formats::short::split(line).expect("closed quotes");
    node.rswarm(&Vec::from_iter(words.iter().map(String::as_str)))
}

fn responds(sandbox: &Sandbox, status: u16) -> bool {
    sandbox.exchange(80, "GET /", "a.test").starts_with(&format!("HTTP/1.1 {status}"))
}

/// Runs a command while requests arrive. Also returns how many of them failed.
fn run_under_load(sandbox: &Sandbox, node: &Node<'_>, line: &str) -> (CommandOutput, usize) {
    std::thread::scope(|scope| {
        let command = scope.spawn(|| run(node, line));
        let mut failed = 0;
        while !command.is_finished() {
            failed += usize::from(!responds(sandbox, 200));
            std::thread::sleep(Duration::from_millis(5));
        }
        (command.join().expect("the command does not panic"), failed)
    })
}

#[test]
fn a_canary_that_returns_errors_is_rolled_back_and_a_good_one_is_promoted() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = &sandbox.manager("n1");
    run(node, CREATE).success();
    node.until("the service responds", |_| responds(&sandbox, 200));
    let running = || run(node, "service ps -q -f desired-state=running web").success();
    let stable = running();
    let bad = "service update --args '--status 500' --canary 10% --canary-duration 5m --timeout 50s web";
    run_under_load(&sandbox, node, bad).0.rejected(4, &["canary rolled back"]);
    let why = run(node, "why web").success();
    assert!(why.contains("stable: ") && why.contains("canary: "), "{why}");
    assert_eq!(running(), stable);

    let (good, failed) =
        run_under_load(&sandbox, node, "service update --force --canary 80% --canary-duration 4s web");
    good.success();
    assert_eq!(failed, 0);
}

#[test]
fn a_stack_canary_without_traffic_is_inconclusive_and_a_rollback_can_skip_it() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = &sandbox.manager("n1");
    let file = sandbox.path("shop.yaml");
    let deploy = |mark: u32, canary: &str, options: &str| {
        let service =
            format!("image: rswarm/demo, environment: [A={mark}], x-http: a.test, x-canary: {{{canary}}}");
        std::fs::write(&file, format!("services: {{web: {{{service}}}}}")).expect("a writable directory");
        run(node, &format!("stack deploy {options} -c {} shop", file.display()))
    };
    let phase = || {
        run(node, "service inspect -f '{{with .UpdateStatus.Canary}}{{.Phase}}{{end}}' shop_web").success()
    };
    deploy(1, "weight: 10%", "-d").success();
    deploy(2, "weight: 10%, duration: 1s", "").rejected(7, &["inconclusive", "service promote"]);
    assert!(run(node, "status").out.contains("inconclusive"));
    deploy(3, "weight: 0%, replicas: all", "").success();
    run(node, "service promote -d shop_web").success();
    assert_eq!(phase(), "standby\n");
    run(node, "stack rollback -d --to 2 --no-canary shop").success();
    assert_eq!(phase(), "\n");
}

#[test]
fn ordered_slots_have_stable_hostnames() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = &sandbox.manager("n1");
    run(
        node,
        "service create -d --name db --order slots --slots-from 0 --replicas 2 --http a.test rswarm/demo",
    )
    .success();
    for hostname in ["db-0", "db-1"] {
        node.until(hostname, |_| sandbox.exchange(80, "GET /", "a.test").contains(hostname));
    }
    run(node, "service update --update-order start-first db").rejected(1, &["stop-first"]);
}
