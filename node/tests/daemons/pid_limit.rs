//! A task that hits its PID limit is reported with the fix.

use crate::sandbox::Sandbox;

#[test]
fn a_task_at_its_pid_limit_is_reported_until_the_limit_is_raised() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    node.rswarm(&[
        "service",
        "create",
        "--name",
        "web",
        "--limit-pids",
        "20",
        "-p",
        "8080:80",
        "rswarm/demo",
    ])
    .success();
    node.until("it has tried", |_| !sandbox.exchange(8080, "GET /threads?count=40", "web").is_empty());
    let warning = "has hit its limit of 20 processes and threads: raise it with --limit-pids, or add --init";
    node.until("`status` reports it", |node| node.rswarm(&["status"]).out.contains(warning));
    assert!(node.rswarm(&["why", "web"]).success().contains(warning));
    node.rswarm(&["service", "update", "--limit-pids", "200", "web"]).success();
    node.until("the warning is gone", |node| !node.rswarm(&["status"]).out.contains("--limit-pids"));
}
