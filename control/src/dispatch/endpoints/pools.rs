//! Resolves [pools](PoolRole): a frontend's virtual IP, published ports and routes lead to its backends' tasks.

use super::directory::{NetworkAddress, Section, ServiceAccess, TaskEntry};
use super::{NamedEntry, ServiceEntry};
use crate::ids::ServiceId;
use crate::model::{NamedEndpoint, PoolRole, Protocol, TaskSubset, namespace_of, same_namespace};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

type TaskEntries = Vec<(NetworkAddress, TaskEntry)>;

/// The endpoint that makes a service the frontend of a pool.
pub fn find_frontend(entries: &[NamedEntry]) -> Option<&NamedEntry> {
    entries.iter().find(|it| it.endpoint.role() == Some(PoolRole::Frontend))
}

/// Assigns the virtual IP of a pool's frontend to its backends. Backends keep their own virtual IP on networks that the
/// frontend has not joined.
pub(super) fn share_virtual_ips(services: &mut [ServiceEntry]) {
    let key = |service: &str, entry: &NamedEntry| {
        (namespace_of(service).to_owned(), entry.endpoint.name().to_owned())
    };
    let vips = BTreeMap::from_iter(services.iter().filter_map(|service| {
        let frontend = find_frontend(&service.named)?;
        Some((key(&service.name, frontend), frontend.vip?))
    }));
    for ServiceEntry { name, named, .. } in services {
        for entry in named.iter_mut().filter(|it| it.endpoint.role() == Some(PoolRole::Backend)) {
            entry.vip = entry.vip.map(|own_vip| vips.get(&key(name, entry)).copied().unwrap_or(own_vip));
        }
    }
}

/// The tasks that serve a pool frontend's published ports and routes, with each task's container ports. `None` if the
/// service is not a frontend.
pub(super) fn backend_tasks<'a>(
    section: &Section,
    rows: &BTreeMap<ServiceId, TaskEntries>,
    access: &ServiceAccess,
) -> Option<(TaskEntries, BTreeMap<Ipv4Addr, Cow<'a, TaskSubset>>)> {
    let frontend = &find_frontend(&access.named)?.endpoint;
    let is_member = |it: &&NamedEndpoint| it.name() == frontend.name();
    let mut tasks = Vec::new();
    let mut subsets = BTreeMap::new();
    for (id, service) in section.services.iter().filter(|(_, it)| same_namespace(&it.name, &access.name)) {
        let Some(common) = service.named.iter().map(|it| &it.endpoint).find(is_member) else { continue };
        for &(key, row) in rows.get(id).into_iter().flatten() {
            let subset = service.subsets.iter().find(|it| it.tasks.matches(row.template, row.slot));
            let Some(endpoint) = subset.map_or(Some(common), |it| it.named.iter().find(is_member)) else {
                continue;
            };
            let target = |port, protocol| endpoint.backend_port(frontend, port, protocol).unwrap_or(0);
            let ports = access.ports.iter().chain(&access.bound_ports);
            let routes = access.http_source.iter().flat_map(|it| &it.routes);
            let targets = TaskSubset {
                port_targets: ports.map(|it| target(it.target, it.protocol)).collect(),
                route_targets: routes.map(|it| target(it.port, Protocol::Tcp)).collect(),
                ..TaskSubset::default()
            };
            if targets.port_targets.iter().chain(&targets.route_targets).any(|it| *it != 0) {
                tasks.push((key, row));
                subsets.insert(key.1, Cow::Owned(targets));
            }
        }
    }
    tasks.sort_by_key(|(key, _)| *key);
    Some((tasks, subsets))
}
