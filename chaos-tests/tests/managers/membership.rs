//! Changes of the set of managers and of their addresses, with mistakes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crate::cluster::{Cluster, scenario, unjoined_nodes};
use anyhow::{Result, ensure};
use rswarm_chaos::lab::Link;

const NODES: &str = "node ls --format {{.Hostname}}:{{.Status}}:{{.ManagerStatus}}";

/// An address in the lab's subnet that no node has.
fn unused_address(cluster: &Cluster) -> Result<String> {
    let [a, b, c, _] = cluster.address("n1")?.octets();
    Ok(format!("{a}.{b}.{c}.99"))
}

#[test]
fn no_command_takes_away_a_voter_that_the_quorum_needs() {
    scenario("needed", 3, 3, |cluster| {
        cluster.lab.kill("n3")?;
        for (node, command) in [
            ("n1", &["node", "demote", "n2"][..]),
            ("n2", &["node", "update", "--role", "worker", "--dry-run", "n1"]),
            ("n1", &["node", "rm", "--force", "n2"]),
            ("n2", &["leave", "--force"]),
            ("n1", &["leave", "--force"]),
        ] {
            cluster.rejects(node, command, "would lose its quorum")?;
        }
        cluster.wait_for_output("n1", "status", "2 of 3 managers reachable")?;

        // In this order it works, and a machine can be switched off as soon as the command returns.
        cluster.run("n1", "node demote n3")?;
        cluster.run("n1", "node rm --force n2")?;
        cluster.lab.kill("n2")?;
        cluster.write("n1", "alone")
    });
}

#[test]
fn a_manager_that_is_only_cut_off_from_the_leader_cannot_force_a_new_cluster() {
    scenario("cut-off", 3, 3, |cluster| {
        let leader = cluster.leader("n1")?;
        let victim = if leader == "n2" { "n3" } else { "n2" };
        let both_ways = [(leader.clone(), victim.into()), (victim.into(), leader.clone())];
        cluster.lab.links(&both_ways, Link { loss: 10_000, ..Link::default() })?;
        cluster.rejects(victim, &["init", "--force-new-cluster"], " a leader")?;
        cluster.write(&leader, "unharmed")
    });
}

#[test]
fn leaders_leave_one_after_the_other_and_stay_gone() {
    scenario("leaders-leave", 3, 3, |cluster| {
        let mut remaining = vec!["n1", "n2", "n3"];
        while remaining.len() > 1 {
            cluster.wait_for_output(remaining[0], NODES, "Ready:Leader")?;
            let leader = cluster.leader(remaining[0])?;
            cluster.run(&leader, "leave --force")?;
            cluster.lab.kill(&leader)?;
            remaining.retain(|node| *node != leader);
            cluster.write(remaining[0], &format!("without-{leader}"))?;
        }
        // A rotation waits for every node that has not left.
        cluster.run(remaining[0], "ca --rotate").map(drop)
    });
}

#[test]
fn one_command_demotes_several_managers_in_an_order_that_works() {
    scenario("several", 3, 3, |cluster| {
        cluster.lab.kill("n3")?;
        cluster.wait_for_output("n1", NODES, "n3:Down")?;
        cluster.run("n1", "node demote n1 n3")?;
        cluster.wait_for_output("n2", "status", "1 of 1 managers").map(drop)
    });
}

#[test]
fn a_wrong_address_of_the_only_manager_is_noticed_and_corrected() {
    unjoined_nodes("typo", 2, |cluster| {
        for node in ["n1", "n2"] {
            cluster.wait_for_output(node, "image ls", "")?;
        }
        let wrong = unused_address(cluster)?;
        let right = cluster.address("n1")?.to_string();
        let init = cluster.rswarm("n1", &["init", "--advertise-addr", &wrong])?;
        ensure!(init.code == 0 && init.stderr.contains("does not have the advertised address"), "{init:?}");

        let token = cluster.run("n1", "join-token --quiet manager")?;
        let join = ["join", "--token", token.trim(), &right];
        cluster.rejects("n2", &join, &format!("cannot reach the manager that advertises {wrong}"))?;
        let nodes = cluster.run("n1", NODES)?;
        ensure!(nodes.trim() == "n1:Ready:Leader", "{nodes}");

        cluster.run("n1", &format!("rejoin --advertise-addr {right}"))?;
        cluster.ok("n2", &join)?;
        cluster.write("n2", "together")?;

        cluster.rejects(
            "n2",
            &["rejoin", "--advertise-addr", &wrong],
            "does not work, so this node keeps",
        )?;
        cluster.wait_for_output("n1", NODES, "n2:Ready")?;
        cluster.write("n1", "still-together")?;

        cluster.run("n1", "node demote n2")?;
        cluster.wait_for_output("n1", NODES, "n2:Ready")?;
        cluster
            .rejects("n1", &["rejoin", "--advertise-addr", &wrong], "would lose their only manager")
            .map(drop)
    });
}

#[test]
fn a_worker_finds_the_successor_of_the_only_manager_that_it_knew() {
    scenario("successor", 3, 1, |cluster| {
        cluster.lab.kill("n3")?;
        cluster.run("n1", "node promote n2")?;
        cluster.wait_for_output("n1", "status", "2 of 2 managers")?;
        cluster.run("n1", "node demote n1")?;
        cluster.wait_for_output("n2", NODES, "n3:Down")?;
        cluster.lab.start("n3")?;
        cluster.wait_for_output("n2", NODES, "n3:Ready").map(drop)
    });
}

#[test]
fn a_worker_returns_once_the_clock_of_its_manager_is_corrected() {
    const FOUR_MONTHS_MS: i64 = 120 * 86_400_000;
    scenario("corrected", 2, 1, |cluster| {
        cluster.lab.kill("n1")?;
        cluster.lab.set_clock("n1", FOUR_MONTHS_MS)?;
        cluster.lab.start("n1")?;
        cluster.wait_for_output("n2", "status", "check the clocks")?;
        cluster.wait_for_output("n1", NODES, "n2:Down")?;
        cluster.lab.set_clock("n1", 0)?;
        cluster.wait_for_output("n1", NODES, "n2:Ready").map(drop)
    });
}

#[test]
fn a_manager_that_is_cut_off_from_the_leader_alone_says_so() {
    scenario("one-link", 3, 3, |cluster| {
        let leader = cluster.leader("n1")?;
        let cut_off = if leader == "n3" { "n2" } else { "n3" };
        cluster.lab.cut(&leader, cut_off)?;
        cluster.lab.cut(cut_off, &leader)?;
        let status = cluster.wait_for_output(cut_off, "status", "has not heard from the leader")?;
        ensure!(!status.contains("fewer than") && !status.contains("should elect"), "{status}");
        Ok(())
    });
}

#[test]
fn dry_runs_and_explanations_outlast_a_change_of_leader() {
    scenario("deposed", 3, 3, |cluster| {
        cluster.write("n1", "web")?;
        let leader = cluster.leader("n1")?;
        let follower = if leader == "n3" { "n2" } else { "n3" };
        let is_done = &AtomicBool::new(false);
        thread::scope(|scope| {
            let clients = ["service update --dry-run --replicas 1 web", "why web"].map(|line| {
                scope.spawn(move || {
                    while !is_done.load(Ordering::Relaxed) {
                        cluster.run(follower, line)?;
                    }
                    anyhow::Ok(())
                })
            });
            let depose = || {
                cluster.write(follower, "before")?;
                cluster.lab.pause(&leader)?;
                cluster.write(follower, "after")
            };
            let deposed = depose();
            is_done.store(true, Ordering::Relaxed);
            clients
                .into_iter()
                .try_for_each(|client| client.join().expect("a client does not panic"))
                .and(deposed)
        })
    });
}

#[test]
fn a_manager_that_boots_alone_reports_the_lost_quorum() {
    scenario("boots-alone", 3, 3, |cluster| {
        let follower = if cluster.leader("n1")? == "n3" { "n2" } else { "n3" };
        for node in ["n1", "n2", "n3"] {
            cluster.lab.kill(node)?;
        }
        cluster.lab.start(follower)?;
        cluster.wait_for_output(follower, "status", "LOST: fewer than 2 of 3").map(drop)
    });
}
