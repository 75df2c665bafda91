//! Clusters of real daemons whose managers are lost, damaged and brought back.
//!
//! Needs root; skipped without it.

use std::{fs, path::Path};

use crate::cluster::{self, Cluster, container, eventually, scenario_with_default_periods};
use anyhow::{Context, Result, ensure};

/// Whether a node's status reports all managers as reachable.
pub fn all_managers_reachable(cluster: &Cluster, node: &str, managers: usize) -> Result<bool> {
    let status = cluster.ok(node, &["status"])?;
    ensure!(status.contains(&format!("{managers} of {managers} managers")), "{status}");
    Ok(true)
}

#[test]
fn a_survivor_forces_a_new_cluster_and_the_old_managers_rejoin_it() {
    scenario_with_default_periods("forced", 4, 3, |cluster| {
        cluster.ok("n1", &["node", "update", "--availability", "drain", "n4"])?;
        cluster.create("n1", "web", &["--replicas", "3"])?;
        let before = cluster.wait_for_replicas("n1", "web", 3, 20)?;
        let own = before.iter().find(|task| task.node == "n1").context("one runs on n1")?;
        let process = container(&own.id)?;
        cluster.rejects("n1", &["init", "--force-new-cluster"], "has a leader")?;

        for node in ["n2", "n3"] {
            cluster.lab.kill(node)?;
        }
        eventually("the survivor reports the missing managers and the fix", 20, || {
            let status = cluster.ok("n1", &["status"])?;
            for message in ["LOST", "1 of 3 managers", "manager n2 (", "manager n3 (", "--force-new-cluster"]
            {
                ensure!(status.contains(message), "{message} is not in: {status}");
            }
            Ok(true)
        })?;
        eventually("a worker reports the missing managers", 20, || {
            let status = cluster.ok("n4", &["status"])?;
            let missing = ["n2", "n3"].map(|node| cluster.address(node));
            for address in missing {
                let message = format!("manager {}:2377 has not responded", address?);
                ensure!(status.contains(&message), "{message} is not in: {status}");
            }
            ensure!(status.contains("LOST") && status.contains("--force-new-cluster"), "{status}");
            Ok(true)
        })?;
        let output = cluster.ok("n1", &["init", "--force-new-cluster"])?;
        ensure!(output.contains("epoch 2") && output.contains("rswarm rejoin"), "{output}");
        cluster.write("n1", "after")?;
        ensure!(container(&own.id)? == process, "the survivor's container must keep running");
        eventually("the tasks of the lost nodes run on the survivor", 30, || {
            let now = cluster.wait_for_replicas("n1", "web", 3, 1)?;
            ensure!(now.iter().all(|task| task.node == "n1"), "{}", cluster::describe_tasks(&now));
            Ok(now.iter().any(|task| task.id == own.id))
        })?;

        // Together, the two old managers are a majority of their old cluster.
        for node in ["n2", "n3"] {
            cluster.lab.start(node)?;
        }
        for node in ["n2", "n3"] {
            eventually(&format!("{node} says that it is outdated"), 20, || {
                let status = cluster.ok(node, &["status"])?;
                ensure!(status.contains("epoch 2") && status.contains("rswarm rejoin"), "{status}");
                Ok(true)
            })?;
            cluster.rejects(node, &["service", "create", "--detach", "rswarm/demo"], "rswarm rejoin")?;
        }
        // Also after a restart, without the survivor.
        cluster.lab.daemon_kill("n2")?;
        cluster.lab.daemon_start("n2")?;
        eventually("n2 remembers that it is outdated", 20, || {
            Ok(cluster.ok("n2", &["status"])?.contains("rswarm rejoin"))
        })?;
        cluster.rejects("n2", &["init", "--force-new-cluster"], "rswarm rejoin")?;
        ensure!(cluster.services("n1")? == ["after", "web"], "they changed nothing");

        for (node, managers) in [("n2", 2), ("n3", 3)] {
            let output = cluster.ok(node, &["rejoin"])?;
            ensure!(output.contains("as a manager"), "{output}");
            eventually(&format!("{managers} managers vote"), 20, || {
                all_managers_reachable(cluster, "n1", managers)
            })?;
        }
        cluster.rejects("n3", &["rejoin"], "already")?;

        // The managers that have rejoined are full members.
        cluster.lab.kill("n1")?;
        eventually("the two that rejoined accept a write", 20, || {
            cluster.write("n2", "without-n1").map(|()| true)
        })?;
        ensure!(cluster.services("n3")? == ["after", "web", "without-n1"], "nothing was lost");
        cluster.wait_for_replicas("n2", "web", 3, 30)?;
        Ok(())
    });
}

#[test]
fn a_worker_leaves_a_leader_that_has_lost_the_other_managers() {
    scenario_with_default_periods("forsaken", 4, 3, |cluster| {
        cluster.create("n1", "web", &["--replicas", "1", "--constraint", "node.hostname==n4"])?;
        let before = cluster.wait_for_replicas("n1", "web", 1, 20)?;
        let process = container(&before[0].id)?;
        let leader = cluster.leader("n1")?;
        let others = ["n1", "n2", "n3"].into_iter().filter(|node| *node != leader).collect::<Vec<_>>();
        let leader_id = |node: &str| cluster.ok(node, &["status", "--format", "{{.LeaderID}}"]);
        let former = leader_id("n4")?;
        for other in &others {
            cluster.lab.cut(&leader, other)?;
            cluster.lab.cut(other, &leader)?;
        }
        eventually("the worker follows a new leader", 20, || {
            let next = leader_id(others[0])?;
            ensure!(
                !next.is_empty() && next != former && next == leader_id(others[1])?,
                "there is no next leader yet"
            );
            ensure!(leader_id("n4")? == next, "the worker does not follow the new leader");
            Ok(true)
        })?;
        cluster.write(others[0], "meanwhile")?;
        let now = cluster.wait_for_replicas(others[0], "web", 1, 1)?;
        ensure!(
            now[0].id == before[0].id && container(&now[0].id)? == process,
            "{}",
            cluster::describe_tasks(&now)
        );
        cluster.lab.heal()?;
        eventually("all three vote together", 20, || all_managers_reachable(cluster, &leader, 3))?;
        Ok(())
    });
}

/// Damages the first record of the oldest segment.
fn flip_a_bit(raft: &Path) -> Result<()> {
    let segments = fs::read_dir(raft)?.flatten().map(|file| file.path());
    let oldest = segments.filter(|path| path.extension().is_some_and(|suffix| suffix == "wal")).min();
    let oldest = oldest.context("there is a segment")?;
    let mut bytes = fs::read(&oldest)?;
    bytes[200] ^= 1;
    Ok(fs::write(&oldest, bytes)?)
}

#[test]
fn a_manager_with_a_corrupt_or_missing_log_recovers_from_its_peers() {
    scenario_with_default_periods("damaged", 3, 3, |cluster| {
        cluster.create("n1", "web", &["--replicas", "3"])?;
        let before = cluster.wait_for_replicas("n1", "web", 3, 20)?;
        let leader = cluster.leader("n1")?;
        let victim = ["n1", "n2", "n3"].into_iter().find(|node| *node != leader).context("a follower")?;
        let own = before.iter().find(|task| task.node == victim).context("one runs there")?;
        let process = container(&own.id)?;
        let raft = cluster.state(victim).join("raft");

        for (expected_log, service) in [("is corrupt", "damaged"), ("is missing", "gone")] {
            let member_id = fs::read_to_string(cluster.state(victim).join("raft.seat"))?;
            cluster.lab.daemon_kill(victim)?;
            match service {
                "damaged" => flip_a_bit(&raft)?,
                _ => fs::remove_dir_all(&raft)?,
            }
            cluster.lab.daemon_start(victim)?;
            eventually(&format!("{victim} votes with a new Raft member ID"), 40, || {
                let now = fs::read_to_string(cluster.state(victim).join("raft.seat"))?;
                ensure!(now != member_id, "the Raft member ID is still {member_id}");
                Ok(all_managers_reachable(cluster, victim, 3)?
                    && all_managers_reachable(cluster, &leader, 3)?)
            })?;
            let log = fs::read_to_string(cluster.lab.node(victim).log())?;
            ensure!(log.contains(expected_log), "missing from the daemon's log: {expected_log}");
            cluster.write(victim, service)?;
            ensure!(container(&own.id)? == process, "its container was left running");
        }
        Ok(())
    });
}
