//! A simulated cluster: the real control loop of the leader, the real worker of each node, and containers
//! that respond instantly. Time passes in steps; reports and assignments arrive within one step.

mod directory;
pub mod disk;
mod executor;
mod groups;
mod jumps;
mod programs;
mod requests;
mod syncs;
pub mod volumes;

use crate::observation::Event;
use directory::Follower;
use disk::Disk;
use groups::RunningGroup;
use programs::{Environment, Process};
use rswarm_control::admission::{
    self, ClusterInit, JoinRequest, Rejection, Request, RequestResult, SessionRequest,
};
use rswarm_control::dispatch::{affected_nodes, assignment};
use rswarm_control::model::*;
use rswarm_control::worker::{Observation, Worker};
use rswarm_control::*;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use volumes::{Contents, Mounted};

/// Length of a step; nodes send a heartbeat every fifth step.
pub const STEP: Duration = Duration::from_millis(50);
/// The leader's own machine: it does not accept tasks, and its heartbeats always arrive.
pub const BOOTSTRAP_NODE: &str = "m1";
/// A fast world compares the leader's plan with one without caches at every so many log indexes.
const FAST_PLAN_CHECK_INTERVAL: u64 = 5;
/// More rounds between the leader and the nodes than one moment can need.
const ROUNDS_MAX: usize = 100;

#[derive(Clone, Default)]
pub struct World {
    pub state: State,
    pub heartbeats: Heartbeats,
    control_loop: CachedLoop,
    pub now: Timestamp,
    pub machines: BTreeMap<NodeId, Machine>,
    pub log: Vec<(u64, Proposal)>,
    pub contents: Contents,
    /// A state that a script has saved.
    pub backup: State,
    /// What the containers of [versioned images](crate::image) have done.
    pub events: Vec<(Timestamp, Event)>,
    /// Whether to keep no log, and to skip most checks of caches and deltas, which take most of the time.
    pub is_fast: bool,
    /// Whether entries leave gaps between their indexes, as they do when others propose too.
    pub skips_indexes: bool,
    /// The [kinds](crate::request_kinds) of requests that have changed something.
    pub accepted: BTreeSet<&'static str>,
    environment: Environment,
    clock_error_ms: i64,
    addresses: usize,
    index: u64,
    steps: u64,
    /// The state that the leader and the nodes last examined, and the time of the next reconcile pass.
    looked_at: u64,
    due: Timestamp,
    /// What containers do at that time, if they still run.
    timers: Vec<(Timestamp, NodeId, TaskId, Observation)>,
    followers: [Follower; 3],
    /// Tasks that are stopped at that time, unless another effect arrives first.
    stops: Vec<(Timestamp, NodeId, TaskId)>,
}

/// The leader's control loop. A copy starts without its caches, which affect no plan.
#[derive(Default)]
struct CachedLoop(ControlLoop);

impl Clone for CachedLoop {
    fn clone(&self) -> Self {
        Self::default()
    }
}

#[derive(Clone)]
pub struct Machine {
    pub hostname: String,
    pub processes: BTreeMap<TaskId, Process>,
    groups: BTreeMap<TaskId, RunningGroup>,
    worker: Worker,
    /// The containers that exist, whatever the worker believes.
    pub containers: BTreeMap<TaskId, Observation>,
    pub heartbeats: bool,
    pub powered: bool,
    pub disk: Disk,
    /// The volumes of each container.
    pub mounts: BTreeMap<TaskId, Vec<Mounted>>,
    /// The feature level of the node's binary.
    pub level: u32,
    /// The preparations and starts that wait for a volume.
    waiting: BTreeMap<TaskId, worker::SequencedAction>,
    reports: Vec<Report>,
}

impl World {
    pub fn new() -> Self {
        Self::of_level(level::LATEST)
    }

    /// A simulated cluster whose managers support this feature level.
    pub fn of_level(level: u32) -> Self {
        Self::init(level, BOOTSTRAP_NODE, Availability::Drain, Timestamp(1_000_000))
    }

    /// A cluster of one manager.
    pub fn init(level: u32, hostname: &str, availability: Availability, now: Timestamp) -> Self {
        let mut world = Self {
            heartbeats: Heartbeats::new(now),
            now,
            due: now,
            followers: [1, 7, 60].map(Follower::new),
            ..Self::default()
        };
        let init = ClusterInit {
            name: "test".into(),
            id_seed: 42,
            ca_cert_pem: "cert".into(),
            ca_key_pem: SecretString("key".into()),
            tokens: JoinTokens {
                worker: SecretString("w".repeat(16)),
                manager: SecretString("m".repeat(16)),
            },
            settings: Settings::default(),
            hostname: hostname.into(),
            addr: "10.9.0.1:2377".into(),
            availability,
            description: Description { level, ..Description::default() },
        };
        let (changes, response) =
            admission::init(&world.state, &init, now).expect("an empty state can be initialised");
        world.commit(changes).expect("no concurrent changes");
        let RequestResult::Node(bootstrap_node) = response else { panic!("init answers with the founder") };
        world.boot(bootstrap_node, hostname, "10.9.0.1:2377", init.description.clone());
        world
    }

    pub fn commit(&mut self, changes: Vec<Change>) -> Result<ApplyResult, StaleProposal> {
        self.index += 1 + u64::from(self.skips_indexes);
        let proposal = Proposal { changes, proposed_at: self.now };
        if self.is_fast {
            return self.state.apply(self.index, &proposal);
        }
        self.log.push((self.index, proposal.clone()));
        let before = self.state.clone();
        let applied = self.state.apply(self.index, &proposal)?;
        self.check_deltas(&before, &applied);
        Ok(applied)
    }

    /// Checks that nodes miss nothing when only the affected ones receive deltas, whether each delta covers one state
    /// change or several.
    fn check_deltas(&mut self, before: &State, applied: &ApplyResult) {
        let affected = affected_nodes::affected_between(before, &self.state);
        for id in self.machines.keys() {
            let held = assignment::for_node(before, *id) == assignment::for_node(&self.state, *id);
            assert!(held || affected.contains(*id), "node {id} is not told: {applied:?}");
        }
        for follower in &mut self.followers {
            if self.index.is_multiple_of(follower.every) {
                follower.observe(&self.state, self.machines.keys().copied());
            }
        }
    }

    pub fn submit(&mut self, request: &Request) -> Result<RequestResult, Rejection> {
        let (changes, response) = admission::admit(&self.state, request, self.now)?;
        if !changes.is_empty() {
            self.commit(changes).expect("what was just admitted can be applied");
        }
        Ok(response)
    }

    pub fn join(&mut self, hostname: &str, role: Role, capacity: Resources) -> Result<NodeId, Rejection> {
        self.join_at(level::LATEST, hostname, role, capacity)
    }

    /// Adds a node whose binary has this feature level.
    pub fn join_at(
        &mut self,
        level: u32,
        hostname: &str,
        role: Role,
        capacity: Resources,
    ) -> Result<NodeId, Rejection> {
        let cluster = self.state.cluster().expect("the world has a cluster");
        let secret = match role {
            Role::Worker => cluster.tokens.worker.clone(),
            Role::Manager => cluster.tokens.manager.clone(),
        };
        let os = "linux".into();
        let arch = "x86_64".into();
        let description = Description { capacity, os, arch, level, ..Description::default() };
        let addr = format!("10.9.0.{}:2377", self.addresses + 2);
        self.addresses += 1;
        let availability = Availability::Active;
        let join = JoinRequest {
            secret,
            hostname: hostname.into(),
            addr: addr.clone(),
            availability,
            description: description.clone(),
        };
        let RequestResult::Node(id) = self.submit(&Request::Join(join))? else {
            panic!("join answers with a node")
        };
        // A restored cluster has forgotten the machine that had this id.
        if let Some(mut forgotten) = self.unplug(id) {
            forgotten.heartbeats = false;
            forgotten.powered = false;
            self.machines.insert(NodeId(self.addresses as u64), forgotten);
        }
        self.boot(id, hostname, &addr, description);
        Ok(id)
    }

    /// Restarts the only manager with a binary of this feature level.
    pub fn upgrade(&mut self, level: u32) {
        let id = self.node_named(BOOTSTRAP_NODE);
        let description = Description { level, ..Description::default() };
        self.boot(id, BOOTSTRAP_NODE, "10.9.0.1:2377", description);
    }

    /// Restarts a worker's daemon with the latest binary.
    pub fn upgrade_worker(&mut self, id: NodeId) {
        self.machine(id).level = level::LATEST;
        self.restart_daemon(id);
    }

    fn boot(&mut self, id: NodeId, hostname: &str, addr: &str, description: Description) {
        let machine = Machine {
            hostname: hostname.into(),
            processes: BTreeMap::new(),
            groups: BTreeMap::new(),
            worker: Worker::new(id, BTreeMap::new()),
            containers: BTreeMap::new(),
            heartbeats: true,
            powered: true,
            disk: Disk::default(),
            mounts: BTreeMap::new(),
            level: description.level,
            waiting: BTreeMap::new(),
            reports: Vec::new(),
        };
        self.machines.insert(id, machine);
        let hostname = hostname.into();
        let addr = addr.into();
        self.submit(&Request::OpenSession(SessionRequest { node: id, hostname, addr, description }))
            .expect("a member");
        self.heartbeats.record_heartbeat(id, self.now);
    }

    /// Takes a machine out of the world.
    pub fn unplug(&mut self, id: NodeId) -> Option<Machine> {
        self.timers.retain(|(_, node, ..)| *node != id);
        self.stops.retain(|(_, node, _)| *node != id);
        self.machines.remove(&id)
    }

    pub fn machine(&mut self, id: NodeId) -> &mut Machine {
        self.machines.get_mut(&id).expect("a machine")
    }

    /// Continues with an earlier state, as after `rswarm restore`.
    pub fn restore(&mut self, backup: &State) {
        let epoch = self.state.cluster().expect("a cluster").epoch + 1;
        let mut snapshot = backup.snapshot();
        snapshot.next_number +=
            rswarm_control::admission::restore_number_offset(backup, self.now) + self.index;
        self.state = State::restore(snapshot);
        self.followers = [1, 7, 60].map(Follower::new);
        let node = self.node_named(BOOTSTRAP_NODE);
        let addr = "10.9.0.1:2377".into();
        self.commit(vec![Change::StartAnew { epoch, node, addr }]).expect("a later incarnation");
        self.new_leader();
        let connected = self.machines.iter().filter(|(_, machine)| machine.heartbeats);
        for id in connected.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.hear(id, false);
            self.hear(id, true);
        }
    }

    /// Runs `rswarm restore` on a new machine, and removes the old manager. The workers have yet to rejoin.
    pub fn restore_on_new_machine(&mut self, backup: &State, mode: admission::RestoreMode) {
        self.unplug(self.node_named(BOOTSTRAP_NODE));
        let epoch = self.state.cluster().expect("a cluster").epoch + 1;
        let manager = admission::BootstrapNode {
            hostname: BOOTSTRAP_NODE.into(),
            addr: format!("10.8.0.{epoch}:2377"),
            availability: Availability::Drain,
            description: Description { level: level::LATEST, ..Description::default() },
        };
        let restored =
            admission::restore(backup, &manager, epoch, mode, self.now).expect("a backup can be restored");
        self.state = restored.state;
        self.index = self.state.applied_index();
        self.followers = [1, 7, 60].map(Follower::new);
        self.control_loop = CachedLoop::default();
        self.new_leader();
        self.machines.values_mut().for_each(|machine| machine.heartbeats = false);

        let old = backup.nodes().find(|node| node.hostname == BOOTSTRAP_NODE).expect("a manager");
        self.submit(&Request::RemoveNode { node: old.id.to_string(), force: true }).expect("it has no vote");
        self.boot(restored.node, BOOTSTRAP_NODE, &manager.addr, manager.description);
    }

    pub fn node_named(&self, hostname: &str) -> NodeId {
        let node = self.state.nodes().find(|node| node.hostname == hostname);
        node.unwrap_or_else(|| panic!("no node {hostname}")).id
    }

    /// Disconnects or reconnects a node.
    pub fn hear(&mut self, id: NodeId, heartbeats: bool) {
        let node = self.state.node(id).cloned();
        let machine = self.machines.get_mut(&id).expect("a machine");
        if heartbeats && !machine.heartbeats && machine.powered {
            machine.reports = machine.worker.all_reports();
            if let Some(node) = node {
                let hostname = node.hostname.clone();
                let addr = node.addr.clone();
                let description = Description { level: machine.level, ..node.description.clone() };
                let session = SessionRequest { node: id, hostname, addr, description };
                self.submit(&Request::OpenSession(session)).expect("a member");
                self.heartbeats.record_heartbeat(id, self.now);
            }
        }
        self.machines.get_mut(&id).expect("a machine").heartbeats = heartbeats;
    }

    pub fn hear_if_powered(&mut self, id: NodeId) {
        if self.machines[&id].powered {
            self.hear(id, true);
        }
    }

    /// Powers off a machine, which kills its containers.
    pub fn power_off(&mut self, id: NodeId) {
        let lost = Observation::Lost("its machine was restarted".into());
        for (task, _) in self.running().into_iter().filter(|(_, node)| *node == id) {
            self.record_process(id, task, &lost);
            self.machine(id).containers.insert(task, lost.clone());
        }
        self.due = self.now;
        let machine = self.machine(id);
        machine.groups.clear();
        machine.heartbeats = false;
        machine.powered = false;
        machine.waiting.clear();
    }

    pub fn power_on(&mut self, id: NodeId) {
        let machine = self.machines.get_mut(&id).expect("a machine");
        machine.powered = true;
        machine.disk.restart();
        machine.waiting.clear();
        machine.worker = Worker::new(id, machine.containers.clone());
        self.hear(id, true);
    }

    /// Kills the daemon and starts it again; the containers keep running.
    pub fn restart_daemon(&mut self, id: NodeId) {
        self.machines.get_mut(&id).expect("a machine").heartbeats = false;
        self.power_on(id);
    }

    /// Replaces the leader by one that has received no heartbeats yet.
    pub fn new_leader(&mut self) {
        self.heartbeats = Heartbeats::new(self.now);
        self.due = self.now;
    }

    /// Makes a container exit on its own.
    pub fn exit(&mut self, task: TaskId, code: i32) {
        self.find(task, &Observation::Ended { exit_code: Some(code), error: String::new() });
    }

    /// Records a result of a container's probes.
    pub fn find(&mut self, task: TaskId, seen: &Observation) {
        for id in self.machines.keys().copied().collect::<Vec<_>>() {
            if self.machines[&id].containers.contains_key(&task) {
                self.see(id, task, seen.clone());
            }
        }
    }

    pub fn run(&mut self, time: Duration) {
        let until = self.now.after(time);
        while self.now < until {
            self.step(STEP);
        }
    }

    /// Lets time pass in larger steps, for tests that only check the outcome.
    pub fn run_coarsely(&mut self, time: Duration) {
        let until = self.now.after(time);
        while self.now < until {
            self.step(STEP * 5);
        }
    }

    /// Lets time pass in one step.
    pub fn step(&mut self, time: Duration) {
        self.now = self.now.after(time);
        let beats = self.steps / 5;
        self.steps += u64::try_from(time.as_millis() / STEP.as_millis()).expect("a short step");
        if self.steps / 5 > beats {
            self.send_heartbeats(self.now);
        }
        self.finish_step();
    }

    fn send_heartbeats(&mut self, at: Timestamp) {
        self.copy_volumes();
        let heartbeats = self.machines.iter().filter(|(_, machine)| machine.heartbeats);
        for id in heartbeats.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.heartbeats.record_heartbeat(id, at);
            let effects = self.machines.get_mut(&id).expect("a machine").worker.renew(self.now, self.now);
            self.carry_out(id, effects);
            if self.state.node(id).is_some_and(|node| node.status != NodeStatus::Ready) {
                self.due = self.now;
            }
        }
    }

    fn finish_step(&mut self) {
        self.run_timers();
        for id in self.machines.keys().copied().collect::<Vec<_>>() {
            let effects = self.machines.get_mut(&id).expect("a machine").worker.enforce_lease(self.now);
            self.carry_out(id, effects);
        }
        self.settle();
    }

    /// Runs everything that can happen without time passing.
    pub fn settle(&mut self) {
        for round in 0..ROUNDS_MAX {
            // The slow checks and the log say what keeps changing.
            self.is_fast &= round + 1 < ROUNDS_MAX;
            let before = self.index;
            if self.looked_at != self.index || self.due <= self.now {
                self.looked_at = self.index;
                self.reconcile_pass();
                self.assign();
            }
            self.keep_volumes();
            self.report();
            if self.index == before {
                return;
            }
        }
        let last: Vec<_> = self.log.iter().rev().take(3).collect();
        panic!("the world does not come to rest: {last:#?}");
    }

    fn reconcile_pass(&mut self) {
        let plan = self.control_loop.0.reconcile(&self.state, &self.heartbeats, self.now);
        self.due = plan.wake_at.unwrap_or(Timestamp(u64::MAX));
        assert!(self.due > self.now, "what is due now is done now");
        if !self.is_fast || self.state.applied_index().is_multiple_of(FAST_PLAN_CHECK_INTERVAL) {
            let afresh = tick(&self.state, &self.heartbeats, self.now);
            assert_eq!(plan, afresh, "the leader's caches must not affect the plan");
        }
        if self.is_fast {
            if !plan.changes.is_empty() {
                self.commit(plan.changes).expect("a plan can be applied to the state it was drawn from");
            }
            return;
        }
        if plan.changes.is_empty() {
            return;
        }
        assert_eq!(plan, tick(&self.state, &self.heartbeats, self.now), "the leader's turn is a function");
        self.commit(plan.changes.clone()).expect("a plan can be applied to the state it was drawn from");
        let again = tick(&self.state, &self.heartbeats, self.now);
        assert_eq!(again.changes, [], "a plan leaves nothing to plan; it was {:#?}", plan.changes);
    }

    fn assign(&mut self) {
        for id in self.machines.keys().copied().collect::<Vec<_>>() {
            let machine = &self.machines[&id];
            if !machine.heartbeats || self.state.node(id).is_none() {
                continue;
            }
            let assignment = assignment::for_node(&self.state, id);
            let effects = self.machine(id).worker.set_assignment(&assignment);
            if self.machine(id).level >= level::VOLUME_OBJECTS {
                self.machine(id).disk.assign(assignment.volumes);
            }
            self.carry_out(id, effects);
        }
    }

    /// Lets each node reconcile its volume copies, and resumes the tasks that were waiting for that.
    fn keep_volumes(&mut self) {
        let now = self.now;
        for id in self.machines.keys().copied().collect::<Vec<_>>() {
            let machine = self.machine(id);
            if machine.powered {
                machine.disk.reconcile(&machine.volumes_in_use(), now.0);
                let waiting = std::mem::take(&mut machine.waiting);
                self.carry_out(id, waiting.into_values().collect());
            }
        }
    }

    fn report(&mut self) {
        let output = self.machines.iter().filter(|(_, machine)| machine.heartbeats);
        let mut changes: Vec<Change> =
            output.flat_map(|(id, machine)| machine.volume_reports(&self.state, *id)).collect();
        for machine in self.machines.values_mut().filter(|machine| machine.heartbeats) {
            changes.extend(
                machine
                    .reports
                    .drain(..)
                    .map(|report| Change::Report(report.downgrade_to_level(self.state.feature_level()))),
            );
        }
        let known = |change: &Change| match change {
            Change::Report(report) => self.state.task(report.task).is_some_and(|task| report.is_change(task)),
            _ => true,
        };
        changes.retain(known);
        if !changes.is_empty() {
            self.commit(changes).expect("reports are never stale");
        }
    }
}

pub fn spec(name: &str, replicas: u32, image: &str) -> ServiceSpec {
    ServiceSpec::new(name, replicas, ContainerSpec::new(image))
}

pub const GIB: u64 = 1 << 30;

pub fn capacity(gib: u64) -> Resources {
    Resources { nano_cpus: 4_000_000_000, memory_bytes: gib * GIB }
}
