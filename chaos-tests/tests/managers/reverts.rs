//! Machines whose disks are reverted to a snapshot, or cloned.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::cluster::{eventually, scenario};
use crate::quorum::all_managers_reachable;
use anyhow::{Result, ensure};

/// Replaces these files and directories in `to` by those in `from`.
fn copy(names: &[&str], from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to)?;
    for name in names {
        if to.join(name).is_dir() {
            fs::remove_dir_all(to.join(name))?;
        }
        ensure!(
            Command::new("cp").arg("-a").arg(from.join(name)).arg(to).status()?.success(),
            "cannot copy {name}"
        );
    }
    Ok(())
}

const MANAGER_FILES: [&str; 3] = ["identity.json", "raft", "raft.seat"];

#[test]
fn a_reverted_manager_gets_a_new_vote_and_its_clone_is_refused() {
    scenario("reverted", 4, 3, |cluster| {
        let leader = cluster.leader("n1")?;
        let victim = if leader == "n3" { "n2" } else { "n3" };
        let snapshot = cluster.lab.directory().join("snapshot");
        let marker = || fs::read_to_string(cluster.state(victim).join("raft.seat"));
        cluster.lab.kill(victim)?;
        copy(&MANAGER_FILES, &cluster.state(victim), &snapshot)?;
        cluster.lab.start(victim)?;
        cluster.write(&leader, "later")?;
        cluster.wait_for_output(victim, "service ls", "later")?;

        let before = marker()?;
        cluster.lab.kill(victim)?;
        copy(&MANAGER_FILES, &snapshot, &cluster.state(victim))?;
        cluster.lab.start(victim)?;
        eventually("it votes with a new member ID", 20, || {
            let now = marker()?;
            Ok(now != before && now.ends_with("begun") && all_managers_reachable(cluster, victim, 3)?)
        })?;

        cluster.lab.kill("n4")?;
        copy(&MANAGER_FILES, &cluster.state(victim), &cluster.state("n4"))?;
        let before = marker()?;
        cluster.lab.start("n4")?;
        cluster.wait_for_output("n4", "status", "this machine is a clone")?;
        cluster.run("n4", "leave --force")?;
        ensure!(marker()? == before, "the clone has cost the original its log");

        cluster.lab.kill(&leader)?;
        cluster.write(victim, "needs-it")?;
        ensure!(cluster.services(victim)? == ["later", "needs-it"]);
        Ok(())
    });
}

#[test]
fn the_volumes_of_a_reverted_worker_wait_for_a_decision() {
    scenario("old-data", 2, 1, |cluster| {
        cluster.create(
            "n1",
            "db",
            &["--constraint", "node.hostname==n2", "--mount", "src=data,dst=/data"],
        )?;
        cluster.rejects("n1", &["service", "ps", "--filter", "node=n-2", "db"], "no such node")?;
        cluster.rejects("n1", &["volume", "ls", "--cluster", "--filter", "node=n-2"], "no such node")?;
        let counter = || -> Result<u64> {
            Ok(fs::read_to_string(cluster.state("n2").join("agent/disk-counter"))?.parse()?)
        };
        let restart = |while_off: &dyn Fn() -> Result<()>| {
            cluster.lab.kill("n2")?;
            while_off()?;
            cluster.lab.start("n2")
        };
        eventually("the node counts", 20, || Ok(counter()? > 0))?;

        let snapshot = cluster.lab.directory().join("snapshot");
        restart(&|| copy(&["agent", "volumes"], &cluster.state("n2"), &snapshot))?;
        let at_start = counter()?;
        eventually("the leader has seen a later disk", 20, || Ok(counter()? >= at_start + 2))?;
        cluster.wait_for_replicas("n1", "db", 1, 20)?;

        restart(&|| copy(&["agent", "volumes"], &snapshot, &cluster.state("n2")))?;
        cluster.wait_for_output(
            "n1",
            "status",
            "may have lost writes, because the disk of n2 was reverted",
        )?;
        cluster.wait_for_output("n1", "service ps --no-trunc db", "may have lost writes")?;
        ensure!(cluster.running("n1", "db")?.is_empty(), "a task runs on the old data");

        cluster.run("n1", "volume adopt data --node n2")?;
        cluster.wait_for_replicas("n1", "db", 1, 20)?;
        let status = cluster.run("n1", "status")?;
        ensure!(!status.contains("reverted"), "{status}");
        Ok(())
    });
}
