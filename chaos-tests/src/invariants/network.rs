//! Checks of addresses, ports and the backends that receive traffic.

use super::{CheckResult, ClusterView, fail, is_lost};
use rswarm_control::model::{Health, Observed, PortMode, Protocol};
use rswarm_control::state::Owner;
use rswarm_control::{NetworkId, ServiceId, State, dispatch::endpoints};
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

pub(super) fn check_addresses(state: &State) -> CheckResult {
    let mut allocated: BTreeSet<(NetworkId, Ipv4Addr)> = BTreeSet::new();
    let tasks = state.tasks().filter(|task| task.is_live());
    let of_tasks =
        tasks.flat_map(|task| task.addresses.iter().map(|(network, at)| (*network, *at, task.name())));
    let of_services = state.services().flat_map(|service| {
        service.endpoint.all_vips().map(|(network, at)| (*network, *at, service.spec.name.clone()))
    });
    let of_gateways =
        state.gateway_addresses().map(|(node, network, at)| (network, at, format!("the gateway of {node}")));
    for (network, address, holder) in of_tasks.chain(of_services).chain(of_gateways) {
        if !allocated.insert((network, address)) {
            return fail(format!("{address} of network {network} is held twice, once by {holder}"));
        }
        let Some(network) = state.network(network) else {
            return fail(format!("{holder} has {address} on a network that is gone"));
        };
        let last = network.subnet.nth_address(network.subnet.size() - 1);
        let is_reserved =
            address == network.gateway || address == network.subnet.base() || Some(address) == last;
        if !network.subnet.contains(address) || is_reserved {
            return fail(format!("{holder} has {address} on {} ({})", network.name, network.subnet));
        }
    }
    Ok(())
}

pub(super) fn check_ports(state: &State) -> CheckResult {
    let mut ingress_ports: BTreeMap<(u16, Protocol), ServiceId> = BTreeMap::new();
    for service in state.services() {
        for port in service.endpoint.ports.iter().filter(|port| port.mode == PortMode::Ingress) {
            if ingress_ports.insert((port.published, port.protocol), service.id).is_some() {
                return fail(format!(
                    "port {} is published twice, once by {}",
                    port.published, service.spec.name
                ));
            }
        }
    }
    Ok(())
}

pub(super) fn check_networks(state: &State) -> CheckResult {
    let networks: Vec<_> = state.networks().collect();
    for (position, network) in networks.iter().enumerate() {
        let clash = |other: &&Arc<rswarm_control::model::Network>| {
            other.subnet.overlaps(network.subnet) || other.vni == network.vni || other.name == network.name
        };
        if let Some(other) = networks[..position].iter().find(|other| clash(other)) {
            return fail(format!("{} and {} share a subnet, a VNI or a name", network.name, other.name));
        }
    }
    Ok(())
}

pub(super) fn check_routes(state: &State) -> CheckResult {
    // One table of each kind is enough: they differ only in what they omit.
    let Some(node) = state.nodes().nth(state.applied_index() as usize % state.nodes().count().max(1)) else {
        return Ok(());
    };
    let table = endpoints::table_for_node(state, node.id);
    let of_networks = table.networks.values().flat_map(|network| {
        let backends = network.services.iter().flat_map(|service| &service.backends);
        backends.map(|backend| (network.network.vni, backend))
    });
    let of_ports =
        table.ports.iter().flat_map(|port| port.backends.iter().map(|backend| (port.vni, backend)));
    for (vni, backend) in of_networks.chain(of_ports) {
        let network = state.networks().find(|network| network.vni == vni);
        let owner = network.and_then(|network| state.address_owner(network.id, backend.address));
        let task = match owner {
            Some(Owner::Task(task)) => state.task(task),
            Some(Owner::Service(_) | Owner::Gateway(_)) | None => None,
        };
        let Some(task) = task else {
            return fail(format!(
                "{} routes to {}, which belongs to no task",
                node.hostname, backend.address
            ));
        };
        let is_unavailable = backend.node != node.id && is_lost(state, task);
        let is_healthy =
            matches!(task.status.health, Health::Unchecked | Health::Healthy) && !task.status.unready;
        if !is_healthy {
            return fail(format!(
                "{} routes to {}, which is unhealthy or not ready",
                node.hostname,
                task.name()
            ));
        }
        if task.observed != Observed::Running
            || !task.is_wanted()
            || task.node != Some(backend.node)
            || is_unavailable
        {
            return fail(format!("{} routes to {}", node.hostname, task.name()));
        }
    }
    Ok(())
}

pub(super) fn check_routed_only_when_healthy(view: &ClusterView<'_>) -> CheckResult {
    for container in view.containers.iter().filter(|container| container.running && !container.was_healthy) {
        let Some(service) = view.state.service(container.service) else { continue };
        if endpoints::routable_tasks(view.state, service, container.node)
            .iter()
            .any(|task| task.id == container.task)
        {
            return fail(format!("{} receives traffic but has never passed a probe", container.task));
        }
    }
    Ok(())
}
