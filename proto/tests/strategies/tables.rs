//! The overlay's tables, and their deltas in the order in which they are sent.

use super::sample::{Sample, keyed, wrapped, written};
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use rswarm_control::dispatch::endpoints::{
    Backend, DirectoryPart, DiscoverySettings, EndpointTable, NamedEntry, NetworkTable, NodeEntry,
    NodesDelta, PartDelta, PortOverride, PrimaryAddress, PublishedPort, Route, RoutedService, SectionDelta,
    Selection, ServiceAccess, ServiceEntry, TaskEntry, TrafficState,
};
use rswarm_control::model::{NamedEndpoint, Slot, TaskSelector, TrafficSplit};
use rswarm_control::rules::http::HttpSource;

choices! { TrafficState { Routed, Serving, Draining } }

structs! {
    EndpointTable {
        peers, networks: keyed(|table: &NetworkTable| table.network.id), routed_services, challenge_responses, without_http,
        ports: <Vec<PublishedPort>>::sample().prop_map(|mut ports| {
            ports.sort_by_key(|port| port.host_ip.is_some());
            ports
        })
    }
    NetworkTable {
        network, routes,
        services: <Vec<ServiceEntry>>::sample().prop_map(|mut services| {
            services.sort_by_key(|entry| entry.service);
            services
        })
    }
    Route { node, service, dns_names, primary }
    PrimaryAddress { address, prefix_len }
    ServiceEntry { service, name, aliases, vip, client_affinity, backends, draining, allow_list, stack, split, named, unready, run_of, subsets, selections }
    Selection { selector, addresses }
    PortOverride { address, port, target }
    NamedEntry { endpoint, vip }
    TrafficSplit { spec_version, percent }
    Backend { slot, node, address, spec_version }
    PublishedPort {
        published_port, protocol, target, mode, service, service_name, proxy_protocol, client_affinity, vni,
        backends, host_ip, split, overrides
    }
    RoutedService { service, name, legacy_http_routes, labels, source, exposed_port, vni, backends, split, is_autoscaled, wake_timeout, overrides }
    HttpSource { routes, labels, settings, port, names_by_network }
    NodesDelta { is_snapshot, upserted: pairs(4), removed }
    NodeEntry { id, addr, status, without_http, hostname }
    ServiceAccess { name, aliases, vip, client_affinity, ports, bound_ports, fails_open, discovery, allow_list, legacy_http_routes, http_labels, http_source, split, is_autoscaled, wake_timeout, named, run_of, subsets }
    DiscoverySettings { stack, hostname, domainname, is_ordered }
    TaskEntry { service, slot, node, traffic_state, spec_version, fails_startup_probe, task, exposed_port, template, primary }
}

samples! {
    NamedEndpoint = written(&["web=80:8080,53/udp", "db=headless,unready", "a=none", "b=cname:b.test", "c=80,_http._tcp=80"]);
    TaskSelector = written(&["all", "slot=0+2", "template=00000000ab;slot!=1"]);
    DirectoryPart = prop_oneof![Just(DirectoryPart::Published), wrapped(DirectoryPart::Network)];
    SectionDelta = fields!(SectionDelta {
        is_snapshot,
        network,
        services,
        services_gone,
        upserted_tasks: pairs(9),
        traffic_changes: pairs(9),
        rows_gone: vec(Sample::sample(), 0..9),
        challenge_responses,
        answers_gone,
    })
    .prop_map(|mut update| {
        update.upserted_tasks.sort_by_key(|((vni, _), row)| {
            let is_global = matches!(row.slot, Slot::Node(_));
            (row.service, *vni, row.traffic_state, is_global, row.spec_version, row.fails_startup_probe, row.task.0 != 0, row.exposed_port, row.template, row.primary.is_some())
        });
        update.traffic_changes.sort_by_key(|((vni, _), standing)| (*vni, *standing));
        update.rows_gone.sort_by_key(|(vni, _)| *vni);
        update
    });
    PartDelta = prop_oneof![
        wrapped(PartDelta::Nodes),
        (DirectoryPart::sample(), SectionDelta::sample()).prop_map(|(part, update)| PartDelta::Section(part, update)),
    ];
}

/// Fewer than `max` pairs, sorted by key and without duplicates.
fn pairs<K: Sample + Ord, V: Sample>(max: usize) -> BoxedStrategy<Vec<(K, V)>> {
    btree_map(K::sample(), V::sample(), 0..max).prop_map(|pairs| pairs.into_iter().collect()).boxed()
}
