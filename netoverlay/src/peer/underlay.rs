//! The maximum packet size between two nodes, according to this node's own link.

use std::net::{IpAddr, SocketAddr};

use crate::{
    decide::datagram::HEADER_LEN,
    device::{
        link::{Links, default_source_address},
        netns::Netns,
    },
};

/// The Ethernet MTU, in bytes.
const ETHERNET_MTU: u32 = 1500;
/// The upper bound on a link's MTU, in bytes: the jumbo frame size. The loopback and some fabrics report larger MTUs,
/// which are not trusted.
const JUMBO_MTU: u32 = 9000;
/// The UDP payload size that every QUIC path must support (RFC 9000, section 14), in bytes.
const PAYLOAD_MIN: u32 = 1200;
/// The combined size of the IP and UDP headers, for IPv4 and for IPv6, in bytes.
const UDP_IPV4_OVERHEAD: u32 = 28;
const UDP_IPV6_OVERHEAD: u32 = 48;
/// The overhead of QUIC in a datagram, with the connection ids that are used here, in bytes.
const QUIC_OVERHEAD: u32 = 38;

/// The size limits for packets between nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Underlay {
    payload: u16,
}

impl Underlay {
    /// Derives the limits from the link that has `address`, in the calling thread's network namespace. If no link has
    /// the address, the machine is behind NAT, and the link with the default route is used.
    pub async fn for_address(address: IpAddr) -> Self {
        let mut mtu = link_mtu(address).await;
        if let (None, Ok(address)) = (mtu, default_source_address(address.is_ipv4())) {
            mtu = link_mtu(address).await;
        }
        Self::with_mtu(mtu.unwrap_or(ETHERNET_MTU), address)
    }

    /// Derives the limits from a link's MTU, clamped between QUIC's minimum and the jumbo frame size.
    pub fn with_mtu(mtu: u32, address: IpAddr) -> Self {
        let udp = if address.is_ipv4() { UDP_IPV4_OVERHEAD } else { UDP_IPV6_OVERHEAD };
        let payload = (mtu.min(JUMBO_MTU).saturating_sub(udp)).max(PAYLOAD_MIN);
        Self { payload: u16::try_from(payload).expect("the jumbo frame size fits in a u16") }
    }

    /// The largest UDP payload, in bytes.
    pub fn payload_max(self) -> u16 {
        self.payload
    }

    /// The size of the largest container packet that fits into one overlay datagram, in bytes.
    pub fn packet_max(self) -> u16 {
        self.payload - QUIC_OVERHEAD as u16 - HEADER_LEN as u16
    }
}

/// The MTU of the link that has `address`.
async fn link_mtu(address: IpAddr) -> Option<u32> {
    let links = nix::ifaddrs::getifaddrs().ok()?;
    let link = links.into_iter().find(|link| {
        let link_address = link.address.as_ref().and_then(|link_address| {
            let v4 = link_address.as_sockaddr_in().map(|link_address| SocketAddr::V4((*link_address).into()));
            v4.or_else(|| {
                link_address.as_sockaddr_in6().map(|link_address| SocketAddr::V6((*link_address).into()))
            })
        });
        link_address.is_some_and(|link_address| link_address.ip() == address)
    })?;
    // Strip the suffix of an address label such as `eth0:1` to get the link's name.
    let name = link.interface_name.split(':').next()?;
    let links = Links::open(&Netns::current().ok()?).ok()?;
    links.get(name).await.ok().map(|link| link.mtu)
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};

    use super::*;

    #[test]
    fn packets_of_containers_fit_the_nodes_links() {
        let v4 = Ipv4Addr::LOCALHOST.into();
        let v6 = Ipv6Addr::LOCALHOST.into();
        for (mtu, address, packet) in [
            (1500, v4, 1430),
            (1500, v6, 1410),
            (1460, v4, 1390),
            (9000, v4, 8930),
            (65_536, v4, 8930),
            (576, v4, 1158),
        ] {
            assert_eq!(Underlay::with_mtu(mtu, address).packet_max(), packet, "{mtu} bytes, {address}");
        }
    }

    #[tokio::test]
    async fn a_link_is_found_by_its_address() {
        let loopback = Links::open(&Netns::current().unwrap()).unwrap().get("lo").await.unwrap();
        assert_eq!(link_mtu(Ipv4Addr::LOCALHOST.into()).await, Some(loopback.mtu));
        assert_eq!(link_mtu(Ipv4Addr::new(192, 0, 2, 1).into()).await, None);
    }
}
