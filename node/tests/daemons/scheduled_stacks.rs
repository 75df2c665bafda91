//! `x-cron` and `x-backup` on real daemons.

use crate::sandbox::{CommandOutput, Node, Sandbox, cluster};
use std::fs;

const REPORT: &str = "
services:
  report:
    image: rswarm/demo
    volumes: ['./work:/work', 'data:/data']
    x-cron: '@every 240h'
volumes:
  data:
";

/// Runs a command for the project `shop`.
fn run(node: &Node<'_>, command: &str) -> CommandOutput {
    let file = node.sandbox.path("shop/compose.yaml");
    let variables = [("COMPOSE_FILE", file.to_str().expect("a UTF-8 path"))];
    node.rswarm_with(&command.split(' ').collect::<Vec<_>>(), &variables)
}

fn write(sandbox: &Sandbox, name: &str, text: &str) {
    fs::create_dir_all(sandbox.path("shop/work")).expect("a directory");
    fs::write(sandbox.path("shop").join(name), text).expect("a file");
}

#[track_caller]
fn assert_prints(node: &Node<'_>, command: &str, expected: &[&str]) {
    let output = run(node, command).success();
    assert!(expected.iter().all(|part| output.contains(part)), "{command}: {output}");
}

#[test]
fn a_project_of_only_a_cron_job_is_deployed_run_rolled_back_and_removed() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    write(&sandbox, "compose.yaml", REPORT);
    write(&sandbox, "work/input", "one");
    run(&node, "service create -d --name other rswarm/demo").success();
    assert_prints(&node, "up --dry-run", &["cron job shop_report", "@every 240h"]);
    assert_prints(&node, "up", &["cron job shop_report created"]);
    assert_prints(&node, "stack ls", &["CRON JOBS"]);
    for command in ["stack ps -q shop", "stack services -q shop", "stack logs shop", "compose ps -q"] {
        assert_eq!(run(&node, command).success(), "", "{command}");
    }
    run(&node, "compose restart report").rejected(1, &["rswarm cron run shop_report"]);

    write(&sandbox, "compose.yaml", &REPORT.replace("240h", "480h"));
    write(&sandbox, "work/input", "two");
    assert_prints(&node, "up", &["cron job shop_report updated"]);
    assert_prints(&node, "stack rollback shop", &["cron job shop_report updated"]);
    assert_prints(&node, "cron ls", &["@every 240h"]);

    let name = run(&node, "cron run -d shop_report").success().trim().to_owned();
    node.until("the run has started", |node| {
        run(node, "stack ps --format {{.CurrentState}} shop").out.contains("Running")
    });
    node.until("the run has logged", |node| run(node, "compose logs report").out.contains(&name));
    let copy = sandbox.path("copy");
    run(&node, &format!("cp {name}:/work/input {}", copy.display())).success();
    assert_eq!(fs::read_to_string(copy).expect("the copy"), "one");
    run(&node, "up").success();
    assert_prints(&node, "up --remove-orphans", &["cron job shop_report unchanged"]);
    assert_eq!(run(&node, "compose ps --services").success(), "report\n");

    assert_prints(&node, "down -v", &["cron job shop_report removed", &name, "volume shop_data removed"]);
    assert_eq!(run(&node, "service ls --runs --format {{.Name}}").success(), "other\n");
}

#[test]
fn the_backups_of_a_project_outlive_it() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 1);
    let node = &nodes[0];
    let worker = run(node, "node ls -q --filter role=worker").success();
    let destination = format!("node:{}", worker.trim());
    let project = format!(
        "services:\n  db:\n    image: rswarm/demo\n    volumes: ['data:/data']\n    \
         deploy: {{placement: {{constraints: [node.role==manager]}}}}\n\
         volumes:\n  data:\n    x-backup: {{to: '{destination}', schedule: '@every 240h'}}\n"
    );
    write(&sandbox, "compose.yaml", &project);
    assert_prints(node, "compose config", &["x-backup"]);
    assert_prints(node, "stack deploy shop", &["backup policy shop_data created"]);
    run(node, "volume backup run shop_data").success();
    assert_prints(node, "stack deploy shop", &["backup policy shop_data unchanged"]);
    assert_prints(node, "down -v", &["backup policy shop_data removed", "volume shop_data removed"]);
    assert_eq!(
        run(node, &format!("volume backup ls -q shop_data --from {destination}")).success().lines().count(),
        1
    );
}
