//! Restores and verifications of volume backups, on real daemons with node destinations.

use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::path::Path;

use crate::sandbox::{CommandOutput, Node, Sandbox, cluster};
use nix::libc;
use nix::sys::signal::Signal;

fn run(node: &Node<'_>, line: &str) -> CommandOutput {
    node.rswarm(&line.split_whitespace().collect::<Vec<_>>())
}

/// Creates the service `db` on `home`, with each volume at `/NAME`.
fn create(manager: &Node<'_>, home: &Node<'_>, volumes: &[&str], options: &str) {
    let mounts: String = volumes.iter().map(|name| format!(" --mount src={name},dst=/{name}")).collect();
    let preference = format!("--placement-pref prefer=node.id=={},weight=100", home.node_id());
    run(manager, &format!("service create -d --name db {preference} {mounts} {options} rswarm/demo"))
        .success();
    manager.until("db runs", |node| run(node, "inspect --format {{.Status.State}} db.1").out == "running\n");
}

fn write(home: &Node<'_>, volume: &str, text: &str) {
    fs::write(home.state.join("volumes").join(volume).join("_data/rows"), text).expect("a file");
}

fn back_up(manager: &Node<'_>, volume: &str) {
    run(manager, &format!("volume backup set {volume} --to node:{}", manager.node_id())).success();
    run(manager, &format!("volume backup run {volume}")).success();
}

fn task_root(manager: &Node<'_>) -> String {
    format!("/proc/{}/root", run(manager, "inspect --format {{.Status.ContainerStatus.PID}} db.1").out.trim())
}

#[track_caller]
fn await_rows(manager: &Node<'_>, volume: &str, text: &str) {
    manager.until("the task has the rows", |node| {
        fs::read_to_string(format!("{}/{volume}/rows", task_root(node))).is_ok_and(|rows| rows == text)
    });
}

fn leader_id(node: &Node<'_>) -> String {
    run(node, "status --format {{.LeaderID}}").out.trim().to_owned()
}

fn leader_and_follower<'a, 's>(managers: &'a [Node<'s>]) -> (&'a Node<'s>, &'a Node<'s>) {
    let id = leader_id(&managers[0]);
    let leader = managers.iter().find(|node| node.node_id() == id).expect("a leader");
    let follower = managers.iter().find(|node| node.node_id() != id).expect("a follower");
    (leader, follower)
}

fn freeze_until_replaced(leader: &Node<'_>, follower: &Node<'_>) {
    let former = leader.node_id();
    leader.signal(Signal::SIGSTOP);
    follower.until("another manager leads", |node| ![&former[..], ""].contains(&&leader_id(node)[..]));
}

/// A lease on a file, which makes other processes wait when they open it.
struct Lease(File);

impl Lease {
    fn take(path: &Path) -> Self {
        let lease = Self(File::open(path).expect("a file"));
        assert_eq!(lease.fcntl(libc::F_SETLEASE, libc::F_WRLCK), 0, "cannot lease {}", path.display());
        // Without an owner, no SIGIO is sent.
        assert_eq!(lease.fcntl(libc::F_SETOWN, 0), 0);
        lease
    }

    fn is_awaited(&self) -> bool {
        self.fcntl(libc::F_GETLEASE, 0) != libc::F_WRLCK
    }

    fn fcntl(&self, command: libc::c_int, argument: libc::c_int) -> libc::c_int {
        // SAFETY: the file is open, and the commands above take an integer.
        unsafe { libc::fcntl(self.0.as_raw_fd(), command, argument) }
    }
}

/// Holds up all downloads of a volume's backups from `destination`.
fn lease_packs(destination: &Node<'_>, volume: &str) -> Vec<Lease> {
    let entries =
        |path: &Path| fs::read_dir(path).expect("a directory").map(|entry| entry.expect("an entry"));
    let packs = destination.state.join("backups/volumes").join(volume).join("data");
    let files = entries(&packs).flat_map(|prefix| entries(&prefix.path()));
    files.map(|pack| Lease::take(&pack.path())).collect()
}

#[test]
fn a_restore_displaces_live_data_only_on_request_and_works_in_a_new_cluster() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 1);
    let [first, second] = &nodes[..] else { panic!("two nodes") };
    create(first, second, &["data"], "");
    write(second, "data", "saved");
    back_up(first, "data");
    write(second, "data", "later");

    run(first, "volume restore data latest").rejected(1, &["has data on", "--replace"]);
    run(first, "volume restore data latest --as ../data").rejected(1, &["invalid volume name"]);
    let former = task_root(first);
    let restored = run(first, "volume restore data latest --replace --to self").success();
    assert!(restored.contains("from snapshot") && restored.contains(" ago)"), "{restored}");
    assert!(!Path::new(&former).join("data").exists(), "the former task still runs");
    await_rows(first, "data", "saved");
    assert_eq!(run(first, "volume ls --cluster --format {{.State}}").success(), "current\nstale\n");

    run(first, "leave --force").success();
    first.init("127.0.0.1").success();
    first.until("it is ready", |node| run(node, "node ls --format {{.Status}}").out == "Ready\n");
    run(first, "volume restore data latest").rejected(1, &["--from"]);
    run(first, &format!("volume restore data latest --as copy --from node:{}", first.node_id())).success();
    create(first, first, &["copy"], "");
    await_rows(first, "copy", "saved");
}

#[test]
fn all_volumes_of_a_removed_node_are_restored_or_reported() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 1);
    let [first, second] = &nodes[..] else { panic!("two nodes") };
    create(first, second, &["data", "wal", "cache"], "");
    for volume in ["data", "wal"] {
        write(second, volume, volume);
        back_up(first, volume);
    }
    run(first, &format!("node rm --force --keep-volumes {}", second.node_id())).success();

    run(first, "volume backup rm wal").success();
    let restored = run(first, "volume restore --all");
    assert_eq!((restored.code, restored.out.lines().count()), (1, 2), "{}", restored.err);
    assert!(restored.err.contains("volume reset cache"), "{}", restored.err);
    run(first, "volume reset cache").success();
    await_rows(first, "data", "data");
    await_rows(first, "wal", "wal");
    assert_eq!(run(first, "volume restore --all").success(), "");
}

#[test]
fn the_volume_of_a_replica_that_the_cluster_does_not_know_is_restored_with_the_others() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 1);
    let [first, second] = &nodes[..] else { panic!("two nodes") };
    create(first, second, &["shard-1", "shard-2"], "");
    for volume in ["shard-1", "shard-2"] {
        write(second, volume, volume);
        back_up(first, volume);
    }
    run(first, "volume backup rm shard-2").success();
    run(first, "service rm db").success();
    first.until("the volume is removed", |_| run(second, "volume rm shard-2").code == 0);
    first.until("it is forgotten", |node| !run(node, "volume ls --cluster").out.contains("shard-2"));
    run(first, "service create -d --name db --mount src=shard-{{.Task.Slot}},dst=/data rswarm/demo")
        .success();

    let restored = run(first, "volume restore --all");
    assert!(restored.code == 0 && restored.out.contains("shard-2"), "{restored}");
}

#[test]
fn a_verification_records_its_result_and_leaves_nothing_behind() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 1);
    let [first, second] = &nodes[..] else { panic!("two nodes") };
    create(first, second, &["data", "cache"], "--health-http /healthz:80 --health-interval 200ms");
    back_up(first, "data");
    run(first, "volume backup verify data").rejected(1, &["contains no data"]);
    assert!(run(first, "status").out.contains("contains no data"));

    write(second, "data", "saved");
    back_up(first, "data");
    let objects =
        || ["service ls -q", "network ls -q", "volume ls --cluster -q"].map(|it| run(first, it).success());
    let before = (objects(), task_root(first));
    // This command creates a file, and never exits.
    run(first, "volume backup verify data --timeout 3s -- /rswarm bench-stamp /data")
        .rejected(1, &["--timeout"]);
    assert_eq!(fs::read_dir(format!("{}/data", before.1)).expect("the live volume").count(), 1);
    let verified = run(first, "volume backup verify data --node self -- /rswarm version").success();
    assert!(verified.contains("Client:") && verified.contains("Verified data"), "{verified}");
    assert!(!run(first, "status").out.contains("--timeout"));
    assert_eq!((objects(), task_root(first)), before);
}

#[test]
fn a_verification_starts_again_when_the_leader_changes() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 3, 1);
    let (worker, managers) = nodes.split_last().expect("four nodes");
    let (leader, other) = leader_and_follower(managers);
    create(other, worker, &["data"], "--health-http /healthz:80 --health-interval 200ms");
    write(worker, "data", "saved");
    back_up(other, "data");

    std::thread::scope(|scope| {
        // This command never exits, so each attempt lasts until its timeout.
        let verification =
            scope.spawn(|| run(other, "volume backup verify data --timeout 8s -- /rswarm bench-stamp /data"));
        other.until("the verification's container runs", |node| {
            run(node, "service ls --format {{.Replicas}}").out.matches("1/1").count() == 2
        });
        freeze_until_replaced(leader, other);
        leader.signal(Signal::SIGCONT);

        let output = verification.join().expect("no panic");
        output.rejected(1, &["starting the verification again", "failed verification", "--timeout"]);
    });
    assert!(run(other, "status").out.contains("--timeout"), "the result is recorded");
}

/// Replaces the leader during the download of a restore, and then sends it `signal`.
fn restore_across_leader_change(signal: Signal) {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 3, 1);
    let (worker, managers) = nodes.split_last().expect("four nodes");
    let (leader, other) = leader_and_follower(managers);
    create(other, worker, &["data"], "");
    write(worker, "data", "saved");
    back_up(other, "data");
    write(worker, "data", "later");

    std::thread::scope(|scope| {
        let leases = lease_packs(other, "data");
        let restore = scope.spawn(|| run(other, "volume restore data latest --replace"));
        other.until("the download has begun", |_| leases.iter().any(Lease::is_awaited));
        freeze_until_replaced(leader, other);
        leader.signal(signal);
        drop(leases);

        let output = restore.join().expect("no panic");
        assert!(output.code == 0 && output.err.contains("starting the restore again"), "{output}");
    });
    await_rows(other, "data", "saved");
}

#[test]
fn a_restore_starts_again_when_the_leader_is_replaced() {
    restore_across_leader_change(Signal::SIGCONT);
}

#[test]
fn a_restore_starts_again_when_the_leader_dies() {
    restore_across_leader_change(Signal::SIGKILL);
}
