//! `rswarm drill list|run`: tests of the product's promises on a lab.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::drill::{self, Drill, Ground, Report, Trials};
use crate::lab::{self, Caller, Lab, Options};
use anyhow::{Context, Result, bail, ensure};
use clap::{Args, Subcommand};

use super::lab::{INTERRUPTED, own_program, watch_for_interrupts};

/// The most rounds of harm under one load.
const ROUNDS: u32 = 25;
/// The name of the labs that drills make for themselves.
const LAB: &str = "drill";

/// Test the product's promises: break a lab under load, measure, and repair it
///
/// A drill changes nothing but a lab, unless it is armed. Without --lab it makes a lab of its own and removes
/// it.
#[derive(Debug, Args)]
pub struct Command {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List the drills and their promises
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Run drills; fails if a promise is not kept
    Run(Run),
    /// Write the scorecard from reports of earlier runs
    Card {
        /// Reports that `drill run --report FILE.json` or `bench --json` has written
        #[arg(required = true, value_name = "FILE")]
        reports: Vec<PathBuf>,
        /// File to write
        #[arg(long, short, value_name = "FILE", default_value = "docs/scorecard.md")]
        output: PathBuf,
        /// Keep the results of drills and benchmarks that are not in these reports
        #[arg(long)]
        keep: bool,
    },
    /// Break one lab again and again, mostly two nodes at the same time or amid ordinary operations, and end with an update
    /// under load
    Soak {
        /// Run them on this lab, which stays; its own services are left alone
        #[arg(long, value_name = "LAB")]
        lab: Option<String>,
        /// For how many minutes new drills are started
        #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=10_000))]
        minutes: u64,
        /// Seed of all random choices [default: a new one each time]
        #[arg(long)]
        seed: Option<u64>,
        /// Write a report: .html for people, .json for programs
        #[arg(long, value_name = "FILE", value_parser = report_file)]
        report: Vec<PathBuf>,
    },
}

#[derive(Debug, Default, Args)]
struct Run {
    /// Drills to run; see `rswarm drill list`
    #[arg(required_unless_present = "all", conflicts_with = "all", value_name = "NAME", value_parser = named)]
    names: Vec<&'static Drill>,
    /// Run all drills, and write the scorecard
    #[arg(long)]
    all: bool,
    /// Run the drills on this lab, which is kept; its own services are left alone
    #[arg(long, value_name = "LAB")]
    lab: Option<String>,
    /// Run the drills on the cluster of this machine: only those that harm nothing but what they make
    #[arg(long, conflicts_with = "lab", requires = "armed")]
    cluster: bool,
    /// Confirm that the drills may run on a real cluster
    #[arg(long, requires = "cluster")]
    armed: bool,
    /// Seed of all random choices, such as the worker that is harmed [default: a new one each time]
    #[arg(long)]
    seed: Option<u64>,
    /// How often each harm is done and repaired, under the same load
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1000))]
    trials: u16,
    /// Write a report: .html for people, .json for programs
    #[arg(long, value_name = "FILE", value_parser = report_file)]
    report: Vec<PathBuf>,
    /// Write the scorecard here [default with --all: docs/scorecard.md if there is a directory docs]
    #[arg(long, value_name = "FILE")]
    scorecard: Option<PathBuf>,
    /// Print one line of JSON for each result
    #[arg(long)]
    json: bool,
}

fn named(name: &str) -> Result<&'static Drill, String> {
    drill::find(name).ok_or_else(|| "there is no such drill; `rswarm drill list` names them".to_owned())
}

fn report_file(text: &str) -> Result<PathBuf, String> {
    let path = PathBuf::from(text);
    match path.extension().and_then(|extension| extension.to_str()) {
        Some("html" | "json") => Ok(path),
        _ => Err("its name must end in .html or .json, which says what it is".into()),
    }
}

impl Command {
    /// Carries the command out. Blocks. The exit code says whether all promises were kept.
    pub fn run(self, socket: PathBuf, out: &mut impl Write) -> Result<ExitCode> {
        match self.verb {
            Verb::List { json } => list(json, out),
            Verb::Run(run) => run.run(socket, out),
            Verb::Card { reports, output, keep } => card(&reports, &output, keep),
            Verb::Soak { lab, minutes, seed, report } => {
                let run = Run { lab, report, seed: Some(seed.unwrap_or_else(fresh_seed)), ..Run::default() };
                soak(&run, minutes, out)
            }
        }
    }
}

fn list(json: bool, out: &mut impl Write) -> Result<ExitCode> {
    if json {
        let all = drill::ALL.iter().map(|drill| {
            serde_json::json!({
                "name": drill.name, "promise": drill.promise, "nodes": drill.nodes, "managers": drill.managers,
                "for_clusters": drill.for_clusters, "needs_namespaces": drill.needs_namespaces,
            })
        });
        writeln!(out, "{}", serde_json::to_string_pretty(&all.collect::<Vec<_>>()).context("cannot print")?)?;
        return Ok(ExitCode::SUCCESS);
    }
    for drill in drill::ALL {
        writeln!(out, "{:<32} {}", drill.name, drill.promise)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn card(reports: &[PathBuf], output: &Path, keep: bool) -> Result<ExitCode> {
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

/// Faults that follow from the seed, all on the lab that the ones before have left: pairs of them, some in the middle of an
/// update, then ordinary operations with faults among them, then any drill, and so on. The last one shows that the cluster
/// is alive: no fault, an update under full load.
fn soak(run: &Run, minutes: u64, out: &mut impl Write) -> Result<ExitCode> {
    const PAIRS: (&str, u32) = ("overlapping-faults", 5);
    const OPERATIONS: (&str, u32) = ("operations-and-faults", 3);
    const LAST: &str = "rolling-update-under-load";
    let seed = run.seed.unwrap_or_default();
    run.check()?;
    watch_for_interrupts()?;
    let end = Instant::now() + Duration::from_secs(minutes * 60);
    let find = |name| drill::find(name).with_context(|| format!("there is no drill {name}"));
    let (last, pairs, operations) = (find(LAST)?, find(PAIRS.0)?, find(OPERATIONS.0)?);
    let lab = run.open(last.nodes, last.managers, None)?;
    // Drills that limit the disk need a lab of their own.
    let drills: Vec<&Drill> = drill::ALL.iter().filter(|drill| drill.disk.is_none()).collect();
    eprintln!("soak, seed {seed}, for {minutes} min");
    let (mut reports, mut trials, mut is_last) = (Vec::new(), Trials::default(), false);
    for turn in 0_u64.. {
        is_last |= Instant::now() >= end;
        ensure!(!INTERRUPTED.load(Ordering::Relaxed), "interrupted");
        let chance = drill::chance(seed, turn);
        let (drill, rounds) = match turn % 3 {
            _ if is_last => (last, 1),
            0 => (pairs, PAIRS.1),
            1 => (operations, OPERATIONS.1),
            _ => (drills[chance as usize % drills.len()], 1),
        };
        let report = carried_out(drill, Ground::Lab(&lab), chance, rounds);
        writeln!(out, "\n{report}")?;
        out.flush()?;
        trials.add(&report);
        let passed = report.passed();
        reports.push(report);
        // After a failure the lab may be damaged, so the results of further drills would mean nothing.
        if is_last || !passed {
            break;
        }
    }
    run.write(&reports, &trials)?;
    let failed = reports.last().is_some_and(|report| !report.passed());
    let words = if failed { "the last was not kept" } else { "all were kept" };
    writeln!(out, "soak, seed {seed}: {} drills, {words}", reports.len())?;
    Ok(if failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// How many of these rounds count as done: all of them, if the promise was not kept.
fn done(report: &Report, rounds: u32) -> u32 {
    if report.passed() { report.rounds } else { rounds }
}

/// Runs one drill, and prints its progress.
fn carried_out(drill: &Drill, ground: Ground<'_>, seed: u64, rounds: u32) -> Report {
    eprintln!("{}, seed {seed}", drill.name);
    let mut tell = |at: Duration, words: &str| eprintln!("{:6.1}s  {words}", at.as_secs_f32());
    drill.run(ground, seed, rounds, &INTERRUPTED, &mut tell)
}

impl Run {
    /// Checks everything that can be checked before a lab is made.
    fn check(&self) -> Result<()> {
        if !self.cluster {
            lab::require_root().context("drills need a lab of root's")?;
        }
        for path in self.report.iter().chain(&self.scorecard) {
            let parent =
                path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
            if !parent.is_dir() {
                bail!("cannot write {}: there is no directory {}", path.display(), parent.display());
            }
        }
        Ok(())
    }

    fn run(self, socket: PathBuf, out: &mut impl Write) -> Result<ExitCode> {
        self.check()?;
        watch_for_interrupts()?;
        let all = || drill::ALL.iter().filter(|drill| drill.for_clusters || !self.cluster).collect();
        let drills: Vec<&Drill> = if self.all { all() } else { self.names.clone() };
        let (mut reports, mut trials) = (Vec::new(), Trials::default());
        let done = self.each(&drills, socket, &mut |report| {
            if self.json {
                for line in &report.lines {
                    writeln!(out, "{}", serde_json::to_string(line).context("cannot print")?)?;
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
        done?;
        let failed: Vec<&str> =
            reports.iter().filter(|report| !report.passed()).map(|report| report.drill).collect();
        if failed.is_empty() {
            return Ok(ExitCode::SUCCESS);
        }
        writeln!(io::stderr(), "not kept: {}", failed.join(", "))?;
        Ok(ExitCode::FAILURE)
    }

    /// Runs every drill as often as asked. Drills that need the same kind of lab share one.
    fn each(
        &self,
        drills: &[&Drill],
        socket: PathBuf,
        heard: &mut dyn FnMut(Report) -> Result<()>,
    ) -> Result<()> {
        if self.cluster {
            let here = Caller::Here { program: own_program()?, socket };
            return drills.iter().try_for_each(|drill| {
                self.again(drill, &mut |seed, rounds| {
                    let report = carried_out(drill, Ground::Cluster(&here), seed, rounds);
                    let done = done(&report, rounds);
                    heard(report).map(|()| done)
                })
            });
        }
        let mut shapes: BTreeMap<(u8, u8, Option<u64>), Vec<&Drill>> = BTreeMap::new();
        for drill in drills {
            shapes.entry((drill.nodes, drill.managers, drill.disk)).or_default().push(drill);
        }
        for ((nodes, managers, disk), drills) in shapes {
            let mut open = None;
            for drill in drills {
                self.again(drill, &mut |seed, rounds| {
                    let lab = match open.take() {
                        Some(lab) => lab,
                        None => self.open(nodes, managers, disk)?,
                    };
                    let report = carried_out(drill, Ground::Lab(&lab), seed, rounds);
                    let (passed, done) = (report.passed(), done(&report, rounds));
                    heard(report)?;
                    // After a failure the next drill gets a new lab, so that it does not suffer from this one.
                    if passed || self.lab.is_some() {
                        open = Some(lab);
                    }
                    Ok(done)
                })?;
            }
        }
        Ok(())
    }

    /// Calls `run` with a seed and a number of rounds until all trials of a drill are done. `run` returns how
    /// many rounds are done. Each call ends with a comparison of all writes and reads.
    fn again(&self, drill: &Drill, run: &mut dyn FnMut(u64, u32) -> Result<u32>) -> Result<()> {
        let (mut left, mut part) = (u32::from(self.trials), 0);
        while left > 0 {
            ensure!(!INTERRUPTED.load(Ordering::Relaxed), "interrupted before {} was done", drill.name);
            let seed = self.seed.map_or_else(fresh_seed, |seed| seed.wrapping_add(part));
            left = left.saturating_sub(run(seed, left.min(ROUNDS))?.max(1));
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
        let options = Options { name: LAB.into(), nodes, managers, disks, ..Options::new(program) };
        Lab::up_with(&options, &mut |node, words| eprintln!("        {node} {words}"), &INTERRUPTED)
    }

    fn write(&self, reports: &[Report], trials: &Trials) -> Result<()> {
        for path in &self.report {
            let text = if path.extension().is_some_and(|extension| extension == "html") {
                drill::page(reports)
            } else {
                serde_json::to_string_pretty(reports).context("cannot print")?
            };
            fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))?;
        }
        let usual = || (self.all && Path::new("docs").is_dir()).then(|| PathBuf::from("docs/scorecard.md"));
        if let Some(path) = self.scorecard.clone().or_else(usual) {
            fs::write(&path, drill::scorecard(trials))
                .with_context(|| format!("cannot write {}", path.display()))?;
        }
        Ok(())
    }
}

fn fresh_seed() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO).subsec_nanos().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::arguments;
    use rswarm_formats::compose;
    use rswarm_formats::files::{Files, Reading};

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
        let (file, text) = ("compose.yaml".to_owned(), drill::COMPOSE.as_bytes().to_vec());
        let files = Files { contents: [(file.clone(), text)].into(), ..Files::default() };
        let stack = Some("drill-shop".to_owned());
        let options = compose::Options { files: vec![file], name: stack, ..Default::default() };
        let Reading::Done(declared) = compose::read(&files, &options) else { panic!("it needs other files") };
        assert!(declared.is_whole(), "{:?}", declared.remarks);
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
