//! A commit whose application passes its health check but returns errors, while the load triples and the leader is
//! killed. After the push, the drill only watches.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::cluster::TestCluster;
use super::load::{REQUEST_TIMEOUT, RequestRecord, Stream};
use super::phases::DrillContext;
use super::requests::RequestPlan;
use super::{DEFAULT_LOAD, Load};
use crate::git_server::GitServer;

/// The drill sends its own requests, so the background load is light.
pub const LOAD: Load =
    Load { replicas: 2, virtual_ip: 10, published: 10, write_pause: Duration::from_secs(1), ..DEFAULT_LOAD };

const SYNC: &str = "drill-sync";
const SERVICE: &str = "drill-app_web";
/// Requests per second before the push, which two tasks serve.
const RATE: u32 = 34;
/// The fewest tasks for three times that rate, given the autoscaler's tolerance.
const SCALED_TASKS_MIN: usize = 5;
const TIMEOUT: Duration = Duration::from_secs(90);

const COMPOSE: &str = "
services:
  web:
    image: rswarm/demo
    command: ['--status', 'STATUS']
    x-http: [drill]
    x-canary: {weight: 10%, duration: 5m}
    x-autoscale: {min: 2, max: 8, rps: 20}
    healthcheck: {test: [HTTP, '/healthz:80'], interval: 500ms}
    deploy: {replicas: 2, update_config: {monitor: 1s}}
";

pub fn check_programs() -> Result<()> {
    ensure!(GitServer::is_available(), "this needs git");
    Ok(())
}

pub fn bad_release(ctx: &mut DrillContext<'_>) -> Result<()> {
    let cluster = ctx.cluster;
    let manager = ctx.manager()?;
    let repository = serve_repository(cluster, &manager)?;
    push(&repository, "200")?;
    let add = format!("sync add --yes --insecure --interval 2s --name {SYNC} {}", repository.url());
    cluster.execute_line(&manager, &add)?;
    let outcome = release_and_watch(ctx, &repository);
    let removal = cluster.execute_line(&manager, &format!("sync rm --with-stacks {SYNC}"));
    outcome.and(removal.map(drop))
}

/// Serves a repository only on this machine's address in the network of a lab's `node`.
pub(super) fn serve_repository(cluster: TestCluster<'_>, node: &str) -> Result<GitServer> {
    let route = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    route.connect((cluster.address(node)?, 80))?;
    GitServer::serve(TcpListener::bind((route.local_addr()?.ip(), 0))?)
}

fn release_and_watch(ctx: &mut DrillContext<'_>, repository: &GitServer) -> Result<()> {
    let cluster = ctx.cluster;
    let managers = ctx.query_managers.clone();
    let wait_for_output = |description: &str, args: &[&str], expected: &str| {
        cluster.wait_until(description, TIMEOUT, || {
            let output = cluster.run_on_any(&managers, args)?;
            ensure!(output.contains(expected), "{output}");
            Ok(())
        })
    };
    let running = || -> Result<BTreeSet<String>> {
        Ok(cluster
            .tasks(&managers, SERVICE)?
            .into_iter()
            .filter(|task| task.runs())
            .map(|task| task.id)
            .collect())
    };
    wait_for_output("the first commit is deployed", &["sync", "ls"], "synced")?;
    let stable = running()?;
    let start = Instant::now();
    let mut streams = vec![send_requests(ctx, start, RATE)?];
    streams[0].wait_for_successes(RATE as usize, TIMEOUT)?;

    let pushed_at = ctx.record_fault("a commit that returns 500 is pushed, and the load triples");
    push(repository, "500")?;
    streams.push(send_requests(ctx, start, 2 * RATE)?);
    let inspect =
        ["service", "inspect", "--format", "{{json .Spec.TaskTemplate.ContainerSpec.Args}}", SERVICE];
    wait_for_output("the canary starts", &inspect, "500")?;
    let leader = ctx.victims[0].clone();
    ctx.record_fault(&format!("the daemon of {leader}, the leader, is killed"));
    cluster.lab()?.daemon_kill(&leader)?;
    cluster.lab()?.daemon_start(&leader)?;

    wait_for_output("the last good release is restored", &inspect, "200")?;
    wait_for_output("the commit is reported as failed", &["sync", "ls"], "failed")?;
    wait_for_output("`why` gives the canary's numbers", &["why", SERVICE], "canary requests")?;
    ctx.note("the canary is rejected");
    cluster.wait_until("the service has scaled up", TIMEOUT, || {
        let count = running()?.len();
        ensure!(count >= SCALED_TASKS_MIN, "{count} tasks run");
        Ok(())
    })?;
    ctx.measure("recovered", (ctx.now() - pushed_at).as_secs_f64() * 1e3, "ms", Some(45_000.0), None);

    let recovered_at = start.elapsed();
    let polls = repository.poll_count();
    cluster.wait_until("the new leader has polled again", TIMEOUT, || {
        ensure!(repository.poll_count() >= polls + 3, "too few polls");
        Ok(())
    })?;
    ctx.expect(cluster.run_on_any(&managers, &inspect)?.contains("200"), "the failed commit was retried");
    ctx.expect(stable.is_subset(&running()?), "a stable task was replaced");
    streams.iter_mut().for_each(Stream::stop);
    record_failures(ctx, &streams.iter().flat_map(Stream::records).collect::<Vec<_>>(), recovered_at)
}

fn record_failures(
    ctx: &mut DrillContext<'_>,
    records: &[RequestRecord],
    recovered_at: Duration,
) -> Result<()> {
    let failures: Vec<Duration> =
        records.iter().filter(|record| !record.ok).map(|record| record.at).collect();
    let (first, last) =
        failures.iter().min().zip(failures.iter().max()).context("the canary got no request")?;
    ctx.measure_time("canary_traffic", *last - *first, 20_000.0, 40_000.0);
    ctx.measure("failed_requests", failures.len() as f64, "count", None, Some(records.len() as f64 / 10.0));
    ctx.expect(*last < recovered_at + Duration::from_secs(1), "requests failed after the rollback");
    Ok(())
}

fn push(repository: &GitServer, status: &str) -> Result<String> {
    repository.commit(&[("drill-app/compose.yaml", &COMPOSE.replace("STATUS", status))])
}

fn send_requests(ctx: &DrillContext<'_>, start: Instant, rate: u32) -> Result<Stream> {
    let gateway = |node: &String| Ok(SocketAddr::new(ctx.cluster.address(node)?.into(), 80));
    let targets = Arc::new(Mutex::new(ctx.unaffected.iter().map(gateway).collect::<Result<_>>()?));
    Ok(Stream::requests(
        start,
        RequestPlan { targets, source_network: None, rate, time_limit: REQUEST_TIMEOUT },
    ))
}
