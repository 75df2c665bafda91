//! The replicated state machine: every manager has a copy and applies the same proposals to it.
//!
//! Its maps are persistent data structures, so a clone is a snapshot and costs almost nothing.

mod accounts;
mod alerts;
mod apply;
mod audit;
mod backups;
mod certificates;
mod change;
mod cron;
mod differences;
pub mod events;
mod file_objects;
mod gateways;
mod holds;
mod indexes;
mod level;
mod manifests;
mod namespaces;
pub(crate) mod one_shots;
mod preview;
pub(crate) mod release_history;
mod releases;
mod requests;
mod response;
mod service_features;
mod snapshot;
mod subset;
mod syncs;
mod tables;
mod templates;
mod volume_names;
mod volumes;

pub(crate) use apply::Transaction;
pub use change::{Change, NewTask, Proposal, Report, Rollback};
pub use file_objects::UNREFERENCED_PAYLOAD_TTL;
pub use requests::{ParseRequestIdError, REQUEST_RETENTION, RETAINED_REQUESTS_MAX, RequestCache, RequestId};
pub use response::RequestResult;
pub(crate) use service_features::ServiceFeature;
pub use snapshot::Snapshot;
pub(crate) use subset::Replacement;
pub(crate) use volume_names::VolumeUser;

use crate::ids::*;
use crate::model::*;
use crate::time::Timestamp;
use imbl::{OrdMap, OrdSet, Vector};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::ops::Bound;
use std::sync::Arc;

macro_rules! define {
    ($(
        $(#[$doc:meta])+
        $table:ident: $key:ty => $kind:ident $([record $record:ident])? $([key $field:ident])? $([put $put:ident])?
        [restore $($policy:expr),+],
    )+) => {
        /// The state that all managers share.
        ///
        /// **Invariant:** [`State::apply`] is a function of the state and the proposal alone, so that all managers
        /// hold the same state. Clocks and random numbers are read by the proposer.
        #[derive(Clone, Debug, Default, PartialEq)]
        pub struct State {
            index: u64,
            clock: Timestamp,
            next_number: u64,
            next_raft: u64,
            cluster: Option<Arc<Cluster>>,
            $($table: OrdMap<$key, Arc<$kind>>,)+
            removed_nodes: OrdMap<NodeId, Timestamp>,
            volumes: OrdMap<NodeId, Arc<BTreeSet<String>>>,
            gateways: OrdMap<(NodeId, NetworkId), Ipv4Addr>,
            requests: RequestCache<RequestResult>,
            events: Vector<Arc<events::Event>>,
            forgotten: u64,
            // Indexes, which are derived from the fields above.
            tasks_by_service: OrdMap<ServiceId, TaskMap>,
            pending_tasks: OrdMap<(ServiceId, TaskId), Arc<Task>>,
            new_or_canceled_tasks: TaskMap,
            /// The numbers of audit records for allowed and for denied requests.
            audit_counts: [u64; 2],
            tasks_by_node: OrdMap<NodeId, OrdSet<TaskId>>,
            tasks_by_slot: OrdSet<(ServiceId, Slot, TaskId)>,
            service_names: OrdMap<String, ServiceId>,
            service_features: OrdSet<(ServiceFeature, ServiceId)>,
            network_names: OrdMap<String, NetworkId>,
            file_object_names: OrdMap<(FileObjectKind, String), FileObjectId>,
            certificate_secrets: OrdSet<FileObjectId>,
            addresses: OrdMap<(NetworkId, Ipv4Addr), Owner>,
            /// For each object that HTTP routes refer to, the number of services with such a route.
            http_references: OrdMap<crate::model::HttpReference, u32>,
            /// The host and path of each route that a service has, or would have if its labels were read.
            route_claims: OrdSet<(rswarm_routes::HostRule, String, ServiceId)>,
            /// The services that publish each port number.
            port_holders: OrdSet<(u16, ServiceId)>,
            /// The users of volumes, by the part of the volume's name that is the same in all their slots.
            volume_users: OrdMap<String, OrdSet<VolumeUser>>,
            /// The name of each volume that a node has reported, with that node.
            copy_holders: OrdSet<(String, NodeId)>,
            /// Each volume's home node, and the target of its move.
            volumes_by_node: OrdSet<(NodeId, String)>,
            moving_volumes: OrdSet<String>,
        }

        impl State {$(
            $(#[$doc])+
            pub fn $table(&self) -> impl Iterator<Item = &Arc<$kind>> {
                self.$table.values()
            }
        )+}
    };
}
crate::each_table!(define);

pub(crate) type TaskMap = OrdMap<TaskId, Arc<Task>>;

/// The holder of an address on an overlay network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// The address is the virtual IP of a service.
    Service(ServiceId),
    /// The address belongs to a task.
    Task(TaskId),
    /// The address belongs to a node's gateway, which gives it up if a service or task needs it.
    Gateway(NodeId),
}

/// The effect of a proposal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ApplyResult {
    /// The index of the log entry.
    pub index: u64,
    /// The changed objects, in order.
    pub events: Vec<ObjectEvent>,
}

/// A change that a proposal made to one object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ObjectEvent {
    /// The object that changed.
    pub object: Object,
    /// The kind of change.
    pub kind: EventKind,
}

/// Identifies the object of an [`ObjectEvent`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Object {
    /// The cluster itself.
    Cluster,
    /// A node.
    Node(NodeId),
    /// A service.
    Service(ServiceId),
    /// A network.
    Network(NetworkId),
    /// A secret, a config or a credential.
    FileObject(FileObjectId),
    /// A task.
    Task(TaskId),
}

/// The kind of change to an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EventKind {
    /// The object was created.
    Created,
    /// The object was changed.
    Updated,
    /// The object was removed.
    Removed,
}

/// The error for a proposal that is out of date, because the state has changed since it was made. Nothing was applied,
/// and the proposer retries with the new state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the proposal is stale: {0}")]
pub struct StaleProposal(pub String);

pub(crate) fn stale_error<T>(reason: impl Into<String>) -> Result<T, StaleProposal> {
    Err(StaleProposal(reason.into()))
}

impl State {
    /// The index of the last applied log entry.
    pub fn applied_index(&self) -> u64 {
        self.index
    }

    /// The latest time in any applied proposal.
    pub fn cluster_time(&self) -> Timestamp {
        self.clock
    }

    /// The sequence number that the next created object must use.
    pub fn next_number(&self) -> u64 {
        self.next_number
    }

    /// The cluster, once it is initialized.
    pub fn cluster(&self) -> Option<&Arc<Cluster>> {
        self.cluster.as_ref()
    }

    /// The feature level that all managers support. See [`crate::level`].
    pub fn feature_level(&self) -> u32 {
        self.cluster.as_ref().map_or(crate::level::OLDEST, |cluster| cluster.level)
    }

    /// The response to a request, if it was applied and is still stored.
    pub fn stored_response(&self, request: RequestId) -> Option<RequestResult> {
        self.requests.stored_response(request).copied()
    }

    /// When a request was applied, if it is still stored.
    pub fn request_applied_at(&self, request: RequestId) -> Option<Timestamp> {
        self.requests.applied_at(request)
    }

    /// Whether this state has ever given out a Raft member ID. If a node of its epoch knows another, it was reverted.
    pub fn has_issued(&self, member_id: crate::ids::RaftId) -> bool {
        member_id.0 <= self.next_raft
    }

    /// The seed from which object IDs are derived; zero before the cluster is initialized.
    pub fn id_seed(&self) -> u64 {
        self.cluster.as_ref().map_or(0, |cluster| cluster.id_seed)
    }

    /// Looks up a node by ID.
    pub fn node(&self, id: NodeId) -> Option<&Arc<Node>> {
        self.nodes.get(&id)
    }

    /// All nodes as a persistent map, which can be compared cheaply with that of another state.
    pub(crate) fn node_map(&self) -> &OrdMap<NodeId, Arc<Node>> {
        &self.nodes
    }

    /// When a node was removed, if it was. Its certificate is no longer accepted.
    pub fn removed_at(&self, id: NodeId) -> Option<Timestamp> {
        self.removed_nodes.get(&id).copied()
    }

    /// Looks up a service by ID.
    pub fn service(&self, id: ServiceId) -> Option<&Arc<Service>> {
        self.services.get(&id)
    }

    /// The service with this name.
    pub fn service_by_name(&self, name: &str) -> Option<&Arc<Service>> {
        self.service_names.get(name).and_then(|id| self.services.get(id))
    }

    /// The IDs of all services, including removed services that still have tasks.
    pub fn service_ids(&self) -> BTreeSet<ServiceId> {
        self.services.keys().chain(self.tasks_by_service.keys()).copied().collect()
    }

    /// Looks up a network by ID.
    pub fn network(&self, id: NetworkId) -> Option<&Arc<Network>> {
        self.networks.get(&id)
    }

    /// All networks as a persistent map, which can be compared cheaply with that of another state.
    pub(crate) fn network_map(&self) -> &OrdMap<NetworkId, Arc<Network>> {
        &self.networks
    }

    /// The network with this name.
    pub fn network_by_name(&self, name: &str) -> Option<&Arc<Network>> {
        self.network_names.get(name).and_then(|id| self.networks.get(id))
    }

    /// Looks up a task by ID.
    pub fn task(&self, id: TaskId) -> Option<&Arc<Task>> {
        self.tasks.get(&id)
    }

    /// The tasks of a service, including stopped ones, by id.
    pub fn tasks_of(&self, service: ServiceId) -> impl Iterator<Item = &Arc<Task>> {
        self.tasks_by_service.get(&service).into_iter().flat_map(TaskMap::values)
    }

    /// The tasks of one slot of a service, including stopped ones, by id.
    pub fn tasks_in_slot(&self, service: ServiceId, slot: Slot) -> impl Iterator<Item = &Arc<Task>> {
        let range = (service, slot, TaskId(0))..=(service, slot, TaskId(u64::MAX));
        self.tasks_by_slot.range(range).map(|(_, _, id)| &self.tasks[id])
    }

    /// All tasks as a persistent map, which can be compared cheaply with that of another state.
    pub(crate) fn all_tasks(&self) -> &TaskMap {
        &self.tasks
    }

    /// All services as a persistent map, which can be compared cheaply with that of another state.
    pub(crate) fn service_map(&self) -> &OrdMap<ServiceId, Arc<Service>> {
        &self.services
    }

    /// The tasks of a service as a persistent map, which can be compared cheaply with that of another state.
    pub(crate) fn task_map(&self, service: ServiceId) -> TaskMap {
        self.tasks_by_service.get(&service).cloned().unwrap_or_default()
    }

    /// The wanted tasks that have their addresses and wait for a node, by service.
    pub(crate) fn pending_tasks(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.pending_tasks.values()
    }

    /// The services that have [pending tasks](Self::pending_tasks), found without visiting those.
    pub(crate) fn services_with_pending_tasks(&self) -> impl Iterator<Item = ServiceId> {
        let first = self.pending_tasks.get_min().map(|((service, _), _)| *service);
        std::iter::successors(first, |service| {
            let later = (Bound::Excluded((*service, TaskId(u64::MAX))), Bound::Unbounded);
            self.pending_tasks.range(later).next().map(|((next, _), _)| *next)
        })
    }

    /// The [pending tasks](Self::pending_tasks) of one service, by id.
    pub(crate) fn pending_tasks_of(&self, service: ServiceId) -> impl Iterator<Item = &Arc<Task>> {
        self.pending_tasks.range((service, TaskId(0))..=(service, TaskId(u64::MAX))).map(|(_, task)| task)
    }

    /// The live tasks without a node that are not [pending](Self::pending_tasks), by id.
    pub(crate) fn new_or_canceled_tasks(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.new_or_canceled_tasks.values()
    }

    /// The number of live tasks without a node.
    pub(crate) fn unscheduled_task_count(&self) -> usize {
        self.pending_tasks.len() + self.new_or_canceled_tasks.len()
    }

    /// The tasks that were ever assigned to a node, including stopped ones, by id.
    pub fn tasks_on(&self, node: NodeId) -> impl Iterator<Item = &Arc<Task>> {
        self.tasks_by_node.get(&node).into_iter().flatten().map(|id| &self.tasks[id])
    }

    /// The holder of an address on a network.
    pub fn address_owner(&self, network: NetworkId, address: Ipv4Addr) -> Option<Owner> {
        self.addresses.get(&(network, address)).copied()
    }

    /// The last [`EVENTS_MAX`](events::EVENTS_MAX) events, oldest first.
    pub fn events(&self) -> impl DoubleEndedIterator<Item = &Arc<events::Event>> {
        self.events.iter()
    }

    /// The log index of the last evicted event; 0 if none was evicted.
    pub fn last_evicted_index(&self) -> u64 {
        self.forgotten
    }

    fn append_events(&mut self, new_events: Vec<events::Event>) {
        self.events.extend(new_events.into_iter().map(Arc::new));
        while self.events.len() > events::EVENTS_MAX {
            self.forgotten = self.events.pop_front().map_or(self.forgotten, |event| event.index);
        }
    }

    /// The addresses on a network that are in use, sorted, with their holders.
    pub(crate) fn address_owners(&self, network: NetworkId) -> impl Iterator<Item = (Ipv4Addr, Owner)> {
        let range = (network, Ipv4Addr::UNSPECIFIED)..=(network, Ipv4Addr::BROADCAST);
        self.addresses.range(range).map(|((_, address), owner)| (*address, *owner))
    }

    /// Whether the two states are known to have the same nodes. It only compares pointers, so false negatives are
    /// possible.
    pub fn shares_nodes_with(&self, other: &Self) -> bool {
        self.nodes.ptr_eq(&other.nodes)
    }

    /// Whether the two states are known to have the same settings, feature level and holds.
    pub(crate) fn has_same_cluster(&self, other: &Self) -> bool {
        match (&self.cluster, &other.cluster) {
            (Some(one), Some(other)) => Arc::ptr_eq(one, other),
            (one, other) => one.is_none() && other.is_none(),
        }
    }

    /// Whether the two states may differ in anything other than tasks. It only compares pointers, so false positives
    /// are possible.
    pub fn differs_outside_tasks(&self, other: &Self) -> bool {
        let is_same = self.has_same_cluster(other)
            && self.nodes.ptr_eq(&other.nodes)
            && self.services.ptr_eq(&other.services)
            && self.networks.ptr_eq(&other.networks)
            && self.file_objects.ptr_eq(&other.file_objects)
            && self.certificates.ptr_eq(&other.certificates)
            && self.namespaces.ptr_eq(&other.namespaces)
            && self.syncs.ptr_eq(&other.syncs)
            && self.cron_jobs.ptr_eq(&other.cron_jobs)
            && self.backup_policies.ptr_eq(&other.backup_policies)
            && self.cluster_volumes.ptr_eq(&other.cluster_volumes);
        !is_same
    }

    /// Number of managers that are Raft members, or are about to be added.
    pub fn manager_count(&self) -> usize {
        self.nodes().filter(|node| node.role == Role::Manager && node.raft.is_some()).count()
    }
}
