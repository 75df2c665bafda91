//! Searching and following logs on real daemons.

use crate::sandbox::{CommandOutput, Node, Sandbox, cluster};
use std::fs::{self, File};
use std::process::{Child, Command, Stdio};

fn run(node: &Node<'_>, line: &str) -> CommandOutput {
    node.rswarm(&Vec::from_iter(line.split(' ')))
}

/// A command that follows logs until it is dropped.
struct Follower(Child);

impl Follower {
    fn start(node: &Node<'_>, line: &str, out: File, err: File) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_rswarm"));
        command.args(line.split(' ')).args(["--raw", "-f"]).env("RSWARM_SOCKET", node.socket());
        Self(command.stdin(Stdio::null()).stdout(out).stderr(err).spawn().expect("the binary runs"))
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn a_followed_log_continues_after_the_leader_or_the_local_daemon_stops() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut nodes = cluster(&sandbox, 3, 0);
    let placement = format!("--constraint node.id=={}", nodes[2].node_id());
    run(&nodes[0], &format!("service create --name web {placement} rswarm/demo --print-every 20ms"))
        .success();
    let commands = ["service logs web", "logs web.1 --tail=2", "logs --grep=line --tail=0"];
    let path = |command: &str, stream: &str| sandbox.path(&format!("{command}.{stream}"));
    let _followers = commands.map(|command| {
        let [out, err] = ["out", "err"].map(|stream| File::create(path(command, stream)).expect("a file"));
        Follower::start(&nodes[1], command, out, err)
    });
    let read = |command: &str, stream: &str| fs::read_to_string(path(command, stream)).expect("the output");
    let numbers = |command: &str| -> Vec<u32> {
        let text = read(command, "out");
        text.lines().filter_map(|it| it.strip_prefix("line ")?.split_once(' ')?.0.parse().ok()).collect()
    };
    let check = |node: &Node<'_>, outages: usize| {
        for command in commands {
            node.until("it has reconnected", |_| {
                read(command, "err").matches("reconnected").count() >= outages
            });
            let count = numbers(command).len();
            node.until("more lines arrive", |_| numbers(command).len() > count + 5);
            let all = numbers(command);
            assert!(all.windows(2).all(|it| it[0] + 1 == it[1]), "{command}: {all:?}");
        }
    };
    check(&nodes[2], 0);
    nodes[0].stop();
    check(&nodes[2], 1);
    nodes[1].stop();
    nodes[1].start();
    check(&nodes[2], 2);
}

#[test]
fn a_followed_log_resumes_after_a_daemon_restart_and_fails_if_its_node_never_returns() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut nodes = cluster(&sandbox, 1, 1);
    let [manager, worker] = &mut nodes[..] else { panic!("two nodes") };
    run(manager, "service create --name web --constraint node.role==worker rswarm/demo --print-every 20ms")
        .success();
    let names = ["plain", "search"];
    let followers = [(names[0], "--tail=all"), (names[1], "--grep=line")].map(|(name, option)| {
        let output = File::create(sandbox.path(name)).expect("a file");
        Follower::start(manager, &format!("logs web.1 {option}"), output.try_clone().expect("a file"), output)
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
    for (name, mut follower) in names.into_iter().zip(followers) {
        let status = follower.0.wait().expect("the binary runs");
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

#[test]
fn logs_outlive_their_tasks_but_not_the_reuse_of_their_namespace() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut nodes = cluster(&sandbox, 1, 0);
    let node = &mut nodes[0];
    run(node, "namespace create team").success();
    let team = |node: &Node<'_>, line: &str| run(node, &format!("--namespace team {line}"));
    let matches = |node: &Node<'_>, selector: &str| {
        team(node, &format!("logs --raw --grep ^line.1\\b {selector}")).success().lines().count()
    };
    let labels = "--label tier=web --container-label com.docker.stack.namespace=shop";
    team(
        node,
        &format!("service create --name shop_web --replicas 2 {labels} rswarm/demo --print-every 20ms"),
    )
    .success();
    node.until("both tasks have logged", |node| matches(node, "shop_web") == 2);

    team(node, "service scale shop_web=0").success();
    node.until("the tasks are gone", |node| team(node, "service ps -q shop_web").out.is_empty());
    assert_eq!(["shop_web", "shop_web.2", "--label=tier"].map(|selector| matches(node, selector)), [2, 1, 2]);

    team(node, "service rm shop_web").success();
    node.stop();
    node.start();
    node.until("it leads again", |node| run(node, "node ls").out.contains("Ready"));
    assert_eq!(["shop_web", "--stack=shop", "-i"].map(|selector| matches(node, selector)), [2; 3]);
    run(node, "--namespace default logs --grep line").rejected(1, &["no service matches"]);

    run(node, "namespace rm team").success();
    run(node, "namespace create team").success();
    team(node, "logs --grep line").rejected(1, &["no service matches"]);
}

#[test]
fn a_cron_job_selects_the_logs_of_its_runs_also_once_they_are_removed() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let node = &nodes[0];
    for name in ["report", "report-2"] {
        run(node, &format!("cron create --name {name} --schedule @yearly rswarm/demo --print-every 20ms"))
            .success();
        run(node, &format!("cron run --detach {name}")).success();
    }
    let matches = |name: &str| run(node, &format!("logs --raw --grep ^line.1\\b {name}")).out.lines().count();
    node.until("both runs have logged", |_| matches("-i") == 2);
    assert_eq!(matches("report"), 1);

    run(node, "cron rm report").success();
    node.until("its log is archived", |_| matches("report") == 1);
}

#[test]
fn the_logs_of_a_removed_stack_keep_their_owner_and_are_missed_while_their_node_is_down() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut nodes = cluster(&sandbox, 1, 1);
    let [manager, worker] = &mut nodes[..] else { panic!("two nodes") };
    let file = sandbox.path("compose.yaml");
    let placement = "deploy: {placement: {constraints: [node.role==worker]}}";
    let service = format!("image: rswarm/demo, command: [--print-every, 20ms], {placement}");
    fs::write(&file, format!("services: {{web: {{{service}}}}}")).expect("a writable directory");
    let search = |selector: &str| run(manager, &format!("logs --grep ^line.1\\b {selector}"));
    for stack in ["lg", "lg_two"] {
        run(manager, &format!("stack deploy -d -c {} {stack}", file.display())).success();
        manager.until("the task has logged", |_| search(&format!("--stack={stack}")).out.contains("line 1"));
        run(manager, &format!("stack rm {stack}")).success();
    }
    for stack in ["lg", "lg_two"] {
        let output = search(&format!("--stack={stack}")).success();
        assert!(output.lines().count() == 1 && output.contains(&format!("{stack}_web.1")), "{output}");
    }

    run(manager, "service create --name api --constraint node.role==manager rswarm/demo --print-every 20ms")
        .success();
    manager.until("the task has logged", |_| search("api").out.contains("line 1"));
    worker.stop();
    let skipped = "cannot search the logs of removed tasks on node";
    let partial = search("-i");
    assert!(partial.out.contains("api.1"), "{partial}");
    partial.rejected(1, &[skipped, "incomplete"]);
    search("--stack=lg").rejected(1, &[skipped]);
    search("api.1").success();
}
