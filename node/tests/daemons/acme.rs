//! Certificates that the cluster orders: a real daemon with its gateway, and an authority of the test's own.

mod authority;

use crate::sandbox::{self, Node, Sandbox};
use authority::{AcmeServer, Zone};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

/// The first line of the answer to a request over TLS by a client that trusts the authority; empty without an answer.
fn ask(sandbox: &Sandbox, acme_server: &AcmeServer, host: &'static str) -> String {
    crate::tls::get(sandbox, acme_server.root_pem(), host).map(|response| response.status).unwrap_or_default()
}

/// A cluster of one node that orders certificates from the authority.
fn ordering(sandbox: &Sandbox) -> Node<'_> {
    let node = sandbox.manager("n1");
    order(&node);
    node
}

fn order(node: &Node<'_>) {
    let enable = ["http", "enable", "--no-labels", "--acme-email", "ann@a.test", "--acme-server"];
    let directory = AcmeServer::directory();
    node.rswarm(&[&enable[..], &[directory.as_str()]].concat()).done();
}

fn serve(node: &Node<'_>, host: &str) {
    node.rswarm(&["service", "create", "-q", "--name", "web", "--http", host, "rswarm/demo"]).done();
}

#[test]
fn a_host_of_a_route_gets_a_certificate_by_one_order() {
    let Some(sandbox) = Sandbox::open() else { return };
    let acme_server = AcmeServer::start(&sandbox);
    let node = ordering(&sandbox);
    serve(&node, "a.test");
    node.until("the host has a certificate", |_| ask(&sandbox, &acme_server, "a.test") == "HTTP/1.1 200 OK");
    assert_eq!(acme_server.orders(), ["a.test"]);
    node.until("its renewal is listed", |node| {
        let listed = node.rswarm(&["http", "ls", "--format", "{{.Address}} {{.Certificate}}"]).done();
        listed.starts_with("a.test until ")
    });
    let secrets = node.rswarm(&["secret", "ls", "--format", "{{.Name}}"]).done();
    assert!(secrets.contains("acme-a.test"), "{secrets}");
    assert!(!node.log().contains("PRIVATE KEY"), "keys are never told");
}

#[test]
fn each_node_has_the_certificate_of_a_labelled_service() {
    let Some(sandbox) = Sandbox::open() else { return };
    let acme_server = AcmeServer::start(&sandbox);
    let nodes = sandbox::cluster(&sandbox, 1, 1);
    let [first, second] = [nodes[0].node_id(), nodes[1].node_id()];
    let answers = |node: &str, answers: &str| {
        nodes[0].rswarm(&["node", "update", &format!("--http={answers}"), node]).done();
    };
    // Both nodes have the room's ports, and only one of them can answer at a time.
    answers(&second, "false");
    let directory = AcmeServer::directory();
    nodes[0].rswarm(&["http", "enable", "--acme-email", "ann@a.test", "--acme-server", &directory]).done();
    let labels =
        ["rule=Host(`a.test`)", "tls.certresolver=anything"].map(|label| format!("routers.web.{label}"));
    let port = "services.web.loadbalancer.server.port=80".to_owned();
    let labels: Vec<String> =
        labels.into_iter().chain([port]).map(|label| format!("--label=traefik.http.{label}")).collect();
    let create = ["service", "create", "-q", "--name", "web"].into_iter();
    let create: Vec<&str> = create.chain(labels.iter().map(String::as_str)).chain(["rswarm/demo"]).collect();
    nodes[0].rswarm(&create).done();
    let is_answered = |_: &Node<'_>| ask(&sandbox, &acme_server, "a.test") == "HTTP/1.1 200 OK";
    nodes[0].until("the first node answers", is_answered);
    answers(&first, "false");
    nodes[0].until("no node answers", |_| ask(&sandbox, &acme_server, "a.test").is_empty());
    answers(&second, "true");
    nodes[0].until("the second node answers", is_answered);
    assert_eq!(acme_server.orders(), ["a.test"]);
}

#[test]
fn a_host_is_proven_by_tls_if_a_service_has_port_80() {
    let Some(sandbox) = Sandbox::open() else { return };
    let acme_server = AcmeServer::start(&sandbox);
    let node = ordering(&sandbox);
    node.rswarm(&["service", "create", "-q", "--name", "old", "--publish", "80:80", "rswarm/demo"]).done();
    serve(&node, "a.test");
    node.until("the host has a certificate", |_| ask(&sandbox, &acme_server, "a.test") == "HTTP/1.1 200 OK");
    assert_eq!(acme_server.orders(), ["a.test"]);
}

#[test]
fn certificates_of_traefik_are_taken_over_and_not_ordered_again() {
    let Some(sandbox) = Sandbox::open() else { return };
    let acme_server = AcmeServer::start(&sandbox);
    let node = sandbox.manager("n1");
    let (chain, key) = acme_server.issue(&["a.test", "b.test"]).expect("a certificate");
    let [chain, key] = [chain, key].map(|pem| STANDARD.encode(pem));
    let stored =
        json!({ "domain": { "main": "a.test", "sans": ["b.test"] }, "certificate": chain, "key": key });
    let file = sandbox.path("acme.json");
    std::fs::write(&file, json!({ "le": { "Certificates": [stored] } }).to_string()).expect("a file");
    let file = file.to_str().expect("a readable path");
    assert_eq!(node.rswarm(&["http", "import", file]).done(), "a.test: imported\n");
    assert_eq!(node.rswarm(&["http", "import", file]).done(), "a.test: already has a certificate\n");
    order(&node);
    let create = ["service", "create", "-q", "--name", "web", "--http", "a.test", "--http", "b.test"];
    node.rswarm(&[&create[..], &["--http", "c.test", "rswarm/demo"]].concat()).done();
    for host in ["a.test", "b.test", "c.test"] {
        node.until("each host has a certificate", |_| ask(&sandbox, &acme_server, host) == "HTTP/1.1 200 OK");
    }
    assert_eq!(acme_server.orders(), ["c.test"]);
}

#[test]
fn the_next_leader_goes_on_with_an_order() {
    let Some(sandbox) = Sandbox::open() else { return };
    let acme_server = AcmeServer::start(&sandbox);
    let mut node = ordering(&sandbox);
    acme_server.silence(true);
    serve(&node, "a.test");
    node.until("the order is placed", |_| acme_server.was_asked());
    node.stop();
    acme_server.silence(false);
    node.start();
    node.until("the host has a certificate", |_| ask(&sandbox, &acme_server, "a.test") == "HTTP/1.1 200 OK");
    assert_eq!(acme_server.orders(), ["a.test"], "there is no second order");
}

#[test]
fn an_order_that_the_authority_has_given_up_is_over() {
    let Some(sandbox) = Sandbox::open() else { return };
    let acme_server = AcmeServer::start(&sandbox);
    let mut node = ordering(&sandbox);
    acme_server.silence(true);
    serve(&node, "a.test");
    node.until("the order is placed", |_| acme_server.was_asked());
    node.stop();
    acme_server.give_up();
    acme_server.silence(false);
    node.start();
    // With other failures, the next attempt would go on with the same order.
    node.until("the refusal is shown", |node| node.rswarm(&["status"]).out.contains("validation failed"));
}

#[test]
fn an_authority_that_is_busy_is_left_alone_and_the_status_says_until_when() {
    let Some(sandbox) = Sandbox::open() else { return };
    let acme_server = AcmeServer::start(&sandbox);
    let node = ordering(&sandbox);
    acme_server.be_busy(600);
    serve(&node, "a.test");
    let problems = |node: &Node<'_>| node.rswarm(&["status"]).out;
    node.until("the failure is shown", |node| problems(node).contains("a.test has no certificate"));
    let output = problems(&node);
    assert!(output.contains("too many orders") && output.contains("retrying in 10 min"), "{output}");
    assert!(acme_server.orders().is_empty());
}

/// The user's program that writes records: it gets the arguments of lego's external programs.
const HOOK: &str = r#"
case $1 in
present) echo "$2" > "/zone/$3" ;;
cleanup) /bin/rm "/zone/$3" ;;
*) echo "what is $1?"; exit 1 ;;
esac
"#;

/// Creates a service that writes records in DNS by the user's program.
fn write_records(sandbox: &Sandbox, zone: &Zone, node: &Node<'_>) {
    let hook = sandbox.path("hook");
    std::fs::write(&hook, HOOK).expect("a file");
    // The image has no shell of its own.
    let host =
        ["/bin", "/lib", "/lib64", "/usr/lib"].into_iter().filter(|path| std::path::Path::new(path).exists());
    let mut mounts: Vec<String> =
        host.map(|path| format!("type=bind,readonly,src={path},dst={path}")).collect();
    mounts.push(format!("type=bind,readonly,src={},dst=/hook", hook.display()));
    mounts.push(format!("type=bind,scope=shared,src={},dst=/zone", zone.path()));
    let mounts = mounts.iter().flat_map(|mount| ["--mount", mount.as_str()]);
    let create = ["service", "create", "-q", "--name", "dns", "--label", "rswarm.dns=/bin/sh /hook"];
    let create: Vec<&str> = create.into_iter().chain(mounts).chain(["rswarm/demo"]).collect();
    node.rswarm(&create).done();
}

#[test]
fn a_domain_is_proven_by_records_that_a_service_writes() {
    let Some(sandbox) = Sandbox::open() else { return };
    let acme_server = AcmeServer::start(&sandbox);
    let zone = Zone::of(&sandbox);
    let node = ordering(&sandbox);
    write_records(&sandbox, &zone, &node);
    let routes = ["--http", "*.a.test", "--http", "x.a.test"];
    let create = ["service", "create", "-q", "--name", "web"];
    node.rswarm(&[&create[..], &routes, &["rswarm/demo"]].concat()).done();
    for host in ["x.a.test", "y.a.test"] {
        node.until("each host of the domain has a certificate", |_| {
            ask(&sandbox, &acme_server, host) == "HTTP/1.1 200 OK"
        });
    }
    assert_eq!(acme_server.orders(), ["*.a.test"], "one certificate is enough");
    assert_eq!(zone.texts(), [""; 0], "the record is removed");
    node.until("both routes are listed with it", |node| {
        let listed = node.rswarm(&["http", "ls", "--format", "{{.Certificate}}"]).done();
        listed.lines().filter(|line| line.starts_with("until ")).count() == 2
    });
}

#[test]
fn a_proof_by_records_goes_on_with_another_root_certificate_another_leader_and_a_restored_cluster() {
    let Some(sandbox) = Sandbox::open() else { return };
    let acme_server = AcmeServer::start(&sandbox);
    let zone = Zone::of(&sandbox);
    let mut first = ordering(&sandbox);
    write_records(&sandbox, &zone, &first);
    acme_server.silence(true);
    serve(&first, "*.a.test");
    first.until("the order is placed", |_| acme_server.was_asked());
    first.rswarm(&["ca", "--rotate"]).done();
    first.stop();
    first.start();

    let path = |name: &str| sandbox.path(name).to_str().expect("a readable path").to_owned();
    let (file, passphrase) = (path("cluster.backup"), path("passphrase"));
    std::fs::write(&passphrase, "a horse, a battery and a staple\n").expect("a file");
    let key = ["--passphrase-file", passphrase.as_str()];
    first.until("it leads again, and backs up", |node| {
        node.rswarm(&[&["backup", "-o", file.as_str()][..], &key].concat()).code == 0
    });
    first.rswarm(&["leave", "--force"]).done();

    let second = sandbox.daemon("n2");
    let address = ["--advertise-addr", "127.0.0.2:2377", "--listen-addr", "127.0.0.2:2377"];
    second.rswarm(&[&["restore", file.as_str()][..], &key, &address].concat()).done();
    acme_server.silence(false);
    second.until("the host has a certificate", |_| {
        ask(&sandbox, &acme_server, "x.a.test") == "HTTP/1.1 200 OK"
    });
    assert_eq!(acme_server.orders(), ["*.a.test"], "there is no second order");
    assert_eq!(zone.texts(), [""; 0], "the record is removed");
}

#[test]
fn a_host_is_proven_by_records_at_cloudflare() {
    let Some(sandbox) = Sandbox::open() else { return };
    let acme_server = AcmeServer::start(&sandbox);
    let node = ordering(&sandbox);
    let token = sandbox.path("token");
    std::fs::write(&token, "let me in\n").expect("a file");
    let server = format!("rswarm.dns.server={}", AcmeServer::cloudflare());
    let labels =
        ["--label", "rswarm.dns=cloudflare", "--label", "rswarm.dns.domains=a.test", "--label", &server];
    let token = token.to_str().expect("a readable path");
    node.rswarm(&[&["secret", "create"][..], &labels, &["cloudflare", token]].concat()).done();
    // Neither port leads to a gateway, so there is no other way.
    let ports = ["--publish", "80:80", "--publish", "443:443"];
    node.rswarm(&[&["service", "create", "-q", "--name", "old"][..], &ports, &["rswarm/demo"]].concat())
        .done();
    serve(&node, "b.a.test");
    node.until("the certificate is there", |node| {
        node.rswarm(&["secret", "ls", "--format", "{{.Name}}"]).out.contains("acme-b.a.test")
    });
    assert_eq!(acme_server.orders(), ["b.a.test"]);
    assert_eq!(Zone::of(&sandbox).texts(), [""; 0], "the record is removed");
}
