//! Ensures that a task never writes to a volume while its predecessor still does, regardless of the assignment: the
//! managers may have orphaned a task that is still running here, or may run a version without this check.

use super::{ActionQueue, Lease, LocalTask, PendingRequest, advance_task};
use crate::dispatch::assignment::{AssignedTask, AssignedTasks};
use crate::ids::{NodeId, TaskId};
use crate::model::{Mount, Observed, Slot};
use crate::rules::template::Placeholders;
use std::collections::{BTreeMap, BTreeSet};

/// A task's slot and writable storage. A service that is removed and recreated keeps the same slots.
#[derive(Clone, Debug)]
pub(super) struct SlotSpec {
    service_name: String,
    slot: Slot,
    /// The names of the writable named and anonymous volumes, and their `device` options.
    volumes: BTreeSet<String>,
    paths: BTreeSet<String>,
}

impl SlotSpec {
    pub(super) fn from_task(task: &AssignedTask) -> Self {
        // All tasks are on this node, so the node placeholders can have dummy values.
        let placeholders = Placeholders::new(task, "{node}", "{hostname}");
        let mut volumes = BTreeSet::new();
        for mount in task.spec.mounts() {
            if let (Mount::Volume { read_only: false, spec, .. }, Some(name)) =
                (mount, mount.local_volume_name())
            {
                volumes.extend(
                    spec.options
                        .get("device")
                        .into_iter()
                        .map(String::as_str)
                        .chain([name])
                        .map(|it| placeholders.expand(it)),
                );
            }
        }
        let is_anonymous = |name: &&String| {
            !task.storage.anonymous_prefix.is_empty() && name.starts_with(&task.storage.anonymous_prefix)
        };
        volumes.extend(task.storage.needs_current_copy.iter().filter(is_anonymous).cloned());
        let paths = task.spec.mounts().filter_map(Mount::writable_data_path);
        let paths = paths.map(|path| placeholders.expand(path).trim_end_matches('/').to_owned()).collect();
        Self { service_name: task.service_name.clone(), slot: task.slot, volumes, paths }
    }
}

/// Whether another task might still write to the files of `task`: any stopping task, or any other task in the same
/// slot. A running task that the managers have deleted counts as stopping, with unknown files.
pub(super) fn must_wait_for_writer(
    task: &AssignedTask,
    assigned: &AssignedTasks,
    local_tasks: &BTreeMap<TaskId, LocalTask>,
) -> bool {
    if task.spec.mounts().next().is_none() && task.storage.needs_current_copy.is_empty() {
        return false;
    }
    let own = SlotSpec::from_task(task);
    let conflicts = |id: &TaskId, other: &LocalTask| {
        let Some(slot_spec) = &other.slot_spec else { return true };
        let is_stopping = !assigned.get(id).is_some_and(|task| task.is_wanted())
            || other.pending_request == PendingRequest::Stop;
        let is_same_slot = (&slot_spec.service_name, slot_spec.slot) == (&own.service_name, own.slot);
        // Assume that tasks in the same slot share anonymous volumes, because those may not have existed yet when the
        // other task was assigned.
        let shares_volume = !slot_spec.volumes.is_disjoint(&own.volumes)
            || is_same_slot
                && !task.storage.anonymous_prefix.is_empty()
                && own.volumes.iter().any(|it| it.starts_with(&task.storage.anonymous_prefix));
        shares_volume && (is_stopping || is_same_slot)
            || is_stopping && !slot_spec.paths.is_disjoint(&own.paths)
    };
    let runs = |other: &LocalTask| matches!(other.observed_state, Observed::Starting | Observed::Running);
    let writes = !own.volumes.is_empty() || !own.paths.is_empty();
    writes && local_tasks.iter().any(|(id, other)| *id != task.id && runs(other) && conflicts(id, other))
}

/// Starts tasks that were waiting for another task to exit.
pub(super) fn start_waiting_tasks(
    node: NodeId,
    lease: Lease,
    assigned: &AssignedTasks,
    held: &mut BTreeMap<TaskId, LocalTask>,
    effects: &mut ActionQueue<'_>,
) {
    let is_ready = |held: &LocalTask| {
        held.observed_state == Observed::Ready && held.pending_request == PendingRequest::Nothing
    };
    let ready: Vec<TaskId> = held.iter().filter(|(_, held)| is_ready(held)).map(|(task, _)| *task).collect();
    for task in ready {
        advance_task(node, lease, assigned, held, task, effects);
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{NODE, assigned, check, code, ended, started, task};
    use super::*;
    use crate::model::{Desired, Mount, VolumeSpec};
    use crate::worker::{Observation, Worker};
    use expect_test::expect;
    use std::sync::Arc;

    fn writer(id: u64, slot: u32, desired: Desired) -> AssignedTask {
        let mut task = task(id, desired);
        task.slot = Slot::Replica(slot);
        let source = "data".to_owned();
        let target = "/data".to_owned();
        let read_only = false;
        let no_copy = false;
        let spec = VolumeSpec::default();
        let mount = Mount::Volume {
            source,
            target,
            read_only,
            no_copy,
            spec,
            scope: Default::default(),
            upload: None,
        };
        Arc::make_mut(&mut task.spec).containers[0].mounts = vec![mount];
        task
    }

    #[test]
    fn a_task_starts_when_its_predecessor_no_longer_writes() {
        let running = BTreeMap::from([(TaskId(2), Observation::Running { pid: 7 })]);
        // The managers may consider the old task ended, still want it, or not know it; and it may have the
        // higher id.
        for (old, then) in [
            (Some(ended(writer(2, 1, Desired::Shutdown))), expect!["stop 2 within 3s"]),
            (Some(started(writer(2, 1, Desired::Running))), expect!["retune 2"]),
            (None, expect!["stop 2 within 10s"]),
        ] {
            let mut worker = Worker::new(NODE, running.clone());
            let both = old.into_iter().chain([writer(1, 1, Desired::Running)]);
            let effects = worker.set_assignment(&assigned(both));
            let of_old: Vec<_> =
                effects.into_iter().filter(|effect| !effect.to_string().contains(" 0000000000001")).collect();
            check(of_old, then);
            check(worker.handle_observation(TaskId(1), Observation::Prepared), expect!["report 1 ready"]);
            let effects = worker.handle_observation(TaskId(2), code(143));
            assert!(effects.iter().any(|effect| effect.to_string().starts_with("start ")), "{effects:?}");
        }
    }

    #[test]
    fn a_task_waits_for_a_stopping_writer_of_another_service() {
        let renamed = AssignedTask { service_name: "postgres".into(), ..writer(1, 1, Desired::Running) };
        let mut worker = Worker::new(NODE, BTreeMap::from([(TaskId(2), Observation::Running { pid: 7 })]));
        worker.set_assignment(&assigned([renamed, started(writer(2, 1, Desired::Remove))]));
        check(worker.handle_observation(TaskId(1), Observation::Prepared), expect!["report 1 ready"]);
        let effects = worker.handle_observation(TaskId(2), code(0));
        assert!(effects.iter().any(|effect| effect.to_string().starts_with("start ")), "{effects:?}");
    }

    #[test]
    fn replicas_that_share_a_volume_wait_for_none() {
        let mut worker = Worker::new(NODE, BTreeMap::from([(TaskId(2), Observation::Running { pid: 7 })]));
        worker.set_assignment(&assigned([
            writer(1, 1, Desired::Running),
            started(writer(2, 2, Desired::Running)),
        ]));
        check(
            worker.handle_observation(TaskId(1), Observation::Prepared),
            expect!["report 1 ready, start 1, report 1 starting"],
        );
    }
}
