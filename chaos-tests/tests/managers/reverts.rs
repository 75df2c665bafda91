//! Machines whose disks are reverted to a snapshot, or cloned.

use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use crate::cluster::{Cluster, eventually, scenario};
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

fn take_snapshot(cluster: &Cluster, node: &str) -> Result<()> {
    cluster.lab.pause(node)?;
    copy(&MANAGER_FILES, &cluster.state(node), &cluster.lab.directory().join("snapshot"))?;
    cluster.lab.resume(node)
}

fn start_from_snapshot(cluster: &Cluster, node: &str) -> Result<()> {
    cluster.lab.kill(node)?;
    copy(&MANAGER_FILES, &cluster.lab.directory().join("snapshot"), &cluster.state(node))?;
    cluster.lab.start(node)
}

#[test]
fn a_reverted_manager_gets_a_new_vote_and_its_clone_is_refused() {
    scenario("reverted", 4, 3, |cluster| {
        let leader = cluster.leader("n1")?;
        let victim = if leader == "n3" { "n2" } else { "n3" };
        let marker = || fs::read_to_string(cluster.state(victim).join("raft.seat"));
        take_snapshot(cluster, victim)?;
        cluster.write(&leader, "later")?;
        cluster.wait_for_output(victim, "service ls", "later")?;

        let before = marker()?;
        start_from_snapshot(cluster, victim)?;
        eventually("it votes with a new member ID", 20, || {
            let now = marker()?;
            Ok(now != before && now.ends_with("begun") && all_managers_reachable(cluster, victim, 3)?)
        })?;

        take_snapshot(cluster, victim)?;
        let before = marker()?;
        start_from_snapshot(cluster, "n4")?;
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
    check_reverted_worker("old-data", |_| Ok(()));
}

#[test]
fn a_restarted_leader_also_notices_a_reverted_worker() {
    check_reverted_worker("old-unseen", |cluster| {
        cluster.wait_for_output("n1", "node ls --format {{.Hostname}}:{{.Status}}", "n2:Down")?;
        cluster.lab.kill("n1")?;
        cluster.lab.start("n1")
    });
}

fn check_reverted_worker(lab_name: &str, while_worker_is_off: fn(&Cluster) -> Result<()>) {
    scenario(lab_name, 2, 1, |cluster| {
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

        restart(&|| {
            while_worker_is_off(cluster)?;
            copy(&["agent", "volumes"], &snapshot, &cluster.state("n2"))
        })?;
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

#[test]
fn the_volumes_of_a_reverted_manager_also_wait_in_a_new_cluster_epoch() {
    scenario("old-epoch", 2, 2, |cluster| {
        cluster.create(
            "n1",
            "db",
            &["--constraint", "node.hostname==n2", "--mount", "src=data,dst=/data"],
        )?;
        take_snapshot(cluster, "n2")?;
        cluster.write("n1", "later")?;
        start_from_snapshot(cluster, "n2")?;
        cluster.wait_for_output("n2", "status", "disk was reverted")?;

        cluster.run("n1", "init --force-new-cluster")?;
        cluster.wait_for_output("n2", "status", "re-created on another manager")?;
        cluster.run("n2", "rejoin")?;
        cluster.wait_for_output("n1", "status", "may have lost writes")?;
        eventually("n2 is back", 20, || all_managers_reachable(cluster, "n1", 2))?;
        cluster.wait_for_output("n1", "service ps --no-trunc db", "may have lost writes")?;
        cluster.run("n1", "volume adopt data --node n2")?;
        cluster.wait_for_replicas("n1", "db", 1, 20).map(drop)
    });
}

#[test]
fn a_manager_from_before_the_others_were_promoted_takes_over_nothing() {
    scenario("pretender", 3, 1, |cluster| {
        take_snapshot(cluster, "n1")?;
        cluster.run("n1", "node promote n2 n3")?;
        cluster.wait_for_output("n1", "status", "3 of 3 managers")?;
        cluster.write("n1", "kept")?;
        cluster.wait_for_output("n2", "service ls", "kept")?;

        // Without a leader of its own, n2 asks the reverted one.
        cluster.lab.pause("n3")?;
        start_from_snapshot(cluster, "n1")?;
        cluster.wait_for_output("n2", "status", "n1 was reverted to a time before")?;
        cluster.lab.resume("n3")?;
        cluster.wait_for_output("n2", "service ls", "kept")?;

        cluster.run("n1", &format!("rejoin {}", cluster.address("n2")?))?;
        cluster.wait_for_output("n2", "status", "3 of 3 managers")?;
        cluster.wait_for_output("n1", "service ls", "kept").map(drop)
    });
}

#[test]
fn workers_apply_the_routes_of_a_reverted_only_manager() {
    scenario("rewound", 2, 1, |cluster| {
        take_snapshot(cluster, "n1")?;
        for number in 0..40 {
            cluster.run("n1", &format!("node update --label-add entry={number} n1"))?;
        }
        cluster.create("n1", "forgotten", &["--publish", "8080:80"])?;
        cluster.wait_for_port(&["n2"], 8080, 20)?;

        start_from_snapshot(cluster, "n1")?;
        cluster.wait_for_output("n1", "service ls", "NAME")?;
        eventually("n2 drops the route", 20, || {
            Ok(TcpStream::connect((cluster.address("n2")?, 8080)).is_err())
        })?;
        cluster.create("n1", "new", &["--publish", "8081:80"])?;
        cluster.wait_for_port(&["n2"], 8081, 20)
    });
}

#[test]
fn a_clone_of_the_leader_says_what_it_is() {
    scenario("twin", 4, 3, |cluster| {
        let leader = cluster.leader("n1")?;
        take_snapshot(cluster, &leader)?;
        cluster.write(&leader, "later")?;
        start_from_snapshot(cluster, "n4")?;
        cluster.wait_for_output("n4", "status", "this machine is a clone")?;
        cluster.wait_for_output(&leader, "status", "3 of 3 managers").map(drop)
    });
}
