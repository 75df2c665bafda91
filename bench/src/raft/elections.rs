//! Whether an undisturbed cluster keeps its leader while the machine's CPUs are busy.

use super::cluster::{Cluster, Implementation, MEMBERS};
use super::load::steady;
use super::{Scratch, note};
use crate::figure::Of::{Max, P99, Sum};
use crate::figure::{Figure, Samples, figures};
use crate::load::gap;
use anyhow::{Context, Result};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Writes per second during the wait.
const RATE: u32 = 100;
/// The pause between two checks of the members.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Observes the cluster for `seconds`, with `hogs` busy threads per CPU.
pub async fn run(seconds: u64, hogs: usize) -> Result<Vec<Figure>> {
    let scratch = Scratch::new()?;
    let me = std::env::current_exe().context("cannot find this program")?;
    let mut cluster = Cluster::start(Implementation::Rswarm, &me, &scratch.0).await?;
    let first = terms(&mut cluster).await?;
    let _hogs = Hogs::start(hogs);
    let writes = steady(cluster.channels(8).await?, RATE);
    let (idle, started_at) = (idle_ticks()?, Instant::now());
    let end = started_at + Duration::from_secs(seconds);
    let mut last = first;
    while Instant::now() < end {
        tokio::time::sleep(POLL_INTERVAL.min(end.saturating_duration_since(Instant::now()))).await;
        let now = terms(&mut cluster).await?;
        if now != last {
            note(&format!("after {:.0} s: term {now} instead of {last}", started_at.elapsed().as_secs_f64()));
            last = now;
        }
    }
    let spent = started_at.elapsed().as_secs_f64();
    let cpus = std::thread::available_parallelism().map_or(1, usize::from) as f64;
    // A tick is a hundredth of a second on every current Linux.
    let busy = 100.0 - (idle_ticks()?.saturating_sub(idle)) as f64 / (spent * cpus);
    let (shots, errors) = (writes.shots(), writes.errors());
    drop(writes);
    for (message, count) in errors {
        note(&format!("failed {count} times: {message}"));
    }
    let answered: Samples = shots
        .iter()
        .filter(|shot| shot.ok)
        .map(|shot| (shot.done - shot.sent).as_secs_f64() * 1000.0)
        .collect();
    let failed = shots.iter().filter(|shot| !shot.ok).count();
    let longest = gap(&shots, started_at).context("nothing was written")?;
    let one = |value: f64| -> Samples { [value].into_iter().collect() };
    let (spurious, longest) = (one((last - first) as f64), one(longest.as_secs_f64() * 1000.0));
    Ok(figures([
        ("raft.elections.spurious", "changes of term that nobody needed", Sum, &spurious, "count", "<=0"),
        ("raft.elections.watched_s", "how long that was watched", Max, &one(spent), "s", ""),
        ("raft.elections.busy_percent", "how busy the processors were", Max, &one(busy), "%", ""),
        ("raft.elections.write.p99_ms", "writes meanwhile", P99, &answered, "ms", ""),
        ("raft.elections.write.gap_ms", "the longest time without a write", Max, &longest, "ms", ""),
        ("raft.elections.write.failed", "writes that failed", Sum, &one(failed as f64), "count", ""),
    ]))
}

/// The latest term that any member has reached.
async fn terms(cluster: &mut Cluster) -> Result<u64> {
    let mut latest = 0;
    for at in 0..MEMBERS {
        latest = latest.max(cluster.stand(at).await?.term);
    }
    Ok(latest)
}

/// The total idle time of all CPUs, in clock ticks.
fn idle_ticks() -> Result<u64> {
    let stat = std::fs::read_to_string("/proc/stat").context("cannot read /proc/stat")?;
    idle_of(&stat).context("/proc/stat does not say how long the processors were idle")
}

/// The sum of the idle and iowait fields.
fn idle_of(stat: &str) -> Option<u64> {
    let line = stat.lines().find_map(|line| line.strip_prefix("cpu "))?;
    let mut fields = line.split_whitespace().skip(3).map(str::parse::<u64>);
    Some(fields.next()?.ok()? + fields.next()?.ok()?)
}

/// Threads that keep all CPUs busy until this value is dropped.
struct Hogs(Arc<AtomicBool>);

impl Hogs {
    fn start(each: usize) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let count = each * std::thread::available_parallelism().map_or(1, usize::from);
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
    fn idle_time_is_that_of_all_processors() {
        let stat = "cpu  10 20 30 400 5 0 0 0 0 0\ncpu0 5 10 15 200 2 0 0 0 0 0\nintr 1\n";
        assert_eq!(idle_of(stat), Some(405));
        assert_eq!(idle_of("intr 1\n"), None);
    }
}
