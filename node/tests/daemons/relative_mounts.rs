//! Relative bind mounts on real daemons: uploads, merges, conflicts and imports.

use crate::sandbox::{CommandOutput, Node, Sandbox, cluster};
use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

/// The project `shop` with the service `web`, which runs on one node and is deployed on another.
struct Project<'node, 'sandbox> {
    manager: &'node Node<'sandbox>,
    runner: &'node Node<'sandbox>,
    directory: PathBuf,
}

impl<'node, 'sandbox> Project<'node, 'sandbox> {
    fn new(manager: &'node Node<'sandbox>, runner: &'node Node<'sandbox>, mounts: &str) -> Self {
        let project = Self { manager, runner, directory: manager.sandbox.path("shop") };
        let placement = format!("placement: {{constraints: ['node.id=={}']}}", runner.node_id());
        let deploy = format!("deploy: {{update_config: {{monitor: 100ms}}, {placement}}}");
        project.write(
            "compose.yaml",
            &format!("services:\n  web: {{image: rswarm/demo, volumes: [{mounts}], {deploy}}}"),
        );
        project
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.directory.join(name);
        fs::create_dir_all(path.parent().expect("a parent"))
            .and_then(|()| fs::write(path, text))
            .expect("a file");
    }

    fn chmod(&self, name: &str, mode: u32) {
        fs::set_permissions(self.directory.join(name), fs::Permissions::from_mode(mode)).expect("a mode");
    }

    fn run(&self, command: &str) -> CommandOutput {
        let file = self.directory.join("compose.yaml");
        let args = command.split(' ').chain(["-f", file.to_str().expect("a path")]);
        self.manager.rswarm(&args.collect::<Vec<_>>())
    }

    /// A path as the running container has it.
    fn inside(&self, path: &str) -> PathBuf {
        let format =
            ["service", "ps", "--filter", "desired-state=running", "--format", "{{.ID}}", "shop_web"];
        let task = self.manager.rswarm(&format).success();
        let pid = self
            .manager
            .rswarm(&["inspect", "--format", "{{.Status.ContainerStatus.PID}}", task.trim()])
            .success();
        PathBuf::from(format!("/proc/{}/root{path}", pid.trim()))
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.inside(path)).unwrap_or_else(|error| format!("{:?}", error.kind()))
    }

    fn write_inside(&self, path: &str, text: &str) {
        fs::write(self.inside(path), text).expect("it is writable");
    }
}

#[test]
fn edits_arrive_generated_files_survive_and_a_conflict_changes_nothing() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 1);
    let shop = Project::new(&nodes[0], &nodes[1], "'.:/code', './data:/data'");
    for (name, text) in
        [("app.py", "1"), ("old.py", "1"), ("settings", "1"), ("data/seed", "1"), ("x.log", "1")]
    {
        shop.write(name, text);
    }
    shop.write(".rswarmignore", "*.log\n");
    shop.run("up").success();
    assert_eq!(
        ["/code/app.py", "/code/data/seed", "/code/x.log"].map(|it| shop.read(it)),
        ["1", "1", "NotFound"]
    );
    assert!(shop.run("up").success().contains("service shop_web unchanged"));

    shop.write_inside("/code/cache", "generated");
    shop.write_inside("/code/settings", "container");
    shop.write_inside("/code/data/row", "1");
    shop.write("app.py", "2");
    fs::remove_file(shop.directory.join("old.py")).expect("a file");
    let updated = shop.run("up");
    assert!(
        updated.code == 0 && updated.err.contains("will also be deleted from its volume: old.py"),
        "{}",
        updated.err
    );
    let files = || {
        ["/code/app.py", "/code/old.py", "/code/cache", "/code/settings", "/data/row"].map(|it| shop.read(it))
    };
    assert_eq!(files(), ["2", "NotFound", "generated", "container", "1"]);

    shop.write("app.py", "3");
    shop.write("settings", "project");
    let process = shop.inside("/");
    for command in ["up --dry-run", "up"] {
        shop.run(command).rejected(1, &["changed both", ": settings;", "--on-conflict=keep"]);
    }
    assert_eq!((shop.inside("/"), shop.read("/code/app.py")), (process, "2".to_owned()));
    shop.run("up --on-conflict=keep").success();
    assert_eq!(files(), ["3", "NotFound", "generated", "container", "1"]);
    assert!(shop.run("up").success().contains("service shop_web unchanged"));

    shop.manager.rswarm(&["stack", "rollback", "shop"]).success();
    assert_eq!(files(), ["2", "NotFound", "generated", "container", "1"]);
    shop.write("settings", "again");
    shop.run("up --on-conflict=replace").success();
    assert_eq!(shop.read("/code/settings"), "again");
    let snapshots = shop.runner.state.join("volumes/shop_path...cbf29ce484222325/snapshots");
    let snapshot = fs::read_dir(snapshots).expect("a directory").flatten().next().expect("a snapshot");
    assert_eq!(fs::read_to_string(snapshot.path().join("settings")).expect("a file"), "container");
    let name = snapshot.file_name().into_string().expect("a name");
    shop.runner.rswarm(&["volume", "rm", "--snapshot", &name, "shop_path...cbf29ce484222325"]).success();
    assert!(!snapshot.path().exists());

    // A fresh checkout has no data directory.
    fs::remove_dir_all(shop.directory.join("data")).expect("a directory");
    assert!(shop.run("up").success().contains("service shop_web unchanged"));
    shop.run("down --volumes").success();
    shop.runner.rswarm(&["volume", "prune", "--all", "--force"]).success();
    shop.run("up").success();
    assert_eq!(["/data/seed", "/data/row"].map(|it| shop.read(it)), ["1", "1"]);
}

#[test]
fn modes_and_owners_survive_and_an_empty_file_keeps_the_containers_writes() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 1);
    let mounts =
        "'./acme.json:/acme.json', './conf:/conf:ro', /conf/cache, './key:/key:ro', './empty:/empty:ro'";
    let shop = Project::new(&nodes[0], &nodes[1], mounts);
    for (name, text, mode) in
        [("acme.json", "", 0o600), ("conf/run", "1", 0o755), ("key", "1", 0o600), ("empty", "", 0o644)]
    {
        shop.write(name, text);
        shop.chmod(name, mode);
        chown(shop.directory.join(name), Some(70), Some(71)).expect("an owner");
    }
    shop.run("up").success();
    let metadata =
        |path| shop.inside(path).metadata().map(|it| (it.mode() & 0o777, it.uid(), it.gid())).expect(path);
    let expected = [0o600, 0o755, 0o600, 0o644].map(|mode| (mode, 70, 71));
    assert_eq!(["/acme.json", "/conf/run", "/key", "/empty"].map(metadata), expected);
    assert!(fs::write(shop.inside("/conf/run"), "2").is_err());

    shop.write_inside("/acme.json", "certificate");
    shop.write("conf/run", "2");
    shop.run("up").success();
    assert_eq!(["/acme.json", "/conf/run"].map(|it| shop.read(it)), ["certificate", "2"]);
    shop.manager.rswarm(&["stack", "rollback", "shop"]).success();
    assert_eq!(["/acme.json", "/conf/run"].map(|it| shop.read(it)), ["certificate", "1"]);
}

#[test]
fn uploads_outlive_the_manager_that_received_them() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut nodes = cluster(&sandbox, 3, 1);
    let first = Project::new(&nodes[0], &nodes[0], "'./conf:/conf:ro'");
    first.write("conf/site", "1");
    first.run("up").success();
    let directory = first.directory;
    let here = format!("--constraint-rm=node.id=={}", nodes[0].node_id());
    nodes[0].stop();
    let there = format!("--constraint-add=node.id=={}", nodes[3].node_id());
    let shop = Project { manager: &nodes[1], runner: &nodes[3], directory };
    let update = ["service", "update", &here, &there];
    shop.manager.until("a leader accepts the update", |node| {
        node.rswarm(&[&update[..], &["shop_web"]].concat()).code == 0
    });
    assert_eq!(shop.read("/conf/site"), "1");
}

#[test]
fn a_large_directory_is_imported_once_and_adds_little_to_the_log() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let shop = Project::new(&node, &node, "'./pgdata:/pgdata'");
    shop.write("pgdata/PG_VERSION", "17");
    let table = File::create(shop.directory.join("pgdata/table")).expect("a file");
    table.write_all_at(b"row", 20 << 30).expect("a sparse file");
    drop(table);
    shop.run("up")
        .rejected(1, &["exceeds the limit of 1 GiB", "`rswarm volume import shop_path.pgdata ./pgdata`"]);

    // An interrupted import has left a part of the files.
    let partial = node.state.join("volumes/.import/shop_path.pgdata/_data");
    fs::create_dir_all(&partial).and_then(|()| fs::write(partial.join("table"), "part")).expect("a file");
    let before = written_bytes(&node.state.join("raft"));
    node.rswarm(&[
        "volume",
        "import",
        "shop_path.pgdata",
        shop.directory.join("pgdata").to_str().expect("a path"),
    ])
    .success();
    assert_eq!(shop.run("up").err.matches("imported").count(), 0);
    let mut row = [1; 3];
    for (offset, expected) in [(0, &[0; 3]), (20 << 30, b"row")] {
        File::open(shop.inside("/pgdata/table"))
            .and_then(|it| it.read_exact_at(&mut row, offset))
            .expect("a file");
        assert_eq!(&row, expected);
    }
    assert!(written_bytes(&node.state.join("raft")).saturating_sub(before) < 64 << 10);

    shop.write("pgdata/PG_VERSION", "18");
    assert!(shop.run("up").err.contains("PG_VERSION has changed since it was imported"));
    assert_eq!(shop.read("/pgdata/PG_VERSION"), "17");
}

/// The bytes in the files of a directory, without the zeros of preallocated segments.
fn written_bytes(directory: &Path) -> usize {
    let size_of_entry = |path: PathBuf| match fs::read(&path) {
        Ok(bytes) => bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0),
        Err(_) => written_bytes(&path),
    };
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| size_of_entry(entry.path())).sum()
}

#[test]
fn a_change_of_the_mounts_does_not_hide_the_containers_files() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let with = |mounts: &str| Project::new(&node, &node, mounts);
    let shop = with("'./data:/data'");
    shop.write("data/db/seed", "1");
    shop.run("up").success();
    shop.write_inside("/data/db/row", "1");

    assert!(with("'./data:/data:ro'").run("up").err.contains("stays in volume shop_path.data"));
    assert_eq!(shop.read("/data/db/row"), "1");
    with("'./data/db:/db'").run("up").rejected(1, &["without the files in volume shop_path.data: db/row"]);
    with("'./data:/data', './data/new:/new'").run("up").success();
    shop.write_inside("/data/new/photo", "1");
    node.rswarm(&["stack", "rollback", "shop"]).success();
    assert_eq!(["/data/new/photo", "/new/photo"].map(|it| shop.read(it)), ["1", "NotFound"]);
    std::os::unix::fs::symlink("data", shop.directory.join("link")).expect("a link");
    with("'./data:/data', './link:/link'").run("up").rejected(1, &["are the same path"]);

    let renamed = "services: {db: {image: rswarm/demo, volumes: ['./db:/data']}}";
    shop.write("compose.yaml", renamed);
    shop.run("up --remove-orphans").rejected(1, &["without the files in volume shop_path.data"]);
    fs::rename(shop.directory.join("data"), shop.directory.join("storage")).expect("a directory");
    with("'./storage:/data'")
        .run("up")
        .rejected(1, &["export shop_path.data | rswarm volume import shop_path.storage -"]);
    let archive = sandbox.path("data.tar").display().to_string();
    let exported = node.rswarm(&["volume", "export", "shop_path.data", "-o", &archive]);
    assert!(exported.code == 0 && exported.err.contains("shop_path.data.new"), "{}", exported.err);
    node.rswarm(&["volume", "import", "shop_path.storage", &archive]).success();
    shop.run("up").success();
    shop.write("storage/db/seed", "2");
    shop.run("up").success();
    assert_eq!(["/data/db/row", "/data/db/seed"].map(|it| shop.read(it)), ["1", "2"]);
    assert!(
        node.rswarm(&["stack", "rollback", "--to", "1", "shop"])
            .err
            .contains("remain in volume shop_path.storage")
    );
}

#[test]
fn another_checkout_keeps_owners_modes_and_ignored_files() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let checkout = || {
        let shop = Project::new(&node, &node, "'./config:/config', './certs:/certs:ro'");
        for (name, text) in [(".gitignore", "*.key\n"), ("config/app", "1"), ("certs/site.crt", "1")] {
            shop.write(name, text);
        }
        shop
    };
    let shop = checkout();
    shop.write("certs/site.key", "1");
    shop.chmod("config", 0o777);
    chown(shop.directory.join("config"), Some(1000), Some(1000)).expect("an owner");
    shop.run("up").success();

    fs::rename(&shop.directory, sandbox.path("laptop")).expect("a directory");
    let deployed = checkout().run("up");
    assert!(deployed.err.contains("missing from this one: site.key"), "{}", deployed.err);
    assert!(deployed.success().contains("service shop_web unchanged"));
    shop.write("config/new", "1");
    shop.run("down").success();
    shop.run("up").success();
    let metadata = |path| shop.inside(path).metadata().map(|it| (it.mode() & 0o777, it.uid())).expect(path);
    assert_eq!(
        [metadata("/config").0, metadata("/config").1, metadata("/config/new").1],
        [0o777, 1000, 1000]
    );
}

#[test]
fn every_rollback_keeps_a_file_that_the_container_has_changed() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 1);
    let shop = Project::new(&nodes[0], &nodes[1], "./conf:/conf");
    shop.write("conf/settings", "1");
    shop.write("conf/other", "1");
    shop.run("up").success();
    for (file, rollback) in [
        ("conf/settings", ["service", "rollback", "shop_web"]),
        ("conf/other", ["stack", "rollback", "shop"]),
    ] {
        let mounted = format!("/{file}");
        shop.write(file, "2");
        shop.run("up").success();
        shop.write_inside(&mounted, "container");
        shop.manager.rswarm(&rollback).success();
        assert_eq!(shop.read(&mounted), "container");
        shop.write(file, "1");
    }
}

#[test]
fn exec_names_the_edits_that_the_container_lacks() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let project =
        Project::new(&node, &node, "'./app:/app', './export:/export', './site.conf:/etc/site.conf:ro'");
    project.write("app/main.py", "one");
    project.write("site.conf", "one");
    project.run("up").success();

    let file = project.directory.join("compose.yaml");
    let in_project = [("COMPOSE_FILE", file.to_str().expect("a path"))];
    let warnings = || {
        let [compose, plain] = [&["compose", "exec"][..], &["exec"]].map(|command| {
            let output = node.rswarm_with(&[command, &["web", "/rswarm", "--version"]].concat(), &in_project);
            assert_eq!(output.code, 0, "{output}");
            output.err.lines().filter(|line| line.contains("edits")).collect::<String>()
        });
        assert_eq!(compose, plain);
        compose
    };
    project.write("app/main.py", "one");
    project.write("app/__pycache__/main.pyc", "cache");
    assert_eq!(warnings(), "");

    project.write("app/main.py", "two");
    project.write("export/dump", "rows");
    project.write("site.conf", "two");
    let warning = warnings();
    assert!(warning.contains("/etc/site.conf, /app/main.py, /export/dump"), "{warning}");

    for command in [&["compose", "kill", "-s", "HUP", "web"][..], &["kill", "-s", "HUP", "shop_web.1"]] {
        let output = node.rswarm_with(command, &in_project);
        assert!(output.err.contains(&warning), "{output}");
    }

    node.rswarm_with(&["restart", "shop_web"], &in_project).success();
    assert_eq!(project.read("/export/dump"), "rows");
    assert_eq!(warnings(), "");
}

#[test]
fn a_running_container_keeps_its_file_when_a_one_off_container_brings_an_edit() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let project = Project::new(&node, &node, "'./state:/state'");
    project.write("state", "a longer first version");
    project.run("up").success();
    let file = project.directory.join("compose.yaml");
    let compose = |line: &str| {
        let args = ["compose", "-f", file.to_str().expect("a path")].into_iter().chain(line.split(' '));
        node.rswarm(&args.collect::<Vec<_>>())
    };

    project.write("state", "edited");
    let exec = compose("exec web /rswarm --version");
    assert!(exec.err.contains("your edits of /state"), "{exec}");
    compose("run --rm --entrypoint /rswarm web --version").success();
    assert_eq!(project.read("/state"), "edited");

    project.write_inside("/state", "written");
    project.run("up").success();
    assert_eq!(project.read("/state"), "written");
}
