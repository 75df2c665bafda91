//! A whole cluster in one thread: the real control plane on every manager, the real worker on every node, and
//! around them a fake clock, a fake network, fake containers and an abstract but faithful replicated log.
//!
//! A run is a function of its seed: nothing here reads a clock, iterates over a hash map or starts a thread.

mod acme;
mod certificate_checks;
mod clocks;
mod convergence;
mod credentials;
mod delivery;
mod drill;
mod faults;
mod file_objects;
mod http;
mod leader;
mod log;
mod machine;
mod membership;
mod namespaces;
mod node_views;
mod operations;
mod orders;
mod placement;
mod replay;
pub(crate) mod rng;
mod schedules;
mod sets;
mod shrink;
mod shutdown;
mod user;

pub use drill::{Drill, DrillResult, drill};
pub use replay::{Replay, SkippedEvents};
pub use shrink::{Shrunk, shrink};

use crate::invariants::{self, Check, ClusterView, ContainerInfo, Invariant};
use log::Log;
use machine::{Done, Machine, Power};
use rng::Rng;
use rswarm_control::worker::Observation;
use rswarm_control::{NodeId, ServiceId, TaskId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::panic::AssertUnwindSafe;
use std::time::Duration;

/// The start of the simulation, in milliseconds since the epoch.
const START_TIME_MS: u64 = 1_000_000_000;
/// The number of lines of the trace that a verdict quotes.
const TRACE_LINES_MAX: usize = 60;
/// The maximum number of recorded actions.
const ACTIONS_MAX: usize = 10_000;

/// The settings of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// How long faults are injected, in simulated time.
    pub fault_duration: Duration,
    /// Whether faults are injected. The user makes requests either way.
    pub faults: bool,
    /// Whether there are operations meanwhile: rotations of the root, upgrades of daemons, drained nodes.
    pub operations: bool,
    /// A deliberately injected bug, to test whether the invariants catch it.
    pub injected_bug: Option<InjectedBug>,
    /// The faults, user requests and operations to skip.
    pub skipped: SkippedEvents,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            fault_duration: Duration::from_secs(120),
            faults: true,
            operations: true,
            injected_bug: None,
            skipped: SkippedEvents::default(),
        }
    }
}

/// The bugs that can be injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedBug {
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
    /// The leader demotes and removes managers without regard to the quorum.
    UnguardedQuorum,
}

impl InjectedBug {
    /// All injectable bugs.
    pub const ALL: [Self; 21] = [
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
        Self::UnguardedQuorum,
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
    pub user_requests: u32,
    /// The number of operations that were scheduled, including skipped ones.
    pub operations: u32,
    /// The number of operations that reported completion.
    pub operations_done: u32,
    /// The effects of faults, user requests and operations, one line each, in order.
    pub actions: Vec<String>,
    /// The verdict.
    pub verdict: Verdict,
}

/// The verdict on a run.
#[derive(Clone, Debug)]
pub enum Verdict {
    /// All invariants held.
    Passed,
    /// An invariant was broken.
    Violated {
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
    pub fn passed(&self) -> bool {
        matches!(self.verdict, Verdict::Passed)
    }
}

/// The human-readable form: the violated invariant, the preceding events, and how to reproduce the run.
impl std::fmt::Display for Outcome {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Verdict::Violated { invariant, detail, trace } = &self.verdict else {
            return write!(f, "seed {}: all invariants held for {:?}", self.seed, self.simulated);
        };
        for line in trace {
            writeln!(f, "  {line}")?;
        }
        writeln!(f, "seed {} broke `{}` after {:?}", self.seed, invariant.name, self.simulated)?;
        writeln!(f, "  expected: {}", invariant.guarantee)?;
        write!(f, "  found:    {detail}")
    }
}

/// Runs one simulation: bootstraps a cluster, injects faults, repairs them, and checks that the cluster converges.
pub fn run(seed: u64, options: &Options) -> Outcome {
    let mut world = World::new(seed, options.clone());
    let result = std::panic::catch_unwind(AssertUnwindSafe(|| world.simulate()));
    if let Err(panic) = result {
        let message = panic.downcast_ref::<String>().cloned();
        let message = message.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        world.fail(invariants::NOTHING_PANICS, message.unwrap_or_else(|| "a panic without a message".into()));
    }
    world.outcome()
}

/// A machine's index in the list; machines are never removed from it.
type MachineIndex = usize;

#[derive(Clone, Debug)]
enum Event {
    /// Renews leases, holds elections, and lets managers catch up.
    Raft,
    /// The leader of a term sends its entries, and counts the managers that have them.
    Replicate {
        m: MachineIndex,
        term: u64,
    },
    /// A follower receives entries.
    Deliver {
        m: MachineIndex,
        boot: u64,
        upto: usize,
    },
    /// The leader runs a reconcile pass.
    Reconcile {
        m: MachineIndex,
        term: u64,
        pass: u64,
    },
    /// The leader sends its nodes their changes.
    Push {
        m: MachineIndex,
        term: u64,
    },
    /// The leader proposes the reports that it has collected.
    ProposeReports {
        m: MachineIndex,
        term: u64,
    },
    /// A node looks for the leader.
    FindLeader {
        m: MachineIndex,
        boot: u64,
        tries: u64,
    },
    /// A node sends a heartbeat, and checks whether the leader still responds.
    Heartbeat {
        m: MachineIndex,
        boot: u64,
    },
    /// A stream may have a message to deliver.
    Flush {
        stream: u64,
        up: bool,
    },
    /// The executor has finished a step.
    Step {
        m: MachineIndex,
        boot: u64,
        task: TaskId,
        generation: u64,
        done: Done,
    },
    /// The executor reports a container's state to the daemon.
    Observe {
        m: MachineIndex,
        boot: u64,
        task: TaskId,
        observation: Observation,
    },
    /// A daemon probes a container.
    Probe {
        m: MachineIndex,
        boot: u64,
        task: TaskId,
    },
    /// A container exits.
    Exit {
        m: MachineIndex,
        power: u64,
        task: TaskId,
        code: i32,
    },
    /// A container's lease may have expired.
    Lease {
        m: MachineIndex,
        power: u64,
        task: TaskId,
    },
    /// A daemon starts.
    Boot {
        m: MachineIndex,
        power: bool,
    },
    /// The user makes a request.
    User,
    /// The user's request is tried again.
    SendRequest {
        request: u64,
    },
    /// A fault happens.
    Fault,
    Membership,
    /// A fault of the network ends.
    RepairNetwork {
        cut: u64,
    },
    /// A machine that has left is switched off when it is empty.
    Gone {
        m: MachineIndex,
    },
    /// A machine that is shutting down checks whether its tasks have stopped.
    ShutDown {
        m: MachineIndex,
        boot: u64,
    },
    /// A node asks for a new certificate.
    Renew {
        m: MachineIndex,
        boot: u64,
    },
    /// An operation happens.
    Operate,
    /// The user changes an HTTP setting.
    Http,
    /// Leaders check for certificates that are due.
    Certificates,
    /// A leader continues the order for a host's certificate.
    Order {
        m: MachineIndex,
        term: u64,
        host: String,
    },
    /// The user changes a cron job or a backup policy.
    Schedules,
    /// A backup makes progress.
    Backup,
    /// The synced stack serves requests for a second, and leaders decide about it.
    Delivery,
    /// A clock is stepped.
    Clock,
    /// NTP corrects the clock of a machine that has booted.
    TimeServer {
        m: MachineIndex,
        power: u64,
    },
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
    violation: Option<(&'static Invariant, String)>,

    machines: Vec<Machine>,
    log: Log,
    node_views: node_views::NodeViews,
    streams: BTreeMap<u64, machine::Stream>,
    /// Links that pass no packets, by the fault that cut them.
    cuts: BTreeMap<u64, BTreeSet<(MachineIndex, MachineIndex)>>,
    slow_pulls: bool,
    /// Open connections between managers, for the log.
    raft_connections: BTreeMap<(MachineIndex, MachineIndex), credentials::RaftConnection>,
    /// The number of certificates issued so far.
    certificates: u64,
    operator: operations::Operator,
    http: Option<http::Http>,
    schedules: schedules::Schedules,
    delivery: delivery::Delivery,
    /// The random generator for clock errors of hours.
    clocks: Option<Rng>,
    /// For how long all machines were off, in milliseconds.
    powered_off_ms: u64,
    faults_stopped: bool,
    fault_mix: faults::FaultMix,
    faults: u32,
    user_requests: u32,
    requests: BTreeMap<u64, user::PendingRequest>,
    next: u64,
    has_skipped_entry: bool,
    /// Saves time in long tests: plans are not computed a second time from scratch.
    skips_plan_checks: bool,

    ids: BTreeSet<u64>,
    started: BTreeSet<TaskId>,
    assigned: BTreeMap<TaskId, NodeId>,
    task_slots: BTreeMap<TaskId, (ServiceId, rswarm_control::model::Slot)>,
    exempt_tasks: BTreeSet<TaskId>,
    containers_changed: bool,
}

#[derive(Default)]
struct Trace {
    hash: u64,
    last: VecDeque<String>,
    /// Whether the current event is caused by a fault or the user.
    in_action: bool,
    actions: Vec<String>,
}

impl World {
    fn new(seed: u64, options: Options) -> Self {
        let mut rng = Rng::new(seed);
        let fault_mix = faults::FaultMix::draw(&mut rng);
        let operator = operations::Operator::new(seed, options.operations);
        Self {
            seed,
            options,
            rng,
            now: START_TIME_MS,
            trace: Trace { hash: 0xcbf2_9ce4_8422_2325, ..Trace::default() },
            operator,
            fault_mix,
            ..Self::default()
        }
    }

    fn simulate(&mut self) {
        self.bootstrap();
        self.run_for(5_000);
        if self.options.faults {
            self.schedule(1_000, Event::Fault);
        }
        self.schedule(10, Event::User);
        if self.options.operations {
            self.schedule(500, Event::Operate);
        }
        self.http = http::Http::of(self.seed, &self.options);
        if self.http.is_some() {
            self.schedule(20, Event::Http);
            self.schedule(20, Event::Certificates);
        }
        self.start_schedules();
        self.start_delivery();
        self.start_membership_changes();
        self.clocks = clocks::fault_rng(self.seed, &self.options);
        if self.clocks.is_some() {
            self.schedule(1_000, Event::Clock);
        }
        self.run_for(u64::try_from(self.options.fault_duration.as_millis()).unwrap_or(u64::MAX / 4));
        if self.violation.is_none() {
            self.heal();
            self.converge();
        }
        if self.violation.is_none() && self.options.operations {
            self.lose_each_manager();
        }
    }

    fn outcome(self) -> Outcome {
        let verdict = match self.violation {
            None => Verdict::Passed,
            Some((invariant, detail)) => {
                Verdict::Violated { invariant, detail, trace: self.trace.last.into_iter().collect() }
            }
        };
        Outcome {
            seed: self.seed,
            trace_hash: self.trace.hash,
            steps: self.steps,
            entries: self.log.entries.len() as u64,
            simulated: Duration::from_millis(self.now - START_TIME_MS - self.powered_off_ms),
            faults: self.faults,
            user_requests: self.user_requests,
            operations: self.operator.due,
            operations_done: self.operator.done,
            actions: self.trace.actions,
            verdict,
        }
    }

    /// Advances the simulation until an invariant is violated or `time` has elapsed.
    fn run_for(&mut self, time: u64) {
        let until = self.now + time;
        let powered_off_ms = self.powered_off_ms;
        // The time in which all machines were off does not count.
        let end = |world: &Self| until + world.powered_off_ms - powered_off_ms;
        while self.violation.is_none() {
            match self.queue.first_key_value() {
                Some(((at, _), _)) if *at <= end(self) => {}
                _ => break,
            }
            let Some(((at, _), event)) = self.queue.pop_first() else { break };
            self.now = self.now.max(at);
            self.steps += 1;
            self.handle(event);
            if std::mem::take(&mut self.containers_changed) {
                self.check_containers();
            }
        }
        if self.violation.is_none() {
            self.now = end(self);
        }
    }

    fn schedule(&mut self, delay: u64, event: Event) {
        self.sequence += 1;
        self.queue.insert((self.now + delay, self.sequence), event);
    }

    fn next_id(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    fn note(&mut self, line: impl FnOnce() -> String) {
        let since = self.now - START_TIME_MS - self.powered_off_ms;
        let line = format!("{:>4}.{:03} {}", since / 1000, since % 1000, line());
        for byte in line.bytes() {
            self.trace.hash = (self.trace.hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
        if self.trace.last.len() == TRACE_LINES_MAX {
            self.trace.last.pop_front();
        }
        if self.trace.in_action && self.trace.actions.len() < ACTIONS_MAX {
            self.trace.actions.push(line.clone());
        }
        self.trace.last.push_back(line);
    }

    fn fail(&mut self, invariant: &'static Invariant, detail: impl Into<String>) {
        if self.violation.is_none() {
            self.violation = Some((invariant, detail.into()));
        }
    }

    fn handle(&mut self, event: Event) {
        // A paused machine handles its events when it resumes.
        let delayed = match &event {
            Event::Replicate { m, .. }
            | Event::Deliver { m, .. }
            | Event::Reconcile { m, .. }
            | Event::Push { m, .. }
            | Event::ProposeReports { m, .. }
            | Event::FindLeader { m, .. }
            | Event::Heartbeat { m, .. }
            | Event::Renew { m, .. }
            | Event::Step { m, .. }
            | Event::Probe { m, .. }
            | Event::Order { m, .. }
            | Event::Observe { m, .. } => self.machines[*m].paused_until.checked_sub(self.now),
            _ => None,
        };
        if let Some(remaining) = delayed.filter(|remaining| *remaining > 0) {
            return self.schedule(remaining, event);
        }
        match event {
            Event::Raft => self.tick_raft(),
            Event::Replicate { m, term } => self.replicate(m, term),
            Event::Deliver { m, boot, upto } => self.deliver_entries(m, boot, upto),
            Event::Reconcile { m, term, pass } => self.reconcile(m, term, pass),
            Event::Push { m, term } => self.push_updates(m, term),
            Event::ProposeReports { m, term } => self.propose_reports(m, term),
            Event::FindLeader { m, boot, tries } => self.find_leader(m, boot, tries),
            Event::Heartbeat { m, boot } => self.heartbeat(m, boot),
            Event::Flush { stream, up } => self.flush(stream, up),
            Event::Step { m, boot, task, generation, done } => self.step(m, boot, task, generation, done),
            Event::Observe { m, boot, task, observation } => {
                self.deliver_observation(m, boot, task, observation)
            }
            Event::Probe { m, boot, task } => self.probe(m, boot, task),
            Event::Exit { m, power, task, code } => self.exit(m, power, task, code),
            Event::Lease { m, power, task } => self.check_lease(m, power, task),
            Event::Boot { m, power } => self.boot(m, power),
            Event::User => self.record_action(Self::make_user_request),
            Event::SendRequest { request } => self.send_request(request),
            Event::Membership => self.tick_membership(),
            Event::Fault => self.record_action(Self::inject_fault),
            Event::RepairNetwork { cut } => {
                if self.cuts.remove(&cut).is_some() {
                    self.note(|| format!("the network is repaired (#{cut})"));
                }
            }
            Event::Gone { m } => self.power_off_if_empty(m),
            Event::ShutDown { m, boot } => self.finish_shutdown(m, boot),
            Event::Renew { m, boot } => self.renew(m, boot),
            Event::Operate => self.operate(),
            Event::Http => self.record_action(Self::change_http),
            Event::Certificates => self.check_certificates(),
            Event::Order { m, term, host } => self.order(m, term, host),
            Event::Schedules => self.record_action(Self::change_schedules),
            Event::Backup => self.poll_backup(),
            Event::Delivery => self.tick_delivery(),
            Event::Clock => self.record_action(Self::set_clock),
            Event::TimeServer { m, power } => self.correct_clock(m, power),
        }
    }

    /// Runs a fault or a request of the user, and records its effects.
    fn record_action(&mut self, action: impl FnOnce(&mut Self)) {
        self.trace.in_action = true;
        action(self);
        self.trace.in_action = false;
    }

    /// Whether packets from one machine reach another.
    fn reaches(&self, from: MachineIndex, to: MachineIndex) -> bool {
        from == to || !self.cuts.values().any(|cut| cut.contains(&(from, to)))
    }

    fn reach_each_other(&self, a: MachineIndex, b: MachineIndex) -> bool {
        self.reaches(a, b) && self.reaches(b, a)
    }

    /// Whether a machine's daemon is running.
    fn is_running(&self, m: MachineIndex) -> bool {
        self.machines[m].power == Power::On && self.machines[m].paused_until <= self.now
    }

    /// The time by a machine's own clock.
    fn wall_clock(&self, m: MachineIndex) -> u64 {
        self.now.saturating_add_signed(self.machines[m].clock_offset)
    }

    fn actual_containers(&self) -> Vec<ContainerInfo> {
        let mut actual_containers = Vec::new();
        for machine in &self.machines {
            let Some(node) = machine.node else { continue };
            for (task, container) in &machine.containers {
                let Some(&(service, slot)) = self.task_slots.get(task) else { continue };
                actual_containers.push(ContainerInfo {
                    task: *task,
                    node,
                    service,
                    slot,
                    running: container.is_running(),
                    fenced: container.is_fenced(),
                    was_healthy: container.was_healthy,
                });
            }
        }
        actual_containers
    }

    fn check_containers(&mut self) {
        let actual_containers = self.actual_containers();
        let failing_services = BTreeSet::new();
        let view = ClusterView {
            state: &self.log.committed_state,
            containers: &actual_containers,
            exempt_tasks: &self.exempt_tasks,
            failing_services: &failing_services,
        };
        let violation = invariants::ALL.iter().find_map(|invariant| match invariant.check {
            Check::Containers(check) => check(&view).err().map(|detail| (*invariant, detail)),
            _ => None,
        });
        if let Some((invariant, detail)) = violation {
            self.fail(invariant, detail);
        }
    }
}
