//! Drills for node, network and daemon failures.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::phases::{DrillContext, SERVICE};
use crate::lab::{Link, Power};

/// The timeout for changes that are normally quick.
pub(super) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Checks that the chosen node is still the leader, because the fault targets the leader.
pub(super) fn ensure_leader(ctx: &DrillContext<'_>, chosen: &str) -> Result<()> {
    let leader = ctx.leader()?;
    ensure!(
        leader == chosen,
        "the leader changed from {chosen} to {leader} during setup: this machine is too busy, run the drill again"
    );
    Ok(())
}

/// The links between these nodes, in both directions.
pub(super) fn all_links(nodes: &[String]) -> Vec<(String, String)> {
    let pairs = nodes.iter().flat_map(|from| nodes.iter().map(move |to| (from.clone(), to.clone())));
    pairs.filter(|(from, to)| from != to).collect()
}

/// Kills the leader's daemon.
pub fn leader_kill(ctx: &mut DrillContext<'_>) -> Result<()> {
    let leader = ctx.victims[0].clone();
    ensure_leader(ctx, &leader)?;
    let since = ctx.record_fault(&format!("the daemon of {leader}, the leader, is killed"));
    ctx.cluster.lab()?.daemon_kill(&leader)?;
    ctx.measure_write_outage(since, 1_000.0, 10_000.0)?;
    ctx.measure_failures(since, 0.0, 5.0);
    ctx.count_restarts(&[])
}

/// Cuts a worker's power.
pub fn power_off(ctx: &mut DrillContext<'_>) -> Result<()> {
    let worker = ctx.victims[0].clone();
    let since = ctx.record_fault(&format!("{worker} loses power"));
    ctx.cluster.lab()?.kill(&worker)?;
    let until = ctx.now();
    ctx.measure_replacement(std::slice::from_ref(&worker), since, 3_000.0, 30_000.0)?;
    ctx.measure_failures_with_node_loss(since, until);
    ctx.count_restarts(&[worker])
}

/// Freezes the leader.
pub fn leader_pause(ctx: &mut DrillContext<'_>) -> Result<()> {
    // Longer than any lease, so that it wakes up as the leader of a past term.
    const FREEZE_DURATION: Duration = Duration::from_secs(3);
    let leader = ctx.victims[0].clone();
    ensure_leader(ctx, &leader)?;
    let since = ctx.record_fault(&format!("{leader}, the leader, is frozen"));
    ctx.cluster.lab()?.pause(&leader)?;
    let is_frozen = ctx
        .cluster
        .lab()?
        .status()?
        .nodes
        .iter()
        .any(|node| node.name == leader && node.power == Power::Paused);
    ctx.expect(is_frozen, format!("{leader} is not frozen: the fault was not injected"));
    ctx.measure_write_outage(since, 1_000.0, 10_000.0)?;
    let successor = ctx.leader()?;
    ctx.expect(successor != leader, format!("{leader} is still the leader although it is frozen"));
    thread::sleep(FREEZE_DURATION.saturating_sub(ctx.now() - since));
    ctx.note(&format!("{leader} resumes"));
    ctx.cluster.lab()?.resume(&leader)?;
    // Reads through this manager are checked as soon as it resumes, so it must not serve stale data.
    let cluster = ctx.cluster;
    ctx.cluster.wait_until(&format!("{leader} learns of the new leader"), WAIT_TIMEOUT, || {
        let _ = ctx.read_through(&leader);
        let reported_leader = cluster.manager_view(&leader)?.leader;
        ensure!(
            reported_leader.as_ref().is_some_and(|reported_leader| *reported_leader != leader),
            "it reports {reported_leader:?}"
        );
        Ok(())
    })?;
    ctx.read_through(&leader)?;
    ctx.count_restarts(&[leader])
}

/// Cuts all links into the leader, and none out of it.
pub fn partition_one_way(ctx: &mut DrillContext<'_>) -> Result<()> {
    let leader = ctx.victims[0].clone();
    ensure_leader(ctx, &leader)?;
    let since = ctx.record_fault(&format!("{leader}, the leader, can send but not receive"));
    for node in ctx.cluster.nodes()?.iter().filter(|node| **node != leader) {
        ctx.cluster.lab()?.cut(node, &leader)?;
    }
    ctx.expect_unreachable(&ctx.unaffected[0].clone(), &leader)?;
    ctx.measure_write_outage(since, 2_000.0, 15_000.0)?;
    let now = ctx.leader()?;
    ctx.expect(now != leader, format!("{leader} still leads"));
    ctx.count_restarts(&[leader])
}

/// Cuts a worker off for a moment, several times.
pub fn node_flap(ctx: &mut DrillContext<'_>) -> Result<()> {
    const OUTAGE_DURATION: Duration = Duration::from_millis(800);
    let worker = ctx.victims[0].clone();
    let other = ctx.unaffected[0].clone();
    let before = ctx.cluster.tasks(&ctx.query_managers, SERVICE)?;
    let mut longest = Duration::ZERO;
    for _ in 0..5 {
        let since = ctx.record_fault(&format!("{worker} becomes unreachable"));
        ctx.cluster.lab()?.partition(&[vec![worker.clone()]])?;
        ctx.expect_unreachable(&other, &worker)?;
        thread::sleep(OUTAGE_DURATION.saturating_sub(ctx.now() - since));
        ctx.cluster.lab()?.heal()?;
        longest = longest.max(ctx.now() - since);
        let is_reachable = ctx.cluster.lab()?.node(&other).reaches(&worker, WAIT_TIMEOUT)?;
        ctx.expect(is_reachable, format!("{other} cannot reach {worker} although the link was restored"));
        thread::sleep((OUTAGE_DURATION * 3).saturating_sub(ctx.now() - since));
    }
    let after = ctx.cluster.tasks(&ctx.query_managers, SERVICE)?;
    let moved = after.iter().filter(|task| !before.iter().any(|previous| previous.id == task.id)).count();
    ctx.measure("longest_silence", longest.as_secs_f64() * 1e3, "ms", None, None);
    ctx.measure("tasks_replaced", moved as f64, "count", Some(0.0), Some(0.0));
    ctx.count_restarts(&[])
}

/// Cuts the power of the leader and of a worker at once.
pub fn leader_and_worker_power_off(ctx: &mut DrillContext<'_>) -> Result<()> {
    let lost = ctx.victims.clone();
    ensure_leader(ctx, &lost[0])?;
    let since = ctx.record_fault(&format!("{} lose power", lost.join(" and ")));
    for node in &lost {
        ctx.cluster.lab()?.kill(node)?;
    }
    let until = ctx.now();
    ctx.measure_replacement(&lost, since, 4_000.0, 30_000.0)?;
    ctx.measure_write_outage(since, 1_000.0, 10_000.0)?;
    ctx.measure_failures_with_node_loss(since, until);
    ctx.count_restarts(&lost)
}

/// Whether a manager acknowledges a write within four seconds.
fn acknowledges_write(ctx: &DrillContext<'_>, node: &str) -> bool {
    let args = ["service", "create", "--detach", "--name", "drill-cut-off", "--replicas", "0", "rswarm/demo"];
    let caller = ctx.cluster.caller(node);
    let requested =
        caller.and_then(|caller| caller.call(&args, Duration::from_secs(4) * ctx.cluster.time_scale));
    requested.and_then(|output| output.ok()).is_ok()
}

/// Cuts off a manager and a worker.
pub fn partition_minority(ctx: &mut DrillContext<'_>) -> Result<()> {
    let lost = ctx.victims.clone();
    let since = ctx.record_fault(&format!("{} are cut off", lost.join(" and ")));
    ctx.cluster.lab()?.partition(std::slice::from_ref(&lost))?;
    let until = ctx.now();
    ctx.expect_unreachable(&ctx.unaffected[0].clone(), &lost[0])?;
    let acknowledged = acknowledges_write(ctx, &lost[0]);
    ctx.measure("acknowledged_by_minority", f64::from(u8::from(acknowledged)), "count", Some(0.0), Some(0.0));
    ctx.measure_replacement(&lost, since, 4_500.0, 30_000.0)?;
    ctx.measure_write_outage(since, 1_000.0, 10_000.0)?;
    ctx.measure_failures_with_node_loss(since, until);
    ctx.count_restarts(&lost)
}

/// Cuts the leader off.
pub fn partition_leader(ctx: &mut DrillContext<'_>) -> Result<()> {
    let leader = ctx.victims[0].clone();
    ensure_leader(ctx, &leader)?;
    let since = ctx.record_fault(&format!("{leader}, the leader, is cut off"));
    ctx.cluster.lab()?.partition(&[vec![leader.clone()]])?;
    ctx.expect_unreachable(&ctx.unaffected[0].clone(), &leader)?;
    let acknowledged = acknowledges_write(ctx, &leader);
    ctx.measure("acknowledged_by_minority", f64::from(u8::from(acknowledged)), "count", Some(0.0), Some(0.0));
    ctx.measure_write_outage(since, 1_000.0, 10_000.0)?;
    let now = ctx.leader()?;
    ctx.expect(now != leader, format!("{leader} still leads"));
    ctx.count_restarts(&[leader])
}

/// The number of the service's former tasks that are no longer wanted.
pub(super) fn count_replaced(ctx: &DrillContext<'_>, before: &BTreeSet<String>) -> Result<usize> {
    let desired_ids: BTreeSet<String> = desired_task_ids(ctx)?;
    Ok(before.difference(&desired_ids).count())
}

pub(super) fn desired_task_ids(ctx: &DrillContext<'_>) -> Result<BTreeSet<String>> {
    let tasks = ctx.cluster.tasks(&ctx.query_managers, SERVICE)?;
    Ok(tasks.into_iter().filter(|task| task.is_wanted()).map(|task| task.id).collect())
}

/// Injects 5% packet loss on every link.
pub fn packet_loss(ctx: &mut DrillContext<'_>) -> Result<()> {
    const OBSERVATION_PERIOD: Duration = Duration::from_secs(20);
    let before = desired_task_ids(ctx)?;
    let term = ctx.cluster.manager_view(&ctx.manager()?)?.term;
    let nodes = ctx.cluster.nodes()?;
    let baseline = ctx.cluster.lab()?.packet_counters()?;
    let since = ctx.record_fault("every link loses 5% of its packets");
    ctx.cluster.lab()?.links(&all_links(&nodes), Link { loss: 500, ..Link::default() })?;
    let mut not_ready = 0;
    while ctx.now() - since < OBSERVATION_PERIOD {
        if let Ok(view) = ctx.cluster.manager_view(&ctx.manager()?) {
            not_ready += nodes.len().saturating_sub(view.ready.len());
        }
        thread::sleep(Duration::from_millis(500));
    }
    let now = ctx.cluster.lab()?.packet_counters()?;
    let received = now.received.saturating_sub(baseline.received);
    let forwarded = now.forwarded.saturating_sub(baseline.forwarded);
    let lost = 100.0 * received.saturating_sub(forwarded) as f64 / received.max(1) as f64;
    ctx.measure("packets", received as f64, "count", None, None);
    ctx.measure("packets_lost", lost, "percent", None, None);
    ctx.expect(
        received >= 1_000 && (3.0..=7.0).contains(&lost),
        format!("of {received} packets {lost:.1} % were lost: the fault was not injected"),
    );
    let moved = count_replaced(ctx, &before)?;
    let terms = ctx.cluster.manager_view(&ctx.manager()?)?.term - term;
    ctx.measure("seen_not_ready", not_ready as f64, "count", Some(0.0), Some(0.0));
    ctx.measure("tasks_replaced", moved as f64, "count", Some(0.0), Some(0.0));
    ctx.measure("new_terms", terms as f64, "count", Some(0.0), None);
    ctx.measure_published_failures(since, 0.0, 1.0);
    // After losing its SYN, TCP waits three seconds to retransmit another lost packet (RFC 6298, 5.7), and no
    // request may take longer.
    ctx.measure_vip_failures(since, 1.0, 2.0);
    ctx.count_restarts(&[])
}

/// Isolates most nodes, each in its own partition.
pub fn mass_failure(ctx: &mut DrillContext<'_>) -> Result<()> {
    const OBSERVATION_PERIOD: Duration = Duration::from_secs(8);
    ensure!(ctx.cluster.nodes()?.len() >= 5, "mass-failure protection needs at least five nodes");
    let lost = ctx.victims.clone();
    let before = desired_task_ids(ctx)?;
    let since = ctx.record_fault(&format!("{} become unreachable at once", lost.join(", ")));
    let isolated_groups: Vec<Vec<String>> = lost.iter().map(|node| vec![node.clone()]).collect();
    ctx.cluster.lab()?.partition(&isolated_groups)?;
    thread::sleep(OBSERVATION_PERIOD.saturating_sub(ctx.now() - since));
    let ready = ctx.cluster.manager_view(&ctx.manager()?)?.ready.len();
    ctx.expect(
        ready <= ctx.unaffected.len(),
        format!("{ready} nodes are ready although {} are cut off: the fault was not injected", lost.len()),
    );
    let moved = count_replaced(ctx, &before)?;
    ctx.measure("tasks_replaced", moved as f64, "count", Some(0.0), Some(0.0));
    ctx.note("the links are restored");
    ctx.cluster.lab()?.heal()?;
    ctx.cluster.wait_until_healthy(WAIT_TIMEOUT)?;
    ctx.count_restarts(&[])
}

/// Cuts the power of all nodes, and restores it.
pub fn whole_power_loss(ctx: &mut DrillContext<'_>) -> Result<()> {
    let nodes = ctx.cluster.nodes()?;
    ctx.record_fault("all nodes lose power");
    for node in &nodes {
        ctx.cluster.lab()?.kill(node)?;
    }
    for node in &nodes {
        ctx.cluster.lab()?.start(node)?;
    }
    let since = ctx.now();
    ctx.note("all nodes are on again");
    measure_first_write(ctx, since)
}

/// Waits until a write that began after `since` is acknowledged, and measures when.
fn measure_first_write(ctx: &mut DrillContext<'_>, since: Duration) -> Result<()> {
    let first = |ctx: &DrillContext<'_>| {
        let records = ctx.records("write").into_iter().filter(|record| record.ok && record.at > since);
        records.map(|record| record.at + record.elapsed).min()
    };
    ctx.cluster.wait_until("a write is acknowledged", WAIT_TIMEOUT, || {
        first(ctx).map(drop).context("no write has succeeded")
    })?;
    let elapsed = first(ctx).unwrap_or(since).saturating_sub(since);
    ctx.measure_time("writable_after_start", elapsed, 3_000.0, 30_000.0);
    ctx.note(&format!("writable {elapsed:.2?} later"));
    Ok(())
}

/// Cuts the power of two of three managers, and restores that of one.
pub fn quorum_loss(ctx: &mut DrillContext<'_>) -> Result<()> {
    const NO_QUORUM_DURATION: Duration = Duration::from_secs(6);
    let lost = ctx.victims.clone();
    let fault_at = ctx.record_fault(&format!("{} lose power, so the quorum is lost", lost.join(" and ")));
    for node in &lost {
        ctx.cluster.lab()?.kill(node)?;
    }
    let since = ctx.now();
    thread::sleep(NO_QUORUM_DURATION);
    let acknowledged = ctx.records("write").iter().filter(|record| record.ok && record.at > since).count();
    ctx.measure("acknowledged_without_quorum", acknowledged as f64, "count", Some(0.0), Some(0.0));
    ctx.measure_failures_with_node_loss(fault_at, since);
    ctx.cluster.lab()?.start(&lost[1])?;
    let restored_at = ctx.now();
    ctx.note(&format!("{} is on again", lost[1]));
    measure_first_write(ctx, restored_at)?;
    ctx.count_restarts(&lost)
}

/// Stops and restarts each daemon in turn.
fn restart_each_daemon(
    ctx: &mut DrillContext<'_>,
    message: &str,
    stop: fn(&DrillContext<'_>, &str) -> Result<()>,
) -> Result<()> {
    let mut slowest = Duration::ZERO;
    for node in ctx.cluster.nodes()? {
        ctx.record_fault(&format!("the daemon of {node} {message}"));
        stop(ctx, &node)?;
        ctx.cluster.lab()?.daemon_start(&node)?;
        let started_at = Instant::now();
        ctx.cluster.wait_until_healthy(WAIT_TIMEOUT)?;
        slowest = slowest.max(started_at.elapsed());
    }
    ctx.measure_time("whole_after", slowest, 2_000.0, 30_000.0);
    ctx.count_restarts(&[])
}

/// Kills each daemon in turn.
pub fn daemon_crash(ctx: &mut DrillContext<'_>) -> Result<()> {
    restart_each_daemon(ctx, "is killed", |ctx, node| ctx.cluster.lab()?.daemon_kill(node))
}

/// Stops each daemon in turn. A daemon hands its sockets over to its successor, so no request may fail.
pub fn daemon_upgrade(ctx: &mut DrillContext<'_>) -> Result<()> {
    let since = ctx.now();
    restart_each_daemon(ctx, "is stopped and started", |ctx, node| ctx.cluster.lab()?.daemon_stop(node))?;
    ctx.measure_failures(since, 0.0, 0.5);
    Ok(())
}
