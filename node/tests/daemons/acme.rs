//! ACME certificates: a real daemon with its gateway, and a test ACME server.

mod authority;

use crate::sandbox::{self, Node, Sandbox};
use authority::{AcmeServer, Zone};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

/// The status line of an HTTPS response to a client that trusts the CA; empty if the request fails.
fn https_status(sandbox: &Sandbox, acme_server: &AcmeServer, host: &'static str) -> String {
    crate::tls::get(sandbox, acme_server.root_pem(), host).map(|response| response.status).unwrap_or_default()
}

/// A single-node cluster that obtains certificates from the ACME server.
fn acme_manager(sandbox: &Sandbox) -> Node<'_> {
    let node = sandbox.manager("n1");
    enable_acme(&node);
    node
}

fn enable_acme(node: &Node<'_>) {
    let enable = ["http", "enable", "--no-labels", "--acme-email", "ann@a.test", "--acme-server"];
    let directory = AcmeServer::directory();
    node.rswarm(&[&enable[..], &[directory.as_str()]].concat()).success();
}

fn serve(node: &Node<'_>, host: &str) {
    node.rswarm(&["service", "create", "-q", "--name", "web", "--http", host, "rswarm/demo"]).success();
}

#[test]
fn a_routed_host_gets_a_certificate_with_one_order() {
    let Some(sandbox) = Sandbox::open() else { return };
    let acme_server = AcmeServer::start(&sandbox);
    let node = acme_manager(&sandbox);
    serve(&node, "a.test");
    node.until("the host has a certificate", |_| {
        https_status(&sandbox, &acme_server, "a.test") == "HTTP/1.1 200 OK"
    });
    assert_eq!(acme_server.orders(), ["a.test"]);
    node.until("its renewal is listed", |node| {
        let listed = node.rswarm(&["http", "ls", "--format", "{{.Address}} {{.Certificate}}"]).success();
        listed.starts_with("a.test until ")
    });
    let secrets = node.rswarm(&["secret", "ls", "--format", "{{.Name}}"]).success();
    assert!(secrets.contains("acme-a.test"), "{secrets}");
    assert!(!node.log().contains("PRIVATE KEY"), "keys must not be logged");
}

#[test]
fn an_order_continues_if_its_validation_was_already_requested() {
    let Some(sandbox) = Sandbox::open() else { return };
    let acme_server = AcmeServer::start(&sandbox);
    acme_server.treat_validations_as_repeated();
    let node = acme_manager(&sandbox);
    serve(&node, "a.test");
    node.until("the host has a certificate", |_| {
        https_status(&sandbox, &acme_server, "a.test") == "HTTP/1.1 200 OK"
    });
    let log = node.log();
    assert!(!log.contains("cannot obtain a certificate"), "{log}");
}

#[test]
fn each_node_has_the_certificate_of_a_labeled_service() {
    let Some(sandbox) = Sandbox::open() else { return };
    let acme_server = AcmeServer::start(&sandbox);
    let nodes = sandbox::cluster(&sandbox, 1, 1);
    let [first, second] = [nodes[0].node_id(), nodes[1].node_id()];
    let set_http = |node: &str, enabled: &str| {
        nodes[0].rswarm(&["node", "update", &format!("--http={enabled}"), node]).success();
    };
    // The nodes share the sandbox's ports, so only one of them can serve HTTP at a time.
    set_http(&second, "false");
    let directory = AcmeServer::directory();
    nodes[0].rswarm(&["http", "enable", "--acme-email", "ann@a.test", "--acme-server", &directory]).success();
    let labels =
        ["rule=Host(`a.test`)", "tls.certresolver=anything"].map(|label| format!("routers.web.{label}"));
    let port = "services.web.loadbalancer.server.port=80".to_owned();
    let labels: Vec<String> =
        labels.into_iter().chain([port]).map(|label| format!("--label=traefik.http.{label}")).collect();
    let create = ["service", "create", "-q", "--name", "web"].into_iter();
    let create: Vec<&str> = create.chain(labels.iter().map(String::as_str)).chain(["rswarm/demo"]).collect();
    nodes[0].rswarm(&create).success();
    let is_served = |_: &Node<'_>| https_status(&sandbox, &acme_server, "a.test") == "HTTP/1.1 200 OK";
    nodes[0].until("the first node responds", is_served);
    set_http(&first, "false");
    nodes[0].until("no node responds", |_| https_status(&sandbox, &acme_server, "a.test").is_empty());
    set_http(&second, "true");
    nodes[0].until("the second node responds", is_served);
    assert_eq!(acme_server.orders(), ["a.test"]);
}

#[test]
fn tls_alpn_01_is_used_if_a_service_publishes_port_80() {
    let Some(sandbox) = Sandbox::open() else { return };
    let acme_server = AcmeServer::start(&sandbox);
    let node = acme_manager(&sandbox);
    node.rswarm(&["service", "create", "-q", "--name", "old", "--publish", "80:80", "rswarm/demo"]).success();
    serve(&node, "a.test");
    node.until("the host has a certificate", |_| {
        https_status(&sandbox, &acme_server, "a.test") == "HTTP/1.1 200 OK"
    });
    assert_eq!(acme_server.orders(), ["a.test"]);
}

#[test]
fn certificates_imported_from_traefik_are_not_reissued() {
    let Some(sandbox) = Sandbox::open() else { return };
    let acme_server = AcmeServer::start(&sandbox);
    let node = sandbox.manager("n1");
    let (chain, key) = acme_server.issue(&["a.test", "b.test"]).expect("a certificate");
    let [chain, key] = [chain, key].map(|pem| STANDARD.encode(pem));
    let stored =
        json!({ "domain": { "main": "a.test", "sans": ["b.test"] }, "certificate": chain, "key": key });
    let file = sandbox.path("acme.json");
    std::fs::write(&file, json!({ "le": { "Certificates": [stored] } }).to_string()).expect("a file");
    let file = file.to_str().expect("a UTF-8 path");
    assert_eq!(node.rswarm(&["http", "import", file]).success(), "a.test: imported\n");
    assert_eq!(node.rswarm(&["http", "import", file]).success(), "a.test: already has a certificate\n");
    enable_acme(&node);
    let create = ["service", "create", "-q", "--name", "web", "--http", "a.test", "--http", "b.test"];
    node.rswarm(&[&create[..], &["--http", "c.test", "rswarm/demo"]].concat()).success();
    for host in ["a.test", "b.test", "c.test"] {
        node.until("each host has a certificate", |_| {
            https_status(&sandbox, &acme_server, host) == "HTTP/1.1 200 OK"
        });
    }
    assert_eq!(acme_server.orders(), ["c.test"]);
}

#[test]
fn the_next_leader_resumes_an_order() {
    let Some(sandbox) = Sandbox::open() else { return };
    let acme_server = AcmeServer::start(&sandbox);
    let mut node = acme_manager(&sandbox);
    acme_server.stall_authorizations(true);
    serve(&node, "a.test");
    node.until("the order is placed", |_| acme_server.has_authorization_request());
    node.stop();
    acme_server.stall_authorizations(false);
    node.start();
    node.until("the host has a certificate", |_| {
        https_status(&sandbox, &acme_server, "a.test") == "HTTP/1.1 200 OK"
    });
    assert_eq!(acme_server.orders(), ["a.test"], "there is no second order");
}

#[test]
fn an_order_that_the_ca_has_invalidated_is_reported_as_failed() {
    let Some(sandbox) = Sandbox::open() else { return };
    let acme_server = AcmeServer::start(&sandbox);
    let mut node = acme_manager(&sandbox);
    acme_server.stall_authorizations(true);
    serve(&node, "a.test");
    node.until("the order is placed", |_| acme_server.has_authorization_request());
    node.stop();
    acme_server.invalidate_orders();
    acme_server.stall_authorizations(false);
    node.start();
    // With other failures, the next attempt would continue with the same order.
    node.until("the failure is shown", |node| node.rswarm(&["status"]).out.contains("validation failed"));
}

#[test]
fn a_rate_limit_is_respected_and_status_shows_the_retry_time() {
    let Some(sandbox) = Sandbox::open() else { return };
    let acme_server = AcmeServer::start(&sandbox);
    let node = acme_manager(&sandbox);
    acme_server.rate_limit_orders(600);
    serve(&node, "a.test");
    let problems = |node: &Node<'_>| node.rswarm(&["status"]).out;
    node.until("the failure is shown", |node| problems(node).contains("a.test has no certificate"));
    let output = problems(&node);
    assert!(output.contains("too many orders") && output.contains("retrying in 10 min"), "{output}");
    assert!(acme_server.orders().is_empty());
}

/// A DNS hook script, which takes the same arguments as lego's `exec` provider.
const HOOK: &str = r#"
case $1 in
present) echo "$2" > "/zone/$3" ;;
cleanup) /bin/rm "/zone/$3" ;;
*) echo "what is $1?"; exit 1 ;;
esac
"#;

/// Creates a service that writes DNS records with the hook script.
fn create_dns_hook_service(sandbox: &Sandbox, zone: &Zone, node: &Node<'_>) {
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
    node.rswarm(&create).success();
}

#[test]
fn a_wildcard_is_validated_by_dns_01_through_a_hook_service() {
    let Some(sandbox) = Sandbox::open() else { return };
    let acme_server = AcmeServer::start(&sandbox);
    let zone = Zone::of(&sandbox);
    let node = acme_manager(&sandbox);
    create_dns_hook_service(&sandbox, &zone, &node);
    let routes = ["--http", "*.a.test", "--http", "x.a.test"];
    let create = ["service", "create", "-q", "--name", "web"];
    node.rswarm(&[&create[..], &routes, &["rswarm/demo"]].concat()).success();
    for host in ["x.a.test", "y.a.test"] {
        node.until("each host of the domain has a certificate", |_| {
            https_status(&sandbox, &acme_server, host) == "HTTP/1.1 200 OK"
        });
    }
    assert_eq!(acme_server.orders(), ["*.a.test"], "one certificate is enough");
    assert_eq!(zone.txt_values(), [""; 0], "the record is removed");
    node.until("both routes are listed with it", |node| {
        let listed = node.rswarm(&["http", "ls", "--format", "{{.Certificate}}"]).success();
        listed.lines().filter(|line| line.starts_with("until ")).count() == 2
    });
}

#[test]
fn a_dns_01_challenge_survives_a_root_rotation_a_restart_and_a_restore() {
    let Some(sandbox) = Sandbox::open() else { return };
    let acme_server = AcmeServer::start(&sandbox);
    let zone = Zone::of(&sandbox);
    let mut first = acme_manager(&sandbox);
    create_dns_hook_service(&sandbox, &zone, &first);
    acme_server.stall_authorizations(true);
    serve(&first, "*.a.test");
    first.until("the order is placed", |_| acme_server.has_authorization_request());
    first.rswarm(&["ca", "--rotate"]).success();
    first.stop();
    first.start();

    let path = |name: &str| sandbox.path(name).to_str().expect("a UTF-8 path").to_owned();
    let file = path("cluster.backup");
    let passphrase = path("passphrase");
    std::fs::write(&passphrase, "a horse, a battery and a staple\n").expect("a file");
    let key = ["--passphrase-file", passphrase.as_str()];
    first.until("it leads again, and backs up", |node| {
        node.rswarm(&[&["backup", "-o", file.as_str()][..], &key].concat()).code == 0
    });
    first.rswarm(&["leave", "--force"]).success();

    let second = sandbox.daemon("n2");
    let address = ["--advertise-addr", "127.0.0.2:2377", "--listen-addr", "127.0.0.2:2377"];
    second.rswarm(&[&["restore", file.as_str()][..], &key, &address].concat()).success();
    acme_server.stall_authorizations(false);
    second.until("the host has a certificate", |_| {
        https_status(&sandbox, &acme_server, "x.a.test") == "HTTP/1.1 200 OK"
    });
    assert_eq!(acme_server.orders(), ["*.a.test"], "there is no second order");
    assert_eq!(zone.txt_values(), [""; 0], "the record is removed");
}

#[test]
fn a_host_is_validated_by_dns_01_through_cloudflare() {
    let Some(sandbox) = Sandbox::open() else { return };
    let acme_server = AcmeServer::start(&sandbox);
    let node = acme_manager(&sandbox);
    let token = sandbox.path("token");
    std::fs::write(&token, "let me in\n").expect("a file");
    let server = format!("rswarm.dns.server={}", AcmeServer::cloudflare());
    let labels =
        ["--label", "rswarm.dns=cloudflare", "--label", "rswarm.dns.domains=a.test", "--label", &server];
    let token = token.to_str().expect("a UTF-8 path");
    node.rswarm(&[&["secret", "create"][..], &labels, &["cloudflare", token]].concat()).success();
    // Neither port reaches a gateway, so only the DNS-01 challenge can succeed.
    let ports = ["--publish", "80:80", "--publish", "443:443"];
    node.rswarm(&[&["service", "create", "-q", "--name", "old"][..], &ports, &["rswarm/demo"]].concat())
        .success();
    serve(&node, "b.a.test");
    node.until("the certificate is there", |node| {
        node.rswarm(&["secret", "ls", "--format", "{{.Name}}"]).out.contains("acme-b.a.test")
    });
    assert_eq!(acme_server.orders(), ["b.a.test"]);
    assert_eq!(Zone::of(&sandbox).txt_values(), [""; 0], "the record is removed");
}
