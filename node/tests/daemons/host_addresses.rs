//! Nodes on machines with a private network, behind NAT, and with IPv6.

use crate::sandbox::{Node, Sandbox, TIMEOUT};
use rswarm_netoverlay::device::link::Links;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

/// Gives the machine an interface with this address, and so a route to its subnet.
fn add_network(sandbox: &Sandbox, name: &str, address: &str, prefix: u8) {
    sandbox.inside(async |netns| {
        let links = Links::open(netns).expect("the links");
        links.ensure_bridge(name).await.expect("an interface");
        links.set_up(name).await.expect("it comes up");
        links.ensure_address(name, address.parse().expect("an address"), prefix).await.expect("an address");
    });
}

fn subnet(node: &Node<'_>, network: &str) -> String {
    let format = "{{(index .IPAM.Config 0).Subnet}}";
    node.rswarm(&["network", "inspect", "--format", format, network]).success().trim().to_owned()
}

fn get(sandbox: &Sandbox, addr: &str) -> String {
    let get = || -> std::io::Result<String> {
        let mut stream = TcpStream::connect(addr)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(b"GET / HTTP/1.1\r\nHost: a.test\r\nConnection: close\r\n\r\n")?;
        let mut response = String::new();
        stream.read_to_string(&mut response).map(|_| response)
    };
    sandbox.netns.run(get).expect("the namespace exists").unwrap_or_default()
}

#[test]
fn networks_avoid_the_hosts_routes_and_the_default_network_can_move() {
    let Some(sandbox) = Sandbox::open() else { return };
    add_network(&sandbox, "private", "10.0.0.2", 16);
    let node = sandbox.daemon("n1");
    let init = |pool| node.rswarm(&["init", "--listen-addr", "127.0.0.1:2377", "--default-addr-pool", pool]);
    init("10.0.128.0/20").rejected(1, &["route 10.0.0.0/16"]);
    init("10.0.0.0/8").success();
    node.rswarm(&["network", "create", "backend"]).success();
    assert_eq!([subnet(&node, "default"), subnet(&node, "backend")], ["10.1.0.0/16", "10.2.0.0/24"]);
    node.rswarm(&["status", "--check"]).success();

    add_network(&sandbox, "vpn", "10.1.7.2", 24);
    let doctor = node.rswarm(&["doctor"]);
    assert!(doctor.code == 1 && doctor.out.contains("overlaps the route 10.1.7.0/24"), "{doctor}");
    node.until("status reports the overlap", |node| {
        let status = node.rswarm(&["status", "--check"]);
        status.code == 1 && status.out.contains("rswarm network update --subnet auto default")
    });
    node.rswarm(&["network", "update", "--subnet", "auto", "default"]).success();
    assert_eq!(subnet(&node, "default"), "10.3.0.0/16");
    node.rswarm(&["status", "--check"]).success();

    node.rswarm(&["service", "create", "-q", "--name", "web", "-p", "8080:80", "rswarm/demo"]).success();
    assert!(get(&sandbox, "127.0.0.1:8080").starts_with("HTTP/1.1 200"));
    let updated = node.rswarm(&[
        "update",
        "--default-addr-pool",
        "172.30.0.0/16",
        "--default-addr-pool-mask-length",
        "26",
    ]);
    assert!(updated.code == 0 && updated.err.contains("keeps its subnet 10.3.0.0/16"), "{updated}");
    node.rswarm(&["network", "create", "later"]).success();
    assert_eq!(subnet(&node, "later"), "172.30.0.0/26");
}

#[test]
fn a_node_behind_nat_runs_tasks_and_survives_a_restart() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut node = sandbox.daemon("n1");
    node.rswarm(&["init", "--advertise-addr", "203.0.113.9"]).success();
    node.rswarm(&["service", "create", "-q", "--name", "web", "-p", "8080:80", "rswarm/demo"]).success();
    assert!(get(&sandbox, "127.0.0.1:8080").starts_with("HTTP/1.1 200"));
    node.stop();
    node.start();
    node.rswarm(&["service", "scale", "-q", "web=2"]).success();
    node.rswarm(&["exec", "web.2", "/rswarm", "version"]).success();
    assert_eq!(node.rswarm(&["status", "--format", "{{.Addr}}"]).success(), "203.0.113.9:2377\n");
}

#[test]
fn nodes_advertise_ipv6_and_serve_clients_of_both_families() {
    let Some(sandbox) = Sandbox::open() else { return };
    let manager = sandbox.daemon("n1");
    let worker = sandbox.daemon("n2");
    manager.rswarm(&["init", "--advertise-addr", "::1", "--listen-addr", "127.0.0.1"]).rejected(1, &["IPv6"]);
    manager.rswarm(&["init", "--advertise-addr", "::1"]).success();
    let create =
        ["service", "create", "-q", "--name", "web", "-p", "8080:80", "--http", "a.test", "rswarm/demo"];
    manager.rswarm(&create).success();
    for addr in ["127.0.0.1:80", "[::1]:80", "127.0.0.1:8080", "[::1]:8080"] {
        manager.until(addr, |_| get(&sandbox, addr).starts_with("HTTP/1.1 200"));
    }
    manager.rswarm(&["service", "rm", "web"]).success();
    worker
        .rswarm(&["join", "--token", &manager.token("worker"), "--listen-addr", "0.0.0.0:2378", "::1"])
        .success();
    assert_eq!(worker.rswarm(&["status", "--format", "{{.Addr}}"]).success(), "[::1]:2378\n");
}
