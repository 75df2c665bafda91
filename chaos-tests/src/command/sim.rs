//! `rswarm sim run|search`: deterministic simulation of the whole control plane.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::PoisonError;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::world::{self, Options, Outcome, Replay, Shrunk, Verdict};
use anyhow::{Context, Result, bail};
use clap::{Args, Subcommand};

/// The directory of regression seeds, relative to the repository root.
const SEEDS_DIR: &str = "chaos-tests/tests/seeds";
/// The interval between progress lines.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Run the control plane in a deterministic simulator
///
/// Each run creates a cluster, simulates user operations while injecting faults, repairs the cluster, and checks
/// every invariant at every step. The seed determines the whole run. Nothing on this machine is changed.
#[derive(Debug, Args)]
pub struct Command {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Run one seed; if it fails, shrink it to a minimal reproduction
    Run(Run),
    /// Run many seeds and save those that fail
    Search(Search),
}

#[derive(Debug, Args)]
struct Run {
    /// Seed to run: a number, or a quoted line from a seeds file
    #[arg(long, value_name = "SEED")]
    seed: Replay,
    #[command(flatten)]
    faults: FaultArgs,
}

#[derive(Debug, Args)]
struct Search {
    /// Seeds to run
    #[arg(long, value_name = "A..B", default_value = "0..1000", value_parser = parse_seeds)]
    seeds: Range<u64>,
    #[command(flatten)]
    faults: FaultArgs,
    /// Stop after this many failures
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    failures: u32,
    /// Number of parallel runs [default: the number of CPUs]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=256))]
    jobs: Option<u16>,
    /// Directory to save failures in [default: chaos-tests/tests/seeds if it exists, else the current directory]
    #[arg(long, value_name = "DIRECTORY")]
    keep: Option<PathBuf>,
}

#[derive(Debug, Args)]
struct FaultArgs {
    /// Duration of fault injection, in simulated minutes [default: 2]
    #[arg(long, value_parser = parse_minutes)]
    minutes: Option<f64>,
    /// Maximum number of runs to spend shrinking a failure; 0 disables shrinking
    #[arg(long, default_value_t = 300)]
    shrink: u32,
}

fn parse_minutes(text: &str) -> Result<f64, String> {
    let minutes = text.parse::<f64>().ok().filter(|minutes| (0.01..=10_000.0).contains(minutes));
    minutes.ok_or_else(|| "expected a number from 0.01 to 10000".into())
}

fn parse_seeds(text: &str) -> Result<Range<u64>, String> {
    let (from, to) = text.split_once("..").ok_or("expected FROM..TO, for example 0..1000")?;
    let number = |text: &str| text.parse::<u64>().map_err(|_| format!("`{text}` is not a seed"));
    let range = number(from)?..number(to)?;
    if range.is_empty() { Err("the range is empty".into()) } else { Ok(range) }
}

impl FaultArgs {
    fn options(&self) -> Options {
        let default = Options::default();
        let fault_duration =
            self.minutes.map_or(default.fault_duration, |minutes| Duration::from_secs_f64(minutes * 60.0));
        Options { fault_duration, ..default }
    }
}

impl Command {
    /// Runs the command. The exit code is nonzero if any run fails.
    pub fn run(self, out: &mut impl Write) -> Result<ExitCode> {
        // A panic in a run is reported as a failure of that run.
        std::panic::set_hook(Box::new(|_| ()));
        let passed = match self.verb {
            Verb::Run(run) => run.run(out)?,
            Verb::Search(search) => search.run(out)?,
        };
        Ok(if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}

impl Run {
    fn run(self, out: &mut impl Write) -> Result<bool> {
        let mut replay = self.seed;
        if self.faults.minutes.is_some() {
            replay.options.fault_duration = self.faults.options().fault_duration;
        }
        let start = Instant::now();
        let outcome = world::run(replay.seed, &replay.options);
        writeln!(
            out,
            "{} events, {} log entries, {} faults and {} user operations in {:.1?} simulated, {:.2?} real; trace {:016x}",
            outcome.steps,
            outcome.entries,
            outcome.faults,
            outcome.user_requests,
            outcome.simulated,
            start.elapsed(),
            outcome.trace_hash,
        )?;
        if outcome.passed() {
            writeln!(out, "{outcome}")?;
            return Ok(true);
        }
        let minimal = shrink_failure(&replay, outcome, self.faults.shrink);
        print_failure(&minimal, out)?;
        Ok(false)
    }
}

/// Returns a smaller run with the same failure, or the original run if there is none.
fn shrink_failure(replay: &Replay, outcome: Outcome, runs_max: u32) -> Shrunk {
    let original = Shrunk { replay: replay.clone(), outcome, runs: 1 };
    if runs_max == 0 {
        return original;
    }
    eprintln!("seed {} fails; looking for a smaller run that fails the same way", replay.seed);
    world::shrink(replay, runs_max).unwrap_or(original)
}

fn print_failure(minimal: &Shrunk, out: &mut impl Write) -> Result<()> {
    let Shrunk { replay, outcome, runs } = minimal;
    writeln!(out, "\nSmallest failing run ({runs} tried). Faults and operations:")?;
    for action in &outcome.actions {
        writeln!(out, "  {action}")?;
    }
    writeln!(out, "Last events:")?;
    writeln!(out, "{outcome}")?;
    Ok(writeln!(out, "  replay:   rswarm sim run --seed \"{replay}\"")?)
}

impl Search {
    fn run(self, out: &mut impl Write) -> Result<bool> {
        let keep = self.keep.clone().unwrap_or_else(|| {
            let default = PathBuf::from(SEEDS_DIR);
            if default.is_dir() { default } else { PathBuf::from(".") }
        });
        if !keep.is_dir() {
            bail!(
                "cannot save failures in {}: not a directory; create it, or choose another with --keep",
                keep.display()
            );
        }
        let start = Instant::now();
        let totals = self.search(start);
        let hours = Duration::from_millis(totals.simulated.load(Ordering::Relaxed)).as_secs_f64() / 3600.0;
        writeln!(
            out,
            "{} runs, {hours:.1} simulated hours in {:.1?}, {} failed",
            totals.runs.load(Ordering::Relaxed),
            start.elapsed(),
            totals.failed.lock().unwrap_or_else(PoisonError::into_inner).len(),
        )?;
        let failed = totals.failed.into_inner().unwrap_or_else(PoisonError::into_inner);
        let passed = failed.is_empty();
        for (seed, outcome) in failed {
            let replay = Replay { seed, options: self.faults.options() };
            let minimal = shrink_failure(&replay, outcome, self.faults.shrink);
            print_failure(&minimal, out)?;
            let path = save_failure(&keep, &minimal)?;
            writeln!(out, "  saved to: {}", path.display())?;
        }
        Ok(passed)
    }

    fn search(&self, start: Instant) -> Totals {
        let totals = Totals { next: AtomicU64::new(self.seeds.start), ..Totals::default() };
        let options = self.faults.options();
        let jobs = self
            .jobs
            .map_or_else(|| std::thread::available_parallelism().map_or(1, usize::from), usize::from);
        std::thread::scope(|scope| {
            for _ in 0..jobs {
                scope.spawn(|| {
                    while !totals.should_stop.load(Ordering::Relaxed) {
                        let seed = totals.next.fetch_add(1, Ordering::Relaxed);
                        if seed >= self.seeds.end {
                            return;
                        }
                        totals.count(world::run(seed, &options), self.failures);
                    }
                });
            }
            let mut last_progress = start;
            while totals.runs.load(Ordering::Relaxed) < self.seeds.end - self.seeds.start
                && !totals.should_stop.load(Ordering::Relaxed)
            {
                std::thread::park_timeout(Duration::from_millis(20));
                if last_progress.elapsed() >= PROGRESS_INTERVAL {
                    last_progress = Instant::now();
                    let runs = totals.runs.load(Ordering::Relaxed);
                    let rate = runs as f64 * 60.0 / start.elapsed().as_secs_f64();
                    let _ = writeln!(io::stderr(), "{runs} runs, {rate:.0} per minute");
                }
            }
        });
        totals
    }
}

/// The totals of all runs so far.
#[derive(Default)]
struct Totals {
    next: AtomicU64,
    runs: AtomicU64,
    /// Simulated time, in milliseconds.
    simulated: AtomicU64,
    should_stop: AtomicBool,
    failed: Mutex<BTreeMap<u64, Outcome>>,
}

impl Totals {
    fn count(&self, outcome: Outcome, failures_max: u32) {
        let simulated = u64::try_from(outcome.simulated.as_millis()).unwrap_or(u64::MAX);
        self.simulated.fetch_add(simulated, Ordering::Relaxed);
        if let Verdict::Violated { invariant, .. } = outcome.verdict {
            let _ = writeln!(io::stderr(), "seed {} broke `{}`", outcome.seed, invariant.name);
            let mut failed = self.failed.lock().unwrap_or_else(PoisonError::into_inner);
            failed.insert(outcome.seed, outcome);
            if failed.len() >= failures_max as usize {
                self.should_stop.store(true, Ordering::Relaxed);
            }
        }
        self.runs.fetch_add(1, Ordering::Relaxed);
    }
}

/// Saves a failure as a regression seed, which is replayed before all other seeds.
fn save_failure(directory: &Path, minimal: &Shrunk) -> Result<PathBuf> {
    let Shrunk { replay, outcome, .. } = minimal;
    let Verdict::Violated { invariant, detail, .. } = &outcome.verdict else {
        bail!("cannot save a passing run as a failure");
    };
    let path = directory.join(format!("{}-{}.txt", invariant.name.replace(' ', "-"), replay.seed));
    let mut summary: String =
        detail.chars().map(|letter| if letter.is_control() { ' ' } else { letter }).collect();
    if let Some((at, _)) = summary.char_indices().nth(200) {
        summary.truncate(at);
    }
    let text = format!("# `{}` was broken: {summary}\n{replay}\n", invariant.name);
    fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))?;
    Ok(path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::arguments;

    fn parse(args: &[&str]) -> Result<Verb, clap::Error> {
        arguments([&["sim"], args].concat()).map(|command: Command| command.verb)
    }

    #[test]
    fn a_seed_may_be_a_whole_line() {
        let Ok(Verb::Run(run)) = parse(&["run", "--seed", "7 30 without-faults=2"]) else {
            panic!("not a run")
        };
        assert_eq!((run.seed.seed, run.seed.options.fault_duration.as_secs()), (7, 30));
        assert!(run.seed.options.skipped.faults.contains(&2));
    }

    #[test]
    fn invalid_arguments_are_rejected() {
        for args in [
            &["run"][..],
            &["run", "--seed", "x"],
            &["search", "--seeds", "5..5"],
            &["search", "--seeds", "5"],
            &["search", "--minutes", "0"],
        ] {
            assert!(parse(args).is_err(), "{args:?}");
        }
    }

    #[test]
    fn a_passing_run_reports_success() {
        let Ok(Verb::Run(run)) = parse(&["run", "--seed", "1", "--minutes", "0.1"]) else {
            panic!("not a run")
        };
        let mut out = Vec::new();
        assert!(run.run(&mut out).unwrap());
        assert!(String::from_utf8(out).unwrap().contains("all invariants held"));
    }

    #[test]
    fn a_recorded_failure_can_be_replayed() {
        let fault_duration = Duration::from_secs(30);
        let options = Options {
            injected_bug: Some(world::InjectedBug::StartsAgain),
            fault_duration,
            ..Options::default()
        };
        let minimal = (0..400).find_map(|seed| world::shrink(&Replay { seed, options: options.clone() }, 5));
        let directory = tempfile::tempdir().unwrap();
        let path = save_failure(directory.path(), &minimal.expect("the injected bug is caught")).unwrap();
        let text = fs::read_to_string(path).unwrap();
        let line = text.lines().find(|line| !line.starts_with('#')).unwrap();
        assert!(line.parse::<Replay>().is_ok(), "{text}");
    }
}
