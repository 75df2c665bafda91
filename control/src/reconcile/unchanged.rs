//! Skips services for which the leader has nothing to do.
//!
//! The leader's decisions about a service depend on the service, its tasks, their nodes and the cluster's
//! settings. If the last pass changed nothing and none of these has changed since, this pass has nothing to
//! do either. States share unchanged parts, so comparing pointers is enough.

use crate::ids::{NodeId, ServiceId};
use crate::model::{Cluster, Mode, Node, RevisionOutcome, Service, Volume};
use crate::state::State;
use crate::state::TaskMap;
use crate::time::Timestamp;
use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The services that needed no changes in an earlier reconcile pass.
#[derive(Debug, Default)]
pub(crate) struct UnchangedServices {
    now: Timestamp,
    cluster: Option<Arc<Cluster>>,
    nodes: OrdMap<NodeId, Arc<Node>>,
    volumes: OrdMap<String, Arc<Volume>>,
    /// All services as of the previous reconcile pass, to detect removals.
    last_services: OrdMap<ServiceId, Arc<Service>>,
    services: BTreeMap<ServiceId, CheckedService>,
}

/// A service and its tasks, as seen by a reconcile pass that changed nothing. The entry is valid until `wake_at`, or
/// until the service or its tasks change.
#[derive(Debug)]
struct CheckedService {
    service: Option<Arc<Service>>,
    tasks: TaskMap,
    wake_at: Option<Timestamp>,
}

impl UnchangedServices {
    /// Invalidates services that may need changes at `now`: their wake-up time has passed, or a node or the settings
    /// have changed. Also evicts removed services.
    pub(crate) fn invalidate(&mut self, state: &State, now: Timestamp) {
        let same_cluster = is_same_arc(self.cluster.as_ref(), state.cluster());
        if !same_cluster || now < self.now || !self.volumes.ptr_eq(state.volume_map()) {
            self.services.clear();
        }
        for change in self.nodes.diff(state.node_map()) {
            let node = match change {
                DiffItem::Add(node, _) | DiffItem::Remove(node, _) => *node,
                DiffItem::Update { old: (node, before), new: (_, after) } => {
                    if Arc::ptr_eq(before, after) {
                        continue;
                    }
                    *node
                }
            };
            for task in state.tasks_on(node) {
                self.services.remove(&task.service);
            }
        }
        // Evict removed services, which are never visited again and would otherwise stay in memory.
        for change in self.last_services.diff(state.service_map()) {
            if let DiffItem::Remove(service, _) = change {
                self.services.remove(service);
            }
        }
        self.services.retain(|service, entry| {
            // A removed service can reenter the cache while its tasks stop, so evict it once they are gone.
            let exists = entry.service.is_some() || state.tasks_of(*service).next().is_some();
            exists && entry.wake_at.is_none_or(|wake_at| wake_at > now)
        });
        self.now = now;
        self.cluster = state.cluster().cloned();
        self.nodes = state.node_map().clone();
        self.volumes = state.volume_map().clone();
        self.last_services = state.service_map().clone();
    }

    /// The service's cached wakeup: `None` if it must be reconciled now, `Some(None)` if no wakeup is scheduled.
    pub(crate) fn cached_wakeup(&self, state: &State, service: ServiceId) -> Option<Option<Timestamp>> {
        let entry = self.services.get(&service)?;
        let is_same = is_same_arc(entry.service.as_ref(), state.service(service))
            && entry.tasks.ptr_eq(&state.task_map(service));
        is_same.then_some(entry.wake_at)
    }

    /// Marks a service as skippable if the reconcile pass from `before` to `after` changed neither it nor its tasks.
    pub(crate) fn cache_if_unchanged(
        &mut self,
        before: &State,
        after: &State,
        service: ServiceId,
        wake_at: Option<Timestamp>,
    ) {
        let tasks = after.task_map(service);
        let is_same = is_same_arc(before.service(service), after.service(service))
            && tasks.ptr_eq(&before.task_map(service));
        let service_now = after.service(service).cloned();
        if is_same && service_now.as_ref().is_none_or(|service| is_self_contained(service)) {
            self.services.insert(service, CheckedService { service: service_now, tasks, wake_at });
        } else {
            self.services.remove(&service);
        }
    }
}

/// Whether reconciling a service depends only on its own tasks and their nodes. This is not so for an updating service,
/// which may be waiting for resources from other services' tasks, or for a service waiting for its dependencies.
fn is_self_contained(service: &Service) -> bool {
    let is_updating = service.update_status.as_ref().is_some_and(|status| status.state.is_in_progress());
    // Whether it has to complete before it has served depends on its dependents.
    let may_be_awaited = service.may_complete() && service.current_outcome() != RevisionOutcome::Served;
    match service.spec.mode {
        Mode::Replicated { .. } | Mode::ReplicatedJob { .. } => {
            !is_updating && !service.held && !may_be_awaited
        }
        Mode::Global | Mode::GlobalJob { .. } => false,
    }
}

fn is_same_arc<T>(left: Option<&Arc<T>>, right: Option<&Arc<T>>) -> bool {
    match (left, right) {
        (None, None) => true,
        (Some(left), Some(right)) => Arc::ptr_eq(left, right),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use crate::admission::Request;
    use crate::model::{Observed, UpdateOrder};
    use crate::testing::{MIB, Testbed, spec, with_task};
    use std::sync::Arc;

    #[test]
    fn a_removed_service_leaves_nothing_in_the_memory_of_the_leader() {
        let mut testbed = Testbed::new();
        let web = testbed.service(spec("web", 0));
        while !testbed.tick().changes.is_empty() {}
        let service = Arc::downgrade(testbed.state.service(web).expect("it is there"));
        testbed.submit(&Request::RemoveService { service: "web".into() }).expect("it is there");
        while !testbed.tick().changes.is_empty() {}
        assert!(service.upgrade().is_none());
    }

    #[test]
    fn the_tasks_of_a_removed_service_are_freed() {
        let mut testbed = Testbed::new();
        testbed.node("n1", 1_000);
        let web = testbed.service(spec("web", 2));
        testbed.settle();
        let task_spec = Arc::downgrade(&testbed.tasks(web)[0].spec);
        testbed.submit(&Request::RemoveService { service: "web".into() }).expect("it is there");
        while !testbed.tick().changes.is_empty() {}
        testbed.tasks(web).iter().for_each(|task| testbed.report(task.id, Observed::Shutdown));
        while !testbed.tick().changes.is_empty() {}
        assert!(task_spec.upgrade().is_none());
    }

    #[test]
    fn a_task_is_resized_when_another_service_frees_capacity_on_its_node() {
        let mut testbed = Testbed::new();
        testbed.node("n1", 1_000);
        testbed.upgrade();
        let reserving = |name: &str, mib: u64| {
            let reserve = |task: &mut crate::model::TaskSpec| {
                task.resources.reservations.memory_bytes = mib * MIB;
            };
            let mut spec = with_task(spec(name, 1), reserve);
            spec.update.order = UpdateOrder::StartFirst;
            spec
        };
        let grows = testbed.service(reserving("grows", 400));
        let leaves = testbed.service(reserving("leaves", 500));
        testbed.settle();
        testbed.update(reserving("grows", 600));
        while !testbed.tick().changes.is_empty() {}
        let reserved =
            |testbed: &Testbed| testbed.tasks(grows)[0].spec.resources.reservations.memory_bytes / MIB;
        assert_eq!(reserved(&testbed), 400, "there is no room");

        let task = testbed.tasks(leaves)[0].id;
        testbed.submit(&Request::RemoveService { service: "leaves".into() }).expect("it is there");
        while !testbed.tick().changes.is_empty() {}
        testbed.report(task, Observed::Shutdown);
        testbed.tick();
        assert_eq!(reserved(&testbed), 600);
    }
}
