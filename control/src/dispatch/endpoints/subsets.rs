//! Resolves [subsets](TaskSubset) and the task selectors of allow lists to addresses.

use super::directory::{NetworkAddress, Section, TaskEntry};
use super::{Backend, ServiceEntry};
use crate::model::{Service, TaskSelector, TaskSubset};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

/// The tasks of a service that a selector matches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selection {
    /// The selector.
    pub selector: TaskSelector,
    /// The addresses of the tasks.
    pub addresses: Vec<Ipv4Addr>,
}

/// A task whose container port differs from that of the service's other tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PortOverride {
    /// The task's address.
    pub address: Ipv4Addr,
    /// The container port that the service's other tasks use.
    pub port: u16,
    /// The container port that this task uses instead of `port`; 0 if it receives no connections for that port.
    pub target: u16,
}

impl ServiceEntry {
    /// Each subset with the addresses of its tasks.
    pub fn subset_members(&self) -> Vec<(&TaskSubset, BTreeSet<Ipv4Addr>)> {
        let mut seen = BTreeSet::new();
        let members = |TaskSubset { tasks, .. }: &TaskSubset| -> BTreeSet<Ipv4Addr> {
            let selected = self.selections.iter().filter(|it| it.selector == *tasks);
            selected.flat_map(|it| &it.addresses).copied().filter(|it| seen.insert(*it)).collect()
        };
        self.subsets.iter().zip(self.subsets.iter().map(members)).collect()
    }
}

/// The task selectors in a network's allow lists, keyed by the name of the client service.
pub(super) fn client_selectors(section: &Section) -> BTreeMap<&str, BTreeSet<&TaskSelector>> {
    let mut selectors = BTreeMap::<_, BTreeSet<_>>::new();
    for service in section.services.values() {
        for entry in service.allow_list.iter().chain(service.subsets.iter().flat_map(|it| &it.allow)) {
            if let Some(tasks) = &entry.tasks {
                selectors.entry(entry.client()).or_default().insert(tasks);
            }
        }
    }
    selectors
}

pub(super) fn select<'a>(
    selectors: impl Iterator<Item = &'a TaskSelector>,
    rows: &[(NetworkAddress, TaskEntry)],
) -> Vec<Selection> {
    let selection = |selector: &TaskSelector| {
        let selected = rows.iter().filter(|(_, row)| selector.matches(row.template, row.slot));
        Selection {
            selector: selector.clone(),
            addresses: selected.map(|((_, address), _)| *address).collect(),
        }
    };
    BTreeSet::from_iter(selectors).into_iter().map(selection).collect()
}

/// Maps each task's address to the first subset that matches the task, if any.
pub(super) fn by_address<'a>(
    subsets: &'a [TaskSubset],
    rows: &[(NetworkAddress, TaskEntry)],
) -> BTreeMap<Ipv4Addr, Cow<'a, TaskSubset>> {
    let find = |((_, address), row): &(NetworkAddress, TaskEntry)| {
        Some((*address, Cow::Borrowed(subsets.iter().find(|it| it.tasks.matches(row.template, row.slot))?)))
    };
    rows.iter().filter_map(find).collect()
}

/// A service's task subsets for the directory's published-ports part. Port targets are reordered to match that part,
/// which lists ports with a host IP last.
pub(super) fn subsets_for_published_ports(service: &Service) -> Vec<TaskSubset> {
    let reorder = |subset: &TaskSubset| {
        let mut targets = Vec::from_iter(service.endpoint.ports.iter().zip(&subset.port_targets));
        targets.sort_by_key(|(port, _)| port.host_ip.is_some());
        TaskSubset {
            tasks: subset.tasks.clone(),
            named: subset.named.iter().filter(|it| it.role().is_some()).cloned().collect(),
            port_targets: targets.into_iter().map(|(_, target)| *target).collect(),
            route_targets: subset.route_targets.clone(),
            ..TaskSubset::default()
        }
    };
    service.spec.endpoint.subsets.iter().map(reorder).collect()
}

/// Per-task overrides of `ports`, the container ports of a service's routes. Gateways identify a route's backends by
/// that port, so a task that serves one route serves all routes with the same port.
pub(super) fn route_overrides(
    ports: &[u16],
    backends: &[Backend],
    subsets: &BTreeMap<Ipv4Addr, Cow<'_, TaskSubset>>,
) -> Vec<PortOverride> {
    let mut overrides = Vec::new();
    for Backend { address, .. } in backends {
        let Some(subset) = subsets.get(address) else { continue };
        let mut targets = BTreeMap::new();
        for (port, target) in ports.iter().zip(&subset.route_targets) {
            let existing = targets.entry(*port).or_insert(0);
            *existing = if *existing == 0 { *target } else { *existing };
        }
        let changed = targets.into_iter().filter(|(port, target)| port != target);
        overrides.extend(changed.map(|(port, target)| PortOverride { address: *address, port, target }));
    }
    overrides
}
