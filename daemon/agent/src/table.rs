//! Translates the leader's endpoint table into the overlay network's own types.

use super::route_ports::TargetPorts;
use rswarm_control::dispatch::endpoints as cluster_table;
use rswarm_control::ids::{NetworkId, NodeId, ServiceId};
use rswarm_control::model::{
    Allow, EndpointKind, NamedEndpoint, Protocol, TaskSelector, TrafficSplit, local_name, same_namespace,
};
use rswarm_control::rules::policy;
use rswarm_netoverlay::table as overlay;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

/// Translates an endpoint table for the overlay. Entries that the overlay cannot represent are left out and logged, so
/// that they do not invalidate the others.
pub fn to_overlay_table(
    table: &cluster_table::EndpointTable,
    targets: &TargetPorts,
    generation: u64,
    local_node: NodeId,
    my_addr: SocketAddr,
) -> overlay::Table {
    let mut nodes = vec![overlay::Node { id: to_overlay_node_id(local_node), underlay: my_addr }];
    for (id, addr) in &table.peers {
        match addr.parse() {
            Ok(underlay) => nodes.push(overlay::Node { id: to_overlay_node_id(*id), underlay }),
            Err(_) => tracing::warn!(node = %id, addr, "invalid node address"),
        }
    }
    let is_routable = |id: &NodeId| {
        *id == local_node || table.peers.get(id).is_some_and(|addr| addr.parse::<SocketAddr>().is_ok())
    };
    let overlay_ids: BTreeMap<NetworkId, overlay::NetworkId> = table
        .networks
        .values()
        .filter_map(|entry| Some((entry.network.id, overlay::NetworkId::new(entry.network.vni)?)))
        .collect();

    let mut networks = Vec::new();
    let mut endpoints = Vec::new();
    let mut services = Vec::new();
    for (id, entry) in &table.networks {
        let Some(number) = overlay_ids.get(id).copied() else { continue };
        networks.push(overlay::Network {
            id: number,
            name: entry.network.name.clone(),
            subnet: entry.network.subnet.base(),
            prefix: entry.network.subnet.prefix_len(),
            gateway: entry.network.gateway,
            mtu: u16::try_from(entry.network.mtu).unwrap_or(1400),
            internal: entry.network.internal,
            isolated: entry.network.isolated,
            shared: !entry.network.shared_with.is_empty(),
        });
        let mut names: BTreeMap<Ipv4Addr, Vec<String>> = BTreeMap::new();
        let mut service_names: BTreeMap<ServiceId, Arc<str>> = BTreeMap::new();
        let has_allow_lists = entry.services.iter().any(|service| {
            !service.allow_list.is_empty() || service.subsets.iter().any(|it| !it.allow.is_empty())
        });
        let frontends = Vec::from_iter(entry.services.iter().filter_map(|it| {
            Some((&it.name, &cluster_table::find_frontend(&it.named)?.endpoint, targets.get(&it.service)?))
        }));
        for service in &entry.services {
            // Tables from older versions contain no DNS names for tasks, so derive them from the slots.
            let is_unnamed = |it: &&cluster_table::Backend| {
                entry.routes.get(&it.address).is_some_and(|to| to.dns_names.is_empty())
            };
            for cluster_table::Backend { address, slot, .. } in service.backends.iter().filter(is_unnamed) {
                let name = local_name(&service.name);
                names.insert(*address, vec![format!("{name}.{slot}"), format!("{slot}.{name}")]);
            }
            service_names.insert(service.service, service.name.as_str().into());
            // The container ports that HTTP routes reach indirectly, through a frontend service in the same namespace.
            let pooled_ports = |endpoint: &NamedEndpoint| {
                let mut backend_ports = Vec::new();
                for (_, frontend, ports) in frontends.iter().filter(|it| same_namespace(it.0, &service.name))
                {
                    backend_ports.extend(
                        ports.iter().filter_map(|it| endpoint.backend_port(frontend, *it, Protocol::Tcp)),
                    );
                }
                backend_ports
            };
            let mut route_ports = targets.get(&service.service).cloned().unwrap_or_default();
            route_ports.extend(service.named.iter().flat_map(|it| pooled_ports(&it.endpoint)));
            let subset = |(subset, tasks): (&rswarm_control::model::TaskSubset, BTreeSet<Ipv4Addr>)| {
                let own = subset.route_targets.iter().copied().filter(|port| *port != 0);
                let route_ports = own.chain(subset.named.iter().flat_map(pooled_ports)).collect();
                overlay::Subset {
                    access: access_policy(entry.network.isolated, &subset.allow, &route_ports),
                    named: subset
                        .named
                        .iter()
                        .map(|it| (it.name().to_owned(), to_overlay_ports(it)))
                        .collect(),
                    srv: srv_ports(subset.named.iter()),
                    tasks,
                }
            };
            let task_group = |it: &cluster_table::Selection| {
                (task_group_name(&service.name, &it.selector), it.addresses.iter().copied().collect())
            };
            services.push(overlay::Service {
                subsets: service
                    .subset_members()
                    .into_iter()
                    .filter(|(_, tasks)| !tasks.is_empty())
                    .map(subset)
                    .collect(),
                task_groups: service.selections.iter().map(task_group).collect(),
                srv: srv_ports(service.named.iter().map(|it| &it.endpoint)),
                network: number,
                name: service.name.clone(),
                aliases: service.aliases.iter().cloned().collect(),
                stack: service.stack.clone(),
                vip: service.vip,
                client_affinity: service.client_affinity,
                backends: service.backends.iter().map(|backend| backend.address).collect(),
                draining: service.draining.clone(),
                groups: if has_allow_lists {
                    Allow::patterns_matching(&service.name)
                        .into_iter()
                        .chain(service.run_of.clone())
                        .collect()
                } else {
                    Vec::new()
                },
                split: to_overlay_split(service.split, &service.backends),
                named: service.named.iter().filter_map(|it| to_overlay_name(it, service)).collect(),
                access: access_policy(entry.network.isolated, &service.allow_list, &route_ports),
            });
        }
        for (address, route) in entry.routes.iter().filter(|(_, route)| is_routable(&route.node)) {
            let owner = |id| match id {
                cluster_table::GATEWAY_SERVICE_ID => overlay::GATEWAY_SERVICE.into(),
                // A deleted service gets a placeholder name that cannot collide with a real service name.
                _ => service_names.entry(id).or_insert_with(|| format!("gone.{id}").into()).clone(),
            };
            endpoints.push(overlay::Endpoint {
                network: number,
                address: *address,
                node: to_overlay_node_id(route.node),
                names: names.remove(address).unwrap_or_else(|| route.dns_names.clone()),
                service: route.service.map(owner),
                primary: route.primary.map(|cluster_table::PrimaryAddress { address, prefix_len }| {
                    overlay::PrimaryAddress { address, prefix_len }
                }),
            });
        }
    }
    let mut ports = Vec::new();
    for port in &table.ports {
        let Some(network) = overlay::NetworkId::new(port.vni) else { continue };
        let backends = port
            .backends
            .iter()
            .filter(|backend| is_routable(&backend.node))
            .map(|backend| overlay::Backend {
                node: to_overlay_node_id(backend.node),
                address: backend.address,
            })
            .collect();
        ports.push(overlay::PublishedPort {
            port: port.published_port,
            host_ip: port.host_ip,
            protocol: to_overlay_protocol(port.protocol),
            service: port.service_name.clone(),
            proxy_protocol: port.proxy_protocol,
            client_affinity: port.client_affinity,
            network,
            target_port: port.target,
            target_overrides: port.overrides.iter().map(|it| (it.address, it.target)).collect(),
            split: to_overlay_split(port.split, &port.backends),
            backends,
        });
    }
    let routed = table
        .routed_services
        .iter()
        .flat_map(|service| gateway_target_ports(service, targets, &is_routable))
        .collect();
    overlay::Table { generation, nodes, networks, endpoints, services, ports, routed_ports: routed }
}

/// The ports of a service to which gateways connect.
fn gateway_target_ports(
    service: &cluster_table::RoutedService,
    targets: &TargetPorts,
    is_routable: &impl Fn(&NodeId) -> bool,
) -> Vec<overlay::RoutedPort> {
    let Some(network) = overlay::NetworkId::new(service.vni) else { return Vec::new() };
    let backends = service.backends.iter().filter(|backend| is_routable(&backend.node));
    let backend = |backend: &cluster_table::Backend| overlay::Backend {
        node: to_overlay_node_id(backend.node),
        address: backend.address,
    };
    let backends: Vec<overlay::Backend> = backends.map(backend).collect();
    let mut ports = Vec::new();
    for &port in targets.get(&service.service).into_iter().flatten() {
        let mut by_target = BTreeMap::from([(port, Vec::new())]);
        for backend in &backends {
            by_target
                .entry(route_target(&service.overrides, backend.address, port))
                .or_default()
                .push(backend.clone());
        }
        by_target.remove(&0);
        ports.extend(by_target.into_iter().map(|(target_port, backends)| overlay::RoutedPort {
            network,
            target_port,
            backends,
        }));
    }
    ports
}

/// The container port on which a task serves HTTP routes that target `port`; 0 if it does not serve them.
fn route_target(overrides: &[cluster_table::PortOverride], task: Ipv4Addr, port: u16) -> u16 {
    overrides.iter().find(|it| (it.address, it.port) == (task, port)).map_or(port, |it| it.target)
}

/// The name for the tasks of a service that match `selector`. The selector is hashed, because it can be too long for an
/// nftables set name.
fn task_group_name(service: &str, selector: &TaskSelector) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, selector.to_string().as_bytes());
    format!(
        "{service}.{}",
        String::from_iter(digest.as_ref().iter().take(16).map(|byte| format!("{byte:02x}")))
    )
}

fn srv_ports<'a>(endpoints: impl Iterator<Item = &'a NamedEndpoint>) -> BTreeMap<String, overlay::SrvPorts> {
    endpoints.map(|it| (it.name().to_owned(), it.srv().clone())).collect()
}

fn to_overlay_ports(endpoint: &NamedEndpoint) -> overlay::PortMap {
    let ports = endpoint.ports().into_iter().flatten();
    ports.map(|((port, of), target)| ((to_overlay_protocol(*of), *port), *target)).collect()
}

/// Which clients may connect to a service's tasks. A route's port counts as published: gateways are always allowed.
fn access_policy(isolated: bool, allow: &[Allow], route_ports: &BTreeSet<u16>) -> overlay::Access {
    if !policy::denies_by_default(isolated, allow) {
        return overlay::Access::Open;
    }
    let entry = |allow: &Allow| overlay::AllowRule {
        service: match &allow.tasks {
            Some(tasks) => task_group_name(allow.client(), tasks).into(),
            None => allow.client().into(),
        },
        port: allow.port.map(|(port, of)| (to_overlay_protocol(of), port)),
    };
    let gateways = route_ports.iter().map(|&port| overlay::AllowRule {
        service: overlay::GATEWAY_SERVICE.into(),
        port: Some((overlay::Protocol::Tcp, port)),
    });
    overlay::Access::Only(allow.iter().map(entry).chain(gateways).collect())
}

fn to_overlay_split(
    split: Option<TrafficSplit>,
    backends: &[cluster_table::Backend],
) -> Option<overlay::Split> {
    let TrafficSplit { spec_version, percent } = split?;
    let canaries =
        backends.iter().filter(|it| it.spec_version == spec_version).map(|it| it.address).collect();
    Some(overlay::Split { percent, canaries })
}

fn to_overlay_name(
    entry: &cluster_table::NamedEntry,
    service: &cluster_table::ServiceEntry,
) -> Option<(String, overlay::NamedEndpoint)> {
    let endpoint = match entry.endpoint.kind() {
        EndpointKind::Ports(_) => {
            overlay::NamedEndpoint::Mapped(entry.vip?, to_overlay_ports(&entry.endpoint))
        }
        EndpointKind::Headless { includes_unready } => overlay::NamedEndpoint::Headless {
            unready: if *includes_unready { service.unready.clone() } else { Vec::new() },
        },
        EndpointKind::Cname(host) => overlay::NamedEndpoint::Cname(host.clone()),
        EndpointKind::Addresses(addresses) => {
            overlay::NamedEndpoint::Addresses(addresses.iter().copied().collect())
        }
    };
    Some((entry.endpoint.name().to_owned(), endpoint))
}

fn to_overlay_protocol(protocol: Protocol) -> overlay::Protocol {
    match protocol {
        Protocol::Tcp => overlay::Protocol::Tcp,
        Protocol::Udp => overlay::Protocol::Udp,
    }
}

fn to_overlay_node_id(id: NodeId) -> overlay::NodeId {
    overlay::NodeId::new(id.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gateways_may_connect_to_the_port_of_a_route_also_on_an_isolated_network() {
        let routed = BTreeSet::from([8080]);
        let port = Some((overlay::Protocol::Tcp, 8080));
        let gateways = overlay::AllowRule { service: overlay::GATEWAY_SERVICE.into(), port };
        assert_eq!(access_policy(true, &[], &routed), overlay::Access::Only(vec![gateways]));
        assert_eq!(access_policy(false, &[], &routed), overlay::Access::Open);
    }
}
