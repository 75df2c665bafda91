//! Sends packets from a device to a peer: encrypted outside QUIC if a key is available, otherwise as QUIC datagrams.

use std::{sync::atomic::Ordering, time::Instant};

use bytes::{BufMut, BytesMut};

use super::Driver;
use crate::{
    decide::{
        datagram::{self, HEADER_LEN},
        forward::DropReason,
        segment::{self, VIRTIO_HEADER_LEN},
    },
    peer::{
        seal::OVERHEAD,
        socket::{DATAGRAM_MAX, Path, Udp},
    },
    table::NetworkId,
};

/// The maximum number of packets queued for a peer without a working connection.
const PENDING_MAX: usize = 256;
/// The maximum number of datagrams in one call, which is the kernel's GSO limit.
pub(super) const SEGMENTS_MAX: usize = 64;

/// A GSO batch: sealed packets for one address that are sent in one system call. All have the same length, except
/// that the last may be shorter.
#[derive(Default)]
pub(super) struct Batch {
    bytes: Vec<u8>,
    to: Option<Path>,
    segment: usize,
    count: usize,
    /// Whether a shorter packet has ended the batch.
    closed: bool,
}

impl Batch {
    /// Reserves space for a packet of `length` bytes for `to`, and returns the buffer to append it to.
    fn reserve_packet(&mut self, to: Path, length: usize, socket: &Udp) -> &mut Vec<u8> {
        if self.closed
            || self.to != Some(to)
            || length > self.segment
            || self.count == SEGMENTS_MAX
            || self.bytes.len() + length > DATAGRAM_MAX
        {
            self.flush(socket);
            self.to = Some(to);
            self.segment = length;
        }
        self.count += 1;
        self.closed = length < self.segment;
        &mut self.bytes
    }

    pub fn flush(&mut self, socket: &Udp) {
        if let Some(to) = self.to.take()
            && !self.bytes.is_empty()
        {
            socket.send(to, &self.bytes, self.segment);
        }
        self.bytes.clear();
        self.count = 0;
        self.closed = false;
    }
}

impl Driver {
    /// Sends one read from the device of `network`: a virtio header and a packet, segmented if necessary. If the packet
    /// exceeds the path MTU to its peer, returns that MTU in bytes.
    pub(super) fn send(&mut self, network: NetworkId, read: &[u8], now: Instant) -> Option<u16> {
        let packet = read.get(VIRTIO_HEADER_LEN..).unwrap_or_default();
        let peer = match self.routes.route_outgoing(network, packet) {
            Ok(slot) => self.peers.get_mut(slot as usize).ok_or(DropReason::NoRoute),
            Err(reason) => Err(reason),
        };
        let peer = match peer {
            Ok(peer) => peer,
            Err(reason) => {
                self.counters.count(reason);
                return None;
            }
        };
        let mut link = peer.state.usable_connection().and_then(|handle| self.links.get_mut(&handle));
        let mut packet_max = link.as_mut().and_then(|link| link.packet_max());
        let is_sealed = link.as_mut().is_some_and(|link| link.keys.can_seal(now));
        let mut sent = 0;
        let mut is_too_big = false;
        let cut = segment::split(read, |flags, head, payload| {
            let header = datagram::encode_header(flags, network);
            let length = head.len() + payload.len();
            if packet_max.is_some_and(|packet_max| length > usize::from(packet_max)) {
                self.counters.count(DropReason::TooBig);
                is_too_big = true;
                return;
            }
            if is_sealed && let Some(link) = &mut link {
                let to = link.path();
                let out = self.batch.reserve_packet(to, OVERHEAD + length, &self.socket);
                if link.keys.seal([&header, head, payload], out) {
                    link.record_sent(length);
                    sent += 1;
                    return;
                }
            }
            let mut datagram = BytesMut::with_capacity(HEADER_LEN + length);
            datagram.put_slice(&header);
            datagram.put_slice(head);
            datagram.put_slice(payload);
            let datagram = datagram.freeze();
            if let Some(link) = &mut link {
                if link.send(datagram, &self.counters).is_err() {
                    packet_max = link.packet_max();
                    is_too_big = true;
                }
            } else if peer.waiting.len() < PENDING_MAX {
                peer.waiting.push_back(datagram);
            } else {
                self.counters.count(DropReason::PeerDown);
            }
        });
        if cut.is_err() {
            self.counters.count(DropReason::Malformed);
        }
        self.counters.sent.fetch_add(sent, Ordering::Relaxed);
        packet_max.filter(|_| is_too_big && link.is_some_and(|link| link.is_mtu_discovery_done(now)))
    }
}
