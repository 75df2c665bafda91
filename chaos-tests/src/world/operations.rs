//! Routine cluster operations, run in sequence during fault injection. Each consists of a few steps that report
//! their completion. Afterward, the cluster must tolerate the loss of any one manager.

use super::credentials::ConnectionKind;
use super::machine::Power;
use super::rng::Rng;
use super::user::MACHINES_MAX;
use super::{Event, MachineIndex, World};
use crate::invariants;
use rswarm_control::admission::{NetworkSpec, NodeUpdate, Request};
use rswarm_control::model::{Availability, Node, NodeStatus, Role};
use rswarm_control::{Change, NodeId, level, reconcile::root_ca, rules::membership};
use std::collections::VecDeque;
use std::sync::Arc;

/// How often a step is polled for completion.
const POLL_INTERVAL: u64 = 250;
/// A step is abandoned after this long. Without faults it must complete, however long that takes.
const STEP_TIMEOUT: u64 = 60_000;
/// How soon a write must succeed after the loss of a manager, and how soon the manager must be back.
const WRITE_TIMEOUT: u64 = 10_000;
/// See [`WRITE_TIMEOUT`].
const REJOIN_TIMEOUT: u64 = 30_000;
const DAY: u64 = 86_400_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The root certificate is rotated.
    Rotate,
    /// A daemon is stopped, and the latest version started.
    Upgrade(MachineIndex),
    /// A machine shuts down gracefully and boots again.
    Reboot(MachineIndex),
    Role(MachineIndex, Role),
    Availability(MachineIndex, Availability),
    Join(Role),
    Leave(MachineIndex),
    /// A node gets a new certificate, as it does every few weeks.
    Renew(MachineIndex),
    /// Everything is switched off, and on again after some days or a year.
    Holiday,
}

impl Step {
    /// A drain does not complete while the node's tasks cannot be scheduled elsewhere.
    fn may_never_end(self) -> bool {
        matches!(self, Self::Availability(_, Availability::Drain))
    }
}

struct ActiveStep {
    step: Step,
    at: u64,
    /// The request that it sent to the cluster.
    request: Option<u64>,
    /// The length of the log when the step began.
    entries: usize,
    /// The certificate serial number and daemon boot count of the step's machine when the step began.
    serial: u64,
    boot: u64,
}

/// The simulated operator, with a separate random generator.
#[derive(Default)]
pub(super) struct Operator {
    rng: Rng,
    /// The feature level of the currently installed daemons.
    pub level: u32,
    steps: VecDeque<Step>,
    active: Option<ActiveStep>,
    /// How many operations were due.
    pub due: u32,
    /// How many have reported completion.
    pub done: u32,
}

/// The feature level of release 0.1.0, from which an upgrade changes the most.
const OLD_LEVEL: u32 = 6;

impl Operator {
    /// Some clusters are bootstrapped by an earlier version.
    pub(super) fn new(seed: u64, enabled: bool) -> Self {
        let mut rng = Rng::new(seed ^ 0x0be7_a7e5);
        let is_old = enabled && rng.percent(30);
        let level = if is_old { OLD_LEVEL } else { level::LATEST };
        Self { rng, level, ..Self::default() }
    }
}

impl World {
    /// Advances the current operation, or starts another.
    pub(super) fn operate(&mut self) {
        let Some(active) = self.operator.active.take() else { return self.next_step() };
        if self.is_done(&active) {
            if self.operator.steps.is_empty() {
                self.operator.done += 1;
                self.note(|| format!("{:?} is done", active.step));
            }
            self.next_step();
        } else if (!self.faults_stopped || active.step.may_never_end()) && self.now - active.at > STEP_TIMEOUT
        {
            self.note(|| format!("{:?} timed out", active.step));
            self.operator.steps.clear();
            self.schedule(POLL_INTERVAL, Event::Operate);
        } else {
            self.operator.active = Some(active);
            self.schedule(POLL_INTERVAL, Event::Operate);
        }
    }

    /// Describes the pending step, if any.
    pub(super) fn pending_operation(&self) -> Option<String> {
        let active = self.operator.active.as_ref()?;
        let absent: Vec<_> =
            (0..self.machines.len()).filter(|m| !self.has_rejoined(*m, active.entries)).collect();
        let steps = &self.operator.steps;
        Some(format!(
            "{:?}, followed by {steps:?}, is incomplete; machines {absent:?} have not rejoined",
            active.step
        ))
    }

    fn next_step(&mut self) {
        if let Some(step) = self.operator.steps.pop_front() {
            self.record_action(|world| world.begin_step(step));
            return self.schedule(POLL_INTERVAL, Event::Operate);
        }
        if self.faults_stopped {
            return;
        }
        let delay = self.operator.rng.between(200, 5_000);
        self.schedule(delay, Event::Operate);
        let number = self.operator.due;
        self.operator.due += 1;
        let steps = self.choose_operation();
        if !self.options.skipped.operations.contains(&number) {
            self.operator.steps = steps;
        }
    }

    /// The machines in the cluster, with their node objects.
    fn members(&self) -> Vec<(MachineIndex, Arc<Node>)> {
        let machines = self.machines.iter().enumerate().filter(|(_, machine)| !machine.leaving);
        let with_node = |(m, machine): (MachineIndex, &super::Machine)| {
            let node = self.log.committed_state.node(machine.node?)?;
            (node.status != NodeStatus::Left).then(|| (m, node.clone()))
        };
        machines.filter_map(with_node).collect()
    }

    fn choose_operation(&mut self) -> VecDeque<Step> {
        let members = self.members();
        let (managers, workers): (Vec<MachineIndex>, Vec<MachineIndex>) = {
            let with_role = |role| members.iter().filter(move |(_, node)| node.role == role).map(|(m, _)| *m);
            (with_role(Role::Manager).collect(), with_role(Role::Worker).collect())
        };
        let all_machines: Vec<MachineIndex> = members.iter().map(|(m, _)| *m).collect();
        let rng = &mut self.operator.rng;
        let any = rng.pick(&all_machines).unwrap_or(0);
        let worker = rng.pick(&workers);
        let roll = rng.below(100);
        let drain_then = |m, next_steps: &[Step]| {
            let drained = [Step::Availability(m, Availability::Drain)];
            drained.into_iter().chain(next_steps.iter().copied()).collect()
        };
        match (roll, worker) {
            (0..=24, _) => VecDeque::from([Step::Rotate]),
            (25..=34, _) => all_machines.into_iter().map(Step::Reboot).collect(),
            (35..=54, _) => all_machines.into_iter().map(Step::Upgrade).collect(),
            (55..=64, Some(worker)) if managers.len() < 4 => [Step::Role(worker, Role::Manager)].into(),
            (55..=64, _) if managers.len() > 3 => [Step::Role(managers[0], Role::Worker)].into(),
            (65..=74, _) => {
                drain_then(any, &[Step::Reboot(any), Step::Availability(any, Availability::Active)])
            }
            (75..=82, _) if self.machines.len() < MACHINES_MAX => {
                let role = if managers.len() < 3 { Role::Manager } else { Role::Worker };
                [Step::Join(role)].into()
            }
            (83..=88, Some(worker)) if all_machines.len() > 4 => drain_then(worker, &[Step::Leave(worker)]),
            (89..=96, _) => [Step::Renew(any)].into(),
            (97..=99, _) => [Step::Holiday].into(),
            _ => VecDeque::new(),
        }
    }

    fn begin_step(&mut self, step: Step) {
        self.note(|| format!("the operator begins: {step:?}"));
        let node_of = |world: &Self, m: MachineIndex| world.machines[m].node.unwrap_or(NodeId(0));
        let serial = |world: &Self, m: MachineIndex| {
            world.machines[m].credentials.as_ref().map_or(0, |credentials| credentials.serial)
        };
        let entries = self.log.entries.len();
        let mut active = ActiveStep { step, at: self.now, request: None, entries, serial: 0, boot: 0 };
        match step {
            Step::Rotate => {
                let next = self.next_root().map(Request::RotateRoot);
                active.request = next.map(|next| self.numbered_request(next, None));
            }
            Step::Upgrade(m) => {
                self.operator.level = level::LATEST;
                self.machines[m].description.level = level::LATEST;
                if self.machines[m].power == Power::On {
                    self.stop_daemon(m, false);
                    let wait = self.operator.rng.between(10, 500);
                    self.schedule(wait, Event::Boot { m, power: false });
                }
            }
            Step::Reboot(m) => self.reboot(m),
            Step::Role(m, role) => {
                let node = node_of(self, m).to_string();
                let update = NodeUpdate { node, role: Some(role), ..NodeUpdate::default() };
                active.request = Some(self.numbered_request(Request::UpdateNode(update), None));
            }
            Step::Availability(m, availability) => {
                let node = node_of(self, m).to_string();
                let update = NodeUpdate { node, availability: Some(availability), ..NodeUpdate::default() };
                active.request = Some(self.numbered_request(Request::UpdateNode(update), None));
            }
            Step::Join(role) => active.request = Some(self.numbered_join(role).1),
            Step::Leave(m) => {
                let request = Request::Leave { node: node_of(self, m), force: false };
                active.request = Some(self.numbered_request(request, Some(m)));
            }
            Step::Renew(m) => {
                active.serial = serial(self, m);
                active.boot = self.machines[m].boot;
                self.schedule(1, Event::Renew { m, boot: active.boot });
            }
            Step::Holiday => {
                self.power_off_for_days();
                active.at = self.now;
            }
        }
        self.operator.active = Some(active);
    }

    /// Whether a step has reported completion.
    fn is_done(&self, active: &ActiveStep) -> bool {
        let state = &self.log.committed_state;
        if active.request.is_some_and(|request| self.requests.contains_key(&request)) {
            return false;
        }
        match active.step {
            Step::Rotate => root_ca::rotation_progress(state).is_none(),
            Step::Upgrade(m) | Step::Reboot(m) => self.has_rejoined(m, active.entries),
            Step::Role(..) => {
                let members = membership::raft_membership(state);
                members.keys().eq(self.log.voters.keys())
            }
            Step::Availability(m, Availability::Drain) => {
                let node = self.machines[m].node.and_then(|node| state.node(node));
                // The simulated user may have reactivated or removed the node.
                node.is_none_or(|node| {
                    node.availability != Availability::Drain
                        || node.status == NodeStatus::Left
                        || state.tasks_on(node.id).all(|task| !task.is_live())
                })
            }
            Step::Availability(..) | Step::Join(_) | Step::Leave(_) => true,
            Step::Renew(m) => {
                let machine = &self.machines[m];
                // A daemon that restarted in the meantime renews when the certificate is due.
                machine.agent.finished
                    || machine.boot != active.boot
                    || machine
                        .credentials
                        .as_ref()
                        .is_some_and(|credentials| credentials.serial > active.serial)
            }
            Step::Holiday => self.members().iter().all(|(m, _)| self.has_rejoined(*m, active.entries)),
        }
    }

    /// Whether a machine has rejoined and caught up to `entries`, provided that it is part of the cluster.
    fn has_rejoined(&self, m: MachineIndex, entries: usize) -> bool {
        let machine = &self.machines[m];
        let node = machine.node.and_then(|node| self.log.committed_state.node(node));
        let Some(node) = node.filter(|node| node.status != NodeStatus::Left && !machine.leaving) else {
            return true;
        };
        machine.power == Power::On
            && node.status == NodeStatus::Ready
            && !machine.description.shutting_down
            && machine.agent.has_session()
            && machine.replica.as_ref().is_none_or(|replica| replica.applied >= entries)
    }

    /// Powers everything off for up to a year, which is longer than certificates are valid.
    fn power_off_for_days(&mut self) {
        let downtime = self.operator.rng.between(1, 400) * DAY;
        for m in 0..self.machines.len() {
            if self.machines[m].power != Power::Off {
                self.stop_daemon(m, true);
            }
        }
        self.note(|| format!("all machines are off for {} days", downtime / DAY));
        self.skip_time(downtime);
        for m in 0..self.machines.len() {
            let machine = &self.machines[m];
            if !machine.leaving || !machine.containers.is_empty() {
                let wait = self.operator.rng.between(500, 8_000);
                self.schedule(wait, Event::Boot { m, power: true });
            }
        }
    }

    /// Lets time pass in which no machine runs.
    pub(super) fn skip_time(&mut self, duration: u64) {
        let queue = std::mem::take(&mut self.queue);
        self.queue =
            queue.into_iter().map(|((at, number), event)| ((at + duration, number), event)).collect();
        self.now += duration;
        self.powered_off_ms += duration;
    }

    /// Ensures that there are three managers.
    pub(super) fn ensure_three_managers(&mut self) {
        let members = self.members();
        let managers = members.iter().filter(|(_, node)| node.role == Role::Manager).count();
        let workers = members.into_iter().filter(|(_, node)| node.role == Role::Worker);
        for (_, node) in workers.take(3_usize.saturating_sub(managers)) {
            let node = node.id.to_string();
            let role = Some(Role::Manager);
            self.request(Request::UpdateNode(NodeUpdate { node, role, ..NodeUpdate::default() }), None);
        }
    }

    /// Performs the cleanup that needs an administrator: nodes that have no machine (or never had one, because the join
    /// response was lost), and machines that cannot reach the cluster.
    pub(super) fn tidy_up(&mut self) {
        let has_machine =
            |node| self.machines.iter().any(|machine| machine.node == Some(node) && !machine.leaving);
        let is_gone = |node: &&Arc<Node>| node.status != NodeStatus::Left && !has_machine(node.id);
        let lost = self.log.committed_state.nodes().find(is_gone).map(|node| node.id.to_string());
        if let Some(node) = lost.filter(|_| self.requests.is_empty()) {
            self.request(Request::RemoveNode { node, force: true }, None);
        }
        self.reference_orphaned_payloads();
        self.ensure_acme_setup();
        self.suspend_schedules();
        self.rejoin_stranded_nodes();
        self.clean_up_locked_out_machines();
    }

    /// Runs `rswarm leave --force` on machines that no manager can tell of their removal, or of a `leave` that got no
    /// response: they have missed a root rotation, which does not wait for them, or know none of today's managers.
    fn clean_up_locked_out_machines(&mut self) {
        for m in 0..self.machines.len() {
            let machine = &self.machines[m];
            let is_active = machine.power == Power::On && !machine.leaving && !machine.agent.finished;
            let leader = self.log.leader.unwrap_or(m);
            let is_locked_out =
                is_active && (self.is_stranded(m) || !self.handshake(m, leader, ConnectionKind::Session));
            if is_locked_out && machine.node.is_some_and(|node| self.has_departed(node)) {
                self.note(|| format!("m{m} is cleaned up manually"));
                self.machines[m].leaving = true;
                self.remove_all_tasks(m);
            }
        }
    }

    /// Whether a node was removed, or has ever been recorded as having left.
    fn has_departed(&self, id: NodeId) -> bool {
        let is_leave = |change: &Change| matches!(change, Change::SetNodeStatus { node, status: NodeStatus::Left, .. } if *node == id);
        let mut changes = self.log.entries.iter().flat_map(|entry| &entry.proposal.changes);
        self.log.committed_state.node(id).is_none() || changes.any(is_leave)
    }

    /// Whether a machine has no session, and the managers that it knows have all left the cluster.
    fn is_stranded(&self, m: MachineIndex) -> bool {
        let agent = &self.machines[m].agent;
        !agent.has_session() && !self.log.voters.values().any(|voter| agent.known_managers.contains(voter))
    }

    /// Runs `rswarm rejoin` on the members that are stranded.
    fn rejoin_stranded_nodes(&mut self) {
        let Some(leader) = self.log.leader else { return };
        for m in 0..self.machines.len() {
            let machine = &self.machines[m];
            let agent = &machine.agent;
            let is_member = machine.node.is_some_and(|node| self.log.committed_state.node(node).is_some());
            let is_lost = self.is_stranded(m);
            if is_member && is_lost && machine.power == Power::On && !machine.leaving && !agent.finished {
                self.note(|| format!("m{m} is rejoined manually"));
                self.machines[m].agent.known_managers = vec![leader];
            }
        }
    }

    /// Takes down each manager in turn: the others must accept a write, and it must rejoin.
    pub(super) fn lose_each_manager(&mut self) {
        // The oldest member goes last, because taking it down discards the in-memory state it has had since the start.
        let managers: Vec<MachineIndex> = self.log.voters.values().rev().copied().collect();
        if managers.len() < 3 {
            return;
        }
        for m in managers {
            self.stop_daemon(m, false);
            let number = self.next_id();
            let network = NetworkSpec::new(format!("written-without-m{m}-{number}"));
            let name = network.name.clone();
            self.request(Request::CreateNetwork(network), None);
            let is_written =
                |world: &Self| world.log.committed_state.networks().any(|network| network.name == name);
            if !self.run_until(WRITE_TIMEOUT, is_written) {
                return self
                    .fail(invariants::TOLERATES_MANAGER_LOSS, format!("no write succeeds without m{m}"));
            }
            self.boot(m, false);
            let entries = self.log.entries.len();
            if !self.run_until(REJOIN_TIMEOUT, |world| world.has_rejoined(m, entries)) {
                return self.fail(invariants::TOLERATES_MANAGER_LOSS, format!("m{m} did not rejoin"));
            }
        }
    }

    /// Advances the simulation until the condition holds or `time` has elapsed.
    fn run_until(&mut self, time: u64, condition: impl Fn(&Self) -> bool) -> bool {
        let until = self.now + time;
        while self.violation.is_none() && self.now < until && !condition(self) {
            self.run_for(50);
        }
        self.violation.is_some() || condition(self)
    }
}
