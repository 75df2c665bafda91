//! The host's interfaces, and the IPv4 subnets that it can reach without a default route.

use std::{
    collections::BTreeMap,
    fmt,
    net::{IpAddr, Ipv4Addr},
};

use crate::{
    device::{
        Result,
        link::{Link, Links},
        netns::Netns,
    },
    network::uplink::is_uplink,
};

/// The routing table of the host's own and broadcast addresses.
const LOCAL_TABLE: u32 = 255;

/// An IPv4 subnet that is in use on or behind the host.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subnet {
    /// The network address.
    pub address: Ipv4Addr,
    /// The prefix length, in bits.
    pub prefix_len: u8,
    /// The interface that leads to the subnet, if there is exactly one.
    pub interface: Option<String>,
}

impl fmt::Display for Subnet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.prefix_len)
    }
}

/// The subnets of the host's addresses and of the routes in all its tables, sorted and unique. Left out are default
/// routes (also the pairs of /1 routes that VPNs use), loopback, multicast, and the overlay's own uplinks.
pub async fn subnets() -> Result<Vec<Subnet>> {
    let links = Links::open(&Netns::current()?)?;
    let mut found = Vec::new();
    for Interface { link, addresses } in list(&links).await? {
        found.extend(addresses.into_iter().map(|address| (address, Some(link.name.clone()))));
    }
    for route in links.routes(false, None).await? {
        if route.table != Some(LOCAL_TABLE) {
            found.extend(route.destination.map(|destination| (destination, route.dev)));
        }
    }
    let mut subnets = BTreeMap::new();
    for (destination, interface) in found {
        let (IpAddr::V4(address), prefix_len @ 2..=32) = destination else { continue };
        if !address.is_loopback() && !address.is_multicast() && !interface.as_deref().is_some_and(is_uplink) {
            let first = Ipv4Addr::from(u32::from(address) & (u32::MAX << (32 - prefix_len)));
            subnets.entry((first, prefix_len)).or_insert(interface);
        }
    }
    let subnet = |((address, prefix_len), interface)| Subnet { address, prefix_len, interface };
    Ok(subnets.into_iter().map(subnet).collect())
}

/// A link with its addresses and their prefix lengths.
#[derive(Debug, Clone)]
pub(super) struct Interface {
    pub link: Link,
    pub addresses: Vec<(IpAddr, u8)>,
}

impl Interface {
    pub fn has_address(&self, address: IpAddr) -> bool {
        self.addresses.iter().any(|(assigned, _)| *assigned == address)
    }

    pub fn is_uplink(&self) -> bool {
        is_uplink(&self.link.name)
    }

    /// Whether the interface connects the host to an IPv4 network other than the overlay's.
    pub fn is_external(&self) -> bool {
        self.link.name != "lo"
            && !self.is_uplink()
            && self.addresses.iter().any(|(assigned, _)| assigned.is_ipv4())
    }
}

pub(super) async fn list(links: &Links) -> Result<Vec<Interface>> {
    let mut addresses = links.all_addresses().await?;
    let to_interface =
        |link: Link| Interface { addresses: addresses.remove(&link.index).unwrap_or_default(), link };
    Ok(links.list().await?.into_iter().map(to_interface).collect())
}
