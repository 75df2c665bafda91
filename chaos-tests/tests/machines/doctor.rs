//! The findings of `network doctor` on a cluster of real daemons whose links are cut or lose packets.
//!
//! Needs root; skipped without it.

use crate::cluster::{Cluster, eventually, get, json_lines, scenario};
use anyhow::{Context, Result, ensure};
use rswarm_chaos::lab::Link;
use serde_json::Value;

/// The fault on the path from one node to the other; `None` while they have no connection.
fn problem(cluster: &Cluster, from: &str, to: &str) -> Result<Option<String>> {
    let nodes: Vec<Value> = json_lines(&cluster.ok("n1", &["network", "doctor", "--format", "json"])?)?;
    let node = nodes.iter().find(|node| node["Hostname"] == from).context("the node is not in the report")?;
    let peers = node["Peers"].as_array().context("peers")?;
    let peer = peers.iter().find(|peer| peer["Hostname"] == to);
    Ok(peer.and_then(|peer| peer["Trouble"].as_str()).map(str::to_owned))
}

#[test]
fn the_doctor_finds_a_cut_link_and_one_that_loses_packets() {
    scenario("doctor", 3, 1, |cluster| {
        cluster.create("n1", "web", &["--replicas", "3", "--publish", "8080:80", "--detach"])?;
        cluster.wait_for_replicas("n1", "web", 3, 20)?;
        eventually("the doctor finds no problems", 20, || {
            Ok(cluster.ok("n1", &["network", "doctor"])?.contains("No problems found"))
        })?;
        let text = cluster.ok("n1", &["network", "doctor"])?;
        ensure!(text.contains("FROM \\ TO") && text.contains(" ms"), "{text}");

        let mut other = cluster.lab.node("n2").command(&["rswarm", "demo"])?.spawn()?;
        let at = cluster.address("n2")?;
        eventually("another process listens on the port", 20, || Ok(get(at, 80, "/").is_ok()))?;
        cluster.create("n1", "late", &["--publish", "80:80", "--detach"])?;
        eventually("the port conflict is reported", 20, || {
            let text = cluster.ok("n1", &["network", "doctor"])?;
            ensure!(text.contains("port 80/tcp of service late is in use by another program"), "{text}");
            Ok(true)
        })?;
        other.kill()?;
        other.wait()?;
        cluster.ok("n1", &["service", "rm", "late"])?;

        cluster.lab.cut("n2", "n3")?;
        cluster.lab.cut("n3", "n2")?;
        eventually("the cut link is reported", 20, || {
            let output = problem(cluster, "n2", "n3")?.unwrap_or_default();
            Ok(output.contains("although the node responds to the managers over TCP"))
        })?;
        ensure!(
            problem(cluster, "n1", "n2")?.as_deref() == Some(""),
            "the link from n1 to n2 must be healthy"
        );
        cluster.lab.heal()?;
        eventually("the link is healthy again", 20, || {
            let output = problem(cluster, "n2", "n3")?;
            ensure!(output.as_deref() == Some(""), "the doctor reports {output:?}");
            Ok(true)
        })?;

        cluster.lab.link("n1", "n2", Link { loss: 1_000, ..Link::default() })?;
        eventually("10% packet loss is reported", 20, || {
            let output = problem(cluster, "n1", "n2")?;
            ensure!(output.as_ref().is_some_and(|output| output.starts_with("packet loss")), "{output:?}");
            Ok(true)
        })?;
        Ok(())
    });
}
