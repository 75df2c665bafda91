//! Rolling updates behind the gateways: every node serves the service's route while tasks are replaced, the leader's
//! daemon is killed, and all daemons and gateways are upgraded to another build. No request may fail.

use std::ops::Range;
use std::time::Duration;

use anyhow::Result;

use super::Load;
use super::load::RequestRecord;
use super::machines::WAIT_TIMEOUT;
use super::phases::DrillContext;
use super::updates::{ORDERS, start_update, wait_for_completion};

/// Six tasks with a route, and 500 requests per second to the nodes' gateways.
pub const LOAD: Load = Load {
    replicas: 6,
    // The host that the drill's requests name.
    options: "--http drill --health-http /healthz:80 --health-start-period 20s --health-start-interval 100ms",
    network: "",
    virtual_ip: 10,
    published: 10,
    gateways: 510,
    write_pause: Duration::from_millis(400),
    call_timeout: super::DEFAULT_LOAD.call_timeout,
};

/// The minimum request rate to the gateways, per second.
const RATE_MIN: f64 = 500.0;
const UPDATES: usize = 20;
/// The update in which the leader's daemon is killed, and that in which the nodes are upgraded.
const LEADER_KILLED: usize = 6;
const NODES_UPGRADED: usize = 13;
/// The time that an update should not add to any request.
const LATENCY_TARGET_MS: f64 = 250.0;

/// Runs twenty updates, alternating between the two update orders.
pub fn updates(ctx: &mut DrillContext<'_>) -> Result<()> {
    let since = ctx.now();
    let mut fault_periods = Vec::new();
    for (number, order) in (0..UPDATES).zip(ORDERS.into_iter().cycle()) {
        let started_at = ctx.now();
        start_update(ctx, order)?;
        match number {
            LEADER_KILLED => {
                let leader = ctx.victims[0].clone();
                ctx.record_fault(&format!("the daemon of {leader}, the leader, is killed"));
                ctx.cluster.lab()?.daemon_kill(&leader)?;
                ctx.cluster.lab()?.daemon_start(&leader)?;
                ctx.cluster.wait_until_healthy(WAIT_TIMEOUT)?;
            }
            NODES_UPGRADED => {
                for node in ctx.cluster.nodes()? {
                    ctx.record_fault(&format!("the daemon and the gateway of {node} are replaced"));
                    ctx.cluster.lab()?.daemon_upgrade(&node)?;
                    ctx.cluster.wait_until_healthy(WAIT_TIMEOUT)?;
                }
            }
            _ => {}
        }
        wait_for_completion(ctx, order)?;
        if [LEADER_KILLED, NODES_UPGRADED].contains(&number) {
            fault_periods.push(started_at..ctx.now());
        }
    }
    record_results(ctx, since, &fault_periods);
    Ok(())
}

/// Records the results of the requests. Those in the `fault_periods` updates may wait for a daemon.
fn record_results(ctx: &mut DrillContext<'_>, since: Duration, fault_periods: &[Range<Duration>]) {
    let until = ctx.now();
    ctx.wait_for_in_flight();
    let sent = |record: &RequestRecord| (since..=until).contains(&record.at);
    let records: Vec<RequestRecord> = ctx.records("gateways").into_iter().filter(sent).collect();
    let rate = records.len() as f64 / (until - since).as_secs_f64().max(0.001);
    ctx.measure("rate", rate, "per s", None, None);
    let rate_min = RATE_MIN / f64::from(ctx.cluster.time_scale);
    ctx.expect(
        rate >= rate_min,
        format!("{rate:.0} requests per second went to the gateways, not {rate_min:.0}"),
    );
    let failed: Vec<&RequestRecord> = records.iter().filter(|record| !record.ok).collect();
    for record in &failed {
        let at = record.at.as_secs_f64();
        let elapsed = record.elapsed.as_secs_f64() * 1e3;
        ctx.note(&format!("a request that was sent at {at:.3} s failed after {elapsed:.0} ms"));
    }
    ctx.measure("failed_requests", failed.len() as f64, "count", Some(0.0), Some(0.0));
    let slowest = |during_fault: bool| {
        let of_kind = |record: &&RequestRecord| {
            fault_periods.iter().any(|time| time.contains(&record.at)) == during_fault
        };
        records.iter().filter(of_kind).map(|record| record.elapsed).max().unwrap_or_default().as_secs_f64()
            * 1e3
    };
    let target = LATENCY_TARGET_MS * f64::from(ctx.cluster.time_scale);
    ctx.measure("slowest", slowest(false), "ms", Some(target), None);
    ctx.measure("slowest_without_daemon", slowest(true), "ms", None, None);
}
