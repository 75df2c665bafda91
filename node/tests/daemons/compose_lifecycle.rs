//! `down`, `compose stop`, `start`, `kill` and `rm` on a real daemon.

use crate::sandbox::{CommandOutput, Node, Sandbox, cluster};
use std::fs;
use std::path::PathBuf;

const SHOP: &str = "
name: shop
x-service: &service {image: rswarm/demo, deploy: {update_config: {monitor: 100ms}}}
services:
  db: {<<: *service, volumes: ['orders:/data']}
  web: {<<: *service, depends_on: [db]}
  admin: {<<: *service, profiles: [tools], volumes: ['notes:/data']}
volumes: {orders: {}, notes: {}}
";

/// One file of the project `shop`.
struct File<'node, 'sandbox> {
    node: &'node Node<'sandbox>,
    path: PathBuf,
}

impl<'node, 'sandbox> File<'node, 'sandbox> {
    fn new(node: &'node Node<'sandbox>, name: &str, text: &str) -> Self {
        let path = node.sandbox.path(name);
        fs::write(&path, text).expect("a file");
        Self { node, path }
    }

    /// A second file, whose only service has the volume `fixtures`.
    fn for_tests(node: &'node Node<'sandbox>, service: &str) -> Self {
        let body = "{image: rswarm/demo, volumes: ['fixtures:/data']}";
        let text = format!("name: shop\nservices: {{{service}: {body}}}\nvolumes: {{fixtures: {{}}}}");
        Self::new(node, "compose.test.yaml", &text)
    }

    fn compose(&self, command: &str) -> CommandOutput {
        let mut args = vec!["compose", "-f", self.path.to_str().expect("a path")];
        args.extend(command.split(' '));
        self.node.rswarm(&args)
    }
}

fn services(node: &Node<'_>) -> String {
    let listed = node.rswarm(&["service", "ls", "--format", "{{.Name}}={{.Replicas}}"]).success();
    listed.replace("shop_", "").trim().replace('\n', " ")
}

fn volumes(node: &Node<'_>) -> String {
    node.rswarm(&["volume", "ls", "-q"]).success().replace("shop_", "").trim().replace('\n', " ")
}

#[test]
fn down_removes_only_what_its_files_and_profiles_declare() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let shop = File::new(&node, "compose.yaml", SHOP);
    let tests = File::for_tests(&node, "testdb");
    shop.compose("--profile tools up").success();
    tests.compose("up").success();

    let output = tests.compose("down -v");
    assert!(output.err.contains("left shop_admin, shop_db, shop_web"), "{}", output.err);
    output.success();
    assert_eq!(services(&node), "admin=1/1 db=1/1 web=1/1");
    assert_eq!(volumes(&node), "notes orders");

    shop.compose("down -v -t 0 web").success();
    assert_eq!(services(&node), "admin=1/1 db=1/1");

    // The other file's `db` has another volume.
    File::for_tests(&node, "db").compose("down -v").success();
    assert_eq!(volumes(&node), "notes orders");

    shop.compose("down -v").success();
    assert_eq!(services(&node), "admin=1/1");
    assert_eq!(volumes(&node), "notes");

    shop.compose("down -v --remove-orphans").success();
    assert_eq!(services(&node), "");
    assert_eq!(volumes(&node), "notes");

    node.rswarm(&["down", "-v", "-p", "shop"]).success();
    assert_eq!(volumes(&node), "");
}

#[test]
fn stopped_services_start_again_and_those_at_zero_do_not() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let shop = File::new(&node, "compose.yaml", SHOP);
    shop.compose("up").success();

    for (stop, start) in [("stop", "start web"), ("kill", "up -d"), ("stop -t 20", "restart")] {
        assert_eq!(shop.compose(stop).success(), "service shop_web stopped\nservice shop_db stopped\n");
        assert_eq!(services(&node), "db=0/0 web=0/0");
        assert!(shop.compose("logs web").success().contains("HTTP on port 80"));

        shop.compose(start).success();
        node.until("both run again", |node| services(node) == "db=1/1 web=1/1");
    }

    node.rswarm(&["service", "scale", "shop_web=0"]).success();
    let output = shop.compose("up");
    assert!(output.err.contains("service shop_web stays scaled to 0"), "{}", output.err);
    output.success();

    shop.compose("stop db").success();
    shop.compose("rm -f -v").success();
    assert_eq!(services(&node), "web=0/0");
    assert_eq!(volumes(&node), "orders");
}

#[test]
fn after_a_stop_a_service_waits_for_the_dependency_of_its_completed_migration() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let directory = sandbox.path("checks");
    fs::create_dir(&directory).expect("a directory");
    let link = || std::os::unix::fs::symlink("/rswarm", directory.join("ready")).expect("a link");
    let text = format!(
        "
name: shop
services:
  db:
    image: rswarm/demo
    volumes: ['{}:/checks:ro']
    healthcheck: {{test: [CMD, /checks/ready, --version], interval: 100ms, start_interval: 100ms, start_period: 5m}}
  migrate:
    image: rswarm/demo
    command: --fail-at-start --exit-code 0
    depends_on: {{db: {{condition: service_healthy}}}}
  web:
    image: rswarm/demo
    depends_on: {{migrate: {{condition: service_completed_successfully}}}}
",
        directory.display()
    );
    let shop = File::new(&node, "compose.yaml", &text);
    link();
    shop.compose("up").success();
    shop.compose("stop").success();

    fs::remove_file(directory.join("ready")).expect("it exists");
    let start = shop.compose("start --wait-timeout 2");
    assert!(start.code == 6 && start.err.contains("waits for shop_migrate"), "{start}");
    assert!(!shop.compose("ps --services").success().contains("web"));
    link();
    shop.compose("start").success();
    assert_eq!(shop.compose("ps --services").success(), "db\nweb\n");
}

#[test]
fn a_container_name_works_in_the_commands_for_containers() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let text = "name: shop\nservices: {db: {image: rswarm/demo, container_name: postgres, restart: always}}";
    let shop = File::new(&node, "compose.yaml", text);
    let in_project = [("COMPOSE_FILE", shop.path.to_str().expect("a path"))];
    let run = |line: &str| node.rswarm_with(&line.split(' ').collect::<Vec<_>>(), &in_project);
    run("stop postgres").rejected(1, &["not deployed"]);
    shop.compose("up").success();

    let id = run("ps -q -f name=^postgres$").success();
    assert_eq!(id, shop.compose("ps -q db").success());
    assert_eq!(id, run("inspect --format {{.ID}} postgres").success());
    assert!(run("logs postgres").success().contains("HTTP on port 80"));
    assert_eq!(run("pause postgres").success(), "postgres\n");
    assert_eq!(run("unpause postgres").success(), "postgres\n");

    for stop in ["stop postgres", "kill postgres"] {
        assert_eq!(run(stop).success(), "postgres\n");
        assert_eq!(shop.compose("ps -q").success(), "");
        run("restart postgres").success();
        assert_eq!(services(&node), "db=1/1");
    }
}

#[test]
fn a_detached_container_goes_by_its_name_and_by_the_id_that_run_prints() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    node.rswarm(&["service", "create", "--name", "web", "rswarm/demo"]).success();
    node.rswarm(&["run", "-d", "--name", "console", "rswarm/demo"]).success();
    let id = node.rswarm(&["run", "-d", "rswarm/demo"]).success();

    for name in [id.trim(), "console"] {
        node.rswarm(&["exec", name, "/rswarm", "--version"]).success();
        node.rswarm(&["stop", name]).success();
    }
    node.rswarm(&["stop", "web"]).rejected(1, &["no such task"]);
    node.until("two have stopped", |node| {
        node.rswarm(&["ps", "--format", "{{.Names}}"]).success() == "web.1\n"
    });
}

#[test]
fn run_creates_a_missing_directory_only_if_it_can_only_mean_this_node() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let run = |source: &str| {
        node.rswarm(&[
            "run",
            "-v",
            &format!("{source}:/out"),
            "--entrypoint",
            "/rswarm",
            "rswarm/demo",
            "--",
            "--version",
        ])
    };
    let alone = sandbox.path("alone");
    run(alone.to_str().expect("a path")).success();
    assert!(alone.is_dir());

    let to_root = "../".repeat(std::env::current_dir().expect("a directory").components().count());
    let relative = sandbox.path("relative");
    fs::create_dir(&relative).expect("a directory");
    run(&format!("{to_root}{}", relative.display())).success();

    let constrained = sandbox.path("constrained");
    let volume = format!("{}:/out", constrained.display());
    let output = node.rswarm(&["run", "--constraint", "node.role==manager", "-v", &volume, "rswarm/demo"]);
    assert!(output.code != 0 && !constrained.exists(), "{output}");
}

#[test]
fn run_does_not_mount_an_empty_volume_for_the_sake_of_a_local_path() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 1);
    let on_worker = format!("node.id=={}", nodes[1].node_id());
    let mount = "source=data,target=/data";
    nodes[0]
        .rswarm(&[
            "service",
            "create",
            "--name",
            "db",
            "--constraint",
            &on_worker,
            "--mount",
            mount,
            "rswarm/demo",
        ])
        .success();

    let backup = nodes[0].rswarm(&["run", "-v", "data:/data:ro", "-v", ".:/out:ro", "rswarm/demo"]);
    backup.rejected(1, &["volume data is on another one"]);
}

#[test]
fn a_renamed_service_does_not_start_beside_its_namesake() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let file = |key: &str| {
        let body = "{image: rswarm/demo, container_name: postgres, volumes: ['rows:/data']}";
        File::new(
            &node,
            "compose.yaml",
            &format!("name: shop\nservices: {{{key}: {body}}}\nvolumes: {{rows: {{}}}}"),
        )
    };
    file("db").compose("up").success();

    file("database").compose("up").rejected(1, &["beside shop_db", "--remove-orphans"]);
    assert_eq!(services(&node), "db=1/1");
    file("database").compose("up --remove-orphans").success();
    node.until("the old one is gone", |node| services(node) == "database=1/1");
}

#[test]
fn up_finishes_an_update_that_has_failed_for_a_passing_reason() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let directory = sandbox.path("needed");
    let file = |image: &str, mounts: &str| {
        let body = format!("{{image: '{image}', restart: always, scale: 2, volumes: [{mounts}]}}");
        File::new(&node, "compose.yaml", &format!("name: shop\nservices: {{web: {body}}}"))
    };
    let mount = format!(
        "{{type: bind, source: {}, target: /needed, read_only: true, bind: {{create_host_path: false}}}}",
        directory.display()
    );
    let images = || node.rswarm(&["ps", "--format", "{{.Image}}"]).success();
    file("rswarm/demo:1", "").compose("up").success();
    let shop = file("rswarm/demo:2", &mount);
    shop.compose("up").rejected(5, &["paused"]);
    assert!(images().contains("rswarm/demo:1"));

    fs::create_dir(&directory).expect("a directory");
    shop.compose("up").success();
    assert_eq!(images(), "rswarm/demo:2\nrswarm/demo:2\n");
    let tasks = shop.compose("ps -q").success();
    shop.compose("up").success();
    assert_eq!(shop.compose("ps -q").success(), tasks);
}
