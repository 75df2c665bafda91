//! The first message on each stream between nodes, of a fixed length.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4};

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::{
    peer::Receiver,
    table::{NetworkId, Protocol},
};

/// The response to a request whose task accepted the connection.
pub(super) const CONNECTED: u8 = 1;
/// The response when the requested task is not a backend in this node's table. Older nodes just close the stream.
pub(super) const NOT_PUBLISHED: u8 = 2;
const VERSION: u8 = 1;
const TCP: u8 = 6;
const UDP: u8 = 17;

/// A special value of the protocol field: a task has exited.
const TASK_EXITED: u8 = 0;
/// A special value of the protocol field: the peer requests a throughput measurement.
const MEASURE: u8 = 1;

/// The first message on a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StreamHeader {
    /// The sender requests a connection to a task on behalf of a client.
    Connect(Request),
    /// A task on the sending node has exited.
    TaskExited(NetworkId, Ipv4Addr),
    /// The sender wants to measure its throughput to this node.
    Measure,
}

impl StreamHeader {
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let kind = *bytes.get(1)?;
        if kind != TASK_EXITED && kind != MEASURE {
            return Request::decode(bytes).map(Self::Connect);
        }
        if bytes.len() != Request::LENGTH || bytes[0] != VERSION {
            return None;
        }
        if kind == MEASURE {
            return Some(Self::Measure);
        }
        let mut bytes = &bytes[2..];
        Some(Self::TaskExited(NetworkId::new(bytes.get_u32())?, Ipv4Addr::from(bytes.get_u32())))
    }

    /// Reads one message; the peer sends nothing more before the response.
    pub async fn read(receiver: &mut Receiver) -> Option<Self> {
        let mut bytes = BytesMut::new();
        while bytes.len() < Request::LENGTH {
            bytes.extend_from_slice(&receiver.receive().await.ok()??);
        }
        Self::decode(&bytes)
    }
}

/// The message that tells a peer that this node's task at `address` has exited.
pub(crate) fn exit_notice(network: NetworkId, address: Ipv4Addr) -> Bytes {
    let mut bytes = BytesMut::zeroed(Request::LENGTH);
    bytes[0] = VERSION;
    bytes[1] = TASK_EXITED;
    bytes[2..6].copy_from_slice(&network.number().to_be_bytes());
    bytes[6..10].copy_from_slice(&address.octets());
    bytes.freeze()
}

/// Encodes the message that asks a peer to start a throughput measurement.
pub(super) fn measure_request() -> Bytes {
    let mut bytes = BytesMut::zeroed(Request::LENGTH);
    bytes[0] = VERSION;
    bytes[1] = MEASURE;
    bytes.freeze()
}

/// A request for a connection to a task, sent to the task's node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Request {
    pub protocol: Protocol,
    pub network: NetworkId,
    pub target: SocketAddrV4,
    pub client: SocketAddr,
}

impl Request {
    /// The encoded length: version, protocol, network, target and client. IPv4 clients are encoded as IPv4-mapped IPv6.
    const LENGTH: usize = 1 + 1 + 4 + 4 + 2 + 16 + 2;

    pub fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(Self::LENGTH);
        bytes.put_u8(VERSION);
        bytes.put_u8(match self.protocol {
            Protocol::Tcp => TCP,
            Protocol::Udp => UDP,
        });
        bytes.put_u32(self.network.number());
        bytes.put_slice(&self.target.ip().octets());
        bytes.put_u16(self.target.port());
        let client = match self.client.ip() {
            IpAddr::V4(ip) => ip.to_ipv6_mapped(),
            IpAddr::V6(ip) => ip,
        };
        bytes.put_slice(&client.octets());
        bytes.put_u16(self.client.port());
        bytes.freeze()
    }

    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        if bytes.len() != Self::LENGTH || bytes.get_u8() != VERSION {
            return None;
        }
        let protocol = match bytes.get_u8() {
            TCP => Protocol::Tcp,
            UDP => Protocol::Udp,
            _ => return None,
        };
        let network = NetworkId::new(bytes.get_u32())?;
        let target = SocketAddrV4::new(Ipv4Addr::from(bytes.get_u32()), bytes.get_u16());
        let client = Ipv6Addr::from(bytes.get_u128()).to_canonical();
        Some(Self { protocol, network, target, client: SocketAddr::new(client, bytes.get_u16()) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exit_notice_round_trips() {
        let network = NetworkId::new(0xabcdef).unwrap();
        let notice = exit_notice(network, [10, 50, 0, 2].into());
        assert_eq!(
            StreamHeader::decode(&notice),
            Some(StreamHeader::TaskExited(network, [10, 50, 0, 2].into()))
        );
        assert_eq!(StreamHeader::decode(&notice[..10]), None);
        assert_eq!(StreamHeader::decode(&measure_request()), Some(StreamHeader::Measure));
    }

    proptest::proptest! {
        #[test]
        fn decoding_never_panics(bytes in proptest::collection::vec(proptest::num::u8::ANY, 0..40)) {
            let _ = StreamHeader::decode(&bytes);
        }
    }

    #[test]
    fn requests_round_trip() {
        for client in ["203.0.113.9:40000", "[2001:db8::1]:9"] {
            let request = Request {
                protocol: Protocol::Udp,
                network: NetworkId::new(0xabcdef).unwrap(),
                target: "10.50.0.2:80".parse().unwrap(),
                client: client.parse().unwrap(),
            };
            assert_eq!(Request::decode(&request.encode()), Some(request));
        }
    }

    #[test]
    fn a_request_with_a_wrong_version_or_length_is_rejected() {
        let request = Request {
            protocol: Protocol::Tcp,
            network: NetworkId::new(1).unwrap(),
            target: "10.50.0.2:80".parse().unwrap(),
            client: "10.0.0.1:1".parse().unwrap(),
        };
        let mut bytes = request.encode().to_vec();
        assert_eq!(Request::decode(&bytes[..Request::LENGTH - 1]), None);
        bytes[0] = 9;
        assert_eq!(Request::decode(&bytes), None);
        assert_eq!(Request::decode(&[]), None);
    }
}
