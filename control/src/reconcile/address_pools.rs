//! The address pools from which network subnets are allocated. Subnets avoid the routes of all nodes, because a
//! container cannot reach an outside machine whose address falls within one of the container's networks.

use crate::model::problem_kind::Kind;
use crate::model::{Network, NodeCondition, NodeStatus, Settings, Subnet};
use crate::reconcile::allocator;
use crate::state::State;
use std::net::Ipv4Addr;

/// The network that services join by default. It gives each service a virtual IP and a name, and lets it
/// reach all other services that have not chosen networks of their own.
pub const DEFAULT_NETWORK: &str = "default";

/// The longest prefix for the default network, if the pools are big enough. It is larger than other networks because
/// most services use it.
const DEFAULT_NETWORK_PREFIX: u8 = 16;

/// The pools of a new cluster. They avoid 10.0.0.0 and 10.128.0.0, where hosting providers' private networks start, and
/// Docker's 172.17.0.0. The later pools are fallbacks for machines that route all of 10.0.0.0/8.
pub fn default_pools() -> Vec<Subnet> {
    let pools = [([10, 64, 0, 0], 11), ([172, 24, 0, 0], 14), ([192, 168, 128, 0], 17)];
    pools.into_iter().filter_map(|(base, prefix)| Subnet::new(Ipv4Addr::from(base), prefix).ok()).collect()
}

/// The pool of a cluster that is created through the Docker API, whose clients expect Docker's default.
pub const DOCKER_DEFAULT_POOL: &str = "10.0.0.0/8";
/// The prefix length of the subnets in [`DOCKER_DEFAULT_POOL`].
pub const DOCKER_POOL_PREFIX: u32 = 24;

/// The address ranges that a new subnet must not overlap (`taken`), and those that it avoids if possible (`routes`).
#[derive(Debug, Default)]
pub(crate) struct OccupiedRanges {
    /// The subnets of networks, and the addresses of nodes.
    pub(crate) taken: Vec<Subnet>,
    /// The routes of nodes.
    pub(crate) routes: Vec<Subnet>,
}

impl OccupiedRanges {
    pub(crate) fn from_state(state: &State) -> Self {
        let addresses = allocator::node_addresses(state).map(|(_, address)| address);
        let nodes = state.nodes().filter(|node| node.status != NodeStatus::Left);
        let mut routes: Vec<Subnet> = nodes.flat_map(|node| &node.description.routes).copied().collect();
        routes.sort();
        routes.dedup();
        Self { taken: state.networks().map(|network| network.subnet).chain(addresses).collect(), routes }
    }

    /// Returns the first free subnet in the pools, trying `prefixes` in order. If host routes cover every free subnet
    /// (as with some corporate VPNs), returns one that overlaps a route; `status` reports the overlap.
    pub(crate) fn find_free_subnet(
        &self,
        pools: &[Subnet],
        prefixes: impl Iterator<Item = u8> + Clone,
    ) -> Option<Subnet> {
        let find = |avoided: &[Subnet]| {
            prefixes.clone().find_map(|prefix| allocator::free_block(pools, prefix, avoided))
        };
        find(&[self.taken.as_slice(), &self.routes].concat()).or_else(|| find(&self.taken))
    }

    /// The subnet for the default network of a namespace: up to a /20, if the pools hold 64 of that size.
    pub(crate) fn subnet_for_namespace(&self, settings: &Settings) -> Option<Subnet> {
        let smallest = settings.address_pool_prefix;
        let widest = settings.address_pools.iter().map(|pool| pool.prefix_len()).min()?;
        self.find_free_subnet(&settings.address_pools, (widest + 6).max(20).min(smallest)..=smallest)
    }

    /// The subnet for a default network: the largest possible block.
    pub(crate) fn subnet_for_default_network(&self, settings: &Settings) -> Option<Subnet> {
        let smallest = settings.address_pool_prefix;
        // Leave at least half of the pools' space to other networks, unless the pools hold only one subnet.
        let widest = settings.address_pools.iter().map(|pool| pool.prefix_len()).min()?;
        let largest = (widest + 1).max(DEFAULT_NETWORK_PREFIX).min(smallest);
        self.find_free_subnet(&settings.address_pools, largest..=smallest)
    }
}

/// The first free subnet of the pools, with the given prefix length or else the configured one.
pub(crate) fn free_subnet(state: &State, settings: &Settings, prefix: Option<u8>) -> Option<Subnet> {
    let prefix = prefix.unwrap_or(settings.address_pool_prefix);
    OccupiedRanges::from_state(state).find_free_subnet(&settings.address_pools, prefix..=prefix)
}

/// Whether the pools have a subnet with this prefix that overlaps none of the routes.
pub fn has_free_subnet(pools: &[Subnet], prefix: u8, routes: &[Subnet]) -> bool {
    allocator::free_block(pools, prefix, routes).is_some()
}

/// Whether a subnet lies inside one of the pools.
pub(crate) fn is_in_pools(subnet: Subnet, settings: &Settings) -> bool {
    settings
        .address_pools
        .iter()
        .any(|pool| pool.prefix_len() <= subnet.prefix_len() && pool.overlaps(subnet))
}

/// A warning if the default network lies outside the pools, as it does if they were changed while it was in use.
pub fn default_network_warning(state: &State) -> Option<String> {
    let cluster = state.cluster()?;
    let Network { name, subnet, .. } = &**state.network(cluster.default_network)?;
    (!is_in_pools(*subnet, &cluster.settings)).then(|| {
        format!(
            "network {name} keeps its subnet {subnet} because it is in use. To change the subnet, {REPLACE_DEFAULT_HINT}"
        )
    })
}

/// Advice on how to change the default network's subnet.
pub(crate) const REPLACE_DEFAULT_HINT: &str = "move its services to another network or remove them, then run `rswarm network update --subnet auto default`";

/// Returns advice on how to change a network's subnet.
pub(crate) fn subnet_change_hint(network: &Network) -> String {
    if network.is_default() {
        REPLACE_DEFAULT_HINT.replace(DEFAULT_NETWORK, &network.name)
    } else {
        "remove the network and create it again, with --subnet or after `rswarm update --default-addr-pool CIDR`".into()
    }
}

/// Builds the node condition that reports an overlap between a network's subnet and a host route on `nodes`.
pub fn overlap_condition(network: &Network, route: Subnet, nodes: &str) -> NodeCondition {
    let Network { name, subnet, .. } = network;
    let message = format!(
        "network {name} ({subnet}) overlaps the route {route} of {nodes}, so its containers cannot reach machines \
         with such addresses"
    );
    NodeCondition::new(Kind::SubnetOverlap, message, subnet_change_hint(network))
}

#[cfg(test)]
mod tests;
