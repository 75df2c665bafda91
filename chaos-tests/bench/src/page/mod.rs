//! The web UI with a thousand nodes and twenty thousand tasks: the longest frames as a browser visits each screen,
//! and the cost of ten viewers to the manager.
//!
//! The nodes are simulated, as in the [large cluster](super::cluster). A small service is scaled every second, so
//! that there are always updates.

mod tour;
mod viewers;

use super::cluster::{Fleet, Size, create_and_wait, drain, services};
use super::figure::{Figure, Samples, Stat};
use super::observe::CpuSnapshot;
use super::{log_progress, service, testbed::Testbed};
use anyhow::{Context, Result};
use rswarm_chaos::process::{TICKS_PER_SECOND, usage};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};
use tour::Tour;
use viewers::{Server, Viewers};

/// The service that grows and shrinks, its tasks, and the pause between two changes.
const CHURN_SERVICE: &str = "page-pulse";
const REPLICAS: u32 = 10;
const CHURN_INTERVAL: Duration = Duration::from_secs(1);
/// The number of viewers whose cost is measured.
const VIEWERS: usize = 10;
/// How long to wait for the cluster to settle after tasks start.
const SETTLE_DELAY: Duration = Duration::from_secs(10);

/// Visits the screens `trials` times, and has viewers watch the web UI for `seconds`.
pub async fn run(
    testbed: &Testbed,
    size: Size,
    seconds: u64,
    trials: usize,
    interrupted: Arc<AtomicBool>,
) -> Result<Vec<Figure>> {
    rswarm_base::machine::raise_file_limit().context("cannot raise the limit of open files")?;
    testbed.wait_until_healthy().await?;
    for name in testbed.names() {
        drain(testbed, name).await?;
    }
    let fleet = Fleet::join(testbed, size.nodes).await.context("cannot join the nodes")?;
    let entry_node = &testbed.managers()[0];
    create_and_wait(testbed, entry_node, &services("page", size.tasks), size.tasks).await?;
    testbed.create(entry_node, &service(CHURN_SERVICE, REPLICAS, &[])).await?;
    testbed.wait_for_replicas(entry_node, CHURN_SERVICE, REPLICAS).await?;
    log_progress(&format!("{} nodes have {} tasks", size.nodes, size.tasks));
    tokio::time::sleep(SETTLE_DELAY).await;
    let figures = tokio::select! {
        figures = measure(testbed, entry_node, seconds, trials, interrupted) => figures?,
        error = churn(testbed, entry_node) => return Err(error),
    };
    fleet.stop().await;
    Ok(figures)
}

async fn measure(
    testbed: &Testbed,
    entry_node: &str,
    seconds: u64,
    trials: usize,
    interrupted: Arc<AtomicBool>,
) -> Result<Vec<Figure>> {
    let duration = Duration::from_secs(seconds);
    let before = CpuSnapshot::now(testbed, entry_node)?;
    tokio::time::sleep(duration).await;
    let baseline = before.cpu_fraction(testbed, entry_node)?;

    let server = Server::start(testbed, entry_node).await?;
    let viewers = Viewers::open(&server, VIEWERS).await?;
    viewers.browse(&server, SETTLE_DELAY).await?;
    let before = CpuSnapshot::now(testbed, entry_node)?;
    let started_at = Instant::now();
    let ticks = usage(server.pid()?)?.ticks;
    viewers.browse(&server, duration).await?;
    let with_viewers = before.cpu_fraction(testbed, entry_node)?;
    let ticks = usage(server.pid()?)?.ticks - ticks;
    let server_cpu = ticks as f64 / TICKS_PER_SECOND / started_at.elapsed().as_secs_f64();
    viewers.check()?;
    drop((viewers, server));
    log_progress(&format!(
        "{entry_node} uses {:.1}% of a CPU without viewers, {:.1}% with viewers",
        baseline * 1e2,
        with_viewers * 1e2
    ));

    let server = Server::start(testbed, entry_node).await?;
    let profile = testbed.directory().join("browser");
    let address = server.address();
    let tour = Tour { profile, address, trials, interrupted };
    // The lab, which has the browser's files, stays until the browser has exited.
    let frames = testbed.with_lab(entry_node, move |_, _| tour.run()).await?;

    let percent = |cpu_fraction: f64| [cpu_fraction.max(0.0) * 1e2].into_iter().collect::<Samples>();
    let figures = [
        Figure::new(
            "page.load_ms",
            "from navigation until a screen shows its data",
            Stat::Max,
            &frames.loaded,
            "ms",
        )
        .map(|figure| figure.target("<=100")),
        Figure::new(
            "page.draw_ms",
            "the longest frame while a screen is opened; 50 if none took longer",
            Stat::Max,
            &frames.opened,
            "ms",
        )
        .map(|figure| figure.target("<=100")),
        Figure::new("page.change_ms", "the same while the cluster changes", Stat::Max, &frames.changed, "ms")
            .map(|figure| figure.target("<=100")),
        Figure::new("page.heap_mb", "JavaScript heap size", Stat::Max, &frames.heap_mb, "MB")
            .map(|figure| figure.target("<=150")),
        Figure::new(
            "page.manager_percent",
            "manager CPU usage added by ten viewers",
            Stat::Max,
            &percent(with_viewers - baseline),
            "%",
        )
        .map(|figure| figure.target("<=2")),
        Figure::new(
            "page.server_percent",
            "CPU usage of `rswarm ui` with ten viewers",
            Stat::Max,
            &percent(server_cpu),
            "%",
        ),
    ];
    Ok(figures.into_iter().flatten().collect())
}

/// Changes the cluster repeatedly. Returns only on error.
async fn churn(testbed: &Testbed, entry_node: &str) -> anyhow::Error {
    let mut replicas = REPLICAS;
    loop {
        replicas = if replicas == REPLICAS { 2 * REPLICAS } else { REPLICAS };
        if let Err(error) = testbed.scale(entry_node, CHURN_SERVICE, replicas).await {
            return error;
        }
        tokio::time::sleep(CHURN_INTERVAL).await;
    }
}
