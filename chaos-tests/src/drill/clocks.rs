//! Clock drills: clock jumps, and clocks set past certificate expiry.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::machines::{WAIT_TIMEOUT, count_replaced, desired_task_ids, ensure_leader};
use super::phases::DrillContext;

const MINUTE_MS: i64 = 60_000;
const DAY_MS: i64 = 24 * 60 * MINUTE_MS;

/// Skews the clocks of the leader and a worker in opposite directions.
pub fn clock_jump(ctx: &mut DrillContext<'_>) -> Result<()> {
    // Certificates are backdated by an hour.
    const JUMP_MS: i64 = 45 * MINUTE_MS;
    const OBSERVATION_PERIOD: Duration = Duration::from_secs(5);
    let skewed = ctx.victims.clone();
    ensure_leader(ctx, &skewed[0])?;
    let cluster = ctx.cluster;
    let before = desired_task_ids(ctx)?;
    let nodes = ctx.cluster.nodes()?.len();
    let term = cluster.manager_view(&ctx.manager()?)?.term;
    let mut not_ready = 0;
    let mut first = None;
    for (offset_ms, message) in [(JUMP_MS, "forward"), (-JUMP_MS, "back")] {
        let since =
            ctx.record_fault(&format!("the clocks of {} jump 45 minutes {message}", skewed.join(" and ")));
        first = first.or(Some(since));
        for node in &skewed {
            cluster.lab()?.set_clock(node, offset_ms)?;
        }
        while ctx.now() - since < OBSERVATION_PERIOD {
            if let Ok(view) = cluster.manager_view(&ctx.manager()?) {
                not_ready += nodes.saturating_sub(view.ready.len());
            }
            thread::sleep(Duration::from_millis(200));
        }
        let report = cluster
            .execute(&ctx.manager()?, &["network", "doctor"])
            .unwrap_or_else(|error| format!("{error:#}"));
        ctx.expect(
            report.contains("its clock is"),
            format!("no clock skew was detected: the fault was not injected: {report}"),
        );
        // The restarted daemon must reconnect despite the clock skew, and rediscover its containers.
        let worker = &skewed[1];
        cluster.lab()?.daemon_kill(worker)?;
        cluster.lab()?.daemon_start(worker)?;
        cluster.wait_until_healthy(WAIT_TIMEOUT)?;
        ctx.wait_for_successes(20)?;
    }
    let since = first.context("no clock was set")?;
    let terms = cluster.manager_view(&ctx.manager()?)?.term - term;
    ctx.measure("seen_not_ready", not_ready as f64, "count", Some(0.0), Some(0.0));
    let moved = count_replaced(ctx, &before)?;
    ctx.measure("tasks_replaced", moved as f64, "count", Some(0.0), Some(0.0));
    ctx.measure("new_terms", terms as f64, "count", Some(0.0), None);
    ctx.measure_failures(since, 0.0, 1.0);
    ctx.count_restarts(&[])
}

/// Advances all clocks by months to force certificate renewal, and then past the expiry of the original
/// certificates. Then resets the clocks, to a time before any current certificate was issued.
pub fn certificate_expiry(ctx: &mut DrillContext<'_>) -> Result<()> {
    // Certificates are valid for 90 days, and renewed after 72 at the latest.
    const RENEWAL_DUE_MS: i64 = 80 * DAY_MS;
    const EXPIRED_MS: i64 = 95 * DAY_MS;
    let first = ctx.cluster.identities("cert_pem")?;
    let started_at = ctx.now();
    set_all_clocks(ctx, RENEWAL_DUE_MS, "80 days later")?;
    restart_daemons(ctx)?;
    let second = wait_for_renewal(ctx, &first)?;
    let elapsed = ctx.now() - started_at;
    ctx.measure_time("renewed_after", elapsed, 30_000.0, 120_000.0);
    set_all_clocks(ctx, EXPIRED_MS, "95 days later; the first certificates are no longer valid")?;
    restart_daemons(ctx)?;
    ctx.wait_for_successes(20)?;
    let corrected = ctx.now();
    set_all_clocks(ctx, 0, "today again; no certificate is valid yet")?;
    restart_daemons(ctx)?;
    wait_for_renewal(ctx, &second)?;
    let elapsed = ctx.now() - corrected;
    ctx.measure_time("renewed_after_correction", elapsed, 60_000.0, 120_000.0);
    ctx.wait_for_successes(20)?;
    ctx.measure_vip_failures(started_at, 0.0, 1.0);
    ctx.count_restarts(&[])
}

/// Waits until all certificates have been replaced.
fn wait_for_renewal(
    ctx: &DrillContext<'_>,
    before: &BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>> {
    let mut now = BTreeMap::new();
    ctx.cluster.wait_until("all certificates are renewed", WAIT_TIMEOUT, || {
        now = ctx.cluster.identities("cert_pem")?;
        let old = before.iter().filter(|(node, cert)| now.get(*node) == Some(cert));
        let old: Vec<&String> = old.map(|(node, _)| node).collect();
        ensure!(old.is_empty(), "not yet renewed on {old:?}");
        Ok(())
    })?;
    Ok(now)
}

fn set_all_clocks(ctx: &mut DrillContext<'_>, offset_ms: i64, message: &str) -> Result<()> {
    ctx.record_fault(&format!("all clocks are set to {message}"));
    ctx.cluster.nodes()?.iter().try_for_each(|node| ctx.cluster.lab()?.set_clock(node, offset_ms))
}

/// Restarts each daemon, so that all connections are made again.
fn restart_daemons(ctx: &mut DrillContext<'_>) -> Result<()> {
    for node in ctx.cluster.nodes()? {
        ctx.cluster.lab()?.daemon_stop(&node)?;
        ctx.cluster.lab()?.daemon_start(&node)?;
        ctx.cluster
            .wait_until_healthy(WAIT_TIMEOUT)
            .with_context(|| format!("after a restart of the daemon of {node}"))?;
    }
    Ok(())
}
