//! A graceful shutdown without systemd: with a leader, without one, without a daemon, by SIGTERM to a shim, and by
//! leaving the cluster.

use crate::sandbox::{Node, Sandbox, cluster};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rswarm_shim::protocol::{ExitRecord, RunningRecord};
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

/// Creates a service whose task exits with 0 on SIGTERM, and would then never be restarted.
fn create(manager: &Node<'_>, name: &str, options: &[&str], args: &[&str]) -> String {
    let create = ["service", "create", "--restart-condition", "on-failure", "--name", name];
    manager.rswarm(&[&create[..], options, &["rswarm/demo"], args].concat()).success();
    running(manager, name).expect("the process is running").0
}

/// The ID and the node of a service's running task.
fn running(manager: &Node<'_>, service: &str) -> Option<(String, String)> {
    let format = "{{.CurrentState}}|{{.ID}}";
    let listed = manager.rswarm(&["service", "ps", "--no-trunc", "--format", format, service]).out;
    let (_, task) = listed.lines().find(|line| line.starts_with("Running"))?.split_once('|')?;
    let node = manager.rswarm(&["inspect", "--format", "{{.NodeID}}", task]).out;
    Some((task.to_owned(), node.trim().to_owned()))
}

fn is_replaced(manager: &Node<'_>, service: &str, old: &str) -> bool {
    running(manager, service).is_some_and(|(task, _)| task != old)
}

fn exit(node: &Node<'_>, task: &str) -> Option<ExitRecord> {
    rswarm_shim::record::read(&node.state.join("containers/containers").join(task))
}

/// `db`, and `web`, which depends on it and needs its whole grace period.
fn web_and_db(manager: &Node<'_>, options: &[&str]) -> (String, String) {
    let db = create(manager, "db", &[options, &["--mount", "type=volume,src=data,dst=/data"]].concat(), &[]);
    let slow = ["--depends-on", "db", "--stop-grace-period", "500ms"];
    (create(manager, "web", &[options, &slow].concat(), &["--ignore-sigterm"]), db)
}

#[track_caller]
fn assert_stopped_in_order(node: &Node<'_>, web: &str, db: &str) {
    let web = exit(node, web).expect("web has exited");
    let db = exit(node, db).expect("db has exited");
    assert_eq!((web.code, db.code), (137, 0), "{web:?} {db:?}");
    assert!(web.finished_unix_ns < db.finished_unix_ns, "db stopped before its dependent");
}

#[test]
fn stateless_tasks_move_and_tasks_with_volumes_return_after_the_boot() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut nodes = cluster(&sandbox, 1, 1);
    let [manager, worker] = &mut nodes[..] else { unreachable!() };
    let manager_id = manager.node_id();
    let worker_id = worker.node_id();
    manager.rswarm(&["node", "update", "--availability", "pause", &manager_id]).success();
    let (web, db) = web_and_db(manager, &[]);
    manager.rswarm(&["node", "update", "--availability", "active", &manager_id]).success();

    assert_eq!(worker.rswarm(&["prepare-shutdown"]).success(), "Stopped 2 tasks.\n");
    assert_stopped_in_order(worker, &web, &db);
    manager.until("web has moved", |node| running(node, "web").is_some_and(|(_, on)| on == manager_id));
    assert_eq!(running(manager, "db"), None);
    assert!(manager.rswarm(&["status"]).out.contains("is shutting down"));
    let tasks = manager.rswarm(&["service", "ps", "db", "web"]).success();
    assert!(!tasks.contains("Orphaned") && !tasks.contains("Failed"), "{tasks}");

    worker.stop();
    worker.start();
    manager.until("db is back", |node| running(node, "db").is_some_and(|(_, on)| on == worker_id));
}

#[test]
fn a_fenced_task_stops_before_it_is_replaced_after_its_node_has_left() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 1);
    let [manager, worker] = &nodes[..] else { unreachable!() };
    let manager_id = manager.node_id();
    let worker_id = worker.node_id();
    manager.rswarm(&["node", "update", "--availability", "pause", &manager_id]).success();
    let options = ["--on-node-loss", "fence", "--stop-grace-period", "3s"];
    let old = create(manager, "db", &options, &["--ignore-sigterm"]);
    manager.rswarm(&["node", "update", "--availability", "active", &manager_id]).success();
    let container = worker.state.join("containers/containers").join(&old);
    assert!(container.exists());

    std::thread::scope(|scope| {
        scope.spawn(|| {
            let left = worker.rswarm(&["leave"]);
            assert!(left.err.contains("waiting until this node's tasks have stopped"), "{left}");
            left.success();
            manager.rswarm(&["node", "rm", &worker_id]).success();
        });
        manager.until("db is replaced", |node| is_replaced(node, "db", &old));
        assert!(!container.exists(), "the old task's container outlived the start of the new one");
    });
}

#[test]
fn run_fails_if_a_shutdown_stops_its_job_even_if_that_exits_with_zero() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let node = &nodes[0];
    let mut command = Command::new(env!("CARGO_BIN_EXE_rswarm"));
    command.args(["run", "--name", "job", "rswarm/demo"]).env_clear().env("RSWARM_SOCKET", node.socket());
    let run = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary runs");
    node.until("the job has started", |node| !node.rswarm(&["logs", "job"]).out.is_empty());

    node.rswarm(&["prepare-shutdown"]).success();
    let output = run.wait_with_output().expect("the command exits");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(143), "{stderr}");
    assert!(stderr.contains("its node shuts down"), "{stderr}");
}

#[test]
fn a_node_finishes_leaving_after_the_command_is_interrupted() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 1);
    let [manager, worker] = &nodes[..] else { unreachable!() };
    let on_worker = format!("node.id=={}", worker.node_id());
    create(
        manager,
        "slow",
        &["--constraint", &on_worker, "--stop-grace-period", "5s"],
        &["--ignore-sigterm"],
    );

    let mut command = Command::new(env!("CARGO_BIN_EXE_rswarm"));
    command.arg("leave").env_clear().env("RSWARM_SOCKET", worker.socket());
    let mut leave = command.stdin(Stdio::null()).stderr(Stdio::piped()).spawn().expect("the binary runs");
    let mut progress = String::new();
    BufReader::new(leave.stderr.take().expect("a pipe")).read_line(&mut progress).expect("a line");
    leave.kill().expect("the command is running");
    leave.wait().expect("the command exits");
    assert!(progress.contains("waiting until this node's tasks have stopped"), "{progress}");

    worker.until("it has left", |node| node.state() == "inactive");
    worker.join(&manager.token("worker"), "127.0.0.1", "127.0.0.2").success();
}

#[test]
fn without_a_leader_tasks_stop_in_order_and_do_not_count_as_completed() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut nodes = cluster(&sandbox, 1, 1);
    let [manager, worker] = &mut nodes[..] else { unreachable!() };
    let (web, db) = web_and_db(manager, &["--constraint", "node.role==worker"]);
    manager.stop();
    assert_eq!(worker.rswarm(&["prepare-shutdown"]).success(), "Stopped 2 tasks.\n");
    assert_stopped_in_order(worker, &web, &db);
    worker.stop();
    worker.start();
    manager.start();
    manager.until("db is back", |node| is_replaced(node, "db", &db));
}

#[test]
fn without_a_daemon_tasks_stop_in_order_and_do_not_count_as_completed() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut node = sandbox.manager("n1");
    let (web, db) = web_and_db(&node, &[]);
    node.stop();
    assert_eq!(exit(&node, &db), None, "containers outlive the daemon");
    let state = node.state.to_str().expect("a UTF-8 path");
    assert_eq!(node.rswarm(&["prepare-shutdown", "--state-dir", state]).success(), "Stopped 2 tasks.\n");
    assert_stopped_in_order(&node, &web, &db);
    node.start();
    node.until("db is back", |node| is_replaced(node, "db", &db));
}

#[test]
fn a_shim_that_gets_sigterm_sends_the_stop_signal_and_waits_for_the_grace_period() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let polite = create(&node, "polite", &["--stop-signal", "SIGINT"], &["--ignore-sigterm"]);
    let stubborn = create(&node, "stubborn", &["--stop-grace-period", "500ms"], &["--ignore-sigterm"]);
    for (service, task, code) in [("polite", &polite, 0), ("stubborn", &stubborn, 137)] {
        let state = fs::read(sandbox.path("n1/containers").join(task).join("state.json"))
            .expect("the process is running");
        let state: RunningRecord = serde_json::from_slice(&state).expect("a record");
        kill(Pid::from_raw(state.shim_pid), Signal::SIGTERM).expect("the shim runs");
        node.until("the task is replaced", |node| is_replaced(node, service, task));
        let exit = exit(&node, task).expect("the shim has recorded the exit");
        assert_eq!(
            (exit.code, exit.error.as_deref()),
            (code, Some(rswarm_shim::protocol::NODE_SHUTDOWN_ERROR))
        );
    }
}
