//! A pod is known by one address, that of its first network. On its other networks, that address works like a virtual
//! IP with one task, and their members get a route to its subnet. So it is reachable from exactly where the pod is.

use std::{collections::BTreeMap, net::Ipv4Addr};

use crate::table::{NetworkId, Subnet, Table};

/// The subnets of the primary addresses that each network leads to, with that network's gateway.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ForeignSubnets(BTreeMap<NetworkId, Routes>);

/// The gateway for each subnet.
pub type Routes = BTreeMap<Subnet, Ipv4Addr>;

impl ForeignSubnets {
    /// Collects them from a table's endpoints.
    pub fn new(table: &Table) -> Self {
        let mut subnets = BTreeMap::<_, Routes>::new();
        for endpoint in &table.endpoints {
            if let Some(primary) = endpoint.primary
                && let Some(network) = table.network(endpoint.network)
            {
                subnets.entry(network.id).or_default().insert(primary.subnet(), network.gateway);
            }
        }
        Self(subnets)
    }

    /// Whether some container may route this address to one of its other networks.
    pub fn contains(&self, address: Ipv4Addr) -> bool {
        self.0.values().flat_map(Routes::keys).any(|subnet| subnet.contains(address))
    }

    /// The routes of a container with these addresses, each over the first of its networks that leads there. It needs
    /// none to a subnet of its own.
    pub fn routes(&self, addresses: &[(NetworkId, Ipv4Addr)]) -> Routes {
        let is_own = |subnet: &Subnet| addresses.iter().any(|(_, address)| subnet.contains(*address));
        let mut routes = Routes::new();
        for (subnet, gateway) in addresses.iter().filter_map(|(network, _)| self.0.get(network)).flatten() {
            if !is_own(subnet) {
                routes.entry(*subnet).or_insert(*gateway);
            }
        }
        routes
    }
}
