//! Ways to end a task that would run, or take its time to stop, on a cluster of real daemons.
//!
//! Needs root; skipped without it.

use crate::cluster::{Cluster, Task, container, eventually, scenario, told};
use anyhow::{Context, Result, ensure};

/// Creates a service on n2, which does not lead, whose program ignores SIGTERM and has an hour to stop.
fn create_stubborn(cluster: &Cluster, replicas: &str) -> Result<Vec<Task>> {
    let words = ["service", "create", "--name", "web", "--replicas", replicas, "--restart-delay", "0s"];
    let more = ["--constraint", "node.hostname==n2", "--stop-grace-period", "1h"];
    cluster.ok("n1", &[&words[..], &more, &["rswarm/demo", "--ignore-sigterm"]].concat())?;
    let tasks = cluster.runs("n1", "web", replicas.parse()?, 20)?;
    for task in &tasks {
        // The first process of a container gets no signals before it listens for them.
        let what = format!("{} listens", task.name);
        eventually(&what, 20, || Ok(cluster.ok("n1", &["logs", &task.id])?.contains("HTTP on port")))?;
    }
    Ok(tasks)
}

/// Waits until the program of a task has received SIGTERM, which it ignores.
fn is_stopping(cluster: &Cluster, task: &Task) -> Result<()> {
    let what = format!("{} has received SIGTERM", task.name);
    eventually(&what, 20, || Ok(cluster.ok("n1", &["logs", &task.id])?.contains("SIGTERM ignored")))?;
    container(&task.id).map(drop)
}

fn is_gone(task: &Task) -> Result<()> {
    eventually(&format!("{} has ended", task.name), 20, || Ok(container(&task.id).is_err())).map(drop)
}

#[test]
fn a_killed_task_has_failed_and_is_replaced() {
    scenario("kill", 2, 1, |cluster| {
        let first = create_stubborn(cluster, "1")?.remove(0);
        cluster.ok("n1", &["kill", "--signal", "SIGTERM", "web.1"])?;
        is_stopping(cluster, &first)?;
        let now = cluster.runs("n1", "web", 1, 1)?;
        ensure!(now[0].id == first.id, "a signal that the program ignores changes nothing: {}", told(&now));

        let printed = cluster.ok("n1", &["kill", "web.1"])?;
        ensure!(printed == "web.1\n", "{printed}");
        is_gone(&first)?;
        eventually("another task has taken its place", 20, || {
            let tasks = cluster.tasks("n1", "web")?;
            let killed = tasks.iter().find(|task| task.id == first.id).context("it is remembered")?;
            ensure!(killed.current_state.starts_with("Failed"), "{}", told(&tasks));
            Ok(tasks.iter().any(|task| task.id != first.id && task.runs()))
        })?;

        cluster.rejects("n1", &["kill", "--signal", "NOTHING", "web.1"], "invalid signal")?;
        cluster.rejects("n1", &["kill", &first.id], "is not running")?;
        Ok(())
    });
}

#[test]
fn a_shorter_grace_period_counts_for_tasks_that_are_stopping() {
    scenario("grace", 2, 1, |cluster| {
        let tasks = create_stubborn(cluster, "2")?;
        cluster.ok("n1", &["service", "scale", "--detach", "web=0"])?;
        tasks.iter().try_for_each(|task| is_stopping(cluster, task))?;
        cluster.ok("n1", &["service", "update", "--stop-grace-period", "1s", "web"])?;
        tasks.iter().try_for_each(is_gone)
    });
}

#[test]
fn tasks_of_a_removed_service_need_not_be_waited_for() {
    scenario("rmkill", 2, 1, |cluster| {
        let tasks = create_stubborn(cluster, "2")?;
        cluster.ok("n1", &["service", "rm", "--detach", "web"])?;
        cluster.ok("n1", &["kill", "web.1"])?;
        let (killed, left): (Vec<&Task>, Vec<&Task>) = tasks.iter().partition(|task| task.name == "web.1");
        killed.into_iter().try_for_each(is_gone)?;
        left.iter().try_for_each(|task| is_stopping(cluster, task))?;
        cluster.ok("n1", &["service", "rm", "--stop-grace-period", "1s", "web"])?;
        left.into_iter().try_for_each(is_gone)?;
        cluster.rejects("n1", &["service", "rm", "--stop-grace-period", "1s", "web"], "no such service")?;
        Ok(())
    });
}
