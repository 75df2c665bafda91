//! The overlay network addresses of the nodes' HTTP gateways. A service or task may take over a gateway's address.

use super::{Owner, State};
use crate::ids::{NetworkId, NodeId, ServiceId};
use crate::model::{HttpReference, Service};
use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use rswarm_routes::Rule;
use std::net::Ipv4Addr;
use std::sync::Arc;

impl State {
    /// All objects, such as secrets and configs, that services' HTTP routes refer to.
    pub fn http_references(&self) -> impl Iterator<Item = &HttpReference> {
        self.http_references.keys()
    }

    /// Whether the routes of both states refer to the same objects.
    pub(crate) fn has_same_http_references(&self, other: &Self) -> bool {
        let mut changes = self.http_references.diff(&other.http_references);
        changes.all(|change| matches!(change, DiffItem::Update { .. }))
    }

    /// Whether any service's routes contain this reference.
    pub fn has_http_reference(&self, reference: &HttpReference) -> bool {
        self.http_references.contains_key(reference)
    }

    /// The services that [claim](crate::model::ServiceSpec::claimed_rules) the host and path of this rule.
    pub(crate) fn route_claimants(&self, rule: &Rule) -> impl Iterator<Item = &Arc<Service>> {
        let key = |service| (rule.host.clone(), rule.path.path.clone(), ServiceId(service));
        self.route_claims.range(key(0)..=key(u64::MAX)).map(|(.., service)| &self.services[service])
    }

    pub(super) fn index_route_claims(&mut self, old: Option<&Service>, new: Option<&Service>) {
        if old.zip(new).is_some_and(|(old, new)| {
            old.spec.endpoint.http == new.spec.endpoint.http && old.spec.labels == new.spec.labels
        }) {
            return;
        }
        let claims = |service: &Service| {
            let id = service.id;
            service.spec.claimed_rules().into_iter().map(move |rule| (rule.host, rule.path.path, id))
        };
        for claim in old.into_iter().flat_map(claims) {
            self.route_claims.remove(&claim);
        }
        self.route_claims.extend(new.into_iter().flat_map(claims));
    }

    /// The addresses of all gateways, by node and network.
    pub fn gateway_addresses(&self) -> impl Iterator<Item = (NodeId, NetworkId, Ipv4Addr)> {
        self.gateways.iter().map(|((node, network), address)| (*node, *network, *address))
    }

    /// The networks on which a node's gateway has an address.
    pub fn gateway_networks(&self, node: NodeId) -> impl Iterator<Item = NetworkId> {
        let range = (node, NetworkId(u64::MIN))..=(node, NetworkId(u64::MAX));
        self.gateways.range(range).map(|((_, network), _)| *network)
    }

    /// The address of a node's gateway on a network.
    pub fn gateway_address(&self, node: NodeId, network: NetworkId) -> Option<Ipv4Addr> {
        self.gateways.get(&(node, network)).copied()
    }

    /// All addresses of gateways as a persistent map, which can be compared cheaply with that of another state.
    pub(crate) fn gateway_map(&self) -> &OrdMap<(NodeId, NetworkId), Ipv4Addr> {
        &self.gateways
    }

    /// Whether a service or a task holds an address.
    pub(crate) fn is_taken(&self, network: NetworkId, address: Ipv4Addr) -> bool {
        match self.address_owner(network, address) {
            Some(Owner::Service(_) | Owner::Task(_)) => true,
            Some(Owner::Gateway(_)) | None => false,
        }
    }

    /// Gives an address to a service or a task, even if a gateway has it.
    pub(super) fn take_address(&mut self, network: NetworkId, address: Ipv4Addr, owner: Owner) {
        if let Some(Owner::Gateway(node)) = self.addresses.insert((network, address), owner) {
            self.gateways.remove(&(node, network));
        }
    }

    /// Gives a free address to a gateway that has none on this network.
    pub(super) fn put_gateway(&mut self, node: NodeId, network: NetworkId, address: Ipv4Addr) {
        self.gateways.insert((node, network), address);
        self.addresses.insert((network, address), Owner::Gateway(node));
    }

    /// Releases the address of a node's gateway on a network, if it has one.
    pub(super) fn remove_gateway(&mut self, node: NodeId, network: NetworkId) {
        if let Some(address) = self.gateways.remove(&(node, network))
            && self.address_owner(network, address) == Some(Owner::Gateway(node))
        {
            self.addresses.remove(&(network, address));
        }
    }

    /// Releases the addresses that `should_remove` selects.
    pub(super) fn remove_gateways(&mut self, should_remove: impl Fn(NodeId, NetworkId) -> bool) {
        let removed: Vec<_> =
            self.gateway_addresses().filter(|(node, network, _)| should_remove(*node, *network)).collect();
        removed.into_iter().for_each(|(node, network, _)| self.remove_gateway(node, network));
    }
}
