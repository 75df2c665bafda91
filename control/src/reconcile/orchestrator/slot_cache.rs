//! Caches the slots of services between reconcile passes, so that a pass only examines what has changed.

use super::slots::Slots;
use crate::ids::{NodeId, ServiceId, TaskId};
use crate::model::matching;
use crate::model::{Availability, Desired, Node, Observed, Service, Slot, Task};
use crate::reconcile::plan::PlanBuilder;
use crate::state::{State, TaskMap};
use crate::time::Timestamp;
use crate::util::diff::{before_and_after, changed_keys};
use imbl::OrdMap;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// In a service with fewer slots than this, examining all of them is faster than filtering. Tests and simulations
/// always filter.
const FILTER_SLOTS_MIN: usize = if cfg!(debug_assertions) { 1 } else { 64 };

/// The cached slots of services, updated from the changes since the last access.
///
/// **Invariant:** skipping slots never changes a plan. Unit tests compare every plan with the plan computed from all
/// slots.
#[derive(Debug, Default)]
pub(crate) struct SlotCache {
    services: BTreeMap<ServiceId, CachedService>,
    /// Whether every slot is returned each time, for comparison in tests.
    is_disabled: bool,
}

impl PlanBuilder {
    pub(crate) fn slots(&mut self, service: ServiceId) -> Arc<Slots> {
        let (cache, state) = self.cache_and_state::<SlotCache>();
        cache.slots(state, service)
    }

    /// The slots of a service that may need reconciling; all of its slots during an update.
    pub(crate) fn unsettled_slots(&mut self, service: &Arc<Service>) -> Arc<Slots> {
        let is_mixed = service.stable().is_some() || service.ordering().is_some();
        if is_mixed || service.update_status.as_ref().is_some_and(|status| status.state.is_in_progress()) {
            return self.slots(service.id);
        }
        let now = self.now;
        let (cache, state) = self.cache_and_state::<SlotCache>();
        cache.unsettled_slots(state, service, now)
    }

    pub(crate) fn tasks_to_remove(&mut self, service: ServiceId) -> Vec<Arc<Task>> {
        let (cache, state) = self.cache_and_state::<SlotCache>();
        cache.tasks_to_remove(state, service)
    }

    /// The tasks that are marked for removal and have terminated.
    pub(crate) fn removable_tasks(&mut self, service: ServiceId) -> Vec<TaskId> {
        let (cache, state) = self.cache_and_state::<SlotCache>();
        cache.refreshed_entry(state, service).removable_tasks.iter().copied().collect()
    }
}

/// The cache for one service.
#[derive(Debug, Default)]
struct CachedService {
    tasks: TaskMap,
    slots: Arc<Slots>,
    /// Tasks that are to be removed; they no longer belong to a slot.
    tasks_to_remove: BTreeMap<TaskId, Arc<Task>>,
    /// The tasks in `tasks_to_remove` that have terminated.
    removable_tasks: BTreeSet<TaskId>,
    settled_slots: Option<SettledSlots>,
}

/// Tracks which slots of a service can be skipped because their tasks are running as desired.
#[derive(Debug)]
struct SettledSlots {
    service: Arc<Service>,
    history_limit: usize,
    /// When this was last checked. If the clock has been set back since, the result is discarded.
    checked_at: Timestamp,
    /// The unsettled slots that have not changed since the last check.
    unsettled: Arc<Slots>,
    /// Slots that have changed since the last check.
    changed_slots: BTreeSet<Slot>,
    nodes: OrdMap<NodeId, Arc<Node>>,
    /// Nodes on which the service's tasks may not stay.
    ineligible_nodes: BTreeSet<NodeId>,
}

impl SlotCache {
    /// A cache that leaves out no slots.
    #[cfg(test)]
    pub(crate) fn without_skipping() -> Self {
        Self { is_disabled: true, ..Self::default() }
    }

    pub(crate) fn slots(&mut self, state: &State, service: ServiceId) -> Arc<Slots> {
        self.refreshed_entry(state, service).slots.clone()
    }

    /// The slots of a service that may need reconciling at `now`. The service must not be in an update.
    pub(crate) fn unsettled_slots(
        &mut self,
        state: &State,
        service: &Arc<Service>,
        now: Timestamp,
    ) -> Arc<Slots> {
        let is_disabled = self.is_disabled;
        let cached = self.refreshed_entry(state, service.id);
        if is_disabled || cached.slots.len() < FILTER_SLOTS_MIN || service.rebalance.is_some() {
            cached.settled_slots = None;
            return cached.slots.clone();
        }
        let history = state.cluster().map_or(0, |cluster| cluster.settings.task_history_limit as usize);
        let is_same = |settled: &SettledSlots| {
            Arc::ptr_eq(&settled.service, service)
                && settled.history_limit == history
                && settled.checked_at <= now
        };
        let mut settled = cached.settled_slots.take().filter(is_same).unwrap_or_else(|| SettledSlots {
            service: service.clone(),
            history_limit: history,
            checked_at: now,
            unsettled: Arc::default(),
            changed_slots: cached.slots.keys().copied().collect(),
            nodes: OrdMap::new(),
            ineligible_nodes: BTreeSet::new(),
        });
        settled.checked_at = now;
        // A slot with a single task can become settled only through a change, not through the passage of time.
        let has_settled =
            |tasks: &Vec<Arc<Task>>| tasks.len() > 1 && is_settled(service, history, tasks, now);
        if !settled.changed_slots.is_empty() || settled.unsettled.values().any(has_settled) {
            let unsettled = Arc::make_mut(&mut settled.unsettled);
            unsettled.retain(|_, tasks| !has_settled(tasks));
            for slot in std::mem::take(&mut settled.changed_slots) {
                match cached.slots.get(&slot).filter(|tasks| !is_settled(service, history, tasks, now)) {
                    Some(tasks) => drop(unsettled.insert(slot, tasks.clone())),
                    None => drop(unsettled.remove(&slot)),
                }
            }
        }
        for id in changed_keys(&settled.nodes, state.node_map()) {
            if state.node(*id).is_some_and(|node| needs_task_check(service, node)) {
                settled.ineligible_nodes.insert(*id);
            } else {
                settled.ineligible_nodes.remove(id);
            }
        }
        settled.nodes = state.node_map().clone();
        let ineligible_tasks = settled.ineligible_nodes.iter().flat_map(|node| state.tasks_on(*node));
        let displaced_slots =
            ineligible_tasks.filter(|task| task.service == service.id).map(|task| task.slot);
        let displaced_slots = displaced_slots.filter(|slot| !settled.unsettled.contains_key(slot));
        let displaced_slots: Slots =
            displaced_slots.filter_map(|slot| Some((slot, cached.slots.get(&slot)?.clone()))).collect();
        let mut found = settled.unsettled.clone();
        if !displaced_slots.is_empty() {
            Arc::make_mut(&mut found).extend(displaced_slots);
        }
        cached.settled_slots = Some(settled);
        found
    }

    pub(crate) fn tasks_to_remove(&mut self, state: &State, service: ServiceId) -> Vec<Arc<Task>> {
        self.refreshed_entry(state, service).tasks_to_remove.values().cloned().collect()
    }

    /// Drops a service that has no tasks.
    pub(crate) fn forget_if_empty(&mut self, state: &State, service: ServiceId) {
        if state.tasks_of(service).next().is_none() {
            self.services.remove(&service);
        }
    }

    fn refreshed_entry(&mut self, state: &State, service: ServiceId) -> &mut CachedService {
        let cached = self.services.entry(service).or_default();
        let now = state.task_map(service);
        if !cached.tasks.ptr_eq(&now) {
            cached.sync_tasks(now);
        }
        cached
    }
}

impl CachedService {
    fn sync_tasks(&mut self, now: TaskMap) {
        let slots = Arc::make_mut(&mut self.slots);
        for change in self.tasks.diff(&now) {
            let (old, new) = before_and_after(change);
            if let Some(old) = old
                && let Entry::Occupied(mut tasks) = slots.entry(old.slot)
            {
                tasks.get_mut().retain(|task| task.id != old.id);
                if tasks.get().is_empty() {
                    tasks.remove();
                }
            }
            if let Some(task) = old.or(new) {
                self.tasks_to_remove.remove(&task.id);
                self.removable_tasks.remove(&task.id);
            }
            match new {
                Some(new) if new.desired == Desired::Remove => {
                    self.tasks_to_remove.insert(new.id, new.clone());
                    self.removable_tasks.extend((!new.is_live()).then_some(new.id));
                }
                Some(new) => {
                    let tasks = slots.entry(new.slot).or_default();
                    let position = tasks.partition_point(|task| task.meta.number < new.meta.number);
                    tasks.insert(position, new.clone());
                }
                None => {}
            }
            if let Some(settled) = &mut self.settled_slots {
                // After a stale plan, the next one can give the same ID to a task of another slot.
                settled.changed_slots.extend(old.into_iter().chain(new).map(|task| task.slot));
            }
        }
        self.tasks = now;
    }
}

/// Whether a slot is settled: it has one task that has run the current spec for long enough, and its terminated tasks
/// are within the history limit. It is skipped until the slot, its service, its node or the cluster settings change.
fn is_settled(service: &Service, history: usize, tasks: &[Arc<Task>], now: Timestamp) -> bool {
    let mut live = tasks.iter().filter(|task| task.is_live());
    let (Some(task), None) = (live.next(), live.next()) else { return false };
    let has_delay_elapsed =
        |at: Timestamp| at.after(service.active_update_config().delay_between_slots()) <= now;
    (task.observed, task.desired) == (Observed::Running, Desired::Running)
        && task.node.is_some()
        && task.note.is_empty()
        && task.spec_version == service.spec_version
        && tasks.len() <= 1 + history
        && (tasks.len() == 1 || task.status.running_at.is_some_and(has_delay_elapsed))
}

/// Whether tasks of a service on this node need to be examined.
fn needs_task_check(service: &Service, node: &Node) -> bool {
    node.status.is_lost()
        || node.availability == Availability::Drain
        || node.description.shutting_down
        || !matching::may_stay_on_node(&service.spec.task.placement, node)
}
