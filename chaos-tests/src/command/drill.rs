//! `rswarm drill list|run`: chaos tests that verify rswarm's guarantees on a lab.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::drill::{self, Drill, Environment, Report, Trials};
use crate::lab::{self, DaemonClient, Lab, Options};
use crate::output::{IgnoreBrokenPipe, print_progress};
use anyhow::{Context, Result, bail, ensure};
use clap::{Args, Subcommand};

use super::lab::{INTERRUPTED, own_program, watch_for_interrupts};

/// The maximum number of fault rounds in one load run.
const ROUNDS_MAX: u32 = 25;
/// The name of the temporary lab that drills create.
const LAB_NAME: &str = "drill";

/// Run chaos tests: inject faults into a lab under load and measure its recovery
///
/// Drills affect only a lab unless you pass --armed. Without --lab, they create a temporary lab and remove it
/// afterward.
#[derive(Debug, Args)]
pub struct Command {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List the drills and the guarantees they verify
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Run drills; fails if a guarantee is violated
    Run(Run),
    /// Generate the scorecard from reports of earlier runs
    Card {
        /// Reports written by `drill run --report FILE.json` or `bench --json`
        #[arg(required = true, value_name = "FILE")]
        reports: Vec<PathBuf>,
        /// File to write
        #[arg(long, short, value_name = "FILE", default_value = "docs/scorecard.md")]
        output: PathBuf,
        /// Keep the results of drills and benchmarks that are not in these reports
        #[arg(long)]
        keep: bool,
    },
    /// Inject faults into one lab repeatedly, mostly on two nodes at once or during routine operations, and finish
    /// with a rolling update under load
    Soak {
        /// Run on this existing lab, without removing it or changing its services
        #[arg(long, value_name = "LAB")]
        lab: Option<String>,
        /// Keep starting new drills for this many minutes
        #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=10_000))]
        minutes: u64,
        /// Random seed [default: a new one each time]
        #[arg(long)]
        seed: Option<u64>,
        /// Write a report; the extension (.html or .json) selects the format
        #[arg(long, value_name = "FILE", value_parser = report_file)]
        report: Vec<PathBuf>,
    },
}

#[derive(Debug, Default, Args)]
struct Run {
    /// Drills to run; see `rswarm drill list`
    #[arg(required_unless_present = "all", conflicts_with = "all", value_name = "NAME", value_parser = parse_drill)]
    names: Vec<&'static Drill>,
    /// Run all drills, and write the scorecard
    #[arg(long)]
    all: bool,
    /// Run on this existing lab, without removing it or changing its services
    #[arg(long, value_name = "LAB")]
    lab: Option<String>,
    /// Run on this machine's cluster; allows only drills that affect nothing but their own resources
    #[arg(long, conflicts_with = "lab", requires = "armed")]
    cluster: bool,
    /// Confirm that the drills may run on a real cluster
    #[arg(long, requires = "cluster")]
    armed: bool,
    /// Random seed, which determines choices such as the worker to fail [default: a new one each time]
    #[arg(long)]
    seed: Option<u64>,
    /// Number of times to inject and repair each fault under the same load
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1000))]
    trials: u16,
    /// Write a report; the extension (.html or .json) selects the format
    #[arg(long, value_name = "FILE", value_parser = report_file)]
    report: Vec<PathBuf>,
    /// Write the scorecard to this file [default with --all: docs/scorecard.md if docs exists]
    #[arg(long, value_name = "FILE")]
    scorecard: Option<PathBuf>,
    /// Print one line of JSON for each result
    #[arg(long)]
    json: bool,
}

fn parse_drill(name: &str) -> Result<&'static Drill, String> {
    drill::find(name).ok_or_else(|| "no such drill; see `rswarm drill list`".to_owned())
}

fn report_file(text: &str) -> Result<PathBuf, String> {
    let path = PathBuf::from(text);
    match path.extension().and_then(|extension| extension.to_str()) {
        Some("html" | "json") => Ok(path),
        _ => Err("the file name must end in .html or .json".into()),
    }
}

impl Command {
    /// Runs the command. Blocks. The exit code indicates whether a drill has failed.
    pub fn run(self, socket: PathBuf, out: &mut impl Write) -> Result<ExitCode> {
        let out = &mut IgnoreBrokenPipe(out);
        match self.verb {
            Verb::List { json } => list(json, out),
            Verb::Run(run) => run.run(socket, out),
            Verb::Card { reports, output, keep } => write_scorecard(&reports, &output, keep),
            Verb::Soak { lab, minutes, seed, report } => {
                let run = Run { lab, report, seed: Some(seed.unwrap_or_else(random_seed)), ..Run::default() };
                soak(&run, minutes, out)
            }
        }
    }
}

fn list(json: bool, out: &mut impl Write) -> Result<ExitCode> {
    if json {
        let drills = drill::ALL.iter().map(|drill| {
            serde_json::json!({
                "name": drill.name, "promise": drill.promise, "nodes": drill.nodes, "managers": drill.managers,
                "for_clusters": drill.for_clusters, "needs_namespaces": drill.needs_namespaces,
            })
        });
        writeln!(
            out,
            "{}",
            serde_json::to_string_pretty(&drills.collect::<Vec<_>>()).context("cannot encode JSON")?
        )?;
        return Ok(ExitCode::SUCCESS);
    }
    for drill in drill::ALL {
        writeln!(out, "{:<32} {}", drill.name, drill.promise)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn write_scorecard(reports: &[PathBuf], output: &Path, keep: bool) -> Result<ExitCode> {
    let mut trials = Trials::default();
    if keep {
        let page = fs::read_to_string(output).with_context(|| format!("cannot read {}", output.display()))?;
        trials.keep(&page);
    }
    for path in reports {
        let text = fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
        trials.read(&text).with_context(|| path.display().to_string())?;
    }
    fs::write(output, drill::scorecard(&trials))
        .with_context(|| format!("cannot write {}", output.display()))?;
    Ok(ExitCode::SUCCESS)
}

/// Runs drills chosen by the seed on one lab, without resetting it. Cycles through pairs of faults (some during an
/// update), routine operations mixed with faults, and a random drill. The last drill checks that the cluster still
/// works: an update under full load, with no fault.
fn soak(run: &Run, minutes: u64, out: &mut impl Write) -> Result<ExitCode> {
    const PAIRS: (&str, u32) = ("overlapping-faults", 5);
    const OPERATIONS: (&str, u32) = ("operations-and-faults", 3);
    const LAST: &str = "rolling-update-under-load";
    let seed = run.seed.unwrap_or_default();
    run.check()?;
    watch_for_interrupts()?;
    let end = Instant::now() + Duration::from_secs(minutes * 60);
    let find = |name| drill::find(name).with_context(|| format!("no such drill: {name}"));
    let last = find(LAST)?;
    let pairs = find(PAIRS.0)?;
    let operations = find(OPERATIONS.0)?;
    let lab = run.open(last.nodes, last.managers, None)?;
    // Drills that limit the disk or destroy the cluster need a lab of their own.
    let drills: Vec<&Drill> = drill::ALL
        .iter()
        .filter(|drill| drill.disk.is_none() && !drill.destroys_lab && (drill.check_programs)().is_ok())
        .collect();
    print_progress!("soak, seed {seed}, for {minutes} min");
    let mut reports = Vec::new();
    let mut trials = Trials::default();
    let mut is_last = false;
    for iteration in 0_u64.. {
        is_last |= Instant::now() >= end;
        ensure!(!INTERRUPTED.load(Ordering::Relaxed), "interrupted");
        let round_seed = drill::derive_seed(seed, iteration);
        let (drill, rounds) = match iteration % 3 {
            _ if is_last => (last, 1),
            0 => (pairs, PAIRS.1),
            1 => (operations, OPERATIONS.1),
            _ => (drills[round_seed as usize % drills.len()], 1),
        };
        let report = run_drill(drill, Environment::Lab(&lab), round_seed, rounds);
        writeln!(out, "\n{report}")?;
        out.flush()?;
        trials.add(&report);
        let has_failed = report.has_failed();
        reports.push(report);
        // After a failure the lab may be damaged, so the results of further drills would mean nothing.
        if is_last || has_failed {
            break;
        }
    }
    run.write(&reports, &trials)?;
    let failed = reports.iter().any(Report::has_failed);
    let message = drill::soak_summary(&reports);
    writeln!(out, "soak, seed {seed}: {} drills, {message}", reports.len())?;
    Ok(if failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// The number of rounds to count as completed. A failed drill uses up all of `rounds`.
fn completed_rounds(report: &Report, rounds: u32) -> u32 {
    if report.has_failed() { rounds } else { report.rounds }
}

/// Runs one drill, and prints its progress.
fn run_drill(drill: &Drill, environment: Environment<'_>, seed: u64, rounds: u32) -> Report {
    print_progress!("{}, seed {seed}", drill.name);
    let mut progress = |at: Duration, message: &str| print_progress!("{:6.1}s  {message}", at.as_secs_f32());
    drill.run(environment, seed, rounds, &INTERRUPTED, &mut progress)
}

impl Run {
    /// Validates everything that can be checked before creating a lab.
    fn check(&self) -> Result<()> {
        if !self.cluster {
            lab::require_root().context("drills must run as root")?;
        }
        for path in self.report.iter().chain(&self.scorecard) {
            let parent =
                path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
            if !parent.is_dir() {
                bail!("cannot write {}: directory {} does not exist", path.display(), parent.display());
            }
        }
        Ok(())
    }

    fn check_drill(&self, drill: &Drill) -> Result<()> {
        ensure!(!drill.destroys_lab || self.lab.is_none(), "it destroys its lab, so run it without --lab");
        (drill.check_programs)()
    }

    fn run(self, socket: PathBuf, out: &mut impl Write) -> Result<ExitCode> {
        self.check()?;
        watch_for_interrupts()?;
        let all_drills = || drill::ALL.iter().filter(|drill| drill.for_clusters || !self.cluster).collect();
        let mut drills = Vec::new();
        for drill in if self.all { all_drills() } else { self.names.clone() } {
            match self.check_drill(drill) {
                Ok(()) => drills.push(drill),
                Err(error) if self.all => print_progress!("skipping {}: {error:#}", drill.name),
                Err(error) => return Err(error.context(format!("cannot run {}", drill.name))),
            }
        }
        let mut reports = Vec::new();
        let mut trials = Trials::default();
        let result = self.run_drills(&drills, socket, &mut |report| {
            if self.json {
                for line in &report.lines {
                    writeln!(out, "{}", serde_json::to_string(line).context("cannot encode JSON")?)?;
                }
            } else {
                writeln!(out, "\n{report}")?;
            }
            out.flush()?;
            trials.add(&report);
            reports.push(report);
            Ok(())
        });
        self.write(&reports, &trials)?;
        result?;
        let failed: Vec<&str> =
            reports.iter().filter(|report| report.has_failed()).map(|report| report.drill).collect();
        if failed.is_empty() {
            return Ok(ExitCode::SUCCESS);
        }
        print_progress!("failed: {}", failed.join(", "));
        Ok(ExitCode::FAILURE)
    }

    /// Runs the requested trials of every drill. Drills that need the same lab topology share a lab.
    fn run_drills(
        &self,
        drills: &[&Drill],
        socket: PathBuf,
        on_report: &mut dyn FnMut(Report) -> Result<()>,
    ) -> Result<()> {
        if self.cluster {
            let local_client = DaemonClient::Local { program: own_program()?, socket };
            return drills.iter().try_for_each(|drill| {
                self.run_trials(drill, &mut |seed, rounds| {
                    let report = run_drill(drill, Environment::Cluster(&local_client), seed, rounds);
                    let completed = completed_rounds(&report, rounds);
                    on_report(report).map(|()| completed)
                })
            });
        }
        let mut topologies: BTreeMap<(u8, u8, Option<u64>), Vec<&Drill>> = BTreeMap::new();
        for drill in drills {
            topologies.entry((drill.nodes, drill.managers, drill.disk)).or_default().push(drill);
        }
        for ((nodes, managers, disk), drills) in topologies {
            let mut open = None;
            for drill in drills {
                self.run_trials(drill, &mut |seed, rounds| {
                    let lab = match open.take() {
                        Some(lab) => lab,
                        None => self.open(nodes, managers, disk)?,
                    };
                    let report = run_drill(drill, Environment::Lab(&lab), seed, rounds);
                    let is_lab_intact = !report.has_failed() && !drill.destroys_lab;
                    let completed = completed_rounds(&report, rounds);
                    on_report(report)?;
                    // After a failure, the next drill gets a new lab so that leftover damage cannot affect it.
                    if is_lab_intact || self.lab.is_some() {
                        open = Some(lab);
                    }
                    Ok(completed)
                })?;
            }
        }
        Ok(())
    }

    /// Calls `run` with a seed and a number of rounds until all trials of a drill are done. `run` returns how
    /// many rounds are done. Each call ends with a comparison of all writes and reads.
    fn run_trials(&self, drill: &Drill, run: &mut dyn FnMut(u64, u32) -> Result<u32>) -> Result<()> {
        let mut remaining = u32::from(self.trials);
        let mut part = 0;
        while remaining > 0 {
            ensure!(!INTERRUPTED.load(Ordering::Relaxed), "interrupted before {} finished", drill.name);
            let seed = self.seed.map_or_else(random_seed, |seed| seed.wrapping_add(part));
            remaining = remaining.saturating_sub(run(seed, remaining.min(ROUNDS_MAX))?.max(1));
            part += 1;
        }
        Ok(())
    }

    fn open(&self, nodes: u8, managers: u8, disk: Option<u64>) -> Result<Lab> {
        let base = lab::base_directory();
        if let Some(name) = &self.lab {
            let lab = Lab::open(&base, name)?;
            anyhow::ensure!(
                !lab.backend()?.is_debian(),
                "drills cannot run on lab \"{name}\", where systemd controls the daemons: use a lab without --distro"
            );
            return Ok(lab);
        }
        let program = own_program()?;
        let disks = disk.map(|size| (None, size)).into_iter().collect();
        let options = Options { name: LAB_NAME.into(), nodes, managers, disks, ..Options::new(program) };
        Lab::up_with(&options, &mut |node, message| print_progress!("        {node} {message}"), &INTERRUPTED)
    }

    fn write(&self, reports: &[Report], trials: &Trials) -> Result<()> {
        for path in &self.report {
            let text = if path.extension().is_some_and(|extension| extension == "html") {
                drill::page(reports)
            } else {
                serde_json::to_string_pretty(reports).context("cannot encode JSON")?
            };
            fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))?;
        }
        let default_path =
            || (self.all && Path::new("docs").is_dir()).then(|| PathBuf::from("docs/scorecard.md"));
        if let Some(path) = self.scorecard.clone().or_else(default_path) {
            fs::write(&path, drill::scorecard(trials))
                .with_context(|| format!("cannot write {}", path.display()))?;
        }
        Ok(())
    }
}

fn random_seed() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO).subsec_nanos().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::arguments;
    use rswarm_formats::compose;
    use rswarm_formats::files::{Files, ReadResult};

    fn parse(line: &str) -> Result<Verb, clap::Error> {
        arguments(std::iter::once("drill").chain(line.split(' '))).map(|command: Command| command.verb)
    }

    #[test]
    fn a_run_needs_names_of_drills_or_all() {
        let Ok(Verb::Run(run)) = parse("run leader-kill node-flap --seed 3 --report a.html --report b.json")
        else {
            panic!("not a run")
        };
        assert_eq!(
            run.names.iter().map(|drill| drill.name).collect::<Vec<_>>(),
            ["leader-kill", "node-flap"]
        );
        assert!(parse("run --all").is_ok() && parse("run --all --cluster --armed").is_ok());
        assert!(matches!(
            parse("soak --minutes 3 --seed 7"),
            Ok(Verb::Soak { minutes: 3, seed: Some(7), .. })
        ));
        for line in [
            "run",
            "run no-such-drill",
            "run --all leader-kill",
            "run --all --report a.txt",
            "run --all --trials 0",
            "run crash-loop --cluster",
            "run crash-loop --armed",
            "run crash-loop --cluster --armed --lab mine",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }

    #[test]
    fn the_stack_of_a_drill_can_be_deployed() {
        let file = "compose.yaml".to_owned();
        let text = drill::COMPOSE.as_bytes().to_vec();
        let files = Files { contents: [(file.clone(), text)].into(), ..Files::default() };
        let stack = Some("drill-shop".to_owned());
        let options = compose::Options { files: vec![file], name: stack, ..Default::default() };
        let ReadResult::Done(declared) = compose::read(&files, &options) else {
            panic!("it needs other files")
        };
        assert!(declared.is_valid(), "{:?}", declared.diagnostics);
        let services: Vec<_> = declared.services.keys().collect();
        assert_eq!(services, ["drill-shop_setup", "drill-shop_web"]);
    }

    #[test]
    fn the_list_names_every_drill() {
        let mut out = Vec::new();
        list(false, &mut out).unwrap();
        let text = String::from_utf8(out).unwrap();
        assert!(drill::ALL.iter().all(|drill| text.contains(drill.name)), "{text}");
        let mut out = Vec::new();
        list(true, &mut out).unwrap();
        let all: serde_json::Value = serde_json::from_slice(&out).unwrap();
        assert_eq!(all.as_array().map(Vec::len), Some(drill::ALL.len()));
    }
}
