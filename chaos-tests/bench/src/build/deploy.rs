//! From an edited file to the new version serving on every node, through `up --build` and under load. The update
//! replaces one task at a time, and monitors the first before it continues.

use super::workspace::Workspace;
use crate::figure::Stat::{Median, Sum};
use crate::figure::{Figure, Samples, figures};
use crate::load::RequestStream;
use crate::log_progress;
use crate::testbed::{Testbed, with_timeout};
use anyhow::Result;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

const PORT: u16 = 8080;
const MONITOR_SECONDS: f64 = 5.0;
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const UP: &str = "up --build -q -f compose.yaml -p bench";

pub async fn run(testbed: &Testbed, workspace: &Workspace, trials: usize) -> Result<Vec<Figure>> {
    let compose = format!(
        "services:
          web:
            build: .
            ports: ['{PORT}:80']
            healthcheck: {{test: [HTTP, '/healthz:80'], start_period: 10s, start_interval: 100ms}}
            deploy: {{mode: global, update_config: {{order: start-first, monitor: {MONITOR_SECONDS}s}}}}"
    );
    workspace.write("compose.yaml", &compose)?;
    let addresses = testbed.names().iter().map(|node| testbed.address(node)).collect::<Result<Vec<_>>>()?;
    edit(workspace, 0).await?;
    workspace.rswarm(UP).await?;
    let [mut serving, mut commands, mut failed] = <[Samples; 3]>::default();
    for trial in 1..=trials {
        let load = RequestStream::requests(addresses.clone(), PORT);
        edit(workspace, trial).await?;
        let updated = with_timeout(WAIT_TIMEOUT, async { Ok(time_until_served(&addresses, trial).await) });
        let (command, elapsed) = tokio::try_join!(workspace.rswarm(UP), updated)?;
        let seconds = elapsed.as_secs_f64();
        let errors = load.errors();
        log_progress(&format!(
            "build: edit {trial} of {trials} is served after {seconds:.1} s; {} requests, errors: {errors:?}",
            load.records().len()
        ));
        serving.push(seconds - MONITOR_SECONDS);
        commands.push(command.elapsed_ms / 1e3);
        failed.push(errors.values().sum::<usize>() as f64);
    }
    testbed.remove("n1", "bench_web").await?;
    Ok(figures([
        (
            "build.edit.serving_s",
            "from an edit to serving on three nodes, less the monitor period",
            Median,
            &serving,
            "s",
            "<=5",
        ),
        (
            "build.edit.command_s",
            "the whole command, which monitors twice for 5 s",
            Median,
            &commands,
            "s",
            "",
        ),
        ("build.edit.failed", "requests that failed meanwhile", Sum, &failed, "count", "<=0"),
    ]))
}

/// Changes a file of 1 MB, and the version that responses show.
async fn edit(workspace: &Workspace, version: usize) -> Result<()> {
    workspace.write("Dockerfile", &format!("FROM rswarm/demo\nCOPY data /data\nENV VERSION={version}\n"))?;
    workspace.replace_data(1, 1_000_000).await
}

/// Waits until a task on each node has responded with this version.
async fn time_until_served(addresses: &[Ipv4Addr], version: usize) -> Duration {
    let started_at = Instant::now();
    let mut nodes = BTreeSet::new();
    while nodes.len() < addresses.len() {
        tokio::time::sleep(POLL_INTERVAL).await;
        for address in addresses {
            let response = with_timeout(REQUEST_TIMEOUT, get(*address)).await.unwrap_or_default();
            if response.contains(&format!("version: {version}\n")) {
                nodes.extend(response.lines().find(|line| line.starts_with("node: ")).map(str::to_owned));
            }
        }
    }
    started_at.elapsed()
}

async fn get(address: Ipv4Addr) -> Result<String> {
    let mut stream = TcpStream::connect((address, PORT)).await?;
    let mut response = String::new();
    stream.write_all(b"GET / HTTP/1.1\r\nHost: bench\r\nConnection: close\r\n\r\n").await?;
    stream.read_to_string(&mut response).await?;
    Ok(response)
}
