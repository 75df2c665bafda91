//! A cluster larger than any lab: three real managers, and a thousand simulated worker nodes without
//! containers.
//!
//! Each node has its own certificate and its own session with the leader, by the same code as a daemon's, and
//! decides by the same [`Worker`](rswarm_control::worker::Worker). A container that it is asked to prepare or
//! start is ready at once.

mod fleet;
mod stability;

use super::figure::Stat::{Max, Median, P99};
use super::figure::{Figure, Samples, figures};
use super::{log_progress, service, testbed::Testbed};
use anyhow::{Context, Result, ensure};
pub(crate) use fleet::Fleet;
use rswarm_chaos::process;
use rswarm_control::NetworkId;
use rswarm_control::model::ServiceSpec;
use rswarm_proto::v1 as pb;
use stability::Stability;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// Services that the tasks are spread over.
const SERVICES: u32 = 30;
/// Tasks of each probe service that is created while the others start.
const PROBE_REPLICAS: u32 = 10;
/// The pause between two of these probe services.
const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// How long all tasks may take to run.
const WAIT_TIMEOUT: Duration = Duration::from_secs(300);
/// How often the running tasks are counted, unless counting takes so long that it would be much of the load.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// More tasks than this get a larger network than the default one, with this prefix.
const LARGE_NETWORK: (u32, u32) = (50_000, 14);
/// How long idle managers get to return memory.
const MEMORY_RELEASE_DELAY: Duration = Duration::from_secs(45);

/// The size of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Size {
    /// Nodes besides the managers.
    pub nodes: u32,
    /// Tasks that are started together.
    pub tasks: u32,
}

/// Joins the nodes, and starts the tasks `trials` times.
pub async fn run(testbed: &Testbed, size: Size, trials: usize) -> Result<Vec<Figure>> {
    rswarm_base::machine::raise_file_limit().context("cannot raise the limit of open files")?;
    let leader = testbed.wait_until_healthy().await?;
    for name in testbed.names() {
        drain(testbed, name).await?;
    }
    let started_at = Instant::now();
    let mut cpu = CpuSnapshot::take(testbed)?;
    let fleet = Fleet::join(testbed, size.nodes).await.context("cannot join the nodes")?;
    let joined = started_at.elapsed().as_secs_f64();
    log_progress(&format!(
        "{} nodes joined in {joined:.1} s; the leader is {leader}; {}",
        size.nodes,
        cpu.format_usage(testbed)?
    ));

    let mut durations = Samples::default();
    let mut probes = Samples::default();
    let [mut memory, mut memory_after, mut removals, mut manager_cpu]: [Samples; 4] = Default::default();
    let network = create_network(testbed, size.tasks).await?;
    let before = Stability::read(testbed).await?;
    let mut replaced = 0;
    let base_mb = resident_mb(testbed)?;
    for number in 1..=trials {
        cpu = CpuSnapshot::take(testbed)?;
        for name in testbed.managers() {
            process::forget_peak(testbed.daemon_pid(name)?)?;
        }
        let trial = trial(testbed, &fleet, (size.tasks, network), number, &mut cpu, &mut memory).await;
        let ([seconds, removal], latencies) = trial.with_context(|| format!("trial {number}"))?;
        log_progress(&format!("removed after another {removal:.1} s; {}", cpu.format_usage(testbed)?));
        removals.push(removal);
        manager_cpu.push(cpu.manager_seconds(testbed)?);
        let expected = u64::from(size.tasks) + u64::from(PROBE_REPLICAS) * latencies.count() as u64;
        replaced += fleet.take_task_count().saturating_sub(expected);
        record_peak_memory(testbed, &mut memory_after)?;
        let [median, slowest] = [50, 100].map(|percent| latencies.percentile(percent).unwrap_or_default());
        log_progress(&format!(
            "{number} of {trials}: {} tasks ran after {seconds:.1} s; {} services of {PROBE_REPLICAS} placed \
             meanwhile, half of them within {median:.0} ms and the slowest in {slowest:.0} ms",
            size.tasks,
            latencies.count(),
        ));
        durations.push(seconds);
        latencies.iter().for_each(|latency| probes.push(latency));
    }
    tokio::time::sleep(MEMORY_RELEASE_DELAY).await;
    let [elections, suspected, sessions] = Stability::read(testbed).await?.since(&before);
    let retained_mb = resident_mb(testbed)? - base_mb;
    fleet.stop().await;

    let single_sample = |value: f64| Samples::from_iter([value]);
    let per_task =
        single_sample((memory.percentile(100).unwrap_or_default() - base_mb) * 1e3 / f64::from(size.tasks));
    let [elections, suspected, sessions, replaced] =
        [elections, suspected, sessions, replaced].map(|it| single_sample(it as f64));
    let joining = single_sample(joined);
    let retained = single_sample(retained_mb);
    Ok(figures([
        ("cluster.join_s", "time to join all nodes, 32 at a time", Median, &joining, "s", ""),
        ("cluster.tasks_running_s", "all tasks created to all running", Median, &durations, "s", "<=10"),
        (
            "cluster.assign_p99_ms",
            "under that load: from creating a 10-task service until its nodes have all tasks",
            P99,
            &probes,
            "ms",
            "<=500",
        ),
        (
            "cluster.manager_peak_mb",
            "peak manager memory until all tasks are running",
            Max,
            &memory,
            "MB",
            "<=700",
        ),
        (
            "cluster.manager_peak_after_mb",
            "peak manager memory, including the removal of all tasks",
            Max,
            &memory_after,
            "MB",
            "",
        ),
        (
            "cluster.manager_task_kb",
            "growth of that peak for each task, until all are running",
            Max,
            &per_task,
            "kB",
            "<=4",
        ),
        (
            "cluster.manager_retained_mb",
            "growth of manager memory, 45 s after the last removal",
            Max,
            &retained,
            "MB",
            "<=50",
        ),
        ("cluster.tasks_removed_s", "all services removed to all tasks gone", Median, &removals, "s", ""),
        (
            "cluster.manager_cpu_s",
            "CPU time of all managers to start and remove the tasks",
            Median,
            &manager_cpu,
            "s",
            "",
        ),
        ("cluster.elections", "elections during all trials", Max, &elections, "elections", "<=0"),
        (
            "cluster.nodes_suspected",
            "nodes that were suspect or down at some time",
            Max,
            &suspected,
            "nodes",
            "<=0",
        ),
        (
            "cluster.tasks_replaced",
            "tasks that were replaced because their node was marked down",
            Max,
            &replaced,
            "tasks",
            "<=0",
        ),
        (
            "cluster.sessions_reopened",
            "sessions that nodes had to open again",
            Max,
            &sessions,
            "sessions",
            "",
        ),
    ]))
}

/// A network for the tasks, if the default one is too small.
async fn create_network(testbed: &Testbed, tasks: u32) -> Result<Option<NetworkId>> {
    if tasks <= LARGE_NETWORK.0 {
        return Ok(None);
    }
    let request =
        pb::CreateNetworkRequest { name: "large".into(), prefix: LARGE_NETWORK.1, ..Default::default() };
    let created = testbed.client(&testbed.managers()[0]).await?.control.create_network(request).await;
    Ok(Some(
        created.context("cannot create a network")?.into_inner().id.parse().context("invalid network ID")?,
    ))
}

/// The memory of the largest manager.
fn resident_mb(testbed: &Testbed) -> Result<f64> {
    let mut managers = testbed.managers().iter();
    managers.try_fold(0.0, |max: f64, name| {
        Ok(max.max(process::usage(testbed.daemon_pid(name)?)?.rss_bytes as f64 / 1e6))
    })
}

/// Starts the tasks, waits until they run, and removes them. Returns the seconds that both took, and the
/// milliseconds that each service took that was created meanwhile.
async fn trial(
    testbed: &Testbed,
    fleet: &Arc<Fleet>,
    (tasks, network): (u32, Option<NetworkId>),
    number: usize,
    cpu: &mut CpuSnapshot,
    memory: &mut Samples,
) -> Result<([f64; 2], Samples)> {
    let mut specs = services(&format!("load-{number}"), tasks);
    specs.iter_mut().for_each(|spec| Arc::make_mut(&mut spec.task).networks.extend(network));
    let entry_node = &testbed.managers()[0];
    let (stop, stopped) = oneshot::channel();
    let started_at = Instant::now();
    let (running, probes) = tokio::join!(
        async {
            let running = create_and_wait(testbed, entry_node, &specs, tasks).await;
            let _ = stop.send(());
            running.map(|()| started_at.elapsed().as_secs_f64())
        },
        probe(testbed, fleet, number, stopped),
    );
    let seconds = running?;
    let (probed, latencies) = probes?;
    log_progress(&cpu.format_usage(testbed)?);
    record_peak_memory(testbed, memory)?;
    // Each trial begins with the same number of services.
    let names = specs.iter().map(|spec| &spec.name).chain(&probed);
    let removed_at = Instant::now();
    futures_util::future::try_join_all(names.map(|name| testbed.remove(entry_node, name))).await?;
    Ok(([seconds, removed_at.elapsed().as_secs_f64()], latencies))
}

/// Builds service specs with `tasks` replicas in total.
pub(crate) fn services(name: &str, tasks: u32) -> Vec<ServiceSpec> {
    let per_service = tasks.div_ceil(SERVICES);
    let sizes = (0..SERVICES)
        .map(|index| per_service.min(tasks.saturating_sub(index * per_service)))
        .filter(|size| *size > 0);
    (0..).zip(sizes).map(|(index, size)| service(&format!("{name}-{index}"), size, &[])).collect()
}

/// Adds the peak memory of each manager, in MB.
fn record_peak_memory(testbed: &Testbed, memory: &mut Samples) -> Result<()> {
    for name in testbed.managers() {
        memory.push(process::peak_bytes(testbed.daemon_pid(name)?)? as f64 / 1e6);
    }
    Ok(())
}

/// Creates the services and waits until all their tasks run.
pub(crate) async fn create_and_wait(
    testbed: &Testbed,
    entry_node: &str,
    specs: &[ServiceSpec],
    tasks: u32,
) -> Result<()> {
    for spec in specs {
        testbed.create(entry_node, spec).await?;
    }
    let names: Vec<String> = specs.iter().map(|spec| spec.name.clone()).collect();
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let mut client = testbed.client(entry_node).await?;
    loop {
        let polled_at = Instant::now();
        let running: u32 = client.services(&names).await?.statuses.iter().map(|status| status.running).sum();
        if running >= tasks {
            return Ok(());
        }
        ensure!(
            Instant::now() < deadline,
            "{running} of {tasks} tasks run after {} s",
            WAIT_TIMEOUT.as_secs()
        );
        tokio::time::sleep((polled_at.elapsed() * 4).clamp(POLL_INTERVAL, POLL_INTERVAL * 10)).await;
    }
}

/// Creates one probe service after another until `stop` resolves. Returns their names, and how long each took.
async fn probe(
    testbed: &Testbed,
    fleet: &Fleet,
    number: usize,
    mut stop: oneshot::Receiver<()>,
) -> Result<(Vec<String>, Samples)> {
    let entry_node = &testbed.managers()[0];
    let mut names = Vec::new();
    let mut latencies = Samples::default();
    let first = Instant::now();
    let mut slowest = (Duration::ZERO, String::new());
    while stop.try_recv().is_err_and(|error| error == oneshot::error::TryRecvError::Empty) {
        let name = format!("probe-{number}-{}", names.len());
        let started_at = Instant::now();
        let assigned = fleet.expect(&name, PROBE_REPLICAS);
        testbed.create(entry_node, &service(&name, PROBE_REPLICAS, &[])).await?;
        let response_time = started_at.elapsed();
        let assigned = tokio::time::timeout(WAIT_TIMEOUT, assigned)
            .await
            .context("timed out waiting for a probe service to be scheduled")?;
        let elapsed = assigned.context("the simulated nodes have stopped")?.duration_since(started_at);
        latencies.push(elapsed.as_secs_f64() * 1_000.0);
        if elapsed > slowest.0 {
            let after = started_at.duration_since(first).as_secs_f64();
            slowest = (
                elapsed,
                format!("created after {after:.1} s, response {} ms later", response_time.as_millis()),
            );
        }
        names.push(name);
        tokio::time::sleep(PROBE_INTERVAL).await;
    }
    log_progress(&format!("the slowest probe service: {}", slowest.1));
    Ok((names, latencies))
}

/// Drains a real node, so that it gets no tasks.
pub(crate) async fn drain(testbed: &Testbed, name: &str) -> Result<()> {
    let request = pb::UpdateNodeRequest {
        node: testbed.id(name)?.into(),
        availability: Some(pb::Availability::Drain.into()),
        ..Default::default()
    };
    let mut client = testbed.client(&testbed.managers()[0]).await?;
    client.control.update_node(request).await.with_context(|| format!("cannot drain {name}"))?;
    Ok(())
}

/// The CPU time that the managers' processes have used.
struct CpuSnapshot {
    ticks: BTreeMap<String, u64>,
}

impl CpuSnapshot {
    fn take(testbed: &Testbed) -> Result<Self> {
        let mut ticks = BTreeMap::new();
        for name in testbed.managers() {
            ticks.insert(name.clone(), process::usage(testbed.daemon_pid(name)?)?.ticks);
        }
        let own_pid = i32::try_from(std::process::id()).context("the process ID is out of range")?;
        ticks.insert("all other nodes".to_owned(), process::usage(own_pid)?.ticks);
        Ok(Self { ticks })
    }

    /// The CPU time of all managers since this snapshot.
    fn manager_seconds(&self, testbed: &Testbed) -> Result<f64> {
        let now = Self::take(testbed)?;
        let ticks: u64 = testbed.managers().iter().map(|name| now.ticks[name] - self.ticks[name]).sum();
        Ok(ticks as f64 / process::TICKS_PER_SECOND)
    }

    /// Formats each manager's CPU time since this snapshot, and its memory usage.
    fn format_usage(&self, testbed: &Testbed) -> Result<String> {
        let now = Self::take(testbed)?;
        let mut parts = Vec::new();
        for (name, ticks) in &now.ticks {
            let seconds = (ticks - self.ticks.get(name).unwrap_or(ticks)) as f64 / process::TICKS_PER_SECOND;
            let memory = match testbed.daemon_pid(name) {
                Ok(pid) => format!(" and {:.0} MB", process::usage(pid)?.rss_bytes as f64 / 1e6),
                Err(_) => String::new(),
            };
            parts.push(format!("{name} {seconds:.1} s{memory}"));
        }
        Ok(format!("CPU time: {}", parts.join(", ")))
    }
}
