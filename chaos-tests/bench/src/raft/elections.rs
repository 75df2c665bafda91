//! Whether an undisturbed cluster keeps its leader while the machine's CPUs are busy.

use super::cluster::{Cluster, Implementation, MEMBERS};
use super::load::write_at_rate;
use super::{ScratchDir, log_progress};
use crate::figure::Stat::{Max, P99, Sum};
use crate::figure::{Figure, Samples, figures};
use crate::load::longest_gap;
use anyhow::{Context, Result};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Writes per second during the wait.
const WRITES_PER_SECOND: u32 = 100;
/// The pause between two checks of the members.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Observes the cluster for `seconds`, with `hogs` busy threads per CPU.
pub async fn run(seconds: u64, hogs: usize) -> Result<Vec<Figure>> {
    let scratch = ScratchDir::new()?;
    let executable = std::env::current_exe().context("cannot find the current executable")?;
    let mut cluster = Cluster::start(Implementation::Rswarm, &executable, &scratch.0).await?;
    let first = latest_term(&mut cluster).await?;
    let _hogs = Hogs::start(hogs);
    let writes = write_at_rate(cluster.channels(8).await?, WRITES_PER_SECOND);
    let idle = idle_ticks()?;
    let started_at = Instant::now();
    let end = started_at + Duration::from_secs(seconds);
    let mut last = first;
    while Instant::now() < end {
        tokio::time::sleep(POLL_INTERVAL.min(end.saturating_duration_since(Instant::now()))).await;
        let now = latest_term(&mut cluster).await?;
        if now != last {
            log_progress(&format!(
                "after {:.0} s: term {now} instead of {last}",
                started_at.elapsed().as_secs_f64()
            ));
            last = now;
        }
    }
    let spent = started_at.elapsed().as_secs_f64();
    let cpus = std::thread::available_parallelism().map_or(1, usize::from) as f64;
    // A tick is a hundredth of a second on every current Linux.
    let busy = 100.0 - (idle_ticks()?.saturating_sub(idle)) as f64 / (spent * cpus);
    let records = writes.records();
    let errors = writes.errors();
    drop(writes);
    for (message, count) in errors {
        log_progress(&format!("failed {count} times: {message}"));
    }
    let latencies: Samples = records
        .iter()
        .filter(|record| record.ok)
        .map(|record| (record.done - record.sent).as_secs_f64() * 1000.0)
        .collect();
    let failed = records.iter().filter(|record| !record.ok).count();
    let longest = longest_gap(&records, started_at).context("nothing was written")?;
    let single_sample = |value: f64| -> Samples { [value].into_iter().collect() };
    let spurious = single_sample((last - first) as f64);
    let longest = single_sample(longest.as_secs_f64() * 1000.0);
    Ok(figures([
        ("raft.elections.spurious", "spurious term changes", Sum, &spurious, "count", "<=0"),
        ("raft.elections.watched_s", "observation time", Max, &single_sample(spent), "s", ""),
        ("raft.elections.busy_percent", "CPU utilization", Max, &single_sample(busy), "%", ""),
        ("raft.elections.write.p99_ms", "write latency", P99, &latencies, "ms", ""),
        ("raft.elections.write.gap_ms", "the longest time without a write", Max, &longest, "ms", ""),
        (
            "raft.elections.write.failed",
            "writes that failed",
            Sum,
            &single_sample(failed as f64),
            "count",
            "<=0",
        ),
    ]))
}

/// The latest term that any member has reached.
async fn latest_term(cluster: &mut Cluster) -> Result<u64> {
    let mut latest = 0;
    for index in 0..MEMBERS {
        latest = latest.max(cluster.member_status(index).await?.term);
    }
    Ok(latest)
}

/// The total idle time of all CPUs, in clock ticks.
fn idle_ticks() -> Result<u64> {
    let stat = std::fs::read_to_string("/proc/stat").context("cannot read /proc/stat")?;
    parse_idle_ticks(&stat).context("/proc/stat has no CPU idle time")
}

/// The sum of the idle and iowait fields.
fn parse_idle_ticks(stat: &str) -> Option<u64> {
    let line = stat.lines().find_map(|line| line.strip_prefix("cpu "))?;
    let mut fields = line.split_whitespace().skip(3).map(str::parse::<u64>);
    Some(fields.next()?.ok()? + fields.next()?.ok()?)
}

/// Threads that keep all CPUs busy until this value is dropped.
struct Hogs(Arc<AtomicBool>);

impl Hogs {
    fn start(per_cpu: usize) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let count = per_cpu * std::thread::available_parallelism().map_or(1, usize::from);
        for _ in 0..count {
            let stop = stop.clone();
            std::thread::spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            });
        }
        Self(stop)
    }
}

impl Drop for Hogs {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_time_covers_all_cpus() {
        let stat = "cpu  10 20 30 400 5 0 0 0 0 0\ncpu0 5 10 15 200 2 0 0 0 0 0\nintr 1\n";
        assert_eq!(parse_idle_ticks(stat), Some(405));
        assert_eq!(parse_idle_ticks("intr 1\n"), None);
    }
}
