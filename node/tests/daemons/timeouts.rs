//! Managers with `patient = true`, the setting for slow or distant managers.

use std::fs;
use std::time::{Duration, Instant};

use crate::sandbox::{Node, Sandbox};
use nix::sys::signal::Signal;

/// More than twice the default election timeout.
const LEADER_PAUSE: Duration = Duration::from_millis(900);

fn term(node: &Node<'_>) -> String {
    node.rswarm(&["status", "--format", "{{.LeaderID}} {{.Term}}"]).success()
}

#[test]
fn patient_managers_keep_a_paused_leader_and_replace_a_killed_one() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut nodes: Vec<Node<'_>> = ["n1", "n2", "n3"].map(|name| sandbox.machine(name)).into();
    for node in &mut nodes {
        fs::write(node.config(), "patient = true\n").expect("a file");
        node.start();
    }
    nodes[0].init("127.0.0.1").success();
    let token = nodes[0].token("manager");
    for (node, ip) in nodes[1..].iter().zip(["127.0.0.2", "127.0.0.3"]) {
        node.join(&token, "127.0.0.1:2377", ip).success();
    }
    let before = term(&nodes[1]);
    assert!(before.starts_with(&nodes[0].node_id()), "the bootstrap node leads: {before}");

    let started_at = Instant::now();
    nodes[0].signal(Signal::SIGSTOP);
    while started_at.elapsed() < LEADER_PAUSE {
        // The status command reads only the state of this manager.
        assert_eq!(term(&nodes[2]), before, "after {:?}", started_at.elapsed());
    }
    nodes[0].signal(Signal::SIGCONT);
    nodes[1]
        .rswarm(&["service", "create", "--detach", "--name", "first", "--replicas", "0", "rswarm/demo"])
        .success();
    assert_eq!(term(&nodes[1]), before, "nobody called for an election");

    nodes[0].signal(Signal::SIGKILL);
    let started_at = Instant::now();
    nodes[1]
        .rswarm(&["service", "create", "--detach", "--name", "second", "--replicas", "0", "rswarm/demo"])
        .success();
    let took = started_at.elapsed();
    println!("a write sent as the leader was killed took {took:.1?}");
    assert!(took > Duration::from_millis(900), "an election began too early: {took:?}");
    let listed = nodes[2].rswarm(&["service", "ls", "--format", "{{.Name}}"]).success();
    assert_eq!(listed.lines().collect::<Vec<_>>(), ["first", "second"]);
}
