//! Tasks with several containers, and restart in place, on real daemons.

use crate::sandbox::{CommandOutput, Node, Sandbox, cluster};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rswarm_proto::v1 as pb;

const PROJECT: &str = "
services:
  db:
    image: rswarm/demo
    deploy: {restart_policy: {delay: 100ms}}
  setup: {image: rswarm/demo, network_mode: 'service:db', x-role: init}
  proxy: {image: rswarm/demo, network_mode: 'service:db', x-role: sidecar, command: --port 9911 --no-echo}
  job:
    image: rswarm/demo
    command: --fail-after 200ms --exit-code 0
    deploy: {mode: replicated-job}
  shipper: {image: rswarm/demo, network_mode: 'service:job', command: --port 9912 --no-echo}
";

fn run(node: &Node<'_>, line: &str) -> CommandOutput {
    node.rswarm(&Vec::from_iter(line.split(' ')))
}

/// The PID of the running container with this name.
fn pid(node: &Node<'_>, name: &str) -> Option<u32> {
    let listed = node.call(async |mut client| {
        client.containers.list_containers(pb::ListContainersRequest::default()).await
    });
    listed
        .ok()?
        .into_inner()
        .containers
        .iter()
        .find(|it| it.container_name == name && it.pid > 0)
        .map(|it| it.pid)
}

fn signal(node: &Node<'_>, name: &str, signal: Signal) -> u32 {
    node.until(name, |node| pid(node, name).is_some());
    let pid = pid(node, name).expect("it is running");
    kill(Pid::from_raw(pid.try_into().expect("a PID")), signal).expect("it is running");
    pid
}

fn crash_and_await_restart(node: &Node<'_>, name: &str) {
    let old = signal(node, name, Signal::SIGKILL);
    node.until("the container restarts", |node| pid(node, name).is_some_and(|new| new != old));
}

#[test]
fn containers_start_in_order_and_restart_alone() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut node = sandbox.manager("n1");
    let file = sandbox.path("compose.yaml");
    std::fs::write(&file, PROJECT).expect("the sandbox is writable");
    run(&node, &format!("stack deploy --detach -c {} shop", file.display())).success();
    for _ in 0..2 {
        crash_and_await_restart(&node, "setup");
        assert_eq!((pid(&node, "db"), pid(&node, "proxy")), (None, None));
    }
    let shows =
        |node: &Node<'_>, line: &str, text: &str| node.until(text, |node| run(node, line).out.contains(text));
    shows(&node, "why shop_db.1", "init container setup");
    // The demo exits with code 0 on SIGTERM, once it has installed its handler.
    node.until("the init container completes", |node| {
        run(node, "kill --signal TERM shop_db.1:setup");
        pid(node, "db").is_some()
    });
    shows(&node, "service ps shop_db", "2/2 ready, 2 restarts");
    shows(&node, "service ps shop_job", "Complete");
    assert_eq!(pid(&node, "shipper"), None);

    let db = pid(&node, "db");
    node.stop();
    node.start();
    crash_and_await_restart(&node, "proxy");
    shows(&node, "service ps shop_db", "2/2 ready, 3 restarts");
    assert_eq!(pid(&node, "db"), db);
    for kind in ["net", "ipc"] {
        let namespace = |name| std::fs::read_link(format!("/proc/{}/ns/{kind}", pid(&node, name)?)).ok();
        assert_eq!(namespace("db").expect("it is running"), namespace("proxy").expect("it is running"));
    }
    shows(&node, "logs --container proxy shop_db", " 9911");
    run(&node, "exec --container proxy shop_db.1 /rswarm --version").success();
    run(&node, "logs --container nope shop_db").rejected(1, &["db, setup, proxy"]);
    run(&node, "stack rm shop").success();
    node.until("all containers stop", |node| pid(node, "db").or(pid(node, "proxy")).is_none());
}

#[test]
fn restarts_in_place_fail_an_update_and_need_no_quorum() {
    let Some(sandbox) = Sandbox::open_with_default_periods() else { return };
    let mut nodes = cluster(&sandbox, 2, 0);
    let other = nodes.pop();
    let node = &nodes[0];
    let options =
        format!("--restart-in-place --restart-delay 100ms --constraint node.id=={}", node.node_id());
    run(
        node,
        &format!("service create -q --name web {options} --update-failure-action rollback rswarm/demo"),
    )
    .success();
    run(node, "service update -d --args=--fail-at-start web").success();
    node.until("the update is rolled back", |node| {
        run(node, "service inspect web").out.contains("rollback_completed")
    });
    drop(other);
    crash_and_await_restart(node, "main");
}
