//! The real replicated log, with its write-ahead log, under a simulated clock, network and power: the clients'
//! view must be linearizable whatever happens to the managers, and a run must follow from its seed.
//!
//! `SEED=17 MANAGERS=5 cargo test -p rswarm-chaos --test consensus one_seed -- --ignored --nocapture` runs
//! one; `TRACE=1` prints the events, `FLAWS=vote-twice` plants a fault.
//!
//! `rswarm-raft` runs on one thread with a paused clock. Its feature `sim`, which only this test switches on,
//! replaces the random numbers of elections, the waits for the disk, the clock of the log's writer, and its
//! files, whose unsynced sectors can be lost. Everything else is the code that ships. Each run is a process of
//! its own, because tokio counts its runtimes and its order of wake-ups depends on that number.
//!
//! turmoil and madsim simulate sockets, which are not at risk here, and neither controls tokio's own
//! randomness unless the whole workspace is built with `tokio_unstable`.

mod disks;
mod entropy;
mod life;
mod network;
mod points;
mod record;
mod registers;
mod rng;
mod world;

use rswarm_chaos::history;
use rswarm_raft::sim::InjectedFaults;
use std::time::Duration;
use world::Plan;

#[derive(Debug, PartialEq, Eq)]
struct Ran {
    /// A hash of all events with their times.
    hash: u64,
    events: u64,
    /// The number of answered requests of clients.
    answers: usize,
    /// The violation, if there was one.
    wrong: Option<String>,
}

/// Runs a plan in this process, in which it must be the first run: tokio counts its runtimes, and its random
/// choices depend on that number.
fn run_here(plan: Plan) -> Ran {
    let ran = std::thread::spawn(move || {
        entropy::seed(plan.seed);
        rswarm_raft::sim::seed(plan.seed);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .expect("a runtime starts");
        runtime.block_on(world::run(plan))
    });
    let outcome = ran.join().expect("the simulation does not panic");
    let impossible = || history::check(&outcome.history).err().map(|verdict| verdict.to_string());
    Ran {
        hash: outcome.hash,
        events: outcome.events,
        answers: outcome.history.iter().filter(|operation| operation.answered.is_some()).count(),
        wrong: outcome.violations.first().cloned().or_else(impossible),
    }
}

/// The prefix of the line with which a process reports the result of its run.
const SAID: &str = "came of it: ";

/// Runs a plan in a process of its own.
fn run(plan: Plan) -> Ran {
    let InjectedFaults { ack_before_sync, read_local_state, restore_leader, vote_twice } = plan.flaws;
    let flaws = [ack_before_sync, read_local_state, restore_leader, vote_twice, plan.forgetful];
    let flaws: Vec<&str> = FLAWS.into_iter().zip(flaws).filter(|(_, on)| *on).map(|(name, _)| name).collect();
    let output = std::process::Command::new(std::env::current_exe().expect("this program has a path"))
        .args(["--exact", "one_seed", "--ignored", "--nocapture"])
        .env("SEED", plan.seed.to_string())
        .env("MANAGERS", plan.managers.to_string())
        .env("SECONDS", plan.storm.as_secs().to_string())
        .env("FLAWS", flaws.join(","))
        .env("RUST_BACKTRACE", "0")
        .output()
        .expect("this program runs");
    let message = String::from_utf8_lossy(&output.stdout);
    let Some(words) = message.lines().find_map(|line| line.split_once(SAID)).map(|(_, words)| words) else {
        panic!("{plan:?} ended early: {}", String::from_utf8_lossy(&output.stderr));
    };
    let mut words = words.splitn(4, ' ');
    let mut next = || words.next().expect("four words");
    Ran {
        hash: next().parse().expect("a hash"),
        events: next().parse().expect("a number"),
        answers: next().parse().expect("a number"),
        wrong: Some(next()).filter(|wrong| !wrong.is_empty()).map(str::to_owned),
    }
}

/// The names that `FLAWS` may contain.
const FLAWS: [&str; 5] =
    ["ack-before-sync", "read-local-state", "restore-leader", "vote-twice", "forget-requests"];

fn plan(seed: u64, managers: u64, seconds: u64) -> Plan {
    Plan {
        seed,
        managers,
        storm: Duration::from_secs(seconds),
        snapshot_after: 150,
        flaws: InjectedFaults::default(),
        forgetful: false,
    }
}

fn holds(plan: Plan) {
    let Ran { wrong, answers, .. } = run(plan);
    let Plan { seed, managers, storm, .. } = plan;
    let again = format!("SEED={seed} MANAGERS={managers} SECONDS={}", storm.as_secs());
    assert_eq!(wrong, None, "{again}");
    assert!(answers > 200, "{again}: a test without load proves nothing: {answers} answers");
}

#[test]
fn three_managers_are_linearizable_under_all_faults() {
    (0..4).for_each(|seed| holds(plan(seed, 3, 30)));
}

#[test]
fn five_managers_are_linearizable_under_all_faults() {
    (100..102).for_each(|seed| holds(plan(seed, 5, 30)));
}

#[test]
fn seven_managers_are_linearizable_under_all_faults() {
    (200..201).for_each(|seed| holds(plan(seed, 7, 30)));
}

#[test]
fn a_run_follows_from_its_seed() {
    let [first, second, other] = [1, 1, 2].map(|seed| run(plan(seed, 3, 15)));
    assert_eq!(first, second);
    assert_ne!(first.hash, other.hash);
    assert_eq!(run(plan(7, 5, 10)), run(plan(7, 5, 10)));
}

/// The number of seeds within which a planted fault must be noticed.
const SEEDS: u64 = 20;

fn noticed(flaws: InjectedFaults) {
    noticed_in(|seed| Plan { flaws, ..plan(seed, 3, 30) });
}

fn noticed_in(plan: impl Fn(u64) -> Plan) {
    let found = (0..SEEDS).find_map(|seed| {
        let wrong = run(plan(seed)).wrong?;
        Some((seed, wrong))
    });
    let (seed, wrong) = found.expect("a planted fault goes unnoticed");
    println!("noticed with seed {seed}: {wrong}");
}

#[test]
fn acknowledging_before_the_disk_has_it_is_noticed() {
    noticed(InjectedFaults { ack_before_sync: true, ..InjectedFaults::default() });
}

#[test]
fn reading_the_leaders_own_state_is_noticed() {
    noticed(InjectedFaults { read_local_state: true, ..InjectedFaults::default() });
}

#[test]
fn leading_on_after_a_restart_is_noticed() {
    noticed(InjectedFaults { restore_leader: true, ..InjectedFaults::default() });
}

#[test]
fn counting_ones_own_vote_twice_is_noticed() {
    noticed(InjectedFaults { vote_twice: true, ..InjectedFaults::default() });
}

#[test]
fn forgetting_completed_requests_is_noticed() {
    noticed_in(|seed| Plan { forgetful: true, ..plan(seed, 3, 30) });
}

#[test]
fn the_power_may_fail_at_any_point() {
    let survives = |point: &&str| points::survives(point);
    let failures: Vec<String> =
        rswarm_raft::sim::FAILPOINTS.iter().filter_map(|point| survives(point).err()).collect();
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn a_crash_at_any_point_leaves_the_old_incarnation_of_a_cluster_or_the_new() {
    let survives = |point: &&str| life::survives(point);
    let failures: Vec<String> =
        rswarm_raft::sim::OFFLINE_FAILPOINTS.iter().filter_map(|point| survives(point).err()).collect();
    assert!(failures.is_empty(), "{failures:#?}");
}

fn number(name: &str, usual: u64) -> u64 {
    std::env::var(name).map_or(usual, |text| text.parse().expect("a number"))
}

#[test]
#[ignore = "one seed, to look at: SEED=17 MANAGERS=3 SECONDS=30 cargo test -p rswarm-chaos --test consensus one_seed -- --ignored"]
fn one_seed() {
    let named = std::env::var("FLAWS").unwrap_or_default();
    let named: Vec<&str> = named.split(',').filter(|name| !name.is_empty()).collect();
    let unknown = named.iter().find(|name| !FLAWS.contains(name));
    assert_eq!(unknown, None, "FLAWS takes some of {FLAWS:?}");
    let has = |at: usize| named.contains(&FLAWS[at]);
    let flaws = InjectedFaults {
        ack_before_sync: has(0),
        read_local_state: has(1),
        restore_leader: has(2),
        vote_twice: has(3),
    };
    let plan = plan(number("SEED", 0), number("MANAGERS", 3), number("SECONDS", 30));
    let Ran { hash, events, answers, wrong } = run_here(Plan { flaws, forgetful: has(4), ..plan });
    println!("{SAID}{hash} {events} {answers} {}", wrong.unwrap_or_default());
}

#[test]
#[ignore = "minutes to hours: SEEDS=1000 cargo test -p rswarm-chaos --test consensus many_seeds -- --ignored"]
fn many_seeds() {
    for seed in 1000..1000 + number("SEEDS", 100) {
        holds(plan(seed, [3, 5, 7][(seed % 3) as usize], 60));
    }
}
