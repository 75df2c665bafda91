//! Cluster backups in a repository, and their restore on a machine that has nothing else.

use crate::image_kit::{Layer, docker_archive};
use crate::sandbox::{CommandOutput, Node, Sandbox, cluster};
use std::fs;

/// No registry listens at this address.
const IMAGE: &str = "127.0.0.1:9/app:1";
const COMPOSE: &str = "services:\n  web: {image: rswarm/demo, volumes: ['./site:/site:ro']}\n";

/// Runs a command in which `@` stands for the sandbox's directory.
fn run(node: &Node<'_>, line: &str) -> CommandOutput {
    let line = line.replace('@', &node.sandbox.path("").to_string_lossy());
    node.rswarm(&line.split(' ').collect::<Vec<_>>())
}

#[test]
fn a_snapshot_brings_back_images_and_uploads_and_a_restore_lists_what_is_missing() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut nodes = cluster(&sandbox, 1, 1);
    fs::create_dir(sandbox.path("site")).expect("a directory");
    let archive = docker_archive(&[IMAGE], &[Layer::new().file("what", "app").end()]);
    for (name, bytes) in [
        ("app.tar", &archive[..]),
        ("site/index.html", b"hello"),
        ("compose.yaml", COMPOSE.as_bytes()),
        ("right.env", b"RESTIC_PASSWORD=right"),
        ("wrong.env", b"RESTIC_PASSWORD=wrong"),
    ] {
        fs::write(sandbox.path(name), bytes).expect("a file");
    }
    nodes[0]
        .rswarm(&["cron", "create", "--name", "report", "--schedule", "@every 240h", "rswarm/demo"])
        .success();
    for line in [
        "image load --input @app.tar",
        &format!("service create -d --name app --replicas 0 {IMAGE}"),
        "service create --name db --mount src=data,dst=/data rswarm/demo",
        "stack deploy -c @compose.yaml shop",
        "cron run -d report",
        "secret create backup @right.env",
        &format!("backup set --to node:{} --credentials backup --images", nodes[1].node_id()),
        "backup run",
        "backup -o @file.backup --passphrase-file @right.env",
    ] {
        run(&nodes[0], line).success();
    }
    let inspect = format!("image inspect --format {{{{.Digest}}}} {IMAGE}");
    let digest = run(&nodes[0], &inspect).success();
    for node in nodes.iter_mut().rev() {
        run(node, "leave --force").success();
        node.stop();
    }

    let new = sandbox.daemon("new");
    let restore = |what: &str| {
        run(&new, &format!("restore --advertise-addr 127.0.0.9:2377 --listen-addr 127.0.0.9:2377 {what}"))
    };
    let printed = restore("@file.backup --passphrase-file @right.env").success();
    assert!(printed.contains("with 3 services"), "the run of a cron job is none: {printed}");
    for missing in ["volume data, which was on", "app:1 of app", "the files of ./site"] {
        assert!(printed.contains(missing), "{printed}");
    }
    run(&new, "leave --force").success();

    restore("@n2/state/backups --credentials-file @wrong.env").rejected(1, &["password"]);
    restore("@site --credentials-file @right.env").rejected(1, &["no cluster backup"]);
    let printed = restore("@n2/state/backups --credentials-file @right.env").success();
    assert!(
        printed.contains("volume data") && !printed.contains("app:1") && !printed.contains("./site"),
        "{printed}"
    );
    assert_eq!(run(&new, &inspect).success(), digest);
    new.until("the files are mounted", |node| {
        run(node, "cp shop_web.1:/site/index.html -").out.contains("hello")
    });
    assert!(run(&new, "status").out.contains("suspended"));
}
