//! A node as the scheduler sees it: its free resources and its tasks.

use crate::ids::{ServiceId, TaskId};
use crate::model::{
    Claims, GenericResource, GenericResources, Node, Observed, PortMode, Protocol, Resources, Service, Task,
    TaskSpec,
};
use crate::state::State;
use crate::time::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The number of failures of a service's current spec within [`FAULTY_WINDOW`] that makes a node its last choice.
const FAULTY_FAILURES: u32 = 5;
/// The period over which failures on a node are counted.
const FAULTY_WINDOW: Duration = Duration::from_secs(300);

/// Ports that a task occupies on its node.
pub(super) type HostPorts = Vec<(u16, Protocol)>;

/// The services that publish ports on their tasks' nodes.
pub(super) fn all_host_ports(state: &State) -> BTreeMap<ServiceId, HostPorts> {
    let ports = state.services().map(|service| (service.id, host_ports(Some(service))));
    ports.filter(|(_, ports)| !ports.is_empty()).collect()
}

/// The ports that a task of this service occupies on its node.
pub(super) fn host_ports(service: Option<&Service>) -> HostPorts {
    let ports = service.into_iter().flat_map(|service| &service.endpoint.ports);
    ports.filter(|port| port.mode == PortMode::Host).map(|port| (port.published, port.protocol)).collect()
}

pub(super) fn has_failed(task: &Task) -> bool {
    matches!(task.observed, Observed::Failed | Observed::Rejected)
}

/// A node and its free resources.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct NodeCapacity {
    pub(super) node: Arc<Node>,
    pub(super) free: Resources,
    /// The reserved resources, which may exceed the node's capacity.
    used: Resources,
    pub(super) generic: GenericResources,
    /// Number of tasks that are not being stopped.
    pub(super) total: u32,
    pub(super) by_service: BTreeMap<ServiceId, u32>,
    pub(super) host_ports: BTreeSet<(u16, Protocol)>,
    /// Number of these tasks, by service, that are about to be replaced: see [`outlook`](super::outlook).
    pub(super) leaving: BTreeMap<ServiceId, u32>,
    /// Whether the leader has had no heartbeat from the node yet, although it has from others.
    pub(super) no_heartbeat: bool,
    failures: BTreeMap<(ServiceId, u64), u32>,
}

impl NodeCapacity {
    /// The node's current state, `without` one of its tasks. `ports` are [`all_host_ports`].
    pub(super) fn new(
        state: &State,
        node: &Arc<Node>,
        now: Timestamp,
        without: Option<TaskId>,
        ports: &BTreeMap<ServiceId, HostPorts>,
    ) -> Self {
        let mut this = Self::empty(node);
        if node.status.is_lost() {
            // Tasks of a lost node are replaced on other nodes, so they do not count.
            return this;
        }
        for task in state.tasks_on(node.id).filter(|task| Some(task.id) != without) {
            this.add(task, now, ports);
        }
        this
    }

    /// The node without any task.
    pub(super) fn empty(node: &Arc<Node>) -> Self {
        Self {
            node: node.clone(),
            free: node.description.capacity,
            used: Resources::default(),
            generic: node.description.generic.clone(),
            total: 0,
            by_service: BTreeMap::new(),
            failures: BTreeMap::new(),
            host_ports: BTreeSet::new(),
            leaving: BTreeMap::new(),
            no_heartbeat: false,
        }
    }

    pub(super) fn add(&mut self, task: &Task, now: Timestamp, ports: &BTreeMap<ServiceId, HostPorts>) {
        const NONE: &HostPorts = &HostPorts::new();
        if task.is_live() {
            self.occupy(&task.spec, ports.get(&task.service).unwrap_or(NONE), &task.claims);
            if task.is_wanted() {
                self.count(task.service);
            }
        } else if has_failed(task) && now.since(task.status.at) < FAULTY_WINDOW {
            *self.failures.entry((task.service, task.spec_version)).or_default() += 1;
        }
    }

    /// Whether a task has failed here recently. Failures expire with time.
    pub(super) fn has_recent_failures(&self) -> bool {
        !self.failures.is_empty()
    }

    /// Reserves the task's resources. It holds them until it has exited, even while it is being stopped.
    pub(super) fn occupy(&mut self, spec: &TaskSpec, ports: &HostPorts, claims: &Claims) {
        let reserved = spec.resources.reservations;
        self.used.nano_cpus = self.used.nano_cpus.saturating_add(reserved.nano_cpus);
        self.used.memory_bytes = self.used.memory_bytes.saturating_add(reserved.memory_bytes);
        self.update_free();
        for (kind, count) in &spec.resources.generic {
            match self.generic.get_mut(kind) {
                Some(GenericResource::Count(left)) => *left = left.saturating_sub(*count),
                Some(GenericResource::Named(names)) => {
                    let held = claims.get(kind);
                    names.retain(|name| held.is_none_or(|held| !held.contains(name)));
                }
                None => {}
            }
        }
        self.host_ports.extend(ports);
    }

    pub(super) fn vacate(&mut self, spec: &TaskSpec, ports: &HostPorts, claims: &Claims) {
        let reserved = spec.resources.reservations;
        self.used.nano_cpus = self.used.nano_cpus.saturating_sub(reserved.nano_cpus);
        self.used.memory_bytes = self.used.memory_bytes.saturating_sub(reserved.memory_bytes);
        self.update_free();
        for (kind, count) in &spec.resources.generic {
            match (self.generic.get_mut(kind), self.node.description.generic.get(kind)) {
                (Some(GenericResource::Count(left)), Some(GenericResource::Count(all))) => {
                    *left = left.saturating_add(*count).min(*all);
                }
                (Some(GenericResource::Named(names)), Some(GenericResource::Named(all))) => {
                    let held = claims.get(kind).into_iter().flatten();
                    names.extend(held.filter(|name| all.contains(*name)).cloned());
                }
                _ => {}
            }
        }
        for port in ports {
            self.host_ports.remove(port);
        }
    }

    fn update_free(&mut self) {
        let capacity = self.node.description.capacity;
        self.free.nano_cpus = capacity.nano_cpus.saturating_sub(self.used.nano_cpus);
        self.free.memory_bytes = capacity.memory_bytes.saturating_sub(self.used.memory_bytes);
    }

    /// Stops counting a task.
    pub(super) fn discount(&mut self, service: ServiceId) {
        self.total = self.total.saturating_sub(1);
        if let Some(count) = self.by_service.get_mut(&service) {
            *count = count.saturating_sub(1);
        }
    }

    /// Counts a task for spreading. Tasks that are being stopped do not count there.
    pub(super) fn count(&mut self, service: ServiceId) {
        self.total += 1;
        *self.by_service.entry(service).or_default() += 1;
    }

    /// The named resources that a task would get: the first free ones.
    pub(super) fn claims(&self, spec: &TaskSpec) -> Claims {
        let claim = |(kind, count): (&String, &u64)| match self.generic.get(kind) {
            Some(GenericResource::Named(names)) => {
                let count = usize::try_from(*count).unwrap_or(usize::MAX);
                Some((kind.clone(), names.iter().take(count).cloned().collect()))
            }
            Some(GenericResource::Count(_)) | None => None,
        };
        spec.resources.generic.iter().filter_map(claim).collect()
    }

    /// Number of tasks of a service, and of all services, that remain here after the pending replacements.
    pub(super) fn staying(&self, service: ServiceId) -> (u32, u32) {
        let leaving = self.leaving.get(&service).copied().unwrap_or(0);
        let all: u32 = self.leaving.values().sum();
        (self.of(service).saturating_sub(leaving), self.total.saturating_sub(all))
    }

    /// Number of tasks of a service that are here and not being stopped.
    pub(super) fn of(&self, service: ServiceId) -> u32 {
        self.by_service.get(&service).copied().unwrap_or(0)
    }

    /// Whether a service's spec keeps failing here.
    pub(super) fn is_faulty(&self, service: ServiceId, spec_version: u64) -> bool {
        self.failures.get(&(service, spec_version)).is_some_and(|failures| *failures >= FAULTY_FAILURES)
    }

    /// The reserved share of the node with a task of this spec added, in millionths: the sum for CPU and memory.
    pub(super) fn fullness(&self, spec: &TaskSpec) -> u64 {
        let (capacity, wanted) = (self.node.description.capacity, spec.resources.reservations);
        let share = |capacity: u64, free: u64, wanted: u64| {
            let used = u128::from(capacity - free.min(capacity)) + u128::from(wanted);
            let share = (used * 1_000_000).checked_div(u128::from(capacity)).unwrap_or(0);
            u64::try_from(share.min(1_000_000)).unwrap_or(1_000_000)
        };
        share(capacity.nano_cpus, self.free.nano_cpus, wanted.nano_cpus)
            + share(capacity.memory_bytes, self.free.memory_bytes, wanted.memory_bytes)
    }
}
