//! The whole control plane in a simulator: seeded random faults, drills, and injected bugs.
//!
//! `SEED=n` runs one seed, `SEEDS=a..b` a range, `MINUTES=m` sets the fault duration, `OPERATIONS=0` skips operations.

use rswarm_chaos::world::{self, Drill, InjectedBug, Options, Outcome, Replay, Verdict};
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

const SEEDS: Range<u64> = 0..110;

fn seeds() -> Range<u64> {
    let number = |text: &str| text.trim().parse().expect("a seed is a number");
    if let Ok(seed) = std::env::var("SEED") {
        let seed = number(&seed);
        return seed..seed + 1;
    }
    match std::env::var("SEEDS") {
        Ok(range) => {
            let (from, to) = range.split_once("..").expect("SEEDS is written from..to");
            number(from)..number(to)
        }
        Err(_) => SEEDS,
    }
}

fn options() -> Options {
    let minutes = std::env::var("MINUTES").ok().map(|text| text.parse::<f64>().expect("MINUTES is a number"));
    let fault_duration =
        minutes.map_or(Options::default().fault_duration, |minutes| Duration::from_secs_f64(minutes * 60.0));
    let operations = std::env::var("OPERATIONS").map_or(true, |text| text != "0");
    Options { fault_duration, operations, ..Options::default() }
}

/// Runs that once failed.
fn past_failures() -> Vec<Replay> {
    let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/seeds");
    let mut files: Vec<_> = std::fs::read_dir(dir)
        .expect("tests/seeds is there")
        .map(|entry| entry.expect("the seed file is readable").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "txt"))
        .collect();
    files.sort();
    let mut seeds = Vec::new();
    for file in files {
        let text = std::fs::read_to_string(&file).expect("the seed file is readable");
        for line in text.lines().filter(|line| !line.starts_with('#') && !line.trim().is_empty()) {
            seeds.push(line.parse().unwrap_or_else(|error| panic!("{}: {error}", file.display())));
        }
    }
    seeds
}

#[derive(Default)]
struct Totals {
    simulated: Duration,
    runs: u64,
    entries: u64,
    /// Runs in which an operation completed.
    runs_with_operations: u64,
    operations: u64,
    failed: Vec<u64>,
}

impl Totals {
    fn count(&mut self, replay: &Replay, outcome: &Outcome) {
        if !outcome.passed() {
            eprintln!("{outcome}");
            eprintln!("  replay and shrink:   rswarm sim run --seed \"{replay}\"\n");
            self.failed.push(replay.seed);
        }
        self.simulated += outcome.simulated;
        self.runs += 1;
        self.entries += outcome.entries;
        self.runs_with_operations += u64::from(outcome.operations_done > 0);
        self.operations += u64::from(outcome.operations_done);
    }
}

/// Runs all replays, one per CPU at a time, until five have failed.
fn run(replays: &[Replay]) -> Totals {
    let next = AtomicUsize::new(0);
    let totals = Mutex::new(Totals::default());
    let work = || {
        while let Some(replay) = replays.get(next.fetch_add(1, Ordering::Relaxed)) {
            let outcome = world::run(replay.seed, &replay.options);
            let mut totals = totals.lock().expect("the lock is not poisoned");
            totals.count(replay, &outcome);
            if totals.failed.len() >= 5 {
                return;
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
    totals.into_inner().expect("the lock is not poisoned")
}

#[test]
fn the_cluster_converges_after_random_faults() {
    let started_at = Instant::now();
    let seeds = seeds();
    let options = options();
    let mut replays = if std::env::var_os("SEED").is_none() { past_failures() } else { Vec::new() };
    replays.extend(seeds.clone().map(|seed| Replay { seed, options: options.clone() }));
    let totals = run(&replays);
    let wall = started_at.elapsed().as_secs_f64();
    let hours = totals.simulated.as_secs_f64() / 3600.0;
    eprintln!(
        "seeds {seeds:?}: {} runs, {} with {} operations, {} log entries, {hours:.1} simulated hours in {wall:.1} s, \
         {:.0} a minute",
        totals.runs,
        totals.runs_with_operations,
        totals.operations,
        totals.entries,
        hours * 60.0 / wall,
    );
    assert!(totals.failed.is_empty(), "failed: {:?}", totals.failed);
    assert!(
        seeds != SEEDS || totals.runs_with_operations >= 100,
        "operations completed in only {} runs",
        totals.runs_with_operations
    );
    assert!(totals.runs < 10 || totals.entries / totals.runs > 100, "the runs wrote too few log entries");
}

#[test]
fn the_same_seed_reproduces_a_run() {
    let options = Options { fault_duration: Duration::from_secs(60), ..Options::default() };
    for seed in [1, 7, 42] {
        let first = world::run(seed, &options);
        let second = world::run(seed, &options);
        assert_eq!((first.trace_hash, first.steps), (second.trace_hash, second.steps), "seed {seed}");
        assert_ne!(first.trace_hash, world::run(seed + 100, &options).trace_hash);
    }
}

#[test]
fn tasks_of_a_lost_node_are_replaced_in_time() {
    for kind in [Drill::NodeLoss, Drill::LeaderLoss, Drill::NodeCutOff] {
        let mut slowest = Duration::ZERO;
        for seed in 0..20 {
            let result = world::drill(seed, kind, &Options::default());
            assert!(result.passed(), "{kind:?}\n{}", result.outcome);
            slowest = slowest.max(result.replaced.unwrap_or_default());
        }
        eprintln!("{kind:?}: replaced after {slowest:?} at the latest");
    }
}

#[test]
fn a_shrunk_run_violates_the_same_invariant() {
    let fault_duration = Duration::from_secs(30);
    let options =
        Options { injected_bug: Some(InjectedBug::StartsAgain), fault_duration, ..Options::default() };
    // A run with few actions would not exercise shrinking.
    let failing = |seed: &u64| {
        let outcome = world::run(*seed, &options);
        !outcome.passed() && outcome.actions.len() >= 10
    };
    // How much can be left out depends on the run, so the first few that fail are tried.
    let halved = (0..400).filter(failing).take(5).find_map(|seed| {
        let before = world::run(seed, &options);
        let shrunk = world::shrink(&Replay { seed, options: options.clone() }, 60).expect("the run fails");
        eprintln!(
            "{} actions shrank to {} in {} runs",
            before.actions.len(),
            shrunk.outcome.actions.len(),
            shrunk.runs
        );
        (shrunk.outcome.actions.len() <= before.actions.len().div_ceil(2)).then_some((before, shrunk))
    });
    let (before, shrunk) = halved.expect("one of the failing runs shrinks to half its size");
    let names = [&before, &shrunk.outcome].map(|outcome| match outcome.verdict {
        Verdict::Violated { invariant, .. } => invariant.name,
        Verdict::Passed => "nothing",
    });
    assert_eq!(names[0], names[1]);

    // Apart from the injected bug, the replay line is enough to reproduce the run.
    let again: Replay = shrunk.replay.to_string().parse().expect("the replay line parses");
    let again = world::run(again.seed, &Options { injected_bug: options.injected_bug, ..again.options });
    assert_eq!((again.trace_hash, again.steps), (shrunk.outcome.trace_hash, shrunk.outcome.steps));
}

/// Runs seeds with an injected bug until an invariant catches it, and returns that invariant's name.
fn caught_by(injected_bug: InjectedBug) -> &'static str {
    // Without operations, certificates are neither rotated nor renewed, nodes get no secrets, and abandoned orders are
    // not cleaned up. All other bugs show sooner that way.
    let operations = matches!(
        injected_bug,
        InjectedBug::FrozenDialer
            | InjectedBug::ExpiredIsShutOut
            | InjectedBug::LosesBytes
            | InjectedBug::OrdersAnew
            | InjectedBug::IgnoresPauses
    );
    let fault_duration = Duration::from_secs(30);
    let options =
        Options { injected_bug: Some(injected_bug), fault_duration, operations, ..Options::default() };
    for seed in 0..200 {
        if let Verdict::Violated { invariant, .. } = world::run(seed, &options).verdict {
            eprintln!("{injected_bug:?} is caught by `{}` with seed {seed}", invariant.name);
            return invariant.name;
        }
    }
    panic!("{injected_bug:?} is not caught");
}

#[test]
fn injected_bugs_are_caught() {
    for injected_bug in InjectedBug::ALL {
        caught_by(injected_bug);
    }
}
