//! A drill that rotates the root certificate under load.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::machines::{WAIT_TIMEOUT, ensure_leader};
use super::phases::DrillContext;

/// The longest time that a command waits for the end of a rotation.
const ROTATION_TIMEOUT: &str = "60s";

/// Rotates the root twice: once with all nodes ready, and once with a node off while the leader's daemon is
/// killed.
pub fn ca_rotation(ctx: &mut DrillContext<'_>) -> Result<()> {
    let [leader, worker] = <[String; 2]>::try_from(ctx.victims.clone())
        .map_err(|victims| anyhow::anyhow!("expected two target nodes, not {}", victims.len()))?;
    ensure_leader(ctx, &leader)?;
    let cluster = ctx.cluster;
    let manager = ctx.manager()?;
    let first = root_certificate(ctx, &manager)?;
    let since = ctx.record_fault("the root certificate is rotated");
    let second = cluster.execute(&manager, &["ca", "--rotate", "--quiet", "--timeout", ROTATION_TIMEOUT])?;
    let elapsed = ctx.now() - since;
    ctx.measure_time("rotated_after", elapsed, 30_000.0, 60_000.0);
    ctx.note(&format!("all nodes have certificates of {} after {elapsed:.2?}", second.trim()));
    let now = root_certificate(ctx, &manager)?;
    ctx.expect(now != first, "the root certificate did not change");
    ctx.expect(
        cluster.identities("ca_pem")?.values().all(|root| *root == now),
        "a node has a different root certificate",
    );
    ctx.wait_for_successes(20)?;
    ctx.measure_failures(since, 0.0, 0.1);
    ctx.count_restarts(&[])?;

    // Early enough that no node waits for it any more.
    ctx.record_fault(&format!("{worker} loses power"));
    cluster.lab()?.kill(&worker)?;
    ctx.cluster.wait_until(&format!("{worker} is no longer ready"), WAIT_TIMEOUT, || {
        let ready = cluster.manager_view(&manager)?.ready;
        ensure!(!ready.contains(&worker), "the node is still ready");
        Ok(())
    })?;
    let started_at = ctx.record_fault("the root certificate is rotated again");
    cluster.execute(&manager, &["ca", "--rotate", "--detach"])?;
    ctx.record_fault(&format!("the daemon of {leader}, the leader, is killed"));
    cluster.lab()?.daemon_kill(&leader)?;
    cluster.lab()?.daemon_start(&leader)?;
    ctx.cluster.wait_until(&format!("all but {worker} have new certificates"), WAIT_TIMEOUT, || {
        let pending_nodes = pending_nodes(ctx, &manager)?;
        ensure!(pending_nodes == [worker.clone()], "the rotation waits for {pending_nodes:?}");
        Ok(())
    })?;
    ctx.note(&format!("the rotation waits for {worker} after {:.2?}", ctx.now() - started_at));
    let current_root = root_certificate(ctx, &manager)?;
    ctx.expect(current_root == now, format!("the old root was dropped without {worker}"));
    ctx.note(&format!("{worker} comes back"));
    cluster.lab()?.start(&worker)?;
    ctx.cluster.wait_until("the rotation completes", WAIT_TIMEOUT, || {
        let pending_nodes = pending_nodes(ctx, &manager)?;
        ensure!(
            pending_nodes.is_empty() && root_certificate(ctx, &manager)? != now,
            "the rotation waits for {pending_nodes:?}"
        );
        Ok(())
    })?;
    let last = root_certificate(ctx, &manager)?;
    ctx.cluster.wait_until("all nodes have the newest root certificate", WAIT_TIMEOUT, || {
        let roots = cluster.identities("ca_pem")?;
        ensure!(roots.values().all(|root| *root == last), "not all of {:?}", roots.keys());
        Ok(())
    })?;
    cluster.wait_until_healthy(WAIT_TIMEOUT)?;
    ctx.wait_for_successes(20)?;
    ctx.count_restarts(&[worker])
}

fn root_certificate(ctx: &DrillContext<'_>, manager: &str) -> Result<String> {
    ctx.cluster.query(manager, &["ca", "--quiet"]).map(|pem| pem.trim().to_owned())
}

/// The nodes that a rotation waits for; none if there is no rotation.
fn pending_nodes(ctx: &DrillContext<'_>, manager: &str) -> Result<Vec<String>> {
    let stdout = ctx.cluster.query(manager, &["ca", "--format", "json"])?;
    let report: Value = serde_json::from_str(&stdout).context("not JSON")?;
    let names = report["RootRotation"]["Awaited"].as_array().cloned().unwrap_or_default();
    Ok(names.iter().filter_map(|node| node["Hostname"].as_str().map(str::to_owned)).collect())
}
