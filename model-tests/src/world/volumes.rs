//! The volumes of the simulated cluster. Each task writes a row when it starts and when it exits; the simulator records
//! every task that starts without the rows of its predecessors.

use super::disk::Rows;
use super::{Machine, World};
use crate::observation::Event;
use rswarm_control::model::{Mount, Slot};
use rswarm_control::rules::volume_copies::MountAccess;
use rswarm_control::worker::Observation;
use rswarm_control::{
    Change, NodeId, State, TaskId, dispatch::assignment::AssignedTask, level, reconcile::volumes,
    report::problems,
};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Default)]
pub struct Contents {
    /// The rows that a task should find in each volume.
    pub acknowledged: BTreeMap<String, Rows>,
    /// The rows that a user has deleted, and that no task should find.
    pub deleted: Rows,
    pub losses: Vec<Loss>,
    last_row: u64,
}

/// A task that has started without some rows.
#[derive(Clone, Debug)]
pub struct Loss {
    pub volume: String,
    pub rows: usize,
    /// Whether `rswarm status` reported the loss at that time.
    pub is_reported: bool,
}

/// A volume of a container.
#[derive(Clone)]
pub struct Mounted {
    pub name: String,
    pub writes: bool,
    needs_current: bool,
}

impl Mounted {
    pub fn of(task: &AssignedTask) -> Vec<Self> {
        let slot = match task.slot {
            Slot::Replica(number) => number.to_string(),
            Slot::Node(node) => node.to_string(),
        };
        let mounted = |mount: &Mount| match mount {
            Mount::Volume { source, read_only, .. } if !source.is_empty() => {
                let name = source.replace("{{.Task.Slot}}", &slot);
                Some(Self {
                    needs_current: task.storage.needs_current_copy.contains(&name),
                    writes: !read_only,
                    name,
                })
            }
            _ => None,
        };
        task.spec.mounts().filter_map(mounted).collect()
    }
}

impl Machine {
    /// The volumes of the containers that run.
    pub fn volumes_in_use(&self) -> BTreeSet<String> {
        let running = self.mounts.iter().filter(|(task, _)| self.runs(**task));
        running.flat_map(|(_, mounts)| mounts).map(|mount| mount.name.clone()).collect()
    }

    pub fn runs(&self, task: TaskId) -> bool {
        matches!(self.containers.get(&task), Some(Observation::Running { .. } | Observation::Starting { .. }))
    }

    /// Opens the volumes of a task, up to the first one that is not granted.
    pub fn open_volumes(&mut self, task: TaskId) -> MountAccess {
        let mounts = self.mounts.get(&task).into_iter().flatten();
        let mut opened = mounts.map(|mount| self.disk.open(&mount.name, mount.needs_current));
        opened.find(|access| !matches!(access, MountAccess::Granted(_))).unwrap_or(MountAccess::Granted(0))
    }

    pub fn volume_reports(&self, state: &State, id: NodeId) -> impl Iterator<Item = Change> + use<> {
        let copies = self.disk.report(&self.volumes_in_use());
        let copies = volumes::record_reported_copies(state, id, copies)
            .filter(|_| self.level >= level::VOLUME_OBJECTS);
        let names = volumes::record_reported_volumes(state, id, self.disk.names())
            .filter(|_| self.level >= level::VOLUME_LOCATIONS);
        names.into_iter().chain(copies)
    }
}

impl World {
    /// Takes each move one stage further.
    pub fn copy_volumes(&mut self) {
        let is_connected = |machine: &&Machine| machine.heartbeats;
        for id in self.machines.keys().copied().collect::<Vec<_>>() {
            let target = Some(&self.machines[&id]).filter(is_connected);
            for (name, transfer) in target.map(|machine| machine.disk.pulls()).unwrap_or_default() {
                let source = self.machines.get(&transfer.peer).filter(is_connected);
                let served =
                    source.and_then(|it| it.disk.serve(&name, transfer.generation, transfer.is_finalizing));
                let is_gone = source.is_some_and(|it| it.disk.lacks_current(&name));
                let served = if is_gone { Err("the source has no copy") } else { Ok(served) };
                self.machine(id).disk.pull(&name, &transfer, served);
            }
        }
    }

    /// Compares the volumes of a task that starts with what was written before.
    pub fn check_rows(&mut self, id: NodeId, task: TaskId) {
        for mount in self.machine(id).mounts.get(&task).cloned().unwrap_or_default() {
            let found = self.machines[&id].disk.rows(&mount.name).cloned().expect("it was opened");
            if !found.is_disjoint(&self.contents.deleted) {
                self.events.push((self.now, Event::DeletedRows { volume: mount.name.clone() }));
            }
            let expected = self.contents.acknowledged.entry(mount.name.clone()).or_default();
            let rows = expected.difference(&found).count();
            if mount.writes {
                *expected = found;
            }
            if rows > 0 {
                let is_reported = self.has_problem(&mount.name);
                self.contents.losses.push(Loss { volume: mount.name, rows, is_reported });
            }
        }
    }

    /// Whether `rswarm status` reports more than a warning about a volume.
    pub fn has_problem(&self, volume: &str) -> bool {
        problems::collect_problems(&self.state, self.now).iter().any(|problem| {
            problem.kind == problems::Kind::Volume
                && problem.severity != problems::Severity::Warning
                && problem.message.contains(&format!("volume {volume} "))
        })
    }

    /// Lets a task write a row. It is acknowledged unless a successor has already started on another copy.
    pub fn write_row(&mut self, id: NodeId, task: TaskId) {
        let machine = self.machines.get_mut(&id).expect("a machine");
        for mount in machine.mounts.get(&task).into_iter().flatten().filter(|mount| mount.writes) {
            self.contents.last_row += 1;
            let expected = self.contents.acknowledged.entry(mount.name.clone()).or_default();
            if machine.disk.rows(&mount.name).is_some_and(|rows| rows.is_superset(expected)) {
                expected.insert(self.contents.last_row);
            }
            machine.disk.write(&mount.name, self.contents.last_row);
        }
    }
}
