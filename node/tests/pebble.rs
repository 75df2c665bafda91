//! Certificates from Pebble, the ACME test server of Let's Encrypt. Needs root, `pebble` and `pebble-challtestsrv`.

mod sandbox;
mod tls;

use sandbox::{Node, Sandbox};
use serde_json::json;
use std::process::{Child, Command, Stdio};

/// The HMAC key of the account `kid`, in base64url.
const EAB_KEY: &str = "c2VjcmV0LWtleS1mb3ItdGhlLXRlc3RzLW9mLXJzd2FybQ";

/// A process that ends with the test.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A network in which every name resolves to this machine, and the certificate of Pebble's own API.
struct Lab {
    dns: Option<Process>,
    api_pem: String,
    sandbox: Sandbox,
}

/// A running CA.
struct Pebble {
    _process: Process,
    port: u16,
    root: String,
}

impl Lab {
    /// `None` if the test is skipped.
    fn new() -> Option<Self> {
        if Command::new("pebble").arg("-help").output().is_err() {
            rswarm_testing::skip_missing_program!("pebble is not installed");
            return None;
        }
        let sandbox = Sandbox::open()?;
        let generated = rcgen::generate_simple_self_signed(["localhost".to_owned()]).expect("a certificate");
        std::fs::write(sandbox.path("api.pem"), generated.cert.pem()).expect("a file");
        std::fs::write(sandbox.path("api.key"), generated.signing_key.serialize_pem()).expect("a file");
        let mut lab = Self { dns: None, api_pem: generated.cert.pem(), sandbox };
        lab.resolve_to("127.0.0.1");
        Some(lab)
    }

    fn spawn(&self, command: &mut Command) -> Process {
        let spawned = self.sandbox.netns.run(|| command.stdout(Stdio::null()).stderr(Stdio::null()).spawn());
        Process(spawned.expect("the namespace exists").expect("Pebble is installed"))
    }

    /// Lets all names resolve to an address, or to none.
    fn resolve_to(&mut self, address: &str) {
        self.dns = None;
        let mut command = Command::new("pebble-challtestsrv");
        command.args(["-defaultIPv4", address, "-defaultIPv6=", "-http01=", "-https01=", "-tlsalpn01="]);
        self.dns =
            Some(self.spawn(command.args(["-dns01", "127.0.0.1:8053", "-management", "127.0.0.1:8055"])));
    }

    /// Starts a CA. With a delay, it takes up to that many seconds for each validation.
    fn pebble(&self, port: u16, requires_binding: bool, delay: u32) -> Pebble {
        let config = json!({ "pebble": {
            "listenAddress": format!("127.0.0.1:{port}"),
            "managementListenAddress": format!("127.0.0.1:{}", port + 1),
            "certificate": self.sandbox.path("api.pem"),
            "privateKey": self.sandbox.path("api.key"),
            "httpPort": 80,
            "tlsPort": 443,
            "externalAccountBindingRequired": requires_binding,
            "externalAccountMACKeys": { "kid": EAB_KEY },
        }});
        let file = self.sandbox.path(&format!("pebble-{port}.json"));
        std::fs::write(&file, config.to_string()).expect("a file");
        let mut command = Command::new("pebble");
        command
            .args(["-strict", "-dnsserver", "127.0.0.1:8053", "-config"])
            .arg(file)
            .env("PEBBLE_AUTHZREUSE", "0");
        command.env(
            if delay == 0 { "PEBBLE_VA_NOSLEEP" } else { "PEBBLE_VA_SLEEPTIME" },
            delay.max(1).to_string(),
        );
        let process = self.spawn(&mut command);
        let deadline = std::time::Instant::now() + sandbox::TIMEOUT;
        loop {
            if let Some(response) =
                tls::request(&self.sandbox, &self.api_pem, ("localhost", port + 1), "/roots/0")
            {
                return Pebble { _process: process, port, root: response.rest };
            }
            assert!(std::time::Instant::now() < deadline, "Pebble does not start");
            std::thread::sleep(std::time::Duration::from_millis(50));
        }
    }

    /// Managers that trust Pebble's API. All have this network's ports, so only the last serves HTTP.
    fn cluster(&self, managers: u8) -> Vec<Node<'_>> {
        let mut nodes: Vec<Node<'_>> = Vec::new();
        for number in 1..=managers {
            let mut node = self.sandbox.machine(&format!("n{number}"));
            let address = format!("127.0.0.{number}");
            node.start_with(|command| command.env("SSL_CERT_FILE", self.sandbox.path("api.pem")));
            match nodes.first() {
                None => node.init(&address).success(),
                Some(first) => node.join(&first.token("manager"), "127.0.0.1", &address).success(),
            };
            if number < managers {
                node.rswarm(&["node", "update", "--http=false", &node.node_id()]).success();
            }
            nodes.push(node);
        }
        nodes
    }

    /// The certificate of a host, if it is from this CA.
    fn served(&self, ca: &Pebble, host: &str) -> Option<Vec<u8>> {
        tls::get(&self.sandbox, &ca.root, host)
            .filter(|it| it.status.starts_with("HTTP/1.1 "))
            .map(|it| it.certificate)
    }
}

fn enable(node: &Node<'_>, ca: &Pebble, options: &[&str]) {
    let directory = format!("https://localhost:{}/dir", ca.port);
    node.rswarm(
        &[&["http", "enable", "--acme-email", "ops@example.com", "--acme-server", &directory], options]
            .concat(),
    )
    .success();
}

fn serve(node: &Node<'_>, host: &str) {
    node.rswarm(&[
        "service",
        "create",
        "-d",
        "--name",
        &host.replace('.', "-"),
        "--http",
        host,
        "rswarm/demo",
    ])
    .success();
}

#[test]
fn another_ca_reissues_certificates_and_the_former_ones_are_served_until_then() {
    let Some(lab) = Lab::new() else { return };
    let staging = lab.pebble(14_000, false, 0);
    let node = lab.cluster(1).remove(0);
    enable(&node, &staging, &[]);
    serve(&node, "a.test");
    node.until("the first CA issues", |_| lab.served(&staging, "a.test").is_some());
    let production = lab.pebble(14_010, true, 0);
    enable(&node, &production, &[]);
    node.until("the missing binding is reported", |node| {
        node.rswarm(&["status"]).out.contains("--acme-eab-kid")
    });
    assert!(lab.served(&staging, "a.test").is_some());
    let key = lab.sandbox.path("eab");
    std::fs::write(&key, format!("{EAB_KEY}\n")).expect("a file");
    node.rswarm(&["secret", "create", "eab", key.to_str().expect("a UTF-8 path")]).success();
    enable(&node, &production, &["--acme-eab-kid", "kid", "--acme-eab-secret", "eab"]);
    node.until("the second CA issues", |_| lab.served(&production, "a.test").is_some());
    let first = lab.served(&production, "a.test");
    node.rswarm(&["secret", "rm", "acme-a.test"]).success();
    node.until("a removed certificate is replaced", |_| {
        lab.served(&production, "a.test").is_some_and(|it| Some(it) != first)
    });
}

#[test]
fn a_ca_that_has_lost_its_accounts_gets_a_new_one() {
    let Some(lab) = Lab::new() else { return };
    let former = lab.pebble(14_000, false, 0);
    let node = lab.cluster(1).remove(0);
    enable(&node, &former, &[]);
    serve(&node, "a.test");
    node.until("the CA issues", |_| lab.served(&former, "a.test").is_some());
    drop(former);
    let rebuilt = lab.pebble(14_000, false, 0);
    serve(&node, "b.test");
    node.until("the rebuilt CA issues", |_| lab.served(&rebuilt, "b.test").is_some());
    node.rswarm(&["http", "renew", "a.test"]).success();
    node.until("the renewed certificate is served", |_| lab.served(&rebuilt, "a.test").is_some());
}

#[test]
fn a_failed_order_is_explained_and_retried_on_request() {
    let Some(mut lab) = Lab::new() else { return };
    lab.resolve_to("");
    let dns = lab.dns.take();
    let ca = lab.pebble(14_000, false, 0);
    let node = lab.cluster(1).remove(0);
    enable(&node, &ca, &[]);
    serve(&node, "a.test");
    node.until("the failure is listed", |node| {
        node.rswarm(&["http", "ls"]).out.contains("validation failed")
    });
    node.rswarm(&["http", "renew"]).rejected(1, &["a.test: validation failed"]);
    let mut stream = lab
        .sandbox
        .netns
        .run(|| std::net::TcpStream::connect("127.0.0.1:8055"))
        .expect("a namespace")
        .expect("the server listens");
    let body = r#"{"ip":"127.0.0.1"}"#;
    let request = format!("POST /set-default-ipv4 HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    std::io::Write::write_all(&mut stream, request.as_bytes()).expect("it is open");
    assert!(std::io::read_to_string(stream).is_ok_and(|response| response.contains(" 200 ")));
    assert!(node.rswarm(&["http", "renew"]).success().contains("a.test: issued"));
    node.until("the certificate is served", |_| lab.served(&ca, "a.test").is_some());
    drop(dns);
}

#[test]
fn orders_survive_the_loss_of_the_leader_without_a_backoff_or_a_second_account() {
    let Some(lab) = Lab::new() else { return };
    let ca = lab.pebble(14_000, false, 4);
    let mut nodes = lab.cluster(3);
    enable(&nodes[0], &ca, &[]);
    let hosts = ["a.test", "b.test", "c.test"];
    let routes = hosts.map(|host| format!("--http={host}"));
    let create =
        ["service", "create", "-d", "--name", "web"].into_iter().chain(routes.iter().map(String::as_str));
    nodes[0].rswarm(&create.chain(["rswarm/demo"]).collect::<Vec<_>>()).success();
    nodes[0].until("an order is in progress", |node| node.rswarm(&["http", "ls"]).out.contains("ordered"));
    nodes[0].child.as_mut().expect("the process is running").kill().expect("the child process exists");
    for host in hosts {
        nodes[2].until("the next leader obtains it", |_| lab.served(&ca, host).is_some());
    }
    let secrets = nodes[2].rswarm(&["secret", "ls", "--format", "{{.Name}}"]).success();
    assert_eq!(secrets.matches("acme-account").count(), 1, "{secrets}");
}
