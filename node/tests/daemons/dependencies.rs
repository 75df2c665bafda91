//! Services that wait for others, on a real daemon.

use crate::sandbox::{Node, Sandbox, cluster};

/// Asks the web server on port 80 of the room's loopback device for a page. Returns whether it answers.
fn ask(sandbox: &Sandbox, path: &str) -> bool {
    sandbox.exchange(80, &format!("GET {path}"), "x").starts_with("HTTP/1.1 200")
}

fn states(node: &Node<'_>, service: &str) -> Vec<String> {
    let listed = node.rswarm(&["service", "ps", "--format", "{{.CurrentState}}", service]).done();
    listed.lines().map(str::to_owned).collect()
}

#[test]
fn a_service_has_no_tasks_before_the_other_is_healthy_and_never_waits_again() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut nodes = cluster(&sandbox, 1, 0);
    let node = &mut nodes[0];
    let checked = ["--health-http", "/healthz:80", "--health-interval", "200ms"];
    let patient = ["--health-start-period", "1h", "--health-start-interval", "200ms"];
    let db = ["service", "create", "-d", "--name", "db", "--network", "host"];
    let db = [&db[..], &checked, &patient, &["rswarm/demo", "--unhealthy"]].concat();
    let web = ["service", "create", "-d", "--name", "web", "--depends-on", "db=healthy", "rswarm/demo"];
    let rejected = node.rswarm(&web);
    assert!(rejected.err.contains("no such service: db, on which web depends"), "{rejected}");
    node.rswarm(&db).done();
    node.rswarm(&web).done();
    node.until("the other runs", |node| {
        ask(&sandbox, "/") && states(node, "db").iter().any(|state| state.contains("health: starting"))
    });

    let listed = node.rswarm(&["service", "ps", "web"]);
    assert!(listed.err.contains("web waits for db to be healthy"), "{listed}");
    assert!(states(node, "web").is_empty(), "{listed}");
    let why = node.rswarm(&["why", "web"]).done();
    assert!(why.starts_with("Service web waits for db to be healthy."), "{why}");
    let waited = node.rswarm(&["service", "update", "--label-add", "a=b", "--timeout", "1s", "web"]);
    waited.rejected(6, &["waits for db to be healthy"]);
    // A new leader continues to hold it.
    node.stop();
    node.start();
    node.until("there is a leader", |node| node.rswarm(&["service", "ls"]).code == 0);
    assert!(states(node, "web").is_empty());

    assert!(ask(&sandbox, "/healthy"));
    let runs = |node: &Node<'_>, count: usize| {
        let states = states(node, "web");
        states.len() == count && states.iter().all(|state| state.starts_with("Running"))
    };
    node.until("it starts", |node| runs(node, 1));
    node.rswarm(&["service", "rm", "db"]).done();
    node.rswarm(&["service", "scale", "-d", "web=2"]).done();
    node.until("it grows without the other", |node| runs(node, 2));
    node.rswarm(&["service", "rm", "web"]).done();
}
