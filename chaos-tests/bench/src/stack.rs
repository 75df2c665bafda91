//! A stack of a hundred services, deployed through the CLI: its plan, its tasks, and a second
//! deployment that has nothing to do.

use super::figure::Stat::{Median, Sum};
use super::figure::{Figure, Samples, figures};
use super::{log_progress, testbed::Testbed};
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
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// The cluster is considered idle once nothing has been written for this long.
const QUIET_PERIOD: Duration = Duration::from_secs(2);

/// Deploys and removes the stack `trials` times.
pub async fn run(testbed: &Testbed, trials: usize) -> Result<Vec<Figure>> {
    let file = testbed.directory().join("stack.yaml");
    std::fs::write(&file, compose_file()).context("cannot write the Compose file")?;
    let file = file.display().to_string();
    let mut plans = Samples::default();
    let mut starts = Samples::default();
    let mut redeploys = Samples::default();
    let mut entries = Samples::default();
    for trial in 1..=trials {
        let leader = testbed.wait_until_healthy().await?;
        let plan =
            time_command(testbed, &leader, &["stack", "deploy", "--dry-run", "-c", &file, "bench"]).await?;
        let deploy = ["stack", "deploy", "-d", "-c", &file, "bench"];
        let started_at = Instant::now();
        time_command(testbed, &leader, &deploy).await?;
        wait_until_all_running(testbed, &leader).await?;
        let start = started_at.elapsed().as_secs_f64();
        let before = wait_until_quiet(testbed, &leader).await?;
        let second = time_command(testbed, &leader, &deploy).await?;
        let written = applied_index(testbed, &leader).await? - before;
        log_progress(&format!(
            "stack {trial} of {trials}: plan {plan:.0} ms, all tasks run after {start:.1} s, the second deployment took \
             {second:.0} ms and wrote {written} entries"
        ));
        plans.push(plan);
        starts.push(start);
        redeploys.push(second);
        entries.push(written as f64);
        time_command(testbed, &leader, &["stack", "rm", "-q", "bench"]).await?;
    }
    Ok(figures([
        ("stack.plan_ms", "the plan for a stack of 100 services", Median, &plans, "ms", "<=200"),
        ("stack.run_s", "from its deployment until all its tasks run", Median, &starts, "s", "<=10"),
        ("stack.again_ms", "the same deployment again", Median, &redeploys, "ms", "<=200"),
        ("stack.again_entries", "log entries that this wrote", Sum, &entries, "count", "<=0"),
    ]))
}

/// A Compose file of services that run the built-in image.
fn compose_file() -> String {
    let mut text = "services:\n".to_owned();
    for number in 0..SERVICES {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "  s{number}:\n    image: {}", rswarm_containers::image::BUILTIN_IMAGE);
    }
    text
}

/// Runs the CLI against a node, and returns the milliseconds that it took.
async fn time_command(testbed: &Testbed, node: &str, args: &[&str]) -> Result<f64> {
    let socket = format!("/proc/{}/root{}", testbed.daemon_pid(node)?, rswarm_client::DEFAULT_SOCKET);
    let mut command = Command::new(std::env::current_exe().context("cannot find the current executable")?);
    command.args(["--socket", &socket]).args(args);
    let started_at = Instant::now();
    let output = tokio::task::spawn_blocking(move || command.output()).await??;
    let elapsed_ms = started_at.elapsed().as_secs_f64() * 1e3;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`rswarm {}` failed: {stderr}", args.join(" "));
    Ok(elapsed_ms)
}

/// Waits until every service has a running task.
async fn wait_until_all_running(testbed: &Testbed, node: &str) -> Result<()> {
    let mut client = testbed.client(node).await?;
    let started_at = Instant::now();
    let mut running = 0;
    while started_at.elapsed() < WAIT_TIMEOUT {
        let tasks = client.tasks(pb::ListTasksRequest::default()).await?.tasks;
        running = tasks.iter().filter(|task| task.observed() == pb::Observed::Running).count();
        if running == SERVICES {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    bail!("{running} of {SERVICES} tasks run after {} s", WAIT_TIMEOUT.as_secs())
}

/// Waits until nothing is written to the log, and returns the number of its entries.
async fn wait_until_quiet(testbed: &Testbed, node: &str) -> Result<u64> {
    let started_at = Instant::now();
    let mut last = applied_index(testbed, node).await?;
    while started_at.elapsed() < WAIT_TIMEOUT {
        tokio::time::sleep(QUIET_PERIOD).await;
        let now = applied_index(testbed, node).await?;
        if now == last {
            return Ok(now);
        }
        last = now;
    }
    bail!("the cluster is still writing to the log after {} s", WAIT_TIMEOUT.as_secs())
}

async fn applied_index(testbed: &Testbed, node: &str) -> Result<u64> {
    Ok(testbed.client(node).await?.status().await?.applied)
}
