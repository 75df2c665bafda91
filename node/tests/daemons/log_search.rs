//! Searching and following logs on real daemons.

use crate::sandbox::{CommandOutput, Node, Sandbox, cluster};
use std::fs::{self, File};
use std::process::{Command, Stdio};

fn run(node: &Node<'_>, line: &str) -> CommandOutput {
    node.rswarm(&Vec::from_iter(line.split(' ')))
}

#[test]
fn a_followed_log_resumes_after_a_daemon_restart_and_fails_if_its_node_never_returns() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut nodes = cluster(&sandbox, 1, 1);
    let [manager, worker] = &mut nodes[..] else { panic!("two nodes") };
    run(manager, "service create --name web --constraint node.role==worker rswarm/demo --print-every 20ms")
        .success();
    let names = ["plain", "search"];
    // The commands exit with the manager's daemon at the latest.
    let followers = [(names[0], "--tail=all"), (names[1], "--grep=line")].map(|(name, option)| {
        let output = File::create(sandbox.path(name)).expect("a file");
        let mut command = Command::new(env!("CARGO_BIN_EXE_rswarm"));
        command.args(["logs", "--raw", "-f", "web.1", option]).env("RSWARM_SOCKET", manager.socket());
        command.stdin(Stdio::null()).stdout(output.try_clone().expect("a file")).stderr(output).spawn()
    });
    let output = |name: &str| fs::read_to_string(sandbox.path(name)).expect("the output");
    let wait_for = |what: &str, condition: fn(&str) -> bool| {
        manager.until(what, |_| names.iter().all(|name| condition(&output(name))));
    };
    wait_for("lines arrive", |text| text.contains("line 3 "));
    worker.stop();
    wait_for("the outage is noted", |text| text.contains("trying again"));
    worker.start();
    wait_for("lines arrive again", |text| text.lines().rev().take(20).all(|it| it.starts_with("line ")));
    let id = worker.node_id();
    worker.stop();
    run(manager, &format!("node rm --force {id}")).success();
    run(manager, "service rm web").success();
    wait_for("the loss is reported", |text| text.contains("incomplete"));
    for (name, follower) in names.into_iter().zip(followers) {
        let status = follower.and_then(|mut it| it.wait()).expect("the binary runs");
        let text = output(name);
        assert_eq!(status.code(), Some(1), "{text}");
        let numbers = text.lines().filter_map(|it| it.strip_prefix("line ")?.split(' ').next());
        assert!(numbers.zip(1_u32..).all(|(found, expected)| found == expected.to_string()), "{text}");
    }
}

#[test]
fn a_search_covers_exited_tasks_on_all_nodes_and_reports_an_unreachable_one() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut nodes = cluster(&sandbox, 1, 1);
    let manager = &nodes[0];
    run(manager, "namespace create team").success();
    // Each task prints its exit code.
    let codes = |output: &str| String::from_iter(output.chars().filter(char::is_ascii_digit));
    for (code, role, namespace, options) in [
        ("1", "worker", "default", "--name a --label tier=web"),
        ("2", "manager", "default", "--name b --container-label tier=db"),
        ("3", "worker", "team", "--name c --label com.docker.stack.namespace=shop"),
    ] {
        let options = format!("{options} --restart-condition none --constraint node.role=={role}");
        let create = format!("service create -d {options} rswarm/demo --fail-at-start --exit-code {code}");
        run(manager, &format!("--namespace {namespace} {create}")).success();
        manager.until("the task has exited", |node| {
            run(node, &format!("logs --raw --grep code.{code}")).out.contains(code)
        });
    }
    for (options, expected) in [
        ("--grep ^failing", "123"),
        ("--grep FAILING -i --tail 2", "23"),
        ("--grep code.[12] --tail 1 --since 1h", "2"),
        ("--grep code. -F", ""),
        ("--grep code --until 1h", ""),
        ("--grep code b", "2"),
        ("--grep code --follow a.1", "1"),
        ("--grep code --label tier", "12"),
        ("--label tier=db", "2"),
        ("--grep code --namespace team", "3"),
        ("--grep code --namespace team --stack shop", "3"),
    ] {
        assert_eq!(codes(&run(manager, &format!("logs --raw {options}")).success()), expected, "{options}");
    }
    run(manager, "logs --grep (").rejected(1, &["invalid pattern: unclosed group"]);
    run(manager, "logs --grep code --stack shop").rejected(1, &["no service matches"]);

    nodes[1].stop();
    let partial = run(&nodes[0], "logs --raw --grep code");
    assert_eq!(codes(&partial.out), "2", "{partial}");
    partial.rejected(1, &["cannot search the logs on node", "incomplete"]);
}
