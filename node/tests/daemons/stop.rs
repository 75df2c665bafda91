//! `rswarm stop` for tasks on another node.

use crate::sandbox::{Node, Sandbox, TIMEOUT, cluster};
use std::time::Instant;

/// The states of a service's tasks, the newest first.
fn states(node: &Node<'_>, service: &str) -> Vec<String> {
    let listed = node.rswarm(&["service", "ps", "--format", "{{.CurrentState}}", service]).success();
    listed.lines().map(str::to_owned).collect()
}

#[test]
fn a_stopped_task_exits_gracefully_and_is_replaced() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 1);
    let manager = &nodes[0];
    let create = ["service", "create", "--constraint", "node.role==worker", "--name"];
    manager.rswarm(&[&create[..], &["web", "rswarm/demo"]].concat()).success();
    assert_eq!(manager.rswarm(&["stop", "web.1"]).success(), "web.1\n");
    manager.until("another task runs", |node| {
        let states = states(node, "web");
        states.len() == 2 && states[0].starts_with("Running") && states[1].starts_with("Complete")
    });

    let stubborn = ["stubborn", "--stop-grace-period", "2m", "rswarm/demo", "--ignore-sigterm"];
    manager.rswarm(&[&create[..], &stubborn].concat()).success();
    let started_at = Instant::now();
    manager.rswarm(&["container", "stop", "--timeout", "1", "stubborn.1"]).success();
    assert!(started_at.elapsed() < TIMEOUT, "--timeout did not override the grace period");
    manager.until("it was killed", |node| {
        states(node, "stubborn").last().is_some_and(|state| state.starts_with("Failed"))
    });
    manager.rswarm(&["stop", "web"]).rejected(1, &["no such task: web"]);
}
