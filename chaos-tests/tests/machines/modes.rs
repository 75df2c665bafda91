//! Services of modes other than replicated, and fenced tasks, on real daemons.
//!
//! Needs root; skipped without it.

use std::collections::BTreeSet;

use crate::cluster::{
    Cluster, Task, container, describe_tasks, eventually, scenario, scenario_with_default_periods,
};
use anyhow::{Context, Result, ensure};

/// The line of a service in `service ls`: its mode, and how many of its tasks run.
fn mode_and_replicas(cluster: &Cluster, service: &str) -> Result<String> {
    let format = "{{.Name}}: {{.Mode}} {{.Replicas}}";
    let printed = cluster.ok("n1", &["service", "ls", "--format", format])?;
    let line = printed.lines().find_map(|line| line.strip_prefix(&format!("{service}: ")));
    Ok(line.with_context(|| format!("{service} is not listed: {printed}"))?.to_owned())
}

fn wait_for_listing(cluster: &Cluster, service: &str, expected: &str, seconds: u64) -> Result<()> {
    eventually(&format!("{service} is {expected}"), seconds, || {
        let actual = mode_and_replicas(cluster, service)?;
        ensure!(actual == expected, "it is {actual}");
        Ok(true)
    })
    .map(drop)
}

#[test]
fn a_job_runs_to_completion_and_a_global_service_runs_on_every_node() {
    scenario("modes", 3, 1, |cluster| {
        // One task on each node; a drained node loses its task, and gets one again when it is active.
        cluster.create("n1", "agent", &["--mode", "global"])?;
        let tasks = cluster.wait_for_replicas("n1", "agent", 3, 20)?;
        let nodes: BTreeSet<&str> = tasks.iter().map(|task| task.node.as_str()).collect();
        ensure!(nodes.len() == 3, "one on each: {}", describe_tasks(&tasks));
        wait_for_listing(cluster, "agent", "global 3/3", 5)?;
        cluster.ok("n1", &["node", "update", "--availability", "drain", "n3"])?;
        wait_for_listing(cluster, "agent", "global 2/2", 10)?;
        cluster.ok("n1", &["node", "update", "--availability", "active", "n3"])?;
        wait_for_listing(cluster, "agent", "global 3/3", 10)?;
        cluster.rejects("n1", &["service", "scale", "agent=5"], "cannot scale `agent`: a global service")?;

        // The command returns when all tasks have completed; with `--force`, they run again.
        let job = ["service", "create", "--name", "pack", "--mode", "replicated-job", "--replicas", "3"];
        let exits_cleanly =
            ["--max-concurrent", "2", "rswarm/demo", "--fail-after", "200ms", "--exit-code", "0"];
        cluster.ok("n1", &[&job[..], &exits_cleanly].concat())?;
        wait_for_listing(cluster, "pack", "replicated-job 0/0 (3/3 completed)", 1)?;
        let first = completed(cluster, "pack")?;
        ensure!(first.len() == 3, "all stay listed: {}", describe_tasks(&cluster.tasks("n1", "pack")?));
        cluster.ok("n1", &["service", "update", "--force", "pack"])?;
        let second = completed(cluster, "pack")?;
        ensure!(second.len() == 3 && second.is_disjoint(&first), "another run: {second:?} after {first:?}");

        // A job that cannot complete is reported: exit code 3, and the reason.
        let fails = ["--name", "bad", "--mode", "global-job", "--restart-condition", "none"];
        let args = [&["service", "create"][..], &fails, &["rswarm/demo", "--fail-at-start"]].concat();
        let result = cluster.rswarm("n1", &args)?;
        ensure!(
            result.code == 3 && result.stderr.contains("failed to complete"),
            "{}: {}",
            result.code,
            result.stderr
        );
        Ok(())
    });
}

fn completed(cluster: &Cluster, service: &str) -> Result<BTreeSet<String>> {
    let done = |task: &Task| task.current_state.starts_with("Completed");
    Ok(cluster.tasks("n1", service)?.into_iter().filter(done).map(|task| task.id).collect())
}

#[test]
fn a_fenced_task_stops_before_its_replacement_starts() {
    scenario_with_default_periods("fence", 3, 1, |cluster| {
        let not_on_n1 = ["--constraint", "node.hostname!=n1"];
        cluster.create("n1", "db", &[&["--on-node-loss", "fence"], &not_on_n1[..]].concat())?;
        cluster.create("n1", "web", &[&["--mode", "global"], &not_on_n1[..]].concat())?;
        let db = cluster.wait_for_replicas("n1", "db", 1, 20)?.remove(0);
        let web =
            cluster.wait_for_replicas("n1", "web", 2, 20)?.into_iter().find(|task| task.node == db.node);
        let web = web.context("no web task runs on the same node")?;
        container(&db.id)?;

        // No daemon is left on the node that could be told to stop the task.
        cluster.lab.daemon_kill(&db.node)?;
        let mut both = None;
        let took = eventually("the replacement runs", 25, || {
            let running = cluster.running("n1", "db")?;
            // Read after the list: a listed replacement has started after the first task exited.
            let first_is_gone = container(&db.id).is_err();
            let others = running.iter().filter(|task| task.id != db.id).count();
            if others > 0 && !first_is_gone {
                both = Some(describe_tasks(&running));
            }
            Ok(others == 1)
        })?;
        ensure!(both.is_none(), "both ran: {both:?}");
        println!("a fenced task was replaced after {took:.1?}");
        container(&web.id).context("the unfenced task must keep running")?;

        // The daemon is back: it does not report the ended task as a failure, and starts nothing again.
        cluster.lab.daemon_start(&db.node)?;
        eventually("the node is back", 20, || Ok(cluster.node_column("n1", &db.node, "Status")? == "Ready"))?;
        let now = cluster.wait_for_replicas("n1", "db", 1, 10)?.remove(0);
        ensure!(now.id != db.id && container(&db.id).is_err(), "{} runs", now.name);
        container(&web.id).context("the unfenced task must be adopted")?;
        Ok(())
    });
}
