//! Incoming packets that are encrypted outside of QUIC, and their keys.

use std::time::{Duration, Instant};

use quinn_proto::ConnectionHandle;
use ring::rand::SecureRandom;

use super::Driver;
use crate::{
    decide::{
        datagram::KeyOffer,
        forward::{DropReason, Slot},
    },
    peer::{
        seal::{self, DueOffer, OuterPacket},
        socket::Path,
    },
};

/// The minimum interval between "unknown key" messages.
const UNKNOWN_KEY_INTERVAL: Duration = Duration::from_millis(10);

impl Driver {
    /// Decrypts a non-QUIC datagram in place. Returns its peer, and the length of the plaintext after the first
    /// [`SEALED_HEADER_LEN`] bytes.
    ///
    /// [`SEALED_HEADER_LEN`]: seal::SEALED_HEADER_LEN
    pub(super) fn open_sealed(
        &mut self,
        datagram: &mut [u8],
        from: Path,
        now: Instant,
    ) -> Option<(Slot, usize)> {
        match seal::read(datagram) {
            OuterPacket::Sealed { index, packet } => {
                let Some(handle) = self.keys.get(&index).copied() else {
                    self.send_unknown_key(index, from, now);
                    return None;
                };
                let link = self.links.get_mut(&handle)?;
                let slot = link.peer.filter(|_| !link.connection.is_closed())?;
                let Some(opened) = link.keys.open(index, packet, datagram, now) else {
                    self.counters.count(DropReason::Forged);
                    return None;
                };
                if opened.replaces_key {
                    link.schedule_key_update(now);
                }
                return Some((slot, opened.length));
            }
            // This message may be forged. Its only effect is that packets are sent as QUIC datagrams until
            // there is another key.
            OuterPacket::Unknown { index } => {
                let matching_links =
                    self.links.values_mut().filter(|link| link.connection.remote_address() == from.remote);
                matching_links.for_each(|link| link.keys.drop_key(index));
            }
            OuterPacket::Other => self.counters.count(DropReason::Malformed),
        }
        None
    }

    /// Tells a sender that its key is unknown here, as happens after a restart.
    fn send_unknown_key(&mut self, index: u32, from: Path, now: Instant) {
        self.counters.count(DropReason::Forged);
        if self.unknown_key_sent_at.is_none_or(|last| now.duration_since(last) >= UNKNOWN_KEY_INTERVAL) {
            self.unknown_key_sent_at = Some(now);
            self.socket.send(
                from,
                &seal::unknown_key_response(index),
                seal::unknown_key_response(index).len(),
            );
        }
    }

    /// Generates a new packet key and offers it to the peer of the connection `handle`.
    pub(super) fn offer_key(&mut self, handle: ConnectionHandle, now: Instant) {
        let Some(link) = self.links.get_mut(&handle) else { return };
        let mut salt = [0; 32];
        if self.random.fill(&mut salt).is_err() {
            return;
        }
        while self.keys.contains_key(&self.next_key) {
            self.next_key = self.next_key.wrapping_add(1);
        }
        let offer = KeyOffer { index: self.next_key, salt };
        self.next_key = self.next_key.wrapping_add(1);
        if let Some(dropped) = link.keys.add_opening_key(&link.connection, offer, now) {
            self.keys.remove(&dropped);
        }
        self.keys.insert(offer.index, handle);
        link.send_offer(&offer);
    }

    /// Removes the connection's expired packet key, and performs any key update or key offer that is due.
    pub(super) fn renew_keys(&mut self, handle: ConnectionHandle, now: Instant) {
        let Some(link) = self.links.get_mut(&handle) else { return };
        if let Some(expired) = link.keys.remove_expired_key(now) {
            self.keys.remove(&expired);
        }
        link.update_keys_if_due(now);
        match link.keys.due_offer(now) {
            Some(DueOffer::Resend(offer)) => link.send_offer(&offer),
            Some(DueOffer::NewKey) => self.offer_key(handle, now),
            None => {}
        }
    }
}
