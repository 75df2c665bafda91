//! Zero-copy segmentation: a large packet is read from the device directly into per-segment send buffers ("frames").
//! Each frame has space for headers and the authentication tag, so no payload is copied. The layout ("shape") is
//! predicted from an earlier packet. A packet with a different shape is reassembled and takes the regular path.

use std::{io::IoSliceMut, os::fd::OwnedFd, sync::atomic::Ordering, time::Instant};

use bytes::Bytes;

use super::{Driver, outgoing::SEGMENTS_MAX};
use crate::{
    decide::{
        datagram::{self, HEADER_LEN},
        segment::{FLAG_PARTIAL_CHECKSUM, HEADERS_MAX, Headers, SegmentSizes, VIRTIO_HEADER_LEN},
    },
    peer::{
        seal::{OVERHEAD, SEALED_HEADER_LEN, TAG_LEN},
        socket::DATAGRAM_MAX,
    },
    table::NetworkId,
};

/// Packets with fewer segments take the regular path, which batches several of them into one call.
const SEGMENTS_MIN: usize = 16;
/// After this many consecutive wrong predictions of the segment sizes, prediction is disabled until the next large
/// packet.
const MISSES_MAX: u8 = 8;

/// The result of a read from a device.
pub(super) enum Read {
    /// No packet is queued.
    Nothing,
    /// A packet was read and has already been sent.
    Sent,
    /// The buffer holds a virtio header and a packet, with this total length.
    Packet(usize),
}

/// The per-segment send buffers ("frames") into which one large packet is read.
pub(super) struct Frames {
    /// The predicted header and segment sizes of the next packet.
    shape: Option<SegmentSizes>,
    misses: u8,
    /// The virtio header, and the packet's own headers.
    head: [u8; VIRTIO_HEADER_LEN + HEADERS_MAX],
    /// The frames. Each holds [`SEALED_HEADER_LEN`] bytes, the datagram header, the segment's headers and payload, and
    /// [`TAG_LEN`] bytes.
    bytes: Vec<u8>,
}

impl Default for Frames {
    fn default() -> Self {
        Self {
            shape: None,
            misses: 0,
            head: [0; VIRTIO_HEADER_LEN + HEADERS_MAX],
            bytes: vec![0; DATAGRAM_MAX],
        }
    }
}

/// The distance from one frame to the next, in bytes.
fn stride(shape: SegmentSizes) -> usize {
    OVERHEAD + shape.headers + shape.size
}

/// Where the payload begins in each frame.
fn payload_offset(shape: SegmentSizes) -> usize {
    SEALED_HEADER_LEN + HEADER_LEN + shape.headers
}

impl Frames {
    /// Reads a packet into the frames, and any overflow into `buffer`, at its offset in the packet. Returns the length.
    fn read(
        &mut self,
        device: &OwnedFd,
        shape: SegmentSizes,
        buffer: &mut [u8],
    ) -> rustix::io::Result<usize> {
        let overflow_offset = VIRTIO_HEADER_LEN + shape.headers + self.payload_max(shape);
        let mut slices = Vec::with_capacity(SEGMENTS_MAX + 2);
        slices.push(IoSliceMut::new(&mut self.head[..VIRTIO_HEADER_LEN + shape.headers]));
        for frame in self.bytes.chunks_exact_mut(stride(shape)).take(SEGMENTS_MAX) {
            slices.push(IoSliceMut::new(&mut frame[payload_offset(shape)..][..shape.size]));
        }
        slices.push(IoSliceMut::new(&mut buffer[overflow_offset..]));
        rustix::io::readv(device, &mut slices)
    }

    /// The maximum payload that fits into the frames, in bytes.
    fn payload_max(&self, shape: SegmentSizes) -> usize {
        (self.bytes.len() / stride(shape)).min(SEGMENTS_MAX) * shape.size
    }

    /// Copies a packet from the per-segment buffers, which are laid out for `shape`, into the contiguous `buffer`.
    fn reassemble(&self, shape: SegmentSizes, length: usize, buffer: &mut [u8]) {
        let head = VIRTIO_HEADER_LEN + shape.headers;
        let (first, tail) =
            buffer[..length.min(head + self.payload_max(shape))].split_at_mut(length.min(head));
        first.copy_from_slice(&self.head[..first.len()]);
        for (part, frame) in tail.chunks_mut(shape.size).zip(self.bytes.chunks_exact(stride(shape))) {
            part.copy_from_slice(&frame[payload_offset(shape)..][..part.len()]);
        }
    }

    /// Predicts the header and segment sizes of the next packet from `read`, a packet that missed the zero-copy path.
    fn predict_shape(&mut self, read: &[u8]) {
        let headers =
            read.split_first_chunk().and_then(|(virtio, packet)| Headers::parse(virtio, packet).ok()?);
        let shape = headers.map(|headers| headers.sizes());
        let is_large = |shape: &SegmentSizes| {
            read.len() >= VIRTIO_HEADER_LEN + shape.headers + SEGMENTS_MIN * shape.size
        };
        if let Some(shape) = shape.filter(is_large) {
            self.shape = Some(shape);
            self.misses = 0;
        } else {
            self.misses = self.misses.saturating_add(1);
            self.shape = self.shape.filter(|_| self.misses < MISSES_MAX);
        }
    }

    /// Whether there is a prediction of the next packet's segment sizes.
    #[cfg(test)]
    pub fn has_prediction(&self) -> bool {
        self.shape.is_some()
    }
}

impl Driver {
    /// Reads a packet from the TUN device of `network`. If its segment sizes were predicted correctly, the packet is
    /// sent immediately; otherwise it is left in `buffer`.
    pub(super) fn read_packet(&mut self, network: NetworkId, buffer: &mut [u8], now: Instant) -> Read {
        let Some(device) = self.devices.get(&network) else { return Read::Nothing };
        let predicted = self.frames.shape;
        let read = match predicted {
            Some(shape) => self.frames.read(device, shape, buffer),
            None => rustix::io::read(device, &mut *buffer),
        };
        let Ok(length) = read else { return Read::Nothing };
        if let Some(shape) = predicted {
            if self.send_frames(network, shape, length, now).is_some() {
                self.frames.misses = 0;
                return Read::Sent;
            }
            self.frames.reassemble(shape, length, buffer);
        }
        self.frames.predict_shape(&buffer[..length]);
        Read::Packet(length)
    }

    /// Sends the packet that was read into the per-segment buffers. Returns `None` and changes nothing if its segment
    /// sizes differ from `shape` or it cannot be encrypted.
    fn send_frames(
        &mut self,
        network: NetworkId,
        shape: SegmentSizes,
        length: usize,
        now: Instant,
    ) -> Option<()> {
        let payload = length.checked_sub(VIRTIO_HEADER_LEN + shape.headers).filter(|payload| *payload > 0)?;
        if payload > self.frames.payload_max(shape) {
            return None;
        }
        let Frames { head, bytes, .. } = &mut self.frames;
        let (virtio, packet) = head[..VIRTIO_HEADER_LEN + shape.headers].split_first_chunk()?;
        let headers = Headers::parse(virtio, packet).ok()?.filter(|headers| headers.sizes() == shape)?;
        // Without a route, fall back to `Driver::send`, which counts the dropped packet.
        let slot = self.routes.route_outgoing_by_headers(network, packet, length - VIRTIO_HEADER_LEN).ok()?;
        let handle = self.peers.get(slot as usize)?.state.usable_connection()?;
        let link = self.links.get_mut(&handle)?;
        let packet_max = usize::from(link.packet_max()?);
        if packet_max < shape.headers + shape.size || !link.keys.can_seal(now) {
            return None;
        }
        // Flush the earlier packets first, to preserve the packet order.
        self.batch.flush(&self.socket);
        let count = payload.div_ceil(shape.size);
        let mut sealed = 0;
        let mut sent = 0;
        for (index, frame) in bytes.chunks_exact_mut(stride(shape)).take(count).enumerate() {
            let part = shape.size.min(payload - index * shape.size);
            let frame = &mut frame[..OVERHEAD + shape.headers + part];
            let content = &mut frame[SEALED_HEADER_LEN..];
            content[..HEADER_LEN].copy_from_slice(&datagram::encode_header(FLAG_PARTIAL_CHECKSUM, network));
            headers.write(index, part, index + 1 == count, &mut content[HEADER_LEN..][..shape.headers]);
            if link.keys.seal_in_place(frame) {
                sealed += frame.len();
                sent += 1;
            } else {
                // The key is exhausted, so the remaining segments are sent as QUIC datagrams.
                let datagram = Bytes::copy_from_slice(&frame[SEALED_HEADER_LEN..frame.len() - TAG_LEN]);
                let _ = link.send(datagram, &self.counters);
            }
        }
        link.record_sent(shape.headers + shape.size);
        self.counters.sent.fetch_add(sent, Ordering::Relaxed);
        self.socket.send(link.path(), &bytes[..sealed], stride(shape));
        Some(())
    }
}
