//! The endpoint directory: endpoint data that is identical for all nodes, split into parts. Each node subscribes to the
//! parts that it needs and derives its own [`EndpointTable`] from them, so a change is computed and encoded only once.

use super::names::{self, DiscoverySettings, NamedEntry};
use super::split::standby_versions;
use super::{
    Backend, EndpointTable, NetworkTable, PortOverride, PublishedPort, Route, RoutedService, ServiceEntry,
};
use super::{pools, subsets};
use crate::ids::{NetworkId, NodeId, ServiceId, TaskId};
use crate::model::{
    self, Allow, ChallengeResponse, HttpRoute, Labels, Network, NodeStatus, PortMode, Slot, TaskSubset,
    TrafficSplit,
};
use crate::rules::http::HttpSource;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

/// The placeholder service ID in gateway entries. No real service has this ID.
pub const GATEWAY_SERVICE_ID: ServiceId = ServiceId(0);

/// A part of the directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DirectoryPart {
    /// The nodes' addresses and status.
    Nodes,
    /// The services that publish ports or have routes, with their tasks.
    Published,
    /// The services of one network, with all tasks on it.
    Network(NetworkId),
}

/// The parts of the directory that a node holds.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct EndpointDirectory {
    /// Nodes by [number](crate::model::Meta::number). All other parts refer to nodes by that number.
    pub nodes: BTreeMap<u64, NodeEntry>,
    /// All parts but [`DirectoryPart::Nodes`].
    pub sections: BTreeMap<DirectoryPart, Section>,
}

/// A node's address and status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeEntry {
    /// The node's id.
    pub id: NodeId,
    /// The node's overlay endpoint, as `ip:port`.
    pub addr: String,
    /// The node's status, as the leader sees it.
    pub status: NodeStatus,
    /// Whether the node is excluded from serving HTTP routes.
    pub without_http: bool,
    /// The node's hostname, for container hostname templates.
    pub hostname: String,
}

/// The services and tasks of one directory part: a network, or the published ports.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Section {
    /// The network that the part describes; `None` for published ports.
    pub network: Option<Arc<Network>>,
    /// How each service is reached.
    pub services: BTreeMap<ServiceId, ServiceAccess>,
    /// Live tasks, by network and address. A network's part also lists gateways here, as pseudo-tasks of
    /// [`GATEWAY_SERVICE_ID`].
    pub tasks: BTreeMap<NetworkAddress, TaskEntry>,
    /// The ACME HTTP-01 challenge responses, by token; only in the part for published ports.
    pub challenge_responses: BTreeMap<String, ChallengeResponse>,
}

/// How a service is reached. Which fields are set depends on the directory part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceAccess {
    /// The service's name.
    pub name: String,
    /// The service's DNS aliases; set only in [`DirectoryPart::Network`].
    pub aliases: BTreeSet<String>,
    /// The service's virtual IP, if any; set only in [`DirectoryPart::Network`].
    pub vip: Option<Ipv4Addr>,
    /// Whether all connections of a client go to the same task.
    pub client_affinity: bool,
    /// The service's published ports; set only in [`DirectoryPart::Published`].
    pub ports: Vec<model::PublishedPort>,
    /// The published ports that are bound to one host IP. They are separate from `ports`, because older nodes would
    /// bind them to all addresses.
    pub bound_ports: Vec<model::PublishedPort>,
    /// Whether unhealthy tasks receive connections when no healthy task is available.
    pub fails_open: bool,
    /// The settings that determine the DNS names of the service's tasks; set only in [`DirectoryPart::Network`].
    pub discovery: DiscoverySettings,
    /// The services whose tasks may connect to this service; set only in [`DirectoryPart::Network`].
    pub allow_list: Vec<Allow>,
    /// The service's HTTP routes, in the format for nodes below feature level 7; set only in
    /// [`DirectoryPart::Published`].
    pub legacy_http_routes: Vec<HttpRoute>,
    /// The service's routing labels, in the format for nodes below feature level 7.
    pub http_labels: Labels,
    /// The input from which the service's HTTP routes are compiled. Supersedes `legacy_http_routes` and `http_labels`.
    /// Leaders below feature level 7 omit it.
    pub http_source: Option<HttpSource>,
    /// How new connections are divided between a canary and the other tasks.
    pub split: Option<TrafficSplit>,
    /// Whether gateways report the service's request load for autoscaling.
    pub is_autoscaled: bool,
    /// How long a request that finds no task waits for one, if the service scales from zero.
    pub wake_timeout: Option<Duration>,
    /// The cron job's name, if this service is a run of a cron job.
    pub run_of: Option<String>,
    /// The service's named endpoints. [`DirectoryPart::Published`] lists only endpoints that belong to a backend pool.
    pub named: Vec<NamedEntry>,
    /// Endpoint overrides for subsets of the service's tasks. Their port targets are in the order of `ports`, then
    /// `bound_ports`.
    pub subsets: Vec<TaskSubset>,
}

impl ServiceAccess {
    /// Whether every node accepts connections for the service.
    fn is_on_every_node(&self) -> bool {
        let has_port = self.ports.iter().chain(&self.bound_ports).any(|port| port.mode == PortMode::Ingress);
        has_port || self.is_routed() || self.named.iter().any(|it| it.endpoint.role().is_some())
    }

    fn is_routed(&self) -> bool {
        self.http_source.is_some() || !self.legacy_http_routes.is_empty() || !self.http_labels.is_empty()
    }
}

/// A service that is reachable from outside the cluster's networks.
struct ExposedService<'a> {
    service: ServiceId,
    access: &'a ServiceAccess,
    /// The service's own split, or those of its pool's backends.
    split: Option<TrafficSplit>,
    /// The network of all backends; 0 if there are none.
    vni: u32,
    backends: Vec<Backend>,
    /// The exposed port of each backend's image; present only where routing needs it.
    exposed_ports: BTreeMap<Ipv4Addr, u16>,
    /// The endpoint overrides of each task that belongs to a subset, by task address.
    subsets: BTreeMap<Ipv4Addr, Cow<'a, TaskSubset>>,
}

/// A network's number (VNI), and an address on it.
pub type NetworkAddress = (u32, Ipv4Addr);

/// A live task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TaskEntry {
    /// The task's service, which may no longer exist.
    pub service: ServiceId,
    /// The slot that the task fills.
    pub slot: Slot,
    /// The task's node, as a key of [`EndpointDirectory::nodes`].
    pub node: u64,
    /// The traffic that the task may get.
    pub traffic_state: TrafficState,
    /// The version of the task spec that the task runs, for gateway metrics.
    pub spec_version: u64,
    /// Whether the task is wanted and its container runs, but it is not healthy or not ready.
    pub fails_startup_probe: bool,
    /// The task's ID, which determines its default hostname. It is set only in [`DirectoryPart::Network`], and [may be
    /// zero](names::id).
    pub task: TaskId,
    /// The lowest port that the task's image exposes; set only in [`DirectoryPart::Published`], for services with
    /// Traefik labels.
    pub exposed_port: u16,
    /// The hash of the task's pod template; 0 if it has none.
    pub template: u64,
    /// Set only in [`DirectoryPart::Network`], for the other networks of a task with one address.
    pub primary: Option<PrimaryAddress>,
}

/// The address by which a task with several is known, such as a pod's IP. It is that of the task's first network, and
/// works on the others too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PrimaryAddress {
    /// The address.
    pub address: Ipv4Addr,
    /// The prefix length of its network, in bits.
    pub prefix_len: u8,
}

/// The traffic that a task may get, judged by the task's own state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TrafficState {
    /// The task receives only packets that are sent directly to its address.
    Routed,
    /// The task also receives new load-balanced connections.
    Serving,
    /// The task receives only packets of its existing connections.
    Draining,
}

/// A delta that does not match the directory it is applied to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a directory delta refers to an unknown entry")]
pub struct DeltaMismatch;

impl EndpointDirectory {
    /// The table that node `local_node` derives from the directory.
    pub fn table_for_node(&self, local_node: NodeId) -> EndpointTable {
        let node_of = |row: &TaskEntry| self.nodes.get(&row.node);
        let networks: BTreeMap<NetworkId, NetworkTable> = self
            .sections
            .values()
            .filter_map(|section| Some((section.network.clone()?, section)))
            .map(|(network, section)| {
                let is_local =
                    |row: &TaskEntry| node_of(row).is_some_and(|node_entry| node_entry.id == local_node);
                let has_tasks =
                    section.tasks.values().any(|row| row.service != GATEWAY_SERVICE_ID && is_local(row));
                // Gateways do not connect to one another, so nodes without a task need no route to other gateways.
                let is_needed =
                    |row: &TaskEntry| has_tasks || row.service != GATEWAY_SERVICE_ID || is_local(row);
                let route = |((_, address), row): (&NetworkAddress, &TaskEntry)| {
                    let node = node_of(row).filter(|_| is_needed(row))?.id;
                    Some((
                        *address,
                        Route {
                            node,
                            service: Some(row.service),
                            dns_names: Vec::new(),
                            primary: row.primary,
                        },
                    ))
                };
                let mut routes = section.tasks.iter().filter_map(route).collect();
                names::add_dns_names(&self.nodes, section, local_node, &mut routes);
                (network.id, NetworkTable { routes, services: self.services(section, local_node), network })
            })
            .collect();
        let reached = self.exposed_services(local_node);
        let ports = published_ports(&reached, local_node);
        let routed = routed_services(&reached);
        let referenced_nodes: BTreeSet<NodeId> = networks
            .values()
            .flat_map(|table| table.routes.values().map(|route| route.node))
            .chain(ports.iter().flat_map(|port| port.backends.iter().map(|backend| backend.node)))
            .chain(routed.iter().flat_map(|service| service.backends.iter().map(|backend| backend.node)))
            .collect();
        let receives_traffic = self.receives_forwarded_traffic(local_node);
        let peers = self
            .nodes
            .values()
            .filter(|node_entry| node_entry.id != local_node)
            .filter(|node_entry| {
                referenced_nodes.contains(&node_entry.id) || receives_traffic && !node_entry.status.is_lost()
            })
            .map(|node_entry| (node_entry.id, node_entry.addr.clone()))
            .collect();
        let challenge_responses = self
            .sections
            .get(&DirectoryPart::Published)
            .map(|section| section.challenge_responses.values().cloned());
        let challenge_responses = challenge_responses.into_iter().flatten().collect();
        let without_http =
            self.nodes.values().any(|node_entry| node_entry.id == local_node && node_entry.without_http);
        EndpointTable { peers, networks, ports, routed_services: routed, challenge_responses, without_http }
    }

    fn services(&self, section: &Section, local_node: NodeId) -> Vec<ServiceEntry> {
        let mut rows = group_by_service(section);
        let client_selectors = subsets::client_selectors(section);
        let entry = |(service, reached): (&ServiceId, &ServiceAccess)| {
            let rows = rows.remove(service).unwrap_or_default();
            let is_lost = |row: &TaskEntry| {
                self.nodes.get(&row.node).is_none_or(|node_entry| node_entry.status.is_lost())
            };
            let mut backends: Vec<Backend> = self
                .listed_backends(&rows, reached, reached.split, local_node)
                .into_iter()
                .map(|(_, backend)| backend)
                .collect();
            let is_standby = standby_versions(&backends, reached.split);
            backends.retain(|backend| !is_standby(backend.spec_version));
            // A task on a suspect node gets no new connections but keeps existing ones: its node may be back soon.
            let is_used = |address| backends.iter().any(|backend| backend.address == address);
            let is_retained = |((_, address), row): &&(NetworkAddress, TaskEntry)| match row.traffic_state {
                TrafficState::Draining => !is_lost(row) && !is_used(*address),
                TrafficState::Serving => !is_lost(row) && !is_used(*address),
                TrafficState::Routed => false,
            };
            let draining = rows.iter().filter(is_retained).map(|((_, address), _)| *address).collect();
            let lists_unready = reached.named.iter().any(NamedEntry::includes_unready);
            let unready = rows.iter().filter(|((_, address), row)| {
                lists_unready && !is_lost(row) && !is_standby(row.spec_version) && !is_used(*address)
            });
            let as_client = client_selectors.get(reached.name.as_str()).into_iter().flatten().copied();
            ServiceEntry {
                selections: subsets::select(
                    reached.subsets.iter().map(|it| &it.tasks).chain(as_client),
                    &rows,
                ),
                subsets: reached.subsets.clone(),
                unready: unready.map(|((_, address), _)| *address).collect(),
                service: *service,
                name: reached.name.clone(),
                aliases: reached.aliases.clone(),
                vip: reached.vip,
                client_affinity: reached.client_affinity,
                backends,
                draining,
                allow_list: reached.allow_list.clone(),
                stack: reached.discovery.stack.clone(),
                split: reached.split,
                named: reached.named.clone(),
                run_of: reached.run_of.clone(),
            }
        };
        let mut services = Vec::from_iter(section.services.iter().map(entry));
        pools::share_virtual_ips(&mut services);
        services
    }

    /// The usable backends of a service. If a canary's weight is 0%, stable and canary tasks are filtered separately,
    /// so that canary tasks never stand in for suspect or unhealthy stable tasks.
    fn listed_backends(
        &self,
        rows: &[(NetworkAddress, TaskEntry)],
        access: &ServiceAccess,
        split: Option<TrafficSplit>,
        local_node: NodeId,
    ) -> Vec<(u32, Backend)> {
        let Some(split) = split.filter(|split| split.percent == 0) else {
            return self.usable_backends(rows, access.fails_open, local_node);
        };
        let (canary, stable): (Vec<_>, Vec<_>) =
            rows.iter().copied().partition(|(_, row)| row.spec_version == split.spec_version);
        [stable, canary]
            .iter()
            .flat_map(|side| self.usable_backends(side, access.fails_open, local_node))
            .collect()
    }

    /// The tasks to which `local_node` can send new connections. A node's own tasks stay usable when the managers lose contact
    /// with the node. If all tasks are on suspect nodes, they are used anyway rather than refusing the connection.
    fn usable_backends(
        &self,
        rows: &[(NetworkAddress, TaskEntry)],
        fails_open: bool,
        local_node: NodeId,
    ) -> Vec<(u32, Backend)> {
        match self.reachable_backends(
            rows.iter().filter(|(_, row)| row.traffic_state == TrafficState::Serving),
            local_node,
        ) {
            none if none.is_empty() && fails_open => {
                self.reachable_backends(rows.iter().filter(|(_, row)| row.fails_startup_probe), local_node)
            }
            serving => serving,
        }
    }

    fn reachable_backends<'a>(
        &self,
        rows: impl Iterator<Item = &'a (NetworkAddress, TaskEntry)>,
        local_node: NodeId,
    ) -> Vec<(u32, Backend)> {
        let mut responsive = Vec::new();
        let mut suspect = Vec::new();
        for ((vni, address), row) in rows {
            let Some(node_entry) = self.nodes.get(&row.node) else { continue };
            let backend = (
                *vni,
                Backend {
                    slot: row.slot,
                    node: node_entry.id,
                    address: *address,
                    spec_version: row.spec_version,
                },
            );
            match node_entry.status {
                _ if node_entry.id == local_node => responsive.push(backend),
                NodeStatus::Ready => responsive.push(backend),
                NodeStatus::Suspect => suspect.push(backend),
                NodeStatus::Unknown | NodeStatus::Down | NodeStatus::Left => {}
            }
        }
        if responsive.is_empty() { suspect } else { responsive }
    }

    fn exposed_services<'a>(&'a self, local_node: NodeId) -> Vec<ExposedService<'a>> {
        let Some(section) = self.sections.get(&DirectoryPart::Published) else { return Vec::new() };
        let rows_by_service = group_by_service(section);
        let reached = |(service, access): (&ServiceId, &'a ServiceAccess)| {
            let service_rows = rows_by_service.get(service).map_or(&[][..], Vec::as_slice);
            let mut split = access.split;
            let (rows, subsets) = match pools::backend_tasks(section, &rows_by_service, access) {
                Some((mut rows, subsets)) => {
                    split = pools::merge_splits(section, &mut rows);
                    (Cow::Owned(rows), subsets)
                }
                None => (Cow::Borrowed(service_rows), subsets::by_address(&access.subsets, service_rows)),
            };
            let usable = self.listed_backends(&rows, access, split, local_node);
            let exposing = rows.iter().filter(|(_, row)| row.exposed_port != 0);
            let exposed_ports = exposing.map(|((_, address), row)| (*address, row.exposed_port)).collect();
            // The entry has a single VNI, so keep only the backends on the first backend's network.
            let vni = usable.first().map_or(0, |(vni, _)| *vni);
            let backends = usable.into_iter().filter(|(on, _)| *on == vni).map(|(_, backend)| backend);
            ExposedService {
                service: *service,
                access,
                split,
                vni,
                backends: backends.collect(),
                exposed_ports,
                subsets,
            }
        };
        section.services.iter().map(reached).collect()
    }

    /// Whether other nodes can forward clients to tasks on `local_node`. Any node accepts clients for a route or an ingress
    /// port and forwards them to a task's node, and that node accepts connections only from known peers.
    fn receives_forwarded_traffic(&self, local_node: NodeId) -> bool {
        let Some(section) = self.sections.get(&DirectoryPart::Published) else { return false };
        let number =
            self.nodes.iter().find(|(_, node_entry)| node_entry.id == local_node).map(|(number, _)| *number);
        let on_every_node =
            |service: &ServiceId| section.services.get(service).is_some_and(ServiceAccess::is_on_every_node);
        section.tasks.values().any(|row| Some(row.node) == number && on_every_node(&row.service))
    }
}

fn published_ports(reached: &[ExposedService<'_>], local_node: NodeId) -> Vec<PublishedPort> {
    let mut ports = Vec::new();
    for ExposedService { service, access, split, vni, backends, subsets, .. } in reached {
        for (index, port) in access.ports.iter().chain(&access.bound_ports).enumerate() {
            let target = |backend: &Backend| {
                let subset_target =
                    subsets.get(&backend.address).map(|it| it.port_targets.get(index).copied().unwrap_or(0));
                subset_target.unwrap_or(port.target)
            };
            let mut backends = Vec::from_iter(backends.iter().copied().filter(|it| target(it) != 0));
            if port.mode == PortMode::Host {
                backends.retain(|backend| backend.node == local_node);
                if backends.is_empty() {
                    continue;
                }
            }
            let overrides = backends.iter().filter(|it| target(it) != port.target);
            ports.push(PublishedPort {
                overrides: overrides
                    .map(|it| PortOverride { address: it.address, port: port.target, target: target(it) })
                    .collect(),
                published_port: port.published,
                protocol: port.protocol,
                target: port.target,
                mode: port.mode,
                service: *service,
                service_name: access.name.clone(),
                proxy_protocol: port.proxy_protocol,
                client_affinity: access.client_affinity,
                vni: *vni,
                backends,
                host_ip: port.host_ip,
                split: *split,
            });
        }
    }
    ports.sort_by(|one, other| (one.host_ip.is_some(), one).cmp(&(other.host_ip.is_some(), other)));
    ports
}

fn routed_services(reached: &[ExposedService<'_>]) -> Vec<RoutedService> {
    let service = |exposed: &ExposedService<'_>| {
        let port_of =
            |backend: &Backend| exposed.exposed_ports.get(&backend.address).copied().unwrap_or_default();
        // Prefer the exposed port of the stable tasks, so that a canary whose image exposes a different port does not
        // take all requests.
        let canary = exposed.split.filter(|split| split.percent < 100).map(|split| split.spec_version);
        let newest = exposed
            .backends
            .iter()
            .map(|it| (Some(it.spec_version) != canary, it.spec_version, port_of(it)))
            .max();
        let exposed_port = newest.map_or(0, |(.., port)| port);
        let source = exposed.access.http_source.clone();
        let names_port = |label: &String| label.to_ascii_lowercase().ends_with(".server.port");
        // Unless a label sets the port, use only backends that expose the chosen port. During an update that changes
        // the image's port, these are the new tasks.
        let is_explicit = source.as_ref().is_none_or(|source| source.labels.keys().any(names_port));
        let backends =
            exposed.backends.iter().filter(|it| is_explicit || [0, exposed_port].contains(&port_of(it)));
        let ports = Vec::from_iter(source.iter().flat_map(|it| &it.routes).map(|it| it.port));
        let backends = Vec::from_iter(backends.copied());
        RoutedService {
            overrides: subsets::route_overrides(&ports, &backends, &exposed.subsets),
            service: exposed.service,
            name: exposed.access.name.clone(),
            legacy_http_routes: exposed.access.legacy_http_routes.clone(),
            labels: exposed.access.http_labels.clone(),
            source,
            exposed_port,
            vni: exposed.vni,
            backends,
            split: exposed.split,
            is_autoscaled: exposed.access.is_autoscaled,
            wake_timeout: exposed.access.wake_timeout,
        }
    };
    reached.iter().filter(|exposed| exposed.access.is_routed()).map(service).collect()
}

fn group_by_service(section: &Section) -> BTreeMap<ServiceId, Vec<(NetworkAddress, TaskEntry)>> {
    let mut services: BTreeMap<ServiceId, Vec<(NetworkAddress, TaskEntry)>> = BTreeMap::new();
    for (key, row) in &section.tasks {
        services.entry(row.service).or_default().push((*key, *row));
    }
    services
}
