//! Scaling to zero: a request starts an idle service, and waits for it.

use crate::sandbox::{self, Node, Sandbox};
use std::time::{Duration, Instant};

/// Creates a service for `NAME.test` that listens 100 ms after it starts, and stops after an idle second.
fn create(node: &Node<'_>, name: &str, node_id: &str) {
    for command in [
        format!(
            "service create -q --name {name} --http {name}.test --constraint node.id=={node_id} --no-healthcheck rswarm/demo --start-delay 100ms"
        ),
        format!("service autoscale {name} --min 0 --max 1 --idle-timeout 1s --scale-down-delay 0s"),
    ] {
        node.rswarm(&Vec::from_iter(command.split(' '))).success();
    }
}

fn wait_until_idle(node: &Node<'_>) {
    node.until("all services are idle", |node| {
        let listed = node.rswarm(&["service", "ls", "--format", "{{.Replicas}}"]);
        listed.code == 0 && listed.out.lines().all(|line| line.starts_with("0/0"))
    });
}

/// Sends a request that the gateway cannot retry once a task has it.
fn post(sandbox: &Sandbox, name: &str) {
    let response = sandbox.exchange(80, "POST /slow?ms=0", &format!("{name}.test"));
    assert!(response.starts_with("HTTP/1.1 200 "), "{name}: {response}");
}

fn post_at_once(sandbox: &Sandbox, name: &str, requests: usize) {
    std::thread::scope(|scope| (0..requests).for_each(|_| drop(scope.spawn(|| post(sandbox, name)))));
}

#[test]
fn simultaneous_requests_start_one_task_but_none_of_a_stopped_service() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    create(&node, "web", &node.node_id());
    wait_until_idle(&node);
    let tasks = || node.rswarm(&["service", "ps", "-q", "web"]).out;
    let before = tasks();
    post_at_once(&sandbox, "web", 500);
    assert_eq!(tasks().lines().filter(|task| !before.contains(task)).count(), 1);

    node.rswarm(&["service", "scale", "web=0"]).success();
    wait_until_idle(&node);
    let response = sandbox.exchange(80, "GET /", "web.test");
    assert!(response.starts_with("HTTP/1.1 503 ") && !response.contains("retry-after"), "{response}");
}

#[test]
fn no_first_request_is_lost_when_the_leader_dies() {
    wake_while_the_leader_dies(2, 1);
}

#[test]
#[ignore = "takes minutes; the job `tests` of .ci/full runs it"]
fn none_of_ten_thousand_first_requests_is_lost() {
    wake_while_the_leader_dies(20, 5);
}

/// In each round, wakes each service with 100 simultaneous requests.
fn wake_while_the_leader_dies(services: usize, rounds: usize) {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut nodes = sandbox::cluster(&sandbox, 3, 0);
    // The nodes share the sandbox's port 80.
    for other in [0, 2] {
        nodes[0].rswarm(&["node", "update", "--http=false", &nodes[other].node_id()]).success();
    }
    let names: Vec<String> = (0..services).map(|number| format!("web{number}")).collect();
    names.iter().for_each(|name| create(&nodes[0], name, &nodes[2].node_id()));
    for _ in 0..rounds {
        wait_until_idle(&nodes[1]);
        if let Some(mut leader) = nodes[0].child.take() {
            leader.kill().and_then(|()| leader.wait()).expect("the leader runs");
        }
        names.iter().for_each(|name| post_at_once(&sandbox, name, 100));
    }
}

#[test]
#[ignore = "needs an otherwise idle machine; the job `tests` of .ci/full runs it"]
fn the_first_response_arrives_within_300_ms() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = sandbox::cluster(&sandbox, 1, 1);
    let names = ["a", "b", "c", "d", "e"];
    let worker = nodes[1].node_id();
    nodes[0].rswarm(&["node", "update", "--http=false", &worker]).success();
    names.iter().for_each(|name| create(&nodes[0], name, &worker));
    wait_until_idle(&nodes[0]);
    let mut times = names.map(|name| {
        let started = Instant::now();
        post(&sandbox, name);
        started.elapsed()
    });
    println!("first responses after {times:?}");
    times.sort();
    assert!(times[2] < Duration::from_millis(300), "the median is {:?}", times[2]);
}
