//! Managers reconnect after a root CA rotation and restarts, after months without power, and when their addresses
//! change. A broken connection shows only when the next manager is lost.
//!
//! Needs root; skipped without it.

use crate::cluster::{Cluster, eventually, scenario_with_default_periods};
use anyhow::{Context, Result};
use rswarm_netoverlay::device::link::{Links, Route};
use rswarm_netoverlay::device::netns::Netns;
use std::net::Ipv4Addr;
use std::path::Path;

const DAY_MS: i64 = 86_400_000;

/// Waits until a write succeeds in time.
fn wait_for_write(cluster: &Cluster, node: &str, name: &str) -> Result<()> {
    let mut attempts = 0..;
    eventually(&format!("{node} accepts writes ({name})"), 30, || {
        let attempt = attempts.next().unwrap_or(0);
        cluster.attempt_write(node, &format!("{name}-{attempt}")).map(|()| true)
    })
    .map(drop)
}

/// Kills each manager in turn, and checks that writes continue.
fn kill_each_in_turn(cluster: &Cluster, managers: &[&str]) -> Result<()> {
    for lost in managers {
        let survivor = managers.iter().find(|node| *node != lost).context("there is another manager")?;
        cluster.lab.kill(lost)?;
        wait_for_write(cluster, survivor, &format!("without-{lost}"))?;
        cluster.lab.start(lost)?;
        eventually(&format!("{lost} is back"), 20, || {
            Ok(cluster.node_column(survivor, lost, "Status")? == "Ready"
                && cluster.node_column(survivor, lost, "ManagerStatus")? != "Unreachable")
        })?;
    }
    Ok(())
}

#[test]
fn after_a_rotation_and_restarts_any_manager_may_be_lost() {
    scenario_with_default_periods("rotated", 3, 3, |cluster| {
        cluster.ok("n1", &["ca", "--rotate", "--timeout", "60s"])?;
        for node in ["n2", "n3"] {
            cluster.lab.daemon_stop(node)?;
            cluster.lab.daemon_start(node)?;
            eventually(&format!("{node} is reachable"), 20, || {
                Ok(cluster.node_column("n1", node, "ManagerStatus")? != "Unreachable")
            })?;
        }
        // Only the bootstrap node has not been restarted since `init`.
        kill_each_in_turn(cluster, &["n3", "n2", "n1"])
    });
}

#[test]
fn a_cluster_comes_back_by_itself_after_a_hundred_days_without_power() {
    scenario_with_default_periods("winter", 4, 3, |cluster| {
        let web = ["--replicas", "2", "--publish", "8080:80", "--restart-delay", "0s"];
        cluster.create("n1", "web", &web)?;
        let nodes = ["n1", "n2", "n3", "n4"];
        for node in nodes {
            cluster.lab.kill(node)?;
        }
        for node in nodes {
            cluster.lab.set_clock(node, 100 * DAY_MS)?;
        }
        // The worker stays off for now.
        for node in &nodes[..3] {
            cluster.lab.start(node)?;
        }
        wait_for_write(cluster, "n1", "spring")?;
        cluster.wait_for_replicas("n1", "web", 2, 30)?;
        cluster.wait_for_port(&["n1", "n2", "n3"], 8080, 20)?;
        cluster.lab.start("n4")?;
        eventually("a worker whose certificate has expired is back", 30, || {
            Ok(cluster.node_column("n1", "n4", "Status")? == "Ready")
        })?;
        cluster.wait_for_port(&["n4"], 8080, 20)?;
        kill_each_in_turn(cluster, &["n1", "n2", "n3"])
    });
}

#[test]
fn a_single_machine_comes_back_by_itself_after_a_year() {
    scenario_with_default_periods("year", 1, 1, |cluster| {
        cluster.create("n1", "web", &["--publish", "8080:80", "--restart-delay", "0s"])?;
        cluster.lab.kill("n1")?;
        cluster.lab.set_clock("n1", 365 * DAY_MS)?;
        cluster.lab.start("n1")?;
        cluster.wait_for_port(&["n1"], 8080, 30)?;
        eventually("n1 is ready", 10, || Ok(cluster.node_column("n1", "n1", "Status")? == "Ready"))?;
        wait_for_write(cluster, "n1", "next")
    });
}

/// Gives a node another address, and lets the lab's switch know, as DHCP and a real network do.
fn readdress(cluster: &Cluster, node: &str, to: Ipv4Addr) -> Result<()> {
    let before = cluster.address(node)?;
    let record = std::fs::read(cluster.lab.directory().join("lab.json"))?;
    let record: serde_json::Value = serde_json::from_slice(&record)?;
    let links_of = |process: &serde_json::Value| -> Result<Links> {
        let pid = process["pid"].as_i64().context("the lab runs")?;
        Ok(Links::open(&Netns::open(Path::new(&format!("/proc/{pid}/ns/net")))?)?)
    };
    let nodes = record["nodes"].as_array().context("the lab has nodes")?;
    let own = nodes.iter().find(|entry| entry["name"] == node).context("the lab has the node")?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let switch = links_of(&record["switch"])?;
        // Add the route to the switch's main table and to each node's table.
        for table in std::iter::once(None).chain((1..=8).map(|number| Some(1000 + number))) {
            switch.ensure_route(&Route { table, ..Route::direct(to.into(), 32, node) }).await?;
        }
        let links = links_of(&own["init"])?;
        links.remove_address("eth0", before.into(), 24).await?;
        links.ensure_address("eth0", to.into(), 24).await?;
        Ok(())
    })
}

#[test]
fn a_manager_remains_a_manager_after_its_address_changes() {
    scenario_with_default_periods("moved", 3, 3, |cluster| {
        let new_address = |node: &str| -> Result<Ipv4Addr> {
            let [a, b, c, d] = cluster.address(node)?.octets();
            Ok(Ipv4Addr::new(a, b, c, d + 40))
        };
        cluster.create("n1", "web", &["--constraint", "node.hostname==n3"])?;
        readdress(cluster, "n3", new_address("n3")?)?;
        eventually("the cluster knows where n3 is", 30, || {
            let inspected = cluster.inspect("n1", "node", "n3")?;
            Ok(inspected["Status"]["Addr"] == new_address("n3")?.to_string())
        })?;
        eventually("the logs of n3's tasks are readable", 10, || {
            cluster.ok("n1", &["logs", "web"]).map(|_| true)
        })?;
        cluster.ok("n1", &["exec", "web.1", "/rswarm", "--version"])?;
        cluster.lab.kill("n2")?;
        wait_for_write(cluster, "n1", "after")
    });
}

#[test]
fn managers_reconnect_with_rejoin_after_all_their_addresses_change() {
    scenario_with_default_periods("removal", 4, 3, |cluster| {
        let new_address = |node: &str| -> Result<Ipv4Addr> {
            let [a, b, c, d] = cluster.address(node)?.octets();
            Ok(Ipv4Addr::new(a, b, c, d + 40))
        };
        cluster.create("n1", "web", &["--replicas", "2", "--publish", "8080:80"])?;
        let managers = ["n1", "n2", "n3"];
        for node in managers {
            readdress(cluster, node, new_address(node)?)?;
        }
        // Each manager gets the address of the next, and the worker that of the first.
        let rejoin =
            |(node, other)| cluster.ok(node, &["rejoin", &new_address(other)?.to_string()]).map(drop);
        let mut early = Vec::new();
        for pair in [("n1", "n2"), ("n2", "n3"), ("n3", "n1"), ("n4", "n1")] {
            // On a busy machine the command may give up before enough managers have found one another.
            early.extend(rejoin(pair).is_err().then_some(pair));
        }
        early.into_iter().try_for_each(rejoin)?;
        eventually("the cluster knows where its managers are", 30, || {
            let has_moved = |node| -> Result<bool> {
                let inspected = cluster.inspect("n1", "node", node)?;
                let is_there = inspected["Status"]["Addr"] == new_address(node)?.to_string();
                Ok(is_there && cluster.node_column("n1", node, "Status")? == "Ready")
            };
            Ok(has_moved("n1")?
                && has_moved("n2")?
                && has_moved("n3")?
                && cluster.node_column("n1", "n4", "Status")? == "Ready")
        })?;
        // A lab node gets its original address back when it is powered on again.
        cluster.lab.kill("n1")?;
        wait_for_write(cluster, "n2", "after")
    });
}
