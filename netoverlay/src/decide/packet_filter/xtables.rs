//! The common match extensions that `iptables-nft` embeds in nftables rules. Their layouts are those of the
//! kernel's headers `linux/netfilter/xt_*.h`.

use super::{Packet, packet::SOURCE_PORT};

/// Whether the extension matches the packet; `None` if that is not known.
pub(super) fn matches(name: &str, revision: u32, info: &[u8], packet: &Packet) -> Option<bool> {
    let byte = |at: usize| info.get(at).copied();
    let read_u16 = |at: usize| Some(u16::from_ne_bytes([byte(at)?, byte(at + 1)?]));
    let ports = |inverted: u8| {
        let source = (read_u16(0)?..=read_u16(2)?).contains(&SOURCE_PORT) != (inverted & 1 != 0);
        let destination = (read_u16(4)?..=read_u16(6)?).contains(&packet.port) != (inverted & 2 != 0);
        Some(source && destination)
    };
    match (name, revision) {
        ("comment", _) => Some(true),
        ("state", 0) => Some(u32::from_ne_bytes(*info.first_chunk()?) & packet.state() != 0),
        // Supported only if the match tests nothing but the connection state.
        ("conntrack", 2 | 3) if read_u16(146)? & 0x1fff == 1 => {
            Some((u32::from(read_u16(150)?) & packet.state() != 0) != (read_u16(148)? & 1 != 0))
        }
        ("udp", 0) => ports(byte(8)?),
        // Supported only if the match tests no TCP option.
        ("tcp", 0) if byte(8)? == 0 => {
            let flags = (packet.tcp_flags() & byte(9)? == byte(10)?) != (byte(11)? & 4 != 0);
            Some(ports(byte(11)?)? && flags)
        }
        ("multiport", 1) => {
            let tested: &[u16] = match byte(0)? {
                0 => &[SOURCE_PORT],
                1 => &[packet.port],
                _ => &[SOURCE_PORT, packet.port],
            };
            let mut index = 0;
            let mut found = false;
            while index < usize::from(byte(1)?) {
                let last = index + usize::from(byte(32 + index)? != 0);
                let range = read_u16(2 + 2 * index)?..=read_u16(2 + 2 * last)?;
                found |= tested.iter().any(|port| range.contains(port));
                index = last + 1;
            }
            Some(found != (byte(47)? != 0))
        }
        _ => None,
    }
}
