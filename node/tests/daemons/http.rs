//! HTTP ingress: a real daemon with its gateway in a sandbox.

mod cases;
mod protection;

use crate::sandbox::{self, Node, Sandbox};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

/// The status line of the response to `GET /`.
fn status_line(sandbox: &Sandbox, host: &str) -> String {
    sandbox.exchange(80, "GET /", host).lines().next().unwrap_or_default().to_owned()
}

/// Creates a cluster whose service `web` serves `a.test`.
fn serve(sandbox: &Sandbox, node: &Node<'_>) {
    node.init("127.0.0.1").success();
    node.rswarm(&["service", "create", "-q", "--name", "web", "--http", "a.test", "rswarm/demo"]).success();
    node.until("the service responds", |_| status_line(sandbox, "a.test") == "HTTP/1.1 200 OK");
}

#[test]
fn a_route_reaches_its_service_and_the_gateway_outlives_the_daemon() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut node = sandbox.manager("n1");
    assert_eq!(status_line(&sandbox, "a.test"), "", "without a route, port 80 is free");
    node.rswarm(&["service", "create", "-q", "--name", "web", "--http", "a.test", "rswarm/demo"]).success();
    node.until("the service responds", |_| status_line(&sandbox, "a.test") == "HTTP/1.1 200 OK");
    assert_eq!(status_line(&sandbox, "b.test"), "HTTP/1.1 404 Not Found");
    node.rswarm(&["service", "create", "--name", "other", "--http", "A.test", "rswarm/demo"])
        .rejected(1, &["service web already serves a.test"]);
    let why = node.rswarm(&["http", "why", "http://a.test/x"]).success();
    assert_eq!(why, "a.test routes to service web, port 80.\n");

    node.stop();
    assert_eq!(status_line(&sandbox, "b.test"), "HTTP/1.1 404 Not Found", "the gateway is still there");
    node.start();
    node.until("the service responds again", |_| status_line(&sandbox, "a.test") == "HTTP/1.1 200 OK");

    node.rswarm(&["service", "rm", "web"]).success();
    node.until("port 80 is free again", |_| status_line(&sandbox, "a.test").is_empty());
}

#[test]
fn traefik_labels_apply_only_while_enabled() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let rule = "traefik.http.routers.web.rule=Host(`a.test`)";
    let port = "traefik.http.services.web.loadbalancer.server.port=80";
    node.rswarm(&["service", "create", "-q", "--name", "web", "-l", rule, "-l", port, "rswarm/demo"])
        .success();
    assert_eq!(status_line(&sandbox, "a.test"), "");
    node.rswarm(&["http", "enable"]).success();
    node.until("the service responds", |_| status_line(&sandbox, "a.test") == "HTTP/1.1 200 OK");
    node.rswarm(&["http", "disable"]).success();
    node.until("port 80 is free again", |_| status_line(&sandbox, "a.test").is_empty());
}

#[test]
fn no_request_fails_during_an_update() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let create = ["service", "create", "-q", "--name", "web", "--replicas", "2", "--http", "a.test"];
    node.rswarm(&[&create[..], &["rswarm/demo"]].concat()).success();
    node.until("the service responds", |_| status_line(&sandbox, "a.test") == "HTTP/1.1 200 OK");
    let is_done = AtomicBool::new(false);
    let responses = std::thread::scope(|scope| {
        let client = || {
            let mut responses = Vec::new();
            while !is_done.load(Ordering::Relaxed) {
                responses.push(status_line(&sandbox, "a.test"));
            }
            responses
        };
        let clients = [scope.spawn(client), scope.spawn(client)];
        let updated = node.rswarm(&["service", "update", "-q", "--update-monitor", "1s", "--force", "web"]);
        is_done.store(true, Ordering::Relaxed);
        updated.success();
        clients.map(|client| client.join().expect("the thread does not panic")).concat()
    });
    let failed: Vec<&String> = responses.iter().filter(|response| *response != "HTTP/1.1 200 OK").collect();
    assert!(failed.is_empty() && responses.len() > 10, "{} of {}: {failed:?}", failed.len(), responses.len());
}

#[test]
fn requests_are_counted_by_revision_and_optionally_logged() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.daemon("n1");
    serve(&sandbox, &node);
    let set = node.rswarm(&["http", "update", "--trusted-add", "127.0.0.0/8", "--access-log"]).success();
    assert_eq!(set, "Trusted proxies: 127.0.0.0/8\nAccess log: on\n");
    node.until("the access log has a request", |node| {
        status_line(&sandbox, "a.test");
        node.log().contains("\"service\":\"web\"")
    });
    let format = "{{.Service}} {{.Revision}} {{.ErrorRate}}";
    let counts = node.rswarm(&["http", "stats", "--format", format]).success();
    // The service's first requests may have come before its task, and then they have no revision.
    let is_counted =
        |line: &str| line.starts_with("web ") && !line.contains("--") && line.ends_with(" 0.00 %");
    assert!(counts.lines().any(is_counted), "{counts}");
}

#[test]
fn a_request_to_another_node_outlives_both_daemons() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut nodes = sandbox::cluster(&sandbox, 1, 1);
    let backend_node = nodes[1].node_id();
    // The nodes share the sandbox's port 80.
    nodes[0].rswarm(&["node", "update", "--http=false", &backend_node]).success();
    let constraint = format!("node.id=={backend_node}");
    let create =
        ["service", "create", "-q", "--name", "web", "--constraint", &constraint, "--http", "a.test"];
    nodes[0].rswarm(&[&create[..], &["rswarm/demo"]].concat()).success();
    nodes[0].until("the service responds", |_| status_line(&sandbox, "a.test") == "HTTP/1.1 200 OK");
    let listed = nodes[0].rswarm(&["http", "ls"]);
    assert!(listed.err.contains("HTTP is disabled on"), "{listed}");
    // The network's first address is used until both nodes know the gateway's own address.
    nodes[0].until("the gateway connects from its own address", |_| {
        let response = sandbox.exchange(80, "GET /", "a.test");
        response.lines().any(|line| line.starts_with("client: ") && !line.ends_with(".1"))
    });
    let response = std::thread::scope(|scope| {
        // The gateway never retries a POST.
        let pending = scope.spawn(|| sandbox.exchange(80, "POST /slow?ms=8000", "a.test"));
        for node in &mut nodes {
            node.stop();
            node.start();
        }
        pending.join().expect("the thread does not panic")
    });
    assert!(response.starts_with("HTTP/1.1 200 OK"), "{response}");
}

#[test]
fn new_connections_are_made_while_no_daemon_runs() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut node = sandbox.daemon("n1");
    serve(&sandbox, &node);
    // Concurrent requests need separate connections, and a POST is never retried.
    let all_succeed = || {
        std::thread::scope(|scope| {
            let request =
                || sandbox.exchange(80, "POST /slow?ms=500", "a.test").starts_with("HTTP/1.1 200 OK");
            let pending: Vec<_> = (0..5).map(|_| scope.spawn(request)).collect();
            pending.into_iter().all(|pending| pending.join().expect("the thread does not panic"))
        })
    };
    // The gateway gets its sockets soon after its table.
    let deadline = Instant::now() + sandbox::TIMEOUT;
    loop {
        node.stop();
        let succeeded = all_succeed();
        node.start();
        if succeeded {
            break;
        }
        assert!(Instant::now() < deadline, "requests fail without a daemon");
    }
}

/// The PIDs of the sandbox's gateways.
fn gateways(sandbox: &Sandbox) -> Vec<i32> {
    let is_gateway = |pid: &i32| {
        let cmdline = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        cmdline.split(|byte| *byte == 0).any(|arg| arg == b"serve-http")
    };
    sandbox.processes().into_iter().filter(is_gateway).collect()
}

/// The gateway's PID, once the gateways that it has replaced have exited.
fn current_gateway(sandbox: &Sandbox, node: &Node<'_>) -> i32 {
    node.until("only one gateway runs", |_| gateways(sandbox).len() == 1);
    gateways(sandbox)[0]
}

#[test]
fn a_gateway_is_isolated_from_its_daemon_and_restarted_when_killed() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.daemon("n1");
    let daemon = node.child.as_ref().expect("the process is running").id();
    // The packaged systemd unit also adjusts the daemon's OOM score.
    std::fs::write(format!("/proc/{daemon}/oom_score_adj"), "321").expect("everybody may raise it");
    serve(&sandbox, &node);
    let first = current_gateway(&sandbox, &node);
    let read = |name: &str| {
        std::fs::read_to_string(format!("/proc/{first}/{name}")).expect("the process is running")
    };
    assert_eq!(read("oom_score_adj").trim(), "0");
    assert!(!read("environ").contains("PATH="), "variables may be secrets");
    let limits = read("limits");
    let dumps = limits.lines().find(|line| line.starts_with("Max core file size")).expect("a limit");
    assert_eq!(dumps.split_whitespace().nth(4), Some("1"), "its keys would be in a core dump");
    let filter = "Seccomp:\t2";
    assert!(read("status").lines().any(|line| line == filter), "the gateway needs a seccomp filter");
    let link = |pid: u32, name: &str| {
        std::fs::read_link(format!("/proc/{pid}/{name}")).expect("it runs, and the test is root")
    };
    let pid = u32::try_from(first).expect("a process id");
    assert!(link(pid, "root").ends_with("gateway"), "the gateway needs its own root directory");
    assert_ne!(link(pid, "ns/net"), link(daemon, "ns/net"), "the gateway could reach abstract sockets");
    // Some machines have no cgroups.
    let groups = read("cgroup");
    assert!(sandbox.cgroups().is_empty() || groups.contains("/n1/gateway"), "{groups}");

    let first = nix::unistd::Pid::from_raw(first);
    nix::sys::signal::kill(first, nix::sys::signal::Signal::SIGKILL).expect("the process is running");
    node.until("another gateway responds", |_| status_line(&sandbox, "a.test") == "HTTP/1.1 200 OK");
}

#[test]
fn a_gateway_that_hangs_is_replaced() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut node = sandbox.daemon("n1");
    serve(&sandbox, &node);
    if sandbox.cgroups().is_empty() {
        return rswarm_testing::skip!("this machine has no cgroups");
    }
    let first = current_gateway(&sandbox, &node);
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(first), nix::sys::signal::Signal::SIGSTOP)
        .expect("the process is running");
    node.stop();
    node.start();
    node.until("another gateway runs", |_| gateways(&sandbox).iter().any(|pid| *pid != first));
    node.until("it serves", |_| status_line(&sandbox, "a.test") == "HTTP/1.1 200 OK");
}

#[test]
fn leaving_the_cluster_removes_the_gateway_cgroup() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.daemon("n1");
    serve(&sandbox, &node);
    node.rswarm(&["service", "rm", "web"]).success();
    node.until("the gateway has exited", |_| gateways(&sandbox).is_empty());
    node.rswarm(&["leave", "--force"]).success();
    let left: Vec<_> = sandbox.cgroups().into_iter().filter(|group| group.ends_with("gateway")).collect();
    assert!(left.is_empty(), "{left:?}");
}

#[test]
fn a_node_with_http_disabled_serves_no_requests() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.daemon("n1");
    serve(&sandbox, &node);
    node.rswarm(&["node", "update", "--http=false", "self"]).success();
    node.until("port 80 is free", |_| status_line(&sandbox, "a.test").is_empty());
    let listed = node.rswarm(&["http", "ls"]);
    assert!(listed.err.contains("requests are served by no node"), "{listed}");
    node.rswarm(&["node", "update", "--http", "self"]).success();
    node.until("the service responds again", |_| status_line(&sandbox, "a.test") == "HTTP/1.1 200 OK");
}
