//! Carries out a worker's actions on simulated containers, as the agent does on real ones.

use super::volumes::Mounted;
use super::{Machine, World};
use crate::image::{Behavior, Image};
use rswarm_control::model::{Mount, Task};
use rswarm_control::rules::volume_copies::MountAccess;
use rswarm_control::worker::{self, Action, Observation};
use rswarm_control::{NodeId, TaskId};
use std::collections::BTreeMap;
use std::time::Duration;

/// Time that the image `lingers` takes to exit when it is stopped.
const SLOW_STOP: Duration = Duration::from_secs(3);
/// The exit code after SIGTERM.
pub(super) const STOPPED: i32 = 143;

impl World {
    /// Lets the containers do what is due, and stops those whose delay has passed.
    pub(super) fn run_timers(&mut self) {
        let now = self.now;
        let mut due: Vec<_> = self.timers.extract_if(.., |(at, ..)| *at <= now).collect();
        let stops = self.stops.extract_if(.., |(at, ..)| *at <= now);
        due.extend(stops.map(|(at, id, task)| (at, id, task, exited(STOPPED))));
        for (_, id, task, seen) in due {
            if self.machines[&id].runs(task) {
                self.see(id, task, seen);
            }
        }
        self.advance_due_groups();
    }

    pub(super) fn see(&mut self, id: NodeId, task: TaskId, seen: Observation) {
        let ran = self.machines[&id].runs(task);
        let runs = matches!(seen, Observation::Running { .. } | Observation::Starting { .. });
        if !ran && runs {
            self.check_rows(id, task);
        }
        if !ran && runs || ran && matches!(seen, Observation::Ended { .. }) {
            self.write_row(id, task);
        }
        self.record_process(id, task, &seen);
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
        if machine.groups.contains_key(&task) {
            return self.observe_in_group(id, task, seen);
        }
        let effects = machine.worker.handle_observation(task, seen);
        self.carry_out(id, effects);
    }

    pub(super) fn carry_out(&mut self, id: NodeId, effects: Vec<worker::SequencedAction>) {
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
                Action::Prepare(task) => {
                    self.create_process(id, &task);
                    (task.id, prepare(&task.spec.containers[0].image))
                }
                Action::Start(task) => {
                    let was = machine.containers.get(&task);
                    assert_eq!(was, Some(&Observation::Prepared), "what is started was prepared");
                    self.check_writers(id, task);
                    if !self.start_group(id, task) {
                        self.launch(id, task);
                    }
                    continue;
                }
                Action::Stop { task, grace, delay } | Action::Evict { task, grace, delay }
                    if machine.groups.contains_key(&task) =>
                {
                    self.stop_group(id, task, grace, delay);
                    continue;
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
                Action::Stop { task, .. } | Action::Evict { task, .. } => (task, exited(STOPPED)),
                Action::Remove(task) => (task, Observation::Gone),
                Action::UpdateInPlace { task, .. } => {
                    if self.update_process(id, &task) {
                        let effects =
                            self.machine(id).worker.handle_observation(task.id, Observation::UpdatedInPlace);
                        self.carry_out(id, effects);
                    }
                    continue;
                }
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

    pub(super) fn image(&self, task: TaskId) -> String {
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

pub(super) fn exited(code: i32) -> Observation {
    Observation::Ended { exit_code: Some(code), error: String::new() }
}

fn prepare(image: &str) -> Observation {
    match image {
        "missing" => Observation::Unpreparable("no such image: missing".into()),
        _ if image.parse().is_ok_and(|image: Image| image.version.behavior == Behavior::Missing) => {
            Observation::PullFailed(format!("cannot pull {image}: too many requests"))
        }
        _ => Observation::Prepared,
    }
}
