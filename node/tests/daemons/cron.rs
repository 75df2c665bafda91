//! Cron jobs on real daemons.

use crate::sandbox::{CommandOutput, Node, Sandbox, cluster};
use rswarm_cli::output::units::now_ms;
use rswarm_control::model::{CronJob, CronRun, CronRunState};
use std::time::Duration;

/// A job that prints a line and succeeds.
const VERSION: &str = "--entrypoint /rswarm rswarm/demo version";

fn run(node: &Node<'_>, line: &str) -> CommandOutput {
    let words = rswarm_formats::short::split(line).expect("closed quotes");
    node.rswarm(&Vec::from_iter(words.iter().map(String::as_str)))
}

fn job(node: &Node<'_>, name: &str) -> Option<CronJob> {
    node.call(async |mut client| client.cron_job(name).await.ok())
}

/// Waits until a cron job has succeeded, and returns its only run.
fn only_run(node: &Node<'_>, name: &str) -> CronRun {
    node.until("the run succeeds", |node| job(node, name).is_some_and(|job| job.succeeded > 0));
    let [run] = job(node, name).expect("it exists").history.try_into().expect("exactly one run");
    assert_eq!((run.state, run.manual), (CronRunState::Succeeded, false));
    run
}

#[test]
fn a_cron_job_is_run_updated_suspended_and_removed() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = &sandbox.manager("n1");
    run(node, "cron create --name report --schedule '0 0 30 2 *' rswarm/demo").rejected(1, &["0 0 30 2 *"]);
    let created = run(
        node,
        &format!("cron create --name report --schedule '30 2 1 1 *' --timezone Asia/Tokyo {VERSION}"),
    );
    assert_eq!(created.err.matches("-01-01 02:30:00 JST").count(), 3, "{created}");
    run(node, "cron logs report").rejected(1, &["has not run yet"]);

    let output = run(node, "cron run report").success();
    assert_eq!(output.matches("Client:").count(), 1, "{output}");
    assert_eq!(run(node, "cron logs -f --raw report").success(), output);
    assert_eq!(run(node, "service ls -q").success(), "");
    assert_eq!(run(node, "status -f {{.Services}}").success(), "0\n");
    let first = run(node, "service ls --runs --format {{.Name}}").success();

    run(node, "cron update --entrypoint '' --args '--fail-at-start --exit-code 7' report").success();
    run(node, "cron run report").rejected(1, &["failed"]);
    assert_eq!(run(node, &format!("cron logs --raw {first}")).success(), output);
    for line in ["cron ls", "why --type cron report", "status", "events --since 1h --filter cron=report"] {
        node.until(line, |node| {
            run(node, line).out.lines().any(|it| it.contains("report") && it.contains("fail"))
        });
    }
    assert_eq!(
        run(node, "inspect -f '{{range .History}}{{.State}} {{end}}' report").success(),
        "succeeded failed \n"
    );

    run(node, "cron update --args '' report").success();
    let active = run(node, "cron run -d report").success();
    run(node, "cron run report").rejected(1, &[active.trim()]);
    for (verb, state) in [("suspend", "suspended\n"), ("resume", "running\n")] {
        run(node, &format!("cron {verb} report")).success();
        assert_eq!(run(node, "cron ls --format {{.State}}").success(), state);
    }
    run(node, "cron rm report").success();
    for line in ["cron ls -q", "service ls --runs -q", "ps -q"] {
        node.until(line, |node| run(node, line).success().is_empty());
    }
}

#[test]
fn runs_start_on_time_and_once_even_if_the_leader_dies() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut nodes = cluster(&sandbox, 3, 0);
    nodes[0].until("all vote", |node| run(node, "status").out.contains("tolerates 1 failure"));
    let leader = run(&nodes[0], "status -f {{.LeaderID}}").success();
    let leader =
        nodes.remove(nodes.iter().position(|node| node.node_id() == leader.trim()).expect("a leader"));
    let node = &nodes[0];
    let create = format!("cron create --constraint node.id=={}", node.node_id());
    let schedule_soon = |name: &str| {
        let second = now_ms() / 1000 + 4;
        run(node, &format!("{create} --name {name} --schedule '{} * * * * *' {VERSION}", second % 60))
            .success();
        second * 1000
    };
    let assert_starts = |name: &str, due_ms: u64, limit: Duration| {
        let run = only_run(node, name);
        let delay = run.started_at.expect("it has started").since(run.scheduled_at);
        eprintln!("{name}: the run started after {delay:?}");
        assert!(run.scheduled_at.0 == due_ms && delay <= limit, "{run:?}");
    };
    // The limits allow for a busy test machine.
    assert_starts("idle", schedule_soon("idle"), Duration::from_secs(2));

    let talk = "rswarm/demo --print-every 100ms --fail-after 6s --exit-code 0";
    run(node, &format!("{create} --name long --schedule @yearly {talk}")).success();
    std::thread::scope(|scope| {
        let followed = scope.spawn(|| run(node, "cron run long"));
        let due_ms = schedule_soon("failover");
        node.until("one second is left", |_| now_ms() + 1000 >= due_ms);
        drop(leader);
        assert_starts("failover", due_ms, Duration::from_secs(8));
        let followed = followed.join().expect("no panic").success();
        assert!(followed.lines().count() > 10, "{followed}");
        assert_eq!(followed, run(node, "cron logs --raw long").success());
    });
}
