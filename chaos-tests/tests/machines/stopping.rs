//! Killing tasks and shortening their grace period, on a cluster of real daemons.
//!
//! Needs root; skipped without it.

use crate::cluster::{Cluster, Task, container, describe_tasks, eventually, scenario};
use anyhow::{Context, Result, ensure};

/// Creates a service on the worker n2 whose process ignores SIGTERM and has a grace period of an hour.
fn create_stubborn(cluster: &Cluster, replicas: &str) -> Result<Vec<Task>> {
    let args = ["service", "create", "--name", "web", "--replicas", replicas, "--restart-delay", "0s"];
    let more = ["--constraint", "node.hostname==n2", "--stop-grace-period", "1h"];
    cluster.ok("n1", &[&args[..], &more, &["rswarm/demo", "--ignore-sigterm"]].concat())?;
    let tasks = cluster.wait_for_replicas("n1", "web", replicas.parse()?, 20)?;
    for task in &tasks {
        // PID 1 of a container receives no signals until it has installed handlers.
        let what = format!("{} listens", task.name);
        eventually(&what, 20, || Ok(cluster.ok("n1", &["logs", &task.id])?.contains("HTTP on port")))?;
    }
    Ok(tasks)
}

/// Waits until the process of a task has received SIGTERM, which it ignores.
fn wait_for_sigterm(cluster: &Cluster, task: &Task) -> Result<()> {
    let what = format!("{} has received SIGTERM", task.name);
    eventually(&what, 20, || Ok(cluster.ok("n1", &["logs", &task.id])?.contains("SIGTERM ignored")))?;
    container(&task.id).map(drop)
}

fn wait_for_exit(task: &Task) -> Result<()> {
    eventually(&format!("{} has exited", task.name), 20, || Ok(container(&task.id).is_err())).map(drop)
}

#[test]
fn a_killed_task_has_failed_and_is_replaced() {
    scenario("kill", 2, 1, |cluster| {
        let first = create_stubborn(cluster, "1")?.remove(0);
        cluster.ok("n1", &["kill", "--signal", "SIGTERM", "web.1"])?;
        wait_for_sigterm(cluster, &first)?;
        let now = cluster.wait_for_replicas("n1", "web", 1, 1)?;
        ensure!(
            now[0].id == first.id,
            "a signal that the process ignores changes nothing: {}",
            describe_tasks(&now)
        );

        let printed = cluster.ok("n1", &["kill", "web.1"])?;
        ensure!(printed == "web.1\n", "{printed}");
        wait_for_exit(&first)?;
        eventually("another task has taken its place", 20, || {
            let tasks = cluster.tasks("n1", "web")?;
            let killed =
                tasks.iter().find(|task| task.id == first.id).context("the task is not in the history")?;
            ensure!(killed.current_state.starts_with("Failed"), "{}", describe_tasks(&tasks));
            Ok(tasks.iter().any(|task| task.id != first.id && task.runs()))
        })?;

        cluster.rejects("n1", &["kill", "--signal", "NOTHING", "web.1"], "invalid signal")?;
        cluster.rejects("n1", &["kill", &first.id], "is not running")?;
        Ok(())
    });
}

#[test]
fn a_shorter_grace_period_applies_to_tasks_that_are_stopping() {
    scenario("grace", 2, 1, |cluster| {
        let tasks = create_stubborn(cluster, "2")?;
        cluster.ok("n1", &["service", "scale", "--detach", "web=0"])?;
        tasks.iter().try_for_each(|task| wait_for_sigterm(cluster, task))?;
        cluster.ok("n1", &["service", "update", "--stop-grace-period", "1s", "web"])?;
        tasks.iter().try_for_each(wait_for_exit)
    });
}

#[test]
fn tasks_of_a_removed_service_need_not_be_waited_for() {
    scenario("rmkill", 2, 1, |cluster| {
        let tasks = create_stubborn(cluster, "2")?;
        cluster.ok("n1", &["service", "rm", "--detach", "web"])?;
        cluster.ok("n1", &["kill", "web.1"])?;
        let (killed, left): (Vec<&Task>, Vec<&Task>) = tasks.iter().partition(|task| task.name == "web.1");
        killed.into_iter().try_for_each(wait_for_exit)?;
        left.iter().try_for_each(|task| wait_for_sigterm(cluster, task))?;
        cluster.ok("n1", &["service", "rm", "--stop-grace-period", "1s", "web"])?;
        left.into_iter().try_for_each(wait_for_exit)?;
        cluster.rejects("n1", &["service", "rm", "--stop-grace-period", "1s", "web"], "no such service")?;
        Ok(())
    });
}
