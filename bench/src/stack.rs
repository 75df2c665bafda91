//! A stack of a hundred services, deployed by the command that users type: its plan, its tasks, and a second
//! deployment that has nothing to do.

use super::figure::Of::{Median, Sum};
use super::figure::{Figure, Samples, figures};
use super::{note, site::Site};
use anyhow::{Context, Result, bail, ensure};
use rswarm_proto::v1 as pb;
use std::fmt::Write as _;
use std::process::Command;
use std::time::{Duration, Instant};

pub const NODES: u8 = 3;
/// The number of services, each with one task.
const SERVICES: usize = 100;
/// How long all tasks may take to run.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
/// The interval between polls of the tasks.
const PAUSE: Duration = Duration::from_millis(25);
/// The cluster is considered idle once nothing has been written for this long.
const REST: Duration = Duration::from_secs(2);

/// Deploys and removes the stack `trials` times.
pub async fn run(site: &Site, trials: usize) -> Result<Vec<Figure>> {
    let file = site.directory().join("stack.yaml");
    std::fs::write(&file, compose()).context("cannot write the file")?;
    let file = file.display().to_string();
    let (mut plans, mut starts) = (Samples::default(), Samples::default());
    let (mut again, mut entries) = (Samples::default(), Samples::default());
    for trial in 1..=trials {
        let leader = site.whole().await?;
        let plan = rswarm(site, &leader, &["stack", "deploy", "--dry-run", "-c", &file, "bench"]).await?;
        let deploy = ["stack", "deploy", "-d", "-c", &file, "bench"];
        let begun = Instant::now();
        rswarm(site, &leader, &deploy).await?;
        all_run(site, &leader).await?;
        let start = begun.elapsed().as_secs_f64();
        let before = at_rest(site, &leader).await?;
        let second = rswarm(site, &leader, &deploy).await?;
        let written = applied(site, &leader).await? - before;
        note(&format!(
            "stack {trial} of {trials}: plan {plan:.0} ms, all tasks run after {start:.1} s, the second deployment took \
             {second:.0} ms and wrote {written} entries"
        ));
        plans.push(plan);
        starts.push(start);
        again.push(second);
        entries.push(written as f64);
        rswarm(site, &leader, &["stack", "rm", "-q", "bench"]).await?;
    }
    Ok(figures([
        ("stack.plan_ms", "the plan for a stack of 100 services", Median, &plans, "ms", "<=200"),
        ("stack.run_s", "from its deployment until all its tasks run", Median, &starts, "s", "<=10"),
        ("stack.again_ms", "the same deployment again", Median, &again, "ms", "<=200"),
        ("stack.again_entries", "log entries that this wrote", Sum, &entries, "count", "<=0"),
    ]))
}

/// A Compose file of services that run the built-in image.
fn compose() -> String {
    let mut text = "services:\n".to_owned();
    for number in 0..SERVICES {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "  s{number}:\n    image: {}", rswarm_containers::image::BUILTIN_IMAGE);
    }
    text
}

/// Runs this program against a node, and returns the milliseconds that it took.
async fn rswarm(site: &Site, node: &str, words: &[&str]) -> Result<f64> {
    let socket = format!("/proc/{}/root{}", site.daemon(node)?, rswarm_client::DEFAULT_SOCKET);
    let mut command = Command::new(std::env::current_exe().context("cannot find the file of this program")?);
    command.args(["--socket", &socket]).args(words);
    let begun = Instant::now();
    let output = tokio::task::spawn_blocking(move || command.output()).await??;
    let took = begun.elapsed().as_secs_f64() * 1e3;
    let report = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`rswarm {}` failed: {report}", words.join(" "));
    Ok(took)
}

/// Waits until every service has a running task.
async fn all_run(site: &Site, node: &str) -> Result<()> {
    let mut client = site.client(node).await?;
    let (begun, mut running) = (Instant::now(), 0);
    while begun.elapsed() < WAIT_TIMEOUT {
        let tasks = client.tasks(pb::ListTasksRequest::default()).await?.tasks;
        running = tasks.iter().filter(|task| task.observed() == pb::Observed::Running).count();
        if running == SERVICES {
            return Ok(());
        }
        tokio::time::sleep(PAUSE).await;
    }
    bail!("{running} of {SERVICES} tasks run after {} s", WAIT_TIMEOUT.as_secs())
}

/// Waits until nothing is written to the log, and returns the number of its entries.
async fn at_rest(site: &Site, node: &str) -> Result<u64> {
    let (begun, mut last) = (Instant::now(), applied(site, node).await?);
    while begun.elapsed() < WAIT_TIMEOUT {
        tokio::time::sleep(REST).await;
        let now = applied(site, node).await?;
        if now == last {
            return Ok(now);
        }
        last = now;
    }
    bail!("the cluster still writes after {} s", WAIT_TIMEOUT.as_secs())
}

async fn applied(site: &Site, node: &str) -> Result<u64> {
    Ok(site.client(node).await?.status().await?.applied)
}
