//! The memory, disk writes and CPU time of an idle cluster, and the memory that managers retain after some work.

use super::figure::Of::{Max, Median, Sum};
use super::figure::{Figure, Samples, figures};
use super::{demo_service, note, site::Site};
use anyhow::{Context, Result};
use rswarm_chaos::process::{Usage, usage};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, SystemTime};

const SERVICE: &str = "bench-idle";
/// One task for each node.
const REPLICAS: u32 = 4;
/// How long to wait for the effects of the last change, such as reports and their compaction, to settle.
const SETTLE: Duration = Duration::from_secs(5);
/// Services that are created and removed again as work for the managers.
const WORK: u32 = 200;
/// The time for idle threads to return the memory that this took.
const RETURN: Duration = Duration::from_secs(30);

/// Leaves the cluster idle for `seconds`, and measures what it used.
pub async fn run(site: &Site, seconds: u64) -> Result<Vec<Figure>> {
    let leader = site.whole().await?;
    site.create(&leader, &demo_service(SERVICE, REPLICAS)).await?;
    site.runs(&leader, SERVICE, REPLICAS).await?;
    tokio::time::sleep(SETTLE).await;

    let before = look(site)?;
    let files = files(site)?;
    note(&format!("idle for {seconds} s"));
    tokio::time::sleep(Duration::from_secs(seconds)).await;
    let after = look(site)?;
    let changed: Vec<String> = self::files(site)?
        .into_iter()
        .filter(|(path, stamp)| files.get(path) != Some(stamp))
        .map(|(path, _)| path)
        .collect();
    for path in &changed {
        note(&format!("changed while idle: {path}"));
    }

    let mut shims = Samples::default();
    let mut shims_private = Samples::default();
    for shim in site.names().iter().flat_map(|name| site.shims(name)) {
        let used = usage(shim)?;
        shims.push(used.rss_bytes as f64 / 1024.0);
        shims_private.push(used.private_bytes as f64 / 1024.0);
    }
    site.remove(&leader, SERVICE).await?;

    let worked = after_work(site, &leader).await?;

    let of = |nodes: &[String], value: &dyn Fn(&Usage, &Usage) -> f64| -> Samples {
        nodes.iter().map(|name| value(&before[name], &after[name])).collect()
    };
    let (managers, worker) = (site.managers(), [site.worker().to_owned()]);
    let followers: Vec<String> = site.managers().iter().filter(|name| **name != leader).cloned().collect();
    let rss = |_: &Usage, after: &Usage| after.rss_bytes as f64 / 1e6;
    let private = |_: &Usage, after: &Usage| after.private_bytes as f64 / 1e6;
    let written = |before: &Usage, after: &Usage| (after.written_bytes - before.written_bytes) as f64;
    // In percent of one CPU: a tick is a hundredth of a second on every current Linux.
    let cpu = |before: &Usage, after: &Usage| (after.ticks - before.ticks) as f64 / seconds.max(1) as f64;
    let wakeups = |before: &Usage, after: &Usage| {
        after.wakeups.saturating_sub(before.wakeups) as f64 / seconds.max(1) as f64
    };
    let per_minute: Samples =
        [of(site.names(), &written).sum() * 60.0 / seconds.max(1) as f64].into_iter().collect();
    let files: Samples = [changed.len() as f64].into_iter().collect();
    Ok(figures([
        ("rss.manager_mb", "daemon of a manager, idle", Max, &of(managers, &rss), "MB", ""),
        ("rss.worker_mb", "daemon of a worker, idle", Max, &of(&worker, &rss), "MB", ""),
        ("private.manager_mb", "of it, shared with no other process", Max, &of(managers, &private), "MB", ""),
        ("private.worker_mb", "the same of a worker", Max, &of(&worker, &private), "MB", ""),
        ("private.worked_mb", "of a manager after some work", Max, &worked, "MB", ""),
        ("exec.shim_rss_kb", "a container's shim", Median, &shims, "kB", ""),
        ("exec.shim_private_kb", "of it, shared with no other process", Median, &shims_private, "kB", ""),
        ("idle.disk_bytes_60s", "written by all four daemons", Sum, &per_minute, "bytes", "<=0"),
        ("idle.files_changed", "files of their state that changed", Sum, &files, "count", "<=0"),
        ("idle.cpu.manager_percent", "of one processor", Max, &of(managers, &cpu), "%", ""),
        // The targets are what Nomad takes on the same machine.
        ("idle.cpu.follower_percent", "managers that do not lead", Max, &of(&followers, &cpu), "%", "<=1.15"),
        ("idle.cpu.worker_percent", "of one processor", Max, &of(&worker, &cpu), "%", "<=0.32"),
        ("idle.wakeups.follower", "a second, without leading", Max, &of(&followers, &wakeups), "count", ""),
        ("idle.wakeups.worker", "a second", Max, &of(&worker, &wakeups), "count", ""),
    ]))
}

/// The private memory of the managers, in MB, after services have come and gone.
async fn after_work(site: &Site, leader: &str) -> Result<Samples> {
    note(&format!("creating and removing {WORK} services"));
    let names: Vec<String> = (0..WORK).map(|number| format!("{SERVICE}-{number}")).collect();
    for name in &names {
        site.create(leader, &demo_service(name, 0)).await?;
    }
    for name in &names {
        site.remove(leader, name).await?;
    }
    tokio::time::sleep(RETURN).await;
    let used = look(site)?;
    Ok(site.managers().iter().map(|name| used[name].private_bytes as f64 / 1e6).collect())
}

/// The resources that each daemon has used until now.
fn look(site: &Site) -> Result<BTreeMap<String, Usage>> {
    site.names().iter().map(|name| Ok((name.clone(), usage(site.daemon(name)?)?))).collect()
}

/// Every file of the nodes' state with its size and last change, without the files that containers write.
fn files(site: &Site) -> Result<BTreeMap<String, (u64, SystemTime)>> {
    let mut found = BTreeMap::new();
    for name in site.names() {
        let state = site.state(name);
        walk(Path::new(&state), &mut found).with_context(|| format!("cannot look through {state}"))?;
    }
    Ok(found)
}

fn walk(directory: &Path, found: &mut BTreeMap<String, (u64, SystemTime)>) -> std::io::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        if kind.is_dir() {
            // Images are many files and do not change by themselves; the containers' files are not written by
            // the daemon.
            if entry.file_name() != "images" && entry.file_name() != "containers" {
                walk(&entry.path(), found)?;
            }
        } else if kind.is_file() {
            let metadata = entry.metadata()?;
            found.insert(entry.path().display().to_string(), (metadata.len(), metadata.modified()?));
        }
    }
    Ok(())
}
