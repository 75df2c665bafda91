//! Write downtime after the leader is killed, powered off or stopped gracefully.
//!
//! Writes and reads flow steadily through the other managers. The result is the longest time between two
//! acknowledged writes, which is at most one interval longer than the time from the leader's failure to the next
//! write. No acknowledged write may be missing afterward, and no read may return a state that could not have
//! existed.

use super::figure::{Figure, Samples, Stat};
use super::load::{RequestStream, labels_with_prefix, longest_gap};
use super::{log_progress, testbed::Testbed};
use anyhow::{Context, Result, ensure};
use rswarm_chaos::drill::History;
use rswarm_chaos::lab::Lab;
use rswarm_proto::v1 as pb;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long writes may fail before the benchmark gives up.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause between the cluster's recovery and the next failure.
const TRIAL_PAUSE: Duration = Duration::from_millis(500);

/// The prefix of the labels that are written.
const LABEL_PREFIX: &str = "bench-";

/// How the leader is taken down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// `kill -9` of the daemon. The kernel closes its connections.
    Killed,
    /// The machine loses power, so its connections are not closed.
    Off,
    /// SIGTERM to the daemon, which hands over its leadership.
    Asked,
}

impl Failure {
    pub const ALL: &[Self] = &[Self::Killed, Self::Off, Self::Asked];

    fn description(self) -> &'static str {
        match self {
            Self::Killed => "kill -9 of the leader",
            Self::Off => "power off of the leader",
            Self::Asked => "SIGTERM of the leader",
        }
    }
}

/// The results of one failover.
struct Trial {
    /// Milliseconds without a write.
    gap: f64,
    /// Writes that failed.
    rejected: usize,
    /// Writes that were acknowledged.
    acknowledged: usize,
    /// Acknowledged writes that were missing afterward.
    lost: usize,
    /// Reads that violate linearizability.
    violations: usize,
    /// The label that is retained, and checked again after all trials.
    retained: String,
}

/// The totals of all trials.
#[derive(Default)]
struct Totals {
    acknowledged: Samples,
    lost: Samples,
    violations: Samples,
    retained: BTreeSet<String>,
}

impl Totals {
    fn record(&mut self, trial: Trial) {
        self.acknowledged.push(trial.acknowledged as f64);
        self.lost.push(trial.lost as f64);
        self.violations.push(trial.violations as f64);
        self.retained.insert(trial.retained);
    }

    fn figures(&self) -> impl Iterator<Item = Figure> {
        let count =
            |metric, description, samples| Figure::new(metric, description, Stat::Sum, samples, "count");
        let lost =
            count("raft.leader_loss.lost", "acknowledged writes that were lost, all trials", &self.lost);
        let violations = count(
            "raft.leader_loss.not_linearizable",
            "reads that violate linearizability, all trials",
            &self.violations,
        );
        let acknowledged =
            count("raft.leader_loss.acknowledged", "writes that were acknowledged", &self.acknowledged);
        let expect_zero = |figure: Option<Figure>| figure.map(|figure| figure.target("<=0"));
        [expect_zero(lost), expect_zero(violations), acknowledged].into_iter().flatten()
    }
}

/// Takes the leader down in each of these ways, `trials` times each.
pub async fn run(testbed: &Testbed, failures: &[Failure], trials: usize) -> Result<Vec<Figure>> {
    let mut figures = Vec::new();
    let mut totals = Totals::default();
    for failure in failures {
        let message = failure.description();
        let mut gaps = Samples::default();
        let mut rejected = Samples::default();
        for number in 1..=trials {
            let prefix = format!("{LABEL_PREFIX}{failure:?}-{number}-").to_lowercase();
            let trial = trial(testbed, *failure, &prefix)
                .await
                .with_context(|| format!("{message}, trial {number}"))?;
            log_progress(&format!(
                "{message}, {number} of {trials}: no write for {:.0} ms, {} acknowledged, {} rejected, {} lost, {} not \
                 linearizable",
                trial.gap, trial.acknowledged, trial.rejected, trial.lost, trial.violations
            ));
            gaps.push(trial.gap);
            rejected.push(trial.rejected as f64);
            totals.record(trial);
        }
        figures.extend(figures_of(*failure, &gaps, &rejected));
    }
    let present = read_labels(testbed, LABEL_PREFIX).await.context("after the last trial")?;
    let missing = totals.retained.difference(&present).count();
    if missing > 0 {
        log_progress(&format!(
            "{missing} labels existed after their trial, but are missing after the last one"
        ));
    }
    totals.lost.push(missing as f64);
    figures.extend(totals.figures());
    Ok(figures)
}

fn figures_of(failure: Failure, gaps: &Samples, rejected: &Samples) -> impl Iterator<Item = Figure> + use<> {
    let of = |metric, description, of, target: Option<&'static str>| {
        let figure = Figure::new(metric, description, of, gaps, "ms");
        figure.map(|figure| target.map_or(figure.clone(), |target| figure.target(target)))
    };
    let new = match failure {
        Failure::Killed => [
            of("raft.failover.p50_ms", "leader killed: time without a write", Stat::Median, Some("<=750")),
            of("raft.failover.p99_ms", "the same, 99th percentile", Stat::P99, Some("<=1000")),
        ],
        Failure::Off => [
            of("raft.failover.off.p50_ms", "leader powered off: time without a write", Stat::Median, None),
            of("raft.failover.off.p99_ms", "the same, 99th percentile", Stat::P99, None),
        ],
        Failure::Asked => [
            of(
                "raft.handover.gap_ms",
                "leader stopped gracefully: time without a write",
                Stat::Median,
                Some("<=50"),
            ),
            Figure::new(
                "raft.handover.refused",
                "writes rejected during the handover, all trials",
                Stat::Sum,
                rejected,
                "count",
            ),
        ],
    };
    new.into_iter().flatten()
}

async fn trial(testbed: &Testbed, failure: Failure, prefix: &str) -> Result<Trial> {
    let leader = testbed.wait_until_healthy().await?;
    tokio::time::sleep(TRIAL_PAUSE).await;
    let mut clients = Vec::new();
    for survivor in testbed.managers().iter().filter(|name| **name != leader) {
        clients.push(testbed.client(survivor).await?);
    }
    let nodes: Vec<String> =
        testbed.names().iter().map(|name| testbed.id(name).map(str::to_owned)).collect::<Result<_>>()?;
    let history = Arc::new(History::default());
    let writes = RequestStream::writes(clients.clone(), nodes.clone(), prefix.to_owned(), history.clone());
    let reads = RequestStream::reads(clients, prefix.to_owned(), history.clone());
    writes.wait_for_successes(Instant::now(), 50, WAIT_TIMEOUT).await.context("before the failure")?;

    let failed_at = Instant::now();
    testbed
        .with_lab(&leader, move |lab, leader| match failure {
            Failure::Killed => lab.daemon_kill(leader),
            Failure::Off => lab.kill(leader),
            Failure::Asked => lab.daemon_stop(leader),
        })
        .await?;
    writes.wait_for_successes(Instant::now(), 50, WAIT_TIMEOUT).await.context("after the failure")?;
    reads.wait_for_successes(Instant::now(), 5, WAIT_TIMEOUT).await.context("reads after the failure")?;

    let records = writes.records();
    for (message, count) in writes.errors().into_iter().chain(reads.errors()) {
        log_progress(&format!("rejected {count} times: {message}"));
    }
    drop((writes, reads));
    let start = if failure == Failure::Off { Lab::start } else { Lab::daemon_start };
    testbed.with_lab(&leader, start).await?;
    let gap = longest_gap(&records, failed_at).context("nothing was written after the failure")?;

    let (acknowledged, read_count) = history.counts();
    ensure!(read_count > 0, "nothing was read");
    let last = read_labels(testbed, prefix).await.context("after the trial")?;
    let lost = history.lost(&last);
    let violations = history.violations();
    for message in lost.iter().map(|name| format!("lost: {name}")).chain(violations.clone()) {
        log_progress(&message);
    }
    let retained = history.newest().context("nothing was acknowledged")?;
    remove_labels(testbed, &nodes, prefix, &retained).await?;
    Ok(Trial {
        gap: gap.as_secs_f64() * 1000.0,
        rejected: records.iter().filter(|record| !record.ok && record.done >= failed_at).count(),
        acknowledged,
        lost: lost.len(),
        violations: violations.len(),
        retained,
    })
}

/// The labels that begin with `prefix`, read once the whole cluster is up.
async fn read_labels(testbed: &Testbed, prefix: &str) -> Result<BTreeSet<String>> {
    let mut client = testbed.client(&testbed.wait_until_healthy().await?).await?;
    Ok(labels_with_prefix(&client.nodes().await?.nodes, prefix))
}

/// Removes the labels that begin with `prefix`, except `retained`, so that nodes do not grow from trial to trial.
async fn remove_labels(testbed: &Testbed, nodes: &[String], prefix: &str, retained: &str) -> Result<()> {
    let mut client = testbed.client(&testbed.wait_until_healthy().await?).await?;
    let all_nodes = client.nodes().await?.nodes;
    for id in nodes {
        let node: Vec<pb::Node> = all_nodes.iter().filter(|node| node.id == *id).cloned().collect();
        let labels_rm =
            labels_with_prefix(&node, prefix).into_iter().filter(|label| label != retained).collect();
        let request = pb::UpdateNodeRequest { node: id.clone(), labels_rm, ..Default::default() };
        client.control.update_node(request).await.context("cannot remove labels")?;
    }
    Ok(())
}
