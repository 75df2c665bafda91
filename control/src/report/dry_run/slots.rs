//! What a request does to each slot of a service. A second simulation without the request shows which changes would
//! happen anyway, such as the restart of a failed task, and those are left out.

use super::{SlotChange, SlotPlacement};
use crate::ids::{NodeId, ServiceId};
use crate::model::{Slot, Task};
use crate::state::State;
use std::collections::{BTreeMap, BTreeSet};

/// The cluster states that a dry run compares.
pub(super) struct States<'a> {
    pub(super) before: &'a State,
    /// The state immediately after the request is applied.
    pub(super) requested: &'a State,
    /// The state after the cluster has converged.
    pub(super) end: &'a State,
    /// The baseline: the state to which the cluster would have converged without the request.
    pub(super) baseline: &'a State,
}

/// Tasks by their slot and by whether they are canaries, which share a slot with a stable task.
type SlotTasks<'a> = BTreeMap<(Slot, bool), &'a Task>;

impl States<'_> {
    /// The node of each of a service's slots, before and after the request.
    pub(super) fn placements(&self, service: ServiceId) -> Vec<SlotPlacement> {
        let [old, new, baseline] = [self.before, self.end, self.baseline].map(|it| slot_tasks(it, service));
        let slots: BTreeSet<_> = old.keys().chain(new.keys()).collect();
        let placement = |key: &(Slot, bool)| {
            let [old_task, new_task, would_be] = [&old, &new, &baseline].map(|tasks| tasks.get(key).copied());
            let (slot, is_canary) = *key;
            let change = classify(old_task, new_task);
            // Skip a promoted canary task here, because it is listed as the replacement of the slot's stable task.
            let is_promoted =
                is_canary && old_task.zip(new.get(&(slot, false))).is_some_and(|(a, b)| a.id == b.id);
            let happens_anyway = change != SlotChange::Stays
                && change == classify(old_task, would_be)
                && self.is_equivalent(new_task, would_be);
            let name = new_task.or(old_task).filter(|_| !is_promoted && !happens_anyway)?.name();
            Some(SlotPlacement {
                name: if is_canary { format!("{name} (canary)") } else { name },
                node_before: hostname(self.before, old_task),
                node_after: hostname(self.end, new_task),
                change,
                pending_reason: new_task
                    .filter(|it| it.node.is_none())
                    .map(|it| it.note.clone())
                    .unwrap_or_default(),
            })
        };
        slots.into_iter().filter_map(placement).collect()
    }

    /// Whether a slot ends up the same with and without the request. Any request can tip the scheduler's choice between
    /// two nodes, so a different node matters only if the request modified the baseline's node.
    fn is_equivalent(&self, with_change: Option<&Task>, without_change: Option<&Task>) -> bool {
        let Some((with_change, without_change)) = with_change.zip(without_change) else {
            return with_change.is_none() && without_change.is_none();
        };
        let is_unchanged = |node: NodeId| self.before.node(node) == self.requested.node(node);
        with_change.spec == without_change.spec
            && (with_change.node == without_change.node
                || with_change.node.is_some() && without_change.node.is_some_and(is_unchanged))
    }
}

fn classify(old: Option<&Task>, new: Option<&Task>) -> SlotChange {
    match (old, new) {
        (None, None) => SlotChange::Stays,
        (None, Some(_)) => SlotChange::Starts,
        (Some(_), None) => SlotChange::Stops,
        (Some(old), Some(new)) if old.node.is_none() && new.node.is_some() => SlotChange::Starts,
        (Some(old), Some(new)) if old.id != new.id => SlotChange::Replaced,
        (Some(old), Some(new)) if old.spec != new.spec => SlotChange::Updated,
        (Some(_), Some(_)) => SlotChange::Stays,
    }
}

fn hostname(state: &State, task: Option<&Task>) -> String {
    let Some(id) = task.and_then(|task| task.node) else { return String::new() };
    state.node(id).map_or_else(|| id.to_string(), |node| node.hostname.clone())
}

/// The task that fills each slot of a service, or will fill it.
fn slot_tasks(state: &State, service: ServiceId) -> SlotTasks<'_> {
    let canary_version = state.service(service).and_then(|it| it.traffic_split()).map(|it| it.spec_version);
    let mut tasks = SlotTasks::new();
    for task in state.tasks_of(service).filter(|it| it.is_live() && it.is_wanted() && !state.is_lost(it)) {
        let best = tasks.entry((task.slot, canary_version == Some(task.spec_version))).or_insert(task);
        if (task.observed, task.meta.number) > (best.observed, best.meta.number) {
            *best = task;
        }
    }
    tasks
}
