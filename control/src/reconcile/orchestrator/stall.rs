//! Finds slots that are unschedulable for reasons unrelated to their spec: nodes are offline, drained or full. Such
//! slots do not block or fail an update. They do hold back the tasks on nodes that accept no new ones, as in a drain,
//! because their replacements would be unschedulable too.

use super::slots::Slots;
use crate::model::{Observed, PortMode, Service, Slot, Task};
use crate::reconcile::plan::PlanBuilder;
use crate::reconcile::scheduler::NodeSet;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The pending slots that would also be unschedulable with the last good spec, so the update is not the cause.
/// Resources held by a task that is being stopped count as available.
pub(super) fn stalled_slots(builder: &mut PlanBuilder, service: &Service, slots: &Slots) -> BTreeSet<Slot> {
    let state = builder.state();
    let waiting = slots.iter().filter_map(|(slot, tasks)| {
        let live = |task: &&Arc<Task>| task.is_live() && !state.is_lost(task);
        let mut live = tasks.iter().filter(live);
        match (live.next(), live.next()) {
            (Some(only), None) if is_unschedulable(only) => Some((*slot, only.clone())),
            _ => None,
        }
    });
    let waiting: Vec<(Slot, Arc<Task>)> = waiting.collect();
    if !service.update_status.as_ref().is_some_and(|status| status.state.is_in_progress()) {
        // No update is in progress, so none of the unschedulable slots is blamed on a new spec.
        return waiting.into_iter().map(|(slot, _)| slot).collect();
    }
    if waiting.is_empty() {
        return BTreeSet::new();
    }
    let replaced = || service.previous.iter().rfind(|revision| revision.spec.task != service.spec.task);
    let Some(last_good) = crate::model::history::fallback_revision(service).or_else(replaced) else {
        return BTreeSet::new();
    };
    let ports = last_good.spec.endpoint.ports.iter().filter(|port| port.mode == PortMode::Host);
    let ports: Vec<_> = ports.filter_map(|port| Some((port.published?, port.protocol))).collect();
    let mut node_set = NodeSet::for_service(builder, service.id);
    let state = builder.state();
    // Slots that may use the same nodes share one result. Slots bound to a node or to local data do not.
    let mut cache: BTreeMap<Option<Slot>, bool> = BTreeMap::new();
    let varies_by_slot = service.spec.mode.is_global()
        || last_good.spec.task.volumes().next().is_some()
        || !state.volume_map().is_empty();
    let unschedulable = |(slot, task): (Slot, Arc<Task>)| {
        let previous_task = Task { spec: last_good.spec.task.clone(), spec_version: 0, ..Task::clone(&task) };
        let fits = cache
            .entry(varies_by_slot.then_some(slot))
            .or_insert_with(|| node_set.can_place(state, &previous_task, ports.clone()));
        (!*fits || crate::reconcile::quota::is_blocked_by_quota(&task)).then_some(slot)
    };
    waiting.into_iter().filter_map(unschedulable).collect()
}

/// Whether the scheduler found no node for the task, or its quota holds it back.
fn is_unschedulable(task: &Task) -> bool {
    task.observed == Observed::Pending
        && task.node.is_none()
        && task.is_wanted()
        && !task.note.is_empty()
        && task.status.nominated_node.is_none()
        || crate::reconcile::quota::is_blocked_by_quota(task)
}
