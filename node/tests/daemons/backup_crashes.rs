//! Daemons that are killed while a volume is copied, uploaded or downloaded.

use crate::sandbox::{CommandOutput, Node, Sandbox, cluster};
use crate::volume_backups::{kill, write_random};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

const FILE_BYTES: u64 = 4 << 20;

#[derive(Clone, Copy)]
enum Victim {
    Leader,
    Home,
    Store,
}

fn run(node: &Node<'_>, line: &str) -> CommandOutput {
    node.rswarm(&line.split_whitespace().collect::<Vec<_>>())
}

fn files_in(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.flat_map(|path| if path.is_dir() { files_in(&path) } else { vec![path] }).collect()
}

/// Runs a command on the leader, and kills a daemon as soon as a new file appears in `directory`. Returns when the
/// command has ended, with any result, and all nodes are ready again.
fn interrupt(leader: &Node<'_>, line: &str, victim: &mut Node<'_>, directory: &Path) {
    let before = files_in(directory);
    std::thread::scope(|scope| {
        let client = scope.spawn(|| run(leader, line));
        while files_in(directory).iter().all(|file| before.contains(file)) && !client.is_finished() {
            std::thread::sleep(Duration::from_millis(1));
        }
        kill(victim);
        victim.start();
    });
    leader.until("all nodes are ready", |node| {
        run(node, "node ls --format {{.Status}}").out == "Ready\n".repeat(3)
    });
}

/// A connection to a restarted daemon may fail once more.
fn repeat_until_it_succeeds(leader: &Node<'_>, line: &str) {
    leader.until(line, |node| run(node, line).code == 0);
}

fn crash_at_each_step(victim: Victim) {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut nodes = cluster(&sandbox, 1, 2);
    let [leader, home, store] = ["n1", "n2", "n3"].map(|name| sandbox.machine(name));
    let victim = &mut nodes[victim as usize];
    let options = format!("--mount src=data,dst=/data --constraint node.id=={}", home.node_id());
    run(&leader, &format!("service create --name db {options} rswarm/demo")).success();
    run(&leader, &format!("volume backup set data --keep-last 1 --to node:{}", store.node_id())).success();
    let volumes = home.state.join("volumes");
    let rows = volumes.join("data/_data/rows");
    let write = || {
        write_random(&rows, FILE_BYTES);
        fs::read(&rows).expect("the file")
    };
    let mut saved = write();
    run(&leader, "volume backup run data").success();

    let repository = store.state.join("backups/volumes/data");
    let steps = [volumes.join(".tmp"), repository.join("data"), repository.join("snapshots")];
    for (number, directory) in steps.iter().enumerate() {
        let written = write();
        interrupt(&leader, "volume backup run data", victim, directory);
        assert!(fs::read(&rows).expect("the file") == written, "step {number}");
        leader.until("the run ends", |node| !run(node, "volume backup ls").out.contains("running"));

        let restore = format!("volume restore data latest --as copy{number} --to {}", leader.node_id());
        repeat_until_it_succeeds(&leader, &restore);
        let restored =
            fs::read(leader.state.join(format!("volumes/copy{number}/_data/rows"))).expect("the file");
        assert!(restored == saved || restored == written, "step {number}");
        repeat_until_it_succeeds(&leader, "volume backup run data");
        saved = written;
    }

    for directory in [volumes.join(".tmp"), volumes.join(".stale")] {
        let replaced = write();
        interrupt(&leader, "volume restore data latest --replace", victim, &directory);
        repeat_until_it_succeeds(&leader, "volume restore data latest --replace");
        assert!(fs::read(&rows).expect("the file") == saved, "{directory:?}");
        let is_kept =
            files_in(&volumes).iter().any(|file| fs::read(file).is_ok_and(|bytes| bytes == replaced));
        assert!(is_kept, "{directory:?}");
    }
    leader.until("db runs", |node| run(node, "service ls --format {{.Replicas}}").out == "1/1\n");
}

#[test]
fn a_crash_of_the_leader_during_a_backup_or_a_restore_loses_nothing() {
    crash_at_each_step(Victim::Leader);
}

#[test]
fn a_crash_on_the_volumes_node_during_a_backup_or_a_restore_loses_nothing() {
    crash_at_each_step(Victim::Home);
}

#[test]
fn a_crash_of_the_destination_during_a_backup_or_a_restore_loses_nothing() {
    crash_at_each_step(Victim::Store);
}
