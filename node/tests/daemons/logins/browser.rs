//! The web UI that the cluster serves, through a gateway.

use super::mock_provider::{ISSUER, MockProvider, parse_form};
use super::run;
use crate::sandbox::{Node, Sandbox};
use crate::tls;
use serde_json::{Value, json};

struct Site<'a> {
    sandbox: &'a Sandbox,
    root_pem: String,
}

impl Site<'_> {
    /// The response, beginning with its status code; empty if there is none.
    fn stream(&self, line: &str, cookie: &str, body: &str, on_status: &(dyn Fn() + Sync)) -> String {
        let request = format!(
            "{line} HTTP/1.1\r\nHost: ui.ops.test\r\nOrigin: https://ui.ops.test\r\nX-Real-IP: 192.0.2.9\r\n\
             Cookie: {cookie}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let response = tls::exchange(self.sandbox, &self.root_pem, ("ui.ops.test", 443), &request, on_status);
        response
            .map(|it| format!("{}\n{}", it.status.trim_start_matches("HTTP/1.1 "), it.rest))
            .unwrap_or_default()
    }

    fn has_status(&self, line: &str, cookie: &str, status: &str) -> bool {
        self.stream(line, cookie, "", &|| ()).starts_with(status)
    }

    #[track_caller]
    fn expect(&self, line: &str, cookie: &str, body: &str, status: &str) -> String {
        let response = self.stream(line, cookie, body, &|| ());
        assert!(response.starts_with(status), "{line}: {response}");
        response
    }

    #[track_caller]
    fn sign_in(&self, cookie: &str, credential: &Value) -> String {
        cookie_of(&self.expect("POST /login", cookie, &credential.to_string(), "204"))
    }
}

fn cookie_of(response: &str) -> String {
    assert!(response.contains("; Secure; HttpOnly; SameSite=Strict"), "{response}");
    response[response.find("__Host-").unwrap()..].split(';').next().unwrap().to_owned()
}

fn link(node: &Node<'_>, flags: &str) -> Value {
    json!({"token": run(node, &format!("ui --link {flags}")).strip_prefix("https://ui.ops.test/login#link=").unwrap()})
}

/// The kernel's status of the web UI's process.
fn ui_process(sandbox: &Sandbox) -> Option<String> {
    let parents = sandbox.processes();
    std::fs::read_dir("/proc").unwrap().flatten().find_map(|entry| {
        let read = |name| std::fs::read_to_string(entry.path().join(name)).ok();
        read("cmdline").filter(|it| it.starts_with("rswarm\0serve-ui"))?;
        read("status").filter(|it| parents.iter().any(|pid| it.contains(&format!("PPid:\t{pid}\n"))))
    })
}

#[test]
fn browsers_sign_in_and_out_through_a_confined_process() {
    let Some(sandbox) = Sandbox::open() else { return };
    let provider = MockProvider::start(&sandbox);
    let mut node = super::oidc::manager(&sandbox, ISSUER);
    run(&node, "namespace create shop");
    run(&node, "user add bob --role viewer --namespace shop");
    run(&node, "service create -d --name web --replicas 0 --http *.ops.test rswarm/demo");
    node.rswarm(&["ui", "--link", "--user", "bob"]).rejected(1, &["--ui-host"]);
    run(&node, "update --ui-host ui.ops.test");
    let is_reported = |node: &Node<'_>| node.rswarm(&["status"]).out.contains("web UI at ui.ops.test");
    node.until("the certificate is missing", is_reported);
    run(&node, "http enable --internal-ca");
    node.until("the certificate exists", |node| !is_reported(node));
    let site = Site { sandbox: &sandbox, root_pem: run(&node, "http ca") };
    node.until("a redirect", |_| {
        sandbox.exchange(80, "GET /a", "ui.ops.test").contains("https://ui.ops.test/a")
    });
    assert_eq!(ui_process(&sandbox), None);
    node.until("the login page", |_| site.has_status("GET /login", "", "200"));
    let status = ui_process(&sandbox).unwrap();
    assert!(["Seccomp:\t2", "CapEff:\t0000000000000000"].iter().all(|it| status.contains(it)), "{status}");

    let started = site.expect("POST /login/oidc", "", "", "200");
    let login = parse_form(started.split_once("/auth?").unwrap().1.split('"').next().unwrap().as_bytes());
    assert_eq!(login["redirect_uri"], "https://ui.ops.test/login/callback");
    provider.state.lock().unwrap().login = login.clone();
    let ann = site.sign_in(&cookie_of(&started), &json!({"code": "code", "state": login["state"]}));
    let once = link(&node, "--user bob");
    let bob = site.sign_in("", &once);
    site.expect("POST /login", "", &once.to_string(), "401");
    site.expect("GET /why?of=web", &ann, "", "200");
    site.expect("GET /why?of=web", &bob, "", "4");
    let brief = site.sign_in("", &link(&node, "--user bob --ttl 1s"));
    node.until("the session expires", |_| site.has_status("GET /session", &brief, "401"));
    node.until("the login is audited", |node| run(node, "audit --user bob").contains("127.0.0.1"));

    let token = json!({"token": run(&node, "token create ci --role viewer")});
    let [first, second] = [(); 2].map(|()| site.sign_in("", &token));
    let changes =
        site.stream("GET /changes", &first, "", &|| drop(site.expect("POST /logout", &first, "", "204")));
    assert!(changes.starts_with("200") && changes.ends_with("0\r\n\r\n"), "a logout ends streams: {changes}");
    site.expect("GET /session", &first, "", "401");

    node.stop();
    node.start();
    for (cookie, revoke) in [(&second, "token rm ci"), (&bob, "user disable bob")] {
        node.until("the session survives a restart", |_| site.has_status("GET /session", cookie, "204"));
        run(&node, revoke);
        site.expect("GET /changes", cookie, "", "401");
    }
}
