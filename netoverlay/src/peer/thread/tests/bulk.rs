//! Bulk transfer of one container's TCP stream, in GSO packets of the maximum size.

use super::*;

/// Payload of each packet on the wire, in bytes.
const SIZE: usize = 1348;
const HEADERS: usize = 40;

/// A stream from the container on one node to the one on the other.
struct Stream {
    from: usize,
    port: u16,
    /// The count of bytes sent, and of those that have arrived.
    sent: u32,
    arrived: u32,
}

impl Stream {
    fn new(from: usize, port: u16) -> Self {
        Self { from, port, sent: 0, arrived: 0 }
    }

    /// The byte at this offset in the stream.
    fn byte(&self, at: u32) -> u8 {
        (at.wrapping_mul(31) >> 3) as u8 ^ self.port as u8
    }

    /// The next packet of the stream, preceded by a virtio header.
    fn next(&mut self, length: usize) -> Vec<u8> {
        let mut read = vec![0; VIRTIO_HEADER_LEN + HEADERS];
        read[0] = 1;
        if length > SIZE {
            read[1] = 1;
            read[2..4].copy_from_slice(&(HEADERS as u16).to_ne_bytes());
            read[4..6].copy_from_slice(&(SIZE as u16).to_ne_bytes());
        }
        read[6..8].copy_from_slice(&20u16.to_ne_bytes());
        read[8..10].copy_from_slice(&16u16.to_ne_bytes());
        let packet = &mut read[VIRTIO_HEADER_LEN..];
        packet[0] = 0x45;
        packet[8] = 64;
        packet[9] = 6;
        packet[2..4].copy_from_slice(&((HEADERS + length) as u16).to_be_bytes());
        packet[12..16].copy_from_slice(&address(self.from));
        packet[16..20].copy_from_slice(&address(1 - self.from));
        packet[20..22].copy_from_slice(&self.port.to_be_bytes());
        packet[23] = 80;
        packet[24..28].copy_from_slice(&self.sent.to_be_bytes());
        packet[32] = 0x50;
        packet[33] = 0x10;
        read.extend((self.sent..).take(length).map(|at| self.byte(at)));
        self.sent += length as u32;
        read
    }

    /// Checks a received packet: its addresses, its stream offset and its payload.
    fn take(&mut self, read: &[u8]) {
        let (virtio, packet) = read.split_at(VIRTIO_HEADER_LEN);
        assert_eq!(usize::from(u16::from_be_bytes([packet[2], packet[3]])), packet.len());
        assert_eq!(
            (&packet[12..16], &packet[16..20]),
            (&address(self.from)[..], &address(1 - self.from)[..])
        );
        assert_eq!(packet[24..28], self.arrived.to_be_bytes(), "in order, and nothing is missing");
        let payload = &packet[HEADERS..];
        let size = usize::from(u16::from_ne_bytes([virtio[4], virtio[5]]));
        assert_eq!(size, if payload.len() > SIZE { SIZE } else { 0 });
        assert!(payload.iter().zip(self.arrived..).all(|(byte, at)| *byte == self.byte(at)));
        self.arrived += payload.len() as u32;
    }
}

impl Pair {
    /// Sends the next packet of `stream`, and checks the segments that arrive.
    fn stream(&mut self, stream: &mut Stream, length: usize) {
        self.nodes[stream.from].send(&stream.next(length));
        self.settle();
        let mut buffer = vec![0; 1 << 17];
        while let Ok(length) = rustix::io::read(&self.nodes[1 - stream.from].device, &mut buffer[..]) {
            stream.take(&buffer[..length]);
        }
    }
}

#[test]
fn large_packets_arrive_whole_whether_their_shape_was_foreseen_or_not() {
    let mut pair = Pair::new(&TestCa::new());
    pair.until_sealed();
    let mut stream = Stream::new(0, 40_000);
    // Full segments only; a last segment of one byte; single packets; more segments than there are frames.
    let lengths =
        [44 * SIZE, 44 * SIZE, 43 * SIZE + 1, 1, SIZE, 2 * SIZE, 44 * SIZE, 65_000, 65_000, 44 * SIZE];
    for length in lengths {
        pair.stream(&mut stream, length);
        assert_eq!(stream.arrived, stream.sent, "after {length} bytes");
        assert!(pair.nodes[0].driver.frames.has_prediction());
    }
    for _ in 0..10 {
        pair.stream(&mut stream, 100);
    }
    assert!(!pair.nodes[0].driver.frames.has_prediction(), "small packets alone are read the plain way");
    assert_eq!(stream.arrived, stream.sent);
}

#[test]
fn a_large_packet_arrives_whole_when_the_key_is_used_up_within_it() {
    let mut pair = Pair::new(&TestCa::new());
    pair.until_sealed();
    let mut stream = Stream::new(0, 40_000);
    pair.stream(&mut stream, 44 * SIZE);
    pair.nodes[0].link().keys.skip_to((1 << 23) - 20);
    let mut buffer = vec![0; 1 << 17];
    pair.nodes[0].send(&stream.next(44 * SIZE));
    pair.settle();
    // Sealed packets and QUIC datagrams may be reordered relative to each other.
    let mut arrived = 0;
    while let Ok(length) = rustix::io::read(&pair.nodes[1].device, &mut buffer[..]) {
        arrived += length - VIRTIO_HEADER_LEN - HEADERS;
    }
    assert_eq!(arrived, 44 * SIZE);
}
