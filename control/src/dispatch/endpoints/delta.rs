//! Deltas of the [`EndpointDirectory`] between two states, part by part. If one state was derived from the
//! other, the cost depends on the number of changes and not on the size of the state.

use super::directory::{
    DeltaMismatch, DirectoryPart, EndpointDirectory, GATEWAY_SERVICE_ID, NetworkAddress, NodeEntry,
    PrimaryAddress, Section, ServiceAccess, TaskEntry, TrafficState,
};
use super::names::{self, DiscoverySettings, NamedEntry};
use crate::ids::{NetworkId, ServiceId, TaskId};
use crate::model::{
    ChallengeResponse, DEFAULT_NAMESPACE, Health, Labels, Network, Node, NodeStatus, Observed, Service, Slot,
    Subnet, Task, namespace_of,
};
use crate::rules::http::{self, HttpSource};
use crate::state::{Owner, ServiceFeature, State};
use crate::util::diff::before_and_after;
use imbl::ordmap::DiffItem;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

/// The changes to one part of the endpoint directory.
#[derive(Clone, Debug, PartialEq)]
pub enum PartDelta {
    /// The delta of [`DirectoryPart::Nodes`].
    Nodes(NodesDelta),
    /// The changes to the directory part for a network or for published ports.
    Section(DirectoryPart, SectionDelta),
}

/// The changes to the endpoint directory's node list.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NodesDelta {
    /// Whether this is a full snapshot that replaces all previous entries.
    pub is_snapshot: bool,
    /// New and changed nodes.
    pub upserted: Vec<(u64, NodeEntry)>,
    /// Removed nodes.
    pub removed: Vec<u64>,
}

/// The changes to an endpoint directory part that holds services and tasks.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SectionDelta {
    /// Whether this is a full snapshot that replaces all previous entries.
    pub is_snapshot: bool,
    /// The network that the part describes, if any. Set only in a full snapshot, or if the network has changed.
    pub network: Option<Arc<Network>>,
    /// New and changed services.
    pub services: Vec<(ServiceId, ServiceAccess)>,
    /// Services that were removed, or no longer belong to this part.
    pub services_gone: Vec<ServiceId>,
    /// New and changed tasks.
    pub upserted_tasks: Vec<(NetworkAddress, TaskEntry)>,
    /// Tasks whose only change is their traffic state.
    pub traffic_changes: Vec<(NetworkAddress, TrafficState)>,
    /// Removed tasks.
    pub rows_gone: Vec<NetworkAddress>,
    /// New ACME HTTP-01 challenge responses.
    pub challenge_responses: Vec<ChallengeResponse>,
    /// The tokens of challenge responses that are no longer needed.
    pub answers_gone: Vec<String>,
}

impl EndpointDirectory {
    /// Applies the delta of one part.
    ///
    /// # Errors
    /// If the delta refers to an unknown entry. The directory is then unusable until it has been sent in full again.
    pub fn apply_delta(&mut self, chunk: PartDelta) -> Result<(), DeltaMismatch> {
        match chunk {
            PartDelta::Nodes(delta) => {
                if delta.is_snapshot {
                    self.nodes.clear();
                }
                for number in &delta.removed {
                    self.nodes.remove(number);
                }
                self.nodes.extend(delta.upserted);
                Ok(())
            }
            PartDelta::Section(part, delta) => {
                if delta.is_snapshot {
                    self.sections.insert(part, Section::default());
                }
                self.sections.get_mut(&part).ok_or(DeltaMismatch)?.apply_delta(delta)
            }
        }
    }

    /// Removes a part from the directory.
    pub fn remove_part(&mut self, part: DirectoryPart) {
        self.sections.remove(&part);
    }
}

impl Section {
    fn apply_delta(&mut self, delta: SectionDelta) -> Result<(), DeltaMismatch> {
        if let Some(network) = delta.network {
            self.network = Some(network);
        }
        for service in &delta.services_gone {
            self.services.remove(service);
        }
        self.services.extend(delta.services);
        for key in &delta.rows_gone {
            self.tasks.remove(key);
        }
        self.tasks.extend(delta.upserted_tasks);
        for token in &delta.answers_gone {
            self.challenge_responses.remove(token);
        }
        self.challenge_responses
            .extend(delta.challenge_responses.into_iter().map(|response| (response.token.clone(), response)));
        for (key, traffic_state) in delta.traffic_changes {
            self.tasks.get_mut(&key).ok_or(DeltaMismatch)?.traffic_state = traffic_state;
        }
        Ok(())
    }
}

/// The directory parts that a node on `networks` needs: one per network, the published ports if there are any, and the
/// node list if it needs any other part. The caller computes [`is_published`] once, since it is the same for all nodes.
pub fn required_parts(
    networks: impl IntoIterator<Item = NetworkId>,
    is_published: bool,
) -> BTreeSet<DirectoryPart> {
    let mut parts: BTreeSet<DirectoryPart> = networks.into_iter().map(DirectoryPart::Network).collect();
    if is_published {
        parts.insert(DirectoryPart::Published);
    }
    if !parts.is_empty() {
        parts.insert(DirectoryPart::Nodes);
    }
    parts
}

/// Whether any port is published, or gateways have a route, a webhook or the web UI to serve.
pub fn is_published(state: &State) -> bool {
    let reads_labels = state.cluster().is_some_and(|cluster| cluster.settings.http_labels);
    let mut labeled = state.services_with(ServiceFeature::TraefikLabels);
    state.services_with(ServiceFeature::Reachable).next().is_some()
        || (reads_labels && labeled.any(|service| is_routed(state, service)))
        || http::webhooks::hosts(state).next().is_some()
        || http::ui::host(state).is_some()
}

/// Whether the cluster-wide inputs to routing are unchanged, so that unchanged services keep the same HTTP routes.
fn has_same_routing(before: &State, after: &State) -> bool {
    let same_settings = before.cluster().zip(after.cluster()).is_some_and(|(before, after)| {
        let before = &before.settings;
        let after = &after.settings;
        (before.http_labels, &before.http) == (after.http_labels, &after.http)
    });
    same_settings && before.has_same_http_references(after)
}

/// Whether nodes need the exposed ports of a service's tasks.
fn needs_exposed_ports(state: &State, service: &Service) -> bool {
    state.cluster().is_some_and(|cluster| http::has_traefik_labels(&cluster.settings, &service.spec))
}

/// Whether a service may be reachable from outside the cluster's networks, or has routing labels.
fn is_externally_reachable(state: &State, service: &Service) -> bool {
    ServiceFeature::Reachable.is_of(service) || is_routed(state, service)
}

/// Whether gateways need the service in their routing tables.
pub(crate) fn is_routed(state: &State, service: &Service) -> bool {
    state.cluster().is_some_and(|cluster| http::is_routed(state, &cluster.settings, service))
}

/// A full snapshot of one part of the endpoint directory.
pub fn full_snapshot(state: &State, part: DirectoryPart) -> PartDelta {
    let id = match part {
        DirectoryPart::Nodes => {
            let node_entries = state.nodes().map(|node| (node.meta.number, node_entry(node))).collect();
            return PartDelta::Nodes(NodesDelta {
                is_snapshot: true,
                upserted: node_entries,
                removed: Vec::new(),
            });
        }
        DirectoryPart::Published => None,
        DirectoryPart::Network(network) => Some(network),
    };
    let services =
        state.services().filter_map(|service| Some((service.id, service_access(state, service, part)?)));
    let mut delta = SectionDelta {
        is_snapshot: true,
        network: id.and_then(|id| state.network(id)).cloned(),
        services: services.collect(),
        ..SectionDelta::default()
    };
    if part == DirectoryPart::Published {
        delta.challenge_responses = challenge_responses(state).into_values().cloned().collect();
    }
    for network in state.networks().filter(|network| id.is_none_or(|id| id == network.id)) {
        for (address, _) in state.address_owners(network.id) {
            let row = address_owner(state, network.id, address)
                .filter(|row| part != DirectoryPart::Published || row.is_published);
            delta.upserted_tasks.extend(row.map(|owner| ((network.vni, address), owner.into_entry(part))));
        }
    }
    PartDelta::Section(part, delta)
}

/// The deltas between two states. Unchanged parts are omitted.
pub fn deltas_between(before: &State, after: &State) -> BTreeMap<DirectoryPart, PartDelta> {
    let mut nodes = NodesDelta::default();
    let mut sections = SectionDeltas::default();
    // Addresses whose task entries may have changed.
    let mut addresses: BTreeSet<(NetworkId, Ipv4Addr)> = BTreeSet::new();
    let addresses_of = |task: &Arc<Task>| task.addresses.clone();

    for change in before.node_map().diff(after.node_map()) {
        let (old, new) = before_and_after(change);
        let old_entry = old.map(|node| node_entry(node));
        let new_entry = new.map(|node| node_entry(node));
        if old_entry == new_entry {
            continue;
        }
        if let Some(id) = old.xor(new).map(|node| node.id) {
            addresses.extend(before.tasks_on(id).chain(after.tasks_on(id)).flat_map(addresses_of));
        }
        match new.zip(new_entry) {
            Some((node, node_entry)) => nodes.upserted.push((node.meta.number, node_entry)),
            None => nodes.removed.extend(old.map(|node| node.meta.number)),
        }
    }
    for change in before.network_map().diff(after.network_map()) {
        if let (Some(old), Some(new)) = before_and_after(change)
            && old != new
        {
            sections.delta_mut(DirectoryPart::Network(new.id)).network = Some(new.clone());
        }
    }
    let mut services: Vec<_> = before.service_map().diff(after.service_map()).map(before_and_after).collect();
    if !has_same_routing(before, after) {
        let unchanged = after.services().filter(|service| before.service(service.id) == Some(*service));
        services.extend(unchanged.map(|service| (Some(service), Some(service))));
    }
    for (old, new) in services {
        let publishes = |state, service: Option<&Arc<Service>>| {
            service.map_or((false, false), |it| {
                (is_externally_reachable(state, it), needs_exposed_ports(state, it))
            })
        };
        let Some(id) = old.or(new).map(|service| service.id) else { continue };
        if publishes(before, old) != publishes(after, new) {
            addresses.extend(before.tasks_of(id).chain(after.tasks_of(id)).flat_map(addresses_of));
        }
        let networks = || old.into_iter().chain(new).flat_map(|service| service.discoverable_networks());
        let parts: BTreeSet<DirectoryPart> =
            networks().map(DirectoryPart::Network).chain([DirectoryPart::Published]).collect();
        for part in parts {
            let previous = old.and_then(|service| service_access(before, service, part));
            let current = new.and_then(|service| service_access(after, service, part));
            match current {
                _ if current == previous => {}
                Some(current) => sections.delta_mut(part).services.push((id, current)),
                None => sections.delta_mut(part).services_gone.push(id),
            }
        }
    }
    if !before.shares_certificates_with(after) {
        sections.diff_challenge_responses(&challenge_responses(before), &challenge_responses(after));
    }
    for change in before.all_tasks().diff(after.all_tasks()) {
        let (old, new) = before_and_after(change);
        let is_same = |(old, new): (&Arc<Task>, &Arc<Task>)| task_entry_fields(old) == task_entry_fields(new);
        if !old.zip(new).is_some_and(is_same) {
            addresses.extend(old.into_iter().chain(new).flat_map(addresses_of));
        }
    }
    if address_pools(before) != address_pools(after) {
        addresses.extend(after.all_tasks().values().flat_map(addresses_of));
    }
    addresses.extend(changed_gateway_addresses(before, after));
    for (id, address) in addresses {
        // This lookup should always succeed, because a network exists as long as any task has an address on it.
        let Some(network) = after.network(id).or_else(|| before.network(id)) else { continue };
        let previous = address_owner(before, id, address);
        let current = address_owner(after, id, address);
        let key = (network.vni, address);
        sections.record_change(
            DirectoryPart::Network(id),
            key,
            previous.map(|owner| owner.entry),
            current.map(|owner| owner.entry),
        );
        let published = |owner: Option<AddressOwner>| {
            owner.filter(|owner| owner.is_published).map(|owner| owner.into_entry(DirectoryPart::Published))
        };
        sections.record_change(DirectoryPart::Published, key, published(previous), published(current));
    }

    let mut deltas: BTreeMap<DirectoryPart, PartDelta> =
        sections.0.into_iter().map(|(part, delta)| (part, PartDelta::Section(part, delta))).collect();
    if nodes != NodesDelta::default() {
        deltas.insert(DirectoryPart::Nodes, PartDelta::Nodes(nodes));
    }
    deltas
}

/// The ACME HTTP-01 challenge responses, by token.
fn challenge_responses(state: &State) -> BTreeMap<&str, &ChallengeResponse> {
    let orders = state.certificates().filter_map(|certificate| certificate.order.as_ref());
    orders
        .flat_map(|order| &order.challenge_responses)
        .map(|response| (response.token.as_str(), response))
        .collect()
}

/// The addresses that gateways have gained or lost.
fn changed_gateway_addresses(before: &State, after: &State) -> Vec<(NetworkId, Ipv4Addr)> {
    let mut addresses = Vec::new();
    for change in before.gateway_map().diff(after.gateway_map()) {
        match change {
            DiffItem::Add((_, network), address) | DiffItem::Remove((_, network), address) => {
                addresses.push((*network, *address));
            }
            DiffItem::Update { old: ((_, network), old), new: (_, new) } => {
                addresses.extend([(*network, *old), (*network, *new)]);
            }
        }
    }
    addresses
}

/// Whether any node, endpoint or task has stopped being eligible for new connections. Nodes should be told of such a
/// change immediately.
pub fn removes_backends(before: &State, after: &State) -> bool {
    let is_ready = |node: &Arc<Node>| node.status == NodeStatus::Ready;
    let lost = before.node_map().diff(after.node_map()).any(|change| {
        let (old, new) = before_and_after(change);
        old.is_some_and(is_ready) && !new.is_some_and(is_ready)
    });
    let has_endpoint_change = || {
        before.service_map().diff(after.service_map()).any(|change| {
            let (old, new) = before_and_after(change);
            old.is_some()
                && old.map(|it| (&it.endpoint, &it.spec.endpoint.named, it.traffic_split()))
                    != new.map(|it| (&it.endpoint, &it.spec.endpoint.named, it.traffic_split()))
        })
    };
    let is_serving = |task: &Arc<Task>| traffic_state(task) == TrafficState::Serving;
    lost || has_endpoint_change()
        || before.all_tasks().diff(after.all_tasks()).any(|change| {
            let (old, new) = before_and_after(change);
            old.is_some_and(is_serving) && !new.is_some_and(is_serving)
        })
}

#[derive(Default)]
struct SectionDeltas(BTreeMap<DirectoryPart, SectionDelta>);

impl SectionDeltas {
    fn delta_mut(&mut self, part: DirectoryPart) -> &mut SectionDelta {
        self.0.entry(part).or_default()
    }

    fn diff_challenge_responses(
        &mut self,
        old: &BTreeMap<&str, &ChallengeResponse>,
        current: &BTreeMap<&str, &ChallengeResponse>,
    ) {
        if old != current {
            let section = self.delta_mut(DirectoryPart::Published);
            let new = current.iter().filter(|(token, response)| old.get(*token) != Some(*response));
            section.challenge_responses =
                new.map(|(_, response)| ChallengeResponse::clone(response)).collect();
            let removed_tokens = old.keys().filter(|token| !current.contains_key(*token));
            section.answers_gone = removed_tokens.map(|token| (*token).to_owned()).collect();
        }
    }

    fn record_change(
        &mut self,
        part: DirectoryPart,
        key: NetworkAddress,
        previous: Option<TaskEntry>,
        current: Option<TaskEntry>,
    ) {
        match (previous, current) {
            _ if previous == current => {}
            (_, None) => self.delta_mut(part).rows_gone.push(key),
            (Some(previous), Some(current))
                if previous == (TaskEntry { traffic_state: previous.traffic_state, ..current }) =>
            {
                self.delta_mut(part).traffic_changes.push((key, current.traffic_state));
            }
            (_, Some(current)) => self.delta_mut(part).upserted_tasks.push((key, current)),
        }
    }
}

#[derive(Clone, Copy)]
struct AddressOwner {
    entry: TaskEntry,
    /// Whether the service's published ports lead to this address: only the address on the task's first
    /// network is used.
    is_published: bool,
    exposed_port: u16,
}

impl AddressOwner {
    fn into_entry(self, part: DirectoryPart) -> TaskEntry {
        match part {
            DirectoryPart::Published => {
                TaskEntry { task: TaskId(0), exposed_port: self.exposed_port, ..self.entry }
            }
            _ => self.entry,
        }
    }
}

/// The task or gateway that owns an address. Only live tasks own addresses.
fn address_owner(state: &State, network: NetworkId, address: Ipv4Addr) -> Option<AddressOwner> {
    let task = match state.address_owner(network, address)? {
        Owner::Task(task) => state.task(task)?,
        Owner::Gateway(node) => {
            let slot = Slot::Node(node);
            let node = state.node(node)?.meta.number;
            let row = TaskEntry {
                service: GATEWAY_SERVICE_ID,
                slot,
                node,
                traffic_state: TrafficState::Routed,
                spec_version: 0,
                fails_startup_probe: false,
                task: TaskId(0),
                exposed_port: 0,
                template: 0,
                primary: None,
            };
            return Some(AddressOwner { entry: row, is_published: false, exposed_port: 0 });
        }
        Owner::Service(_) => return None,
    };
    let node = state.node(task.node?)?.meta.number;
    let row = TaskEntry {
        service: task.service,
        slot: task.slot,
        node,
        traffic_state: traffic_state(task),
        spec_version: task.spec_version,
        fails_startup_probe: fails_startup_probe(task),
        task: names::id(task),
        template: task.spec.template_hash(),
        exposed_port: 0,
        primary: primary_address(state, task, network),
    };
    let service = state.service(task.service);
    let publishes = service.is_some_and(|service| is_externally_reachable(state, service));
    let exposed_port =
        if service.is_some_and(|it| needs_exposed_ports(state, it)) { task.status.exposed_port } else { 0 };
    Some(AddressOwner {
        entry: row,
        is_published: publishes && task.addresses.first() == Some(&(network, address)),
        exposed_port,
    })
}

/// Only an address from the cluster's pools is offered on other networks. A namespace that has chosen another subnet
/// could otherwise take the address of a server that its neighbors use.
fn primary_address(state: &State, task: &Task, network: NetworkId) -> Option<PrimaryAddress> {
    let &(first, address) = task.addresses.first().filter(|(first, _)| *first != network)?;
    let subnet = state.network(first)?.subnet;
    let has_one_address = task.spec.containers.first()?.options.one_address;
    let is_from_pool = |pool: &Subnet| pool.contains(address) && pool.prefix_len() <= subnet.prefix_len();
    (has_one_address && address_pools(state).iter().any(is_from_pool))
        .then_some(PrimaryAddress { address, prefix_len: subnet.prefix_len() })
}

fn address_pools(state: &State) -> &[Subnet] {
    state.cluster().map_or(&[], |cluster| &cluster.settings.address_pools)
}

fn traffic_state(task: &Task) -> TrafficState {
    match task.is_wanted() && task.is_serving() {
        true => TrafficState::Serving,
        false if task.observed == Observed::Running => TrafficState::Draining,
        false => TrafficState::Routed,
    }
}

fn fails_startup_probe(task: &Task) -> bool {
    let is_probed = task.status.unready || matches!(task.status.health, Health::Starting | Health::Unhealthy);
    is_probed && task.is_wanted() && matches!(task.observed, Observed::Starting | Observed::Running)
}

/// The task fields that appear in its directory entry, or that determine whether it has an entry.
fn task_entry_fields(task: &Task) -> impl PartialEq {
    (
        task.node,
        traffic_state(task),
        fails_startup_probe(task),
        task.is_live(),
        task.addresses.clone(),
        task.spec_version,
        task.status.exposed_port,
    )
}

fn node_entry(node: &Node) -> NodeEntry {
    let without_http = !node.serves_http();
    NodeEntry {
        id: node.id,
        addr: node.addr.clone(),
        status: node.status,
        without_http,
        hostname: node.hostname.clone(),
    }
}

fn service_access(state: &State, service: &Service, part: DirectoryPart) -> Option<ServiceAccess> {
    let endpoint = &service.endpoint;
    let spec = &service.spec.endpoint;
    let base = ServiceAccess {
        name: service.spec.name.clone(),
        aliases: BTreeSet::new(),
        vip: None,
        client_affinity: spec.client_affinity,
        ports: Vec::new(),
        bound_ports: Vec::new(),
        fails_open: service
            .spec
            .task
            .containers
            .iter()
            .any(|it| it.keeps_unhealthy && it.readiness.is_none()),
        discovery: DiscoverySettings::default(),
        allow_list: Vec::new(),
        legacy_http_routes: Vec::new(),
        http_labels: Labels::new(),
        http_source: None,
        split: service.traffic_split(),
        is_autoscaled: false,
        wake_timeout: None,
        named: Vec::new(),
        subsets: Vec::new(),
        run_of: service.run_of.clone(),
    };
    match part {
        DirectoryPart::Nodes => None,
        DirectoryPart::Published => is_externally_reachable(state, service).then(|| {
            let http_source =
                state.cluster().and_then(|it| HttpSource::from_service(state, &it.settings, service));
            // Send legacy routing labels only for the default namespace, because older nodes would share middlewares
            // across namespaces.
            let is_safe = |it: &&HttpSource| {
                it.labels.is_empty() || namespace_of(&service.spec.name) == DEFAULT_NAMESPACE
            };
            let (http, http_labels) =
                http_source.as_ref().filter(is_safe).map(HttpSource::to_legacy).unwrap_or_default();
            let pooled = spec.named.iter().filter(|it| it.role().is_some());
            ServiceAccess {
                named: pooled.map(|it| NamedEntry { endpoint: it.clone(), vip: None }).collect(),
                ports: endpoint.ports.iter().filter(|port| port.host_ip.is_none()).copied().collect(),
                bound_ports: endpoint.ports.iter().filter(|port| port.host_ip.is_some()).copied().collect(),
                legacy_http_routes: http,
                http_labels,
                http_source,
                is_autoscaled: service.autoscale.is_some(),
                wake_timeout: service.wake_timeout(),
                subsets: super::subsets::subsets_for_published_ports(service),
                ..base
            }
        }),
        DirectoryPart::Network(network) => {
            service.discoverable_networks().contains(&network).then(|| ServiceAccess {
                aliases: spec.aliases.get(&network).cloned().unwrap_or_default(),
                // Omit the virtual IP if the service has a static address, so that its name resolves to that address.
                vip: endpoint
                    .vips
                    .get(&network)
                    .copied()
                    .filter(|_| !service.spec.task.addresses.contains_key(&network)),
                discovery: DiscoverySettings::from_service(service),
                allow_list: spec.allow.clone(),
                subsets: spec.subsets.clone(),
                named: names::named_entries(service, network),
                ..base
            })
        }
    }
}
