//! Stacks, networks and volumes in namespaces, on real daemons.

use crate::sandbox::{CommandOutput, Node, Sandbox, cluster};
use crate::teams::{enable_api, rswarm_as, token};
use std::fs;

const STACK: &str = "
services:
  web:
    image: rswarm/demo
    hostname: '{{.Service.Name}}'
    secrets: [key]
    volumes: ['data:/data', /cache]
secrets: {key: {file: ./key}}
volumes: {data: {}}
";

fn run(node: &Node<'_>, line: &str) -> CommandOutput {
    node.rswarm(&Vec::from_iter(line.split_whitespace()))
}

/// The path on this machine of a file in a task's container.
fn task_path(node: &Node<'_>, task: &str, path: &str) -> String {
    let pid = node.rswarm(&["inspect", "--format", "{{.Status.ContainerStatus.PID}}", task]).out;
    format!("/proc/{}/root{path}", pid.trim())
}

fn await_file(node: &Node<'_>, task: &str, path: &str, expected: &str) {
    node.until(path, |node| {
        fs::read_to_string(task_path(node, task, path)).is_ok_and(|it| it.trim() == expected)
    });
}

#[test]
fn two_namespaces_run_the_same_stack_with_their_own_data() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = &sandbox.manager("n1");
    let file = sandbox.path("compose.yaml");
    fs::write(&file, STACK).expect("a file");
    for namespace in ["shop", "blog"] {
        fs::write(sandbox.path("key"), namespace).expect("a file");
        run(node, &format!("namespace create {namespace}")).success();
        run(node, &format!("--namespace {namespace} stack deploy -d -c {} app", file.display())).success();
        let task = format!("{namespace}/app_web.1");
        await_file(node, &task, "/run/secrets/key", namespace);
        await_file(node, &task, "/etc/hostname", "app_web");
        fs::write(task_path(node, &task, "/data/rows"), namespace).expect("a volume");
    }
    await_file(node, "shop/app_web.1", "/data/rows", "shop");
    assert_eq!(run(node, "--namespace shop volume ls -q").success().lines().count(), 2);

    let attach = "--namespace shop service update -d --network-add blog/app_default app_web";
    run(node, attach).rejected(1, &["no such network"]);
    run(node, "--namespace blog network share app_default shop").success();
    run(node, attach).success();
    run(node, "network unshare blog/app_default shop").rejected(1, &["in use"]);

    run(node, "--namespace shop down --volumes -p app").success();
    let volumes = run(node, "volume ls -q").success();
    assert!(volumes.contains("blog/app_data") && !volumes.contains("shop/app_data"), "{volumes}");
}

#[test]
fn a_volume_of_a_namespace_is_backed_up_verified_moved_and_restored() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 1);
    let node = &nodes[0];
    let manager = nodes[0].node_id();
    let worker = nodes[1].node_id();
    let shop = |line: &str| run(node, &format!("--namespace shop {line}")).success();
    run(node, "namespace create shop").success();
    let preference = format!("--placement-pref prefer=node.id=={worker},weight=100");
    shop(&format!(
        "service create -d --name db --hostname db {preference} --mount src=data,dst=/data rswarm/demo"
    ));
    await_file(node, "shop/db.1", "/etc/hostname", "db");
    let rows = nodes[1].state.join("volumes/shop~data/_data/rows");
    fs::write(&rows, "saved").expect("a volume");
    shop(&format!("volume backup set data --to node:{manager}"));
    shop("volume backup run data");
    shop("volume backup verify data -- /rswarm version");
    run(node, "namespace update shop --quota volumes=1").success();
    let copy = run(node, "--namespace shop volume restore data latest --as copy");
    assert!(copy.code == 1 && copy.err.contains("volumes quota"), "{copy}");
    enable_api(node);
    rswarm_as(node, &token(node, "editor", "shop"), &["volume", "rm", "-f", "data"])
        .rejected(1, &["is on node"]);

    fs::write(&rows, "later").expect("a volume");
    shop(&format!("volume move data --to {manager}"));
    await_file(node, "shop/db.1", "/data/rows", "later");
    shop("volume restore data latest --replace");
    await_file(node, "shop/db.1", "/data/rows", "saved");
}
