//! What real daemons find out about backups between their runs, and policies that change at the same time.

use crate::hung_mount::hang;
use crate::sandbox::{CommandOutput, Node, Sandbox, cluster};
use crate::volume_backups::{reject_all_keys, write_random};
use nix::mount::{MsFlags, mount};
use std::fs;

fn run(node: &Node<'_>, line: &str) -> CommandOutput {
    node.rswarm(&line.split_whitespace().collect::<Vec<_>>())
}

#[track_caller]
fn await_status(manager: &Node<'_>, text: &str) {
    manager.until(&format!("status says: {text}"), |node| run(node, "status").out.contains(text));
}

fn create_service(manager: &Node<'_>, home: &Node<'_>) {
    let options = format!("--mount src=data,dst=/data --constraint node.id=={}", home.node_id());
    run(manager, &format!("service create --name db {options} rswarm/demo")).success();
}

fn create_keys(manager: &Node<'_>) {
    let keys = manager.sandbox.path("keys.env");
    fs::write(&keys, "RESTIC_PASSWORD=a\nAWS_ACCESS_KEY_ID=b\nAWS_SECRET_ACCESS_KEY=c\n").expect("a file");
    run(manager, &format!("secret create keys {}", keys.display())).success();
}

/// Deploys the stack `shop`, whose service has a volume for each replica on the manager.
fn deploy_replicas(manager: &Node<'_>, backup: &str) {
    let file = manager.sandbox.path("compose.yaml");
    let project = format!(
        "services:\n  db:\n    image: rswarm/demo\n    volumes: ['data:/data']\n    \
         deploy: {{replicas: 2, placement: {{constraints: [node.role==manager]}}}}\n\
         volumes:\n  data:\n    name: 'db-{{{{.Task.Slot}}}}'\n    x-backup: {{{backup}}}\n\
         secrets:\n  keys: {{external: true}}\n"
    );
    fs::write(&file, project).expect("a file");
    run(manager, &format!("stack deploy --detach=false -c {} shop", file.display())).success();
}

#[test]
fn status_warns_while_a_growing_volume_can_still_be_backed_up() {
    let Some(sandbox) = Sandbox::open() else { return };
    let manager = sandbox.manager("n1");
    let mut home = sandbox.machine("n2");
    let volumes = home.state.join("volumes");
    fs::create_dir_all(&volumes).expect("a directory");
    mount(Some("tmpfs"), &volumes, Some("tmpfs"), MsFlags::empty(), Some("size=10m")).expect("a small disk");
    home.start();
    home.join(&manager.token("worker"), "127.0.0.1:2377", "127.0.0.2").success();
    create_service(&manager, &home);
    let file = volumes.join("data/_data/rows");
    write_random(&file, 4400 << 10);

    run(&manager, &format!("volume backup set data --to node:{}", manager.node_id())).success();
    await_status(&manager, "volume data is outgrowing the free space");
    run(&manager, "volume backup run data").success();

    write_random(&file, 1 << 20);
    run(&manager, "volume backup run data").success();
    manager.until("the warning ends", |node| !run(node, "status").out.contains("outgrowing"));
}

#[test]
fn deleted_snapshots_are_noticed_by_a_listing_and_by_a_new_leader() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut nodes = cluster(&sandbox, 1, 1);
    let [manager, home] = &mut nodes[..] else { panic!("two nodes") };
    create_service(manager, home);
    run(manager, &format!("volume backup set data --to node:{}", manager.node_id())).success();
    for _ in 0..2 {
        run(manager, "volume backup run data").success();
    }
    let ids = run(manager, "volume backup ls -q --no-trunc data").success();
    let snapshots = manager.state.join("backups/volumes/data/snapshots");
    let [older, newer] = ids.lines().collect::<Vec<_>>()[..] else { panic!("{ids}") };
    assert!(!run(manager, "status").out.contains("vanished"));

    fs::remove_file(snapshots.join(newer)).expect("a snapshot");
    run(manager, "volume backup ls data").success();
    await_status(manager, "has vanished");
    run(manager, "volume restore data latest --as copy").rejected(1, &["has vanished"]);

    manager.stop();
    fs::remove_file(snapshots.join(older)).expect("a snapshot");
    manager.start();
    await_status(manager, "volume data: none recorded (lost)");
}

#[test]
fn a_stack_backs_up_every_replica_and_its_wrong_keys_are_reported_before_a_run() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 1);
    let [manager, store] = &nodes[..] else { panic!("two nodes") };
    create_keys(manager);
    let port = reject_all_keys(&sandbox);
    deploy_replicas(manager, &format!("to: 's3:http://localhost:{port}/bucket', credentials: keys"));
    await_status(manager, "backups of volume db-2 cannot work");
    await_status(manager, "AWS_ACCESS_KEY_ID");

    deploy_replicas(manager, &format!("to: 'node:{}'", store.node_id()));
    assert!(!run(manager, "status").out.contains("cannot work"));
    run(manager, "service scale shop_db=3").success();
    assert_eq!(run(manager, "volume backup ls -q").success(), "db-1\ndb-2\ndb-3\n");
    fs::write(manager.state.join("volumes/db-3/_data/rows"), "third").expect("a file");
    run(manager, "volume backup run db-3").success();
    run(manager, &format!("volume restore db-3 latest --as copy --to {}", store.node_id())).success();
    assert_eq!(fs::read(store.state.join("volumes/copy/_data/rows")).expect("a file"), b"third");

    run(manager, "stack rm shop").success();
    assert_eq!(run(manager, "volume backup ls -q").success(), "");
}

#[test]
fn a_backup_does_not_wait_for_a_destination_that_hangs() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nas = sandbox.path("nas");
    let Some(device) = hang(&nas) else { return };
    let nodes = cluster(&sandbox, 1, 1);
    let [manager, store] = &nodes[..] else { panic!("two nodes") };
    let id = store.node_id();
    deploy_replicas(manager, &format!("to: ['node:{id}:{}', 'node:{id}']", nas.display()));

    let partial = run(manager, "volume backup run db-1");
    drop(device);
    partial.rejected(1, &["no response within 45s"]);
    assert_eq!(partial.out.matches("Stored snapshot").count(), 1, "{partial}");
}

#[test]
fn concurrent_changes_to_a_policy_all_take_effect() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 1);
    let [manager, home] = &nodes[..] else { panic!("two nodes") };
    create_service(manager, home);
    run(manager, &format!("volume backup set data --to node:{}", manager.node_id())).success();
    let periods = ["Last", "Hourly", "Daily", "Weekly", "Monthly", "Yearly"];
    std::thread::scope(|scope| {
        for period in periods {
            let line = format!("volume backup set data --keep-{} 99", period.to_lowercase());
            scope.spawn(move || run(manager, &line).success());
        }
    });
    for period in periods {
        let line = format!("volume backup inspect data --format {{{{.Spec.Keep.{period}}}}}");
        assert_eq!(run(manager, &line).success(), "99\n", "{period}");
    }
}
