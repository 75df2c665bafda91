//! The cost of adding a manager with an empty disk while clients keep writing. The log no longer holds the whole
//! state, so the state is sent as a snapshot.

use super::cluster::{Cluster, Implementation, NEW_MEMBER};
use super::command::{MemberCommand, MemberStatus};
use super::load::write_at_rate;
use super::{ScratchDir, log_progress};
use crate::figure::{Figure, Samples, Stat};
use crate::load::{RequestRecord, longest_gap};
use anyhow::{Context, Result, ensure};
use rswarm_chaos::process::{peak_bytes, usage};
use std::time::{Duration, Instant};

/// The size of the state: 200 MB.
const KEYS: u64 = 200_000;
/// The size of each value.
const VALUE_BYTES: usize = 1000;
/// Writes per second while the new member joins.
const WRITES_PER_SECOND: u32 = 1000;
/// How long clients write before the new member is added, for comparison, and afterward.
const BASELINE_DURATION: Duration = Duration::from_secs(3);
/// How long the members may take until all have applied the same entries.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(20);

/// Measures `trials` times, each time on a new cluster.
pub async fn run(trials: usize) -> Result<Vec<Figure>> {
    let scratch = ScratchDir::new()?;
    let mut results = Measurements::default();
    for number in 1..=trials {
        let dir = scratch.0.join(number.to_string());
        trial(&dir, &mut results).await.with_context(|| format!("trial {number}"))?;
        // Each trial leaves almost a gigabyte.
        std::fs::remove_dir_all(&dir).with_context(|| format!("cannot remove {}", dir.display()))?;
    }
    Ok(results.figures())
}

/// The measurements of all trials.
#[derive(Default)]
struct Measurements {
    seconds: Samples,
    elections: Samples,
    before_p99: Samples,
    p50: Samples,
    p99: Samples,
    worst: Samples,
    gap: Samples,
    failed: Samples,
    leader_growth: Samples,
    new_member: Samples,
}

impl Measurements {
    fn figures(&self) -> Vec<Figure> {
        let of = |metric, description, of, samples: &Samples, unit| {
            Figure::new(metric, description, of, samples, unit)
        };
        let median = |metric, description, samples: &Samples, unit| {
            of(metric, description, Stat::Median, samples, unit)
        };
        let elections =
            of("raft.join.elections", "term changes during the join", Stat::Sum, &self.elections, "count");
        [
            median("raft.join.s", "200 MB, 1,000 writes/s: until the new member votes", &self.seconds, "s"),
            elections.map(|figure| figure.target("<=0")),
            of("raft.join.write.failed", "writes that failed meanwhile", Stat::Sum, &self.failed, "count"),
            median("raft.join.write.p50_ms", "write latency during the join", &self.p50, "ms"),
            median("raft.join.write.p99_ms", "write latency during the join", &self.p99, "ms"),
            median("raft.join.write.before_p99_ms", "write latency before the join", &self.before_p99, "ms"),
            of("raft.join.write.max_ms", "the slowest write during the join", Stat::Max, &self.worst, "ms"),
            of(
                "raft.join.write.gap_ms",
                "the longest time without a write meanwhile",
                Stat::Max,
                &self.gap,
                "ms",
            ),
            of(
                "raft.join.leader_grown_mb",
                "increase in the leader's peak memory",
                Stat::Max,
                &self.leader_growth,
                "MB",
            ),
            of(
                "raft.join.newcomer_peak_mb",
                "peak memory of the new member",
                Stat::Max,
                &self.new_member,
                "MB",
            ),
        ]
        .into_iter()
        .flatten()
        .collect()
    }
}

async fn trial(dir: &std::path::Path, results: &mut Measurements) -> Result<()> {
    let executable = std::env::current_exe().context("cannot find the current executable")?;
    let mut cluster = Cluster::start(Implementation::Rswarm, &executable, dir).await?;
    let leader = cluster.leader().await?;
    let filled =
        cluster.send_command(leader, &MemberCommand::Fill { keys: KEYS, bytes: VALUE_BYTES }).await?;
    ensure!(filled == [0.0], "the state could not be written: {filled:?}");
    let full = wait_until_converged(&mut cluster, 3).await?;
    ensure!(full.keys >= KEYS, "only {} keys were written", full.keys);

    let writes = write_at_rate(cluster.channels(64).await?, WRITES_PER_SECOND);
    tokio::time::sleep(BASELINE_DURATION).await;
    let pid = cluster.pid(leader).context("the leader has exited")?;
    let before = (usage(pid)?.rss_bytes, peak_bytes(pid)?);
    let addr = cluster.start_new_member(&executable, dir)?;
    let started_at = Instant::now();
    let took = cluster.send_command(leader, &MemberCommand::Add { number: NEW_MEMBER + 1, addr }).await?;
    let joined_at = Instant::now();
    let after = peak_bytes(pid)?;
    tokio::time::sleep(BASELINE_DURATION).await;
    let records = writes.records();
    let errors = writes.errors();
    drop(writes);
    for (message, count) in errors {
        log_progress(&format!("failed {count} times: {message}"));
    }

    let now = wait_until_converged(&mut cluster, 4).await?;
    let new_member = cluster.member_status(NEW_MEMBER).await?;
    ensure!(new_member.snapshot > 0, "the new member caught up without a snapshot: {new_member:?}");
    ensure!(new_member.keys == now.keys, "the new member has {} keys of {}", new_member.keys, now.keys);
    let elections = now.term.saturating_sub(full.term);
    let took = took.first().copied().unwrap_or_default() / 1000.0;
    let millis = |records: &[&RequestRecord]| -> Samples {
        records.iter().map(|record| (record.done - record.sent).as_secs_f64() * 1000.0).collect()
    };
    let records_between = |from: Instant, to: Instant| -> Vec<&RequestRecord> {
        records.iter().filter(|record| record.ok && record.sent >= from && record.sent < to).collect()
    };
    let baseline = millis(&records_between(started_at - BASELINE_DURATION, started_at));
    let join_latencies = millis(&records_between(started_at, joined_at));
    let at = |samples: &Samples, percent| samples.percentile(percent).unwrap_or_default();
    let busy: Vec<RequestRecord> = records.iter().filter(|record| record.sent < joined_at).copied().collect();
    let failed = records.iter().filter(|record| !record.ok).count();
    log_progress(&format!(
        "joined after {took:.2} s; {elections} elections; {} writes meanwhile, p50 {:.2} ms, p99 {:.2} ms, worst {:.0} \
         ms ({failed} failed); before: p99 {:.2} ms; leader {:.0} MB, at most {:.0} MB",
        join_latencies.count(),
        at(&join_latencies, 50),
        at(&join_latencies, 99),
        at(&join_latencies, 100),
        at(&baseline, 99),
        before.0 as f64 / 1e6,
        after as f64 / 1e6,
    ));
    results.seconds.push(took);
    results.elections.push(elections as f64);
    results.before_p99.push(at(&baseline, 99));
    results.p50.push(at(&join_latencies, 50));
    results.p99.push(at(&join_latencies, 99));
    results.worst.push(at(&join_latencies, 100));
    results.gap.push(longest_gap(&busy, started_at).unwrap_or_default().as_secs_f64() * 1000.0);
    results.failed.push(failed as f64);
    results.leader_growth.push(after.saturating_sub(before.1) as f64 / 1e6);
    let pid = cluster.pid(NEW_MEMBER).context("the new member has exited")?;
    results.new_member.push(peak_bytes(pid)? as f64 / 1e6);
    Ok(())
}

/// Waits until all `members` know of each other and have applied the same entries.
async fn wait_until_converged(cluster: &mut Cluster, members: usize) -> Result<MemberStatus> {
    let deadline = Instant::now() + CONVERGENCE_TIMEOUT;
    loop {
        let mut statuses = Vec::new();
        for at in 0..members {
            statuses.push(cluster.member_status(at).await?);
        }
        let first = statuses[0];
        let matches_first = |member_status: &MemberStatus| {
            member_status.voters == members as u64
                && member_status.applied == first.applied
                && member_status.term == first.term
        };
        if first.leader > 0 && statuses.iter().all(matches_first) {
            return Ok(first);
        }
        ensure!(Instant::now() < deadline, "the members did not converge: {statuses:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
