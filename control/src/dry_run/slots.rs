//! What a request does to each slot of a service. A second simulation without the request shows which changes would
//! happen anyway, such as the restart of a failed task, and those are left out.

use super::{SlotChange, SlotPlacement};
use crate::ids::{NodeId, ServiceId};
use crate::model::{Slot, Task};
use crate::state::State;
use std::collections::{BTreeMap, BTreeSet};

/// The states of a dry run.
pub(super) struct States<'a> {
    pub(super) before: &'a State,
    /// Right after the request.
    pub(super) requested: &'a State,
    /// Once the cluster has converged.
    pub(super) end: &'a State,
    /// Once it would have converged without the request.
    pub(super) without: &'a State,
}

/// Tasks by their slot and by whether they are canaries, which share a slot with a stable task.
type SlotTasks<'a> = BTreeMap<(Slot, bool), &'a Task>;

impl States<'_> {
    /// The node of each of a service's slots, before and after the request.
    pub(super) fn placements(&self, service: ServiceId) -> Vec<SlotPlacement> {
        let [old, new, anyway] = [self.before, self.end, self.without].map(|it| slot_tasks(it, service));
        let slots: BTreeSet<_> = old.keys().chain(new.keys()).collect();
        let placement = |key: &(Slot, bool)| {
            let [was, is, would_be] = [&old, &new, &anyway].map(|tasks| tasks.get(key).copied());
            let (slot, is_canary) = *key;
            let change = classify(was, is);
            // A promoted canary task is listed as the successor of the stable one.
            let is_promoted =
                is_canary && was.zip(new.get(&(slot, false))).is_some_and(|(a, b)| a.id == b.id);
            let happens_anyway = change != SlotChange::Stays
                && change == classify(was, would_be)
                && self.is_equivalent(is, would_be);
            let name = is.or(was).filter(|_| !is_promoted && !happens_anyway)?.name();
            Some(SlotPlacement {
                name: if is_canary { format!("{name} (canary)") } else { name },
                node_before: hostname(self.before, was),
                node_after: hostname(self.end, is),
                change,
                pending_reason: is
                    .filter(|it| it.node.is_none())
                    .map(|it| it.note.clone())
                    .unwrap_or_default(),
            })
        };
        slots.into_iter().filter_map(placement).collect()
    }

    /// Whether a slot ends the same with and without the request. Any request can tip the scheduler's choice between two
    /// nodes, so another node counts only if the request has changed the first.
    fn is_equivalent(&self, with: Option<&Task>, without: Option<&Task>) -> bool {
        let Some((with, without)) = with.zip(without) else { return with.is_none() && without.is_none() };
        let is_unchanged = |node: NodeId| self.before.node(node) == self.requested.node(node);
        with.spec == without.spec
            && (with.node == without.node || with.node.is_some() && without.node.is_some_and(is_unchanged))
    }
}

fn classify(was: Option<&Task>, is: Option<&Task>) -> SlotChange {
    match (was, is) {
        (None, None) => SlotChange::Stays,
        (None, Some(_)) => SlotChange::Starts,
        (Some(_), None) => SlotChange::Stops,
        (Some(was), Some(is)) if was.node.is_none() && is.node.is_some() => SlotChange::Starts,
        (Some(was), Some(is)) if was.id != is.id => SlotChange::Replaced,
        (Some(was), Some(is)) if was.spec != is.spec => SlotChange::Updated,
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
