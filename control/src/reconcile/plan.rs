//! The plan builder: the state that a reconcile pass reads, and the changes that it collects.

use crate::ids::{NodeId, ServiceId, TaskId};
use crate::model::{Desired, Node, PendingReason, Slot, Task};
use crate::state::{Change, NewTask, State, Transaction};
use crate::time::{Timestamp, WallTime};
use std::any::Any;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

/// The changes to make next, and when to run the next reconcile pass.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    /// Changes that are proposed together.
    pub changes: Vec<Change>,
    /// When the next pass is due even if nothing else happens.
    pub wake_at: Option<Timestamp>,
}

impl Plan {
    /// The number of changes above which a plan is split into several Raft log entries.
    const ENTRY_CHANGES_MAX: usize = 4_000;

    /// Splits the changes into Raft log entries, which must be committed in order. Without splitting, the plan after
    /// the loss of many nodes would exceed the entry size limit in every pass. Splits fall only between task changes,
    /// because the next pass can finish those if only some entries commit.
    pub fn into_entries(self) -> Vec<Vec<Change>> {
        let is_task_change = |change: &Change| {
            use Change::{Allocate, Assign, CreateTask, EndTask, Note, RemoveTask, SetDesired};
            matches!(
                change,
                CreateTask(_)
                    | Allocate { .. }
                    | Assign { .. }
                    | Note { .. }
                    | SetDesired { .. }
                    | EndTask { .. }
                    | RemoveTask { .. }
            )
        };
        let mut entries: Vec<Vec<Change>> = Vec::new();
        for change in self.changes {
            let is_full = |entry: &[Change]| {
                entry.len() >= Self::ENTRY_CHANGES_MAX && entry.last().is_some_and(is_task_change)
            };
            match entries.last_mut() {
                Some(entry) if !(is_full(entry) && is_task_change(&change)) => entry.push(change),
                _ => entries.push(vec![change]),
            }
        }
        entries
    }
}

/// A plan under construction: the changes so far, and the state that they lead to.
///
/// Changes are applied by the same function that applies Raft log entries. Later steps therefore see the changes of
/// earlier steps, and the plan has the same effect on every manager.
pub(crate) struct PlanBuilder {
    pub(crate) now: Timestamp,
    /// The wall-clock time, which schedules are evaluated against; `None` if the leader does not know it.
    pub(crate) wall_now: Option<WallTime>,
    /// The caches that the control loop keeps between passes.
    pub(crate) caches: Caches,
    /// Which nodes have sent the leader a heartbeat.
    pub(crate) reachable_nodes: ReachableNodes,
    transaction: Transaction,
    plan: Plan,
    waits: Vec<RecordedWait>,
    known_waits: BTreeSet<RecordedWait>,
}

impl PlanBuilder {
    pub(crate) fn new(state: &State, now: Timestamp) -> Self {
        Self {
            now,
            wall_now: None,
            caches: Caches::default(),
            reachable_nodes: ReachableNodes::All,
            transaction: Transaction::new(state.clone(), state.applied_index() + 1, now),
            plan: Plan::default(),
            waits: Vec::new(),
            known_waits: BTreeSet::new(),
        }
    }

    pub(crate) fn state(&self) -> &State {
        &self.transaction.state
    }

    /// Returns the cache of type `M`, and the state with the plan's changes so far applied.
    pub(crate) fn cache_and_state<M: Any + Default + Send>(&mut self) -> (&mut M, &State) {
        (self.caches.get_or_default(), &self.transaction.state)
    }

    pub(crate) fn propose(&mut self, change: Change) {
        self.transaction
            .apply(&change)
            .expect("a planned change must apply to the state that it was derived from");
        // A change may follow another change of its object. The plan must then apply at any index, or each
        // concurrent write would make it stale.
        let has_placeholder = self.state().feature_level() >= crate::level::NAMESPACES;
        let assumed_index = self.state().applied_index() + 1;
        let relative =
            change.with_expected_version(assumed_index, Change::THIS_ENTRY).filter(|_| has_placeholder);
        self.plan.changes.push(relative.unwrap_or(change));
    }

    /// Records why a task is waiting, unless that is already recorded.
    pub(crate) fn record_pending_reason(&mut self, task: &Task, note: &str, reason: Option<PendingReason>) {
        let reason = reason.filter(|_| self.state().feature_level() >= crate::level::REASON_CODES);
        if note != task.note || reason != task.status.pending_reason {
            self.propose(Change::Note { task: task.id, note: note.to_owned(), reason });
        }
    }

    /// Requests another pass at `when`, even if nothing else happens.
    pub(crate) fn wake_at(&mut self, when: Timestamp) {
        self.plan.wake_at = Some(self.plan.wake_at.map_or(when, |wake| wake.min(when)));
    }

    /// Requests another reconcile pass at a wall-clock time. Does nothing while the current wall-clock time is unknown,
    /// since the next clock report from a manager triggers a pass anyway.
    pub(crate) fn wake_at_wall(&mut self, when: WallTime) {
        if let Some(wall_now) = self.wall_now {
            self.wake_at(self.now.after(when.since(wall_now)));
        }
    }

    /// Runs `work`, and returns the wakeup time that it requested, if any.
    pub(crate) fn capture_wakeup(&mut self, work: impl FnOnce(&mut Self)) -> Option<Timestamp> {
        let before = self.plan.wake_at.take();
        work(self);
        let captured = self.plan.wake_at;
        before.into_iter().for_each(|wake| self.wake_at(wake));
        captured
    }

    /// Requests another pass at `until`, and records that `subject` is waiting until then.
    pub(crate) fn defer_until(&mut self, subject: WaitSubject, until: Timestamp, reason: WaitReason) {
        self.wake_at(until);
        let wait = RecordedWait { subject, until: Some(until), reason };
        if self.known_waits.insert(wait) {
            self.waits.push(wait);
        }
    }

    /// Records that `subject` is waiting for a condition, without scheduling a wakeup.
    pub(crate) fn record_wait(&mut self, subject: WaitSubject, reason: WaitReason) {
        let wait = RecordedWait { subject, until: None, reason };
        if self.known_waits.insert(wait) {
            self.waits.push(wait);
        }
    }

    /// Number of changes so far.
    pub(crate) fn len(&self) -> usize {
        self.plan.changes.len()
    }

    pub(crate) fn recorded_waits(&self) -> &[RecordedWait] {
        &self.waits
    }

    pub(crate) fn finish(self) -> Plan {
        self.plan
    }

    /// Creates a task in a slot. It starts immediately if its start time has passed and the slot is not `occupied`.
    pub(crate) fn create_task(
        &mut self,
        service: &crate::model::Service,
        slot: Slot,
        start: StartSchedule,
        occupied: &OccupiedSlots,
    ) {
        let number = self.state().next_number();
        let id = TaskId::mint(self.state().id_seed(), number);
        let (service, spec_version) = (service.id, service.spec_version);
        let may_start = start.not_before <= self.now && !occupied.contains(&slot);
        let desired = if may_start { Desired::Running } else { Desired::Ready };
        let StartSchedule { not_before: start_at, restarts, failures } = start;
        self.propose(Change::CreateTask(NewTask {
            id,
            number,
            service,
            slot,
            spec_version,
            desired,
            start_at,
            restarts,
            failures,
        }));
    }

    /// Stops a task. If it never ran, it is also removed from the history.
    pub(crate) fn stop_or_remove_task(&mut self, task: &Task) {
        let never_ran = task.status.running_at.is_none();
        self.set_desired_state(task.id, if never_ran { Desired::Remove } else { Desired::Shutdown });
    }

    pub(crate) fn set_desired_state(&mut self, task: TaskId, desired: Desired) {
        self.propose(Change::SetDesired { task, desired });
    }
}

/// The nodes to which a leader may give new tasks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReachableNodes {
    /// All nodes that are ready.
    All,
    /// Use these nodes only as a last resort. Their status is ready, but this leader has no heartbeat from them yet,
    /// and they could include the failed former leader.
    AllExcept(BTreeSet<NodeId>),
    /// Schedule nothing until this time, or until more nodes have sent heartbeats; otherwise the first nodes to
    /// reconnect would get all tasks.
    Wait(Timestamp),
}

/// The caches that parts of the control loop keep between passes. Each is looked up by its type, which is opaque to
/// the plan builder.
#[derive(Default)]
pub(crate) struct Caches(Vec<Box<dyn Any + Send>>);

impl Caches {
    pub(crate) fn get_or_default<M: Any + Default + Send>(&mut self) -> &mut M {
        let at = self.0.iter().position(|memory| memory.is::<M>()).unwrap_or_else(|| {
            self.0.push(Box::<M>::default());
            self.0.len() - 1
        });
        self.0[at].downcast_mut().expect("the cache was found by its type")
    }
}

impl fmt::Debug for Caches {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} caches", self.0.len())
    }
}

/// A decision to wait, with its reason, which [`explain`](crate::report::explain) shows to users.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RecordedWait {
    pub(crate) subject: WaitSubject,
    /// The latest time at which the decision is reevaluated.
    pub(crate) until: Option<Timestamp>,
    pub(crate) reason: WaitReason,
}

/// The node, service or slot for which the control loop has postponed an action.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WaitSubject {
    Node(NodeId),
    Service(ServiceId),
    Slot(ServiceId, Slot),
}

/// The reason for waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WaitReason {
    /// The restart delay before the slot's next task.
    Restart,
    /// The update delay between one new task and the next slot.
    UpdateDelay,
    /// The monitor period of the first or last tasks of a new spec.
    MonitorPeriod,
    /// The time that a new task must run before the old one stops.
    HealthyTime,
    /// A service with ordered slots (like a StatefulSet) waits for its slots to become healthy.
    SlotOrder,
    /// Other slots must be replaced first.
    ParallelismLimit,
    /// Too many tasks of the service are unavailable.
    DisruptionBudget,
    /// The deadline at which an update fails if no task has started.
    Deadline,
    /// The timeout after which an unresponsive node is marked down.
    HeartbeatTimeout,
}

/// The earliest start of a new task, and the restart counters of its slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StartSchedule {
    pub(crate) not_before: Timestamp,
    pub(crate) restarts: u32,
    pub(crate) failures: u32,
}

impl State {
    /// The node of a task, if it has one that still exists.
    pub(crate) fn node_of_task(&self, task: &Task) -> Option<&Arc<Node>> {
        task.node.and_then(|node| self.node(node))
    }

    /// Whether a task's node is lost, so that the task must be replaced.
    pub(crate) fn is_lost(&self, task: &Task) -> bool {
        match (task.node, self.node_of_task(task)) {
            (None, _) => false,
            (Some(_), Some(node)) => node.status.is_lost(),
            (Some(_), None) => true,
        }
    }

    /// The tasks of a service that may be running, as far as is known.
    pub(crate) fn possibly_running_tasks(&self, service: ServiceId) -> impl Iterator<Item = &Arc<Task>> {
        self.tasks_of(service).filter(|task| self.may_be_running(task))
    }

    /// Whether a task may be running, as far as is known.
    pub(crate) fn may_be_running(&self, task: &Task) -> bool {
        let was_started = task.is_live() && task.was_ordered_to_run() && task.node.is_some();
        was_started && (!self.is_lost(task) || self.keeps_slot(task))
    }

    /// The slots of a service in which a task may be running, as far as is known.
    pub(crate) fn occupied_slots(&self, service: ServiceId) -> OccupiedSlots {
        self.possibly_running_tasks(service).map(|task| task.slot).collect()
    }
}

/// Slots in which a task may be running.
pub(crate) type OccupiedSlots = BTreeSet<Slot>;

impl Task {
    /// Whether the task's desired state has moved past `Ready`. Until then the task is only being prepared, so it may
    /// share its slot with another task.
    pub(crate) fn was_ordered_to_run(&self) -> bool {
        self.desired != Desired::Ready
    }
}
