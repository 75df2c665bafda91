//! Rolling updates under load: records the result of every connection while tasks are replaced, optionally losing a
//! node midway. Connections lost with the node are counted separately from those lost to the update.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use super::Load;
use super::load::RequestRecord;
use super::phases::{DrillContext, SERVICE};

/// Ten tasks with a health check, and 500 requests per second to their address.
pub const LOAD: Load = Load {
    replicas: 10,
    options: "--health-http /healthz:80 --health-start-period 20s --health-start-interval 100ms",
    // Small enough that new tasks reuse addresses that were just released. The RFC 2544 range is otherwise unused.
    network: "--subnet 198.18.218.0/27",
    virtual_ip: 510,
    published: 40,
    gateways: 0,
    write_pause: Duration::from_millis(400),
    call_timeout: super::DEFAULT_LOAD.call_timeout,
};

/// The minimum request rate to the virtual IP, per second.
const RATE_MIN: f64 = 500.0;
/// Time for one update.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(90);
/// The number of new tasks at which the node is lost.
const NEW_TASKS_BEFORE_LOSS: usize = 4;
/// Whether the new task starts before the old one stops, or after.
pub const ORDERS: [&str; 2] = ["start-first", "stop-first"];

/// The connections lost with a node.
struct NodeLoss {
    /// When the node was lost: not before `from`, and not after `to`.
    from: Duration,
    to: Duration,
    /// The source ports of the probe's connections to its tasks.
    ports: BTreeSet<u16>,
}

/// Two updates, one in each order.
pub fn without_faults(ctx: &mut DrillContext<'_>) -> Result<()> {
    let since = ctx.now();
    for order in ORDERS {
        start_update(ctx, order)?;
        wait_for_completion(ctx, order)?;
    }
    record_results(ctx, since, None);
    Ok(())
}

/// As [`without_faults`]; in the middle of one of the updates a node loses power.
pub fn with_node_loss(ctx: &mut DrillContext<'_>) -> Result<()> {
    let victim = ctx.victims[0].clone();
    let since = ctx.now();
    let faulty_update = ctx.random_below(ORDERS.len());
    let mut loss = None;
    for (number, order) in ORDERS.into_iter().enumerate() {
        let old_tasks = start_update(ctx, order)?;
        if number == faulty_update {
            let cluster = ctx.cluster;
            let query_managers = ctx.query_managers.clone();
            ctx.cluster.wait_until("some tasks are new", UPDATE_TIMEOUT, || {
                let tasks = cluster.tasks(&query_managers, SERVICE)?;
                let new = tasks.iter().filter(|task| task.runs() && !old_tasks.contains(&task.id)).count();
                ensure!(new >= NEW_TASKS_BEFORE_LOSS, "{new} of {NEW_TASKS_BEFORE_LOSS}");
                Ok(())
            })?;
            loss = Some(power_off_victim(ctx, &victim)?);
        }
        wait_for_completion(ctx, order)?;
    }
    record_results(ctx, since, loss.as_ref());
    Ok(())
}

/// Starts an update; returns the ids of the tasks before it.
pub fn start_update(ctx: &mut DrillContext<'_>, order: &str) -> Result<BTreeSet<String>> {
    let manager = ctx.manager()?;
    let before = ctx.cluster.tasks(&ctx.query_managers, SERVICE)?.into_iter().map(|task| task.id).collect();
    ctx.record_fault(&format!("a {order} update begins"));
    let options = "--update-parallelism 2 --update-monitor 300ms --update-failure-action continue";
    let update =
        format!("service update --detach {options} --update-order {order} --env-add DRILL={order} {SERVICE}");
    ctx.cluster.execute_line(&manager, &update)?;
    Ok(before)
}

/// Waits until the update is completed.
pub fn wait_for_completion(ctx: &mut DrillContext<'_>, order: &str) -> Result<()> {
    let started_at = ctx.now();
    let cluster = ctx.cluster;
    let query_managers = ctx.query_managers.clone();
    let mut failed_status = None;
    ctx.cluster.wait_until(&format!("the {order} update completes"), UPDATE_TIMEOUT, || {
        let stdout = cluster.run_on_any(&query_managers, &["service", "inspect", SERVICE])?;
        let inspected: Value = serde_json::from_str(&stdout).context("inspect is not JSON")?;
        let status = &inspected[0]["UpdateStatus"];
        match status["State"].as_str() {
            Some("completed") => Ok(()),
            Some("paused" | "rollback_started" | "rollback_paused" | "rollback_completed") => {
                failed_status = Some(status.to_string());
                Ok(())
            }
            _ => bail!("the update status is {status}"),
        }
    })?;
    if let Some(status) = failed_status {
        bail!("the {order} update did not complete: {status}");
    }
    cluster.wait_for_running(&query_managers, SERVICE, ctx.load.replicas, UPDATE_TIMEOUT)?;
    let elapsed = ctx.now() - started_at;
    ctx.note(&format!("the {order} update completed after {elapsed:.1?}"));
    Ok(())
}

/// Cuts a node's power, and finds the connections that went to its tasks.
fn power_off_victim(ctx: &mut DrillContext<'_>, victim: &str) -> Result<NodeLoss> {
    let addresses: BTreeSet<IpAddr> = ctx.cluster.addresses_on(victim)?;
    let from = ctx.record_fault(&format!("{victim} loses power"));
    ctx.cluster.lab()?.kill(victim)?;
    let to = ctx.now();
    // Read these before the failure is detected, which flushes the conntrack entries.
    let ports = ctx.source_ports_to(&addresses)?;
    Ok(NodeLoss { from, to, ports })
}

fn record_results(ctx: &mut DrillContext<'_>, since: Duration, loss: Option<&NodeLoss>) {
    let mut failed = 0;
    let mut cut = 0;
    let until = ctx.now();
    ctx.wait_for_in_flight();
    for stream_name in ["virtual IP", "published port"] {
        let sent = |record: &RequestRecord| (since..=until).contains(&record.at);
        let records: Vec<RequestRecord> = ctx.records(stream_name).into_iter().filter(sent).collect();
        let seconds = (until - since).as_secs_f64();
        let rate = records.len() as f64 / seconds.max(0.001);
        ctx.measure(&format!("{}_rate", stream_name.replace(' ', "_")), rate, "per s", None, None);
        if stream_name == "virtual IP" {
            ctx.expect(
                rate >= RATE_MIN,
                format!("{rate:.0} requests per second went to the {stream_name}, not {RATE_MIN}"),
            );
        }
        for record in records.iter().filter(|record| !record.ok) {
            // The connections of a published port are made by a daemon, and are not tracked anywhere.
            let lost_with_node = loss.is_some_and(|loss| {
                record.was_open(loss.from, loss.to)
                    && (stream_name == "published port" || loss.ports.contains(&record.port))
            });
            if lost_with_node {
                cut += 1;
            } else {
                failed += 1;
                ctx.note(&format!(
                    "a request to the {stream_name} failed that was sent at {:.3} s, {}, after {:.0} ms",
                    record.at.as_secs_f64(),
                    if record.opened.is_some() { "connected" } else { "not connected" },
                    record.elapsed.as_secs_f64() * 1e3
                ));
            }
        }
    }
    ctx.measure_as("update.failed_requests".into(), f64::from(failed), "count", Some(0.0), Some(0.0));
    if loss.is_some() {
        ctx.measure("cut_by_the_loss", f64::from(cut), "count", None, None);
    }
}
