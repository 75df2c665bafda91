//! `rswarm doctor`, and the problems of machines in `rswarm status`.

use crate::sandbox::{Sandbox, cluster};
use std::fs::{self, File};
use std::io::Read as _;
use std::net::TcpListener;

fn occupy(sandbox: &Sandbox, addr: &str) -> TcpListener {
    sandbox.netns.run(|| TcpListener::bind(addr)).expect("the namespace exists").expect("a free port")
}

#[test]
fn a_machine_without_a_daemon_is_checked() {
    let Some(sandbox) = Sandbox::open() else { return };
    let machine = sandbox.machine("n1");
    let doctor = || machine.rswarm(&["doctor", "--egress-target", "192.0.2.1:443"]);
    let healthy = doctor().success();
    for line in ["ok       kernel", "ok       cgroups", "ok       clock", "ok       ports", "warning  egress"]
    {
        assert!(healthy.contains(line), "{line}: {healthy}");
    }
    let _other_program = occupy(&sandbox, "0.0.0.0:2377");
    let failed = doctor();
    assert!(
        failed.code == 1 && failed.out.contains("failed   ports") && failed.out.contains("fix: "),
        "{failed}"
    );
    machine.rswarm(&["doctor", "--egress-target", "nowhere"]).rejected(1, &["HOST:PORT"]);
}

#[test]
fn ports_that_another_program_holds_appear_in_the_status_until_they_are_free() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    node.rswarm(&["status", "--check"]).success();
    let others = [occupy(&sandbox, "127.0.0.53:8093"), occupy(&sandbox, "127.0.0.1:80")];
    let created = node.rswarm(&[
        "service",
        "create",
        "--name",
        "web",
        "-p",
        "8093:80",
        "--http",
        "a.test",
        "rswarm/demo",
    ]);
    assert!(
        created.code == 0 && created.err.contains("Warning") && created.err.contains("8093"),
        "{created}"
    );
    node.until("status lists both ports", |node| {
        let status = node.rswarm(&["status", "--check"]);
        status.code == 1
            && status.out.contains("8093")
            && status.out.contains("gateway cannot listen on 0.0.0.0:80")
    });
    node.rswarm(&["status", "--check=outage"]).success();
    assert_eq!(node.rswarm(&["doctor"]).code, 1);
    drop(others);
    node.until("the problems are gone", |node| node.rswarm(&["status", "--check"]).code == 0);
}

#[test]
fn a_wrong_clock_of_a_worker_appears_on_the_manager() {
    let Some(sandbox) = Sandbox::open() else { return };
    let manager = sandbox.manager("n1");
    let mut worker = sandbox.machine("n2");
    let clock = sandbox.path("clock");
    fs::write(&clock, (-3 * 3_600_000).to_string()).expect("a file");
    worker.start_with(|daemon| daemon.env("RSWARM_LAB_CLOCK", &clock));
    worker.join(&manager.token("worker"), "127.0.0.1:2377", "127.0.0.2").success();
    manager.until("status reports the clock", |node| {
        node.rswarm(&["status"]).out.contains("about 3 hours ahead")
    });
    fs::write(&clock, "0       ").expect("a file");
    manager.until("the problem is gone", |node| node.rswarm(&["status", "--check"]).code == 0);
}

#[test]
fn an_obsolete_key_is_accepted_with_a_warning() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut node = sandbox.machine("n1");
    fs::write(node.config(), "trunk-port = 2378\n").expect("a file");
    node.start();
    let init = node.init("127.0.0.1");
    assert!(init.code == 0 && init.err.contains("trunk-port") && init.err.contains("obsolete"), "{init}");
    assert!(node.log().contains("obsolete"));
}

#[test]
fn the_support_archive_has_the_status_and_no_secrets() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = &cluster(&sandbox, 1, 0)[0];
    node.rswarm(&["service", "create", "-q", "--name", "web", "-e", "DSN=hunter2", "rswarm/demo"]).success();
    let token = node.token("manager");
    fs::write(node.state.join("daemon.log"), format!("a marker, and {token}\n")).expect("a file");
    let path = sandbox.path("support.tar.gz");
    node.rswarm(&["doctor", "--bundle", path.to_str().expect("a path")]).success();
    let mut bytes = Vec::new();
    flate2::read::GzDecoder::new(File::open(&path).expect("an archive"))
        .read_to_end(&mut bytes)
        .expect("gzip");
    let text = String::from_utf8_lossy(&bytes);
    for expected in ["a marker", "web.1", "1 of 1 task running", "ok       kernel"] {
        assert!(text.contains(expected), "{expected} is missing");
    }
    for secret in ["hunter2", token.rsplit('-').next().expect("a secret"), "PRIVATE KEY"] {
        assert!(!text.contains(secret), "{secret} is in the archive");
    }
}
