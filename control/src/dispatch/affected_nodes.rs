//! Determines the nodes that a change affects: those whose [assignment](crate::dispatch::assignment) or relation to the
//! managers may have changed. In a large cluster, most changes affect few nodes.

use crate::dispatch::assignment::pods::version_following_tags;
use crate::dispatch::assignment::{RouteFiles, gateway_settings, has_strict_env};
use crate::ids::{NodeId, ServiceId};
use crate::model::{FileObject, FileObjectKind, Health, HttpReference, Mode, Node, Observed, Role, Task};
use crate::rules::http::{has_gateway, ui, webhooks};
use crate::state::{Owner, State};
use crate::util::diff::before_and_after;
use imbl::ordmap::DiffItem;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The affected nodes. The set may contain too many nodes, never too few.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AffectedNodes {
    /// All nodes.
    All,
    /// Only these nodes.
    These(BTreeSet<NodeId>),
}

impl Default for AffectedNodes {
    fn default() -> Self {
        Self::These(BTreeSet::new())
    }
}

impl AffectedNodes {
    /// Whether a node is affected.
    pub fn contains(&self, node: NodeId) -> bool {
        match self {
            Self::All => true,
            Self::These(nodes) => nodes.contains(&node),
        }
    }

    /// The union of both sets.
    pub fn union(self, other: &Self) -> Self {
        match (self, other) {
            (Self::These(mut nodes), Self::These(others)) => {
                nodes.extend(others);
                Self::These(nodes)
            }
            _ => Self::All,
        }
    }
}

/// The nodes affected by the change from `before` to `after`. If one state was derived from the other, the
/// cost depends on the number of changes and not on the size of the state.
pub fn affected_between(before: &State, after: &State) -> AffectedNodes {
    let mut nodes = BTreeSet::new();
    for change in before.node_map().diff(after.node_map()) {
        let (old, new) = before_and_after(change);
        let sessions =
            |node: &Arc<Node>| (node.addr.clone(), node.role, node.raft, node.session, has_gateway(node));
        if old.map(sessions) == new.map(sessions) {
            continue;
        }
        // A change to a manager affects all nodes, because every node is sent the managers' addresses.
        if old.into_iter().chain(new).any(|node| node.role == Role::Manager) {
            return AffectedNodes::All;
        }
        nodes.extend(old.or(new).map(|node| node.id));
    }
    for change in before.all_tasks().diff(after.all_tasks()) {
        let (old, new) = before_and_after(change);
        let is_same = |(old, new): (&Arc<Task>, &Arc<Task>)| assigned_fields(old) == assigned_fields(new);
        if !old.zip(new).is_some_and(is_same) {
            nodes.extend(old.into_iter().chain(new).filter_map(|task| task.node));
        }
    }
    for change in before.manifest_map().diff(after.manifest_map()) {
        let (old, new) = before_and_after(change);
        let [old, new] =
            [old, new].map(|manifest| manifest.map_or(&[][..], |manifest| &manifest.service_links));
        if old != new {
            return AffectedNodes::All;
        }
    }
    for change in before.service_map().diff(after.service_map()) {
        if let DiffItem::Update { old: (_, old), new: (id, new) } = &change
            && version_following_tags(old) != version_following_tags(new)
        {
            nodes.extend(after.tasks_of(**id).filter_map(|task| task.node));
        }
        match before_and_after(change) {
            (Some(old), Some(new))
                if old.spec.depends_on.keys().eq(new.spec.depends_on.keys())
                    && old.declaration == new.declaration
                    && old.autoscale.is_some() == new.autoscale.is_some()
                    && ((old.effective_mode(), old.peak_mode())
                        == (new.effective_mode(), new.peak_mode())
                        || new.spec.task.mounts().next().is_none()) => {}
            (Some(old), _) => nodes.extend(after.tasks_of(old.id).filter_map(|task| task.node)),
            (None, _) => {}
        }
    }
    for change in before.volume_report_map().diff(after.volume_report_map()) {
        let (old, new) = before_and_after(change);
        nodes.extend(old.or(new).map(|report| report.node));
    }
    // Treat a volume change as affecting all nodes: any node may hold a copy of the volume or read from it, and such
    // changes are rare.
    if before.volume_map().diff(after.volume_map()).next().is_some() {
        return AffectedNodes::All;
    }
    let moves =
        after.moving_volumes().filter_map(|volume| Some([volume.home?, volume.transfer.as_ref()?.target]));
    if !before.shares_nodes_with(after) || !before.service_map().ptr_eq(after.service_map()) {
        nodes.extend(moves.flatten());
    }
    for change in before.file_object_map().diff(after.file_object_map()) {
        let (old, new) = before_and_after(change);
        if shared_version(before, old) != shared_version(after, new) {
            return AffectedNodes::All;
        }
    }
    if gateway_settings(before) != gateway_settings(after)
        || webhooks::have_changed(before, after)
        || ui::host(before) != ui::host(after)
        || has_strict_env(before) != has_strict_env(after)
        || (!before.has_same_http_references(after)
            && RouteFiles::from_state(before) != RouteFiles::from_state(after))
    {
        return AffectedNodes::All;
    }
    for change in before.network_map().diff(after.network_map()) {
        // A new or removed network needs no check: the addresses of its tasks have changed too.
        if let (Some(old), Some(new)) = before_and_after(change)
            && old != new
        {
            nodes.extend(after.address_owners(new.id).filter_map(|(_, owner)| match owner {
                Owner::Task(task) => after.task(task)?.node,
                Owner::Gateway(node) => Some(node),
                Owner::Service(_) => None,
            }));
        }
    }
    nodes.extend(before.gateway_map().diff(after.gateway_map()).map(|change| match change {
        DiffItem::Add((node, _), _)
        | DiffItem::Remove((node, _), _)
        | DiffItem::Update { new: ((node, _), _), .. } => *node,
    }));
    AffectedNodes::These(nodes)
}

/// The version of a registry credential, a certificate or a route's file, which any node may need.
fn shared_version(state: &State, file_object: Option<&Arc<FileObject>>) -> Option<u64> {
    let file_object = file_object?;
    let is_shared = file_object.kind == FileObjectKind::Credential
        || file_object.is_certificate()
        || state.has_http_reference(&HttpReference::File(file_object.kind, file_object.name.clone()));
    is_shared.then_some(file_object.meta.version)
}

/// Nodes are notified immediately only if a service has at most this many newly scheduled tasks.
const URGENT_TASKS_MAX: usize = 20;

/// The nodes to notify immediately: those with new tasks of a service that is now fully scheduled, and so waits only
/// for its nodes. Services that are still scaling up, or that get many tasks at once, are less urgent.
pub fn fully_scheduled_nodes(before: &State, after: &State) -> BTreeSet<NodeId> {
    let mut new_tasks: BTreeMap<ServiceId, Vec<NodeId>> = BTreeMap::new();
    for change in before.all_tasks().diff(after.all_tasks()) {
        let (old, new) = before_and_after(change);
        let Some(new) = new.filter(|task| task.is_live() && task.is_wanted()) else { continue };
        let placement = |task: &Arc<Task>| (task.node, task.desired);
        if let Some(node) = new.node.filter(|_| old.map(placement) != Some(placement(new))) {
            new_tasks.entry(new.service).or_default().push(node);
        }
    }
    new_tasks.retain(|service, nodes| nodes.len() <= URGENT_TASKS_MAX && is_fully_scheduled(after, *service));
    new_tasks.into_values().flatten().collect()
}

/// Whether every task that the service should have has a node.
fn is_fully_scheduled(state: &State, service: ServiceId) -> bool {
    let Some(existing) = state.service(service) else { return false };
    let mut slots = BTreeSet::new();
    for task in state.tasks_of(service).filter(|task| task.is_live() && task.is_wanted()) {
        if task.node.is_none() {
            return false;
        }
        slots.insert(task.slot);
    }
    match existing.effective_mode() {
        Mode::Replicated { replicas } => slots.len() >= replicas as usize,
        Mode::Global | Mode::ReplicatedJob { .. } | Mode::GlobalJob { .. } => true,
    }
}

/// The mutable fields of a task that are sent to its node.
fn assigned_fields(task: &Task) -> impl PartialEq {
    let started = task.observed >= Observed::Starting;
    let unhealthy = task.status.health == Health::Unhealthy;
    let lifecycle = (task.desired, task.is_live(), started, unhealthy);
    (task.node, lifecycle, Arc::as_ptr(&task.spec), task.addresses.clone(), task.claims.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Testbed, spec};

    fn assigned_nodes(state: &State, service: ServiceId) -> BTreeSet<NodeId> {
        state.tasks_of(service).filter_map(|task| task.node).collect()
    }

    #[test]
    fn a_small_service_is_placed_and_sent_before_a_large_one_is_complete() {
        let mut testbed = Testbed::new();
        for number in 0..40 {
            testbed.node(&format!("n{number}"), 64_000);
        }
        let large = testbed.service(spec("large", 2_000));
        testbed.tick();
        let small = testbed.service(spec("small", 10));
        let before = testbed.state.clone();
        testbed.tick();
        assert_eq!(assigned_nodes(&testbed.state, small).len(), 10);
        assert!(testbed.state.tasks_of(large).count() < 2_000, "there is more to come");
        assert_eq!(fully_scheduled_nodes(&before, &testbed.state), assigned_nodes(&testbed.state, small));
    }

    #[test]
    fn one_new_task_of_a_large_service_is_sent_at_once_and_many_are_not() {
        let mut testbed = Testbed::new();
        for number in 0..40 {
            testbed.node(&format!("n{number}"), 64_000);
        }
        let large = testbed.service(spec("large", 100));
        let before = testbed.state.clone();
        testbed.tick();
        assert_eq!(testbed.tasks(large).iter().filter(|task| task.node.is_some()).count(), 100);
        assert_eq!(fully_scheduled_nodes(&before, &testbed.state), BTreeSet::new());
        testbed.report_all_running();
        let ended = testbed.tasks(large)[0].id;
        testbed.report(ended, Observed::Failed);
        testbed.tick();
        testbed.pass(std::time::Duration::from_secs(60));
        let before = testbed.state.clone();
        testbed.tick();
        let successor = testbed.tasks(large).into_iter().last().expect("tasks");
        assert_eq!(fully_scheduled_nodes(&before, &testbed.state), successor.node.into_iter().collect());
        assert_eq!(fully_scheduled_nodes(&testbed.state, &testbed.state), BTreeSet::new());
    }

    #[test]
    fn a_service_that_waits_for_capacity_is_sent_with_the_others() {
        let mut testbed = Testbed::new();
        testbed.node("n1", 64_000);
        let mut wide = spec("wide", 2);
        std::sync::Arc::make_mut(&mut wide.task).placement.max_per_node = 1;
        testbed.service(wide);
        let before = testbed.state.clone();
        testbed.tick();
        assert_eq!(fully_scheduled_nodes(&before, &testbed.state), BTreeSet::new());
    }
}
