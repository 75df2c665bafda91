//! The web UI with a thousand nodes and twenty thousand tasks: the longest frames as a browser visits each screen,
//! and the cost of ten viewers to the manager.
//!
//! The nodes are simulated, as in the [large cluster](super::cluster). A small service is scaled every second, so
//! that there are always updates.

mod course;
mod viewers;

use super::cluster::{Fleet, Size, drain, services, started};
use super::figure::{Figure, Of, Samples};
use super::observe::Spent;
use super::{note, service, site::Site};
use anyhow::{Context, Result};
use course::Course;
use rswarm_chaos::process::{TICKS_PER_SECOND, usage};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};
use viewers::{Server, Viewers};

/// The service that grows and shrinks, its tasks, and the pause between two changes.
const PULSE: &str = "page-pulse";
const REPLICAS: u32 = 10;
const CHANGE_EVERY: Duration = Duration::from_secs(1);
/// The number of viewers whose cost is measured.
const VIEWERS: usize = 10;
/// How long to wait for the cluster to settle after tasks start.
const SETTLE: Duration = Duration::from_secs(10);

/// Visits the screens `trials` times, and has viewers watch the web UI for `seconds`.
pub async fn run(
    site: &Site,
    size: Size,
    seconds: u64,
    trials: usize,
    interrupted: Arc<AtomicBool>,
) -> Result<Vec<Figure>> {
    rswarm::machine::raise_file_limit().context("cannot raise the limit of open files")?;
    site.whole().await?;
    for name in site.names() {
        drain(site, name).await?;
    }
    let fleet = Fleet::join(site, size.nodes).await.context("cannot join the nodes")?;
    let front = &site.managers()[0];
    started(site, front, &services("page", size.tasks), size.tasks).await?;
    site.create(front, &service(PULSE, REPLICAS, &[])).await?;
    site.runs(front, PULSE, REPLICAS).await?;
    note(&format!("{} nodes have {} tasks", size.nodes, size.tasks));
    tokio::time::sleep(SETTLE).await;
    let figures = tokio::select! {
        figures = measure(site, front, seconds, trials, interrupted) => figures?,
        error = pulse(site, front) => return Err(error),
    };
    fleet.stop().await;
    Ok(figures)
}

async fn measure(
    site: &Site,
    front: &str,
    seconds: u64,
    trials: usize,
    interrupted: Arc<AtomicBool>,
) -> Result<Vec<Figure>> {
    let whole = Duration::from_secs(seconds);
    let before = Spent::now(site, front)?;
    tokio::time::sleep(whole).await;
    let alone = before.share(site, front)?;

    let server = Server::start(site, front).await?;
    let viewers = Viewers::open(&server, VIEWERS).await?;
    tokio::time::sleep(SETTLE).await;
    let (before, begun, ticks) = (Spent::now(site, front)?, Instant::now(), usage(server.pid()?)?.ticks);
    tokio::time::sleep(whole).await;
    let watched = before.share(site, front)?;
    let ticks = usage(server.pid()?)?.ticks - ticks;
    let of_server = ticks as f64 / TICKS_PER_SECOND / begun.elapsed().as_secs_f64();
    viewers.check()?;
    drop((viewers, server));
    note(&format!(
        "{front} uses {:.1} % of a processor alone, {:.1} % with viewers",
        alone * 1e2,
        watched * 1e2
    ));

    let server = Server::start(site, front).await?;
    let (profile, address) = (site.directory().join("browser"), server.address());
    let course = Course { profile, address, trials, interrupted };
    // The lab, which has the browser's files, stays until the browser has ended.
    let frames = site.with(front, move |_, _| course.run()).await?;

    let percent = |share: f64| [share.max(0.0) * 1e2].into_iter().collect::<Samples>();
    let figures = [
        Figure::new(
            "page.draw_ms",
            "the longest frame while a screen is opened; 50 if none took longer",
            Of::Max,
            &frames.opened,
            "ms",
        )
        .map(|figure| figure.target("<=100")),
        Figure::new("page.change_ms", "the same while the cluster changes", Of::Max, &frames.changed, "ms")
            .map(|figure| figure.target("<=100")),
        Figure::new("page.heap_mb", "memory of the page's scripts", Of::Max, &frames.heap_mb, "MB")
            .map(|figure| figure.target("<=150")),
        Figure::new(
            "page.manager_percent",
            "of one processor, which ten viewers cost the manager",
            Of::Max,
            &percent(watched - alone),
            "%",
        )
        .map(|figure| figure.target("<=2")),
        Figure::new(
            "page.server_percent",
            "of one processor, which `rswarm ui` uses for them",
            Of::Max,
            &percent(of_server),
            "%",
        ),
    ];
    Ok(figures.into_iter().flatten().collect())
}

/// Changes the cluster repeatedly. Returns only on error.
async fn pulse(site: &Site, front: &str) -> anyhow::Error {
    let mut replicas = REPLICAS;
    loop {
        replicas = if replicas == REPLICAS { 2 * REPLICAS } else { REPLICAS };
        if let Err(error) = site.scale(front, PULSE, replicas).await {
            return error;
        }
        tokio::time::sleep(CHANGE_EVERY).await;
    }
}
