//! The users of each volume, and the resulting placement groups: slots that share a volume run on one node.

use super::{
    VolumeUse, anonymous_owner, anonymous_prefix, anonymous_volume_use, is_standalone, slot_volume_uses,
    task_volume_uses,
};
use crate::ids::{NodeId, ServiceId};
use crate::model::{
    Affinity, AffinityRule, Desired, Node, NodeStatus, OnNodeLoss, PortMode, Service, Slot, Task, VolumeCopy,
    VolumeOrigin, VolumeScope, local_name, matching,
};
use crate::state::{ServiceFeature, State, VolumeUser};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Maximum number of slots assumed for a service that has no tasks yet.
const SLOTS_MAX: u32 = 100;
/// Maximum number of names in one message.
const NAMES_MAX: usize = 5;

/// The copies of one volume, with their nodes.
pub(crate) type NodeCopies = [(NodeId, VolumeCopy)];

/// A task slot of a service that uses volumes.
pub(crate) struct VolumeSlot {
    pub(crate) service: Arc<Service>,
    pub(crate) slot: Slot,
    /// The slot's tasks, oldest first.
    pub(crate) tasks: Vec<Arc<Task>>,
    /// The volumes that the slot uses under the service's current spec.
    pub(crate) volume_uses: Vec<VolumeUse>,
    /// Whether the slot will start no task: it belongs to a finished cron run, or is the placeholder for a cron job
    /// whose active run already has a slot.
    pub(crate) is_idle: bool,
}

impl VolumeSlot {
    /// Whether the slot has or will have a task. The slot of a service with no replicas, or of a container that has
    /// exited, does not affect where its volumes are placed.
    pub(crate) fn is_active(&self) -> bool {
        if is_standalone(&self.service) && !self.tasks.is_empty() {
            self.tasks.iter().any(|task| task.is_live() && task.is_wanted())
        } else {
            !self.is_idle && self.service.peak_mode().replicas() != Some(0)
        }
    }

    /// Whether the service's constraints permit the node.
    pub(crate) fn allows_node(&self, node: &Node) -> bool {
        self.service
            .spec
            .task
            .placement
            .constraints
            .iter()
            .all(|constraint| matching::meets_constraint(constraint, node))
    }

    /// Whether the slot has a task that waits for a node.
    pub(crate) fn is_waiting(&self) -> bool {
        self.tasks.iter().any(|task| task.node.is_none() && task.is_live() && task.is_wanted())
    }

    /// Whether the service fails over without its data instead of waiting for it.
    pub(crate) fn fails_over(&self) -> bool {
        self.service.spec.task.on_node_loss.is_some_and(|policy| policy != OnNodeLoss::Wait)
    }

    /// The slot's tasks that have a node and use the volume.
    pub(crate) fn tasks_using_volume<'a>(
        &'a self,
        state: &'a State,
        name: &'a str,
    ) -> impl Iterator<Item = &'a Arc<Task>> {
        let uses_volume = move |task: &Task| {
            task.spec_version == self.service.spec_version
                || task_volume_uses(state, task).iter().any(|it| it.name == name)
        };
        self.tasks.iter().filter(move |task| task.node.is_some() && uses_volume(task))
    }
}

/// The users and the copies of all volumes, or of those [around](Self::around) some.
#[derive(Default)]
pub(crate) struct VolumeIndex {
    pub(crate) slots: Vec<VolumeSlot>,
    /// For each volume, its users as (slot index, index into that slot's `volume_uses`).
    users_by_volume: BTreeMap<String, Vec<(usize, usize)>>,
    copies: BTreeMap<String, Vec<(NodeId, VolumeCopy)>>,
    /// The volumes that have a record or a user.
    names: BTreeSet<String>,
}

impl VolumeIndex {
    pub(crate) fn new(state: &State) -> Self {
        let mut index = Self::default();
        for (name, node) in member_holders(state, "") {
            index.add_copies(state, name, *node);
        }
        let names = index.copies.keys().chain(state.volume_map().keys());
        let mut services: BTreeSet<ServiceId> = names.filter_map(|name| anonymous_owner(name)).collect();
        services.extend(state.services_with(ServiceFeature::Data).map(|service| service.id));
        let jobs = state.cron_jobs().map(|job| VolumeUser::CronJob(job.name.clone()));
        for user in services.into_iter().map(VolumeUser::Service).chain(jobs) {
            index.add_slots(slots_of(state, &user));
        }
        index.names.extend(state.volume_map().keys().cloned());
        index
    }

    /// The part of the index with these volumes, the other volumes of their users, and so on. For each of those, it
    /// answers like the whole.
    pub(crate) fn around(state: &State, mut names: BTreeSet<String>) -> Self {
        let mut slots = BTreeMap::new();
        let mut open = Vec::from_iter(names.iter().cloned());
        while let Some(name) = open.pop() {
            let owner = anonymous_owner(&name).map(VolumeUser::Service);
            for user in state.possible_volume_users(&name).into_iter().chain(&owner) {
                let Entry::Vacant(entry) = slots.entry(user.clone()) else { continue };
                let uses = entry.insert(slots_of(state, user)).iter().flat_map(|slot| &slot.volume_uses);
                open.extend(uses.map(|used| used.name.clone()).filter(|name| names.insert(name.clone())));
            }
        }

        let mut index = Self::default();
        slots.into_values().for_each(|slots| index.add_slots(slots));
        for name in &names {
            for (_, node) in member_holders(state, name).take_while(|(held, _)| held == name) {
                index.add_copies(state, name, *node);
            }
        }
        index.names.extend(names.into_iter().filter(|name| state.volume(name).is_some()));
        index
    }

    /// The part of the index [around](Self::around) one volume.
    pub(crate) fn around_volume(state: &State, name: &str) -> Self {
        Self::around(state, [name.to_owned()].into())
    }

    /// The names of the volumes that have a record or a user.
    pub(crate) fn names(&self) -> &BTreeSet<String> {
        &self.names
    }

    /// Returns the copies of one volume, without building the whole index.
    pub(crate) fn copies_of(state: &State, name: &str) -> Vec<(NodeId, VolumeCopy)> {
        let reports = state.volume_reports().filter(|report| is_cluster_member(state, report.node));
        let copies = reports.flat_map(|report| {
            let from = report.copies.partition_point(|copy| copy.name.as_str() < name);
            let matching = report.copies[from..].iter().take_while(|copy| copy.name == name);
            matching.map(|copy| (report.node, copy.clone()))
        });
        copies.collect()
    }

    /// The names of the volumes that some slot uses.
    pub(crate) fn used_volumes(&self) -> impl Iterator<Item = &String> {
        self.users_by_volume.keys()
    }

    /// The names of the volumes of which some node has a copy.
    pub(crate) fn volumes_with_copies(&self) -> impl Iterator<Item = &String> {
        self.copies.keys()
    }

    pub(crate) fn users(
        &self,
        name: &str,
    ) -> impl Iterator<Item = (&VolumeSlot, &VolumeUse)> + Clone + use<'_> {
        let users = self.users_by_volume.get(name).into_iter().flatten();
        users.map(|(unit, used)| (&self.slots[*unit], &self.slots[*unit].volume_uses[*used]))
    }

    /// The names of the services and cron jobs that use a volume.
    pub(crate) fn services(&self, name: &str) -> BTreeSet<&str> {
        self.users(name).map(|(unit, _)| unit.service.workload_name().as_str()).collect()
    }

    pub(crate) fn copies(&self, name: &str) -> &NodeCopies {
        self.copies.get(name).map_or(&[], Vec::as_slice)
    }

    /// The placement group of a volume: the transitive closure of the active slots that use it, the other single-copy
    /// volumes of those slots, the slots that use those volumes, and so on.
    pub(crate) fn placement_group(&self, state: &State, name: &str) -> (Vec<&VolumeSlot>, BTreeSet<String>) {
        self.placement_group_by(name, |used| {
            state.volume(&used.name).is_some_and(|it| it.scope == VolumeScope::Single)
        })
    }

    /// Like [`Self::placement_group`], but follows only the uses for which `links` returns true.
    pub(crate) fn placement_group_by(
        &self,
        name: &str,
        links: impl Fn(&VolumeUse) -> bool,
    ) -> (Vec<&VolumeSlot>, BTreeSet<String>) {
        let mut units = BTreeSet::new();
        let mut names = BTreeSet::from([name.to_owned()]);
        let mut open = vec![name];
        while let Some(name) = open.pop() {
            for (position, used) in self.users_by_volume.get(name).into_iter().flatten() {
                let unit = &self.slots[*position];
                if unit.volume_uses[*used].in_placement_group && unit.is_active() && units.insert(*position) {
                    let linked =
                        unit.volume_uses.iter().filter(|used| used.in_placement_group && links(used));
                    open.extend(
                        linked.filter(|used| names.insert(used.name.clone())).map(|used| used.name.as_str()),
                    );
                }
            }
        }
        (units.into_iter().map(|position| &self.slots[position]).collect(), names)
    }

    fn add_copies(&mut self, state: &State, name: &str, node: NodeId) {
        let copies = state.copies_named(node, name).into_iter().map(|copy| (node, copy));
        self.copies.entry(name.to_owned()).or_default().extend(copies);
    }

    fn add_slots(&mut self, slots: Vec<VolumeSlot>) {
        for slot in slots {
            for (position, used) in slot.volume_uses.iter().enumerate() {
                self.users_by_volume.entry(used.name.clone()).or_default().push((self.slots.len(), position));
                self.names.insert(used.name.clone());
            }
            self.slots.push(slot);
        }
    }
}

/// The names of the volumes that a service or cron job uses, in any of its slots.
pub(crate) fn used_volume_names(state: &State, user: &VolumeUser) -> impl Iterator<Item = String> + use<> {
    slots_of(state, user).into_iter().flat_map(|slot| slot.volume_uses).map(|used| used.name)
}

/// The slots of a service or cron job; none if it does not exist, or has no data.
fn slots_of(state: &State, user: &VolumeUser) -> Vec<VolumeSlot> {
    match user {
        VolumeUser::Service(id) => {
            let Some(service) = state.service(*id) else { return Vec::new() };
            service_slots(state, service, service.is_finished_run())
        }
        VolumeUser::CronJob(name) => {
            let job = state.cron_job(name).filter(|job| job.job.task.mounts().next().is_some());
            let Some(job) = job else { return Vec::new() };
            let mut runs = job.active_runs().filter_map(|run| state.service(run.service?));
            let has_current_run = runs.any(|run| run.meta.version > job.version);
            service_slots(state, &Arc::new(job.placeholder_service()), has_current_run)
        }
    }
}

fn service_slots(state: &State, service: &Arc<Service>, is_idle: bool) -> Vec<VolumeSlot> {
    let has_anonymous_volumes = anonymous_prefix(service, Slot::Replica(0)).is_some_and(|prefix| {
        let service_prefix = &prefix[..prefix.len() - 8];
        member_holders(state, service_prefix).next().is_some()
            || state.volumes_with_prefix(service_prefix).next().is_some()
    });
    if !has_anonymous_volumes && !ServiceFeature::Data.is_of(service) {
        return Vec::new();
    }
    let mut slots: BTreeMap<Slot, Vec<Arc<Task>>> = BTreeMap::new();
    for task in state.tasks_of(service.id).filter(|task| task.desired != Desired::Remove) {
        slots.entry(task.slot).or_default().push(task.clone());
    }
    if slots.is_empty() {
        let count = service.effective_mode().replicas().filter(|_| !service.spec.mode.is_job()).unwrap_or(1);
        let numbers = service.spec.slot_numbers(count.clamp(1, SLOTS_MAX));
        slots.extend(numbers.map(|number| (Slot::Replica(number), Vec::new())));
    }

    let volume_slot = |(slot, mut tasks): (Slot, Vec<Arc<Task>>)| {
        tasks.sort_by_key(|task| task.meta.number);
        let mut uses = slot_volume_uses(state, service, &service.spec.task, slot);
        if let Some(prefix) = anonymous_prefix(service, slot) {
            let reported = BTreeSet::from_iter(member_holders(state, &prefix).map(|(name, _)| name));
            let new = reported.into_iter().filter(|name| state.volume(name).is_none());
            uses.extend(new.filter_map(|name| anonymous_volume_use(name, slot)));
        }
        if service.is_finished_run() && !tasks.iter().any(|task| task.is_live()) {
            // A finished cron run only matters as evidence that a new volume was written to, so ignore its use of
            // volumes that are already known to have data.
            uses.retain(|used| {
                state.volume(&used.name).is_some_and(|volume| volume.origin != VolumeOrigin::Stored)
            });
        }
        VolumeSlot { service: service.clone(), slot, tasks, volume_uses: uses, is_idle }
    };
    slots.into_iter().map(volume_slot).collect()
}

/// The [holders of copies](State::copy_holders) that have not left the cluster.
fn member_holders<'a>(state: &'a State, prefix: &'a str) -> impl Iterator<Item = &'a (String, NodeId)> {
    state.copy_holders(prefix).filter(|(_, node)| is_cluster_member(state, *node))
}

/// Why these slots can never run on one node, although each can run somewhere.
pub(crate) fn colocation_conflict(state: &State, units: &[&VolumeSlot]) -> Option<String> {
    let services: BTreeMap<&str, &VolumeSlot> =
        units.iter().map(|unit| (unit.service.spec.name.as_str(), *unit)).collect();
    if services.len() < 2 {
        return None;
    }
    let nodes = || state.nodes().filter(|node| node.status != NodeStatus::Left);
    let mut constrained = services.clone();
    constrained.retain(|_, unit| {
        !unit.service.spec.task.placement.constraints.is_empty() && nodes().any(|node| unit.allows_node(node))
    });
    if !nodes().any(|node| constrained.values().all(|unit| unit.allows_node(node))) {
        return Some(format!("no node meets the constraints of {}", list(constrained.keys())));
    }
    let mut ports = BTreeMap::new();
    for (name, unit) in &services {
        let rules = &unit.service.spec.task.placement.affinities;
        let is_excluded =
            |other: &&&str| *other != name && rules.iter().any(|rule| rule.excludes_service(other));
        if let Some(other) = services.keys().find(is_excluded) {
            return Some(format!("{name} must not run on the same node as {other}"));
        }
        for port in unit.service.endpoint.ports.iter().filter(|port| port.mode == PortMode::Host) {
            if let Some(other) =
                ports.insert((port.published, port.protocol), name).filter(|other| *other != name)
            {
                return Some(format!("{other} and {name} both publish host port {}", port.published));
            }
        }
    }
    None
}

/// Formats names as `a, b and c`. If there are too many, the rest are replaced by a count.
pub(crate) fn list<T: ToString>(names: impl IntoIterator<Item = T>) -> String {
    let mut names: Vec<String> = names.into_iter().map(|name| name.to_string()).collect();
    if names.len() > NAMES_MAX {
        let omitted = names.split_off(NAMES_MAX - 1).len();
        names.push(format!("{omitted} more"));
    }
    match names.pop() {
        Some(last) if !names.is_empty() => format!("{} and {last}", names.join(", ")),
        last => last.unwrap_or_default(),
    }
}

fn is_cluster_member(state: &State, node: NodeId) -> bool {
    state.node(node).is_some_and(|node| node.status != NodeStatus::Left)
}

impl Affinity {
    /// Whether this is an anti-affinity rule that forbids running next to the tasks of this service.
    pub(crate) fn excludes_service(&self, service: &str) -> bool {
        self.rule == AffinityRule::Apart && self.weight.is_none() && self.service == local_name(service)
    }
}
