//! A whole cluster in one thread: the real control plane on every manager, the real worker on every node, and
//! around them a fake clock, a fake network, fake containers and an abstract but faithful replicated log.
//!
//! A run is a function of its seed: nothing here reads a clock, iterates over a hash map or starts a thread.

mod acme;
mod certified;
mod clocks;
mod contents;
mod credentials;
mod drill;
mod http;
mod leader;
mod log;
mod machine;
mod operations;
mod orders;
mod placement_wishes;
mod replay;
pub(crate) mod rng;
mod sets;
mod shrink;
mod shutdown;
mod storm;
mod user;

pub use drill::{Drill, Drilled, drill};
pub use replay::{LeftOut, Replay};
pub use shrink::{Shrunk, shrink};

use crate::invariants::{self, Check, Fact, Invariant, Scene};
use log::Log;
use machine::{Done, Machine, Power};
use rng::Rng;
use rswarm_control::model::{Desired, NodeStatus, Observed};
use rswarm_control::worker::Observation;
use rswarm_control::{NodeId, ServiceId, TaskId, root_ca};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::panic::AssertUnwindSafe;
use std::time::Duration;

/// The start of the simulation, in milliseconds since the epoch.
const BEGIN: u64 = 1_000_000_000;
/// The number of lines of the trace that a verdict quotes.
const QUOTED: usize = 60;
/// The maximum number of recorded actions.
const ACTIONS_MAX: usize = 10_000;
/// The timeout for convergence after faults stop. A crash loop may have raised a slot's restart delay to five
/// minutes.
const CONVERGE: u64 = 420_000;
/// A converged cluster must write nothing for this long.
const IDLE: u64 = 60_000;

/// The settings of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// How long faults are injected, in simulated time.
    pub storm: Duration,
    /// Whether faults are injected. The user makes requests either way.
    pub faults: bool,
    /// Whether there are operations meanwhile: rotations of the root, upgrades of daemons, drained nodes.
    pub operations: bool,
    /// A deliberately injected bug, to test whether the invariants catch it.
    pub planted: Option<Planted>,
    /// The faults, user requests and operations to skip.
    pub left_out: LeftOut,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            storm: Duration::from_secs(120),
            faults: true,
            operations: true,
            planted: None,
            left_out: LeftOut::default(),
        }
    }
}

/// The bugs that can be injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Planted {
    /// A node is sent an old assignment once more.
    StaleAssignment,
    /// The leader does not mark an unresponsive node as down.
    DeafToSilence,
    /// The leader creates one task more than it planned.
    DoubleCreate,
    /// The leader assigns a task to a node other than the planned one.
    AnyNode,
    /// The executor reports that it has stopped a container that still runs.
    DeafToStop,
    /// The executor starts running containers again when its daemon comes back.
    StartsAgain,
    /// One manager skips an entry of the log.
    SkipsEntry,
    /// The leader drops the part of its plan that stops tasks.
    NeverStops,
    /// Every leader after the first misses its scheduled reconcile pass.
    LostWakeUp,
    /// The leader keeps a second task in a slot in which one runs.
    KeepsSurplus,
    /// A node reports a task as running before its health check has succeeded.
    RunsTooSoon,
    /// The leader continues an update after one more failure than allowed.
    OneFailureMore,
    /// The leader runs slots of jobs again that have completed.
    RunsAgain,
    /// Neither daemons nor shims stop fenced tasks.
    IgnoresLease,
    /// The bootstrap manager keeps dialing its Raft peers with its first certificate and roots.
    FrozenDialer,
    /// An expired certificate allows no connection, not even to renew it.
    ExpiredIsShutOut,
    /// Nodes lose the secret, config and credential payloads that they receive.
    LosesBytes,
    /// A leader places a new certificate order instead of resuming the recorded one.
    OrdersAnew,
    /// The leader orders certificates while the CA is rate-limiting it.
    IgnoresPauses,
    /// After a clock that was ahead, the cluster's time stands still until the others have caught up.
    TimeStops,
}

impl Planted {
    /// All injectable bugs.
    pub const ALL: [Self; 20] = [
        Self::StaleAssignment,
        Self::DeafToSilence,
        Self::DoubleCreate,
        Self::AnyNode,
        Self::DeafToStop,
        Self::StartsAgain,
        Self::SkipsEntry,
        Self::NeverStops,
        Self::LostWakeUp,
        Self::KeepsSurplus,
        Self::RunsTooSoon,
        Self::OneFailureMore,
        Self::RunsAgain,
        Self::IgnoresLease,
        Self::FrozenDialer,
        Self::ExpiredIsShutOut,
        Self::LosesBytes,
        Self::OrdersAnew,
        Self::IgnoresPauses,
        Self::TimeStops,
    ];
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// Its seed.
    pub seed: u64,
    /// A digest of everything that happened; equal for equal seeds and options.
    pub trace_hash: u64,
    /// Events that were handled.
    pub steps: u64,
    /// Entries of the replicated log.
    pub entries: u64,
    /// The simulated time.
    pub simulated: Duration,
    /// The number of faults and of user requests that were scheduled, including skipped ones.
    pub faults: u32,
    /// See [`Outcome::faults`].
    pub wishes: u32,
    /// The number of operations that were scheduled, including skipped ones.
    pub operations: u32,
    /// The number of operations that reported completion.
    pub operations_done: u32,
    /// The effects of faults, user requests and operations, one line each, in order.
    pub deeds: Vec<String>,
    /// The verdict.
    pub verdict: Verdict,
}

/// The verdict on a run.
#[derive(Clone, Debug)]
pub enum Verdict {
    /// All invariants held.
    Held,
    /// An invariant was broken.
    Broken {
        /// The invariant.
        invariant: &'static Invariant,
        /// The violation.
        detail: String,
        /// The events before it, oldest first.
        trace: Vec<String>,
    },
}

impl Outcome {
    /// Whether all invariants held.
    pub fn held(&self) -> bool {
        matches!(self.verdict, Verdict::Held)
    }
}

/// The human-readable form: the violated invariant, the preceding events, and how to reproduce the run.
impl std::fmt::Display for Outcome {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Verdict::Broken { invariant, detail, trace } = &self.verdict else {
            return write!(f, "seed {}: everything held for {:?}", self.seed, self.simulated);
        };
        for line in trace {
            writeln!(f, "  {line}")?;
        }
        writeln!(f, "seed {} broke `{}` after {:?}", self.seed, invariant.name, self.simulated)?;
        writeln!(f, "  promised: {}", invariant.sentence)?;
        write!(f, "  found:    {detail}")
    }
}

/// Runs one simulation: bootstraps a cluster, injects faults, repairs them, and checks that the cluster converges.
pub fn run(seed: u64, options: &Options) -> Outcome {
    let mut world = World::new(seed, options.clone());
    let lived = std::panic::catch_unwind(AssertUnwindSafe(|| world.live()));
    if let Err(panic) = lived {
        let message = panic.downcast_ref::<String>().cloned();
        let message = message.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        world.fail(invariants::NOTHING_PANICS, message.unwrap_or_else(|| "a panic without words".into()));
    }
    world.outcome()
}

/// A machine's index in the list; machines are never removed from it.
type M = usize;

#[derive(Clone, Debug)]
enum Event {
    /// Renews leases, holds elections, and lets managers catch up.
    Raft,
    /// The leader of a term sends its entries, and counts the managers that have them.
    Round { m: M, term: u64 },
    /// A follower receives entries.
    Deliver { m: M, boot: u64, upto: usize },
    /// The leader runs a reconcile pass.
    Think { m: M, term: u64, turn: u64 },
    /// The leader sends its nodes their changes.
    Push { m: M, term: u64 },
    /// The leader proposes the reports that it has collected.
    Pump { m: M, term: u64 },
    /// A node looks for the leader.
    Look { m: M, boot: u64, tries: u64 },
    /// A node sends a heartbeat, and checks whether the leader still responds.
    Beat { m: M, boot: u64 },
    /// A stream may have a message to deliver.
    Flush { stream: u64, up: bool },
    /// The executor has finished a step.
    Step { m: M, boot: u64, task: TaskId, generation: u64, done: Done },
    /// The executor reports a container's state to the daemon.
    Notice { m: M, boot: u64, task: TaskId, seen: Observation },
    /// A daemon probes a container.
    Probe { m: M, boot: u64, task: TaskId },
    /// A container exits.
    Exit { m: M, power: u64, task: TaskId, code: i32 },
    /// A container's lease may have expired.
    Lease { m: M, power: u64, task: TaskId },
    /// A daemon starts.
    Boot { m: M, power: bool },
    /// The user makes a request.
    User,
    /// The user's request is tried again.
    Ask { request: u64 },
    /// A fault happens.
    Storm,
    /// A fault of the network ends.
    RepairNetwork { cut: u64 },
    /// A machine that has left is switched off when it is empty.
    Gone { m: M },
    /// A machine that is shutting down checks whether its tasks have stopped.
    ShutDown { m: M, boot: u64 },
    /// A node asks for a new certificate.
    Renew { m: M, boot: u64 },
    /// An operation happens.
    Operate,
    /// The user changes an HTTP setting.
    Http,
    /// Leaders check for certificates that are due.
    Certificates,
    /// A leader continues the order for a host's certificate.
    Order { m: M, term: u64, host: String },
    /// A clock is stepped.
    Clock,
    /// NTP corrects the clock of a machine that has booted.
    TimeServer { m: M, power: u64 },
}

/// The whole state of a run.
#[derive(Default)]
pub(crate) struct World {
    seed: u64,
    options: Options,
    rng: Rng,
    /// The true time, in milliseconds.
    now: u64,
    queue: BTreeMap<(u64, u64), Event>,
    sequence: u64,
    steps: u64,
    trace: Trace,
    broken: Option<(&'static Invariant, String)>,

    machines: Vec<Machine>,
    log: Log,
    streams: BTreeMap<u64, machine::Stream>,
    /// Links that pass no packets, by the fault that cut them.
    cuts: BTreeMap<u64, BTreeSet<(M, M)>>,
    slow_pulls: bool,
    /// Open connections between managers, for the log.
    wires: BTreeMap<(M, M), credentials::Wire>,
    /// The number of certificates issued so far.
    certificates: u64,
    operator: operations::Operator,
    http: Option<http::Http>,
    /// The random generator for clock errors of hours.
    clocks: Option<Rng>,
    /// For how long all machines were off, in milliseconds.
    dark: u64,
    quiet: bool,
    weather: storm::FaultMix,
    faults: u32,
    wishes: u32,
    requests: BTreeMap<u64, user::PendingRequest>,
    next: u64,
    once: bool,

    ids: BTreeSet<u64>,
    started: BTreeSet<TaskId>,
    assigned: BTreeMap<TaskId, NodeId>,
    of: BTreeMap<TaskId, (ServiceId, rswarm_control::model::Slot)>,
    excused: BTreeSet<TaskId>,
    facts_stale: bool,
}

#[derive(Default)]
struct Trace {
    hash: u64,
    last: VecDeque<String>,
    /// Whether the present event is caused by a fault or the user.
    doing: bool,
    deeds: Vec<String>,
}

impl World {
    fn new(seed: u64, options: Options) -> Self {
        let mut rng = Rng::new(seed);
        let weather = storm::FaultMix::draw(&mut rng);
        let operator = operations::Operator::new(seed, options.operations);
        Self {
            seed,
            options,
            rng,
            now: BEGIN,
            trace: Trace { hash: 0xcbf2_9ce4_8422_2325, ..Trace::default() },
            operator,
            weather,
            ..Self::default()
        }
    }

    fn live(&mut self) {
        self.found();
        self.run_for(5_000);
        if self.options.faults {
            self.after(1_000, Event::Storm);
        }
        self.after(10, Event::User);
        if self.options.operations {
            self.after(500, Event::Operate);
        }
        self.http = http::Http::of(self.seed, &self.options);
        if self.http.is_some() {
            self.after(20, Event::Http);
            self.after(20, Event::Certificates);
        }
        self.clocks = clocks::chance(self.seed, &self.options);
        if self.clocks.is_some() {
            self.after(1_000, Event::Clock);
        }
        self.run_for(u64::try_from(self.options.storm.as_millis()).unwrap_or(u64::MAX / 4));
        if self.broken.is_none() {
            self.heal();
            self.converge();
        }
        if self.broken.is_none() && self.options.operations {
            self.lose_each_manager();
        }
    }

    fn outcome(self) -> Outcome {
        let verdict = match self.broken {
            None => Verdict::Held,
            Some((invariant, detail)) => {
                Verdict::Broken { invariant, detail, trace: self.trace.last.into_iter().collect() }
            }
        };
        Outcome {
            seed: self.seed,
            trace_hash: self.trace.hash,
            steps: self.steps,
            entries: self.log.entries.len() as u64,
            simulated: Duration::from_millis(self.now - BEGIN - self.dark),
            faults: self.faults,
            wishes: self.wishes,
            operations: self.operator.due,
            operations_done: self.operator.done,
            deeds: self.trace.deeds,
            verdict,
        }
    }

    /// Lets time pass until an invariant is broken or the time is over.
    fn run_for(&mut self, time: u64) {
        let (until, dark) = (self.now + time, self.dark);
        // The time in which all machines were off does not count.
        let end = |world: &Self| until + world.dark - dark;
        while self.broken.is_none() {
            match self.queue.first_key_value() {
                Some(((at, _), _)) if *at <= end(self) => {}
                _ => break,
            }
            let Some(((at, _), event)) = self.queue.pop_first() else { break };
            self.now = self.now.max(at);
            self.steps += 1;
            self.handle(event);
            if std::mem::take(&mut self.facts_stale) {
                self.check_facts();
            }
        }
        if self.broken.is_none() {
            self.now = end(self);
        }
    }

    fn after(&mut self, delay: u64, event: Event) {
        self.sequence += 1;
        self.queue.insert((self.now + delay, self.sequence), event);
    }

    fn fresh(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    fn note(&mut self, line: impl FnOnce() -> String) {
        let since = self.now - BEGIN - self.dark;
        let line = format!("{:>4}.{:03} {}", since / 1000, since % 1000, line());
        for byte in line.bytes() {
            self.trace.hash = (self.trace.hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
        if self.trace.last.len() == QUOTED {
            self.trace.last.pop_front();
        }
        if self.trace.doing && self.trace.deeds.len() < ACTIONS_MAX {
            self.trace.deeds.push(line.clone());
        }
        self.trace.last.push_back(line);
    }

    fn fail(&mut self, invariant: &'static Invariant, detail: impl Into<String>) {
        if self.broken.is_none() {
            self.broken = Some((invariant, detail.into()));
        }
    }

    fn handle(&mut self, event: Event) {
        // A paused machine handles its events when it resumes.
        let held = match &event {
            Event::Round { m, .. }
            | Event::Deliver { m, .. }
            | Event::Think { m, .. }
            | Event::Push { m, .. }
            | Event::Pump { m, .. }
            | Event::Look { m, .. }
            | Event::Beat { m, .. }
            | Event::Renew { m, .. }
            | Event::Step { m, .. }
            | Event::Probe { m, .. }
            | Event::Order { m, .. }
            | Event::Notice { m, .. } => self.machines[*m].paused_until.checked_sub(self.now),
            _ => None,
        };
        if let Some(rest) = held.filter(|rest| *rest > 0) {
            return self.after(rest, event);
        }
        match event {
            Event::Raft => self.raft(),
            Event::Round { m, term } => self.round(m, term),
            Event::Deliver { m, boot, upto } => self.deliver_entries(m, boot, upto),
            Event::Think { m, term, turn } => self.think(m, term, turn),
            Event::Push { m, term } => self.push(m, term),
            Event::Pump { m, term } => self.pump(m, term),
            Event::Look { m, boot, tries } => self.look(m, boot, tries),
            Event::Beat { m, boot } => self.beat(m, boot),
            Event::Flush { stream, up } => self.flush(stream, up),
            Event::Step { m, boot, task, generation, done } => self.step(m, boot, task, generation, done),
            Event::Notice { m, boot, task, seen } => self.notice(m, boot, task, seen),
            Event::Probe { m, boot, task } => self.probe(m, boot, task),
            Event::Exit { m, power, task, code } => self.exit(m, power, task, code),
            Event::Lease { m, power, task } => self.check_lease(m, power, task),
            Event::Boot { m, power } => self.boot(m, power),
            Event::User => self.doing(Self::user),
            Event::Ask { request } => self.ask(request),
            Event::Storm => self.doing(Self::storm),
            Event::RepairNetwork { cut } => {
                if self.cuts.remove(&cut).is_some() {
                    self.note(|| format!("the network is repaired (#{cut})"));
                }
            }
            Event::Gone { m } => self.gone(m),
            Event::ShutDown { m, boot } => self.finish_shutdown(m, boot),
            Event::Renew { m, boot } => self.renew(m, boot),
            Event::Operate => self.operate(),
            Event::Http => self.doing(Self::change_http),
            Event::Certificates => self.check_certificates(),
            Event::Order { m, term, host } => self.order(m, term, host),
            Event::Clock => self.doing(Self::set_clock),
            Event::TimeServer { m, power } => self.correct_clock(m, power),
        }
    }

    /// Runs a fault or a request of the user, and records its effects.
    fn doing(&mut self, act: impl FnOnce(&mut Self)) {
        self.trace.doing = true;
        act(self);
        self.trace.doing = false;
    }

    /// Whether packets from one machine reach another.
    fn reaches(&self, from: M, to: M) -> bool {
        from == to || !self.cuts.values().any(|cut| cut.contains(&(from, to)))
    }

    fn reach_each_other(&self, a: M, b: M) -> bool {
        self.reaches(a, b) && self.reaches(b, a)
    }

    /// Whether a machine's daemon is running.
    fn acts(&self, m: M) -> bool {
        self.machines[m].power == Power::On && self.machines[m].paused_until <= self.now
    }

    /// The time by a machine's own clock.
    fn wall(&self, m: M) -> u64 {
        self.now.saturating_add_signed(self.machines[m].clock_offset)
    }

    fn facts(&self) -> Vec<Fact> {
        let mut facts = Vec::new();
        for machine in &self.machines {
            let Some(node) = machine.node else { continue };
            for (task, container) in &machine.containers {
                let Some(&(service, slot)) = self.of.get(task) else { continue };
                facts.push(Fact {
                    task: *task,
                    node,
                    service,
                    slot,
                    running: container.runs(),
                    fenced: container.is_fenced(),
                    was_well: container.was_well,
                });
            }
        }
        facts
    }

    fn check_facts(&mut self) {
        let facts = self.facts();
        let hopeless = BTreeSet::new();
        let scene =
            Scene { state: &self.log.truth, containers: &facts, excused: &self.excused, hopeless: &hopeless };
        let broken = invariants::ALL.iter().find_map(|invariant| match invariant.check {
            Check::Facts(check) => check(&scene).err().map(|detail| (*invariant, detail)),
            _ => None,
        });
        if let Some((invariant, detail)) = broken {
            self.fail(invariant, detail);
        }
    }

    /// Services whose tasks fail whatever the cluster does.
    fn hopeless(&self) -> BTreeSet<ServiceId> {
        let image = |spec: &rswarm_control::model::TaskSpec| machine::Image::of(&spec.containers[0].image);
        let services = self.log.truth.services();
        let bad = services.filter(|service| {
            let tasks = self.log.truth.tasks_of(service.id);
            let job = service.spec.mode.is_job();
            let good = |image: machine::Image| image.stays() || job && image == machine::Image::Done;
            !good(image(&service.spec.task)) || tasks.filter(|t| t.is_live()).any(|t| !good(image(&t.spec)))
        });
        bad.map(|service| service.id).collect()
    }

    /// Why the cluster has not converged yet, if it has not.
    fn unrest(&self) -> Option<(&'static Invariant, String)> {
        let (facts, hopeless) = (self.facts(), self.hopeless());
        let scene =
            Scene { state: &self.log.truth, containers: &facts, excused: &self.excused, hopeless: &hopeless };
        let staleness = self.machines.iter().enumerate().find(|(_, machine)| {
            let node = machine.node.and_then(|node| self.log.truth.node(node));
            machine.power == Power::On
                && !machine.leaving
                && node.is_some_and(|node| !matches!(node.status, NodeStatus::Ready | NodeStatus::Left))
        });
        if let Some((m, _)) = staleness {
            let agent = &self.machines[m].agent;
            return Some((invariants::COMES_TO_REST, format!("m{m} is there and is not heard: {agent}")));
        }
        if let Some(message) = self.operates() {
            return Some((invariants::COMES_TO_REST, message));
        }
        if let Some(message) = self.misplaced_bytes(&hopeless) {
            return Some((invariants::FILES_FOLLOW, message));
        }
        if let Some(message) = self.uncertified() {
            return Some((invariants::HOSTS_ARE_CERTIFIED, message));
        }
        if let Some(progress) = root_ca::rotation_progress(&self.log.truth) {
            return Some((invariants::COMES_TO_REST, format!("the root is being rotated: {progress:?}")));
        }
        // A task that waits for a node may have a restart delay as well.
        let held = self.log.truth.tasks().find(|task| {
            task.is_live() && task.desired == Desired::Ready && !hopeless.contains(&task.service)
        });
        if let Some(task) = held {
            return Some((
                invariants::COMES_TO_REST,
                format!("{} is held back until {:?}", task.name(), task.start_at),
            ));
        }
        // A task that came back with its node after an update is replaced when the update completes, and some
        // images are slow to pull.
        let coming = self.log.truth.tasks().find(|task| {
            let node = task.node.and_then(|node| self.log.truth.node(node));
            task.is_live()
                && task.desired == Desired::Running
                && task.observed < Observed::Running
                && node.is_some_and(|node| node.status == NodeStatus::Ready)
                && !hopeless.contains(&task.service)
        });
        if let Some(task) = coming {
            return Some((invariants::COMES_TO_REST, format!("{} is {}", task.name(), task.observed)));
        }
        let is_moving = |service: &rswarm_control::model::Service| {
            service.update_status.as_ref().is_some_and(|status| status.state.is_moving())
        };
        // An update without a deadline may wait forever for capacity, and so may the updates after it.
        let waits = |id| self.log.truth.tasks_of(id).any(|task| task.is_live() && !task.note.is_empty());
        let is_stuck = |service: &rswarm_control::model::Service| {
            is_moving(service)
                && service.active_update_config().progress_deadline.is_zero()
                && waits(service.id)
        };
        let balances = |service: &&std::sync::Arc<rswarm_control::model::Service>| {
            service.rebalance.is_some() && !is_stuck(service) && !hopeless.contains(&service.id)
        };
        if let Some(service) = self.log.truth.services().find(balances) {
            let found = format!("{} is being rebalanced: {:?}", service.spec.name, service.rebalance);
            return Some((invariants::COMES_TO_REST, found));
        }
        let since = self.log.truth.cluster().and_then(|cluster| cluster.settings.rebalance_since);
        let back = |node: &&std::sync::Arc<rswarm_control::model::Node>| {
            node.status == NodeStatus::Ready
                && node.availability == rswarm_control::model::Availability::Active
                && since.is_some_and(|since| node.status_since > since)
        };
        if let Some(node) = self.log.truth.nodes().find(back) {
            let message = format!("{} has come back, and nothing moved to it yet", node.hostname);
            return Some((invariants::COMES_TO_REST, message));
        }
        let moves = |service: &&std::sync::Arc<rswarm_control::model::Service>| {
            is_moving(service) && !is_stuck(service) && !hopeless.contains(&service.id)
        };
        if let Some(service) = self.log.truth.services().find(moves) {
            let tasks = self.log.truth.tasks_of(service.id).filter(|task| task.is_live());
            let tasks: Vec<_> =
                tasks.map(|task| format!("{} {} {}", task.name(), task.observed, task.note)).collect();
            let found = format!("{} is being updated: {}", service.spec.name, tasks.join("; "));
            return Some((invariants::COMES_TO_REST, found));
        }
        invariants::ALL.iter().find_map(|invariant| match invariant.check {
            Check::Rest(check) => check(&scene).err().map(|detail| (*invariant, detail)),
            _ => None,
        })
    }

    /// Checks that the cluster converges after faults stop, and then writes nothing.
    fn converge(&mut self) {
        let timeout = self.with_slow_clocks(CONVERGE + self.pause_of_orders());
        let (mut deadline, mut dark) = (self.now + timeout, self.dark);
        let mut calm = 0;
        let mut entries = self.log.entries.len();
        while self.broken.is_none() && calm < 12 {
            self.run_for(1_000);
            if self.options.operations {
                self.tidy_up();
            }
            // A full power outage restarts the convergence timeout.
            if std::mem::replace(&mut dark, self.dark) != self.dark {
                deadline = self.now + timeout;
            }
            let unrest = self.unrest().or_else(|| self.lags_behind(entries));
            let moved = std::mem::replace(&mut entries, self.log.entries.len()) != entries;
            calm = match &unrest {
                None if !moved || !self.hopeless().is_empty() => calm + 1,
                _ => 0,
            };
            if self.now >= deadline && calm == 0 {
                let (invariant, detail) =
                    unrest.unwrap_or((invariants::COMES_TO_REST, "entries are still being proposed".into()));
                self.fail(invariant, detail);
            }
        }
        if self.broken.is_none() && self.hopeless().is_empty() {
            let before = self.log.entries.len();
            self.run_for(IDLE);
            // A release whose tasks stay pending fails once, when it times out.
            let is_outcome = |change: &_| matches!(change, rswarm_control::Change::SetOutcome { .. });
            let written =
                self.log.entries[before..].iter().find(|it| !it.proposal.changes.iter().all(is_outcome));
            if let Some(entry) = written.filter(|_| self.broken.is_none()) {
                self.fail(invariants::IDLE_IS_SILENT, format!("{:?}", entry.proposal.changes));
            }
        }
        self.check_replicas();
    }

    /// Reports a manager that has not caught up to an earlier log length, `entries`.
    fn lags_behind(&self, entries: usize) -> Option<(&'static Invariant, String)> {
        let applied = |m: M| self.machines[m].replica.as_ref().map_or(0, |replica| replica.applied);
        let m = self.log.voters.values().copied().find(|m| applied(*m) < entries)?;
        Some((invariants::COMES_TO_REST, format!("m{m} has {} of {entries} entries", applied(m))))
    }

    fn check_replicas(&mut self) {
        let broken = self.machines.iter().find_map(|machine| {
            let replica = machine.replica.as_ref()?;
            let lags = replica.applied != self.log.entries.len();
            (!lags && replica.state != self.log.truth).then(|| machine.name.clone())
        });
        if let Some(name) = broken {
            self.fail(invariants::REPLICAS_AGREE, format!("manager {name} holds something else"));
        }
    }
}
