//! How long clients still connect to a task after its death: a service has two tasks, a client on each of five
//! nodes connects to its virtual IP all the time, and one of the two tasks is killed. Until a node has removed
//! the task, every second connection from there goes to it and is refused.

use super::figure::Of::{Median, P99};
use super::figure::{Figure, Samples, figures};
use super::{demo_service, note, site::Site};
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
const CALLERS: &str = "bench-exit-callers";
const REPLICAS: u32 = 2;
/// The pause between two connections from one node.
const EVERY: Duration = Duration::from_millis(2);
/// How long clients connect before a task is killed, and after that.
const BEFORE: Duration = Duration::from_millis(100);
const AFTER: Duration = Duration::from_millis(700);
/// The restart delay. It is so long that a killed task is not replaced while clients connect; each trial makes
/// the service anew.
const DELAY: Duration = Duration::from_secs(60);
/// How long one connection may take, and how long each node may need to reach both tasks.
const CONNECT: Duration = Duration::from_secs(1);
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The connections from one node.
#[derive(Default)]
struct Calls {
    made: usize,
    /// The start and end of each connection that was refused or not established.
    failed: Vec<(Instant, Instant)>,
}

/// Kills a task `trials` times.
pub async fn run(site: &Site, trials: usize) -> Result<Vec<Figure>> {
    let leader = site.whole().await?;
    let callers = ServiceSpec { mode: Mode::Global, ..demo_service(CALLERS, 0) };
    let mut spec = demo_service(SERVICE, REPLICAS);
    Arc::make_mut(&mut spec.task).restart.delay = DELAY;
    site.create(&leader, &callers).await?;
    site.runs(&leader, CALLERS, u32::from(NODES)).await?;
    let places = places(site, &leader).await?;

    let (mut took, mut rejected) = (Samples::default(), Samples::default());
    for number in 1..=trials {
        site.create(&leader, &spec).await?;
        site.runs(&leader, SERVICE, REPLICAS).await?;
        let to = SocketAddr::from((vip(site, &leader).await?, 80));
        let tasks = running(site, &leader, SERVICE).await?;
        let victim = tasks.keys().nth(number % tasks.len()).context("no task runs")?.clone();
        let (places, tasks) = (places.clone(), tasks.into_keys().collect());
        let trial = site.with(&victim, move |lab, victim| {
            let pid = *lab.containers()?.get(victim).context("the task has no process")?;
            trial(&places, to, &tasks, pid)
        });
        let (last, failed, made) = trial.await.with_context(|| format!("trial {number}"))?;
        note(&format!(
            "task killed, {number} of {trials}: the last connection went to it after {last:.1} ms; {failed} of {made} failed"
        ));
        took.push(last);
        rejected.push(failed as f64);
        site.remove(&leader, SERVICE).await?;
    }
    site.remove(&leader, CALLERS).await?;
    Ok(figures([
        ("overlay.exit.p50_ms", "task killed: until no node of five connects to it", Median, &took, "ms", ""),
        ("overlay.exit.p99_ms", "the same, the slowest of a hundred", P99, &took, "ms", "<=50"),
        ("overlay.exit.refused", "connections that it refused, a trial", Median, &rejected, "count", ""),
    ]))
}

/// The service's virtual IP.
async fn vip(site: &Site, node: &str) -> Result<Ipv4Addr> {
    let known = site.client(node).await?.services(&[SERVICE.to_owned()]).await?.services;
    let endpoint = known.into_iter().next().and_then(|service| service.endpoint);
    let vip = endpoint.and_then(|endpoint| endpoint.vips.values().next().copied());
    vip.map(Ipv4Addr::from).context("the service has no virtual address")
}

async fn running(site: &Site, node: &str, service: &str) -> Result<BTreeMap<String, String>> {
    let request = pb::ListTasksRequest { services: vec![service.into()], ..Default::default() };
    let tasks = site.client(node).await?.tasks(request).await?.tasks;
    let running = tasks.into_iter().filter(|task| task.observed() == pb::Observed::Running);
    Ok(running.map(|task| (task.id, task.node)).collect())
}

/// The network namespace of a container on each node.
async fn places(site: &Site, node: &str) -> Result<Vec<Netns>> {
    let callers = running(site, node, CALLERS).await?;
    let nodes: BTreeSet<&String> = callers.values().collect();
    ensure!(nodes.len() == usize::from(NODES), "there is not a caller on each node");
    let containers = site.with(node, |lab, _| lab.containers()).await?;
    let place = |task: &String| {
        let pid = containers.get(task).context("a caller has no process")?;
        Ok(Netns::open(Path::new(&format!("/proc/{pid}/ns/net")))?)
    };
    callers.keys().map(place).collect()
}

/// Kills a task while all nodes connect. Returns how many milliseconds later the last connection to it began,
/// how many connections failed, and how many there were.
fn trial(
    places: &[Netns],
    to: SocketAddr,
    tasks: &BTreeSet<String>,
    pid: i32,
) -> Result<(f64, usize, usize)> {
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let knowing: Vec<_> =
            places.iter().map(|place| scope.spawn(move || place.run(|| know(to, tasks))?)).collect();
        for node in knowing {
            node.join().map_err(|_| anyhow!("a caller has panicked"))??;
        }
        let callers: Vec<_> =
            places.iter().map(|place| scope.spawn(|| place.run(|| call(to, &is_over)))).collect();
        thread::sleep(BEFORE);
        let killed_at = Instant::now();
        let killed = kill(Pid::from_raw(pid), Signal::SIGKILL);
        thread::sleep(AFTER);
        is_over.store(true, Ordering::Relaxed);
        let (mut last, mut failed, mut made) = (0.0_f64, 0, 0);
        for caller in callers {
            let calls = caller.join().map_err(|_| anyhow!("a caller has panicked"))??;
            ensure!(calls.failed.iter().all(|(_, ended)| *ended >= killed_at), "a connection failed before");
            made += calls.made;
            failed += calls.failed.len();
            // A client that got no response was blocked the whole time, so its last connection counts until it ended.
            let last_of = |(started_at, ended): &(Instant, Instant)| {
                if *ended - *started_at < CONNECT { *started_at } else { *ended }
            };
            let after = calls.failed.last().map(|call| last_of(call).saturating_duration_since(killed_at));
            last = last.max(after.unwrap_or_default().as_secs_f64() * 1e3);
        }
        killed.context("cannot kill the task")?;
        Ok((last, failed, made))
    })
}

/// Waits until each of the tasks has answered a connection from here.
fn know(to: SocketAddr, tasks: &BTreeSet<String>) -> Result<()> {
    let (mut missing, started_at) = (tasks.clone(), Instant::now());
    while !missing.is_empty() {
        ensure!(started_at.elapsed() < WAIT_TIMEOUT, "a node does not reach {} of the tasks", missing.len());
        let Ok(mut stream) = TcpStream::connect_timeout(&to, CONNECT) else { continue };
        stream.set_read_timeout(Some(CONNECT))?;
        let mut response = String::new();
        let requested =
            stream.write_all(b"GET / HTTP/1.0\r\n\r\n").and_then(|()| stream.read_to_string(&mut response));
        if requested.is_ok() {
            missing.retain(|task| !response.contains(task.as_str()));
        }
    }
    Ok(())
}

/// Connects again and again until `is_over` is set.
fn call(to: SocketAddr, is_over: &AtomicBool) -> Calls {
    let mut calls = Calls::default();
    while !is_over.load(Ordering::Relaxed) {
        let started_at = Instant::now();
        calls.made += 1;
        match TcpStream::connect_timeout(&to, CONNECT) {
            // Closed with a reset, so that the port is free again at once.
            Ok(stream) => drop(rustix::net::sockopt::set_socket_linger(&stream, Some(Duration::ZERO))),
            Err(_) => calls.failed.push((started_at, Instant::now())),
        }
        thread::sleep(EVERY.saturating_sub(started_at.elapsed()));
    }
    calls
}
