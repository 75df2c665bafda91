//! Volumes as objects of the cluster, on real daemons: moves, imports, exports, and the data of Compose projects.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use crate::sandbox::{CommandOutput, Node, Sandbox, cluster};
use crate::volumes::{IMAGE, load};

fn run(node: &Node<'_>, line: &str) -> CommandOutput {
    node.rswarm(&line.split(' ').collect::<Vec<_>>())
}

fn data(node: &Node<'_>, volume: &str) -> PathBuf {
    node.state.join("volumes").join(volume).join("_data")
}

fn fill(directory: &Path) {
    fs::create_dir_all(directory.join("sub")).expect("a directory");
    fs::write(directory.join("key"), "secret").expect("a file");
    fs::set_permissions(directory.join("key"), fs::Permissions::from_mode(0o600)).expect("a mode");
    std::os::unix::fs::chown(directory.join("key"), Some(70), Some(71)).expect("an owner");
    fs::hard_link(directory.join("key"), directory.join("sub/key")).expect("a link");
    symlink("/etc/passwd", directory.join("outside")).expect("a link");
    File::create(directory.join("sparse")).and_then(|it| it.write_all_at(b"end", 4 << 20)).expect("a file");
}

fn assert_filled(directory: &Path) {
    let [key, link, sparse] = ["key", "sub/key", "sparse"].map(|it| directory.join(it).metadata().expect(it));
    assert_eq!((key.mode() & 0o777, key.uid(), key.gid(), key.ino()), (0o600, 70, 71, link.ino()));
    assert_eq!(fs::read_to_string(directory.join("key")).expect("a file"), "secret");
    assert_eq!(fs::read_link(directory.join("outside")).expect("a link"), Path::new("/etc/passwd"));
    assert!(sparse.len() == (4 << 20) + 3 && sparse.blocks() < 2048, "{sparse:?}");
}

#[test]
fn files_survive_an_import_a_move_and_an_export() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 1);
    let [first, second] = &nodes[..] else { panic!("two nodes") };
    let source = sandbox.path("source");
    let archive = sandbox.path("data.tar");
    let file = sandbox.path("compose.yaml");
    fill(&source);
    let service = "{image: rswarm/demo, volumes: ['data:/data']}";
    fs::write(&file, format!("services: {{db: {service}}}\nvolumes: {{data: {{external: true}}}}"))
        .expect("a file");
    let deploy = format!("stack deploy --detach=false -c {} shop", file.display());
    run(first, &deploy).rejected(1, &["external objects not found: volume data", "volume import data"]);
    run(first, &format!("volume import data {}", source.display())).success();
    run(first, &deploy).success();

    run(first, &format!("volume move data --to {}", second.node_id())).success();
    assert_filled(&data(second, "data"));
    first.until("the old copy is set aside", |node| !data(node, "data").exists());
    assert_eq!(run(first, "volume ls --cluster --format {{.State}}").success(), "current\nstale\n");
    run(first, "volume rm --stale-copies data").success();
    first.until("it is deleted", |node| {
        run(node, "volume ls --cluster --format {{.State}}").out == "current\n"
    });
    run(second, "leave").rejected(1, &["volume data (shop_db)"]);

    run(first, &format!("volume export data -o {}", archive.display())).success();
    run(first, &format!("volume import data {}", archive.display())).rejected(1, &["--replace"]);
    let former = run(first, "inspect --format {{.Status.ContainerStatus.PID}} shop_db.1").success();
    run(first, &format!("volume import --replace data {}", archive.display())).success();
    assert!(!Path::new(&format!("/proc/{}/root/data", former.trim())).exists(), "the former task still runs");
    run(first, &format!("volume import copy {}", archive.display())).success();
    assert_filled(&data(first, "copy"));
    run(first, "volume snapshot copy monday").success();
    run(first, "volume restore copy monday").success();
    assert_eq!(data(first, "copy").join("sub/key").metadata().expect("a file").nlink(), 2);
}

#[test]
fn up_keeps_data_as_compose_does() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    load(&sandbox, &node);
    let project = sandbox.path("shop");
    let host = sandbox.path("host/logs");
    fs::create_dir(&project).expect("a directory");
    let up = |revision: u32| {
        let text = format!(
            "services:\n  db:\n    image: {IMAGE}\n    command: [/data/{revision}, /uploads/{revision}]\n    \
             volumes: ['./uploads:/uploads', '{}:/logs']\n    deploy: {{update_config: {{monitor: 100ms}}}}\n",
            host.display()
        );
        fs::write(project.join("compose.yaml"), text).expect("a file");
        run(&node, &format!("up -f {}", project.join("compose.yaml").display()))
    };
    let has =
        |path: &str| run(&node, &format!("cp shop_db.1:{path} {}", sandbox.path("copy").display())).code == 0;
    up(1).success();
    up(2).success();
    let swarm = run(&node, &format!("service create --name plain {IMAGE} /data/1"));
    assert!(swarm.err.contains("plain loses the data in /data, a VOLUME of its image"), "{}", swarm.err);
    assert!(host.is_dir() && ["/data/1", "/data/2", "/uploads/1"].into_iter().all(has));

    // A directory that has disappeared may be a disk that is not mounted.
    fs::remove_dir(&host).expect("it is empty");
    up(3).rejected(5, &["host/logs"]);
    assert!(!host.exists());
    fs::create_dir(&host).expect("a directory");

    run(&node, &format!("down --volumes -f {}", project.join("compose.yaml").display())).success();
    up(4).success();
    assert!(has("/uploads/1") && !has("/data/1"));
}

#[test]
fn down_keeps_a_volume_that_has_become_external() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let file = sandbox.path("compose.yaml");
    let project = |command: &str| run(&node, &format!("{command} -p shop -f {}", file.display())).success();
    for volume in ["{}", "{external: true, name: shop_data}"] {
        let service = "{image: rswarm/demo, volumes: ['data:/data']}";
        fs::write(&file, format!("services: {{db: {service}}}\nvolumes: {{data: {volume}}}"))
            .expect("a file");
        project("up -d");
        node.until("the task has the volume", |node| data(node, "shop_data").exists());
    }
    // The second time, only the file says so.
    for _ in 0..2 {
        project("down --volumes");
        assert!(data(&node, "shop_data").exists());
    }
}

#[test]
fn an_external_volume_comes_from_docker() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let files = sandbox.path("docker/_data");
    let docker = sandbox.path("docker/docker");
    fill(&files);
    let script =
        format!("#!/bin/sh\n[ \"$1 $2 $5\" = 'volume inspect old' ] && echo local 0 {}\n", files.display());
    fs::write(&docker, script)
        .and_then(|()| fs::set_permissions(&docker, fs::Permissions::from_mode(0o755)))
        .expect("a script");
    let file = sandbox.path("compose.yaml");
    let service = "{image: rswarm/demo, volumes: ['data:/data']}";
    fs::write(&file, format!("services: {{db: {service}}}\nvolumes: {{data: {{external: true}}}}"))
        .expect("a file");
    let up = format!("up -p shop -f {}", file.display());
    run(&node, &up).rejected(1, &["external objects not found: volume data"]);
    let path = sandbox.path("docker").display().to_string();
    node.rswarm_with(&["volume", "import", "--from-docker", "data", "old"], &[("PATH", &path)]).success();
    run(&node, &up).success();
    assert_filled(&data(&node, "data"));
}

#[test]
fn a_renamed_service_waits_for_its_old_task_across_a_daemon_restart() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut node = sandbox.manager("n1");
    let file = sandbox.path("compose.yaml");
    let deploy = |node: &Node<'_>, name: &str, options: &str| {
        let service = "{image: rswarm/demo, command: [--ignore-sigterm], stop_grace_period: 4s, volumes: ['data:/data']}";
        fs::write(&file, format!("services: {{{name}: {service}}}\nvolumes: {{data: }}")).expect("a file");
        run(node, &format!("stack deploy --prune {options} -c {} shop", file.display())).success();
    };
    let field = |node: &Node<'_>, task: &str, key: &str| {
        run(node, &format!("inspect --format {{{{.Status.{key}}}}} {task}")).out
    };
    deploy(&node, "db", "--detach=false");
    let former =
        PathBuf::from(format!("/proc/{}/root/data", field(&node, "shop_db.1", "ContainerStatus.PID").trim()));
    deploy(&node, "postgres", "-d");
    node.until("the new task is prepared", |node| field(node, "shop_postgres.1", "State").trim() == "ready");
    node.stop();
    node.start();
    assert!(former.exists(), "the restart has outlasted the grace period");
    node.until("the new task runs", |node| field(node, "shop_postgres.1", "State").trim() == "running");
    assert!(!former.exists(), "both write to the volume");
}
