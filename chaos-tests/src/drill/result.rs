//! The results of a drill: JSON lines, a human-readable verdict, and a timeline for charts.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::load::RequestRecord;
use crate::lab::Lab;

/// One measured result.
#[derive(Debug, Clone, Serialize)]
pub struct Measurement {
    /// Its name: the drill's, a dot, and what was measured.
    pub goal: String,
    /// The value, in `unit`.
    pub value: f64,
    /// `ms`, `count`, `percent`.
    pub unit: &'static str,
    /// The value that should not be exceeded.
    pub target: Option<f64>,
    /// The value above which the drill fails. A busy machine may miss targets, but guarantees must hold on any
    /// machine.
    pub limit: Option<f64>,
    /// The seed of the drill's random choices.
    pub seed: u64,
    /// The commit of the sources, if the drill was run from them.
    pub commit: String,
}

/// An event, at a time from the drill's beginning.
#[derive(Debug, Clone, Serialize)]
pub struct TimelineEvent {
    /// When, in milliseconds.
    pub at_ms: u64,
    /// Its description.
    #[serde(rename = "words")]
    pub message: String,
    /// Whether this is the fault injection, which charts mark.
    #[serde(rename = "harm")]
    pub is_fault: bool,
}

/// The cluster at one moment.
#[derive(Debug, Clone, Serialize)]
pub struct Sample {
    /// When, in milliseconds.
    pub at_ms: u64,
    /// The term of the replicated log.
    pub term: u64,
    /// How many tasks of the service run on each node.
    pub tasks: BTreeMap<String, u32>,
}

/// Whether a drill stayed within its limits, which decides the exit code. People are shown the [`Outcome`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// No check failed and no limit was exceeded, though targets may have been missed.
    Passed,
    /// The guarantee was violated or could not be tested, with one sentence per reason.
    Failed(Vec<String>),
}

/// How a drill ended, for people.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// It met all targets.
    Passed,
    /// It stayed within its limits, but missed this many targets.
    Missed(usize),
    /// See [`Verdict::Failed`].
    Failed,
}

impl Outcome {
    /// The outcome of a drill with these results.
    pub fn new<'a>(has_failed: bool, results: impl Iterator<Item = &'a Distribution>) -> Self {
        match results.filter(|measured| measured.met() == Some(false)).count() {
            _ if has_failed => Self::Failed,
            0 => Self::Passed,
            missed => Self::Missed(missed),
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Passed => write!(f, "passed"),
            Self::Missed(1) => write!(f, "MISSED 1 target"),
            Self::Missed(count) => write!(f, "MISSED {count} targets"),
            Self::Failed => write!(f, "FAILED"),
        }
    }
}

/// The whole result of a drill.
#[derive(Debug, Clone, Serialize)]
#[allow(missing_docs, reason = "the fields are self-explanatory")]
pub struct Report {
    pub drill: &'static str,
    pub promise: &'static str,
    pub rounds: u32,
    pub verdict: Verdict,
    /// The machine on which the drill was run.
    pub machine: String,
    /// The measured values.
    pub lines: Vec<Measurement>,
    /// The events.
    pub timeline: Vec<TimelineEvent>,
    /// The cluster over time.
    pub samples: Vec<Sample>,
    /// Requests, by their path: when they were sent, how long they took, in milliseconds, and whether they
    /// succeeded.
    pub requests: BTreeMap<&'static str, Vec<(u64, f64, bool)>>,
    /// The error messages of failed requests, with their counts.
    pub errors: BTreeMap<String, usize>,
}

/// The values measured for one result, in all rounds.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Distribution {
    /// Sorted.
    values: Vec<f64>,
    /// See [`Measurement::unit`].
    pub unit: String,
    /// See [`Measurement::target`].
    pub target: Option<f64>,
}

impl Distribution {
    pub fn add(&mut self, value: f64, unit: &str, target: Option<f64>) {
        let index = self.values.partition_point(|existing| *existing <= value);
        self.values.insert(index, value);
        self.unit = unit.to_owned();
        self.target = target;
    }

    pub fn count(&self) -> usize {
        self.values.len()
    }

    /// The nearest-rank percentile, or 0 if there are no values.
    pub fn percentile(&self, percent: usize) -> f64 {
        let rank = (self.values.len() * percent).div_ceil(100).max(1);
        self.values.get(rank - 1).copied().unwrap_or(0.0)
    }

    /// Whether the target was met: by all values or, for durations, by the 99th percentile. `None` without a target.
    pub fn met(&self) -> Option<bool> {
        let percent = if self.unit == "ms" { 99 } else { 100 };
        self.target.map(|target| self.percentile(percent) <= target)
    }
}

/// Rounded to two decimal places.
pub fn rounded(value: f64) -> f64 {
    (value * 100.0).round() / 100.0
}

impl Report {
    /// The results in the order in which they were first measured.
    pub fn results(&self) -> Vec<(&str, Distribution)> {
        let mut distributions: Vec<(&str, Distribution)> = Vec::new();
        for line in &self.lines {
            let position = distributions.iter().position(|(goal, _)| *goal == line.goal);
            let index = position.unwrap_or_else(|| {
                distributions.push((&line.goal, Distribution::default()));
                distributions.len() - 1
            });
            distributions[index].1.add(line.value, line.unit, line.target);
        }
        distributions
    }

    /// Whether a check failed or a limit was exceeded.
    pub fn has_failed(&self) -> bool {
        self.verdict != Verdict::Passed
    }

    /// How the drill ended.
    pub fn outcome(&self) -> Outcome {
        Outcome::new(self.has_failed(), self.results().iter().map(|(_, measured)| measured))
    }
}

/// How a soak ended. It stops at its first failure.
pub fn soak_summary(reports: &[Report]) -> String {
    if reports.iter().any(Report::has_failed) {
        return "the last one failed".to_owned();
    }
    match reports.iter().filter(|report| report.outcome() != Outcome::Passed).count() {
        0 => "all passed".to_owned(),
        missed => format!("{missed} MISSED a target"),
    }
}

/// Requests in the form of a report.
pub fn request_rows(records: &[RequestRecord]) -> Vec<(u64, f64, bool)> {
    let mut request_rows: Vec<_> = records
        .iter()
        .map(|record| {
            (millis(record.at), (record.elapsed.as_secs_f64() * 10_000.0).round() / 10.0, record.ok)
        })
        .collect();
    request_rows.sort_by_key(|(at, ..)| *at);
    request_rows
}

pub fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// The human-readable form: the verdict, the measurements, and the reasons for a failure.
impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}: {}", self.drill, self.outcome())?;
        writeln!(f, "  promise: {}", self.promise)?;
        for (metric, measured) in &self.results() {
            let name = metric.strip_prefix(self.drill).unwrap_or(metric).trim_start_matches('.');
            write!(f, "  {name:<28} {:>10} {:<8}", rounded(measured.percentile(50)), measured.unit)?;
            if measured.count() > 1 {
                let max = rounded(measured.percentile(100));
                write!(f, "{max} at most in {} ", measured.count())?;
            }
            match (measured.target, measured.met()) {
                (Some(target), Some(true)) => writeln!(f, "at most {target}: met")?,
                (Some(target), _) => writeln!(f, "at most {target}: MISSED")?,
                (None, _) => writeln!(f)?,
            }
        }
        for (message, count) in &self.errors {
            writeln!(f, "  {count} requests failed: {message}")?;
        }
        if let Verdict::Failed(reasons) = &self.verdict {
            for reason in reasons {
                writeln!(f, "  because: {reason}")?;
            }
        }
        Ok(())
    }
}

/// This machine, its load before the drill, and the kind of this build: measured times depend on all of these.
pub fn machine() -> String {
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let kernel = nix::sys::utsname::uname().map(|names| names.release().to_string_lossy().into_owned());
    let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let load: f64 = load.split(' ').next().and_then(|load| load.parse().ok()).unwrap_or(0.0);
    let busy = if load < cpus as f64 { "not busy before" } else { "busy with other things" };
    let build = if cfg!(debug_assertions) { "debug build" } else { "release build" };
    format!("{cpus} CPUs, Linux {}, {busy}, {build}", kernel.unwrap_or_default())
}

/// Like [`machine`], plus the lab's backend if its nodes do not run this binary on the host kernel.
pub fn machine_of(lab: &Lab) -> String {
    let program = lab.program().unwrap_or_default();
    let own = std::env::current_exe().is_ok_and(|own| own == program);
    let runs = match program.file_name() {
        Some(name) if !own => format!(", nodes run `{}`", name.display()),
        _ => String::new(),
    };
    let kernel = match (lab.backend().is_ok_and(|backend| backend.is_vm()), lab.timeout_factor().unwrap_or(1))
    {
        (false, _) => String::new(),
        (true, 1) => ", nodes with a kernel of their own".to_owned(),
        (true, time_scale) => {
            format!(", nodes on emulated CPUs that may take {time_scale} times longer")
        }
    };
    format!("{}{runs}{kernel}", machine())
}

/// The commit of the sources in the current directory, or `unknown`.
pub fn commit() -> String {
    let read = |path: &Path| std::fs::read_to_string(path).ok().map(|text| text.trim().to_owned());
    let cwd = std::env::current_dir().unwrap_or_default();
    let found = cwd.ancestors().map(|path| path.join(".git")).find(|path| path.exists()).and_then(|git| {
        let git_dir = if git.is_dir() { git } else { read(&git)?.strip_prefix("gitdir: ")?.into() };
        // A linked worktree shares the refs of the main one.
        let common =
            read(&git_dir.join("commondir")).map_or_else(|| git_dir.clone(), |common| git_dir.join(common));
        let head = read(&git_dir.join("HEAD"))?;
        let Some(name) = head.strip_prefix("ref: ") else { return Some(head) };
        read(&common.join(name)).or_else(|| {
            let packed = read(&common.join("packed-refs"))?;
            packed.lines().find_map(|line| Some(line.strip_suffix(name)?.trim().to_owned()))
        })
    });
    found.map_or_else(|| "unknown".to_owned(), |commit| commit.chars().take(12).collect())
}
