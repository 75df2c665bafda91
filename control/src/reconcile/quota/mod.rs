//! Enforces namespace quotas on tasks. Admission cannot foresee every task: nodes join, cron jobs start, and updates
//! overlap. A new task is therefore allocated addresses, and thus becomes schedulable, only once it fits within the
//! quota.
//!
//! A slot is charged for its largest task. Replacing a slot's task is always allowed, so lowering a quota stops no
//! workload. Tasks that overlap in a start-first update may exceed the quota by 25%.

mod amounts;

pub use amounts::Amounts;

use crate::ids::ServiceId;
use crate::model::{
    Desired, Mode, Namespace, Observed, PendingReason, QuotaResource, Service, Slot, Task, matching,
    namespace_of,
};
use crate::reconcile::plan::PlanBuilder;
use crate::state::State;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const TASK_RESOURCES: [QuotaResource; 6] = [
    QuotaResource::Tasks,
    QuotaResource::Cpu,
    QuotaResource::Memory,
    QuotaResource::CpuLimits,
    QuotaResource::MemoryLimits,
    QuotaResource::Gpus,
];

/// Removes the tasks that would exceed their namespace's quota from `new`, and records why they are pending.
pub(crate) fn defer_tasks_over_quota(builder: &mut PlanBuilder, new: &mut Vec<Arc<Task>>) {
    let mut blocked = BTreeSet::new();
    for name in new.iter().map(|task| namespace_of(&task.service_name)).collect::<BTreeSet<_>>() {
        let Some(namespace) = namespace_with_task_quota(builder.state(), name) else { continue };
        let QuotaUsage { slots: mut used, mut tasks, mut waiting } =
            QuotaUsage::for_namespace(builder.state(), name);
        waiting.sort_by_key(|(task, _)| task.meta.number);
        // Admit tasks for empty slots before the surge tasks of start-first updates, because they also count toward the
        // surge limit.
        for surges in [false, true] {
            for (task, _) in waiting.iter().filter(|(_, overlaps)| *overlaps == surges) {
                let cost = Amounts::of_task(&task.spec);
                let Some((resource, limit)) = first_exceeded_limit(&namespace, used, cost, surges) else {
                    used = used.plus(cost);
                    tasks = tasks.plus(cost);
                    continue;
                };
                let surge = if surges { ", plus 25% for updates" } else { "" };
                let limit = resource.format(limit);
                let cost = resource.format(cost[resource]);
                let note = format!(
                    "namespace {name} has reached its quota {resource}={limit}{surge}; this task needs {cost}"
                );
                builder.record_pending_reason(task, &note, Some(PendingReason::Quota));
                blocked.insert(task.id);
            }
            used = tasks;
        }
    }
    new.retain(|task| !blocked.contains(&task.id));
}

/// Whether a task waits for its namespace's quota.
pub(crate) fn is_blocked_by_quota(task: &Task) -> bool {
    task.observed == Observed::New
        && task.is_wanted()
        && task.status.pending_reason == Some(PendingReason::Quota)
}

/// Whether the namespace's quota lets a new task of the service run alongside an old one, either now or once other
/// updates have finished.
pub(crate) fn allows_overlap(state: &State, service: &Service) -> bool {
    namespace_with_task_quota(state, namespace_of(&service.spec.name)).is_none_or(|namespace| {
        let used = QuotaUsage::for_namespace(state, &namespace.name).slots;
        first_exceeded_limit(&namespace, used, Amounts::of_task(&service.spec.task), true).is_none()
    })
}

/// The first quota that adding `cost` to `used` would exceed, with its limit. `surges` allows an extra 25%.
pub(crate) fn first_exceeded_limit(
    namespace: &Namespace,
    used: Amounts,
    cost: Amounts,
    surges: bool,
) -> Option<(QuotaResource, u64)> {
    TASK_RESOURCES.into_iter().filter(|it| cost[*it] > 0).find_map(|resource| {
        let limit = namespace.limit(resource)?;
        let allowed = limit.saturating_add(if surges { limit / 4 } else { 0 });
        (used.plus(cost)[resource] > allowed).then_some((resource, limit))
    })
}

/// The number of unavailable nodes on which a global service runs no task but is still charged quota for one.
pub(crate) fn absent_slot_count(state: &State, service: &Service) -> usize {
    let tasks = || state.tasks_of(service.id).filter(|it| keeps_quota_reserved(state, service, it));
    let mut slots: BTreeSet<Slot> = tasks().map(|it| it.slot).collect();
    for task in tasks().filter(|it| it.is_live() && it.is_wanted() && !state.is_lost(it)) {
        slots.remove(&task.slot);
    }
    slots.len()
}

/// Whether a global service's task keeps its quota reserved while its node is unavailable, because the service will run
/// there again when the node accepts tasks.
fn keeps_quota_reserved(state: &State, service: &Service, task: &Task) -> bool {
    service.spec.mode == Mode::Global
        && task.desired != Desired::Remove
        && state.node_of_task(task).is_some_and(|node| {
            !node.accepts_tasks() && matching::may_stay_on_node(&service.spec.task.placement, node)
        })
}

fn namespace_with_task_quota(state: &State, name: &str) -> Option<Arc<Namespace>> {
    state
        .namespace(name)
        .filter(|it| TASK_RESOURCES.iter().any(|resource| it.limit(*resource).is_some()))
        .cloned()
}

/// The quota usage of a namespace's tasks.
#[derive(Default)]
struct QuotaUsage {
    /// Total quota usage, counting only the largest task of each slot.
    slots: Amounts,
    /// Total quota usage, including the extra tasks that overlap in a slot during start-first updates.
    tasks: Amounts,
    /// The new tasks that are not charged yet, and whether each would run beside its predecessor.
    waiting: Vec<(Arc<Task>, bool)>,
}

impl QuotaUsage {
    fn for_namespace(state: &State, namespace: &str) -> Self {
        let mut slots: BTreeMap<(ServiceId, Slot), Vec<&Arc<Task>>> = BTreeMap::new();
        for id in state.service_ids() {
            for task in state.tasks_of(id).take_while(|task| namespace_of(&task.service_name) == namespace) {
                slots.entry((id, task.slot)).or_default().push(task);
            }
        }
        let mut charges = Self::default();
        slots.values().for_each(|tasks| charges.add_slot(state, tasks));
        charges
    }

    fn add_slot(&mut self, state: &State, tasks: &[&Arc<Task>]) {
        let admitted = || {
            tasks.iter().filter(|it| it.node.is_some() || it.observed == Observed::Pending && it.is_wanted())
        };
        let active = admitted().filter(|it| it.is_live() && it.is_wanted() && !state.is_lost(it)).count();
        let mut largest = Amounts::default();
        let mut sum = Amounts::default();
        for task in admitted().filter(|it| it.is_live() && (it.is_wanted() || !state.is_lost(it))) {
            let cost = Amounts::of_task(&task.spec);
            largest = largest.max(cost);
            if !state.is_lost(task) && (task.was_ordered_to_run() || active > 1) {
                sum = sum.plus(cost);
            }
        }
        let last = admitted().max_by_key(|it| it.meta.number);
        if let Some(last) = last
            && let Some(service) =
                state.service(last.service).filter(|it| keeps_quota_reserved(state, it, last))
        {
            largest = largest.max(Amounts::of_task(&service.spec.task));
        }
        for task in tasks.iter().filter(|it| it.observed == Observed::New && it.is_wanted()) {
            if active == 0 && last.is_some_and(|last| successor_inherits_quota(state, last)) {
                largest = largest.max(Amounts::of_task(&task.spec));
            } else {
                self.waiting.push((Arc::clone(task), active > 0));
            }
        }
        self.slots = self.slots.plus(largest);
        self.tasks = self.tasks.plus(sum.max(largest));
    }
}

/// Whether the slot's next task inherits the quota charged to `last`. A task that reopens an abandoned slot does not,
/// and must pass the quota check.
fn successor_inherits_quota(state: &State, last: &Task) -> bool {
    let is_permanent = state.service(last.service).is_some_and(|it| !it.spec.mode.is_job());
    let was_stopped = matches!(last.observed, Observed::Shutdown | Observed::Orphaned);
    last.is_live() || last.desired != Desired::Remove && (is_permanent || !was_stopped)
}
