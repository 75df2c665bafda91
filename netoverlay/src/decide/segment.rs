//! Segmentation and coalescing (GSO and GRO). The kernel hands over TCP and UDP packets of up to 64 KiB
//! ("super-packets") with a virtio header; [`split`] segments them to the network's MTU, and [`Coalescer`] merges
//! incoming segments back into super-packets. Payload checksums stay partial throughout: authenticated encryption
//! protects them on the wire, and the kernel completes them where a packet leaves for a real network.

/// Length of the virtio header before each packet of the device, in bytes.
pub const VIRTIO_HEADER_LEN: usize = 10;
/// Flag: the transport checksum covers the pseudo header only.
pub const FLAG_PARTIAL_CHECKSUM: u8 = 1;
/// Longest header this module copies: IPv4 without options and TCP with all of them, in bytes.
const COALESCED_HEADER_BYTES_MAX: usize = 80;
/// The maximum header length of a packet to segment: IPv4 and TCP with all their options, in bytes.
pub const HEADERS_MAX: usize = 120;
/// The maximum number of packets that are coalesced into one.
const COALESCED_MAX: usize = 64;

const NEEDS_CSUM: u8 = 1;
const GSO_NONE: u8 = 0;
const GSO_TCPV4: u8 = 1;
const GSO_UDP_L4: u8 = 5;
const TCP: u8 = 6;
const UDP: u8 = 17;
const PSH: u8 = 0x08;
const FIN: u8 = 0x01;
const CWR: u8 = 0x80;
const ACK: u8 = 0x10;

/// The device delivered a packet that this module cannot parse.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not a complete IPv4 packet with a valid virtio header")]
pub struct Malformed;

/// Where the headers of an IPv4 packet end.
struct Layout {
    /// Length of the IP header.
    ip: usize,
    /// Length of the IP and transport headers.
    headers_len: usize,
    protocol: u8,
}

impl Layout {
    fn parse(packet: &[u8]) -> Option<Self> {
        let first = *packet.first()?;
        let ip = usize::from(first & 15) * 4;
        if first >> 4 != 4 || ip < 20 || packet.len() < ip {
            return None;
        }
        let protocol = packet[9];
        let headers_len = match protocol {
            TCP => ip + usize::from(packet.get(ip + 12)? >> 4) * 4,
            UDP => ip + 8,
            _ => ip,
        };
        let len_min = if protocol == TCP { ip + 20 } else { headers_len };
        (headers_len >= len_min && packet.len() >= headers_len).then_some(Self { ip, headers_len, protocol })
    }
}

/// The headers of a GSO super-packet, used as the template for its segments' headers.
#[derive(Debug, Clone, Copy)]
pub struct Headers<'p> {
    bytes: &'p [u8],
    /// Length of the IP header.
    ip: usize,
    protocol: u8,
    size: usize,
}

/// The header length and segment size of a GSO super-packet, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentSizes {
    /// The length of the IP and transport headers.
    pub headers: usize,
    /// The payload length of each segment; the last segment can be shorter.
    pub size: usize,
}

impl<'p> Headers<'p> {
    /// Reads the headers that follow a packet's virtio header; `None` if the packet needs no segmentation. The
    /// payload may be missing.
    pub fn parse(virtio: &[u8; VIRTIO_HEADER_LEN], packet: &'p [u8]) -> Result<Option<Self>, Malformed> {
        let expected_protocol = match virtio[1] & 0x7f {
            GSO_NONE => return Ok(None),
            GSO_TCPV4 => TCP,
            GSO_UDP_L4 => UDP,
            _ => return Err(Malformed),
        };
        let layout = Layout::parse(packet).ok_or(Malformed)?;
        let size = usize::from(u16::from_ne_bytes([virtio[4], virtio[5]]));
        let is_valid = layout.protocol == expected_protocol
            && size != 0
            && layout.headers_len <= HEADERS_MAX
            && layout.headers_len + size <= usize::from(u16::MAX);
        let headers =
            Self { bytes: &packet[..layout.headers_len], ip: layout.ip, protocol: expected_protocol, size };
        if is_valid { Ok(Some(headers)) } else { Err(Malformed) }
    }

    /// The header length and the payload size per segment.
    pub fn sizes(&self) -> SegmentSizes {
        SegmentSizes { headers: self.bytes.len(), size: self.size }
    }

    /// Writes the headers of the segment with this index and payload length.
    pub fn write(&self, index: usize, part: usize, is_last: bool, into: &mut [u8]) {
        into.copy_from_slice(self.bytes);
        let transport = low16(into.len() - self.ip + part);
        let id = u16::from_be_bytes([into[4], into[5]]);
        write_u16_be(into, 2, low16(self.ip) + transport);
        write_u16_be(into, 4, id.wrapping_add(low16(index)));
        write_ip_checksum(&mut into[..self.ip]);
        let pseudo = pseudo_header_sum(into, self.protocol, transport);
        let l4 = &mut into[self.ip..];
        if self.protocol == TCP {
            let sequence = u32::from_be_bytes([l4[4], l4[5], l4[6], l4[7]]);
            let advance = (index * self.size) as u32;
            l4[4..8].copy_from_slice(&sequence.wrapping_add(advance).to_be_bytes());
            if !is_last {
                l4[13] &= !(FIN | PSH);
            }
            if index != 0 {
                l4[13] &= !CWR;
            }
            write_u16_be(l4, 16, pseudo);
        } else {
            write_u16_be(l4, 4, transport);
            write_u16_be(l4, 6, pseudo);
        }
    }
}

/// Splits one read from the device (a virtio header and a packet) into segments of the size in that header.
/// `emit` receives each segment's flags ([`FLAG_PARTIAL_CHECKSUM`] or 0), headers and payload.
pub fn split(read: &[u8], mut emit: impl FnMut(u8, &[u8], &[u8])) -> Result<(), Malformed> {
    let (virtio, packet) = read.split_first_chunk().ok_or(Malformed)?;
    let Some(headers) = Headers::parse(virtio, packet)? else {
        if packet.is_empty() {
            return Err(Malformed);
        }
        emit(virtio[0] & NEEDS_CSUM, packet, &[]);
        return Ok(());
    };
    let SegmentSizes { headers: length, size } = headers.sizes();
    let payload = &packet[length..];
    let count = payload.len().div_ceil(size);
    let mut copy = [0; HEADERS_MAX];
    let copy = &mut copy[..length];
    for (index, part) in payload.chunks(size).enumerate() {
        headers.write(index, part.len(), index + 1 == count, copy);
        emit(FLAG_PARTIAL_CHECKSUM, copy, part);
    }
    Ok(())
}

/// Coalesces consecutive packets of one flow into super-packets for the device, preserving their order.
#[derive(Debug)]
pub struct Coalescer<'p> {
    header: [u8; VIRTIO_HEADER_LEN + COALESCED_HEADER_BYTES_MAX],
    /// Length of the headers of the packet being built, virtio excluded.
    headers: usize,
    parts: Vec<&'p [u8]>,
    /// Payload length of all parts but the last, in bytes.
    size: usize,
    total: usize,
    /// The TCP sequence number that the next segment must have to be coalesced.
    sequence: u32,
}

impl Default for Coalescer<'_> {
    fn default() -> Self {
        Self {
            header: [0; VIRTIO_HEADER_LEN + COALESCED_HEADER_BYTES_MAX],
            headers: 0,
            parts: Vec::new(),
            size: 0,
            total: 0,
            sequence: 0,
        }
    }
}

impl<'p> Coalescer<'p> {
    /// Takes one packet with its flags. Completed packets go to `write`: first the virtio header with the
    /// packet's own headers, then the parts of its payload.
    pub fn push(&mut self, flags: u8, packet: &'p [u8], mut write: impl FnMut(&[u8], &[&[u8]])) {
        let Some((headers, tcp)) = coalescable_header(flags, packet) else {
            self.flush(&mut write);
            write(&virtio_header_for(flags, packet), &[packet]);
            return;
        };
        let (head, payload) = packet.split_at(headers);
        if !self.parts.is_empty() {
            if self.can_append(head, payload, tcp) {
                self.parts.push(payload);
                self.total += payload.len();
                self.sequence = self.sequence.wrapping_add(len_u32(payload));
                let pushed = tcp && head[33] & PSH != 0;
                if pushed {
                    self.header[VIRTIO_HEADER_LEN + 33] |= PSH;
                }
                if pushed || payload.len() < self.size || self.parts.len() == COALESCED_MAX {
                    self.flush(&mut write);
                }
                return;
            }
            self.flush(&mut write);
        }
        self.header[VIRTIO_HEADER_LEN..VIRTIO_HEADER_LEN + headers].copy_from_slice(head);
        self.headers = headers;
        self.parts.push(payload);
        self.size = payload.len();
        self.total = payload.len();
        if tcp {
            let sequence = u32::from_be_bytes([head[24], head[25], head[26], head[27]]);
            self.sequence = sequence.wrapping_add(len_u32(payload));
            if head[33] & PSH != 0 {
                self.flush(&mut write);
            }
        }
    }

    /// Writes the packet being built.
    pub fn flush(&mut self, mut write: impl FnMut(&[u8], &[&[u8]])) {
        if self.parts.is_empty() {
            return;
        }
        let (virtio, head) = self.header[..VIRTIO_HEADER_LEN + self.headers].split_at_mut(VIRTIO_HEADER_LEN);
        let tcp = head[9] == TCP;
        virtio.copy_from_slice(&partial_checksum_virtio_header(20, tcp));
        if self.parts.len() > 1 {
            virtio[1] = if tcp { GSO_TCPV4 } else { GSO_UDP_L4 };
            virtio[2..4].copy_from_slice(&low16(self.headers).to_ne_bytes());
            virtio[4..6].copy_from_slice(&low16(self.size).to_ne_bytes());
            let transport = low16(self.headers - 20 + self.total);
            write_u16_be(head, 2, transport + 20);
            write_ip_checksum(&mut head[..20]);
            let pseudo = pseudo_header_sum(head, head[9], transport);
            if tcp {
                write_u16_be(head, 36, pseudo);
            } else {
                write_u16_be(head, 24, transport);
                write_u16_be(head, 26, pseudo);
            }
        }
        write(&self.header[..VIRTIO_HEADER_LEN + self.headers], &self.parts);
        self.parts.clear();
    }

    fn can_append(&self, head: &[u8], payload: &[u8], tcp: bool) -> bool {
        let first = &self.header[VIRTIO_HEADER_LEN..VIRTIO_HEADER_LEN + self.headers];
        let same_flow = self.headers == head.len()
            && first[9] == head[9]
            && first[1] == head[1]
            && first[6] == head[6]
            && first[8] == head[8]
            && first[12..24] == head[12..24];
        let fits =
            payload.len() <= self.size && self.headers + self.total + payload.len() <= usize::from(u16::MAX);
        // Compare sequence numbers last, once both packets are known to be TCP: a container can interleave TCP and
        // UDP packets.
        let in_sequence = || {
            !tcp || head[24..28] == self.sequence.to_be_bytes()
                && first[28..32] == head[28..32]
                && first[34..36] == head[34..36]
                && first[38..] == head[38..]
        };
        same_flow && fits && in_sequence()
    }
}

/// Returns the header length and whether the protocol is TCP, or `None` if the packet cannot be coalesced. Coalescing
/// needs unfragmented IPv4 without options, UDP or plain TCP data, and a partial checksum.
fn coalescable_header(flags: u8, packet: &[u8]) -> Option<(usize, bool)> {
    let is_simple = flags & FLAG_PARTIAL_CHECKSUM != 0
        && packet.len() > 28
        && packet[0] == 0x45
        && packet[6] & 0x3f == 0
        && packet[7] == 0
        && usize::from(u16::from_be_bytes([packet[2], packet[3]])) == packet.len();
    if !is_simple {
        return None;
    }
    let layout = Layout::parse(packet)?;
    let tcp = match layout.protocol {
        TCP if packet[33] & !PSH == ACK => true,
        UDP if usize::from(u16::from_be_bytes([packet[24], packet[25]])) == packet.len() - 20 => false,
        _ => return None,
    };
    (layout.headers_len <= COALESCED_HEADER_BYTES_MAX && packet.len() > layout.headers_len)
        .then_some((layout.headers_len, tcp))
}

/// The virtio header for a single packet.
fn virtio_header_for(flags: u8, packet: &[u8]) -> [u8; VIRTIO_HEADER_LEN] {
    match Layout::parse(packet) {
        Some(layout) if flags & FLAG_PARTIAL_CHECKSUM != 0 && matches!(layout.protocol, TCP | UDP) => {
            partial_checksum_virtio_header(layout.ip, layout.protocol == TCP)
        }
        _ => [0; VIRTIO_HEADER_LEN],
    }
}

fn partial_checksum_virtio_header(ip: usize, tcp: bool) -> [u8; VIRTIO_HEADER_LEN] {
    let mut virtio = [0; VIRTIO_HEADER_LEN];
    virtio[0] = NEEDS_CSUM;
    virtio[6..8].copy_from_slice(&low16(ip).to_ne_bytes());
    virtio[8..10].copy_from_slice(&(if tcp { 16u16 } else { 6 }).to_ne_bytes());
    virtio
}

fn write_u16_be(bytes: &mut [u8], at: usize, value: u16) {
    bytes[at..at + 2].copy_from_slice(&value.to_be_bytes());
}

fn len_u32(bytes: &[u8]) -> u32 {
    u32::try_from(bytes.len()).expect("a packet is shorter than 64 KiB")
}

/// The low 16 bits, for values that count modulo 65536 or are known to be smaller.
fn low16(value: usize) -> u16 {
    (value & 0xffff) as u16
}

fn checksum_sum(bytes: &[u8], start: u32) -> u32 {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let sum = pairs.iter().fold(start, |sum, pair| sum + u32::from(u16::from_be_bytes(*pair)));
    rest.first().map_or(sum, |last| sum + (u32::from(*last) << 8))
}

fn fold_checksum(mut sum: u32) -> u16 {
    while sum >> 16 != 0 {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    low16(sum as usize)
}

/// The internet checksum of `bytes`; 0 if they include their correct checksum.
pub(super) fn checksum(bytes: &[u8]) -> u16 {
    !fold_checksum(checksum_sum(bytes, 0))
}

/// Writes the checksum of an IPv4 header.
pub(super) fn write_ip_checksum(header: &mut [u8]) {
    write_u16_be(header, 10, 0);
    let checksum = checksum(header);
    write_u16_be(header, 10, checksum);
}

fn pseudo_header_sum(header: &[u8], protocol: u8, length: u16) -> u16 {
    fold_checksum(checksum_sum(&header[12..20], u32::from(protocol) + u32::from(length)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A super-packet as the kernel hands it over.
    fn super_packet(tcp: bool, options: usize, size: u16, flags: u8, payload: &[u8]) -> Vec<u8> {
        let l4 = if tcp { 20 + options * 4 } else { 8 };
        let mut packet = vec![0; 20 + l4];
        packet[0] = 0x45;
        packet[8] = 64;
        packet[9] = if tcp { TCP } else { UDP };
        packet[12..20].copy_from_slice(&[10, 50, 0, 2, 10, 50, 0, 3]);
        packet[20..24].copy_from_slice(&[0x12, 0x34, 0x00, 0x50]);
        if tcp {
            packet[24..28].copy_from_slice(&0xffff_f000u32.to_be_bytes());
            packet[32] = ((l4 / 4) as u8) << 4;
            packet[33] = flags;
            packet[40..].fill(1);
        } else {
            write_u16_be(&mut packet, 24, (8 + payload.len()) as u16);
        }
        packet.extend_from_slice(payload);
        let length = packet.len() as u16;
        write_u16_be(&mut packet, 2, length);
        write_ip_checksum(&mut packet[..20]);
        let pseudo = pseudo_header_sum(&packet, packet[9], length - 20);
        write_u16_be(&mut packet, if tcp { 36 } else { 26 }, pseudo);
        let mut read = partial_checksum_virtio_header(20, tcp).to_vec();
        if payload.len() > usize::from(size) {
            read[1] = if tcp { GSO_TCPV4 } else { GSO_UDP_L4 };
            read[2..4].copy_from_slice(&((20 + l4) as u16).to_ne_bytes());
            read[4..6].copy_from_slice(&size.to_ne_bytes());
        }
        read.extend_from_slice(&packet);
        read
    }

    fn cut(read: &[u8]) -> Vec<(u8, Vec<u8>)> {
        let mut packets = vec![];
        split(read, |flags, head, payload| packets.push((flags, [head, payload].concat()))).unwrap();
        packets
    }

    fn join(packets: &[(u8, Vec<u8>)]) -> Vec<Vec<u8>> {
        let mut written = vec![];
        let mut coalescer = Coalescer::default();
        let mut write = |head: &[u8], parts: &[&[u8]]| written.push([head, &parts.concat()].concat());
        for (flags, packet) in packets {
            coalescer.push(*flags, packet, &mut write);
        }
        coalescer.flush(&mut write);
        written
    }

    #[test]
    fn kinds_of_packets_do_not_mix() {
        let udp = cut(&super_packet(false, 0, 1348, 0, &[1; 100])).remove(0);
        let mut tcp = cut(&super_packet(true, 0, 1348, ACK, &[2; 100])).remove(0);
        // The sequence number that would come next, if UDP had one.
        tcp.1[24..28].fill(0);
        let packets = [udp.clone(), tcp.clone(), udp.clone()];
        let joined = join(&packets);
        assert_eq!(joined.len(), 3);
        assert!(joined.iter().zip(&packets).all(|(joined, packet)| joined.ends_with(&packet.1[40..])));
    }

    #[test]
    fn every_segment_has_a_valid_ip_header_and_a_partial_checksum() {
        let read = super_packet(true, 3, 1348, ACK | PSH, &[7; 5000]);
        let packets = cut(&read);
        assert_eq!(packets.len(), 4);
        for (flags, packet) in &packets {
            assert_eq!(*flags, FLAG_PARTIAL_CHECKSUM);
            assert_eq!(fold_checksum(checksum_sum(&packet[..20], 0)), 0xffff);
            assert_eq!(usize::from(u16::from_be_bytes([packet[2], packet[3]])), packet.len());
            let pseudo = pseudo_header_sum(packet, TCP, (packet.len() - 20) as u16);
            assert_eq!(packet[36..38], pseudo.to_be_bytes());
        }
        assert_eq!(packets[0].1[33] & PSH, 0);
        assert_ne!(packets[3].1[33] & PSH, 0, "only the last piece is pushed");
    }

    #[test]
    fn other_flows_and_gaps_are_not_coalesced() {
        let one = cut(&super_packet(true, 0, 1000, ACK, &[1; 2000]));
        let mut other = one.clone();
        other[1].1[20] ^= 1;
        assert_eq!(join(&other).len(), 2, "another port");
        let mut gap = one.clone();
        gap[1].1[27] ^= 1;
        assert_eq!(join(&gap).len(), 2, "another sequence number");
        let mut reset = one.clone();
        reset[1].1[33] |= 0x04;
        assert_eq!(join(&reset).len(), 2, "not plain data");
        assert_eq!(join(&one).len(), 1);
    }

    #[test]
    fn a_complete_checksum_is_left_alone() {
        let mut packet = cut(&super_packet(false, 0, 100, 0, &[9; 50])).remove(0);
        packet.0 = 0;
        let written = join(&[packet.clone()]);
        assert_eq!(written, [[&[0; VIRTIO_HEADER_LEN][..], &packet.1].concat()]);
    }

    proptest! {
        #[test]
        fn coalescing_reverses_segmentation(
            tcp: bool,
            options in 0usize..11,
            size in 1u16..1400,
            chunks in 1usize..=COALESCED_MAX,
            last in 1usize..1400,
            pushed: bool,
        ) {
            let length = (chunks - 1) * usize::from(size) + last.min(usize::from(size));
            prop_assume!(length < 60_000);
            let payload: Vec<u8> = (0..length).map(|at| (at * 31) as u8).collect();
            let read = super_packet(tcp, options, size, if pushed { ACK | PSH } else { ACK }, &payload);
            let packets = cut(&read);
            prop_assert_eq!(packets.len(), chunks);
            prop_assert_eq!(join(&packets), vec![read]);
        }

        #[test]
        fn segmentation_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            let _ = split(&bytes, |_, _, _| ());
        }

        #[test]
        fn coalescing_preserves_all_bytes(
            packets in proptest::collection::vec(
                (0u8..2, proptest::collection::vec(any::<u8>(), 1..90), any::<bool>()), 0..20)
        ) {
            let packets: Vec<(u8, Vec<u8>)> = packets
                .into_iter()
                .map(|(flags, mut packet, ip)| {
                    if ip {
                        packet[0] = 0x45;
                    }
                    (flags, packet)
                })
                .collect();
            let written: usize = join(&packets).iter().map(|packet| packet.len() - VIRTIO_HEADER_LEN).sum();
            prop_assert_eq!(written, packets.iter().map(|(_, packet)| packet.len()).sum::<usize>());
        }
    }
}
