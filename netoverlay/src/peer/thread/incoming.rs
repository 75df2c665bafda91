//! Receives packets from peers and writes them to the TUN devices. The packets of one socket read are written before
//! the next read, while they are still in the CPU cache.

use std::{io::IoSlice, os::fd::OwnedFd, sync::atomic::Ordering, time::Instant};

use bytes::BytesMut;
use quinn_proto::DatagramEvent;

use super::{Driver, link::send_transmit};
use crate::{
    decide::{
        datagram::{self, Datagram},
        forward::{DropReason, Slot},
        segment::Coalescer,
    },
    peer::{
        seal::{self, SEALED_HEADER_LEN},
        socket::Path,
    },
    table::NetworkId,
};

/// The number of reads from the socket per iteration, each up to 64 KiB.
const SOCKET_READS_MAX: usize = 8;

impl Driver {
    pub(super) fn read_socket(&mut self, now: Instant) {
        let mut buffer = std::mem::take(&mut self.incoming);
        let mut opened = Vec::new();
        for _ in 0..SOCKET_READS_MAX {
            let Some(received) = self.socket.receive(&mut buffer) else { break };
            let datagrams = buffer[..received.length].chunks_mut(received.segment);
            for (at, datagram) in (0..).step_by(received.segment).zip(datagrams) {
                if !seal::is_non_quic(datagram) {
                    self.read_quic(BytesMut::from(&*datagram), received.path, now);
                } else if let Some((slot, length)) = self.open_sealed(datagram, received.path, now) {
                    opened.push((slot, at + SEALED_HEADER_LEN..at + SEALED_HEADER_LEN + length));
                }
            }
            self.deliver(opened.drain(..).map(|(slot, range)| (slot, &buffer[range])));
        }
        self.incoming = buffer;
    }

    fn read_quic(&mut self, datagram: BytesMut, from: Path, now: Instant) {
        self.out.clear();
        match self.endpoint.handle(now, from.remote, from.local, None, datagram, &mut self.out) {
            Some(DatagramEvent::ConnectionEvent(handle, event)) => {
                if let Some(link) = self.links.get_mut(&handle) {
                    link.connection.handle_event(event);
                }
            }
            Some(DatagramEvent::NewConnection(incoming)) => self.accept(incoming, now),
            Some(DatagramEvent::Response(transmit)) => send_transmit(&self.socket, &transmit, &self.out),
            None => {}
        }
    }

    /// Writes authenticated datagrams to their networks' TUN devices, if the routes allow it. Each datagram comes with
    /// the index of the peer that sent it.
    pub(super) fn deliver<'p>(&self, datagrams: impl Iterator<Item = (Slot, &'p [u8])>) {
        let mut into: Option<(NetworkId, &OwnedFd)> = None;
        let mut coalescer = Coalescer::default();
        let mut count = 0;
        for (slot, datagram) in datagrams {
            #[cfg(test)]
            super::restart::inject_panic(super::restart::PEER_PANIC_SUFFIX, datagram);
            let (flags, network, packet) = match datagram::read(datagram) {
                Ok(Datagram::Packet { flags, network, packet }) => (flags, network, packet),
                // Control messages and padding arrive only as QUIC datagrams.
                Ok(Datagram::Padding | Datagram::Offer(_) | Datagram::Barrier(_)) => continue,
                Err(reason) => {
                    self.counters.count(reason);
                    continue;
                }
            };
            if let Err(reason) = self.routes.check_incoming(network, slot, packet) {
                self.counters.count(reason);
                continue;
            }
            let device = match into {
                Some((same, device)) if same == network => device,
                _ => {
                    if let Some((network, device)) = into.take() {
                        coalescer.flush(|head, parts| self.write(network, device, head, parts));
                    }
                    let Some(device) = self.devices.get(&network) else {
                        self.counters.count(DropReason::UnknownNetwork);
                        continue;
                    };
                    into = Some((network, device));
                    device
                }
            };
            coalescer.push(flags, packet, |head, parts| self.write(network, device, head, parts));
            count += 1;
        }
        if let Some((network, device)) = into {
            coalescer.flush(|head, parts| self.write(network, device, head, parts));
        }
        self.counters.received.fetch_add(count, Ordering::Relaxed);
    }

    pub(super) fn write(&self, network: NetworkId, device: &OwnedFd, head: &[u8], parts: &[&[u8]]) {
        let mut slices = Vec::with_capacity(1 + parts.len());
        slices.push(IoSlice::new(head));
        slices.extend(parts.iter().map(|part| IoSlice::new(part)));
        if let Err(error) = rustix::io::writev(device, &slices) {
            tracing::trace!(%network, %error, "packet not written");
            self.counters.count(DropReason::Device);
        }
    }
}
