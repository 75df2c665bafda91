//! The cost of metrics, and of the CPU and memory history, on a node with a hundred running tasks.
//!
//! The cost of a measurement is the daemon's CPU time in a second with one, minus its CPU time in a second without.
//! Both are medians, because the daemon has periodic work such as checking its networks. CPU usage is derived from
//! that cost, assuming one scrape every 15 s and one history entry every 10 s.

use super::api::Docker;
use super::figure::{Figure, Of, Samples};
use super::{demo_service, note, site::Site};
use anyhow::{Context, Result, ensure};
use flate2::{Compression, write::GzEncoder};
use http_body_util::BodyExt as _;
use rswarm_proto::v1 as pb;
use std::io::Write as _;
use std::time::{Duration, Instant};

/// The number of nodes.
pub const NODES: u8 = 1;
const SERVICE: &str = "bench-observe";
const TASKS: u32 = 100;
/// How long to wait for the node to settle after the tasks start.
const SETTLE: Duration = Duration::from_secs(10);
/// A node measures at most once a second, and serves cached values in between.
const PAUSE: Duration = Duration::from_millis(1050);
/// The usual time between two scrapes, and the time between two entries of the history, in milliseconds.
const SCRAPE_EVERY_MS: f64 = 15_000.0;
const HISTORY_EVERY_MS: f64 = 10_000.0;

/// Scrapes the node `trials` times, and has it measure its tasks as often.
pub async fn run(site: &Site, trials: usize) -> Result<Vec<Figure>> {
    let node = site.whole().await?;
    site.create(&node, &demo_service(SERVICE, TASKS)).await?;
    site.runs(&node, SERVICE, TASKS).await?;
    tokio::time::sleep(SETTLE).await;
    let mut alone = Samples::default();
    for _ in 0..trials {
        let begun = Spent::now(site, &node)?;
        tokio::time::sleep(PAUSE).await;
        alone.push(begun.share(site, &node)?);
    }
    let alone = alone.median().context("there are no trials")?;
    note(&format!("the idle daemon uses {:.2}% of a CPU", alone * 100.0));

    let mut docker = Docker::connect(site, &node).await?;
    let [mut took, mut sizes, mut scrapes, mut entries] = [(); 4].map(|()| Samples::default());
    for _ in 0..trials {
        let (begun, requested) = (Spent::now(site, &node)?, Instant::now());
        let text = docker.get("/metrics").await?.collect().await.context("the metrics break off")?.to_bytes();
        took.push(requested.elapsed().as_secs_f64() * 1e3);
        tokio::time::sleep(PAUSE).await;
        scrapes.push(begun.cost_ms(site, &node, alone)? / SCRAPE_EVERY_MS * 100.0);
        sizes.push(check(&text)?);
    }

    let mut client = site.client(&node).await?;
    let query = pb::UseRequest { tasks: true, ..Default::default() };
    for _ in 0..trials {
        let begun = Spent::now(site, &node)?;
        let request = pb::UsageRequest { nodes: vec![site.id(&node)?.to_owned()], ask: Some(query) };
        let response =
            client.diagnostics.usage(request).await.context("cannot measure the tasks")?.into_inner();
        let measured =
            response.nodes.first().and_then(|node| node.r#use.as_ref()).map_or(0, |all| all.each.len());
        ensure!(measured >= TASKS as usize, "only {measured} tasks are measured");
        // Each response needs two measurements.
        entries.push(begun.cost_ms(site, &node, alone)? / 2.0 / HISTORY_EVERY_MS * 100.0);
    }
    site.remove(&node, SERVICE).await?;

    let figures = [
        Figure::new("observe.scrape_ms", "the metrics of 100 tasks", Of::Median, &took, "ms")
            .map(|figure| figure.target("<=20")),
        Figure::new("observe.scrape_max_ms", "the same, the slowest", Of::Max, &took, "ms"),
        Figure::new("observe.scrape_kb", "their compressed text", Of::Max, &sizes, "kB")
            .map(|figure| figure.target("<=200")),
        Figure::new(
            "observe.scrape_percent",
            "of one processor, at a scrape in 15 s",
            Of::Median,
            &scrapes,
            "%",
        )
        .map(|figure| figure.target("<=0.1")),
        Figure::new(
            "observe.history_percent",
            "of one processor, for the history",
            Of::Median,
            &entries,
            "%",
        )
        .map(|figure| figure.target("<=0.1")),
    ];
    Ok(figures.into_iter().flatten().collect())
}

/// Checks that a text has the metrics of all tasks. Returns its compressed size in kB.
fn check(text: &[u8]) -> Result<f64> {
    let message = std::str::from_utf8(text).context("the metrics are no text")?;
    let lines = message.lines().filter(|line| line.starts_with("container_memory_usage_bytes{"));
    let tasks = lines.filter(|line| line.contains(SERVICE)).count();
    ensure!(tasks == TASKS as usize, "there are metrics of {tasks} tasks");
    let mut small = GzEncoder::new(Vec::new(), Compression::default());
    small.write_all(text).context("cannot compress the metrics")?;
    Ok(small.finish().context("cannot compress the metrics")?.len() as f64 / 1e3)
}

/// A snapshot of a daemon's CPU time.
pub(super) struct Spent {
    at: Instant,
    used: Duration,
}

impl Spent {
    pub(super) fn now(site: &Site, node: &str) -> Result<Self> {
        Ok(Self { at: Instant::now(), used: cpu_time(site.daemon(node)?)? })
    }

    /// The fraction of one CPU used since the snapshot.
    pub(super) fn share(&self, site: &Site, node: &str) -> Result<f64> {
        let now = Self::now(site, node)?;
        Ok(now.used.saturating_sub(self.used).div_duration_f64(now.at - self.at))
    }

    /// The CPU milliseconds used since the snapshot, beyond a baseline of `alone` (a fraction of one CPU).
    fn cost_ms(&self, site: &Site, node: &str, alone: f64) -> Result<f64> {
        let share = self.share(site, node)?;
        Ok((share - alone).max(0.0) * self.at.elapsed().as_secs_f64() * 1e3)
    }
}

/// The CPU time of a process, with higher resolution than the ticks in `/proc`.
fn cpu_time(pid: i32) -> Result<Duration> {
    let (mut clock, mut time) = (0, libc::timespec { tv_sec: 0, tv_nsec: 0 });
    // SAFETY: each call only writes the variable that it is given.
    let is_read = unsafe {
        libc::clock_getcpuclockid(pid, &raw mut clock) == 0 && libc::clock_gettime(clock, &raw mut time) == 0
    };
    ensure!(is_read, "cannot read the CPU time of process {pid}");
    Ok(Duration::new(time.tv_sec.try_into()?, time.tv_nsec.try_into()?))
}
