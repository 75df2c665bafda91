//! Drills in the simulator: one fault at a time, with the time that its repair takes.

use super::machine::Power;
use super::{MachineIndex, Options, Outcome, Verdict, World};
use crate::invariants;
use rswarm_control::model::Observed;
use std::collections::BTreeSet;
use std::time::Duration;

/// The time from the fault to the replacement of the tasks, if a machine other than the leader's is lost.
const NODE_LOSS_LIMIT_MS: u64 = 3_000;
/// The same, if the leader's machine is lost.
const LEADER_LOSS_LIMIT_MS: u64 = 4_000;
/// Time for the fake executor to prepare and start a task, and for the network and the log to carry the
/// reports.
const TASK_START_MS: u64 = 1_000;

/// The fault of a drill.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Drill {
    /// A machine other than the leader loses power.
    NodeLoss,
    /// The leader's machine loses power.
    LeaderLoss,
    /// A machine other than the leader is partitioned off and keeps running.
    NodeCutOff,
}

/// The result of a drill.
#[derive(Clone, Debug)]
pub struct DrillResult {
    /// From the fault until every slot had a task again that runs elsewhere; `None` if it never did.
    pub replaced: Option<Duration>,
    /// The outcome of all other checks.
    pub outcome: Outcome,
}

/// Five machines, three of them managers, run fifteen tasks; one machine is lost.
pub fn drill(seed: u64, drill: Drill, options: &Options) -> DrillResult {
    let mut world = World::new(seed, Options { faults: false, ..options.clone() });
    world.faults_stopped = true;
    world.bootstrap_with(3, 2);
    world.run_for(5_000);
    world.create_plain_service("web", 15);
    world.run_for(15_000);
    let victim = world.victim(drill);
    let started_at = world.now;
    match drill {
        Drill::NodeLoss | Drill::LeaderLoss => world.stop_daemon(victim, true),
        Drill::NodeCutOff => {
            let survivors = (0..world.machines.len()).filter(|m| *m != victim);
            let cut: BTreeSet<(MachineIndex, MachineIndex)> =
                survivors.flat_map(|m| [(victim, m), (m, victim)]).collect();
            world.cuts.insert(0, cut);
        }
    }
    let limit =
        TASK_START_MS + if drill == Drill::LeaderLoss { LEADER_LOSS_LIMIT_MS } else { NODE_LOSS_LIMIT_MS };
    let mut replaced = None;
    while world.violation.is_none() && world.now < started_at + 30_000 {
        world.run_for(10);
        if world.running_slots_without(victim) == 15 {
            replaced = Some(world.now - started_at);
            break;
        }
    }
    match replaced {
        Some(took) if took <= limit => {}
        took => world.fail(invariants::REPLACED_IN_TIME, format!("{drill:?}: {took:?} ms, limit {limit} ms")),
    }
    let lost_power = world.machines[victim].power == Power::Off;
    world.cuts.clear();
    if lost_power {
        world.boot(victim, true);
    }
    if world.violation.is_none() {
        world.converge();
    }
    DrillResult { replaced: replaced.map(Duration::from_millis), outcome: world.outcome() }
}

impl World {
    fn victim(&self, drill: Drill) -> MachineIndex {
        let leader = self.log.leader.unwrap_or(0);
        match drill {
            Drill::LeaderLoss => leader,
            Drill::NodeLoss | Drill::NodeCutOff => {
                let busy = |m: &MachineIndex| *m != leader && !self.machines[*m].containers.is_empty();
                (0..self.machines.len()).find(busy).unwrap_or(0)
            }
        }
    }

    /// The number of slots with a running task on machines other than `victim`.
    fn running_slots_without(&self, victim: MachineIndex) -> usize {
        let lost = self.machines[victim].node;
        let tasks = self.log.committed_state.tasks();
        let surviving_tasks =
            tasks.filter(|task| task.observed == Observed::Running && task.node != lost && task.is_wanted());
        surviving_tasks.map(|task| (task.service, task.slot)).collect::<BTreeSet<_>>().len()
    }
}

impl DrillResult {
    /// Whether everything held.
    pub fn passed(&self) -> bool {
        matches!(self.outcome.verdict, Verdict::Passed)
    }
}
