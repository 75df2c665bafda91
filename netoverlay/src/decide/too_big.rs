//! Builds the ICMP "fragmentation needed" error for a packet that exceeds the path MTU. It carries that MTU, and comes
//! from the network's gateway address. Without it, the connection would hang.

use std::net::Ipv4Addr;

use super::segment::{checksum, write_ip_checksum};

const ICMP: u8 = 1;
const IP_HEADER_LEN: usize = 20;
const UNREACHABLE: u8 = 3;
const FRAGMENTATION_NEEDED: u8 = 4;
/// The number of bytes quoted after the packet's IP header: enough to identify its connection.
const QUOTED_BYTES: usize = 8;

/// Builds the ICMP error for the sender of `packet`. `None` if the packet is itself an ICMP error, a later fragment, or
/// malformed. Packets without the DF flag also get the error, because nodes never fragment.
pub fn build_icmp_error(packet: &[u8], gateway: Ipv4Addr, mtu: u16) -> Option<Vec<u8>> {
    let header: &[u8; IP_HEADER_LEN] = packet.first_chunk()?;
    let length = usize::from(header[0] & 15) * 4;
    let later_fragment = header[6] & 0x1f != 0 || header[7] != 0;
    let is_icmp_error = header[9] == ICMP && !matches!(packet.get(length), Some(0 | 8));
    if header[0] >> 4 != 4 || length < IP_HEADER_LEN || later_fragment || is_icmp_error {
        return None;
    }
    let quoted = &packet[..packet.len().min(length + QUOTED_BYTES)];
    let total = IP_HEADER_LEN + 8 + quoted.len();
    let mut report = vec![0; IP_HEADER_LEN + 8];
    report[0] = 0x45;
    report[2..4].copy_from_slice(&u16::try_from(total).ok()?.to_be_bytes());
    report[8] = 64;
    report[9] = ICMP;
    report[12..16].copy_from_slice(&gateway.octets());
    report[16..20].copy_from_slice(&header[12..16]);
    write_ip_checksum(&mut report[..IP_HEADER_LEN]);
    report[IP_HEADER_LEN] = UNREACHABLE;
    report[IP_HEADER_LEN + 1] = FRAGMENTATION_NEEDED;
    report[IP_HEADER_LEN + 6..IP_HEADER_LEN + 8].copy_from_slice(&mtu.to_be_bytes());
    report.extend_from_slice(quoted);
    let sum = checksum(&report[IP_HEADER_LEN..]);
    report[IP_HEADER_LEN + 2..IP_HEADER_LEN + 4].copy_from_slice(&sum.to_be_bytes());
    Some(report)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 50, 0, 1);

    fn packet(protocol: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let mut packet = vec![0; IP_HEADER_LEN];
        packet[0] = 0x45;
        packet[6] = flags;
        packet[9] = protocol;
        packet[12..20].copy_from_slice(&[10, 50, 0, 2, 10, 50, 0, 3]);
        packet.extend_from_slice(payload);
        packet
    }

    #[test]
    fn the_sender_learns_the_size_that_fits() {
        let sent = packet(6, 0x40, &[7; 1380]);
        let report = build_icmp_error(&sent, GATEWAY, 1156).unwrap();
        assert_eq!(report[12..20], [10, 50, 0, 1, 10, 50, 0, 2]);
        assert_eq!(report[20..22], [UNREACHABLE, FRAGMENTATION_NEEDED]);
        assert_eq!(report[26..28], 1156u16.to_be_bytes());
        assert_eq!(report[28..], sent[..28]);
        assert_eq!((checksum(&report[..20]), checksum(&report[20..])), (0, 0), "both checksums are sound");
    }

    #[test]
    fn only_later_fragments_and_icmp_errors_get_no_reply() {
        assert!(
            build_icmp_error(&packet(17, 0x20, &[7; 1380]), GATEWAY, 1156).is_some(),
            "the first fragment is"
        );
        assert_eq!(build_icmp_error(&packet(ICMP, 0x40, &[3; 100]), GATEWAY, 1156), None);
        assert!(build_icmp_error(&packet(ICMP, 0x40, &[8; 1380]), GATEWAY, 1156).is_some(), "a ping is");
        let mut fragment = packet(17, 0x40, &[7; 1380]);
        fragment[7] = 9;
        assert_eq!(build_icmp_error(&fragment, GATEWAY, 1156), None);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..120)) {
            let _ = build_icmp_error(&bytes, GATEWAY, 1156);
        }
    }
}
