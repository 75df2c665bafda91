//! The DNS names of individual tasks: their slot names and hostnames. These names are not load-balanced, so they
//! resolve even before a task is healthy. Clustered applications need this to find their peers at startup.

use super::Route;
use super::directory::{NodeEntry, Section, ServiceAccess, TaskEntry, TrafficState};
use crate::ids::{NetworkId, NodeId, TaskId};
use crate::model::{EndpointKind, NamedEndpoint, STACK_LABEL, Service, Slot, Task, local_name, namespace_of};
use crate::rules::template::Placeholders;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

/// The highest replica number whose default hostname is published in DNS. Publishing requires the task ID, which
/// triples the size of the task entry that every member of the network receives.
const NAMED_REPLICAS_MAX: u32 = 256;
/// The length of a default hostname, which is a prefix of the task's id.
const DEFAULT_HOSTNAME_CHARS: usize = 12;

/// The service settings that determine the DNS names of its tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiscoverySettings {
    /// The service's stack, in which its tasks resolve names first; empty if it has none.
    pub stack: String,
    /// The hostname template of the service's containers; empty for the default hostname.
    pub hostname: String,
    /// The domain name of the service's containers; may be empty.
    pub domainname: String,
    /// Whether the service is ordered, so that its slots get DNS names like StatefulSet pods.
    pub is_ordered: bool,
}

/// A named endpoint on one network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedEntry {
    /// The endpoint.
    pub endpoint: NamedEndpoint,
    /// The endpoint's virtual IP; set only if the endpoint maps ports.
    pub vip: Option<Ipv4Addr>,
}

impl NamedEntry {
    pub(super) fn includes_unready(&self) -> bool {
        *self.endpoint.kind() == EndpointKind::Headless { includes_unready: true }
    }
}

pub(super) fn named_entries(service: &Service, network: NetworkId) -> Vec<NamedEntry> {
    let vip = |name: &str| service.endpoint.named_vips.get(name)?.get(&network).copied();
    service
        .spec
        .endpoint
        .named
        .iter()
        .map(|it| NamedEntry { vip: vip(it.name()), endpoint: it.clone() })
        .collect()
}

impl DiscoverySettings {
    pub(super) fn from_service(service: &Service) -> Self {
        let container = service.spec.task.containers.first();
        Self {
            stack: service.spec.labels.get(STACK_LABEL).cloned().unwrap_or_default(),
            hostname: container.and_then(|it| it.hostname.clone()).unwrap_or_default(),
            domainname: container.map(|it| it.options.domainname.clone()).unwrap_or_default(),
            is_ordered: service.ordering().is_some(),
        }
    }
}

/// The task ID to store in a directory entry; zero if the task's hostname is not published.
pub(super) fn id(task: &Task) -> TaskId {
    match task.slot {
        Slot::Replica(number) if number > NAMED_REPLICAS_MAX => TaskId(0),
        _ => task.id,
    }
}

/// Adds the names of a network's tasks to their routes, as node `local_node` sees them.
pub(super) fn add_dns_names(
    nodes: &BTreeMap<u64, NodeEntry>,
    section: &Section,
    local_node: NodeId,
    routes: &mut BTreeMap<Ipv4Addr, Route>,
) {
    let node_of =
        |row: &TaskEntry| nodes.get(&row.node).filter(|node| node.id == local_node || !node.status.is_lost());
    let is_serving = |row: &TaskEntry| row.traffic_state == TrafficState::Serving && node_of(row).is_some();
    // While a task is being replaced, the slot's names resolve to whichever task is serving.
    let failing_startup: BTreeSet<_> =
        section.tasks.values().filter(|it| it.fails_startup_probe).map(|it| (it.service, it.slot)).collect();
    let served = section.tasks.values().filter(|row| is_serving(row)).map(|row| (row.service, row.slot));
    let served: BTreeSet<_> = served.filter(|slot| failing_startup.contains(slot)).collect();
    for ((_, address), row) in &section.tasks {
        let (Some(service), Some(node)) = (section.services.get(&row.service), node_of(row)) else {
            continue;
        };
        let Some(route) = routes.get_mut(address) else { continue };
        // A slot of an ordered service has a single address, so its names resolve regardless of the task's state.
        let is_ordered = service.discovery.is_ordered;
        if is_ordered {
            route.dns_names = ordered_dns_names(service, row.slot);
        }
        let fills_slot = is_ordered
            || is_serving(row)
            || row.fails_startup_probe && !served.contains(&(row.service, row.slot));
        if fills_slot {
            route.dns_names.extend(slot_dns_names(service, row.slot));
        }
        let hostname =
            hostname(service, row, node).filter(|_| fills_slot || service.discovery.hostname.is_empty());
        let domain = &service.discovery.domainname;
        let qualified =
            hostname.as_ref().filter(|_| !domain.is_empty()).map(|name| format!("{name}.{domain}"));
        // A pod with a subdomain is also known by the names that Kubernetes' search domains complete.
        let with_namespace = qualified.as_deref().and_then(|name| name.strip_suffix(".svc.cluster.local"));
        let short = with_namespace.and_then(|name| Some(name.rsplit_once('.')?.0));
        let partial = with_namespace.into_iter().chain(short).filter(|_| !is_ordered);
        route.dns_names.extend(partial.map(str::to_owned));
        route.dns_names.extend(hostname.into_iter().chain(qualified));
        // Add the service's names to local tasks, because under Compose a process can bind to its service's name. Other
        // tasks still resolve that name to the service.
        if service.fails_open && node.id == local_node {
            let is_plain =
                |name: &&str| !service.named.iter().any(|it| it.endpoint.name().eq_ignore_ascii_case(name));
            route.dns_names.extend(service_dns_names(service).filter(is_plain).map(str::to_owned));
        }
    }
}

fn service_dns_names(service: &ServiceAccess) -> impl Iterator<Item = &str> {
    std::iter::once(local_name(&service.name)).chain(service.aliases.iter().map(String::as_str))
}

/// A slot's DNS names: `web.1` and `1.web` for the service's name and each alias, and Compose's container name
/// `shop-web-1`.
fn slot_dns_names(service: &ServiceAccess, slot: Slot) -> Vec<String> {
    let service_names = service_dns_names(service);
    let stack = &service.discovery.stack;
    let container = name_in_stack(service).map(|short| format!("{stack}-{short}-{slot}"));
    service_names
        .flat_map(|name| [format!("{name}.{slot}"), format!("{slot}.{name}")])
        .chain(container)
        .collect()
}

/// A slot's StatefulSet-style DNS names: `db-0.db`, and `db-0.NAME` for each headless endpoint, with and without the
/// namespace.
fn ordered_dns_names(service: &ServiceAccess, slot: Slot) -> Vec<String> {
    let endpoints = service.named.iter().map(|it| &it.endpoint);
    let headless =
        endpoints.filter(|it| matches!(it.kind(), EndpointKind::Headless { .. })).map(NamedEndpoint::name);
    let namespace = namespace_of(&service.name);
    let mut names = Vec::new();
    for service_name in name_in_stack(service).into_iter().chain([local_name(&service.name)]) {
        for domain in headless.clone().filter(|it| *it != service_name).chain([service_name]) {
            names.extend([
                format!("{service_name}-{slot}.{domain}"),
                format!("{service_name}-{slot}.{domain}.{namespace}"),
            ]);
        }
    }
    names
}

/// The service's name without its stack prefix: `web` for `shop_web` in the stack `shop`.
fn name_in_stack(service: &ServiceAccess) -> Option<&str> {
    local_name(&service.name).strip_prefix(&service.discovery.stack)?.strip_prefix('_')
}

/// A task's hostname for DNS. `None` if it equals the node's hostname, which must keep resolving to the machine.
fn hostname(service: &ServiceAccess, row: &TaskEntry, node: &NodeEntry) -> Option<String> {
    let name = match service.discovery.hostname.as_str() {
        "" if row.task == TaskId(0) => return None,
        "" => row.task.to_string().chars().take(DEFAULT_HOSTNAME_CHARS).collect(),
        template => {
            let node_identity = (&*node.id.to_string(), node.hostname.as_str());
            Placeholders::from_parts((row.service, &service.name), (row.slot, row.task), node_identity)
                .expand(template)
        }
    };
    (!name.eq_ignore_ascii_case(&node.hostname) && !name.eq_ignore_ascii_case("localhost")).then_some(name)
}
