//! A hypothetical packet, and the values that nftables expressions load from it.

use std::net::IpAddr;

use super::Load;
use crate::table::Protocol;

/// The ephemeral source port of the hypothetical packet.
pub(super) const SOURCE_PORT: u16 = 49_999;
pub(super) const SYN: u8 = 0x02;
const ACK: u8 = 0x10;

/// A network interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Interface {
    /// The kernel's interface index.
    pub index: u32,
    /// The interface name, such as `eth0`.
    pub name: String,
}

/// A hypothetical packet to evaluate the rules against.
#[derive(Debug, Clone)]
pub struct Packet {
    /// Whether the packet is IPv6 rather than IPv4.
    pub is_ipv6: bool,
    /// The input interface.
    pub input: Interface,
    /// The output interface, if the packet is forwarded.
    pub output: Option<Interface>,
    /// The source address; `None` means any.
    pub source: Option<IpAddr>,
    /// The destination address; `None` means any.
    pub destination: Option<IpAddr>,
    /// The transport protocol.
    pub protocol: Protocol,
    /// The destination port.
    pub port: u16,
    /// `true` if the packet belongs to an established connection, `false` if it opens a new connection.
    pub is_reply: bool,
}

impl Packet {
    /// The packet's conntrack state, as a bit mask.
    pub(super) fn state(&self) -> u32 {
        if self.is_reply { 1 << 1 } else { 1 << 3 }
    }

    pub(super) fn tcp_flags(&self) -> u8 {
        if self.is_reply { ACK } else { SYN }
    }

    /// The bytes that `load` yields, if known. Keys are numbered as in `linux/netfilter/nf_tables.h`.
    pub(super) fn load(&self, load: Load) -> Option<Vec<u8>> {
        let protocol = if self.protocol == Protocol::Tcp { 6 } else { 17 };
        let name = |interface: Option<&Interface>| {
            let mut name = interface.map_or(Vec::new(), |interface| interface.name.clone().into_bytes());
            name.resize(16, 0);
            name
        };
        Some(match load {
            Load::Meta(4) => self.input.index.to_ne_bytes().into(),
            Load::Meta(5) => self.output.as_ref().map_or(0, |output| output.index).to_ne_bytes().into(),
            Load::Meta(6) => name(Some(&self.input)),
            Load::Meta(7) => name(self.output.as_ref()),
            Load::Meta(15) => vec![if self.is_ipv6 { 10 } else { 2 }],
            Load::Meta(16) => vec![protocol],
            // The packet type: unicast to this host.
            Load::Meta(19) => vec![0],
            Load::Conntrack(0) => self.state().to_ne_bytes().into(),
            // `ct status`: no bits are set for a new connection without NAT.
            Load::Conntrack(2) if !self.is_reply => vec![0; 4],
            Load::Payload { base, offset, length } => {
                let header = self.header(base, protocol);
                header.get(offset..offset.checked_add(length)?)?.iter().copied().collect::<Option<_>>()?
            }
            Load::Meta(_) | Load::Conntrack(_) => return None,
        })
    }

    /// The known bytes of the network (1) or transport (2) header.
    fn header(&self, base: u32, protocol: u8) -> [Option<u8>; 40] {
        let mut header = [None; 40];
        let mut put = |offset: usize, bytes: &[u8]| {
            header[offset..].iter_mut().zip(bytes).for_each(|(slot, byte)| *slot = Some(*byte));
        };
        let octets = |address: Option<IpAddr>| match address {
            Some(IpAddr::V4(address)) => address.octets().to_vec(),
            Some(IpAddr::V6(address)) => address.octets().to_vec(),
            None => Vec::new(),
        };
        if base == 1 {
            let [protocol_at, source_at, destination_at] =
                if self.is_ipv6 { [6, 8, 24] } else { [9, 12, 16] };
            put(protocol_at, &[protocol]);
            put(source_at, &octets(self.source));
            put(destination_at, &octets(self.destination));
        } else if base == 2 {
            put(0, &SOURCE_PORT.to_be_bytes());
            put(2, &self.port.to_be_bytes());
            if self.protocol == Protocol::Tcp {
                put(13, &[self.tcp_flags()]);
            }
        }
        header
    }
}
