//! A cluster of real daemons that explains its decisions, lists past events, predicts changes, and carries out
//! a plan exactly.
//!
//! Needs root; skipped without it.

use std::collections::BTreeMap;

use crate::cluster::{Cluster, eventually, scenario};
use anyhow::{Context, Result, ensure};
use serde_json::Value;

fn explain(cluster: &Cluster, node: &str, args: &[&str]) -> Result<Value> {
    let printed = cluster.ok(node, &[&["why", "--format", "json"], args].concat())?;
    serde_json::from_str(&printed).with_context(|| printed.clone())
}

fn ensure_contains(text: &str, parts: &[&str]) -> Result<()> {
    for part in parts {
        ensure!(text.contains(part), "`{part}` is not in: {text}");
    }
    Ok(())
}

#[test]
fn a_cluster_explains_its_tasks_lists_events_and_applies_plans() {
    scenario("insight", 3, 2, |cluster| {
        cluster.create("n1", "web", &["--replicas", "2", "--detach"])?;
        cluster.wait_for_replicas("n1", "web", 2, 20)?;

        // A task's placement and history, from a manager that may be a follower.
        let output = explain(cluster, "n2", &["web.1"])?;
        ensure_contains(output["Summary"].as_str().unwrap_or_default(), &["is running on n"])?;
        ensure!(output["Placement"]["Rank"] == 1 && output["Placement"]["Of"] == 3, "{output}");
        let history = output["History"].as_array().context("a history")?;
        let actions: Vec<&str> = history.iter().filter_map(|entry| entry["What"].as_str()).collect();
        ensure!(actions.first() == Some(&"created") && actions.last() == Some(&"running"), "{actions:?}");
        ensure!(history.iter().all(|entry| entry["Index"].as_u64() > Some(0)), "{output}");
        let text = cluster.ok("n1", &["why", "web.1"])?;
        ensure_contains(
            &text,
            &["Task web.1 is running on n", "Placement if scheduled now", "History", "for revision 1 by "],
        )?;

        // Why a task is pending: every filter that rejected a node, and the closest match.
        let big = ["--detach", "--reserve-memory", "1000g", "--constraint", "node.hostname!=n3"];
        cluster.create("n1", "big", &big)?;
        eventually("the task says why it waits", 10, || {
            let text = cluster.ok("n1", &["why", "big.1"])?;
            let rejected = [
                "is waiting for a suitable node",
                "does not hold on 1 node",
                "insufficient memory on 2 nodes",
            ];
            ensure_contains(&text, &rejected)?;
            ensure_contains(&text, &["closest match: n", "lacks "])?;
            Ok(true)
        })?;
        cluster.ok("n1", &["service", "rm", "big"])?;
        let not_found = cluster.rejected("n1", &["why", "wbe"])?;
        ensure_contains(&not_found, &["no such task, service or node: wbe", "did you mean `web`?"])?;

        // Events are the same on every manager, in Docker's form; a worker names the managers to ask.
        let events =
            ["events", "--filter", "type=container", "--filter", "service=web", "--format", "{{json .}}"];
        let one = cluster.ok("n1", &events)?;
        let other = cluster.ok("n2", &events)?;
        ensure!(one == other && one.lines().count() >= 4, "n1: {one}\nn2: {other}");
        let first: Value = serde_json::from_str(one.lines().next().context("an event")?)?;
        ensure!(first["Type"] == "container" && first["Action"] == "create", "{first}");
        ensure!(first["Actor"]["Attributes"]["com.docker.swarm.service.name"] == "web", "{first}");
        ensure_contains(
            &cluster.ok("n1", &["events", "--filter", "type=service"])?,
            &["service create", "name=big", "service remove"],
        )?;
        ensure_contains(
            &cluster.rejected("n3", &["events"])?,
            &["is a worker", "run the command on a manager"],
        )?;

        // A dry run shows a change without applying it.
        let output = cluster.ok("n1", &["service", "scale", "--dry-run", "web=3"])?;
        ensure_contains(
            &output,
            &["deploy.replicas: 2 → 3", "web.3", "starts", "2 tasks stay unchanged", "Nothing was changed"],
        )?;
        ensure!(cluster.wait_for_replicas("n1", "web", 2, 5)?.len() == 2);

        // A plan is applied exactly.
        let file = cluster.lab.directory().join("plan.json");
        let path = file.to_str().context("the path is not UTF-8")?;
        cluster.ok("n2", &["service", "scale", "--plan-out", path, "web=5"])?;
        let plan: Value = serde_json::from_str(&std::fs::read_to_string(&file)?)?;
        cluster.ok("n1", &["service", "apply-plan", "--detach", path])?;
        let actual: BTreeMap<String, String> = cluster
            .wait_for_replicas("n1", "web", 5, 20)?
            .into_iter()
            .map(|task| (task.name, task.node))
            .collect();
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let tasks = plan["tasks"].as_array().context("tasks")?;
        let planned: BTreeMap<String, String> =
            tasks.iter().map(|task| (text(&task["name"]), text(&task["then"]))).collect();
        ensure!(actual == planned, "planned {planned:?}, done {actual:?}");

        // A plan is rejected as a whole when the cluster has changed in a way that matters.
        cluster.ok("n1", &["node", "update", "--plan-out", path, "--availability", "drain", "n3"])?;
        cluster.ok("n1", &["service", "scale", "--detach", "web=4"])?;
        let rejected = cluster.rejected("n1", &["service", "apply-plan", path])?;
        ensure_contains(&rejected, &["the plan is out of date: ", "--dry-run"])?;
        ensure!(cluster.node_column("n1", "n3", "Availability")? == "Active");
        Ok(())
    });
}
