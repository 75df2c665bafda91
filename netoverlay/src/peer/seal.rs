//! Packets that are sealed (AEAD-encrypted) outside of QUIC: no acknowledgments, no record of sent packets, half the
//! cost. QUIC still derives the keys, authenticates the peers, measures the path and detects when a peer is gone.
//!
//! The receiver offers a key in a QUIC datagram. The offer holds a key number and random bytes, from which both ends
//! derive the key with the session's exported secret. Without a usable key (not yet offered, used up, or lost by the
//! receiver), packets fall back to QUIC datagrams, which prompts the receiver to offer a new key.

use std::time::{Duration, Instant};

use aegis::aegis128l::Aegis128L;
use quinn_proto::{Connection, Side};

use crate::decide::{
    datagram::{HEADER_LEN, KeyOffer},
    replay::ReplayWindow,
};

/// The header length before the ciphertext: kind, key number and packet number.
pub const SEALED_HEADER_LEN: usize = 9;
/// The length of the authentication tag after the ciphertext.
pub const TAG_LEN: usize = 16;
/// The number of bytes that sealing adds to a container's packet: two headers and the authentication tag.
pub const OVERHEAD: usize = SEALED_HEADER_LEN + HEADER_LEN + TAG_LEN;
/// Packet kinds, in the first byte. They cannot collide with QUIC packets, which set one of the two highest bits.
const KIND_SEALED: u8 = 1;
const KIND_UNKNOWN_KEY: u8 = 2;

const EXPORTER_LABEL: &[u8] = b"EXPORTER-rswarm-overlay-packet";
/// The length of a key and of a nonce, in bytes.
const KEY_LEN: usize = 16;
/// The size of the key material, in bytes.
pub const KEY_MATERIAL_LEN: usize = 2 * KEY_LEN;

/// The maximum number of packets per key. The cipher would allow as many as there are packet numbers (RFC 10032); a
/// lower limit exposes fewer packets to an attacker who learns a key.
const PACKETS_MAX: u32 = 1 << 23;
/// The maximum lifetime of a key; a live receiver has offered a new key by then.
const KEY_LIFETIME: Duration = Duration::from_secs(600);
/// After this many packets, or this long, the receiver offers a new key.
const RENEW_PACKETS: u32 = 1 << 22;
const RENEW_AFTER: Duration = Duration::from_secs(120);
/// How long a key still decrypts in-flight packets after its successor's first use.
const OLD_KEY_GRACE: Duration = Duration::from_secs(3);
/// An unaccepted offer is resent after this long, with exponential backoff.
const OFFER_RETRY_DELAY: Duration = Duration::from_millis(100);
const OFFER_BACKOFF_STEPS: u32 = 7;
/// After this many attempts, a new key is offered: the peer might have accepted and then lost the old key, and never
/// accepts the same offer twice.
const OFFER_ATTEMPTS_MAX: u32 = 3;

/// A non-QUIC datagram, classified by its header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OuterPacket {
    /// A packet encrypted with the key whose number is `index`.
    Sealed {
        /// The number of the key that encrypted the packet.
        index: u32,
        /// The packet's sequence number, used for the nonce and for replay protection.
        packet: u32,
    },
    /// The peer reports that it does not have the key `index`, or no longer has it. This message is not authenticated.
    Unknown {
        /// The number of the key that the peer does not have.
        index: u32,
    },
    /// A datagram that this version does not understand.
    Other,
}

/// Whether a UDP datagram is not a QUIC packet, judging by the two highest bits of its first byte.
pub fn is_non_quic(datagram: &[u8]) -> bool {
    datagram.first().is_some_and(|first| first & 0xc0 == 0)
}

/// Parses the header of a non-QUIC datagram.
pub fn read(datagram: &[u8]) -> OuterPacket {
    let number = |at: usize| Some(u32::from_be_bytes(*datagram.get(at..)?.first_chunk()?));
    match (datagram.first(), number(1), number(5)) {
        (Some(&KIND_SEALED), Some(index), Some(packet)) if datagram.len() >= SEALED_HEADER_LEN + TAG_LEN => {
            OuterPacket::Sealed { index, packet }
        }
        (Some(&KIND_UNKNOWN_KEY), Some(index), None) if datagram.len() == 5 => OuterPacket::Unknown { index },
        _ => OuterPacket::Other,
    }
}

/// Builds the response to a packet with an unknown key. It is shorter than any sealed packet, to avoid amplification.
pub fn unknown_key_response(index: u32) -> [u8; 5] {
    let [a, b, c, d] = index.to_be_bytes();
    [KIND_UNKNOWN_KEY, a, b, c, d]
}

/// Derives the key material for `offer`, which the `receiver` side of an established connection has sent. `label`
/// provides domain separation.
pub(super) fn export_key_material(
    connection: &Connection,
    label: &[u8],
    receiver: Side,
    offer: &KeyOffer,
) -> Option<[u8; KEY_MATERIAL_LEN]> {
    let mut material = [0; KEY_MATERIAL_LEN];
    let side = [u8::from(receiver.is_client())];
    let context = [&side[..], &offer.index.to_be_bytes(), &offer.salt].concat();
    connection.crypto_session().export_keying_material(&mut material, label, &context).ok()?;
    Some(material)
}

/// An AEGIS-128L key with its nonce base (RFC 10032).
pub struct Key {
    key: [u8; KEY_LEN],
    iv: [u8; KEY_LEN],
}

impl Key {
    /// Creates a key from key material.
    pub fn new(material: &[u8; KEY_MATERIAL_LEN]) -> Self {
        let mut key = [0; KEY_LEN];
        let mut iv = [0; KEY_LEN];
        key.copy_from_slice(&material[..KEY_LEN]);
        iv.copy_from_slice(&material[KEY_LEN..]);
        Self { key, iv }
    }

    /// Derives the key for `offer`, which the `receiver` side of an established connection has sent.
    fn derive(connection: &Connection, receiver: Side, offer: &KeyOffer) -> Option<Self> {
        export_key_material(connection, EXPORTER_LABEL, receiver, offer).map(|material| Self::new(&material))
    }

    /// The cipher for one packet.
    fn cipher(&self, packet: u32) -> Aegis128L<TAG_LEN> {
        let nonce = u128::from_be_bytes(self.iv) ^ u128::from(packet);
        Aegis128L::new(&self.key, &nonce.to_be_bytes())
    }
}

/// A key for decrypting the peer's packets.
struct OpeningKey {
    offer: KeyOffer,
    key: Key,
    window: ReplayWindow,
    created_at: Instant,
    /// When the key expires; set once its successor is in use.
    expires_at: Option<Instant>,
}

/// A key for encrypting outgoing packets.
struct SealingKey {
    index: u32,
    key: Key,
    /// The next packet number. It only increases, and each offer is accepted once, so no nonce is ever reused.
    next: u32,
    since: Instant,
}

/// The key offer that should be sent to the peer now.
#[derive(Debug, PartialEq, Eq)]
pub enum DueOffer {
    /// Resend the previous offer.
    Resend(KeyOffer),
    /// Offer a new key.
    NewKey,
}

/// The keys of one connection, in both directions.
#[derive(Default)]
pub struct PacketKeys {
    /// The keys that this side has offered, oldest first; two at most.
    opening_keys: Vec<OpeningKey>,
    sealing_key: Option<SealingKey>,
    /// The key number in the last key offer that was accepted from the peer.
    last_accepted_offer: Option<u32>,
    offered_at: Option<Instant>,
    /// The number of key offers sent since the peer last used an offered key. Determines the retry backoff.
    offer_count: u32,
    /// Whether packets have arrived that did not use the newest key.
    needs_offer: bool,
    /// The number of packets decrypted, across all keys.
    decrypted_count: u64,
}

impl PacketKeys {
    /// The number of packets decrypted.
    pub fn decrypted_count(&self) -> u64 {
        self.decrypted_count
    }

    /// Derives a key for the peer's packets from `offer`. Returns the number of the key that it evicts, if any.
    pub fn add_opening_key(&mut self, connection: &Connection, offer: KeyOffer, now: Instant) -> Option<u32> {
        let key = Key::derive(connection, connection.side(), &offer)?;
        self.add(key, offer, now)
    }

    /// Like [`PacketKeys::add_opening_key`], with the key already derived.
    pub fn add(&mut self, key: Key, offer: KeyOffer, now: Instant) -> Option<u32> {
        let unused = self.opening_keys.last().is_some_and(|newest| newest.window.next() == 0);
        // Never evict the key that is in use.
        let evict_index = if unused { self.opening_keys.len() - 1 } else { 0 };
        let dropped = if self.opening_keys.len() > 1 {
            Some(self.opening_keys.remove(evict_index).offer.index)
        } else {
            None
        };
        self.opening_keys.push(OpeningKey {
            offer,
            key,
            window: ReplayWindow::default(),
            created_at: now,
            expires_at: None,
        });
        // If the last key was never used, the counter keeps growing, so that offers back off.
        self.offer_count = if unused { self.offer_count.saturating_add(1) } else { 1 };
        self.offered_at = Some(now);
        self.needs_offer = false;
        dropped
    }

    /// Accepts a key offer from the peer. Stale offers are rejected, because accepting a duplicate would reuse packet
    /// numbers with the same key. Returns whether the new key replaces an earlier key.
    pub fn accept_offer(&mut self, connection: &Connection, offer: &KeyOffer, now: Instant) -> bool {
        self.take(offer, now, || Key::derive(connection, !connection.side(), offer))
    }

    fn is_newer(&self, offer: &KeyOffer) -> bool {
        self.last_accepted_offer
            .is_none_or(|accepted| (1..1 << 31).contains(&offer.index.wrapping_sub(accepted)))
    }

    /// Like [`PacketKeys::accept_offer`], with a function that derives the key.
    pub fn take(&mut self, offer: &KeyOffer, now: Instant, key: impl FnOnce() -> Option<Key>) -> bool {
        if self.is_newer(offer)
            && let Some(key) = key()
        {
            self.sealing_key = Some(SealingKey { index: offer.index, key, next: 0, since: now });
            return self.last_accepted_offer.replace(offer.index).is_some();
        }
        false
    }

    /// Discards the encryption key if its number is `index`, because the peer does not have that key.
    pub fn drop_key(&mut self, index: u32) {
        self.sealing_key.take_if(|sealing| sealing.index == index);
    }

    /// Discards the encryption key if it is expired or exhausted, and returns whether a key remains. Sealing itself
    /// checks only the key's packet limit, not its age.
    pub fn can_seal(&mut self, now: Instant) -> bool {
        let spent =
            |key: &mut SealingKey| now.duration_since(key.since) >= KEY_LIFETIME || key.next >= PACKETS_MAX;
        self.sealing_key.take_if(spent);
        self.sealing_key.is_some()
    }

    /// Appends a sealed packet made of `parts` to `out`; `false`, with nothing appended, if there is no key.
    pub fn seal(&mut self, parts: [&[u8]; 3], out: &mut Vec<u8>) -> bool {
        let start = out.len();
        out.extend_from_slice(&[0; SEALED_HEADER_LEN]);
        for part in parts {
            out.extend_from_slice(part);
        }
        out.extend_from_slice(&[0; TAG_LEN]);
        let is_sealed = self.seal_in_place(&mut out[start..]);
        if !is_sealed {
            out.truncate(start);
        }
        is_sealed
    }

    /// Seals `frame` in place. It must have space for [`SEALED_HEADER_LEN`] bytes before the content and [`TAG_LEN`]
    /// bytes after. Returns `false` and leaves the content unchanged if there is no key.
    pub fn seal_in_place(&mut self, frame: &mut [u8]) -> bool {
        let sealing = self.sealing_key.as_mut().filter(|sealing| sealing.next < PACKETS_MAX);
        let (Some(sealing), Some((head, rest))) =
            (sealing, frame.split_first_chunk_mut::<SEALED_HEADER_LEN>())
        else {
            return false;
        };
        let Some((body, tag)) = rest.split_last_chunk_mut::<TAG_LEN>() else { return false };
        let number = sealing.next;
        sealing.next += 1;
        head[0] = KIND_SEALED;
        head[1..5].copy_from_slice(&sealing.index.to_be_bytes());
        head[5..].copy_from_slice(&number.to_be_bytes());
        *tag = sealing.key.cipher(number).encrypt_in_place(body, head);
        true
    }

    /// Decrypts a sealed packet in place, leaving the content after the first [`SEALED_HEADER_LEN`] bytes. Returns
    /// `None` if the packet fails authentication or is a replay.
    pub fn open(
        &mut self,
        index: u32,
        number: u32,
        datagram: &mut [u8],
        now: Instant,
    ) -> Option<DecryptedPacket> {
        let at = self.opening_keys.iter().rposition(|opening_key| opening_key.offer.index == index)?;
        let is_newest = at + 1 == self.opening_keys.len();
        let opening_key = &mut self.opening_keys[at];
        if !opening_key.window.is_fresh(number) {
            return None;
        }
        let (head, rest) = datagram.split_at_mut_checked(SEALED_HEADER_LEN)?;
        let (body, tag) = rest.split_last_chunk_mut()?;
        opening_key.key.cipher(number).decrypt_in_place(body, tag, head).ok()?;
        let length = body.len();
        let first = opening_key.window.next() == 0;
        opening_key.window.take(number).then_some(())?;
        self.decrypted_count += 1;
        self.needs_offer |= !is_newest;
        if is_newest && first {
            for older in &mut self.opening_keys[..at] {
                older.expires_at = Some(now + OLD_KEY_GRACE);
            }
        }
        Some(DecryptedPacket { length, replaces_key: is_newest && first && at > 0 })
    }

    /// Records that the peer sent a packet as a QUIC datagram, which means that it needs a key offer.
    pub fn record_quic_datagram(&mut self) {
        self.needs_offer = true;
    }

    /// Returns the key offer that should be sent to the peer now, if any.
    pub fn due_offer(&mut self, now: Instant) -> Option<DueOffer> {
        let newest = self.opening_keys.last()?;
        let used = newest.window.next();
        let old = used >= RENEW_PACKETS || (used > 0 && now.duration_since(newest.created_at) >= RENEW_AFTER);
        if !self.needs_offer && !old {
            return None;
        }
        let delay = OFFER_RETRY_DELAY * (1 << self.offer_count.saturating_sub(1).min(OFFER_BACKOFF_STEPS));
        if self.offered_at.is_some_and(|last| now.duration_since(last) < delay) {
            return None;
        }
        self.needs_offer = false;
        if used > 0 || self.offer_count >= OFFER_ATTEMPTS_MAX {
            return Some(DueOffer::NewKey);
        }
        self.offered_at = Some(now);
        self.offer_count = self.offer_count.saturating_add(1);
        Some(DueOffer::Resend(newest.offer))
    }

    /// Removes an expired key; returns its number.
    pub fn remove_expired_key(&mut self, now: Instant) -> Option<u32> {
        let expired =
            self.opening_keys.iter().position(|key| key.expires_at.is_some_and(|until| until <= now))?;
        Some(self.opening_keys.remove(expired).offer.index)
    }

    /// Permanently discards all keys, and returns the numbers of the keys that this side had offered.
    pub fn clear(&mut self) -> impl Iterator<Item = u32> {
        self.sealing_key = None;
        self.opening_keys.drain(..).map(|key| key.offer.index)
    }
}

#[cfg(test)]
impl PacketKeys {
    /// Advances the packet number, as if `packets` packets had been encrypted.
    pub fn skip_to(&mut self, packets: u32) {
        self.sealing_key.as_mut().expect("there is a key").next = packets;
    }

    /// The number of the key that encrypts outgoing packets.
    pub fn sealing_key_index(&self) -> Option<u32> {
        self.sealing_key.as_ref().map(|sealing| sealing.index)
    }
}

/// A decrypted packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DecryptedPacket {
    /// The decrypted content's length, in bytes.
    pub length: usize,
    /// Whether this is the first packet received with a replacement key.
    pub replaces_key: bool,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key(number: u8) -> Key {
        Key::new(&[number; KEY_MATERIAL_LEN])
    }

    fn offer(index: u32) -> KeyOffer {
        KeyOffer { index, salt: [0; 32] }
    }

    /// Both ends of one direction, with one key.
    fn pair(now: Instant) -> (PacketKeys, PacketKeys) {
        let mut from = PacketKeys::default();
        let mut to = PacketKeys::default();
        assert_eq!(to.add(key(1), offer(7), now), None);
        from.take(&offer(7), now, || Some(key(1)));
        (from, to)
    }

    fn sealed(from: &mut PacketKeys, packet: &[u8]) -> Vec<u8> {
        let mut out = vec![];
        assert!(from.seal([b"head", b"", packet], &mut out));
        assert!(is_non_quic(&out));
        out
    }

    fn open(to: &mut PacketKeys, datagram: &[u8], now: Instant) -> Option<Vec<u8>> {
        let mut datagram = datagram.to_vec();
        let OuterPacket::Sealed { index, packet } = read(&datagram) else { return None };
        let opened = to.open(index, packet, &mut datagram, now)?;
        Some(datagram[SEALED_HEADER_LEN..SEALED_HEADER_LEN + opened.length].to_vec())
    }

    #[test]
    fn a_sealed_packet_opens_once_and_only_unchanged() {
        let now = Instant::now();
        let (mut from, mut to) = pair(now);
        let first = sealed(&mut from, b"one");
        let second = sealed(&mut from, b"two");
        for at in 0..second.len() {
            let mut altered = second.clone();
            altered[at] ^= 1;
            assert_eq!(open(&mut to, &altered, now), None, "byte {at}");
        }
        assert_eq!(open(&mut to, &second[..second.len() - 1], now), None);
        assert_eq!(open(&mut to, &second, now).unwrap(), b"headtwo");
        assert_eq!(open(&mut to, &first, now).unwrap(), b"headone", "late, but not lost");
        assert_eq!((open(&mut to, &first, now), open(&mut to, &second, now)), (None, None), "again");
        assert_eq!(to.decrypted_count(), 2);
    }

    /// A change of the cipher or of the format needs a new kind of offer.
    #[test]
    fn a_key_and_a_number_always_give_the_same_packet() {
        let (mut from, _) = pair(Instant::now());
        sealed(&mut from, b"first");
        let second: String = sealed(&mut from, b"packet").iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(second, "010000000700000001e735e7575a8e1f42f59501059e5d5089a77cd9fb55625601f4d9");
    }

    #[test]
    fn no_number_is_used_twice_with_a_key() {
        let now = Instant::now();
        let mut from = PacketKeys::default();
        from.take(&offer(u32::MAX), now, || Some(key(1)));
        let first = sealed(&mut from, b"packet");
        assert!(!from.is_newer(&offer(u32::MAX)), "an offer that is sent twice is taken once");
        assert!(from.is_newer(&offer(0)), "numbers go round");
        from.take(&offer(0), now, || Some(key(2)));
        assert!(!from.is_newer(&offer(u32::MAX)), "an older one comes too late");
        from.drop_key(0);
        assert!(!from.can_seal(now) && !from.seal([b"", b"", b""], &mut vec![]));
        assert!(!from.is_newer(&offer(0)), "nor is it taken again after it was forgotten");
        assert_ne!(first, sealed(&mut pair(now).0, b"packet"));
        let mut from = pair(now).0;
        from.clear().for_each(drop);
        assert!(!from.is_newer(&offer(7)));
    }

    #[test]
    fn a_key_expires_by_packet_count_and_by_age() {
        let now = Instant::now();
        let (mut from, _) = pair(now);
        assert!(from.can_seal(now) && !from.can_seal(now + KEY_LIFETIME), "by time");
        let (mut from, _) = pair(now);
        from.sealing_key.as_mut().unwrap().next = PACKETS_MAX - 1;
        let mut out = vec![];
        assert!(from.seal([b"", b"", b"last"], &mut out) && !from.seal([b"", b"", b"more"], &mut out));
        assert_eq!(
            out.len(),
            SEALED_HEADER_LEN + 4 + TAG_LEN,
            "nothing is left behind by what was not sealed"
        );
        assert!(!from.can_seal(now), "by number");
    }

    #[test]
    fn an_unaccepted_key_offer_is_retried_with_backoff() {
        let now = Instant::now();
        let mut to = PacketKeys::default();
        assert_eq!(to.due_offer(now), None, "before the first");
        to.add(key(1), offer(7), now);
        assert_eq!(to.due_offer(now + KEY_LIFETIME), None, "nobody sends anything");
        let mut repeated = 0;
        let mut others = 0;
        for ms in 0..60_000 {
            let now = now + Duration::from_millis(ms);
            to.record_quic_datagram();
            match to.due_offer(now) {
                Some(DueOffer::Resend(again)) => {
                    assert_eq!(again, offer(7));
                    repeated += 1;
                }
                Some(DueOffer::NewKey) => {
                    others += 1;
                    to.add(key(1), offer(7 + others), now);
                }
                None => {}
            }
        }
        assert_eq!(repeated, OFFER_ATTEMPTS_MAX - 1);
        let repeated = repeated + others;
        assert!((5..15).contains(&repeated), "{repeated} times a minute");
    }

    #[test]
    fn a_used_key_is_rotated_and_lingers() {
        let now = Instant::now();
        let (mut from, mut to) = pair(now);
        let early = sealed(&mut from, b"early");
        let late = sealed(&mut from, b"late");
        open(&mut to, &early, now).unwrap();
        assert_eq!(to.due_offer(now + OFFER_RETRY_DELAY), None);
        assert_eq!(to.due_offer(now + RENEW_AFTER), Some(DueOffer::NewKey), "in time");
        let (mut other, mut bypass) = pair(now);
        open(&mut bypass, &sealed(&mut other, b""), now).unwrap();
        bypass.record_quic_datagram();
        assert_eq!(bypass.due_offer(now), None, "not at once: what was under way is no sign");
        assert_eq!(
            bypass.due_offer(now + OFFER_RETRY_DELAY),
            Some(DueOffer::NewKey),
            "the other side has lost it"
        );

        to.add(key(2), offer(8), now);
        from.take(&offer(8), now, || Some(key(2)));
        assert_eq!(to.remove_expired_key(now + KEY_LIFETIME), None, "as long as the new one is not in use");
        let next = sealed(&mut from, b"next");
        let mut datagram = next.clone();
        assert!(to.open(8, 0, &mut datagram, now).unwrap().replaces_key);
        assert_eq!(open(&mut to, &late, now).unwrap(), b"headlate");
        assert_eq!((to.remove_expired_key(now), to.remove_expired_key(now + OLD_KEY_GRACE)), (None, Some(7)));
        assert_eq!(open(&mut to, &late, now), None);
        to.add(key(3), offer(9), now);
        assert_eq!(to.add(key(4), offer(10), now), Some(9), "two at most, and the one in use stays");
    }

    #[test]
    fn a_key_that_was_taken_and_lost_before_its_first_use_is_rotated() {
        let now = Instant::now();
        let (mut from, mut to) = pair(now);
        // The key is lost, either through expiry or through a forged "unknown key" message.
        from.drop_key(7);
        let mut at = now;
        let another = loop {
            at += OFFER_RETRY_DELAY;
            assert!(at < now + KEY_LIFETIME, "never another");
            to.record_quic_datagram();
            match to.due_offer(at) {
                Some(DueOffer::Resend(offer)) => assert!(!from.take(&offer, at, || Some(key(1)))),
                Some(DueOffer::NewKey) => break at,
                None => {}
            }
            assert!(!from.can_seal(at), "none is taken twice");
        };
        assert!(another < now + Duration::from_secs(2), "after {:?}", another - now);
        to.add(key(2), offer(8), at);
        from.take(&offer(8), at, || Some(key(2)));
        let mut datagram = sealed(&mut from, b"sealed again");
        assert!(to.open(8, 0, &mut datagram, at).is_some());
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic_or_authenticate(bytes in proptest::collection::vec(any::<u8>(), 0..80), ours: bool) {
            let now = Instant::now();
            let (_, mut to) = pair(now);
            let head = if ours { vec![KIND_SEALED, 0, 0, 0, 7] } else { vec![] };
            prop_assert_eq!(open(&mut to, &[head, bytes].concat(), now), None);
        }
    }
}
