//! Services that wait for others, on a real daemon.

use crate::sandbox::{Node, Sandbox, cluster};

/// Whether a GET request to port 80 in the sandbox succeeds.
fn get_succeeds(sandbox: &Sandbox, path: &str) -> bool {
    sandbox.exchange(80, &format!("GET {path}"), "x").starts_with("HTTP/1.1 200")
}

fn states(node: &Node<'_>, service: &str) -> Vec<String> {
    let listed = node.rswarm(&["service", "ps", "--format", "{{.CurrentState}}", service]).success();
    listed.lines().map(str::to_owned).collect()
}

#[test]
fn a_service_waits_for_a_healthy_dependency_only_before_its_first_start() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut nodes = cluster(&sandbox, 1, 0);
    let node = &mut nodes[0];
    let health_check = ["--health-http", "/healthz:80", "--health-interval", "200ms"];
    let long_start_period = ["--health-start-period", "1h", "--health-start-interval", "200ms"];
    let db = ["service", "create", "-d", "--name", "db", "--network", "host"];
    let db = [&db[..], &health_check, &long_start_period, &["rswarm/demo", "--unhealthy"]].concat();
    let web = ["service", "create", "-d", "--name", "web", "--depends-on", "db=healthy", "rswarm/demo"];
    let rejected = node.rswarm(&web);
    assert!(rejected.err.contains("no such service: db, on which web depends"), "{rejected}");
    node.rswarm(&db).success();
    node.rswarm(&web).success();
    node.until("db runs", |node| {
        get_succeeds(&sandbox, "/")
            && states(node, "db").iter().any(|state| state.contains("health: starting"))
    });

    let listed = node.rswarm(&["service", "ps", "web"]);
    assert!(listed.err.contains("web waits for db to be healthy"), "{listed}");
    assert!(states(node, "web").is_empty(), "{listed}");
    let why = node.rswarm(&["why", "web"]).success();
    assert!(why.starts_with("Service web waits for db to be healthy."), "{why}");
    let waited = node.rswarm(&["service", "update", "--label-add", "a=b", "--timeout", "1s", "web"]);
    waited.rejected(6, &["waits for db to be healthy"]);
    // The service stays blocked under a new leader.
    node.stop();
    node.start();
    node.until("there is a leader", |node| node.rswarm(&["service", "ls"]).code == 0);
    assert!(states(node, "web").is_empty());

    assert!(get_succeeds(&sandbox, "/healthy"));
    let runs = |node: &Node<'_>, count: usize| {
        let states = states(node, "web");
        states.len() == count && states.iter().all(|state| state.starts_with("Running"))
    };
    node.until("web starts", |node| runs(node, 1));
    node.rswarm(&["service", "rm", "db"]).success();
    node.rswarm(&["service", "scale", "-d", "web=2"]).success();
    node.until("web scales up without db", |node| runs(node, 2));
    node.rswarm(&["service", "rm", "web"]).success();
}
