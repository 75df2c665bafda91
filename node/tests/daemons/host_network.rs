//! Containers on the host network of a real daemon in a sandbox.

use crate::sandbox::Sandbox;

/// The response of a web server on port 80 of the sandbox's loopback device; empty if nothing listens there.
fn get(sandbox: &Sandbox) -> String {
    sandbox.exchange(80, "GET /", "x")
}

#[test]
fn a_global_service_on_the_host_network_listens_on_the_node() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut node = sandbox.manager("n1");
    let create = ["service", "create", "--mode", "global", "--network", "host", "--name", "agent"];
    node.rswarm(&[&create[..], &["--publish", "80", "rswarm/demo"]].concat())
        .rejected(1, &["network host: port 80 cannot be published"]);
    let port = "published=80,target=80,mode=host";
    let created = node.rswarm(&[&create[..], &["--publish", port, "rswarm/demo"]].concat());
    assert!(created.err.contains("the container listens directly on the node"), "{created}");
    created.success();
    node.until("the agent responds on its node", |_| get(&sandbox).starts_with("HTTP/1.1 200"));
    let rendered = node.rswarm(&["service", "inspect", "--pretty", "agent"]).success();
    assert!(rendered.lines().any(|line| line == "Networks:\thost"), "{rendered}");

    // A restarted daemon finds the container as it is.
    node.stop();
    node.start();
    assert!(get(&sandbox).starts_with("HTTP/1.1 200"));

    let moved = ["--network-rm", "host", "--network-add", "default", "--publish-rm", "80", "agent"];
    node.rswarm(&[&["service", "update", "-q", "--update-monitor", "1s"], &moved[..]].concat()).success();
    node.until("nothing is left on the node's network", |_| get(&sandbox).is_empty());
    node.rswarm(&["service", "rm", "agent"]).success();
}
