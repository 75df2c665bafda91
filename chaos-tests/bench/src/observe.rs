//! The cost of metrics, and of the CPU and memory history, on a node with a hundred running tasks.
//!
//! The cost of a measurement is the daemon's CPU time in a second with one, minus its CPU time in a second without.
//! Both are medians, because the daemon has periodic work such as checking its networks. CPU usage is derived from
//! that cost, assuming one scrape every 15 s and one history entry every 10 s.

use super::api::Docker;
use super::figure::{Figure, Samples, Stat};
use super::{demo_service, log_progress, testbed::Testbed};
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
const SETTLE_DELAY: Duration = Duration::from_secs(10);
/// A node measures at most once a second, and serves cached values in between.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(1050);
/// The usual time between two scrapes, and the time between two entries of the history, in milliseconds.
const SCRAPE_INTERVAL_MS: f64 = 15_000.0;
const HISTORY_INTERVAL_MS: f64 = 10_000.0;

/// Scrapes the node `trials` times, and has it measure its tasks as often.
pub async fn run(testbed: &Testbed, trials: usize) -> Result<Vec<Figure>> {
    let node = testbed.wait_until_healthy().await?;
    testbed.create(&node, &demo_service(SERVICE, TASKS)).await?;
    testbed.wait_for_replicas(&node, SERVICE, TASKS).await?;
    tokio::time::sleep(SETTLE_DELAY).await;
    let mut baseline = Samples::default();
    for _ in 0..trials {
        let before = CpuSnapshot::now(testbed, &node)?;
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        baseline.push(before.cpu_fraction(testbed, &node)?);
    }
    let baseline = baseline.median().context("there are no trials")?;
    log_progress(&format!("the idle daemon uses {:.2}% of a CPU", baseline * 100.0));

    let mut docker = Docker::connect(testbed, &node).await?;
    let [mut durations, mut sizes, mut scrapes, mut entries] = [(); 4].map(|()| Samples::default());
    for _ in 0..trials {
        let before = CpuSnapshot::now(testbed, &node)?;
        let requested_at = Instant::now();
        let text =
            docker.get("/metrics").await?.collect().await.context("cannot read the metrics")?.to_bytes();
        durations.push(requested_at.elapsed().as_secs_f64() * 1e3);
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        scrapes.push(before.cost_ms(testbed, &node, baseline)? / SCRAPE_INTERVAL_MS * 100.0);
        sizes.push(check_metrics(&text)?);
    }

    let mut client = testbed.client(&node).await?;
    let query = pb::UseRequest { tasks: true, ..Default::default() };
    for _ in 0..trials {
        let before = CpuSnapshot::now(testbed, &node)?;
        let request = pb::UsageRequest { nodes: vec![testbed.id(&node)?.to_owned()], ask: Some(query) };
        let response =
            client.diagnostics.usage(request).await.context("cannot measure the tasks")?.into_inner();
        let measured = response
            .nodes
            .first()
            .and_then(|node| node.r#use.as_ref())
            .map_or(0, |node_usage| node_usage.each.len());
        ensure!(measured >= TASKS as usize, "only {measured} tasks are measured");
        // Each response needs two measurements.
        entries.push(before.cost_ms(testbed, &node, baseline)? / 2.0 / HISTORY_INTERVAL_MS * 100.0);
    }
    testbed.remove(&node, SERVICE).await?;

    let figures = [
        Figure::new("observe.scrape_ms", "scraping the metrics of 100 tasks", Stat::Median, &durations, "ms")
            .map(|figure| figure.target("<=20")),
        Figure::new("observe.scrape_max_ms", "the same, the slowest", Stat::Max, &durations, "ms"),
        Figure::new("observe.scrape_kb", "compressed size of a scrape", Stat::Max, &sizes, "kB")
            .map(|figure| figure.target("<=200")),
        Figure::new(
            "observe.scrape_percent",
            "CPU usage at one scrape every 15 s",
            Stat::Median,
            &scrapes,
            "%",
        )
        .map(|figure| figure.target("<=0.1")),
        Figure::new(
            "observe.history_percent",
            "CPU usage for the usage history",
            Stat::Median,
            &entries,
            "%",
        )
        .map(|figure| figure.target("<=0.1")),
    ];
    Ok(figures.into_iter().flatten().collect())
}

/// Checks that a text has the metrics of all tasks. Returns its compressed size in kB.
fn check_metrics(text: &[u8]) -> Result<f64> {
    let metrics = std::str::from_utf8(text).context("the metrics are not valid UTF-8")?;
    let lines = metrics.lines().filter(|line| line.starts_with("container_memory_usage_bytes{"));
    let tasks = lines.filter(|line| line.contains(SERVICE)).count();
    ensure!(tasks == TASKS as usize, "the metrics cover {tasks} tasks, expected {TASKS}");
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(text).context("cannot compress the metrics")?;
    Ok(encoder.finish().context("cannot compress the metrics")?.len() as f64 / 1e3)
}

/// A snapshot of a daemon's CPU time.
pub(super) struct CpuSnapshot {
    at: Instant,
    used: Duration,
}

impl CpuSnapshot {
    pub(super) fn now(testbed: &Testbed, node: &str) -> Result<Self> {
        Ok(Self { at: Instant::now(), used: cpu_time(testbed.daemon_pid(node)?)? })
    }

    /// The fraction of one CPU used since the snapshot.
    pub(super) fn cpu_fraction(&self, testbed: &Testbed, node: &str) -> Result<f64> {
        let now = Self::now(testbed, node)?;
        Ok(now.used.saturating_sub(self.used).div_duration_f64(now.at - self.at))
    }

    /// The CPU milliseconds used since the snapshot, beyond a baseline of `baseline` (a fraction of one CPU).
    fn cost_ms(&self, testbed: &Testbed, node: &str, baseline: f64) -> Result<f64> {
        let cpu_fraction = self.cpu_fraction(testbed, node)?;
        Ok((cpu_fraction - baseline).max(0.0) * self.at.elapsed().as_secs_f64() * 1e3)
    }
}

/// The CPU time of a process, with higher resolution than the ticks in `/proc`.
fn cpu_time(pid: i32) -> Result<Duration> {
    let mut clock = 0;
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: each call only writes the variable that it is given.
    let is_read = unsafe {
        libc::clock_getcpuclockid(pid, &raw mut clock) == 0 && libc::clock_gettime(clock, &raw mut time) == 0
    };
    ensure!(is_read, "cannot read the CPU time of process {pid}");
    Ok(Duration::new(time.tv_sec.try_into()?, time.tv_nsec.try_into()?))
}
