//! A simulated cluster: the real control loop of the leader, the real worker of each node, and containers
//! that respond instantly. Time passes in steps; reports and assignments arrive within one step.

use crate::disk::Disk;
use crate::world_volumes::{Contents, Mounted};
use rswarm_control::admission::{
    self, ClusterInit, JoinRequest, Rejection, Request, RequestResult, SessionRequest,
};
use rswarm_control::model::*;
use rswarm_control::volume_copies::MountAccess;
use rswarm_control::worker::{Action, Observation, Worker};
use rswarm_control::*;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Length of a step; nodes send a heartbeat every fifth step.
pub const STEP: Duration = Duration::from_millis(50);
/// Run time of a task with the image `work`.
const WORK: Duration = Duration::from_secs(10);
/// Time that the image `lingers` takes to exit when it is stopped.
const SLOW_STOP: Duration = Duration::from_secs(3);
/// Time that a slow image takes to start.
const SLOW: Duration = Duration::from_secs(5);
/// The leader's own machine: it does not accept tasks, and its heartbeats always arrive.
pub const BOOTSTRAP_NODE: &str = "m1";

#[derive(Default)]
pub struct World {
    pub state: State,
    pub heartbeats: Heartbeats,
    control_loop: ControlLoop,
    pub now: Timestamp,
    pub machines: BTreeMap<NodeId, Machine>,
    pub log: Vec<(u64, Proposal)>,
    pub contents: Contents,
    /// A state that a script has saved.
    pub backup: State,
    addresses: usize,
    index: u64,
    steps: u64,
    /// The state that the leader and the nodes last examined, and the time of the next reconcile pass.
    looked_at: u64,
    due: Timestamp,
    /// Tasks that are slow to start.
    slow: Vec<(Timestamp, NodeId, TaskId)>,
    followers: [Follower; 3],
    /// Tasks that are stopped at that time, unless another effect arrives first.
    stops: Vec<(Timestamp, NodeId, TaskId)>,
}

/// The nodes' copies of the directory, updated once every N changes.
#[derive(Default)]
struct Follower {
    every: u64,
    seen: State,
    known: BTreeMap<NodeId, (BTreeSet<endpoints::DirectoryPart>, endpoints::EndpointDirectory)>,
}

impl Follower {
    fn new(every: u64) -> Self {
        Self { every, ..Self::default() }
    }

    fn observe(&mut self, now: &State, nodes: impl Iterator<Item = NodeId>) {
        use endpoints::{
            DirectoryPart, deltas_between, full_snapshot, is_published, required_parts, table_for_node,
        };
        let update = deltas_between(&self.seen, now);
        for node in nodes {
            let joined = assignment::for_node(now, node).networks;
            let needed = required_parts(joined.into_keys(), is_published(now));
            let (known, directory) = self.known.entry(node).or_default();
            for part in known.difference(&needed).copied() {
                match part {
                    DirectoryPart::Nodes => directory.nodes.clear(),
                    DirectoryPart::Published | DirectoryPart::Network(_) => directory.remove_part(part),
                }
            }
            for part in &needed {
                let chunk = match known.contains(part) {
                    true => update.get(part).cloned(),
                    false => Some(full_snapshot(now, *part)),
                };
                chunk.into_iter().for_each(|chunk| directory.apply_delta(chunk).expect("it follows"));
            }
            assert_eq!(
                directory.table_for_node(node),
                table_for_node(now, node),
                "what {node} was told, and the whole"
            );
            *known = needed;
        }
        self.seen = now.clone();
    }
}

pub struct Machine {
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
        let now = Timestamp(1_000_000);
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
            hostname: BOOTSTRAP_NODE.into(),
            addr: "10.9.0.1:2377".into(),
            availability: Availability::Drain,
            description: Description { level, ..Description::default() },
        };
        let (changes, response) =
            admission::init(&world.state, &init, now).expect("an empty state can be initialised");
        world.commit(changes).expect("no concurrent changes");
        let RequestResult::Node(bootstrap_node) = response else { panic!("init answers with the founder") };
        world.boot(bootstrap_node, BOOTSTRAP_NODE, "10.9.0.1:2377", init.description.clone());
        world
    }

    pub fn commit(&mut self, changes: Vec<Change>) -> Result<ApplyResult, StaleProposal> {
        self.index += 1;
        let proposal = Proposal { changes, proposed_at: self.now };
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
        let (os, arch) = ("linux".into(), "x86_64".into());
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
            (forgotten.heartbeats, forgotten.powered) = (false, false);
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
        let (hostname, addr) = (hostname.into(), addr.into());
        self.submit(&Request::OpenSession(SessionRequest { node: id, hostname, addr, description }))
            .expect("a member");
        self.heartbeats.record_heartbeat(id, self.now);
    }

    /// Takes a machine out of the world.
    pub fn unplug(&mut self, id: NodeId) -> Option<Machine> {
        self.slow.retain(|(_, node, _)| *node != id);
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
        let (node, addr) = (self.node_named(BOOTSTRAP_NODE), "10.9.0.1:2377".into());
        self.commit(vec![Change::StartAnew { epoch, node, addr }]).expect("a later incarnation");
        self.new_leader();
        let connected = self.machines.iter().filter(|(_, machine)| machine.heartbeats);
        for id in connected.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.hear(id, false);
            self.hear(id, true);
        }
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
                let (hostname, addr) = (node.hostname.clone(), node.addr.clone());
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
        let machine = self.machines.get_mut(&id).expect("a machine");
        for seen in machine.containers.values_mut() {
            if matches!(seen, Observation::Running { .. } | Observation::Starting { .. }) {
                *seen = Observation::Lost("its machine was restarted".into());
            }
        }
        (machine.heartbeats, machine.powered) = (false, false);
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
            self.copy_volumes();
            let heartbeats = self.machines.iter().filter(|(_, machine)| machine.heartbeats);
            for id in heartbeats.map(|(id, _)| *id).collect::<Vec<_>>() {
                self.heartbeats.record_heartbeat(id, self.now);
                let effects = self.machines.get_mut(&id).expect("a machine").worker.renew(self.now, self.now);
                self.carry_out(id, effects);
                if self.state.node(id).is_some_and(|node| node.status != NodeStatus::Ready) {
                    self.due = self.now;
                }
            }
        }
        self.come_to_run();
        self.come_to_end();
        for id in self.machines.keys().copied().collect::<Vec<_>>() {
            let effects = self.machines.get_mut(&id).expect("a machine").worker.enforce_lease(self.now);
            self.carry_out(id, effects);
        }
        self.settle();
    }

    /// Starts the slow tasks that are due, and completes those whose work is done, unless they were stopped.
    fn come_to_run(&mut self) {
        let now = self.now;
        let (due, later) = std::mem::take(&mut self.slow).into_iter().partition(|(at, ..)| *at <= now);
        self.slow = later;
        let due: Vec<(Timestamp, NodeId, TaskId)> = due;
        for (_, id, task) in due {
            match self.machines[&id].containers.get(&task) {
                Some(Observation::Starting { .. }) => self.see(id, task, Observation::Healthy),
                Some(Observation::Running { .. }) => {
                    self.see(id, task, Observation::Ended { exit_code: Some(0), error: String::new() });
                }
                _ => {}
            }
        }
    }

    /// Stops the tasks that are due, if they still run.
    fn come_to_end(&mut self) {
        let now = self.now;
        let (due, later): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.stops).into_iter().partition(|(at, ..)| *at <= now);
        self.stops = later;
        for (_, id, task) in due {
            if let Some(Observation::Starting { .. } | Observation::Running { .. }) =
                self.machines[&id].containers.get(&task)
            {
                self.see(id, task, Observation::Ended { exit_code: Some(143), error: String::new() });
            }
        }
    }

    /// Runs everything that can happen without time passing.
    pub fn settle(&mut self) {
        for _ in 0..100 {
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
        let plan = self.control_loop.reconcile(&self.state, &self.heartbeats, self.now);
        let afresh = tick(&self.state, &self.heartbeats, self.now);
        assert_eq!(plan, afresh, "the leader's caches must not affect the plan");
        self.due = plan.wake_at.unwrap_or(Timestamp(u64::MAX));
        assert!(self.due > self.now, "what is due now is done now");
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

    fn see(&mut self, id: NodeId, task: TaskId, seen: Observation) {
        let (ran, runs) = (
            self.machines[&id].runs(task),
            matches!(seen, Observation::Running { .. } | Observation::Starting { .. }),
        );
        if !ran && runs {
            self.check_rows(id, task);
        }
        if !ran && runs || ran && matches!(seen, Observation::Ended { .. }) {
            self.write_row(id, task);
        }
        let machine = self.machine(id);
        match seen {
            Observation::Gone => drop((machine.containers.remove(&task), machine.mounts.remove(&task))),
            // The result of a probe does not change the container's state.
            Observation::Healthy
            | Observation::Unhealthy(_)
            | Observation::Degraded(_)
            | Observation::Ready
            | Observation::Unready(_)
            | Observation::StartupProbeFailed(_) => {}
            _ => drop(machine.containers.insert(task, seen.clone())),
        }
        let effects = machine.worker.handle_observation(task, seen);
        self.carry_out(id, effects);
    }

    fn carry_out(&mut self, id: NodeId, effects: Vec<worker::SequencedAction>) {
        for effect in effects {
            if !self.has_volumes(id, &effect) {
                continue;
            }
            let machine = self.machine(id);
            let (task, seen) = match effect.action {
                Action::Report(report) => {
                    machine.reports.push(report);
                    continue;
                }
                Action::Prepare(task) => (task.id, prepare(&task.spec.containers[0].image)),
                Action::Start(task) => {
                    let was = machine.containers.get(&task);
                    assert_eq!(was, Some(&Observation::Prepared), "what is started was prepared");
                    self.check_writers(id, task);
                    let image = self.image(task);
                    let takes = match image.as_str() {
                        "slow" => Some(SLOW),
                        "work" => Some(WORK),
                        _ => None,
                    };
                    self.slow.extend(takes.map(|time| (self.now.after(time), id, task)));
                    (task, start(&image))
                }
                Action::Stop { task, delay, .. } if !delay.is_zero() => {
                    self.stops.push((self.now.after(delay), id, task));
                    continue;
                }
                Action::Stop { task, .. }
                    if self.image(task) == "lingers" && self.machines[&id].runs(task) =>
                {
                    self.stops.push((self.now.after(SLOW_STOP), id, task));
                    continue;
                }
                Action::Stop { task, .. } | Action::Evict { task, .. } => {
                    (task, Observation::Ended { exit_code: Some(143), error: String::new() })
                }
                Action::Remove(task) => (task, Observation::Gone),
                Action::UpdateInPlace { .. } => continue,
            };
            self.see(id, task, seen);
        }
    }

    /// Whether an effect can proceed. If not, it waits for a volume, or its task has failed.
    fn has_volumes(&mut self, id: NodeId, effect: &worker::SequencedAction) -> bool {
        let machine = self.machine(id);
        let task = match &effect.action {
            Action::Prepare(task) => {
                machine.mounts.insert(task.id, Mounted::of(task));
                task.id
            }
            Action::Start(task) => *task,
            Action::Stop { task, .. } | Action::Evict { task, .. } | Action::Remove(task) => {
                machine.waiting.remove(task);
                return true;
            }
            Action::Report(_) | Action::UpdateInPlace { .. } => return true,
        };
        match (machine.open_volumes(task), &effect.action) {
            (MountAccess::Granted(_), _) => return true,
            (MountAccess::Wait, _) => drop(machine.waiting.insert(task, effect.clone())),
            (MountAccess::Denied(why), Action::Prepare(_)) => {
                self.see(id, task, Observation::Unpreparable(why))
            }
            (MountAccess::Denied(error), _) => {
                self.see(id, task, Observation::Ended { exit_code: None, error })
            }
        }
        false
    }

    fn image(&self, task: TaskId) -> String {
        self.state.task(task).map_or(String::new(), |task| task.spec.containers[0].image.clone())
    }

    /// Checks that a task that starts overlaps neither its predecessor on a volume, nor a writer that is stopping.
    fn check_writers(&self, node: NodeId, started: TaskId) {
        let machine = &self.machines[&node];
        let Some(started) = self.state.task(started) else { return };
        let running = self.running().into_iter().filter(|(task, on)| *on == node && *task != started.id);
        for other in running.filter_map(|(task, _)| self.state.task(task)) {
            let writable = |task: &Task| -> Vec<String> {
                let mounts =
                    task.spec.mounts().filter(|it| !matches!(it, Mount::Volume { read_only: true, .. }));
                mounts.filter_map(|mount| mount.local_volume_name().map(str::to_owned)).collect()
            };
            let shared = writable(other).iter().any(|name| writable(started).contains(name));
            let same_slot = (other.service, other.slot) == (started.service, started.slot);
            assert!(!(same_slot && shared), "{} starts while {} still writes", started.id, other.id);
        }
        let written = |task: &TaskId| machine.mounts.get(task).into_iter().flatten().filter(|it| it.writes);
        let stopping = self.stops.iter().map(|(.., task)| task).filter(|task| machine.runs(**task));
        let stopping = stopping.filter(|task| self.state.task(**task).is_none_or(|task| !task.is_wanted()));
        for mount in stopping.flat_map(written) {
            let is_shared = written(&started.id).any(|own| own.name == mount.name);
            assert!(!is_shared, "{} starts while another writer of {} stops", started.id, mount.name);
        }
    }

    /// The containers that are actually running, with their nodes.
    pub fn running(&self) -> BTreeMap<TaskId, NodeId> {
        let on = |(id, machine): (&NodeId, &Machine)| {
            let running = machine.containers.keys().filter(|task| machine.runs(**task));
            running.map(|task| (*task, *id)).collect::<Vec<_>>()
        };
        self.machines.iter().flat_map(on).collect()
    }
}

fn prepare(image: &str) -> Observation {
    match image {
        "missing" => Observation::Unpreparable("no such image: missing".into()),
        _ => Observation::Prepared,
    }
}

fn start(image: &str) -> Observation {
    match image {
        "broken" => Observation::Ended { exit_code: Some(1), error: String::new() },
        "done" => Observation::Ended { exit_code: Some(0), error: String::new() },
        "slow" | "checked" => Observation::Starting { pid: 100 },
        _ => Observation::Running { pid: 100 },
    }
}

pub fn spec(name: &str, replicas: u32, image: &str) -> ServiceSpec {
    ServiceSpec::new(name, replicas, ContainerSpec::new(image))
}

pub const GIB: u64 = 1 << 30;

pub fn capacity(gib: u64) -> Resources {
    Resources { nano_cpus: 4_000_000_000, memory_bytes: gib * GIB }
}
