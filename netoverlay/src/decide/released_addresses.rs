//! Addresses that tasks have just released. A task's last packets may still be in flight or be retransmitted, so
//! packets from such an address are routed for a short time after it has left the table. New connections to it are
//! prevented elsewhere.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    time::{Duration, Instant},
};

use crate::table::{Endpoint, NetworkId, NodeId, Table};

/// How long a released address stays routed: several times the kernel's retransmission timeout.
pub const LINGER_PERIOD: Duration = Duration::from_secs(2);

/// An address in its network.
type NetworkAddress = (NetworkId, Ipv4Addr);

/// The former owner of an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Owner {
    /// The node on which the address's task ran.
    pub node: NodeId,
    /// The gateway address of the task's network, kept because the network might no longer be in this node's table.
    pub gateway: Ipv4Addr,
}

/// The addresses in the latest table, and the addresses recently removed from the table.
#[derive(Debug, Default)]
pub struct ReleasedAddresses {
    current: BTreeMap<NetworkAddress, Owner>,
    released: BTreeMap<NetworkAddress, (Owner, Instant)>,
}

impl ReleasedAddresses {
    /// Updates from the latest table. An address is dropped immediately if another task has it now, or if its node
    /// is gone.
    pub fn update(&mut self, table: &Table, now: Instant) {
        let gateways: BTreeMap<NetworkId, Ipv4Addr> =
            table.networks.iter().map(|network| (network.id, network.gateway)).collect();
        let owned = |endpoint: &Endpoint| {
            let gateway = *gateways.get(&endpoint.network)?;
            let owner = Owner { node: endpoint.node.clone(), gateway };
            Some(((endpoint.network, endpoint.address), owner))
        };
        let before = std::mem::replace(&mut self.current, table.endpoints.iter().filter_map(owned).collect());
        let released = before.into_iter().filter(|(key, _)| !self.current.contains_key(key));
        self.released.extend(released.map(|(key, owner)| (key, (owner, now + LINGER_PERIOD))));
        let nodes: BTreeSet<&NodeId> = table.nodes.iter().map(|node| &node.id).collect();
        let current = &self.current;
        self.released.retain(|key, (owner, until)| {
            *until > now && !current.contains_key(key) && nodes.contains(&owner.node)
        });
    }

    /// Forgets addresses released more than [`LINGER_PERIOD`] ago. Returns whether any were removed.
    pub fn prune(&mut self, now: Instant) -> bool {
        let before = self.released.len();
        self.released.retain(|_, (_, until)| *until > now);
        self.released.len() < before
    }

    /// The addresses still routed, and their former owners.
    pub fn addresses(&self) -> impl Iterator<Item = (NetworkId, Ipv4Addr, &Owner)> {
        self.released.iter().map(|((network, address), (owner, _))| (*network, *address, owner))
    }

    /// Whether this address is still routed.
    pub fn contains(&self, key: &NetworkAddress) -> bool {
        self.released.contains_key(key)
    }

    /// When the next released address expires.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.released.values().map(|(_, until)| *until).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::{Network, Node};

    fn net() -> NetworkId {
        NetworkId::new(7).unwrap()
    }

    fn node(name: &str) -> NodeId {
        NodeId::new(name)
    }

    /// A table with the given nodes and tasks. Each task is the last octet of its address, and its node.
    fn table(tasks: &[(u8, &str)], nodes: &[&str]) -> Table {
        let endpoint = |(number, on): &(u8, &str)| Endpoint::new(net(), address(*number), node(on));
        let listed = |name: &&str| Node { id: node(name), underlay: ([10, 0, 0, 1], 1).into() };
        Table {
            networks: vec![Network::new(net(), address(0), 24)],
            endpoints: tasks.iter().map(endpoint).collect(),
            nodes: nodes.iter().map(listed).collect(),
            ..Table::default()
        }
    }

    fn address(number: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 50, 0, number)
    }

    fn lingering(former: &ReleasedAddresses) -> Vec<(u8, String)> {
        former.addresses().map(|(_, address, owner)| (address.octets()[3], owner.node.to_string())).collect()
    }

    #[test]
    fn an_address_that_left_the_table_is_kept_for_a_moment() {
        let mut former = ReleasedAddresses::default();
        let now = Instant::now();
        former.update(&table(&[(2, "a"), (3, "b")], &["a", "b"]), now);
        assert!(lingering(&former).is_empty());
        former.update(&table(&[(3, "b")], &["a", "b"]), now);
        assert_eq!(lingering(&former), [(2, "a".to_owned())]);
        // Another table does not extend the linger period.
        former.update(&table(&[(3, "b")], &["a", "b"]), now + LINGER_PERIOD / 2);
        assert_eq!(former.next_deadline(), Some(now + LINGER_PERIOD));
        assert!(!former.prune(now + LINGER_PERIOD / 2));
        assert!(former.prune(now + LINGER_PERIOD));
        assert!(lingering(&former).is_empty() && former.next_deadline().is_none());
    }

    #[test]
    fn an_address_that_is_used_again_and_a_node_that_is_gone_do_not_linger() {
        let mut former = ReleasedAddresses::default();
        let now = Instant::now();
        former.update(&table(&[(2, "a"), (3, "b")], &["a", "b"]), now);
        former.update(&table(&[], &["a"]), now);
        assert_eq!(lingering(&former), [(2, "a".to_owned())], "b is gone");
        former.update(&table(&[(2, "c")], &["a", "c"]), now);
        assert!(lingering(&former).is_empty(), "it is c's now");
    }

    #[test]
    fn all_addresses_of_a_network_that_left_the_table_are_kept() {
        let mut former = ReleasedAddresses::default();
        let now = Instant::now();
        former.update(&table(&[(2, "a"), (3, "b")], &["a", "b"]), now);
        former.update(&Table { networks: vec![], ..table(&[], &["a", "b"]) }, now);
        assert_eq!(lingering(&former), [(2, "a".to_owned()), (3, "b".to_owned())]);
        assert!(former.addresses().all(|(_, _, owner)| owner.gateway == address(1)));
    }
}
