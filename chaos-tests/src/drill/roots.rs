//! A drill that rotates the root certificate under load.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::machines::{LONG, expect_lead};
use super::phases::Scene;

/// The longest time that a command waits for the end of a rotation.
const ROTATION_TIMEOUT: &str = "60s";

/// Rotates the root twice: once with all nodes ready, and once with a node off while the leader's daemon is
/// killed.
pub fn ca_rotation(scene: &mut Scene<'_>) -> Result<()> {
    let [leader, worker] = <[String; 2]>::try_from(scene.victims.clone())
        .map_err(|victims| anyhow::anyhow!("expected two target nodes, not {}", victims.len()))?;
    expect_lead(scene, &leader)?;
    let (site, manager) = (scene.site, scene.manager()?);
    let first = root_of(scene, &manager)?;
    let since = scene.harm("the root certificate is rotated");
    let second = site.act(&manager, &["ca", "--rotate", "--quiet", "--timeout", ROTATION_TIMEOUT])?;
    let took = scene.now() - since;
    scene.measure_time("rotated_after", took, 30_000.0, 60_000.0);
    scene.note(&format!("all nodes have certificates of {} after {took:.2?}", second.trim()));
    let now = root_of(scene, &manager)?;
    scene.expect(now != first, "the root certificate did not change");
    scene.expect(
        site.identities("ca_pem")?.values().all(|root| *root == now),
        "a node has a different root certificate",
    );
    scene.flows(20)?;
    scene.failures(since, 0.0, 0.1);
    scene.restarts(&[])?;

    // Early enough that no node waits for it any more.
    scene.harm(&format!("{worker} loses power"));
    site.lab()?.kill(&worker)?;
    scene.site.until(&format!("{worker} is no longer ready"), LONG, || {
        let ready = site.account(&manager)?.ready;
        ensure!(!ready.contains(&worker), "it is ready");
        Ok(())
    })?;
    let begun = scene.harm("the root certificate is rotated again");
    site.act(&manager, &["ca", "--rotate", "--detach"])?;
    scene.harm(&format!("the daemon of {leader}, the leader, is killed"));
    site.lab()?.daemon_kill(&leader)?;
    site.lab()?.daemon_start(&leader)?;
    scene.site.until(&format!("all but {worker} have new certificates"), LONG, || {
        let awaited = awaited(scene, &manager)?;
        ensure!(awaited == [worker.clone()], "it waits for {awaited:?}");
        Ok(())
    })?;
    scene.note(&format!("it waits for {worker} after {:.2?}", scene.now() - begun));
    let still = root_of(scene, &manager)?;
    scene.expect(still == now, format!("the old root was dropped without {worker}"));
    scene.note(&format!("{worker} comes back"));
    site.lab()?.start(&worker)?;
    scene.site.until("the rotation completes", LONG, || {
        let awaited = awaited(scene, &manager)?;
        ensure!(awaited.is_empty() && root_of(scene, &manager)? != now, "it waits for {awaited:?}");
        Ok(())
    })?;
    let last = root_of(scene, &manager)?;
    scene.site.until("all nodes have the newest root certificate", LONG, || {
        let rendered = site.identities("ca_pem")?;
        ensure!(rendered.values().all(|root| *root == last), "not all of {:?}", rendered.keys());
        Ok(())
    })?;
    site.whole(LONG)?;
    scene.flows(20)?;
    scene.restarts(&[worker])
}

fn root_of(scene: &Scene<'_>, manager: &str) -> Result<String> {
    scene.site.ask(manager, &["ca", "--quiet"]).map(|pem| pem.trim().to_owned())
}

/// The nodes that a rotation waits for; none if there is no rotation.
fn awaited(scene: &Scene<'_>, manager: &str) -> Result<Vec<String>> {
    let printed = scene.site.ask(manager, &["ca", "--format", "json"])?;
    let report: Value = serde_json::from_str(&printed).context("not JSON")?;
    let names = report["RootRotation"]["Awaited"].as_array().cloned().unwrap_or_default();
    Ok(names.iter().filter_map(|node| node["Hostname"].as_str().map(str::to_owned)).collect())
}
