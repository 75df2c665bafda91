//! Complete endpoint tables, which nodes cache on disk and which are sent to nodes that do not support
//! [deltas](super::delta). The generation is set and read by the session code.

use super::{Invalid, OnWire, decode_map, field, messages, nested, pair};
use crate::v1 as pb;
use rswarm_control::dispatch::endpoints::{
    Backend, EndpointTable, NamedEntry, NetworkTable, PortOverride, PrimaryAddress, PublishedPort, Route,
    RoutedService, Selection, ServiceEntry,
};
use rswarm_control::model::{LabelSettings, TrafficSplit};
use rswarm_control::rules::http::HttpSource;
use rswarm_control::{NetworkId, TaskId};
use std::net::Ipv4Addr;

messages! {
    Route = pb::Route { node, service, dns_names [names], primary }
    PrimaryAddress = pb::PrimaryAddress { address, prefix_len }
    // Services without a virtual IP are listed separately, and their zero address is ignored.
    ServiceEntry = pb::ServiceEntry {
        service, name, aliases, vip, client_affinity, backends, draining, allow_list [allow], stack, split, named,
        unready, run_of, subsets, selections
    }
    Selection = pb::Selection { selector, addresses }
    PortOverride = pb::PortOverride { address, port, target }
    NamedEntry = pb::NamedEntry { endpoint, vip }
    TrafficSplit = pb::TrafficSplit { spec_version, percent }
    PublishedPort = pb::TablePort {
        published_port [published], protocol, target, mode, service, service_name, proxy_protocol, client_affinity, vni,
        backends, host_ip, split, overrides
    }
    RoutedService = pb::RoutedService {
        service, name, legacy_http_routes [http], labels, source, exposed_port, vni, backends, split, is_autoscaled,
        wake_timeout [wake_timeout_ns], overrides
    }
    HttpSource = pb::HttpSource { routes, labels, settings, port, names_by_network [names] }
    LabelSettings = pb::LabelSettings {
        requires_enable, constraints, http_entry_points, https_entry_points, unserved_entry_points,
        default_middlewares, ignored_tls_options
    }
}

pair!((Ipv4Addr, Route) = pb::Route { address, .. });

impl From<&EndpointTable> for pb::Table {
    fn from(table: &EndpointTable) -> Self {
        let EndpointTable {
            peers,
            networks,
            ports,
            routed_services: routed,
            challenge_responses,
            without_http,
        } = table;
        Self {
            generation: 0,
            without_http: *without_http,
            peers: peers.to_wire(),
            networks: networks.values().map(Into::into).collect(),
            ports: ports.iter().filter(|port| port.host_ip.is_none()).map(Into::into).collect(),
            bound_ports: ports.iter().filter(|port| port.host_ip.is_some()).map(Into::into).collect(),
            routed: routed.to_wire(),
            challenge_responses: challenge_responses.to_wire(),
        }
    }
}

impl TryFrom<pb::Table> for EndpointTable {
    type Error = Invalid;

    fn try_from(wire: pb::Table) -> Result<Self, Invalid> {
        Ok(Self {
            without_http: wire.without_http,
            peers: field("peers", wire.peers)?,
            networks: decode_map("networks", wire.networks, |table: &NetworkTable| table.network.id)?,
            ports: field("ports", [wire.ports, wire.bound_ports].concat())?,
            routed_services: field("routed", wire.routed)?,
            challenge_responses: field("answers", wire.challenge_responses)?,
        })
    }
}

nested! { NetworkTable = pb::NetworkTable; Backend = pb::Backend; }

impl From<&NetworkTable> for pb::NetworkTable {
    fn from(table: &NetworkTable) -> Self {
        let NetworkTable { network, routes, services } = table;
        let (with_vip, without_vip): (Vec<_>, Vec<_>) =
            services.iter().partition(|entry| entry.vip.is_some());
        Self {
            network: network.to_wire(),
            routes: routes.to_wire(),
            services: with_vip.into_iter().map(Into::into).collect(),
            without_vip: without_vip.into_iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<pb::NetworkTable> for NetworkTable {
    type Error = Invalid;

    fn try_from(wire: pb::NetworkTable) -> Result<Self, Invalid> {
        let mut services: Vec<ServiceEntry> = field("services", wire.services)?;
        services.extend(field::<Vec<ServiceEntry>, _>("without_vip", wire.without_vip)?);
        services.sort_by_key(|entry| entry.service);
        Ok(Self { network: field("network", wire.network)?, routes: field("routes", wire.routes)?, services })
    }
}

impl From<&Backend> for pb::Backend {
    fn from(backend: &Backend) -> Self {
        let Backend { slot, node, address, spec_version } = *backend;
        Self {
            // Send placeholder IDs: nodes that receive complete tables require valid IDs here, but do not use them.
            task: TaskId(0).to_wire(),
            network: NetworkId(0).to_wire(),
            slot: slot.to_wire(),
            node: node.to_wire(),
            address: address.to_wire(),
            spec_version,
        }
    }
}

impl TryFrom<pb::Backend> for Backend {
    type Error = Invalid;

    fn try_from(wire: pb::Backend) -> Result<Self, Invalid> {
        Ok(Self {
            slot: field("slot", wire.slot)?,
            node: field("node", wire.node)?,
            address: field("address", wire.address)?,
            spec_version: wire.spec_version,
        })
    }
}
