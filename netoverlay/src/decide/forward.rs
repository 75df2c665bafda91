//! Packet routing. An outgoing packet goes to the node that owns its destination address. An incoming packet is
//! delivered only if the sending node owns its source address and this node owns its destination. All other packets
//! are dropped, and counted by reason.

use std::{
    collections::BTreeSet,
    fmt,
    net::{Ipv4Addr, SocketAddr},
};

use super::{fast::FastMap, released_addresses::ReleasedAddresses};
use crate::table::{NetworkId, NodeId, Table};

/// Position of a peer in [`Routes::peers`]; valid for that table only.
pub type Slot = u32;

/// The owner of an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Owner {
    Local,
    Peer(Slot),
}

#[derive(Debug, Clone)]
struct NetworkRoutes {
    gateway: Ipv4Addr,
    owners: FastMap<Ipv4Addr, Owner>,
    /// The peers that run a task on this network.
    members: BTreeSet<Slot>,
}

impl NetworkRoutes {
    fn new(gateway: Ipv4Addr) -> Self {
        Self { gateway, owners: FastMap::default(), members: BTreeSet::new() }
    }
}

/// The overlay table, indexed for per-packet route lookups.
#[derive(Debug, Clone, Default)]
pub struct Routes {
    /// All nodes but this one, sorted by id.
    pub peers: Vec<(NodeId, SocketAddr)>,
    nets: FastMap<NetworkId, NetworkRoutes>,
}

/// The reason why a packet was dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(usize)]
pub enum DropReason {
    /// The packet is not a complete IPv4 packet.
    Malformed,
    /// The network is not in this node's table.
    UnknownNetwork,
    /// No endpoint has the destination address.
    NoRoute,
    /// A packet from this node whose source is not one of its own endpoints.
    ForeignSource,
    /// A packet from a peer whose source is not one of that peer's endpoints.
    Spoofed,
    /// A packet from a peer for an address that is not on this node.
    NotHere,
    /// Too many packets are queued for a peer that is disconnected or unresponsive.
    PeerDown,
    /// An encrypted packet that fails authentication, is a replay, or uses a key from before a restart.
    Forged,
    /// The packet exceeds the path MTU to the peer.
    TooBig,
    /// The write to the device failed.
    Device,
}

impl DropReason {
    /// All drop reasons, in discriminant order.
    pub const ALL: [Self; 10] = [
        Self::Malformed,
        Self::UnknownNetwork,
        Self::NoRoute,
        Self::ForeignSource,
        Self::Spoofed,
        Self::NotHere,
        Self::PeerDown,
        Self::Forged,
        Self::TooBig,
        Self::Device,
    ];
}

impl fmt::Display for DropReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Malformed => "malformed",
            Self::UnknownNetwork => "unknown network",
            Self::NoRoute => "no route",
            Self::ForeignSource => "foreign source",
            Self::Spoofed => "spoofed source",
            Self::NotHere => "not here",
            Self::PeerDown => "peer down",
            Self::Forged => "not genuine",
            Self::TooBig => "too big",
            Self::Device => "device",
        })
    }
}

impl Routes {
    /// Compiles `table` from the perspective of the node `local_node`.
    pub fn new(table: &Table, local_node: &NodeId) -> Self {
        let mut peers: Vec<_> = table
            .nodes
            .iter()
            .filter(|node| node.id != *local_node)
            .map(|node| (node.id.clone(), node.underlay))
            .collect();
        peers.sort();
        let nets =
            table.networks.iter().map(|network| (network.id, NetworkRoutes::new(network.gateway))).collect();
        let mut routes = Self { peers, nets };
        for endpoint in &table.endpoints {
            let owner = routes.owner(&endpoint.node, local_node);
            if let (Some(owner), Some(net)) = (owner, routes.nets.get_mut(&endpoint.network)) {
                net.owners.insert(endpoint.address, owner);
                if let Owner::Peer(slot) = owner {
                    net.members.insert(slot);
                }
            }
        }
        routes
    }

    /// Adds routes for recently released addresses, unless they have been reassigned to another task.
    pub fn add_released(&mut self, released: &ReleasedAddresses, local_node: &NodeId) {
        for (network, address, previous) in released.addresses() {
            let Some(owner) = self.owner(&previous.node, local_node) else { continue };
            let net = self.nets.entry(network).or_insert_with(|| NetworkRoutes::new(previous.gateway));
            net.owners.entry(address).or_insert(owner);
        }
    }

    fn owner(&self, node: &NodeId, local_node: &NodeId) -> Option<Owner> {
        if node == local_node {
            return Some(Owner::Local);
        }
        let index = self.peers.binary_search_by(|(peer, _)| peer.cmp(node)).ok()?;
        Slot::try_from(index).ok().map(Owner::Peer)
    }

    /// The gateway of `network`.
    pub fn gateway(&self, network: NetworkId) -> Option<Ipv4Addr> {
        self.nets.get(&network).map(|net| net.gateway)
    }

    /// The peer an outgoing packet goes to.
    pub fn route_outgoing(&self, network: NetworkId, packet: &[u8]) -> Result<Slot, DropReason> {
        self.route_outgoing_by_headers(network, packet, packet.len())
    }

    /// Like [`Routes::route_outgoing`], but `packet` need only contain the headers. `length` is the full packet length.
    pub fn route_outgoing_by_headers(
        &self,
        network: NetworkId,
        packet: &[u8],
        length: usize,
    ) -> Result<Slot, DropReason> {
        let (source, destination) = parse_addresses(packet, length)?;
        let net = self.nets.get(&network).ok_or(DropReason::UnknownNetwork)?;
        let from_here =
            net.owners.get(&source) == Some(&Owner::Local) || source == net.gateway && is_icmp_error(packet);
        if !from_here {
            return Err(DropReason::ForeignSource);
        }
        match net.owners.get(&destination) {
            Some(Owner::Peer(slot)) => Ok(*slot),
            Some(Owner::Local) | None => Err(DropReason::NoRoute),
        }
    }

    /// Whether a packet from `peer` may enter `network` here.
    ///
    /// The network's gateway address is the same on all nodes. Any peer with a task on the network can use it as a
    /// source, but only for ICMP errors.
    pub fn check_incoming(&self, network: NetworkId, peer: Slot, packet: &[u8]) -> Result<(), DropReason> {
        let (source, destination) = parse_addresses(packet, packet.len())?;
        let net = self.nets.get(&network).ok_or(DropReason::UnknownNetwork)?;
        let genuine = net.owners.get(&source) == Some(&Owner::Peer(peer))
            || source == net.gateway && net.members.contains(&peer) && is_icmp_error(packet);
        if !genuine {
            return Err(DropReason::Spoofed);
        }
        if net.owners.get(&destination) != Some(&Owner::Local) {
            return Err(DropReason::NotHere);
        }
        Ok(())
    }
}

/// Parses the source and destination addresses. `packet` can end after its headers; `total_len` is its full length.
fn parse_addresses(packet: &[u8], total_len: usize) -> Result<(Ipv4Addr, Ipv4Addr), DropReason> {
    let header: &[u8; 20] = packet.first_chunk().ok_or(DropReason::Malformed)?;
    let header_length = usize::from(header[0] & 15) * 4;
    let length = usize::from(u16::from_be_bytes([header[2], header[3]]));
    if header[0] >> 4 != 4 || header_length < 20 || length < header_length || length != total_len {
        return Err(DropReason::Malformed);
    }
    let address = |at: usize| Ipv4Addr::new(header[at], header[at + 1], header[at + 2], header[at + 3]);
    Ok((address(12), address(16)))
}

fn is_icmp_error(packet: &[u8]) -> bool {
    let header_length = usize::from(packet[0] & 15) * 4;
    let first_fragment = packet[6] & 0x1f == 0 && packet[7] == 0;
    packet[9] == 1 && first_fragment && matches!(packet.get(header_length), Some(3 | 11 | 12))
}
