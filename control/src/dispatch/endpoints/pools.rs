//! Resolves [pools](PoolRole): a frontend's virtual IP, published ports and routes lead to its backends' tasks.

use super::directory::{NetworkAddress, Section, ServiceAccess, TaskEntry, TrafficState};
use super::{NamedEntry, ServiceEntry};
use crate::ids::ServiceId;
use crate::model::{
    NamedEndpoint, PoolRole, Protocol, TaskSubset, TrafficSplit, namespace_of, same_namespace,
};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

type TaskEntries = Vec<(NetworkAddress, TaskEntry)>;

/// The spec version that a frontend gives to standby tasks. Real ones collide between backends.
const STANDBY_VERSION: u64 = u64::MAX;

/// The spec version under which a frontend lists a backend's canary, and gateways report its requests.
pub fn pooled_version(backend: ServiceId, spec_version: u64) -> u64 {
    (backend.0 ^ spec_version) | (1 << 63)
}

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

/// Turns the traffic splits of a pool's backends into one, and marks its side in `tasks`. It sets apart all standby tasks,
/// or else the first canary. Any other canary gets the share of its tasks.
pub(super) fn merge_splits(section: &Section, tasks: &mut TaskEntries) -> Option<TrafficSplit> {
    let split_of = |task: &TaskEntry| section.services.get(&task.service)?.split;
    let is_canary =
        |task: &TaskEntry| split_of(task).is_some_and(|split| split.spec_version == task.spec_version);
    let serving =
        tasks.iter().map(|(_, task)| *task).filter(|task| task.traffic_state == TrafficState::Serving);
    let serving = Vec::from_iter(serving);
    let with_canary =
        BTreeSet::from_iter(serving.iter().filter(|task| is_canary(task)).map(|task| task.service));
    let is_standby = |task: &TaskEntry| match split_of(task).map(|split| split.percent) {
        Some(0) => is_canary(task),
        Some(100..) => !is_canary(task) && with_canary.contains(&task.service),
        _ => false,
    };
    if serving.iter().any(is_standby) {
        mark(tasks, is_standby, STANDBY_VERSION);
        return Some(TrafficSplit { spec_version: STANDBY_VERSION, percent: 0 });
    }

    let mut splits = with_canary.iter().filter_map(|id| Some((*id, section.services.get(id)?.split?)));
    let (backend, split) = splits.find(|(_, split)| split.percent < 100)?;
    let is_selected = |task: &TaskEntry| task.service == backend && is_canary(task);
    let others = Vec::from_iter(serving.iter().filter(|task| !is_selected(task)));
    let stable = others.iter().filter(|task| task.service == backend).count();
    let percent = (stable * usize::from(split.percent)).div_ceil(others.len().max(1)).clamp(1, 99);
    let spec_version = pooled_version(backend, split.spec_version);
    mark(tasks, is_selected, spec_version);
    Some(TrafficSplit { spec_version, percent: percent as u8 })
}

fn mark(tasks: &mut TaskEntries, is_selected: impl Fn(&TaskEntry) -> bool, spec_version: u64) {
    for (_, task) in tasks.iter_mut().filter(|(_, task)| is_selected(task)) {
        task.spec_version = spec_version;
    }
}
