//! Whole canary analyses in simulated time, with a gateway's own accounting, while tasks stop responding. Both
//! revisions otherwise behave the same, and reject a third of their requests.

use crate::load::traffic::TrafficHistory;
use rswarm_control::reconcile::canary::analysis::{Evidence, Verdict};
use rswarm_control::rules::load::LoadReport;
use rswarm_gateway::table::Task;
use rswarm_gateway::{AttemptId, CanaryLedger, LoadCounts, Outcome, Phase, Quality};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::time::Duration;
use tokio::time::Instant;

/// All times are in milliseconds since the analysis began.
const DURATION: u64 = 60_000;
const REQUEST_INTERVAL: u64 = 50;
const REPORT_INTERVAL: u64 = 5_000;
const HEARTBEAT_INTERVAL: u64 = 2_000;
const NEVER: u64 = u64::MAX / 2;

/// The spec version of each task at the beginning. The second and third task share a node.
const VERSIONS: [u64; 3] = [1, 1, CANARY_VERSION];
const NODES: [Range<usize>; 2] = [0..1, 1..3];
const CANARY_TASK: Range<usize> = 2..3;
const CANARY_VERSION: u64 = 2;

/// A period in which some tasks do nothing.
struct Freeze {
    tasks: Range<usize>,
    period: Range<u64>,
    /// When they leave the routing table. They return after the period, or else are replaced.
    noticed_at: u64,
}

struct Random(u64);

enum Event {
    Request,
    Response(Exchange),
    Heartbeat(Exchange),
    GiveUp(AttemptId),
    Remove(Range<usize>),
    Add { task: usize, version: u64 },
    Report,
}

struct Exchange {
    id: AttemptId,
    task: usize,
    /// When the client gives up, unless more of the response arrives.
    deadline: u64,
    heartbeats_left: u64,
}

struct Analysis {
    random: Random,
    freezes: Vec<Freeze>,
    weight: u64,
    errors_per_mille: u64,
    streams_per_mille: u64,
    timeout: u64,
    /// Whether a client or the route's timeout ends a long wait.
    timeout_outcome: Outcome,
    start: Instant,
    /// By time, and then in the order of their creation.
    events: BTreeMap<(u64, u64), Event>,
    event_count: u64,
    /// The spec version of each task in the routing table.
    table: BTreeMap<usize, u64>,
    ledger: CanaryLedger,
    history: TrafficHistory,
}

#[test]
fn at_most_ten_of_a_thousand_good_canaries_are_rolled_back_when_a_node_is_lost() {
    let rollbacks = count_rollbacks(1_000, |random| {
        let lost_at = random.within(0..30_000);
        let noticed_at = lost_at + random.within(1_000..4_000);
        vec![Freeze { tasks: random.pick(&NODES), period: lost_at..NEVER, noticed_at }]
    });
    assert!(rollbacks <= 10, "{rollbacks}");
}

#[test]
fn at_most_one_percent_of_good_canaries_are_rolled_back_when_their_node_pauses() {
    let rollbacks = count_rollbacks(300, |random| {
        let paused_at = random.within(0..15_000);
        let noticed_at = random.pick(&[paused_at + 1_200, NEVER]);
        vec![Freeze { tasks: NODES[1].clone(), period: paused_at..paused_at + 1_500, noticed_at }]
    });
    assert!(rollbacks <= 3, "{rollbacks}");
}

#[test]
fn a_canary_that_hangs_or_keeps_pausing_on_a_healthy_node_is_rolled_back() {
    let freeze = |period| Freeze { tasks: CANARY_TASK, period, noticed_at: NEVER };
    assert_eq!(count_rollbacks(20, |random| vec![freeze(random.within(0..15_000)..NEVER)]), 20);

    let pauses = || (0..DURATION).step_by(3_000).map(|start| freeze(start..start + 2_000)).collect();
    assert_eq!(count_rollbacks(20, |_| pauses()), 20);
}

fn count_rollbacks(canaries: u64, choose_freezes: impl Fn(&mut Random) -> Vec<Freeze>) -> u64 {
    let mut seeds = Random(1);
    let mut rollbacks = 0;
    for _ in 0..canaries {
        let mut random = Random(seeds.within(0..1 << 31));
        let freezes = choose_freezes(&mut random);
        if let Some(reason) = Analysis::new(random, freezes).run() {
            println!("{reason}");
            rollbacks += 1;
        }
    }
    println!("{rollbacks} of {canaries} canaries were rolled back");
    rollbacks
}

impl Analysis {
    fn new(mut random: Random, freezes: Vec<Freeze>) -> Self {
        let start = Instant::now();
        Self {
            freezes,
            weight: random.pick(&[10, 25, 50]),
            errors_per_mille: random.pick(&[0, 2, 10, 50]),
            streams_per_mille: random.pick(&[0, 0, 0, 100]),
            timeout: random.pick(&[1_000, 3_000, 30_000]),
            timeout_outcome: random.pick(&[Outcome::Aborted, Outcome::TimedOut]),
            random,
            start,
            events: BTreeMap::new(),
            event_count: 0,
            table: VERSIONS.into_iter().enumerate().collect(),
            ledger: CanaryLedger::new(CANARY_VERSION, start),
            history: TrafficHistory::default(),
        }
    }

    /// Returns the reason, if the canary fails.
    fn run(mut self) -> Option<String> {
        self.apply_table(0);
        self.schedule_table_changes();
        self.schedule(0, Event::Request);
        self.schedule(REPORT_INTERVAL, Event::Report);

        while let Some(((now, _), event)) = self.events.pop_first().filter(|((time, _), _)| *time <= DURATION)
        {
            match event {
                Event::Request => self.send_request(now),
                Event::Response(exchange) => self.respond(exchange, now),
                Event::Heartbeat(exchange) => self.send_data(exchange, now),
                Event::GiveUp(id) => self.ledger.end(id, self.timeout_outcome, self.instant(now)),
                Event::Remove(tasks) => {
                    self.table.retain(|task, _| !tasks.contains(task));
                    self.apply_table(now);
                }
                Event::Add { task, version } => {
                    self.table.insert(task, version);
                    self.apply_table(now);
                }
                Event::Report => {
                    if let Verdict::Failed(reason) = self.judge(now) {
                        return Some(reason);
                    }
                    self.schedule(now + REPORT_INTERVAL, Event::Report);
                }
            }
        }
        None
    }

    fn schedule_table_changes(&mut self) {
        let mut changes = Vec::new();
        for freeze in self.freezes.iter().filter(|freeze| freeze.noticed_at != NEVER) {
            changes.push((freeze.noticed_at, Event::Remove(freeze.tasks.clone())));
            for task in freeze.tasks.clone() {
                let version = VERSIONS[task];
                changes.push(match freeze.period.end {
                    NEVER => (freeze.noticed_at + 3_000, Event::Add { task: task + VERSIONS.len(), version }),
                    resumed_at => (resumed_at, Event::Add { task, version }),
                });
            }
        }
        for (time, change) in changes {
            self.schedule(time, change);
        }
    }

    fn send_request(&mut self, now: u64) {
        let wants_canary = self.random.within(0..100) < self.weight;
        let has_canary = self.table.values().any(|version| *version == CANARY_VERSION);
        let is_candidate =
            |task: &usize| (self.table[task] == CANARY_VERSION) == (wants_canary && has_canary);
        let candidates: Vec<usize> = self.table.keys().copied().filter(is_candidate).collect();
        let task = self.random.pick(&candidates);

        let id = self.ledger.begin(endpoint(task), self.instant(now));
        let heartbeats_left = if self.random.happens(self.streams_per_mille) { 10 } else { 0 };
        let exchange = Exchange { id, task, deadline: now + self.timeout, heartbeats_left };
        let latency = if self.random.happens(30) { 700 } else { 8 };
        self.schedule_reply(now + latency, exchange, Event::Response);
        self.schedule(now + REQUEST_INTERVAL, Event::Request);
    }

    fn respond(&mut self, exchange: Exchange, now: u64) {
        let quality = if self.random.happens(333) {
            Quality::Rejected
        } else if self.random.happens(self.errors_per_mille) {
            Quality::Failed
        } else {
            Quality::Good
        };
        self.ledger.begin_response(exchange.id, quality, Phase::Body, self.instant(now));
        self.send_data(exchange, now);
    }

    fn send_data(&mut self, mut exchange: Exchange, now: u64) {
        let instant = self.instant(now);
        self.ledger.receive_data(exchange.id, instant);
        if exchange.heartbeats_left == 0 {
            return self.ledger.end(exchange.id, Outcome::Ended(Quality::Good), instant);
        }
        self.ledger.await_data(exchange.id, instant);
        exchange.heartbeats_left -= 1;
        exchange.deadline = NEVER;
        self.schedule_reply(now + HEARTBEAT_INTERVAL, exchange, Event::Heartbeat);
    }

    /// Schedules what a task sends at `due`, or after its freeze, unless the client gives up first.
    fn schedule_reply(&mut self, due: u64, exchange: Exchange, event: fn(Exchange) -> Event) {
        let is_delaying =
            |freeze: &&Freeze| freeze.tasks.contains(&exchange.task) && freeze.period.contains(&due);
        let sent_at = self.freezes.iter().find(is_delaying).map_or(due, |freeze| freeze.period.end + 1);
        if sent_at < exchange.deadline {
            self.schedule(sent_at, event(exchange));
        } else {
            self.schedule(exchange.deadline, Event::GiveUp(exchange.id));
        }
    }

    fn judge(&mut self, now: u64) -> Verdict {
        let instant = self.instant(now);
        let counts =
            LoadCounts { canaries: [(1, self.ledger.counts(instant))].into(), ..LoadCounts::default() };
        let mut report = LoadReport::default();
        self.history.add_to_report(counts, instant.into_std(), &mut report);
        let traffic = &report.canaries[0];
        Evidence { total: traffic.total, recent: traffic.recent, missing: Vec::new() }.verdict()
    }

    fn apply_table(&mut self, now: u64) {
        let tasks: Vec<_> = self.table.iter().map(|(task, version)| (endpoint(*task), *version)).collect();
        self.ledger.set_tasks(&tasks, self.instant(now));
    }

    fn schedule(&mut self, time: u64, event: Event) {
        self.event_count += 1;
        self.events.insert((time, self.event_count), event);
    }

    fn instant(&self, time: u64) -> Instant {
        self.start + Duration::from_millis(time)
    }
}

fn endpoint(task: usize) -> Task {
    Task { network: 1, address: Ipv4Addr::new(10, 0, 0, task as u8) }
}

impl Random {
    /// A linear congruential generator, with Knuth's constants for MMIX.
    fn within(&mut self, range: Range<u64>) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        range.start + (self.0 >> 33) % (range.end - range.start)
    }

    fn happens(&mut self, per_mille: u64) -> bool {
        self.within(0..1_000) < per_mille
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.within(0..choices.len() as u64) as usize].clone()
    }
}
