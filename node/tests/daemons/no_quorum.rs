//! A node whose managers have lost their quorum.

use crate::sandbox::{Sandbox, cluster};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

#[test]
fn without_a_quorum_status_is_accurate_and_local_logs_and_exec_work() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut nodes = cluster(&sandbox, 2, 0);
    let here = format!("node.id=={}", nodes[0].node_id());
    nodes[0]
        .rswarm(&[
            "service",
            "create",
            "-q",
            "--name",
            "web",
            "--replicas",
            "2",
            "--constraint",
            &here,
            "rswarm/demo",
        ])
        .success();
    let expected_log = nodes[0].rswarm(&["logs", "--raw", "web.1"]).success();
    assert!(!expected_log.is_empty());
    drop(nodes.pop());
    let node = &nodes[0];
    let containers = node.call(async |mut client| {
        client.containers.list_containers(rswarm_proto::v1::ListContainersRequest::default()).await
    });
    let containers = containers.expect("the daemon knows its containers").into_inner().containers;
    let victim =
        containers.iter().find(|container| container.name == "web.2").expect("the process is running");
    kill(Pid::from_raw(victim.pid.try_into().expect("a pid")), Signal::SIGKILL)
        .expect("the process is running");

    node.until("status reports the dead task", |node| {
        let status = node.rswarm(&["status", "--check"]);
        status.code == 1
            && status.out.contains("1 running, 1 not running")
            && status.out.contains("leader: web.2")
    });
    assert_eq!(node.rswarm(&["status", "--format", "{{.TasksRunning}}"]).success(), "1\n");
    assert_eq!(node.rswarm(&["--stale", "service", "ls", "--format", "{{.Replicas}}"]).success(), "1/2\n");
    std::thread::scope(|scope| {
        scope.spawn(|| assert_eq!(node.rswarm(&["logs", "--raw", "web.1"]).success(), expected_log));
        scope.spawn(|| {
            let of_service = node.rswarm(&["logs", "web"]);
            assert!(
                of_service.out.contains("web.2") && of_service.err.contains("only the tasks on"),
                "{of_service}"
            );
        });
        scope.spawn(|| node.rswarm(&["exec", "web.1", "/rswarm", "version"]).success());
        scope.spawn(|| node.rswarm(&["exec", "web.2", "/rswarm", "version"]).rejected(1, &["no leader"]));
    });
}

#[test]
fn a_node_of_a_forced_cluster_rejoins_one_that_is_restored_from_an_earlier_backup() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut nodes = cluster(&sandbox, 2, 0);
    let [backup, passphrase] = ["backup", "passphrase"].map(|name| sandbox.path(name).display().to_string());
    std::fs::write(&passphrase, "a passphrase for tests\n").expect("a file");
    nodes[0].rswarm(&["backup", "-o", &backup, "--passphrase-file", &passphrase]).success();
    drop(nodes.pop());
    nodes[0].until("the quorum is lost", |node| {
        node.rswarm(&["status", "--format", "{{.Quorum}}"]).out == "false\n"
    });
    assert!(nodes[0].rswarm(&["init", "--force-new-cluster"]).success().contains("take a new backup"));

    let fresh = sandbox.daemon("n3");
    fresh
        .rswarm(&["restore", &backup, "--passphrase-file", &passphrase, "--listen-addr", "127.0.0.3:2377"])
        .success();
    assert!(nodes[0].rswarm(&["rejoin", "127.0.0.3:2377"]).success().contains("as a manager"));
}
