//! Alerts from real managers to a webhook on the loopback interface.

use crate::sandbox::{CommandOutput, Node, Sandbox, cluster};
use serde_json::Value;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

/// The path and body of each request. Paths that begin with `/broken` get an error.
#[derive(Clone, Default)]
struct Webhook(Arc<Mutex<Vec<(String, Value)>>>);

impl Webhook {
    fn start(sandbox: &Sandbox) -> Self {
        let listener = sandbox
            .netns
            .run(|| TcpListener::bind("127.0.0.1:9099"))
            .expect("the namespace")
            .expect("a port");
        let webhook = Self::default();
        let server = webhook.clone();
        std::thread::spawn(move || {
            listener.incoming().flatten().for_each(|stream| _ = server.respond(&stream))
        });
        webhook
    }

    fn respond(&self, mut stream: &TcpStream) -> Option<()> {
        let mut reader = BufReader::new(stream);
        let head =
            Vec::from_iter(reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()));
        let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let path = head.first()?.split(' ').nth(1)?;
        let mut body = vec![0; length.unwrap_or(0)];
        reader.read_exact(&mut body).ok()?;
        self.0.lock().unwrap().push((path.into(), serde_json::from_slice(&body).unwrap_or_default()));
        let status = if path.starts_with("/broken") { 500 } else { 200 };
        stream.write_all(format!("HTTP/1.1 {status} X\r\ncontent-length: 0\r\n\r\n").as_bytes()).ok()
    }

    /// Waits for an event whose message contains `text`, and returns its ID.
    #[track_caller]
    fn wait_for(&self, node: &Node<'_>, path: &str, text: &str) -> Value {
        let find = || {
            let requests = self.0.lock().unwrap();
            let mut events = requests
                .iter()
                .filter(|it| it.0 == path)
                .filter_map(|it| it.1["Events"].as_array())
                .flatten();
            events.find(|it| it["Message"].to_string().contains(text)).map(|it| it["ID"].clone())
        };
        node.until(&format!("{path} gets `{text}`"), |_| find().is_some());
        find().expect("requests are kept")
    }
}

fn run(node: &Node<'_>, command: &str) -> CommandOutput {
    node.rswarm(&Vec::from_iter(command.split(' ')))
}

#[test]
fn an_undelivered_alert_shows_in_status_and_keeps_its_id_after_a_restore() {
    let Some(sandbox) = Sandbox::open() else { return };
    let webhook = Webhook::start(&sandbox);
    let mut node = sandbox.manager("n1");
    run(&node, "service create -d --name web --constraint node.labels.a==b rswarm/demo").success();
    run(&node, "alert add ops --webhook http://127.0.0.1:9099/broken-hunter2").success();
    run(&node, "alert test ops").rejected(1, &["responded with 500"]);

    run(&node, "namespace create shop").success();
    assert!(run(&node, "--namespace shop alert rm ops").err.contains("no namespace"));
    assert!(run(&node, "--namespace shop alert silence web").err.contains("no object named"));
    assert!(run(&node, "--namespace shop alert silence default/web").err.contains("outside the selected"));
    let silence = run(&node, "--namespace shop alert silence --all --for 2d").success();
    assert_eq!(run(&node, "alert silences --format {{.Namespace}}").success(), "shop\n");
    assert_eq!(run(&node, "--namespace default alert silences -q").success(), "");

    let id = webhook.wait_for(&node, "/broken-hunter2", "web.1 is pending");
    node.until("status reports the failure", |node| {
        run(node, "status").out.contains("do not reach receiver ops")
    });
    let shown =
        ["status --format json", "alert ls --format json", "audit"].map(|it| run(&node, it).success());
    assert!(!(shown.concat() + &node.log()).contains("hunter2"));

    let [backup, passphrase] = ["backup", "passphrase"].map(|name| sandbox.path(name).display().to_string());
    std::fs::write(&passphrase, "a passphrase for tests\n").expect("a file");
    node.rswarm(&["backup", "-o", &backup, "--passphrase-file", &passphrase]).success();
    node.stop();
    let node = sandbox.daemon("n2");
    node.rswarm(&["restore", &backup, "--passphrase-file", &passphrase, "--listen-addr", "127.0.0.2:2377"])
        .success();
    run(&node, "alert test ops").rejected(1, &["responded with 500"]);
    run(&node, "alert add ops --replace --webhook http://127.0.0.1:9099/new").success();
    assert_eq!(webhook.wait_for(&node, "/new", "web.1 is pending"), id);
    node.until("the failure is cleared", |node| !run(node, "status").success().contains("do not reach"));
    run(&node, &format!("alert unsilence {}", silence.trim())).success();
    run(&node, "alert rm ops").success();
    assert_eq!(run(&node, "alert ls -q").success(), "");
}

#[test]
fn a_manager_reports_quorum_loss_without_a_leader() {
    let Some(sandbox) = Sandbox::open() else { return };
    let webhook = Webhook::start(&sandbox);
    let mut nodes = cluster(&sandbox, 2, 0);
    run(
        &nodes[1],
        "alert add ops --webhook http://127.0.0.1:9099/ops --heartbeat http://127.0.0.1:9099/beat",
    )
    .success();
    nodes[1].until("a heartbeat arrives", |_| webhook.0.lock().unwrap().iter().any(|it| it.0 == "/beat"));
    nodes[1].until("the follower has the receiver", |node| run(node, "--stale alert ls -q").out == "ops\n");
    drop(nodes.remove(0));
    webhook.wait_for(&nodes[0], "/ops", "no quorum");
}

#[test]
fn an_isolated_restore_holds_alerts_and_cron_jobs_until_it_is_resumed() {
    let Some(sandbox) = Sandbox::open() else { return };
    let webhook = Webhook::start(&sandbox);
    let mut node = sandbox.manager("n1");
    run(&node, "service create -d --name web --constraint node.labels.a==b rswarm/demo").success();
    run(&node, "cron create --name report --schedule @yearly rswarm/demo").success();
    // Delivery fails, so the alert is still due in the backup.
    run(&node, "alert add ops --webhook http://127.0.0.1:9099/broken --heartbeat http://127.0.0.1:9099/beat")
        .success();
    webhook.wait_for(&node, "/broken", "web.1 is pending");

    let [backup, passphrase] = ["backup", "passphrase"].map(|name| sandbox.path(name).display().to_string());
    std::fs::write(&passphrase, "a passphrase for tests\n").expect("a file");
    node.rswarm(&["backup", "-o", &backup, "--passphrase-file", &passphrase]).success();
    node.stop();
    let node = sandbox.daemon("n2");
    webhook.0.lock().unwrap().clear();
    let restore = ["restore", &backup, "--passphrase-file", &passphrase];
    node.rswarm(&[&restore[..], &["--isolated", "--listen-addr", "127.0.0.2:2377"]].concat()).success();

    assert_eq!(run(&node, "cron ls --format {{.State}}:{{.Next}}").success(), "held:\n");
    // Without the hold, a heartbeat would follow the first evaluation.
    std::thread::sleep(std::time::Duration::from_secs(12));
    assert_eq!(*webhook.0.lock().unwrap(), []);

    run(&node, "backup resume --all").success();
    assert_eq!(run(&node, "cron ls --format {{.State}}").success(), "idle\n");
    webhook.wait_for(&node, "/broken", "web.1 is pending");
}
