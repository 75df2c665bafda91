//! The format of datagrams between nodes: a four-byte header with flags and the network ID, followed by one packet.

use super::{forward::DropReason, segment::FLAG_PARTIAL_CHECKSUM};
use crate::table::NetworkId;

/// The length of the header before each packet: flags and network ID.
pub const HEADER_LEN: usize = 4;
/// A reserved network ID: the datagram carries a control message instead of a packet.
const NO_NETWORK: u32 = 0;
/// Control message flag: the payload is a [`KeyOffer`] for an AEGIS-128L key. Older versions treat such a datagram as
/// padding. This version likewise ignores the obsolete flag 2, which offered a key for another cipher.
const FLAG_KEY_OFFER: u8 = 16;
/// The control message flags of a [`Barrier`] and of its acknowledgment.
const FLAG_BARRIER: u8 = 4;
const FLAG_BARRIER_ACK: u8 = 8;
// Flags 32 and 64 are reserved: older nodes with `trunk-port` send 32 to request a TCP transport. This version treats
// the request as padding, so those nodes keep using UDP.

/// A key offer for packets that are encrypted outside of QUIC: the receiving node may use the key for packets to the
/// sender. The key itself is not transmitted; both ends derive it from the offer and their session secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyOffer {
    /// The key's number, which sealed packets carry. Later offers have higher numbers, counted modulo 2³².
    pub index: u32,
    /// A random salt for deriving the key.
    pub salt: [u8; 32],
}

impl KeyOffer {
    /// The offer as a datagram.
    pub fn to_datagram(&self) -> Vec<u8> {
        [&[FLAG_KEY_OFFER, 0, 0, 0][..], &self.index.to_be_bytes(), &self.salt].concat()
    }
}

/// A marker sent after a run of packets. The receiver echoes the barrier once it has delivered those packets and sent
/// any immediate replies, so the echo proves that both the packets and the replies have arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Barrier {
    /// The barrier's number, chosen by its original sender.
    pub number: u64,
    /// Whether this is the acknowledgment.
    pub is_ack: bool,
}

impl Barrier {
    /// The barrier as a datagram.
    pub fn to_datagram(&self) -> Vec<u8> {
        let flags = if self.is_ack { FLAG_BARRIER_ACK } else { FLAG_BARRIER };
        [&[flags, 0, 0, 0][..], &self.number.to_be_bytes()].concat()
    }
}

/// A received datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Datagram<'a> {
    /// A path MTU probe, without content.
    Padding,
    /// An offer of a key for encrypting packets outside of QUIC.
    Offer(KeyOffer),
    /// A barrier, or its acknowledgment.
    Barrier(Barrier),
    /// An IP packet that has not been validated yet.
    Packet {
        /// [`FLAG_PARTIAL_CHECKSUM`] or 0.
        flags: u8,
        /// The network that the packet claims to belong to.
        network: NetworkId,
        /// The packet, starting at its IP header.
        packet: &'a [u8],
    },
}

/// Encodes the four-byte datagram header that precedes a packet.
pub fn encode_header(flags: u8, network: NetworkId) -> [u8; HEADER_LEN] {
    (u32::from(flags) << 24 | network.number()).to_be_bytes()
}

/// Reads a datagram.
///
/// # Errors
/// If the datagram is shorter than its header, or has unknown flags.
pub fn read(datagram: &[u8]) -> Result<Datagram<'_>, DropReason> {
    let (&[flags, a, b, c], packet) =
        datagram.split_first_chunk::<HEADER_LEN>().ok_or(DropReason::Malformed)?;
    let network = NetworkId::new(u32::from_be_bytes([0, a, b, c])).expect("24 bits");
    match () {
        () if network.number() == NO_NETWORK => Ok(read_message(flags, packet).unwrap_or(Datagram::Padding)),
        () if flags & !FLAG_PARTIAL_CHECKSUM != 0 => Err(DropReason::Malformed),
        () => Ok(Datagram::Packet { flags, network, packet }),
    }
}

/// Decodes a control message; `None` if its type is unknown to this version.
fn read_message<'a>(flags: u8, message: &[u8]) -> Option<Datagram<'a>> {
    match flags {
        FLAG_KEY_OFFER => Some(Datagram::Offer(read_offer(message)?)),
        FLAG_BARRIER | FLAG_BARRIER_ACK => {
            let number = u64::from_be_bytes(message.try_into().ok()?);
            Some(Datagram::Barrier(Barrier { number, is_ack: flags == FLAG_BARRIER_ACK }))
        }
        _ => None,
    }
}

fn read_offer(message: &[u8]) -> Option<KeyOffer> {
    let (index, salt) = message.split_first_chunk()?;
    Some(KeyOffer { index: u32::from_be_bytes(*index), salt: salt.try_into().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_are_read_as_they_were_written() {
        let network = NetworkId::new(0x00c0_ffee).unwrap();
        for flags in [0, FLAG_PARTIAL_CHECKSUM] {
            let datagram = [&encode_header(flags, network)[..], b"packet"].concat();
            assert_eq!(read(&datagram), Ok(Datagram::Packet { flags, network, packet: b"packet" }));
        }
        assert_eq!(read(&encode_header(2, network)), Err(DropReason::Malformed), "of a later version");
        assert_eq!(read(&[0; 900]), Ok(Datagram::Padding));
        let offer = KeyOffer { index: 0x8000_0001, salt: [7; 32] };
        assert_eq!(read(&offer.to_datagram()), Ok(Datagram::Offer(offer)));
        assert_eq!(read(&offer.to_datagram()[..39]), Ok(Datagram::Padding), "of a later version");
        assert_eq!(read(&[32, 0, 0, 0]), Ok(Datagram::Padding), "an older node requests a TCP transport");
        for is_ack in [false, true] {
            let mark = Barrier { number: 0x8000_0000_0000_0001, is_ack };
            assert_eq!(read(&mark.to_datagram()), Ok(Datagram::Barrier(mark)));
            assert_eq!(read(&mark.to_datagram()[..11]), Ok(Datagram::Padding), "of a later version");
        }
        assert_eq!(read(&[0; 3]), Err(DropReason::Malformed));
    }
}
