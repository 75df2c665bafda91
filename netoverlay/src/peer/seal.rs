//! Packets that are sealed (AEAD-encrypted) outside of QUIC: no acknowledgments, no record of sent packets, half the
//! cost. QUIC still derives the keys, authenticates the peers, measures the path and detects when a peer is gone.
//!
//! The receiving side offers a key in a QUIC datagram: a number and random bytes, from which both ends derive
//! the key with the session's exported secret. Until an offer arrives, after the last use that it allows, and
//! whenever the other side has lost the key, packets are QUIC datagrams again, which makes the receiver offer
//! another key.

use std::time::{Duration, Instant};

use aegis::aegis128l::Aegis128L;
use quinn_proto::{Connection, Side};

use crate::decide::{
    datagram::{HEADER, Offer},
    replay::Window,
};

/// The header length before the ciphertext: kind, key number and packet number.
pub const HEAD: usize = 9;
/// The length of the authentication tag after it.
pub const TAG: usize = 16;
/// The bytes that sealing adds to a packet of a network.
pub const OVERHEAD: usize = HEAD + HEADER + TAG;
/// The kinds, in the first byte. QUIC's packets have one of its two highest bits set.
const SEALED: u8 = 1;
const UNKNOWN: u8 = 2;

const LABEL: &[u8] = b"EXPORTER-rswarm-overlay-packet";
/// Bytes of a key, and of a nonce.
const KEY_LEN: usize = 16;
/// The size of the key material, in bytes.
pub const MATERIAL: usize = 2 * KEY_LEN;

/// The maximum number of packets per key. The cipher would allow as many as there are packet numbers (RFC 10032); a
/// lower limit exposes fewer packets to an attacker who learns a key.
const PACKETS_MAX: u32 = 1 << 23;
/// The maximum lifetime of a key; a live receiver has offered another one by then.
const KEY_LIFETIME: Duration = Duration::from_secs(600);
/// After this many packets, or this long, the receiver offers a new key.
const RENEW_PACKETS: u32 = 1 << 22;
const RENEW_AFTER: Duration = Duration::from_secs(120);
/// How long a key still decrypts in-flight packets after its successor's first use.
const LINGER: Duration = Duration::from_secs(3);
/// An unaccepted offer is resent after this long, with exponential backoff.
const REPEAT: Duration = Duration::from_millis(100);
const REPEAT_DOUBLINGS: u32 = 7;
/// After this many attempts, a new key is offered: the peer may have accepted this one and lost it since, and never
/// accepts the same offer twice.
const OFFERED_MAX: u32 = 3;

/// A non-QUIC datagram, classified by its header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outer {
    /// A packet sealed with that key.
    Sealed {
        /// The key's number.
        index: u32,
        /// The packet's number.
        packet: u32,
    },
    /// The sender does not have that key (any more). This message is not authenticated.
    Unknown {
        /// The key's number.
        index: u32,
    },
    /// A datagram that this version does not understand.
    Other,
}

/// Whether a datagram is not QUIC's.
pub fn is_foreign(datagram: &[u8]) -> bool {
    datagram.first().is_some_and(|first| first & 0xc0 == 0)
}

/// Parses the header of a non-QUIC datagram.
pub fn read(datagram: &[u8]) -> Outer {
    let number = |at: usize| Some(u32::from_be_bytes(*datagram.get(at..)?.first_chunk()?));
    match (datagram.first(), number(1), number(5)) {
        (Some(&SEALED), Some(index), Some(packet)) if datagram.len() >= HEAD + TAG => {
            Outer::Sealed { index, packet }
        }
        (Some(&UNKNOWN), Some(index), None) if datagram.len() == 5 => Outer::Unknown { index },
        _ => Outer::Other,
    }
}

/// The response to a packet whose key is unknown here; it is shorter than any such packet.
pub fn unknown(index: u32) -> [u8; 5] {
    let [a, b, c, d] = index.to_be_bytes();
    [UNKNOWN, a, b, c, d]
}

/// Derives the key material for `offer`, which the `receiver` side of an established connection has sent. `label`
/// provides domain separation.
pub(super) fn exported(
    connection: &Connection,
    label: &[u8],
    receiver: Side,
    offer: &Offer,
) -> Option<[u8; MATERIAL]> {
    let mut material = [0; MATERIAL];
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
    pub fn new(material: &[u8; MATERIAL]) -> Self {
        let (mut key, mut iv) = ([0; KEY_LEN], [0; KEY_LEN]);
        key.copy_from_slice(&material[..KEY_LEN]);
        iv.copy_from_slice(&material[KEY_LEN..]);
        Self { key, iv }
    }

    /// Derives the key for `offer`, which the `receiver` side of an established connection has sent.
    fn of(connection: &Connection, receiver: Side, offer: &Offer) -> Option<Self> {
        exported(connection, LABEL, receiver, offer).map(|material| Self::new(&material))
    }

    /// The cipher for one packet.
    fn cipher(&self, packet: u32) -> Aegis128L<TAG> {
        let nonce = u128::from_be_bytes(self.iv) ^ u128::from(packet);
        Aegis128L::new(&self.key, &nonce.to_be_bytes())
    }
}

/// A key for decrypting the peer's packets.
struct Opening {
    offer: Offer,
    key: Key,
    window: Window,
    made: Instant,
    /// When the key expires; set once its successor is in use.
    until: Option<Instant>,
}

/// A key for encrypting outgoing packets.
struct Sealing {
    index: u32,
    key: Key,
    /// The next packet number. It only increases, and each offer is accepted once, so no nonce is ever reused.
    next: u32,
    since: Instant,
}

/// An offer that is due.
#[derive(Debug, PartialEq, Eq)]
pub enum Due {
    /// The same offer again.
    Again(Offer),
    /// An offer of another key.
    Another,
}

/// The keys of one connection, in both directions.
#[derive(Default)]
pub struct Seals {
    /// The keys that this side has offered, oldest first; two at most.
    opening: Vec<Opening>,
    sealing: Option<Sealing>,
    /// The number of the last accepted offer.
    taken: Option<u32>,
    offered: Option<Instant>,
    /// How many offers there have been since a key was used.
    offers: u32,
    /// Whether packets have arrived that did not use the newest key.
    needs_offer: bool,
    /// The number of packets decrypted, across all keys.
    opened: u64,
}

impl Seals {
    /// The number of packets decrypted.
    pub fn opened(&self) -> u64 {
        self.opened
    }

    /// Derives a key for the peer's packets from `offer`. Returns the number of the key that it evicts, if any.
    pub fn offer(&mut self, connection: &Connection, offer: Offer, now: Instant) -> Option<u32> {
        let key = Key::of(connection, connection.side(), &offer)?;
        self.add(key, offer, now)
    }

    /// Like [`Seals::offer`], with the key already derived.
    pub fn add(&mut self, key: Key, offer: Offer, now: Instant) -> Option<u32> {
        let unused = self.opening.last().is_some_and(|newest| newest.window.next() == 0);
        // A key in use stays.
        let over = if unused { self.opening.len() - 1 } else { 0 };
        let dropped = if self.opening.len() > 1 { Some(self.opening.remove(over).offer.index) } else { None };
        self.opening.push(Opening { offer, key, window: Window::default(), made: now, until: None });
        // If the last key was never used, the counter keeps growing, so that offers back off.
        self.offers = if unused { self.offers.saturating_add(1) } else { 1 };
        (self.offered, self.needs_offer) = (Some(now), false);
        dropped
    }

    /// Accepts a key that the other side offers. An offer older than the last accepted one is rejected: it may have
    /// been sent twice, and no packet number may be used twice with a key. Returns whether the key replaces
    /// another.
    pub fn take_offer(&mut self, connection: &Connection, offer: &Offer, now: Instant) -> bool {
        self.take(offer, now, || Key::of(connection, !connection.side(), offer))
    }

    fn is_newer(&self, offer: &Offer) -> bool {
        self.taken.is_none_or(|taken| (1..1 << 31).contains(&offer.index.wrapping_sub(taken)))
    }

    /// Like [`Seals::take_offer`], with a function that derives the key.
    pub fn take(&mut self, offer: &Offer, now: Instant, key: impl FnOnce() -> Option<Key>) -> bool {
        if self.is_newer(offer)
            && let Some(key) = key()
        {
            self.sealing = Some(Sealing { index: offer.index, key, next: 0, since: now });
            return self.taken.replace(offer.index).is_some();
        }
        false
    }

    /// Forgets the key of that number, because the other side does not know it.
    pub fn forget(&mut self, index: u32) {
        self.sealing.take_if(|sealing| sealing.index == index);
    }

    /// Whether packets can be sealed at `now`. Until the next call, only the limit on their number is checked.
    pub fn ready(&mut self, now: Instant) -> bool {
        let spent =
            |key: &mut Sealing| now.duration_since(key.since) >= KEY_LIFETIME || key.next >= PACKETS_MAX;
        self.sealing.take_if(spent);
        self.sealing.is_some()
    }

    /// Appends a sealed packet made of `parts` to `out`; `false`, with nothing appended, if there is no key.
    pub fn seal(&mut self, parts: [&[u8]; 3], out: &mut Vec<u8>) -> bool {
        let start = out.len();
        out.extend_from_slice(&[0; HEAD]);
        for part in parts {
            out.extend_from_slice(part);
        }
        out.extend_from_slice(&[0; TAG]);
        let is_sealed = self.seal_in_place(&mut out[start..]);
        if !is_sealed {
            out.truncate(start);
        }
        is_sealed
    }

    /// Seals the content of `frame`, which has space for [`HEAD`] bytes before and [`TAG`] bytes after. `false`, with
    /// the content as it was, if there is no key.
    pub fn seal_in_place(&mut self, frame: &mut [u8]) -> bool {
        let sealing = self.sealing.as_mut().filter(|sealing| sealing.next < PACKETS_MAX);
        let (Some(sealing), Some((head, rest))) = (sealing, frame.split_first_chunk_mut::<HEAD>()) else {
            return false;
        };
        let Some((body, tag)) = rest.split_last_chunk_mut::<TAG>() else { return false };
        let number = sealing.next;
        sealing.next += 1;
        head[0] = SEALED;
        head[1..5].copy_from_slice(&sealing.index.to_be_bytes());
        head[5..].copy_from_slice(&number.to_be_bytes());
        *tag = sealing.key.cipher(number).encrypt_in_place(body, head);
        true
    }

    /// Decrypts a sealed packet in place; its content follows [`HEAD`] bytes. `None` if it fails authentication, or
    /// is a replay.
    pub fn open(&mut self, index: u32, number: u32, datagram: &mut [u8], now: Instant) -> Option<Opened> {
        let at = self.opening.iter().rposition(|opening| opening.offer.index == index)?;
        let is_newest = at + 1 == self.opening.len();
        let opening = &mut self.opening[at];
        if !opening.window.is_fresh(number) {
            return None;
        }
        let (head, rest) = datagram.split_at_mut_checked(HEAD)?;
        let (body, tag) = rest.split_last_chunk_mut()?;
        opening.key.cipher(number).decrypt_in_place(body, tag, head).ok()?;
        let length = body.len();
        let first = opening.window.next() == 0;
        opening.window.take(number).then_some(())?;
        self.opened += 1;
        self.needs_offer |= !is_newest;
        if is_newest && first {
            for older in &mut self.opening[..at] {
                older.until = Some(now + LINGER);
            }
        }
        Some(Opened { length, replaced: is_newest && first && at > 0 })
    }

    /// Notes that a packet has arrived as a QUIC datagram.
    pub fn bypassed(&mut self) {
        self.needs_offer = true;
    }

    /// The offer that is due now, if any.
    pub fn due(&mut self, now: Instant) -> Option<Due> {
        let newest = self.opening.last()?;
        let used = newest.window.next();
        let old = used >= RENEW_PACKETS || (used > 0 && now.duration_since(newest.made) >= RENEW_AFTER);
        if !self.needs_offer && !old {
            return None;
        }
        let pause = REPEAT * (1 << self.offers.saturating_sub(1).min(REPEAT_DOUBLINGS));
        if self.offered.is_some_and(|last| now.duration_since(last) < pause) {
            return None;
        }
        self.needs_offer = false;
        if used > 0 || self.offers >= OFFERED_MAX {
            return Some(Due::Another);
        }
        (self.offered, self.offers) = (Some(now), self.offers.saturating_add(1));
        Some(Due::Again(newest.offer))
    }

    /// Removes an expired key; returns its number.
    pub fn retire(&mut self, now: Instant) -> Option<u32> {
        let over = self.opening.iter().position(|opening| opening.until.is_some_and(|until| until <= now))?;
        Some(self.opening.remove(over).offer.index)
    }

    /// Permanently discards all keys; returns the numbers of the offered ones.
    pub fn clear(&mut self) -> impl Iterator<Item = u32> {
        self.sealing = None;
        self.opening.drain(..).map(|opening| opening.offer.index)
    }
}

#[cfg(test)]
impl Seals {
    /// Advances the packet number, as if this many packets had been sealed.
    pub fn skip_to(&mut self, packets: u32) {
        self.sealing.as_mut().expect("there is a key").next = packets;
    }

    /// The number of the key that this side seals with.
    pub fn seals_with(&self) -> Option<u32> {
        self.sealing.as_ref().map(|sealing| sealing.index)
    }
}

/// A decrypted packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Opened {
    /// Its length, in bytes.
    pub length: usize,
    /// Whether it is the first one with a key that replaces another.
    pub replaced: bool,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key(number: u8) -> Key {
        Key::new(&[number; MATERIAL])
    }

    fn offer(index: u32) -> Offer {
        Offer { index, salt: [0; 32] }
    }

    /// Both ends of one direction, with one key.
    fn pair(now: Instant) -> (Seals, Seals) {
        let (mut from, mut to) = (Seals::default(), Seals::default());
        assert_eq!(to.add(key(1), offer(7), now), None);
        from.take(&offer(7), now, || Some(key(1)));
        (from, to)
    }

    fn sealed(from: &mut Seals, packet: &[u8]) -> Vec<u8> {
        let mut out = vec![];
        assert!(from.seal([b"head", b"", packet], &mut out));
        assert!(is_foreign(&out));
        out
    }

    fn open(to: &mut Seals, datagram: &[u8], now: Instant) -> Option<Vec<u8>> {
        let mut datagram = datagram.to_vec();
        let Outer::Sealed { index, packet } = read(&datagram) else { return None };
        let opened = to.open(index, packet, &mut datagram, now)?;
        Some(datagram[HEAD..HEAD + opened.length].to_vec())
    }

    #[test]
    fn a_sealed_packet_opens_once_and_only_unchanged() {
        let now = Instant::now();
        let (mut from, mut to) = pair(now);
        let (first, second) = (sealed(&mut from, b"one"), sealed(&mut from, b"two"));
        for at in 0..second.len() {
            let mut altered = second.clone();
            altered[at] ^= 1;
            assert_eq!(open(&mut to, &altered, now), None, "byte {at}");
        }
        assert_eq!(open(&mut to, &second[..second.len() - 1], now), None);
        assert_eq!(open(&mut to, &second, now).unwrap(), b"headtwo");
        assert_eq!(open(&mut to, &first, now).unwrap(), b"headone", "late, but not lost");
        assert_eq!((open(&mut to, &first, now), open(&mut to, &second, now)), (None, None), "again");
        assert_eq!(to.opened(), 2);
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
        let mut from = Seals::default();
        from.take(&offer(u32::MAX), now, || Some(key(1)));
        let first = sealed(&mut from, b"packet");
        assert!(!from.is_newer(&offer(u32::MAX)), "an offer that is sent twice is taken once");
        assert!(from.is_newer(&offer(0)), "numbers go round");
        from.take(&offer(0), now, || Some(key(2)));
        assert!(!from.is_newer(&offer(u32::MAX)), "an older one comes too late");
        from.forget(0);
        assert!(!from.ready(now) && !from.seal([b"", b"", b""], &mut vec![]));
        assert!(!from.is_newer(&offer(0)), "nor is it taken again after it was forgotten");
        assert_ne!(first, sealed(&mut pair(now).0, b"packet"));
        let mut from = pair(now).0;
        from.clear().for_each(drop);
        assert!(!from.is_newer(&offer(7)));
    }

    #[test]
    fn a_key_ends_by_number_and_by_time() {
        let now = Instant::now();
        let (mut from, _) = pair(now);
        assert!(from.ready(now) && !from.ready(now + KEY_LIFETIME), "by time");
        let (mut from, _) = pair(now);
        from.sealing.as_mut().unwrap().next = PACKETS_MAX - 1;
        let mut out = vec![];
        assert!(from.seal([b"", b"", b"last"], &mut out) && !from.seal([b"", b"", b"more"], &mut out));
        assert_eq!(out.len(), HEAD + 4 + TAG, "nothing is left behind by what was not sealed");
        assert!(!from.ready(now), "by number");
    }

    #[test]
    fn an_offer_is_repeated_ever_more_rarely_while_it_is_not_taken() {
        let now = Instant::now();
        let mut to = Seals::default();
        assert_eq!(to.due(now), None, "before the first");
        to.add(key(1), offer(7), now);
        assert_eq!(to.due(now + KEY_LIFETIME), None, "nobody sends anything");
        let (mut repeated, mut others) = (0, 0);
        for ms in 0..60_000 {
            let now = now + Duration::from_millis(ms);
            to.bypassed();
            match to.due(now) {
                Some(Due::Again(again)) => {
                    assert_eq!(again, offer(7));
                    repeated += 1;
                }
                Some(Due::Another) => {
                    others += 1;
                    to.add(key(1), offer(7 + others), now);
                }
                None => {}
            }
        }
        assert_eq!(repeated, OFFERED_MAX - 1);
        let repeated = repeated + others;
        assert!((5..15).contains(&repeated), "{repeated} times a minute");
    }

    #[test]
    fn a_used_key_is_followed_by_another_and_lingers() {
        let now = Instant::now();
        let (mut from, mut to) = pair(now);
        let (early, late) = (sealed(&mut from, b"early"), sealed(&mut from, b"late"));
        open(&mut to, &early, now).unwrap();
        assert_eq!(to.due(now + REPEAT), None);
        assert_eq!(to.due(now + RENEW_AFTER), Some(Due::Another), "in time");
        let (mut other, mut bypass) = pair(now);
        open(&mut bypass, &sealed(&mut other, b""), now).unwrap();
        bypass.bypassed();
        assert_eq!(bypass.due(now), None, "not at once: what was under way is no sign");
        assert_eq!(bypass.due(now + REPEAT), Some(Due::Another), "the other side has lost it");

        to.add(key(2), offer(8), now);
        from.take(&offer(8), now, || Some(key(2)));
        assert_eq!(to.retire(now + KEY_LIFETIME), None, "as long as the new one is not in use");
        let next = sealed(&mut from, b"next");
        let mut datagram = next.clone();
        assert!(to.open(8, 0, &mut datagram, now).unwrap().replaced);
        assert_eq!(open(&mut to, &late, now).unwrap(), b"headlate");
        assert_eq!((to.retire(now), to.retire(now + LINGER)), (None, Some(7)));
        assert_eq!(open(&mut to, &late, now), None);
        to.add(key(3), offer(9), now);
        assert_eq!(to.add(key(4), offer(10), now), Some(9), "two at most, and the one in use stays");
    }

    #[test]
    fn a_key_that_was_taken_and_lost_before_its_first_use_is_followed_by_another() {
        let now = Instant::now();
        let (mut from, mut to) = pair(now);
        // The key is lost, either through expiry or through a forged "unknown key" message.
        from.forget(7);
        let mut at = now;
        let another = loop {
            at += REPEAT;
            assert!(at < now + KEY_LIFETIME, "never another");
            to.bypassed();
            match to.due(at) {
                Some(Due::Again(offer)) => assert!(!from.take(&offer, at, || Some(key(1)))),
                Some(Due::Another) => break at,
                None => {}
            }
            assert!(!from.ready(at), "none is taken twice");
        };
        assert!(another < now + Duration::from_secs(2), "after {:?}", another - now);
        to.add(key(2), offer(8), at);
        from.take(&offer(8), at, || Some(key(2)));
        let mut datagram = sealed(&mut from, b"sealed again");
        assert!(to.open(8, 0, &mut datagram, at).is_some());
    }

    proptest! {
        #[test]
        fn no_bytes_make_it_panic_or_pass(bytes in proptest::collection::vec(any::<u8>(), 0..80), ours: bool) {
            let now = Instant::now();
            let (_, mut to) = pair(now);
            let head = if ours { vec![SEALED, 0, 0, 0, 7] } else { vec![] };
            prop_assert_eq!(open(&mut to, &[head, bytes].concat(), now), None);
        }
    }
}
