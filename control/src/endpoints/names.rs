//! The DNS names of individual tasks: their slot names and hostnames. These names are not load-balanced, so they
//! resolve even before a task is healthy. Clustered applications need this to find their peers at startup.

use super::Route;
use super::directory::{NodeEntry, Section, ServiceAccess, TaskEntry, TrafficState};
use crate::ids::{NodeId, TaskId};
use crate::model::{STACK_LABEL, Service, Slot, Task, local_name};
use crate::template::Placeholders;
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
    /// Its stack; may be empty. Its tasks resolve names within this stack first.
    pub stack: String,
    /// The hostname of its containers, with placeholders; empty for the default.
    pub hostname: String,
    /// The domain name of its containers; may be empty.
    pub domainname: String,
}

impl DiscoverySettings {
    pub(super) fn from_service(service: &Service) -> Self {
        let container = service.spec.task.containers.first();
        Self {
            stack: service.spec.labels.get(STACK_LABEL).cloned().unwrap_or_default(),
            hostname: container.and_then(|it| it.hostname.clone()).unwrap_or_default(),
            domainname: container.map(|it| it.options.domainname.clone()).unwrap_or_default(),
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

/// Adds the names of a network's tasks to their routes, as node `me` sees them.
pub(super) fn add(
    nodes: &BTreeMap<u64, NodeEntry>,
    section: &Section,
    me: NodeId,
    routes: &mut BTreeMap<Ipv4Addr, Route>,
) {
    let home = |row: &TaskEntry| nodes.get(&row.node).filter(|node| node.id == me || !node.status.is_lost());
    let serves = |row: &TaskEntry| row.traffic_state == TrafficState::Serving && home(row).is_some();
    // While a task is being replaced, the slot's names resolve to whichever task is serving.
    let failing_startup: BTreeSet<_> =
        section.tasks.values().filter(|it| it.fails_startup_probe).map(|it| (it.service, it.slot)).collect();
    let served = section.tasks.values().filter(|row| serves(row)).map(|row| (row.service, row.slot));
    let served: BTreeSet<_> = served.filter(|slot| failing_startup.contains(slot)).collect();
    for ((_, address), row) in &section.tasks {
        let (Some(service), Some(node)) = (section.services.get(&row.service), home(row)) else { continue };
        let Some(route) = routes.get_mut(address) else { continue };
        let fills_slot = serves(row) || row.fails_startup_probe && !served.contains(&(row.service, row.slot));
        if fills_slot {
            route.dns_names = slot_dns_names(service, row.slot);
        }
        let hostname =
            hostname(service, row, node).filter(|_| fills_slot || service.discovery.hostname.is_empty());
        let domain = &service.discovery.domainname;
        let qualified =
            hostname.as_ref().filter(|_| !domain.is_empty()).map(|name| format!("{name}.{domain}"));
        route.dns_names.extend(hostname.into_iter().chain(qualified));
        // Under Compose, a process can bind to its service's name. Other tasks still resolve that name to the service.
        if service.fails_open && node.id == me {
            route.dns_names.extend(service_dns_names(service).map(str::to_owned));
        }
    }
}

fn service_dns_names(service: &ServiceAccess) -> impl Iterator<Item = &str> {
    std::iter::once(local_name(&service.name)).chain(service.aliases.iter().map(String::as_str))
}

/// `web.1` and `1.web` for the service's name and each alias, and Compose's container name `shop-web-1`.
fn slot_dns_names(service: &ServiceAccess, slot: Slot) -> Vec<String> {
    let all = service_dns_names(service);
    let stack = &service.discovery.stack;
    let short = local_name(&service.name).strip_prefix(stack).and_then(|rest| rest.strip_prefix('_'));
    let container = short.map(|short| format!("{stack}-{short}-{slot}"));
    all.flat_map(|name| [format!("{name}.{slot}"), format!("{slot}.{name}")]).chain(container).collect()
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
