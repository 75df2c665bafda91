//! Runs tasks that restart in place through the product's container group.

use super::World;
use super::executor::{STOPPED, exited};
use rswarm_control::worker::Observation;
use rswarm_control::worker::group::{Command, Group, Progress};
use rswarm_control::{NodeId, TaskId, Timestamp};
use std::time::Duration;

#[derive(Clone)]
pub(super) struct RunningGroup {
    group: Group,
    pub(super) deadline: Option<Timestamp>,
}

impl World {
    /// Starts a task if it is a group. Returns whether it is.
    pub(super) fn start_group(&mut self, id: NodeId, task: TaskId) -> bool {
        let machine = self.machine(id);
        let Some(process) = machine.processes.get(&task).filter(|process| process.spec.is_group()) else {
            return false;
        };
        let group = Group::new((*process.spec).clone(), Progress::default());
        machine.groups.insert(task, RunningGroup { group, deadline: None });
        self.advance_group(id, task);
        true
    }

    pub(super) fn stop_group(&mut self, id: NodeId, task: TaskId, grace: Duration, delay: Duration) {
        let at = self.now.after(delay);
        self.group(id, task).group.stop(at, grace);
        self.advance_group(id, task);
    }

    pub(super) fn observe_in_group(&mut self, id: NodeId, task: TaskId, seen: Observation) {
        let now = self.now;
        self.group(id, task).group.record_check(0, seen, now);
        self.advance_group(id, task);
    }

    pub(super) fn advance_due_groups(&mut self) {
        let mut due = Vec::new();
        for (id, machine) in &self.machines {
            let groups = machine
                .groups
                .iter()
                .filter(|(_, running)| running.deadline.is_some_and(|at| at <= self.now));
            due.extend(groups.map(|(task, _)| (*id, *task)));
        }
        for (id, task) in due {
            self.advance_group(id, task);
        }
    }

    fn advance_group(&mut self, id: NodeId, task: TaskId) {
        let now = self.now;
        let machine = self.machine(id);
        let Some(running) = machine.groups.get_mut(&task) else { return };
        let commands = running.group.advance(&[machine.containers[&task].clone()], now, true);
        running.deadline = running.group.next_deadline(now);
        // The container reacts to a command at once, which advances the group again.
        match commands.first() {
            Some(Command::Start(index)) => {
                running.group.finish_start(*index, None);
                self.launch(id, task);
            }
            Some(Command::Stop(..)) => self.see(id, task, exited(STOPPED)),
            None => {
                let status = Observation::Group(Box::new(running.group.status()));
                let mut effects = machine.worker.handle_observation(task, status);
                if let Some(result) = running.group.result() {
                    machine.groups.remove(&task);
                    effects.extend(machine.worker.handle_observation(task, result));
                }
                self.carry_out(id, effects);
            }
        }
    }

    fn group(&mut self, id: NodeId, task: TaskId) -> &mut RunningGroup {
        self.machine(id).groups.get_mut(&task).expect("a group")
    }
}
