//! Several managers with their disks, the clients that use them, and the faults.

mod reverts;

use super::network::Network;
use super::record::{Outcome, Record};
use super::registers::{Registers, View, encode};
use super::rng::Rng;
use rswarm_chaos::history::{Operation, RegisterOp};
use rswarm_raft::sim::{Disk, InjectedFaults};
use rswarm_raft::{ClusterTag, Config, Log, Member, MemberRole, OpenError, ProposeError, RaftId};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The number of registers that the clients share: few, so that their requests overlap.
const REGISTERS: u64 = 3;
const CLIENTS: u64 = 4;
/// The number of times that a client repeats a request.
const ATTEMPTS: u64 = 10;
/// Time for a repaired cluster to settle.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug)]
pub struct Plan {
    pub seed: u64,
    pub managers: u64,
    /// How long faults happen.
    pub fault_duration: Duration,
    /// Entries between snapshots.
    pub snapshot_after: u64,
    pub injected_faults: InjectedFaults,
    /// Whether the state machine forgets which requests it has carried out.
    pub forgets_requests: bool,
}

struct Manager {
    log: Log,
    view: View,
    disk: Disk,
}

type Managers = Arc<Mutex<BTreeMap<u64, Manager>>>;

/// The disks of managers that run or are starting.
pub type Disks = Arc<Mutex<BTreeMap<u64, Disk>>>;

pub struct World {
    plan: Plan,
    root: tempfile::TempDir,
    pub network: Network,
    pub record: Record,
    managers: Managers,
    pub disks: Disks,
    /// Managers that were started and not removed.
    pub known: BTreeSet<u64>,
    rng: Rng,
    /// The duration of a sync on each manager's disk; some are slow.
    sync_times: BTreeMap<u64, Duration>,
}

pub fn member(id: u64) -> Member {
    Member { id: RaftId(id), addr: format!("10.0.0.{id}:2377"), node: format!("n{id}") }
}

pub async fn run(plan: Plan) -> Outcome {
    let mut world = World::new(plan);
    world.bootstrap().await;
    let clients: Vec<_> = (1..=CLIENTS).map(|number| tokio::spawn(world.client(number).run())).collect();
    let watching = tokio::spawn(watch(world.managers.clone(), world.record.clone()));
    let until = Instant::now() + plan.fault_duration;
    while Instant::now() < until {
        world.inject_fault().await;
    }
    world.heal().await;
    for client in clients {
        client.abort();
        drop(client.await);
    }
    world.settle().await;
    watching.abort();
    drop(watching.await);
    let ids: Vec<u64> = world.managers.lock().unwrap().keys().copied().collect();
    for id in ids {
        world.crash(id, false).await;
    }
    world.record.outcome()
}

impl World {
    pub fn new(plan: Plan) -> Self {
        let mut rng = Rng::new(plan.seed, 1);
        let record = Record::new();
        let memory = std::path::Path::new("/dev/shm");
        let root = if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() };
        let speeds = [1, 1, 4, 15, 40];
        let sync_times =
            (1..=plan.managers).map(|id| (id, Duration::from_millis(speeds[rng.below(5) as usize])));
        Self {
            plan,
            root: root.unwrap(),
            network: Network::new(Rng::new(plan.seed, 2), record.clone()),
            record,
            managers: Managers::default(),
            disks: Disks::default(),
            known: BTreeSet::new(),
            sync_times: sync_times.collect(),
            rng,
        }
    }

    fn dir(&self, id: u64) -> PathBuf {
        self.root.path().join(id.to_string())
    }

    pub async fn bootstrap(&mut self) {
        self.boot(1).await;
        let first = self.log(1);
        first.bootstrap(member(1)).await.expect("the cluster bootstraps");
        for id in 2..=self.plan.managers {
            self.boot(id).await;
            first.add(member(id), MemberRole::Voter, RECOVERY_TIMEOUT).await.expect("the manager joins");
        }
    }

    fn log(&self, id: u64) -> Log {
        self.managers.lock().unwrap()[&id].log.clone()
    }

    pub fn logs(&self) -> BTreeMap<u64, (Log, View)> {
        let managers = self.managers.lock().unwrap();
        managers.iter().map(|(id, manager)| (*id, (manager.log.clone(), manager.view.clone()))).collect()
    }

    pub async fn boot(&mut self, id: u64) {
        let mut config = Config::new(self.dir(id), RaftId(id), ClusterTag(1));
        config.segment_bytes = 64 << 10;
        config.snapshot_after_entries = self.plan.snapshot_after;
        config.keep_entries = self.plan.snapshot_after * 2 / 3;
        config.request_timeout = Duration::from_secs(2);
        config.snapshot_timeout = Duration::from_secs(2);
        let disk = Disk::new(self.sync_times.get(&id).copied().unwrap_or(Duration::from_millis(1)));
        self.known.insert(id);
        self.disks.lock().unwrap().insert(id, disk.clone());
        config.sim.disk = Some(disk.clone());
        config.sim.injected_faults = self.plan.injected_faults;
        let (registers, view) = Registers::new(self.record.clone(), self.plan.forgets_requests);
        let (transport, run) = self.network.new_transport(id);
        let log = match Log::open(config, registers, transport).await {
            Ok(log) => log,
            // An injected bug may leave a log that cannot be read, which counts as detection.
            Err(error @ (OpenError::Damaged { .. } | OpenError::Start { .. })) if !disk.is_dead() => {
                self.record.add_violation(format!("manager {id} does not start: {error}"));
                return;
            }
            // The power failed during the start.
            Err(error) if disk.is_dead() => {
                self.record.note(format_args!("{id}: {error}"));
                return;
            }
            Err(error) => panic!("manager {id}: {error}"),
        };
        self.record.note(format_args!("boot {id}"));
        self.network.register(id, log.clone(), run);
        self.managers.lock().unwrap().insert(id, Manager { log, view, disk });
    }

    /// Kills a manager; with `power`, its disk also loses everything that was not synced.
    pub async fn crash(&mut self, id: u64, power: bool) {
        let Some(manager) = self.managers.lock().unwrap().remove(&id) else { return };
        self.record.note(format_args!("crash {id} {power}"));
        self.network.unregister(id);
        if power {
            manager.disk.cut_power(|| self.rng.below(3) as u8).expect("the disk's files exist")
        } else {
            manager.disk.stop_writes()
        }
        manager.log.kill().await;
    }

    fn ids(&self) -> Vec<u64> {
        self.known.iter().copied().collect()
    }

    pub fn leader(&self) -> Option<u64> {
        let managers = self.managers.lock().unwrap();
        let leads = managers.values().map(|manager| manager.log.status()).filter(|status| status.is_leader());
        leads.max_by_key(|status| status.term).map(|status| status.id.0)
    }

    async fn pause(&mut self, low_ms: u64, high_ms: u64) {
        let pause = self.rng.between(low_ms, high_ms);
        sleep(Duration::from_millis(pause)).await;
    }

    fn random_manager(&mut self) -> u64 {
        self.ids()[self.rng.below(self.plan.managers) as usize]
    }

    async fn inject_fault(&mut self) {
        let target = self.leader().unwrap_or(self.ids()[0]);
        match self.rng.below(13) {
            0 => {
                self.crash(target, false).await;
                self.pause(0, 2500).await;
            }
            // The manager is back before any other has noticed.
            1..=3 => {
                let power = self.rng.percent(50);
                self.crash(target, power).await;
                self.pause(0, 60).await;
            }
            4 => {
                let victim = self.random_manager();
                self.crash(victim, true).await;
                self.pause(0, 1500).await;
            }
            // All managers lose power.
            5 => {
                for id in self.ids() {
                    self.crash(id, true).await;
                }
                self.pause(0, 1000).await;
            }
            // The leader is cut off in a minority.
            6 => {
                let with = self.rng.below(self.plan.managers.div_ceil(2));
                let from_target = self.ids().into_iter().cycle().skip_while(|id| *id != target);
                let minority: Vec<u64> = from_target.take(with.max(1) as usize).collect();
                let apart = |id: u64| minority.contains(&id);
                self.record.note(format_args!("part {target} and {with} from the others"));
                for one in self.ids() {
                    for other in self.ids() {
                        if apart(one) != apart(other) {
                            self.network.cut(one, other);
                        }
                    }
                }
                self.pause(300, 3000).await;
            }
            7 => {
                let from = self.random_manager();
                let to = self.random_manager();
                self.record.note(format_args!("cut {from}>{to}"));
                self.network.cut(from, to);
                self.pause(500, 3000).await;
            }
            8 => {
                self.network.set_loss(20);
                self.pause(500, 2500).await;
            }
            9..=11 => self.revert_a_disk().await,
            _ => {
                self.network.set_delay(20, 80);
                self.pause(500, 2500).await;
            }
        }
        self.network.heal();
        self.restart().await;
        self.pause(0, 1500).await;
    }

    /// Starts managers that have crashed, and those whose log has failed.
    async fn restart(&mut self) {
        for (id, (log, _)) in self.logs() {
            if log.status().reverted && !self.plan.injected_faults.ack_before_sync {
                self.record.add_violation(format!("manager {id} counts as reverted, but its disk is intact"));
            }
        }
        for id in self.ids() {
            let failed = {
                let managers = self.managers.lock().unwrap();
                managers.get(&id).is_none_or(|manager| manager.log.status().fatal_error.is_some())
            };
            if failed {
                self.crash(id, false).await;
                self.boot(id).await;
            }
        }
    }

    async fn heal(&mut self) {
        self.record.note("heal");
        self.network.heal();
        self.restart().await;
        sleep(Duration::from_secs(2)).await;
    }

    /// Checks that a repaired cluster accepts writes and agrees.
    async fn settle(&mut self) {
        let settled = timeout(RECOVERY_TIMEOUT, async {
            loop {
                self.restart().await;
                if self.agrees().await {
                    return;
                }
                sleep(Duration::from_millis(100)).await;
            }
        });
        if settled.await.is_err() {
            self.record.add_violation("the repaired cluster did not converge".into());
        }
    }

    async fn agrees(&self) -> bool {
        let Some(leader) = self.leader() else { return false };
        let marker = encode(REGISTERS, RegisterOp::Write(1));
        let Ok(last) = self.log(leader).propose(marker).await else { return false };
        let all: Vec<(Log, View)> = {
            let managers = self.managers.lock().unwrap();
            managers.values().map(|manager| (manager.log.clone(), manager.view.clone())).collect()
        };
        if all.len() as u64 != self.plan.managers {
            return false;
        }
        for (log, _) in &all {
            let caught_up = log.wait(Duration::from_secs(5), |status| status.applied >= last.index).await;
            if caught_up.is_none() {
                return false;
            }
        }
        if all.windows(2).any(|two| two[0].1.all() != two[1].1.all()) {
            self.record.add_violation("managers that applied the same entries have different states".into());
        }
        true
    }

    fn client(&self, number: u64) -> Client {
        Client {
            number,
            managers: self.managers.clone(),
            record: self.record.clone(),
            rng: Rng::new(self.plan.seed, 100 + number),
            target: 1 + number % self.plan.managers,
            last: [0; REGISTERS as usize],
            written: 0,
        }
    }
}

/// Records the leader, and the progress of every manager. (A term may have two leaders, one after the other:
/// votes are ordered by term and node.)
async fn watch(managers: Managers, record: Record) {
    loop {
        sleep(Duration::from_millis(20)).await;
        let statuses: Vec<_> =
            managers.lock().unwrap().values().map(|manager| manager.log.status()).collect();
        for status in statuses {
            let id = status.id.0;
            let term = status.term;
            record.note(format_args!("{id}: {:?} {term} {}", status.role, status.applied));
        }
    }
}

struct Client {
    number: u64,
    managers: Managers,
    record: Record,
    rng: Rng,
    target: u64,
    /// The value of each register when it was last read.
    last: [u64; REGISTERS as usize],
    written: u64,
}

impl Client {
    async fn run(mut self) {
        loop {
            sleep(Duration::from_millis(self.rng.between(1, 25))).await;
            let register = self.rng.below(REGISTERS);
            let found = {
                let managers = self.managers.lock().unwrap();
                managers.get(&self.target).map(|manager| (manager.log.clone(), manager.view.clone()))
            };
            let Some((log, view)) = found else {
                self.switch_manager();
                continue;
            };
            match self.rng.below(10) {
                0..=2 => self.read(&log, &view, register).await,
                3..=6 => {
                    let expected = self.last[register as usize];
                    let new = self.value();
                    self.write(&log, register, RegisterOp::Swap { expected, new, done: None }).await;
                }
                _ => {
                    let new = self.value();
                    self.write(&log, register, RegisterOp::Write(new)).await;
                }
            }
        }
    }

    fn value(&mut self) -> u64 {
        self.written += 1;
        self.number * 1_000_000 + self.written
    }

    fn switch_manager(&mut self) {
        let running: Vec<u64> = self.managers.lock().unwrap().keys().copied().collect();
        if !running.is_empty() {
            self.target = running[self.rng.below(running.len() as u64) as usize];
        }
    }

    async fn read(&mut self, log: &Log, view: &View, register: u64) {
        let requested = self.record.tick();
        if log.read_index().await.is_err() {
            return self.switch_manager();
        }
        let value = view.get(register);
        let answered = Some(self.record.tick());
        self.last[register as usize] = value;
        self.record.add_operation(Operation {
            register,
            asked: requested,
            answered,
            act: RegisterOp::Read(value),
        });
        // Any manager answers reads, so each of them is asked from time to time.
        if self.rng.percent(20) {
            self.switch_manager();
        }
    }

    /// Repeats the same request at one manager after the other, until one knows its result.
    async fn write(&mut self, log: &Log, register: u64, act: RegisterOp) {
        let requested = self.record.tick();
        let request = encode(register, act);
        let mut log = Some(log.clone());
        let mut may_be_done = false;
        for _ in 0..ATTEMPTS {
            let output = match &log {
                Some(log) => log.propose(request.clone()).await,
                None => Err(ProposeError::Unavailable),
            };
            match output {
                Ok(proposed) => {
                    let answered = Some(self.record.tick());
                    let matches_expected = proposed.response.first() == Some(&1);
                    let act = match act {
                        RegisterOp::Swap { expected, new, .. } => {
                            RegisterOp::Swap { expected, new, done: Some(matches_expected) }
                        }
                        other => other,
                    };
                    if let (RegisterOp::Write(new) | RegisterOp::Swap { new, .. }, true) =
                        (act, matches_expected)
                    {
                        self.last[register as usize] = new;
                    }
                    return self.record.add_operation(Operation {
                        register,
                        asked: requested,
                        answered,
                        act,
                    });
                }
                Err(ProposeError::NotLeader { leader: Some(leader) }) => self.target = leader.id.0,
                Err(ProposeError::Unknown(_)) => {
                    may_be_done = true;
                    self.switch_manager();
                }
                Err(_) => self.switch_manager(),
            }
            sleep(Duration::from_millis(self.rng.between(10, 200))).await;
            log = self.managers.lock().unwrap().get(&self.target).map(|manager| manager.log.clone());
        }
        if may_be_done {
            self.record.add_operation(Operation { register, asked: requested, answered: None, act });
        }
    }
}
