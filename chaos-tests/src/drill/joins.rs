//! A drill in which many nodes join at once.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::phases::DrillContext;

/// The number of new nodes.
const NEW_NODES: u8 = 8;
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

/// Joins new nodes all at once, gives them tasks, and removes them again.
pub fn join_storm(ctx: &mut DrillContext<'_>) -> Result<()> {
    let cluster = ctx.cluster;
    let query_managers = ctx.query_managers.clone();
    let existing = cluster.nodes()?.len();
    let names = cluster.lab()?.grow(NEW_NODES)?;
    let result = join_and_measure(ctx, existing, &names);
    ctx.note(&format!("{} leave", names.join(", ")));
    let removed = names.iter().try_for_each(|name| -> Result<()> {
        // A node that has not joined cannot leave.
        let _ = cluster.execute(name, &["leave", "--force"]);
        ctx.cluster.wait_until(&format!("{name} is removed from the cluster"), WAIT_TIMEOUT, || {
            let hostnames =
                cluster.run_on_any(&query_managers, &["node", "ls", "--format", "{{.Hostname}}"])?;
            if hostnames.lines().any(|node| node == name) {
                cluster.execute(&query_managers[0], &["node", "rm", "--force", name])?;
            }
            Ok(())
        })
    });
    let shrunk = cluster.lab()?.shrink(&names);
    result.and(removed).and(shrunk)
}

fn join_and_measure(ctx: &mut DrillContext<'_>, existing: usize, names: &[String]) -> Result<()> {
    const NAME: &str = "drill-everywhere";
    let cluster = ctx.cluster;
    let query_managers = ctx.query_managers.clone();
    let since = ctx.record_fault(&format!("{} join at once", names.join(", ")));
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    cluster.lab()?.join_at_once(&names)?;
    let node_count = existing + names.len();
    ctx.cluster.wait_until("all nodes are ready", WAIT_TIMEOUT, || {
        let ready = cluster.manager_view(query_managers.first().context("there is no manager")?)?.ready.len();
        ensure!(ready == node_count, "{ready} of {node_count}");
        Ok(())
    })?;
    let elapsed = ctx.now() - since;
    ctx.measure_time("all_ready_after", elapsed, 5_000.0, 60_000.0);
    ctx.note(&format!("all nodes are ready after {elapsed:.1?}"));
    ctx.measure_failures(since, 0.0, 1.0);
    // Count failures separately from here on: all nodes build an image of this binary at once, on one machine.
    let since = ctx.now();
    let manager = ctx.manager()?;
    cluster.execute(
        &manager,
        &["service", "create", "--detach", "--name", NAME, "--mode", "global", "rswarm/demo"],
    )?;
    cluster.wait_for_running(&query_managers, NAME, node_count, WAIT_TIMEOUT)?;
    ctx.note(&format!("the new nodes run tasks {:.1?} later", ctx.now() - since));
    cluster.execute(&manager, &["service", "rm", NAME])?;
    ctx.measure_phase_failures("first_work", since, 0.0, 1.0);
    ctx.count_restarts(&[])
}
