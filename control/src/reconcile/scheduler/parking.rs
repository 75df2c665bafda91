//! Parks the services whose pending tasks fit on no node, until something changes that could let them fit, or change
//! the reason why they do not. The scheduler skips the tasks of parked services.

use super::preemption::{lowest_priority, scheduling_of};
use crate::ids::{NodeId, ServiceId};
use crate::model::{ResourceClaims, Resources, Service, Task, TaskSpec, sibling};
use crate::reconcile::unchanged::is_same_arc;
use crate::rules::volume_use;
use crate::state::{ServiceFeature, State};
use crate::util::diff::before_and_after;
use std::collections::{BTreeMap, BTreeSet};

/// What keeps the pending tasks of a service off the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Obstacle {
    /// The nodes' states and attributes, or placement rules.
    Placement,
    /// The resources or ports that other tasks hold.
    Capacity,
}

/// **Invariant:** scheduling the tasks of a parked service would change nothing.
#[derive(Default)]
pub(super) struct Parking {
    /// The state for which the sets are valid; `None` if no service is parked.
    seen: Option<State>,
    parked: BTreeSet<(Obstacle, ServiceId)>,
    /// The services that may have pending tasks, and are not parked.
    due: BTreeSet<ServiceId>,
}

impl Parking {
    /// The services with pending tasks that are not parked.
    pub(super) fn due(&mut self, state: &State) -> BTreeSet<ServiceId> {
        match self.seen.take() {
            Some(before) => self.unpark_affected(&before, state),
            None => self.due = state.services_with_pending_tasks().collect(),
        }
        self.due.retain(|service| state.pending_tasks_of(*service).next().is_some());
        self.seen = (!self.parked.is_empty()).then(|| state.clone());
        self.due.clone()
    }

    /// Parks those of these services for which that is possible. The scheduler has just rejected all their tasks.
    pub(super) fn park(&mut self, state: &State, rejected: BTreeMap<ServiceId, Obstacle>) {
        if rejected.is_empty() {
            return;
        }
        self.due(state);
        let lowest_priority = lowest_priority(state);
        for (service, obstacle) in rejected {
            if can_park(state, service, lowest_priority) {
                self.due.remove(&service);
                self.parked.insert((obstacle, service));
            }
        }
        self.seen = (!self.parked.is_empty()).then(|| state.clone());
    }

    pub(super) fn unpark_all(&mut self) {
        *self = Self::default();
    }

    fn unpark_affected(&mut self, before: &State, state: &State) {
        let mut changed = BTreeSet::new();
        let mut affects_capacity = false;
        for (old, new) in before.service_map().diff(state.service_map()).map(before_and_after) {
            changed.extend(old.or(new).map(|service| service.id));
        }
        let affects_priorities = !changed.is_empty() && lowest_priority(before) != lowest_priority(state);
        for (old, new) in before.all_tasks().diff(state.all_tasks()).map(before_and_after) {
            // After a plan that was not committed, a task's ID may go to another service.
            changed.extend(old.into_iter().chain(new).map(|task| task.service));
            affects_capacity |= old.and_then(|task| holdings(task)) != new.and_then(|task| holdings(task));
        }

        let mut affects_all = affects_priorities
            || !is_same_arc(before.cluster(), state.cluster())
            || before.node_map().diff(state.node_map()).next().is_some()
            || before.volume_map().diff(state.volume_map()).next().is_some();
        for id in changed {
            for service in before.service(id).into_iter().chain(state.service(id)) {
                affects_capacity |= ServiceFeature::HostPorts.is_of(service);
                affects_all |= has_rule_about_others(&service.spec.name, &service.spec.task);
            }
            self.parked.remove(&(Obstacle::Placement, id));
            self.parked.remove(&(Obstacle::Capacity, id));
            self.due.insert(id);
        }

        let first = match (affects_all, affects_capacity) {
            (true, _) => Obstacle::Placement,
            (false, true) => Obstacle::Capacity,
            (false, false) => return,
        };
        let unparked = self.parked.split_off(&(first, ServiceId(0)));
        self.due.extend(unparked.into_iter().map(|(_, service)| service));
    }
}

/// The resources that a task holds on a node.
type Holdings<'a> = (NodeId, Resources, &'a BTreeMap<String, u64>, &'a ResourceClaims);

fn holdings(task: &Task) -> Option<Holdings<'_>> {
    let node = task.node.filter(|_| task.is_live())?;
    let reservations = task.spec.total_reservations();
    let generic = &task.spec.resources.generic;
    let holds_any = reservations != Resources::default() || !generic.is_empty();
    holds_any.then_some((node, reservations, generic, &task.claims))
}

fn can_park(state: &State, id: ServiceId, lowest_priority: u32) -> bool {
    let is_parkable = |task: &Task| {
        let may_preempt =
            task.status.nominated_node.is_some() || scheduling_of(state, task).priority > lowest_priority;
        !may_preempt && depends_only_on_nodes(state, task)
    };
    state.service(id).is_some_and(|service| !has_outgoing_task(state, service))
        && state.pending_tasks_of(id).all(|task| is_parkable(task))
}

/// Whether the nodes, their free capacity and the tasks of its own service decide where a task can run.
pub(super) fn depends_only_on_nodes(state: &State, task: &Task) -> bool {
    state.restore_holds().is_none()
        && task.spec.volumes().next().is_none()
        && !has_rule_about_others(&task.service_name, &task.spec)
        && volume_use::task_volume_uses(state, task).is_empty()
}

/// Whether a slot has a task that could make room for its successor.
fn has_outgoing_task(state: &State, service: &Service) -> bool {
    let mut slots = BTreeSet::new();
    state.tasks_of(service.id).any(|task| task.is_live() && task.is_wanted() && !slots.insert(task.slot))
}

/// Whether a service must run beside another one, or apart from it.
fn has_rule_about_others(service: &str, spec: &TaskSpec) -> bool {
    let mut required = spec.placement.affinities.iter().filter(|rule| rule.weight.is_none());
    required.any(|rule| sibling(service, &rule.service) != service)
}

#[cfg(test)]
mod tests;
