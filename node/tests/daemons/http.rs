//! HTTP from outside: a real daemon with its gateway, in a network of the test's own.

mod cases;
mod protection;

use crate::sandbox::{self, Node, Sandbox};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

/// The first line of the answer to a request.
fn ask(sandbox: &Sandbox, host: &str) -> String {
    sandbox.exchange(80, "GET /", host).lines().next().unwrap_or_default().to_owned()
}

/// Begins a cluster whose service `web` answers at `a.test`.
fn serve(sandbox: &Sandbox, node: &Node<'_>) {
    node.init("127.0.0.1").done();
    node.rswarm(&["service", "create", "-q", "--name", "web", "--http", "a.test", "rswarm/demo"]).done();
    node.until("the service answers", |_| ask(sandbox, "a.test") == "HTTP/1.1 200 OK");
}

#[test]
fn a_service_answers_at_its_route_and_the_gateway_outlives_the_daemon() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut node = sandbox.manager("n1");
    assert_eq!(ask(&sandbox, "a.test"), "", "without a route, port 80 is free");
    node.rswarm(&["service", "create", "-q", "--name", "web", "--http", "a.test", "rswarm/demo"]).done();
    node.until("the service answers", |_| ask(&sandbox, "a.test") == "HTTP/1.1 200 OK");
    assert_eq!(ask(&sandbox, "b.test"), "HTTP/1.1 404 Not Found");
    node.rswarm(&["service", "create", "--name", "other", "--http", "A.test", "rswarm/demo"])
        .rejected(1, &["service web already serves a.test"]);
    let why = node.rswarm(&["http", "why", "http://a.test/x"]).done();
    assert_eq!(why, "a.test routes to service web, port 80.\n");

    node.stop();
    assert_eq!(ask(&sandbox, "b.test"), "HTTP/1.1 404 Not Found", "the gateway is still there");
    node.start();
    node.until("the service answers again", |_| ask(&sandbox, "a.test") == "HTTP/1.1 200 OK");

    node.rswarm(&["service", "rm", "web"]).done();
    node.until("port 80 is free again", |_| ask(&sandbox, "a.test").is_empty());
}

#[test]
fn labels_of_traefik_count_once_an_administrator_has_said_so() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let rule = "traefik.http.routers.web.rule=Host(`a.test`)";
    let port = "traefik.http.services.web.loadbalancer.server.port=80";
    node.rswarm(&["service", "create", "-q", "--name", "web", "-l", rule, "-l", port, "rswarm/demo"]).done();
    assert_eq!(ask(&sandbox, "a.test"), "");
    node.rswarm(&["http", "enable"]).done();
    node.until("the service answers", |_| ask(&sandbox, "a.test") == "HTTP/1.1 200 OK");
    node.rswarm(&["http", "disable"]).done();
    node.until("port 80 is free again", |_| ask(&sandbox, "a.test").is_empty());
}

#[test]
fn an_update_costs_no_request() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let create = ["service", "create", "-q", "--name", "web", "--replicas", "2", "--http", "a.test"];
    node.rswarm(&[&create[..], &["rswarm/demo"]].concat()).done();
    node.until("the service answers", |_| ask(&sandbox, "a.test") == "HTTP/1.1 200 OK");
    let is_over = AtomicBool::new(false);
    let answers = std::thread::scope(|scope| {
        let client = || {
            let mut answers = Vec::new();
            while !is_over.load(Ordering::Relaxed) {
                answers.push(ask(&sandbox, "a.test"));
            }
            answers
        };
        let clients = [scope.spawn(client), scope.spawn(client)];
        let updated = node.rswarm(&["service", "update", "-q", "--update-monitor", "1s", "--force", "web"]);
        is_over.store(true, Ordering::Relaxed);
        updated.done();
        clients.map(|client| client.join().expect("it ends")).concat()
    });
    let failed: Vec<&String> = answers.iter().filter(|response| *response != "HTTP/1.1 200 OK").collect();
    assert!(failed.is_empty() && answers.len() > 10, "{} of {}: {failed:?}", failed.len(), answers.len());
}

#[test]
fn requests_are_counted_by_revision_and_written_down_on_request() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.daemon("n1");
    serve(&sandbox, &node);
    let set = node.rswarm(&["http", "update", "--trusted-add", "127.0.0.0/8", "--access-log"]).done();
    assert_eq!(set, "Trusted proxies: 127.0.0.0/8\nAccess log: on\n");
    node.until("the access log has a request", |node| {
        ask(&sandbox, "a.test");
        node.log().contains("\"service\":\"web\"")
    });
    let format = "{{.Service}} {{.Revision}} {{.ErrorRate}}";
    let counts = node.rswarm(&["http", "stats", "--format", format]).done();
    // The service's first requests may have come before its task, and then they have no revision.
    let is_counted =
        |line: &str| line.starts_with("web ") && !line.contains("--") && line.ends_with(" 0.00 %");
    assert!(counts.lines().any(is_counted), "{counts}");
}

#[test]
fn a_request_to_another_node_outlives_both_daemons() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut nodes = sandbox::cluster(&sandbox, 1, 1);
    let back = nodes[1].node_id();
    // Both nodes have the room's port 80.
    nodes[0].rswarm(&["node", "update", "--http=false", &back]).done();
    let constraint = format!("node.id=={back}");
    let create =
        ["service", "create", "-q", "--name", "web", "--constraint", &constraint, "--http", "a.test"];
    nodes[0].rswarm(&[&create[..], &["rswarm/demo"]].concat()).done();
    nodes[0].until("the service answers", |_| ask(&sandbox, "a.test") == "HTTP/1.1 200 OK");
    let listed = nodes[0].rswarm(&["http", "ls"]);
    assert!(listed.err.contains("HTTP is disabled on"), "{listed}");
    // The network's own address is its first. The gateway has another as soon as both nodes know it.
    nodes[0].until("the gateway connects from its own address", |_| {
        let response = sandbox.exchange(80, "GET /", "a.test");
        response.lines().any(|line| line.starts_with("client: ") && !line.ends_with(".1"))
    });
    let response = std::thread::scope(|scope| {
        // The gateway never repeats this request.
        let requested = scope.spawn(|| sandbox.exchange(80, "POST /slow?ms=8000", "a.test"));
        for node in &mut nodes {
            node.stop();
            node.start();
        }
        requested.join().expect("it ends")
    });
    assert!(response.starts_with("HTTP/1.1 200 OK"), "{response}");
}

#[test]
fn new_connections_are_made_while_no_daemon_runs() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut node = sandbox.daemon("n1");
    serve(&sandbox, &node);
    // Requests at the same time need connections of their own, and this kind is never repeated.
    let all_answer = || {
        std::thread::scope(|scope| {
            let request =
                || sandbox.exchange(80, "POST /slow?ms=500", "a.test").starts_with("HTTP/1.1 200 OK");
            let requested: Vec<_> = (0..5).map(|_| scope.spawn(request)).collect();
            requested.into_iter().all(|requested| requested.join().expect("it ends"))
        })
    };
    // The gateway gets its sockets soon after its table.
    let deadline = Instant::now() + sandbox::TIMEOUT;
    loop {
        node.stop();
        let answered = all_answer();
        node.start();
        if answered {
            break;
        }
        assert!(Instant::now() < deadline, "requests fail without a daemon");
    }
}

/// The process of the room's only gateway.
fn gateways(sandbox: &Sandbox) -> Vec<i32> {
    let is_gateway = |pid: &i32| {
        let message = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        message.split(|byte| *byte == 0).any(|word| word == b"serve-http")
    };
    sandbox.processes().into_iter().filter(is_gateway).collect()
}

/// The gateway's PID, once the gateways that it has replaced have exited.
fn current_gateway(sandbox: &Sandbox, node: &Node<'_>) -> i32 {
    node.until("only one gateway runs", |_| gateways(sandbox).len() == 1);
    gateways(sandbox)[0]
}

#[test]
fn a_gateway_has_nothing_of_its_daemon_and_another_follows_its_end() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.daemon("n1");
    let daemon = node.child.as_ref().expect("it runs").id();
    // The package's unit gives daemons a rank of their own, too.
    std::fs::write(format!("/proc/{daemon}/oom_score_adj"), "321").expect("everybody may raise it");
    serve(&sandbox, &node);
    let first = current_gateway(&sandbox, &node);
    let read = |name: &str| std::fs::read_to_string(format!("/proc/{first}/{name}")).expect("it runs");
    assert_eq!(read("oom_score_adj").trim(), "0");
    assert!(!read("environ").contains("PATH="), "variables may be secrets");
    let limits = read("limits");
    let dumps = limits.lines().find(|line| line.starts_with("Max core file size")).expect("a limit");
    assert_eq!(dumps.split_whitespace().nth(4), Some("1"), "its keys would be in a core dump");
    let filter = "Seccomp:\t2";
    assert!(read("status").lines().any(|line| line == filter), "somebody may break into it");
    let link = |pid: u32, name: &str| {
        std::fs::read_link(format!("/proc/{pid}/{name}")).expect("it runs, and the test is root")
    };
    let pid = u32::try_from(first).expect("a process id");
    assert!(link(pid, "root").ends_with("gateway"), "other programs have sockets elsewhere");
    assert_ne!(link(pid, "ns/net"), link(daemon, "ns/net"), "sockets without a file belong to networks");
    // Some machines have no cgroups.
    let groups = read("cgroup");
    assert!(sandbox.groups().is_empty() || groups.contains("/n1/gateway"), "{groups}");

    let first = nix::unistd::Pid::from_raw(first);
    nix::sys::signal::kill(first, nix::sys::signal::Signal::SIGKILL).expect("it runs");
    node.until("another gateway answers", |_| ask(&sandbox, "a.test") == "HTTP/1.1 200 OK");
}

#[test]
fn a_gateway_that_hangs_is_replaced() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut node = sandbox.daemon("n1");
    serve(&sandbox, &node);
    if sandbox.groups().is_empty() {
        return rswarm_testing::skip!("this machine has no cgroups");
    }
    let first = current_gateway(&sandbox, &node);
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(first), nix::sys::signal::Signal::SIGSTOP)
        .expect("it runs");
    node.stop();
    node.start();
    node.until("another gateway runs", |_| gateways(&sandbox).iter().any(|pid| *pid != first));
    node.until("it serves", |_| ask(&sandbox, "a.test") == "HTTP/1.1 200 OK");
}

#[test]
fn a_node_that_has_left_keeps_no_control_group_of_gateways() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.daemon("n1");
    serve(&sandbox, &node);
    node.rswarm(&["service", "rm", "web"]).done();
    node.until("the gateway has ended", |_| gateways(&sandbox).is_empty());
    node.rswarm(&["leave", "--force"]).done();
    let left: Vec<_> = sandbox.groups().into_iter().filter(|group| group.ends_with("gateway")).collect();
    assert!(left.is_empty(), "{left:?}");
}

#[test]
fn a_node_that_is_left_out_answers_no_requests() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.daemon("n1");
    serve(&sandbox, &node);
    node.rswarm(&["node", "update", "--http=false", "self"]).done();
    node.until("port 80 is free", |_| ask(&sandbox, "a.test").is_empty());
    let listed = node.rswarm(&["http", "ls"]);
    assert!(listed.err.contains("requests are served by no node"), "{listed}");
    node.rswarm(&["node", "update", "--http", "self"]).done();
    node.until("the service answers again", |_| ask(&sandbox, "a.test") == "HTTP/1.1 200 OK");
}
