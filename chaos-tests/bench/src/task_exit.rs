//! How long clients still connect to a task after its death: a service has two tasks, a client on each of five
//! nodes connects to its virtual IP all the time, and one of the two tasks is killed. Until a node has removed
//! the task, every second connection from there goes to it and is refused.

use super::figure::Stat::{Median, P99};
use super::figure::{Figure, Samples, figures};
use super::{demo_service, log_progress, testbed::Testbed};
use anyhow::{Context, Result, anyhow, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rswarm_control::model::{Mode, ServiceSpec};
use rswarm_netoverlay::device::netns::Netns;
use rswarm_proto::v1 as pb;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

pub const NODES: u8 = 5;
const SERVICE: &str = "bench-exit";
const CLIENT_SERVICE: &str = "bench-exit-callers";
const REPLICAS: u32 = 2;
/// The pause between two connections from one node.
const CONNECT_INTERVAL: Duration = Duration::from_millis(2);
/// How long clients connect before a task is killed, and after that.
const PRE_KILL_PERIOD: Duration = Duration::from_millis(100);
const POST_KILL_PERIOD: Duration = Duration::from_millis(700);
/// The restart delay. It is so long that a killed task is not replaced while clients connect; each trial recreates
/// the service.
const RESTART_DELAY: Duration = Duration::from_secs(60);
/// How long one connection may take, and how long each node may need to reach both tasks.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The connections from one node.
#[derive(Default)]
struct Attempts {
    total: usize,
    /// The start and end of each connection that was refused or not established.
    failed: Vec<(Instant, Instant)>,
}

/// Kills a task `trials` times.
pub async fn run(testbed: &Testbed, trials: usize) -> Result<Vec<Figure>> {
    let leader = testbed.wait_until_healthy().await?;
    let clients = ServiceSpec { mode: Mode::Global, ..demo_service(CLIENT_SERVICE, 0) };
    let mut spec = demo_service(SERVICE, REPLICAS);
    Arc::make_mut(&mut spec.task).restart.delay = RESTART_DELAY;
    testbed.create(&leader, &clients).await?;
    testbed.wait_for_replicas(&leader, CLIENT_SERVICE, u32::from(NODES)).await?;
    let namespaces = client_namespaces(testbed, &leader).await?;

    let mut durations = Samples::default();
    let mut rejected = Samples::default();
    for number in 1..=trials {
        testbed.create(&leader, &spec).await?;
        testbed.wait_for_replicas(&leader, SERVICE, REPLICAS).await?;
        let to = SocketAddr::from((vip(testbed, &leader).await?, 80));
        let tasks = running_tasks(testbed, &leader, SERVICE).await?;
        let victim = tasks.keys().nth(number % tasks.len()).context("no task runs")?.clone();
        let namespaces = namespaces.clone();
        let tasks = tasks.into_keys().collect();
        let trial = testbed.with_lab(&victim, move |lab, victim| {
            let pid = *lab.containers()?.get(victim).context("the task has no process")?;
            trial(&namespaces, to, &tasks, pid)
        });
        let (last, failed, total) = trial.await.with_context(|| format!("trial {number}"))?;
        log_progress(&format!(
            "task killed, {number} of {trials}: the last connection went to it after {last:.1} ms; {failed} of {total} failed"
        ));
        durations.push(last);
        rejected.push(failed as f64);
        testbed.remove(&leader, SERVICE).await?;
    }
    testbed.remove(&leader, CLIENT_SERVICE).await?;
    Ok(figures([
        (
            "overlay.exit.p50_ms",
            "task killed: until no node of five connects to it",
            Median,
            &durations,
            "ms",
            "",
        ),
        ("overlay.exit.p99_ms", "the same, 99th percentile", P99, &durations, "ms", "<=50"),
        ("overlay.exit.refused", "refused connections per trial", Median, &rejected, "count", ""),
    ]))
}

/// The service's virtual IP.
async fn vip(testbed: &Testbed, node: &str) -> Result<Ipv4Addr> {
    let services = testbed.client(node).await?.services(&[SERVICE.to_owned()]).await?.services;
    let endpoint = services.into_iter().next().and_then(|service| service.endpoint);
    let vip = endpoint.and_then(|endpoint| endpoint.vips.values().next().copied());
    vip.map(Ipv4Addr::from).context("the service has no virtual IP")
}

async fn running_tasks(testbed: &Testbed, node: &str, service: &str) -> Result<BTreeMap<String, String>> {
    let request = pb::ListTasksRequest { services: vec![service.into()], ..Default::default() };
    let tasks = testbed.client(node).await?.tasks(request).await?.tasks;
    let running = tasks.into_iter().filter(|task| task.observed() == pb::Observed::Running);
    Ok(running.map(|task| (task.id, task.node)).collect())
}

/// The network namespace of a container on each node.
async fn client_namespaces(testbed: &Testbed, node: &str) -> Result<Vec<Netns>> {
    let clients = running_tasks(testbed, node, CLIENT_SERVICE).await?;
    let nodes: BTreeSet<&String> = clients.values().collect();
    ensure!(nodes.len() == usize::from(NODES), "not every node has a client task");
    let containers = testbed.with_lab(node, |lab, _| lab.containers()).await?;
    let open = |task: &String| {
        let pid = containers.get(task).context("a client has no process")?;
        Ok(Netns::open(Path::new(&format!("/proc/{pid}/ns/net")))?)
    };
    clients.keys().map(open).collect()
}

/// Kills a task while all nodes connect. Returns how many milliseconds later the last connection to it began,
/// how many connections failed, and how many there were.
fn trial(
    namespaces: &[Netns],
    to: SocketAddr,
    tasks: &BTreeSet<String>,
    pid: i32,
) -> Result<(f64, usize, usize)> {
    let is_stopped = AtomicBool::new(false);
    thread::scope(|scope| {
        let warm_ups: Vec<_> = namespaces
            .iter()
            .map(|netns| scope.spawn(move || netns.run(|| wait_until_all_reachable(to, tasks))?))
            .collect();
        for node in warm_ups {
            node.join().map_err(|_| anyhow!("a client has panicked"))??;
        }
        let clients: Vec<_> = namespaces
            .iter()
            .map(|netns| scope.spawn(|| netns.run(|| connect_repeatedly(to, &is_stopped))))
            .collect();
        thread::sleep(PRE_KILL_PERIOD);
        let killed_at = Instant::now();
        let killed = kill(Pid::from_raw(pid), Signal::SIGKILL);
        thread::sleep(POST_KILL_PERIOD);
        is_stopped.store(true, Ordering::Relaxed);
        let mut last = 0.0_f64;
        let mut failed = 0;
        let mut total = 0;
        for client in clients {
            let attempts = client.join().map_err(|_| anyhow!("a client has panicked"))??;
            ensure!(
                attempts.failed.iter().all(|(_, ended_at)| *ended_at >= killed_at),
                "a connection failed before the task was killed"
            );
            total += attempts.total;
            failed += attempts.failed.len();
            // A client that got no response was blocked the whole time, so its last connection counts until it ended.
            let last_of = |(started_at, ended_at): &(Instant, Instant)| {
                if *ended_at - *started_at < CONNECT_TIMEOUT { *started_at } else { *ended_at }
            };
            let after =
                attempts.failed.last().map(|attempt| last_of(attempt).saturating_duration_since(killed_at));
            last = last.max(after.unwrap_or_default().as_secs_f64() * 1e3);
        }
        killed.context("cannot kill the task")?;
        Ok((last, failed, total))
    })
}

/// Waits until each of the tasks has responded to a request from this network namespace.
fn wait_until_all_reachable(to: SocketAddr, tasks: &BTreeSet<String>) -> Result<()> {
    let mut missing = tasks.clone();
    let started_at = Instant::now();
    while !missing.is_empty() {
        ensure!(started_at.elapsed() < WAIT_TIMEOUT, "a node cannot reach {} of the tasks", missing.len());
        let Ok(mut stream) = TcpStream::connect_timeout(&to, CONNECT_TIMEOUT) else { continue };
        stream.set_read_timeout(Some(CONNECT_TIMEOUT))?;
        let mut response = String::new();
        let result =
            stream.write_all(b"GET / HTTP/1.0\r\n\r\n").and_then(|()| stream.read_to_string(&mut response));
        if result.is_ok() {
            missing.retain(|task| !response.contains(task.as_str()));
        }
    }
    Ok(())
}

/// Connects repeatedly until `is_stopped` is set.
fn connect_repeatedly(to: SocketAddr, is_stopped: &AtomicBool) -> Attempts {
    let mut attempts = Attempts::default();
    while !is_stopped.load(Ordering::Relaxed) {
        let started_at = Instant::now();
        attempts.total += 1;
        match TcpStream::connect_timeout(&to, CONNECT_TIMEOUT) {
            // Closed with a reset, so that the port is free again at once.
            Ok(stream) => drop(rustix::net::sockopt::set_socket_linger(&stream, Some(Duration::ZERO))),
            Err(_) => attempts.failed.push((started_at, Instant::now())),
        }
        thread::sleep(CONNECT_INTERVAL.saturating_sub(started_at.elapsed()));
    }
    attempts
}
