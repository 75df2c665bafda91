//! The Raft log compared with etcd: three members each on loopback, with the same client, a sync for every write,
//! and mutual TLS. The two are measured alternately, and the result is their ratio within a round.

mod cluster;
mod command;
pub mod elections;
pub mod join;
mod kv;
mod load;
pub mod member;

use super::figure::{Figure, Samples, Stat};
use super::{log_progress, machine};
use anyhow::{Context, Result};
use cluster::{Cluster, Implementation};
use load::{Operation, Outcome, Window};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The duration of each measurement.
const WINDOW: Window = Window { warm_up: Duration::from_millis(500), measured: Duration::from_secs(2) };
/// The number of writers within the leader's process.
const IN_PROCESS_WRITERS: usize = 256;

/// A measurement that is made with both clusters.
struct Workload {
    operation: Operation,
    clients: usize,
    description: &'static str,
    ratio: &'static str,
    target: &'static str,
    ours: &'static str,
    theirs: &'static str,
}

const WORKLOADS: [Workload; 4] = [
    Workload {
        operation: Operation::Write,
        clients: 1,
        description: "writes, 1 client",
        ratio: "raft.write.ratio.c1",
        target: ">=1.4",
        ours: "raft.write.per_s.c1",
        theirs: "etcd.write.per_s.c1",
    },
    Workload {
        operation: Operation::Write,
        clients: 64,
        description: "writes, 64 clients",
        ratio: "raft.write.ratio.c64",
        target: ">=2.5",
        ours: "raft.write.per_s.c64",
        theirs: "etcd.write.per_s.c64",
    },
    Workload {
        operation: Operation::Write,
        clients: 256,
        description: "writes, 256 clients",
        ratio: "raft.write.ratio.c256",
        target: ">=3",
        ours: "raft.write.per_s.c256",
        theirs: "etcd.write.per_s.c256",
    },
    Workload {
        operation: Operation::Read,
        clients: 64,
        description: "linearizable reads at the leader, 64 clients",
        ratio: "raft.read.ratio.c64",
        target: ">=2.2",
        ours: "raft.read.per_s.c64",
        theirs: "etcd.read.per_s.c64",
    },
];

/// Both rates of each round, and their ratio.
#[derive(Default)]
struct Comparison {
    ours: Samples,
    theirs: Samples,
    ratio: Samples,
}

impl Comparison {
    fn record(&mut self, rswarm: &Outcome, etcd: Option<&Outcome>) {
        self.ours.push(rswarm.per_second);
        if let Some(etcd) = etcd.filter(|etcd| etcd.per_second > 0.0) {
            self.theirs.push(etcd.per_second);
            self.ratio.push(rswarm.per_second / etcd.per_second);
        }
    }
}

/// A directory that is removed when the benchmark ends, even if it fails.
pub struct ScratchDir(pub PathBuf);

impl ScratchDir {
    /// Creates an empty directory, and prints details of the machine and its disk.
    ///
    /// # Errors
    /// If it cannot be created or written.
    pub fn new() -> Result<Self> {
        // `/var/tmp` outlives a restart, so it is on a disk, where a sync takes its real time.
        let base = Path::new("/var/tmp");
        let base = if base.is_dir() { base.to_owned() } else { std::env::temp_dir() };
        let path = base.join(format!("rswarm-bench-raft-{}", std::process::id()));
        std::fs::create_dir(&path).with_context(|| format!("cannot create {}", path.display()))?;
        let scratch = Self(path);
        machine::facts(&scratch.0)?.iter().for_each(|fact| log_progress(fact));
        Ok(scratch)
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// Measures `rounds` times.
///
/// # Errors
/// If a cluster cannot be started, or loses its leader while it is measured.
pub async fn run(rounds: usize) -> Result<Vec<Figure>> {
    let scratch = ScratchDir::new()?;
    let executable = std::env::current_exe().context("cannot find the current executable")?;
    let etcd = find_etcd();
    let mut rswarm_cluster = Cluster::start(Implementation::Rswarm, &executable, &scratch.0).await?;
    let baseline = match &etcd {
        Some(etcd) => Some((
            Cluster::start(Implementation::EtcdTls, etcd, &scratch.0).await?,
            Cluster::start(Implementation::EtcdPlain, etcd, &scratch.0).await?,
        )),
        None => None,
    };

    let mut comparisons: [Comparison; WORKLOADS.len()] = Default::default();
    let mut in_process = Comparison::default();
    for round in 1..=rounds {
        for (workload, comparison) in WORKLOADS.iter().zip(&mut comparisons) {
            // The order changes from round to round, so that neither cluster always runs on the warmer
            // machine.
            let second = match (&baseline, round % 2) {
                (Some((secure, _)), 0) => Some(measure(secure, workload.operation, workload.clients).await?),
                _ => None,
            };
            let first = measure(&rswarm_cluster, workload.operation, workload.clients).await?;
            let second = match (&baseline, second) {
                (Some((secure, _)), None) => {
                    Some(measure(secure, workload.operation, workload.clients).await?)
                }
                (_, second) => second,
            };
            report(round, workload.description, &first, second.as_ref());
            comparison.record(&first, second.as_ref());
        }
        let second = match &baseline {
            Some((_, plain)) => Some(measure(plain, Operation::Write, IN_PROCESS_WRITERS).await?),
            None => None,
        };
        let first = rswarm_cluster.propose(IN_PROCESS_WRITERS, WINDOW).await?;
        report(
            round,
            "writes, 256 writers within the leader, compared with etcd without TLS",
            &first,
            second.as_ref(),
        );
        in_process.record(&first, second.as_ref());
    }
    Ok(figures(&comparisons, &in_process))
}

async fn measure(cluster: &Cluster, operation: Operation, clients: usize) -> Result<Outcome> {
    load::run_clients(&cluster.channels(clients).await?, operation, clients, WINDOW).await
}

fn report(round: usize, description: &str, rswarm: &Outcome, etcd: Option<&Outcome>) {
    let render = |outcome: &Outcome| {
        let failed = match outcome.failed {
            0 => String::new(),
            failed => format!(", {failed} FAILED"),
        };
        let Outcome { per_second, p50_ms, p99_ms, .. } = outcome;
        format!("{per_second:.0}/s (p50 {p50_ms:.2} ms, p99 {p99_ms:.2} ms{failed})")
    };
    let etcd = etcd.map_or_else(|| "not measured".into(), render);
    log_progress(&format!("round {round}, {description}: rswarm {}, etcd {etcd}", render(rswarm)));
}

fn figures(comparisons: &[Comparison], in_process: &Comparison) -> Vec<Figure> {
    let median = |metric, description, samples: &Samples, unit| {
        Figure::new(metric, description, Stat::Median, samples, unit)
    };
    let mut figures = Vec::new();
    for (workload, comparison) in WORKLOADS.iter().zip(comparisons) {
        let ratio = median(workload.ratio, workload.description, &comparison.ratio, "x");
        figures.extend(ratio.map(|figure| figure.target(workload.target)));
        figures.extend(median(workload.ours, "rswarm", &comparison.ours, "/s"));
        figures.extend(median(workload.theirs, "etcd", &comparison.theirs, "/s"));
    }
    let ratio = median(
        "raft.inproc.ratio.c256",
        "writes, 256 writers within the leader, compared with etcd without TLS",
        &in_process.ratio,
        "x",
    );
    figures.extend(ratio.map(|figure| figure.target(">=6")));
    figures.extend(median("raft.inproc.per_s.c256", "rswarm", &in_process.ours, "/s"));
    figures.extend(median("etcd.plain.write.per_s.c256", "etcd", &in_process.theirs, "/s"));
    figures
}

/// The path of etcd, if it is installed. Prints its version, or that it is not installed.
fn find_etcd() -> Option<PathBuf> {
    let Some(etcd) = machine::find_binary("etcd") else {
        log_progress("etcd: not measured (not installed; on Debian: apt-get install etcd-server)");
        return None;
    };
    let version = Command::new(&etcd).arg("--version").output().ok();
    let version = version.map(|output| String::from_utf8_lossy(&output.stdout).into_owned());
    let first = version.as_deref().and_then(|text| text.lines().next()).unwrap_or("of unknown version");
    log_progress(&format!("etcd: {} ({first}), three members with its default settings", etcd.display()));
    Some(etcd)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(per_second: f64) -> Outcome {
        Outcome { per_second, ..Outcome::default() }
    }

    #[test]
    fn ratios_are_computed_within_each_round() {
        let mut comparisons: [Comparison; WORKLOADS.len()] = Default::default();
        for (ours, theirs) in [(30.0, 10.0), (8.0, 4.0), (100.0, 10.0)] {
            comparisons[0].record(&outcome(ours), Some(&outcome(theirs)));
        }
        let figures = figures(&comparisons, &Comparison::default());
        let ratio = &figures[0];
        assert_eq!((ratio.goal, ratio.value, ratio.n), ("raft.write.ratio.c1", 3.0, 3));
        assert_eq!(ratio.met(), Some(true));
    }

    #[test]
    fn without_etcd_there_are_rates_and_no_ratios() {
        let mut comparisons: [Comparison; WORKLOADS.len()] = Default::default();
        comparisons[2].record(&outcome(5.0), None);
        let figures = figures(&comparisons, &Comparison::default());
        let goals: Vec<&str> = figures.iter().map(|figure| figure.goal).collect();
        assert_eq!(goals, ["raft.write.per_s.c256"]);
    }
}
