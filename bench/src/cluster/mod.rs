//! A cluster larger than any lab: three real managers, and a thousand simulated worker nodes without
//! containers.
//!
//! Each node has its own certificate and its own session with the leader, by the same code as a daemon's, and
//! decides by the same [`Worker`](rswarm_control::worker::Worker). A container that it is asked to prepare or
//! start is ready at once.

mod fleet;

use super::figure::Of::{Max, Median, P99};
use super::figure::{Figure, Samples, figures};
use super::{note, service, site::Site};
use anyhow::{Context, Result, ensure};
pub(crate) use fleet::Fleet;
use rswarm_chaos::process;
use rswarm_control::model::ServiceSpec;
use rswarm_proto::v1 as pb;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// Services that the tasks are spread over.
const SERVICES: u32 = 30;
/// Tasks of each small service that is created while the others start.
const PROBE: u32 = 10;
/// The pause between two of these small services.
const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// How long all tasks may take to run.
const WAIT_TIMEOUT: Duration = Duration::from_secs(300);
/// How often the running tasks are counted.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The size of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Size {
    /// Nodes besides the managers.
    pub nodes: u32,
    /// Tasks that are started together.
    pub tasks: u32,
}

/// Joins the nodes, and starts the tasks `trials` times.
pub async fn run(site: &Site, size: Size, trials: usize) -> Result<Vec<Figure>> {
    rswarm::machine::raise_file_limit().context("cannot raise the limit of open files")?;
    let leader = site.whole().await?;
    for name in site.names() {
        drain(site, name).await?;
    }
    let (started_at, mut work) = (Instant::now(), Work::begun(site)?);
    let fleet = Fleet::join(site, size.nodes).await.context("cannot join the nodes")?;
    let joined = started_at.elapsed().as_secs_f64();
    note(&format!("{} nodes joined in {joined:.1} s; {leader} leads; {}", size.nodes, work.since(site)?));

    let (mut took, mut probes) = (Samples::default(), Samples::default());
    let (mut memory, mut memory_after) = (Samples::default(), Samples::default());
    for number in 1..=trials {
        work = Work::begun(site)?;
        for name in site.managers() {
            process::forget_peak(site.daemon(name)?)?;
        }
        let trial = trial(site, &fleet, size.tasks, number, &mut work, &mut memory).await;
        let (seconds, latencies) = trial.with_context(|| format!("trial {number}"))?;
        peaks(site, &mut memory_after)?;
        let [middle, slowest] = [50, 100].map(|part| latencies.percentile(part).unwrap_or_default());
        note(&format!(
            "{number} of {trials}: {} tasks ran after {seconds:.1} s; {} services of {PROBE} placed meanwhile, half of \
             them within {middle:.0} ms and the slowest in {slowest:.0} ms",
            size.tasks,
            latencies.count(),
        ));
        took.push(seconds);
        latencies.iter().for_each(|latency| probes.push(latency));
    }
    fleet.stop().await;

    let joining = [joined].into_iter().collect();
    Ok(figures([
        ("cluster.join_s", "nodes joined, one after the other and 32 at once", Median, &joining, "s", ""),
        ("cluster.tasks_running_s", "all tasks created to all running", Median, &took, "s", "<=10"),
        (
            "cluster.assign_p99_ms",
            "meanwhile: a service of 10 created to its last task known to its node",
            P99,
            &probes,
            "ms",
            "<=500",
        ),
        (
            "cluster.manager_peak_mb",
            "the most memory that a manager took until all tasks ran",
            Max,
            &memory,
            "MB",
            "<=300",
        ),
        (
            "cluster.manager_peak_after_mb",
            "the same until all of them were removed at once",
            Max,
            &memory_after,
            "MB",
            "",
        ),
    ]))
}

/// Starts the tasks, waits until they run, and removes them. Returns the seconds that they took, and the
/// milliseconds that each service took that was created meanwhile.
async fn trial(
    site: &Site,
    fleet: &Arc<Fleet>,
    tasks: u32,
    number: usize,
    work: &mut Work,
    memory: &mut Samples,
) -> Result<(f64, Samples)> {
    let specs = services(&format!("load-{number}"), tasks);
    let front = &site.managers()[0];
    let (stop, stopped) = oneshot::channel();
    let started_at = Instant::now();
    let (running, probes) = tokio::join!(
        async {
            let running = started(site, front, &specs, tasks).await;
            let _ = stop.send(());
            running.map(|()| started_at.elapsed().as_secs_f64())
        },
        probe(site, fleet, number, stopped),
    );
    let (seconds, (probed, latencies)) = (running?, probes?);
    note(&work.since(site)?);
    peaks(site, memory)?;
    // Each trial begins with the same number of services.
    let names = specs.iter().map(|spec| &spec.name).chain(&probed);
    futures_util::future::try_join_all(names.map(|name| site.remove(front, name))).await?;
    Ok((seconds, latencies))
}

/// Services that have this many tasks together.
pub(crate) fn services(name: &str, tasks: u32) -> Vec<ServiceSpec> {
    let each = tasks.div_ceil(SERVICES);
    let sizes = (0..SERVICES).map(|at| each.min(tasks.saturating_sub(at * each))).filter(|size| *size > 0);
    (0..).zip(sizes).map(|(at, size)| service(&format!("{name}-{at}"), size, &[])).collect()
}

/// Adds the peak memory of each manager, in MB.
fn peaks(site: &Site, memory: &mut Samples) -> Result<()> {
    for name in site.managers() {
        memory.push(process::peak_bytes(site.daemon(name)?)? as f64 / 1e6);
    }
    Ok(())
}

/// Creates the services and waits until all their tasks run.
pub(crate) async fn started(site: &Site, front: &str, specs: &[ServiceSpec], tasks: u32) -> Result<()> {
    for spec in specs {
        site.create(front, spec).await?;
    }
    let names: Vec<String> = specs.iter().map(|spec| spec.name.clone()).collect();
    let end = Instant::now() + WAIT_TIMEOUT;
    let mut client = site.client(front).await?;
    loop {
        let running: u32 = client.services(&names).await?.statuses.iter().map(|status| status.running).sum();
        if running >= tasks {
            return Ok(());
        }
        ensure!(Instant::now() < end, "{running} of {tasks} tasks run after {} s", WAIT_TIMEOUT.as_secs());
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Creates one small service after another until `stop` resolves. Returns their names, and how long each took.
async fn probe(
    site: &Site,
    fleet: &Fleet,
    number: usize,
    mut stop: oneshot::Receiver<()>,
) -> Result<(Vec<String>, Samples)> {
    let front = &site.managers()[0];
    let (mut names, mut latencies) = (Vec::new(), Samples::default());
    let (first, mut slowest) = (Instant::now(), (Duration::ZERO, String::new()));
    while stop.try_recv().is_err_and(|error| error == oneshot::error::TryRecvError::Empty) {
        let name = format!("probe-{number}-{}", names.len());
        let started_at = Instant::now();
        let known = fleet.expect(&name, PROBE);
        site.create(front, &service(&name, PROBE, &[])).await?;
        let answered = started_at.elapsed();
        let known =
            tokio::time::timeout(WAIT_TIMEOUT, known).await.context("a small service is never placed")?;
        let took = known.context("the nodes are gone")?.duration_since(started_at);
        latencies.push(took.as_secs_f64() * 1_000.0);
        if took > slowest.0 {
            let after = started_at.duration_since(first).as_secs_f64();
            slowest =
                (took, format!("created after {after:.1} s, answered {} ms later", answered.as_millis()));
        }
        names.push(name);
        tokio::time::sleep(PROBE_INTERVAL).await;
    }
    note(&format!("the slowest small service: {}", slowest.1));
    Ok((names, latencies))
}

/// Drains a real node, so that it gets no tasks.
pub(crate) async fn drain(site: &Site, name: &str) -> Result<()> {
    let request = pb::UpdateNodeRequest {
        node: site.id(name)?.into(),
        availability: Some(pb::Availability::Drain.into()),
        ..Default::default()
    };
    let mut client = site.client(&site.managers()[0]).await?;
    client.control.update_node(request).await.with_context(|| format!("cannot drain {name}"))?;
    Ok(())
}

/// The CPU time that the managers' processes have used.
struct Work {
    ticks: BTreeMap<String, u64>,
}

impl Work {
    fn begun(site: &Site) -> Result<Self> {
        let mut ticks = BTreeMap::new();
        for name in site.managers() {
            ticks.insert(name.clone(), process::usage(site.daemon(name)?)?.ticks);
        }
        let own = i32::try_from(std::process::id()).context("a process has a number")?;
        ticks.insert("all other nodes".to_owned(), process::usage(own)?.ticks);
        Ok(Self { ticks })
    }

    /// Formats each manager's CPU time since this snapshot, and its memory usage.
    fn since(&self, site: &Site) -> Result<String> {
        let now = Self::begun(site)?;
        let mut words = Vec::new();
        for (name, ticks) in &now.ticks {
            let seconds = (ticks - self.ticks.get(name).unwrap_or(ticks)) as f64 / process::TICKS_PER_SECOND;
            let memory = match site.daemon(name) {
                Ok(pid) => format!(" and {:.0} MB", process::usage(pid)?.rss_bytes as f64 / 1e6),
                Err(_) => String::new(),
            };
            words.push(format!("{name} {seconds:.1} s{memory}"));
        }
        Ok(format!("processor time: {}", words.join(", ")))
    }
}
