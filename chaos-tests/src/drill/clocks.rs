//! Clock drills: clock jumps, and clocks set past certificate expiry.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::machines::{LONG, expect_lead, moved, wanted};
use super::phases::Scene;

const MINUTE: i64 = 60_000;
const DAY: i64 = 24 * 60 * MINUTE;

/// Skews the clocks of the leader and a worker in opposite directions.
pub fn clock_jump(scene: &mut Scene<'_>) -> Result<()> {
    // Certificates are backdated by an hour.
    const JUMP: i64 = 45 * MINUTE;
    const OBSERVATION_PERIOD: Duration = Duration::from_secs(5);
    let wrong = scene.victims.clone();
    expect_lead(scene, &wrong[0])?;
    let (site, before, nodes) = (scene.site, wanted(scene)?, scene.site.nodes()?.len());
    let term = site.account(&scene.manager()?)?.term;
    let (mut given_up, mut first) = (0, None);
    for (ahead, message) in [(JUMP, "forward"), (-JUMP, "back")] {
        let since = scene.harm(&format!("the clocks of {} jump 45 minutes {message}", wrong.join(" and ")));
        first = first.or(Some(since));
        for node in &wrong {
            site.lab()?.set_clock(node, ahead)?;
        }
        while scene.now() - since < OBSERVATION_PERIOD {
            if let Ok(account) = site.account(&scene.manager()?) {
                given_up += nodes.saturating_sub(account.ready.len());
            }
            thread::sleep(Duration::from_millis(200));
        }
        let report =
            site.act(&scene.manager()?, &["network", "doctor"]).unwrap_or_else(|error| format!("{error:#}"));
        scene.expect(
            report.contains("its clock is"),
            format!("no clock skew was detected: the fault was not injected: {report}"),
        );
        // The restarted daemon must reconnect despite the clock skew, and rediscover its containers.
        let worker = &wrong[1];
        site.lab()?.daemon_kill(worker)?;
        site.lab()?.daemon_start(worker)?;
        site.whole(LONG)?;
        scene.flows(20)?;
    }
    let since = first.context("no clock was set")?;
    let terms = site.account(&scene.manager()?)?.term - term;
    scene.measure("seen_not_ready", given_up as f64, "count", Some(0.0), Some(0.0));
    let moved = moved(scene, &before)?;
    scene.measure("tasks_replaced", moved as f64, "count", Some(0.0), Some(0.0));
    scene.measure("new_terms", terms as f64, "count", Some(0.0), None);
    scene.failures(since, 0.0, 1.0);
    scene.restarts(&[])
}

/// Advances all clocks by months to force certificate renewal, and then past the expiry of the original
/// certificates. Then resets the clocks, to a time before any current certificate was issued.
pub fn certificate_expiry(scene: &mut Scene<'_>) -> Result<()> {
    // Certificates are valid for 90 days, and renewed after 72 at the latest.
    const DUE: i64 = 80 * DAY;
    const OVER: i64 = 95 * DAY;
    let first = scene.site.identities("cert_pem")?;
    let begun = scene.now();
    set_all(scene, DUE, "80 days later")?;
    restart_each(scene)?;
    let second = renewed(scene, &first)?;
    let took = scene.now() - begun;
    scene.measure_time("renewed_after", took, 30_000.0, 120_000.0);
    set_all(scene, OVER, "95 days later; the first certificates are no longer valid")?;
    restart_each(scene)?;
    scene.flows(20)?;
    let corrected = scene.now();
    set_all(scene, 0, "today again; no certificate is valid yet")?;
    restart_each(scene)?;
    renewed(scene, &second)?;
    let took = scene.now() - corrected;
    scene.measure_time("renewed_after_correction", took, 60_000.0, 120_000.0);
    scene.flows(20)?;
    scene.failures_inside(begun, 0.0, 1.0);
    scene.restarts(&[])
}

/// Waits until all certificates have been replaced.
fn renewed(scene: &Scene<'_>, before: &BTreeMap<String, String>) -> Result<BTreeMap<String, String>> {
    let mut now = BTreeMap::new();
    scene.site.until("all certificates are renewed", LONG, || {
        now = scene.site.identities("cert_pem")?;
        let old = before.iter().filter(|(node, cert)| now.get(*node) == Some(cert));
        let old: Vec<&String> = old.map(|(node, _)| node).collect();
        ensure!(old.is_empty(), "not yet renewed on {old:?}");
        Ok(())
    })?;
    Ok(now)
}

fn set_all(scene: &mut Scene<'_>, ahead: i64, message: &str) -> Result<()> {
    scene.harm(&format!("all clocks are set to {message}"));
    scene.site.nodes()?.iter().try_for_each(|node| scene.site.lab()?.set_clock(node, ahead))
}

/// Restarts each daemon, so that all connections are made again.
fn restart_each(scene: &mut Scene<'_>) -> Result<()> {
    for node in scene.site.nodes()? {
        scene.site.lab()?.daemon_stop(&node)?;
        scene.site.lab()?.daemon_start(&node)?;
        scene.site.whole(LONG).with_context(|| format!("after a restart of the daemon of {node}"))?;
    }
    Ok(())
}
