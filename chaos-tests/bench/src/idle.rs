//! The memory, disk writes and CPU time of an idle cluster, and the memory that managers retain after some work.

use super::figure::Stat::{Max, Median, Sum};
use super::figure::{Figure, Samples, figures};
use super::{demo_service, log_progress, testbed::Testbed};
use anyhow::{Context, Result};
use rswarm_chaos::process::{Usage, usage};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, SystemTime};

const SERVICE: &str = "bench-idle";
/// One task for each node.
const REPLICAS: u32 = 4;
/// How long to wait for the effects of the last change. After its monitor period of 5 s, the service's success is recorded.
const SETTLE_DELAY: Duration = Duration::from_secs(10);
/// Services that are created and removed again as work for the managers.
const CHURN_SERVICES: u32 = 200;
/// The time for idle threads to return the memory that this took.
const MEMORY_RELEASE_DELAY: Duration = Duration::from_secs(30);

/// Leaves the cluster idle for `seconds`, and measures what it used.
pub async fn run(testbed: &Testbed, seconds: u64) -> Result<Vec<Figure>> {
    let leader = testbed.wait_until_healthy().await?;
    testbed.create(&leader, &demo_service(SERVICE, REPLICAS)).await?;
    testbed.wait_for_replicas(&leader, SERVICE, REPLICAS).await?;
    tokio::time::sleep(SETTLE_DELAY).await;

    let before = daemon_usage(testbed)?;
    let files = files(testbed)?;
    log_progress(&format!("idle for {seconds} s"));
    tokio::time::sleep(Duration::from_secs(seconds)).await;
    let after = daemon_usage(testbed)?;
    let changed: Vec<String> = self::files(testbed)?
        .into_iter()
        .filter(|(path, stamp)| files.get(path) != Some(stamp))
        .map(|(path, _)| path)
        .collect();
    for path in &changed {
        log_progress(&format!("changed while idle: {path}"));
    }

    let mut shims = Samples::default();
    let mut shims_private = Samples::default();
    for shim in testbed.names().iter().flat_map(|name| testbed.shim_pids(name)) {
        let used = usage(shim)?;
        shims.push(used.rss_bytes as f64 / 1024.0);
        shims_private.push(used.private_bytes as f64 / 1024.0);
    }
    testbed.remove(&leader, SERVICE).await?;

    let churned = memory_after_churn(testbed, &leader).await?;

    let collect_samples = |nodes: &[String], value: &dyn Fn(&Usage, &Usage) -> f64| -> Samples {
        nodes.iter().map(|name| value(&before[name], &after[name])).collect()
    };
    let managers = testbed.managers();
    let worker = [testbed.worker().to_owned()];
    let followers: Vec<String> = testbed.managers().iter().filter(|name| **name != leader).cloned().collect();
    let rss = |_: &Usage, after: &Usage| after.rss_bytes as f64 / 1e6;
    let private = |_: &Usage, after: &Usage| after.private_bytes as f64 / 1e6;
    let written = |before: &Usage, after: &Usage| (after.written_bytes - before.written_bytes) as f64;
    // In percent of one CPU: a tick is a hundredth of a second on every current Linux.
    let cpu = |before: &Usage, after: &Usage| (after.ticks - before.ticks) as f64 / seconds.max(1) as f64;
    let wakeups = |before: &Usage, after: &Usage| {
        after.wakeups.saturating_sub(before.wakeups) as f64 / seconds.max(1) as f64
    };
    let per_minute: Samples =
        [collect_samples(testbed.names(), &written).sum() * 60.0 / seconds.max(1) as f64]
            .into_iter()
            .collect();
    let files: Samples = [changed.len() as f64].into_iter().collect();
    Ok(figures([
        ("rss.manager_mb", "daemon of a manager, idle", Max, &collect_samples(managers, &rss), "MB", ""),
        ("rss.worker_mb", "daemon of a worker, idle", Max, &collect_samples(&worker, &rss), "MB", ""),
        (
            "private.manager_mb",
            "private memory of a manager",
            Max,
            &collect_samples(managers, &private),
            "MB",
            "",
        ),
        (
            "private.worker_mb",
            "private memory of a worker",
            Max,
            &collect_samples(&worker, &private),
            "MB",
            "",
        ),
        ("private.worked_mb", "the same for a manager after churn", Max, &churned, "MB", ""),
        ("exec.shim_rss_kb", "a container's shim", Median, &shims, "kB", ""),
        ("exec.shim_private_kb", "private memory of a shim", Median, &shims_private, "kB", ""),
        ("idle.disk_bytes_60s", "written by all four daemons", Sum, &per_minute, "bytes", "<=0"),
        ("idle.files_changed", "state files that changed", Sum, &files, "count", "<=0"),
        (
            "idle.cpu.manager_percent",
            "CPU usage of a manager",
            Max,
            &collect_samples(managers, &cpu),
            "%",
            "",
        ),
        // The targets are what Nomad takes on the same machine.
        (
            "idle.cpu.follower_percent",
            "CPU usage of a follower",
            Max,
            &collect_samples(&followers, &cpu),
            "%",
            "<=1.15",
        ),
        (
            "idle.cpu.worker_percent",
            "CPU usage of a worker",
            Max,
            &collect_samples(&worker, &cpu),
            "%",
            "<=0.32",
        ),
        (
            "idle.wakeups.follower",
            "wakeups per second",
            Max,
            &collect_samples(&followers, &wakeups),
            "count",
            "",
        ),
        ("idle.wakeups.worker", "wakeups per second", Max, &collect_samples(&worker, &wakeups), "count", ""),
    ]))
}

/// The private memory of the managers, in MB, after services have been created and removed.
async fn memory_after_churn(testbed: &Testbed, leader: &str) -> Result<Samples> {
    log_progress(&format!("creating and removing {CHURN_SERVICES} services"));
    let names: Vec<String> = (0..CHURN_SERVICES).map(|number| format!("{SERVICE}-{number}")).collect();
    for name in &names {
        testbed.create(leader, &demo_service(name, 0)).await?;
    }
    for name in &names {
        testbed.remove(leader, name).await?;
    }
    tokio::time::sleep(MEMORY_RELEASE_DELAY).await;
    let used = daemon_usage(testbed)?;
    Ok(testbed.managers().iter().map(|name| used[name].private_bytes as f64 / 1e6).collect())
}

/// The resources that each daemon has used until now.
fn daemon_usage(testbed: &Testbed) -> Result<BTreeMap<String, Usage>> {
    testbed.names().iter().map(|name| Ok((name.clone(), usage(testbed.daemon_pid(name)?)?))).collect()
}

/// Every file of the nodes' state with its size and last change, without the files that containers write.
fn files(testbed: &Testbed) -> Result<BTreeMap<String, (u64, SystemTime)>> {
    let mut found = BTreeMap::new();
    for name in testbed.names() {
        let state = testbed.state_dir(name);
        walk(Path::new(&state), &mut found).with_context(|| format!("cannot scan {state}"))?;
    }
    Ok(found)
}

fn walk(directory: &Path, files: &mut BTreeMap<String, (u64, SystemTime)>) -> std::io::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        if kind.is_dir() {
            // Images are many files and do not change by themselves; the containers' files are not written by
            // the daemon.
            if entry.file_name() != "images" && entry.file_name() != "containers" {
                walk(&entry.path(), files)?;
            }
        } else if kind.is_file() {
            let metadata = entry.metadata()?;
            files.insert(entry.path().display().to_string(), (metadata.len(), metadata.modified()?));
        }
    }
    Ok(())
}
