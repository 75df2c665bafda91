//! Traefik labels and WebSockets, as used in real deployments.

use super::status_line;
use crate::sandbox::{Node, Sandbox, TIMEOUT};
use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;

/// A single-node cluster with Traefik labels enabled.
fn manager_with_labels(sandbox: &Sandbox) -> Node<'_> {
    let node = sandbox.manager("n1");
    node.rswarm(&["http", "enable"]).success();
    node
}

const LABELS: [&str; 4] = [
    "-l",
    "traefik.http.routers.web.rule=Host(`a.test`)",
    "-l",
    "traefik.http.services.web.loadbalancer.server.port=80",
];

#[test]
fn all_tasks_of_a_labeled_service_get_requests() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = manager_with_labels(&sandbox);
    let create = ["service", "create", "-q", "--name", "web", "--replicas", "3"];
    node.rswarm(&[&create[..], &LABELS, &["rswarm/demo"]].concat()).success();
    node.until("all of them respond within 30 requests", |_| {
        let slots = (0..30).filter_map(|_| {
            let response = sandbox.exchange(80, "GET /", "a.test");
            response.lines().find_map(|line| line.strip_prefix("slot: ")).map(str::to_owned)
        });
        slots.collect::<BTreeSet<String>>().len() == 3
    });
}

#[test]
fn a_route_with_a_missing_middleware_returns_503_and_why_names_it() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = manager_with_labels(&sandbox);
    let missing = ["-l", "traefik.http.routers.web.middlewares=auth@file"];
    let create = ["service", "create", "-q", "--name", "web"];
    node.rswarm(&[&create[..], &LABELS, &missing, &["rswarm/demo"]].concat()).success();
    node.until("the route is blocked", |_| {
        status_line(&sandbox, "a.test") == "HTTP/1.1 503 Service Unavailable"
    });
    node.rswarm(&["http", "why", "http://a.test/"]).rejected(1, &["auth@file"]);
    assert!(node.rswarm(&["status"]).out.contains("auth@file"));
}

/// A server that accepts a WebSocket upgrade and then echoes all bytes.
const ECHO: &str = r#"
use IO::Socket::INET;
$SIG{CHLD} = 'IGNORE';
my $port = IO::Socket::INET->new(LocalPort => 80, Listen => 9, ReuseAddr => 1) or die;
while (my $client = $port->accept) {
    next if fork;
    while (<$client>) { last if /^\r?\n$/ }
    syswrite $client, "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n";
    while (sysread $client, my $bytes, 4096) { syswrite $client, $bytes }
    exit;
}
"#;

#[test]
fn a_websocket_survives_route_changes_and_a_daemon_restart() {
    let Some(sandbox) = Sandbox::open() else { return };
    if !Path::new("/usr/bin/perl").exists() {
        rswarm_testing::skip_missing_program!("perl is not installed");
        return;
    }
    let mut node = sandbox.manager("n1");
    let script = sandbox.path("echo.pl");
    std::fs::write(&script, ECHO).expect("a file");
    // The image has no Perl interpreter.
    let parts = ["/usr", "/lib", "/lib64"].into_iter().filter(|part| Path::new(part).exists());
    let mut mounts: Vec<String> =
        parts.map(|part| format!("type=bind,readonly,src={part},dst={part}")).collect();
    mounts.push(format!("type=bind,readonly,src={},dst=/echo.pl", script.display()));
    let mounts = mounts.iter().flat_map(|mount| ["--mount", mount.as_str()]);
    let create =
        ["service", "create", "-q", "--name", "echo", "--http", "a.test", "--entrypoint", "/usr/bin/perl"];
    let create: Vec<&str> = create.into_iter().chain(mounts).chain(["rswarm/demo", "/echo.pl"]).collect();
    node.rswarm(&create).success();
    node.rswarm(&["service", "create", "-q", "--name", "other", "rswarm/demo"]).success();

    let open = || -> std::io::Result<TcpStream> {
        let mut stream = TcpStream::connect("127.0.0.1:80")?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let head = "GET / HTTP/1.1\r\nHost: a.test\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
        stream.write_all(head.as_bytes())?;
        let mut response = BufReader::new(stream.try_clone()?);
        let mut line = String::new();
        response.read_line(&mut line)?;
        let is_open = line.starts_with("HTTP/1.1 101 ");
        while response.read_line(&mut line)? > 2 {}
        if is_open { Ok(stream) } else { Err(std::io::Error::other(line)) }
    };
    let open = || sandbox.netns.run(open).expect("the namespace exists").ok();
    node.until("the task responds", |_| open().is_some());
    let mut stream = open().expect("it has just responded");
    let mut echo = |after: &str| {
        stream.write_all(b"still there").expect(after);
        let mut echo = [0; 11];
        stream.read_exact(&mut echo).expect(after);
        assert_eq!(&echo, b"still there", "{after}");
    };
    echo("at first");
    for round in 0..5 {
        let hosts: Vec<String> = (0..20).map(|number| format!("r{round}-{number}.test")).collect();
        for change in ["--http-add", "--http-rm"] {
            let hosts = hosts.iter().flat_map(|host| [change, host.as_str()]);
            let update: Vec<&str> =
                ["service", "update", "-q"].into_iter().chain(hosts).chain(["other"]).collect();
            node.rswarm(&update).success();
        }
    }
    echo("after changes of routes");
    node.stop();
    echo("without a daemon");
    node.start();
    echo("with another daemon");
}
