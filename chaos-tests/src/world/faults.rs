//! The faults of the simulator.

use super::machine::Power;
use super::rng::Rng;
use super::{Event, MachineIndex, World};
use std::collections::BTreeSet;

/// The kinds of faults enabled in this run. Each is enabled with probability 1/2, so some runs have only one.
#[derive(Clone, Debug, Default)]
pub(super) struct FaultMix {
    kinds: Vec<Fault>,
    /// Longest pause between two faults, in milliseconds.
    pause: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Daemon,
    Power,
    Pause,
    Isolation,
    OneWay,
    Partition,
    Minority,
    LeaderLosesManagers,
    Clock,
    Transfer,
    Exit,
    SlowPulls,
    TotalPowerLoss,
}

const FAULTS: [Fault; 13] = [
    Fault::Daemon,
    Fault::Power,
    Fault::Pause,
    Fault::Isolation,
    Fault::OneWay,
    Fault::Partition,
    Fault::Minority,
    Fault::LeaderLosesManagers,
    Fault::Clock,
    Fault::Transfer,
    Fault::Exit,
    Fault::SlowPulls,
    Fault::TotalPowerLoss,
];

impl FaultMix {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        let mut kinds: Vec<Fault> = FAULTS.into_iter().filter(|_| rng.percent(50)).collect();
        // In a few runs, all machines lose power at once.
        if rng.percent(60) {
            kinds.retain(|kind| *kind != Fault::TotalPowerLoss);
        }
        Self { kinds, pause: rng.between(1_000, 15_000) }
    }
}

impl World {
    pub(super) fn inject_fault(&mut self) {
        if self.faults_stopped {
            return;
        }
        let delay = self.rng.between(200, self.fault_mix.pause);
        self.schedule(delay, Event::Fault);
        let Some(fault) = self.rng.pick(&self.fault_mix.kinds.clone()) else { return };
        let members: Vec<MachineIndex> =
            (0..self.machines.len()).filter(|m| self.machines[*m].node.is_some()).collect();
        let mut m = self.rng.pick(&members).unwrap_or(0);
        // The leader is the more interesting victim.
        if self.rng.percent(30) {
            m = self.log.leader.unwrap_or(m);
        }
        let number = self.faults;
        self.faults += 1;
        if self.options.skipped.faults.contains(&number) {
            return;
        }
        match fault {
            Fault::Daemon if self.machines[m].power == Power::On => {
                self.stop_daemon(m, false);
                let wait = if self.rng.percent(30) {
                    self.rng.between(10, 300)
                } else {
                    self.rng.between(300, 20_000)
                };
                self.schedule(wait, Event::Boot { m, power: false });
            }
            Fault::Power if self.machines[m].power != Power::Off => self.power_cut(m),
            Fault::TotalPowerLoss => {
                for m in members {
                    if self.machines[m].power != Power::Off {
                        self.power_cut(m);
                    }
                }
            }
            Fault::Pause if self.is_running(m) => {
                let wait = self.rng.between(100, 9_000);
                self.note(|| format!("m{m} is paused for {wait} ms"));
                self.machines[m].paused_until = self.now + wait;
            }
            Fault::Isolation => {
                let peers = members.iter().filter(|other| **other != m);
                let cut = peers.flat_map(|other| [(m, *other), (*other, m)]).collect();
                self.cut(format!("m{m} is cut off"), cut);
            }
            Fault::OneWay => {
                let out = self.rng.percent(50);
                let peers = members.iter().filter(|other| **other != m);
                let cut = peers.map(|other| if out { (m, *other) } else { (*other, m) }).collect();
                self.cut(format!("m{m} {}", if out { "cannot send" } else { "cannot receive" }), cut);
            }
            Fault::Partition => {
                let left: BTreeSet<MachineIndex> =
                    members.iter().copied().filter(|_| self.rng.percent(50)).collect();
                self.cut_between(&members, &left);
            }
            Fault::Minority => {
                // The leader, and perhaps a few workers, are in the minority.
                let voters: BTreeSet<MachineIndex> = self.log.voters.values().copied().collect();
                let mut left: BTreeSet<MachineIndex> =
                    members.iter().copied().filter(|m| !voters.contains(m) && self.rng.percent(40)).collect();
                left.extend(self.log.leader);
                self.cut_between(&members, &left);
            }
            Fault::LeaderLosesManagers => {
                // The leader and the other managers do not reach each other; the workers reach all of them.
                if let Some(leader) = self.log.leader {
                    let peers = self.log.voters.values().copied().filter(|voter| *voter != leader);
                    let cut = peers.flat_map(|other| [(leader, other), (other, leader)]).collect();
                    self.cut(format!("m{leader} loses the other managers"), cut);
                }
            }
            Fault::Clock => {
                let jump = self.rng.between(0, 16_000) as i64 - 8_000;
                self.note(|| format!("the clock of m{m} jumps by {jump} ms"));
                self.machines[m].clock_offset = (self.machines[m].clock_offset + jump).clamp(-10_000, 10_000);
            }
            Fault::Transfer => {
                let voters: Vec<MachineIndex> = self.log.voters.values().copied().collect();
                let preferred = self.rng.pick(&voters);
                if self.log.leader.is_some_and(|leader| self.is_running(leader)) {
                    self.elect(preferred);
                }
            }
            Fault::Exit => {
                let running = self.running();
                if let Some((m, task)) = self.rng.pick(&running) {
                    let power_cycle = self.machines[m].outages;
                    let code = self.rng.pick(&[0, 1, 137]).unwrap_or(1);
                    self.exit(m, power_cycle, task, code);
                }
            }
            Fault::SlowPulls => self.slow_pulls = !self.slow_pulls,
            Fault::Daemon | Fault::Power | Fault::Pause => {}
        }
    }

    pub(super) fn power_cut(&mut self, m: MachineIndex) {
        self.stop_daemon(m, true);
        let wait = self.rng.between(500, 40_000);
        if !self.machines[m].leaving {
            self.schedule(wait, Event::Boot { m, power: true });
        }
    }

    fn cut_between(&mut self, members: &[MachineIndex], left: &BTreeSet<MachineIndex>) {
        let right: Vec<MachineIndex> = members.iter().copied().filter(|m| !left.contains(m)).collect();
        let cut = left.iter().flat_map(|a| right.iter().flat_map(|b| [(*a, *b), (*b, *a)])).collect();
        self.cut(format!("the network splits, {left:?} from {right:?}"), cut);
    }

    pub(super) fn cut(&mut self, message: String, links: BTreeSet<(MachineIndex, MachineIndex)>) {
        let number = self.next_id();
        self.note(|| format!("{message} (#{number})"));
        self.cuts.insert(number, links);
        let wait =
            if self.rng.percent(50) { self.rng.between(100, 3_000) } else { self.rng.between(3_000, 25_000) };
        self.schedule(wait, Event::RepairNetwork { cut: number });
    }

    /// Ends all faults.
    pub(super) fn heal(&mut self) {
        self.note(|| "all faults are repaired".into());
        self.faults_stopped = true;
        self.correct_clocks();
        self.cuts.clear();
        self.slow_pulls = false;
        let managers: Vec<MachineIndex> = self.log.voters.values().copied().collect();
        for m in 0..self.machines.len() {
            self.machines[m].paused_until = self.now;
            // A node that was away while all managers were replaced gets their addresses from its
            // administrator.
            for leader in &managers {
                if !self.machines[m].agent.known_managers.contains(leader) {
                    self.machines[m].agent.known_managers.push(*leader);
                }
            }
            let machine = &self.machines[m];
            // An empty machine that has left stays off, unless the consensus group still needs it.
            let has_left = machine.leaving && machine.containers.is_empty() && !managers.contains(&m);
            if machine.power != Power::On && !has_left {
                self.boot(m, true);
            }
        }
        self.repair_services();
        if self.options.operations {
            self.ensure_three_managers();
        }
    }
}
