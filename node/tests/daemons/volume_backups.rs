//! Volume backups on real daemons: consistency, hooks, and failures of destinations, nodes and leaders.

use crate::image_kit::{Layer, docker_archive};
use crate::sandbox::{CommandOutput, Node, Sandbox, cluster};
use nix::mount::{MsFlags, mount};
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Nothing listens there, so only the loaded image has this name.
const IMAGE: &str = "127.0.0.1:9/counter:1";
/// The image's `/bin/sh`. With `count`, it writes a counter to `a`, and then through a mapping to `z`. As a hook, it
/// creates the file that its command names; `wait` then waits in a child process until that file is removed.
const PROGRAM: &str = r#"
    #include <fcntl.h>
    #include <string.h>
    #include <sys/mman.h>
    #include <sys/wait.h>
    #include <unistd.h>
    int main(int count, char **args) {
        char *command = args[count - 1];
        if (chdir("/data") || open(command, O_CREAT, 0644) < 0) return 1;
        if (!strcmp(command, "wait") && write(2, "no lock\033", 8) && !fork())
            while (!access(command, F_OK)) usleep(10000);
        wait(0);
        if (strcmp(command, "count")) return 0;
        int a = open("a", O_CREAT | O_RDWR, 0644), z = open("z", O_CREAT | O_RDWR, 0644);
        if (ftruncate(z, 8)) return 1;
        volatile long *mapped = mmap(0, 8, PROT_READ | PROT_WRITE, MAP_SHARED, z, 0);
        for (long n = *mapped + 1; pwrite(a, &n, 8, 0) == 8; usleep(200)) *mapped = n++;
    }
"#;

fn run(node: &Node<'_>, line: &str) -> CommandOutput {
    node.rswarm(&line.split(' ').collect::<Vec<_>>())
}

fn files(node: &Node<'_>, volume: &str) -> PathBuf {
    node.state.join("volumes").join(volume).join("_data")
}

fn counter(path: &Path) -> u64 {
    fs::read(path).ok().and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_ne_bytes)
}

pub(crate) fn write_random(path: &Path, bytes: u64) {
    let mut random = File::open("/dev/urandom").expect("a device").take(bytes);
    std::io::copy(&mut random, &mut File::create(path).expect("a file")).expect("it fits");
}

pub(crate) fn kill(node: &mut Node<'_>) {
    let mut daemon = node.child.take().expect("it runs");
    daemon.kill().and_then(|()| daemon.wait()).expect("it exits");
}

/// Starts the service `db` with the volume `data` on `home`, with backups to `store`. Returns the volume's directory.
fn start_writer(manager: &Node<'_>, home: &Node<'_>, store: &Node<'_>) -> PathBuf {
    let [source, program, archive] = ["sh.c", "sh", "image.tar"].map(|name| home.sandbox.path(name));
    fs::write(&source, PROGRAM).expect("a file");
    let compiler = Command::new("cc").arg("-static").arg("-o").arg(&program).arg(&source).status();
    assert!(compiler.expect("a C compiler").success());
    let layer = Layer::new().dir("bin").mode("bin/sh", &fs::read(program).expect("a binary"), 0o755).end();
    fs::write(&archive, docker_archive(&[IMAGE], &[layer])).expect("a file");
    for node in [manager, home] {
        run(node, &format!("image load -i {}", archive.display())).success();
    }
    let options = "--stop-signal 9 --user 0 --mount src=data,dst=/data --entrypoint /bin/sh";
    let create = format!(
        "service create -d --name db {options} --constraint node.id=={} {IMAGE} count",
        home.node_id()
    );
    run(manager, &create).success();
    wait_for_writes(home);
    manager.until("the volume is known", |node| {
        run(node, "volume ls --cluster --format {{.State}}").out == "current\n"
    });
    run(manager, &format!("volume backup set data --keep-last 1 --to node:{}", store.node_id())).success();
    files(home, "data")
}

fn wait_for_writes(home: &Node<'_>) {
    let path = files(home, "data").join("z");
    let before = counter(&path);
    home.until("the task writes", |_| counter(&path) > before);
}

fn restore(manager: &Node<'_>, target: &Node<'_>, name: &str) -> PathBuf {
    run(manager, &format!("volume restore data latest --as {name} --to {}", target.node_id())).success();
    files(target, name)
}

fn wait_for_cleanup(home: &Node<'_>) {
    home.until("no copy is left", |node| {
        let entries = fs::read_dir(node.state.join("volumes/.tmp")).expect("a directory");
        !entries.flatten().any(|entry| entry.path().join("_data").exists())
    });
}

#[test]
fn a_backup_under_a_writer_is_consistent_and_restores_on_another_node() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 1);
    let [manager, home] = &nodes[..] else { panic!("two nodes") };
    let data = start_writer(manager, home, manager);
    // These are read between the two counters.
    write_random(&data.join("large"), 2 << 20);
    fs::hard_link(data.join("large"), data.join("link")).expect("a link");
    std::os::unix::fs::chown(data.join("large"), Some(70), Some(71)).expect("an owner");
    symlink("/etc/passwd", data.join("outside")).expect("a link");
    File::create(data.join("sparse")).and_then(|it| it.write_all_at(b"end", 8 << 20)).expect("a file");

    for mode in ["freeze", "stop", "hook"] {
        let options = format!("--consistency {mode} --before before-{mode} --after after-{mode}");
        run(manager, &format!("volume backup set data {options}")).success();
        let written = counter(&data.join("z"));
        run(manager, "volume backup run data").success();
        wait_for_writes(home);

        let copy = restore(manager, manager, mode);
        let [first, second] = ["a", "z"].map(|name| counter(&copy.join(name)));
        assert!(
            second >= written && (mode == "hook" || [second, second + 1].contains(&first)),
            "{mode}: {first} {second}"
        );
        let ran = |directory: &Path, hook: &str| directory.join(format!("{hook}-{mode}")).exists();
        assert!(ran(&copy, "before") && !ran(&copy, "after") && ran(&data, "after"), "{mode}");
        let [large, link, sparse] = ["large", "link", "sparse"].map(|it| copy.join(it).metadata().expect(it));
        assert_eq!((large.uid(), large.gid(), large.ino()), (70, 71, link.ino()));
        assert!(fs::read(copy.join("large")).ok() == fs::read(data.join("large")).ok());
        assert!(sparse.len() == (8 << 20) + 3 && sparse.blocks() < 2048, "{sparse:?}");
        assert!(copy.join("outside").is_symlink());
    }
    assert_eq!(run(manager, "volume backup ls -q data").success().lines().count(), 1);
    wait_for_cleanup(home);
}

#[test]
fn the_after_hook_follows_a_timeout_a_cancellation_and_a_crash() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut nodes = cluster(&sandbox, 1, 1);
    let [manager, home] = &mut nodes[..] else { panic!("two nodes") };
    let data = start_writer(manager, home, manager);
    run(manager, "volume backup run data").success();
    let wait_for_hooks = |home: &Node<'_>| {
        home.until("the after hook runs", |_| fs::remove_file(data.join("after")).is_ok());
        fs::remove_file(data.join("wait")).expect("the before hook has run");
    };

    run(manager, "volume backup set data --before wait --after after --hook-timeout 1s").success();
    run(manager, "volume backup run data").rejected(1, &["the before hook timed out after 1s: no lock "]);
    assert!(run(manager, "status").out.contains("the before hook timed out"));
    wait_for_hooks(home);

    run(manager, "volume backup set data --hook-timeout 1m").success();
    let start = || {
        manager.until("a backup starts", |node| run(node, "volume backup run -d data").code == 0);
        manager.until("the before hook runs", |_| data.join("wait").exists());
    };
    start();
    run(manager, "volume backup cancel data").success();
    wait_for_hooks(home);

    start();
    // Nothing may delay the restart: once the node counts as down, the leader ends the run for that reason.
    kill(home);
    home.start();
    wait_for_hooks(home);
    manager.until("the failure is reported", |node| {
        run(node, "status").out.contains("interrupted by a restart")
    });
    wait_for_cleanup(home);

    run(manager, "service scale db=0").success();
    run(manager, "volume backup run data").rejected(1, &["running container"]);

    kill(home);
    assert!(counter(&restore(manager, manager, "earlier").join("z")) > 0);
}

#[test]
fn a_full_destination_and_wrong_credentials_damage_no_other_backup() {
    let Some(sandbox) = Sandbox::open() else { return };
    let home = sandbox.manager("n1");
    let mut store = sandbox.machine("n2");
    fs::create_dir(&store.state).expect("a directory");
    mount(Some("tmpfs"), &store.state, Some("tmpfs"), MsFlags::empty(), Some("size=8m"))
        .expect("a small disk");
    store.start();
    store.join(&home.token("worker"), "127.0.0.1:2377", "127.0.0.2").success();
    let spare = sandbox.daemon("n3");
    spare.join(&home.token("worker"), "127.0.0.1:2377", "127.0.0.3").success();
    let data = start_writer(&home, &home, &store);

    let s3 = format!("s3:http://localhost:{}/bucket", reject_all_keys(&sandbox));
    let credentials = sandbox.path("env");
    fs::write(&credentials, "RESTIC_PASSWORD=hidden\nAWS_ACCESS_KEY_ID=key\nAWS_SECRET_ACCESS_KEY=hidden\n")
        .expect("a file");
    run(&home, &format!("secret create keys {}", credentials.display())).success();
    let wrong = run(&home, &format!("volume backup set data --credentials keys --to {s3}"));
    wrong.rejected(1, &[&s3, "AWS_ACCESS_KEY_ID"]);
    assert!(!wrong.err.contains("hidden") && !home.log().contains("hidden"));
    run(&home, "volume backup run data").success();

    let small = format!("volume backup set data --to node:{}", store.node_id());
    run(&home, &format!("{small} --to node:{}", spare.node_id())).success();
    write_random(&data.join("large"), 8 << 20);
    let partial = run(&home, "volume backup run data");
    partial.rejected(1, &["destination is full"]);
    assert_eq!(partial.out.matches("Stored snapshot").count(), 1, "{partial}");
    run(&home, &small).success();
    let copy = restore(&home, &home, "earlier");
    assert!(counter(&copy.join("z")) > 0 && !copy.join("large").exists());
}

#[test]
fn a_restore_that_finds_damage_shows_in_the_status() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 1);
    let [manager, home] = &nodes[..] else { panic!("two nodes") };
    let data = start_writer(manager, home, manager);
    write_random(&data.join("large"), 2 << 20);
    run(manager, "volume backup run data").success();
    assert!(!run(manager, "status").out.contains("damaged"));

    let packs =
        Command::new("find").arg(&manager.state).args(["-path", "*/data/??/*", "-size", "+1M"]).output();
    let packs = String::from_utf8(packs.expect("find runs").stdout).expect("paths");
    let pack = packs.lines().next().expect("a pack with the large file");
    let pack = File::options().write(true).open(pack).expect("it can be written");
    pack.write_all_at(&[0; 64], 512 << 10).expect("it is overwritten");

    let restore = format!("volume restore data latest --as copy --to {}", home.node_id());
    run(manager, &restore).rejected(1, &["the repository is damaged"]);
    manager.until("the damage is reported", |node| run(node, "status").out.contains("were damaged"));
}

#[test]
fn a_new_leader_follows_a_running_backup() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut nodes = cluster(&sandbox, 3, 1);
    let [leader, manager, store, home] = &mut nodes[..] else { panic!("four nodes") };
    let data = start_writer(leader, home, store);
    run(manager, "volume backup set data --before wait").success();
    manager.until("all managers vote", |node| {
        run(node, "node ls --format {{.ManagerStatus}}").out.matches("Reachable").count() == 2
    });
    std::thread::scope(|scope| {
        let backup = scope.spawn(|| run(manager, "volume backup run data"));
        home.until("the before hook runs", |_| data.join("wait").exists());
        kill(leader);
        fs::remove_file(data.join("wait")).expect("a file");
        backup.join().expect("it does not panic").success();
    });
    assert_eq!(run(manager, "volume backup ls -q data").success().lines().count(), 1);
    assert!(counter(&restore(manager, home, "copy").join("z")) > 0);
}

/// Serves S3's response to an unknown access key, until the tests exit. Returns the port.
pub(crate) fn reject_all_keys(sandbox: &Sandbox) -> u16 {
    let listener =
        sandbox.netns.run(|| TcpListener::bind("127.0.0.1:0")).expect("a namespace").expect("a port");
    let port = listener.local_addr().expect("an address").port();
    std::thread::spawn(move || {
        let body = "<Error><Code>InvalidAccessKeyId</Code><Message>Unknown key</Message></Error>";
        for mut client in listener.incoming().flatten() {
            let _ = client.read(&mut [0; 8192]);
            let _ = write!(client, "HTTP/1.1 403 Forbidden\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        }
    });
    port
}

#[test]
fn a_directory_takes_backups_only_while_it_is_mounted_and_off_the_volumes_disk() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 1);
    let [manager, home] = &nodes[..] else { panic!("two nodes") };
    start_writer(manager, home, manager);
    let [nas, away] = ["nas", "away"].map(|name| sandbox.path(name));
    let set = |node: &Node<'_>| {
        run(manager, &format!("volume backup set data --to node:{}:{}", node.node_id(), nas.display()))
    };
    set(manager).rejected(1, &["does not exist"]);
    fs::create_dir(&nas).unwrap();
    set(home).rejected(1, &["same file system"]);
    set(manager).success();
    run(manager, "volume backup run data").success();

    fs::rename(&nas, &away).unwrap();
    fs::create_dir(&nas).unwrap();
    run(manager, "volume backup run data").rejected(1, &["its mount has gone"]);
    // As on a machine that replaces the node.
    fs::remove_dir_all(manager.state.join("backups/directories")).unwrap();
    run(manager, "volume backup run data").rejected(1, &["its mount has gone"]);
    assert_eq!(fs::read_dir(&nas).unwrap().count(), 0);
    fs::rename(&away, &nas).unwrap();
    assert!(restore(manager, home, "copy").join("z").exists());

    // A new policy finds the backups of the old one.
    run(manager, "volume backup rm data").success();
    set(manager).success();
    manager.until("the backup is known", |node| !run(node, "status").out.contains("none recorded"));

    run(manager, &format!("service update --constraint-rm node.id=={} db", home.node_id())).success();
    let moved = run(manager, &format!("volume move data --to {}", manager.node_id()));
    assert!(moved.code == 0 && moved.err.contains("no longer protect"), "{moved}");
    manager
        .until("status shows the shared disk", |node| run(node, "status").out.contains("same file system"));
}
