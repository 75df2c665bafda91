//! Fuzz targets for the parsers, used by the fuzzer and by the tests that replay its corpus. Each function accepts
//! arbitrary input, and panics if an invariant is violated.

use rswarm_netoverlay::{
    decide::{
        datagram::{self, Datagram, KeyOffer},
        forward::{Routes, Slot},
        names::{self, NameTable, Resolution, Transport},
        segment::{Coalescer, VIRTIO_HEADER_LEN, split},
        too_big,
    },
    peer::seal::{self, KEY_MATERIAL_LEN, Key, OuterPacket, PacketKeys, SEALED_HEADER_LEN},
    table::{Access, Endpoint, Network, NetworkId, Node, NodeId, Service, Table},
};

use std::{
    hash::{DefaultHasher, Hasher},
    time::{Duration, Instant},
};

use hickory_proto::op::{Message, MessageType};

const GATEWAY: [u8; 4] = [10, 50, 0, 1];

fn net() -> NetworkId {
    NetworkId::new(1).expect("one fits")
}

/// Nodes a and b with tasks .10 and .11, which belong to the service web.
fn table() -> Table {
    let endpoint = |last: u8, node: &str| Endpoint {
        names: vec![format!("web.{last}")],
        service: Some("web".into()),
        ..Endpoint::new(net(), [10, 50, 0, last], NodeId::new(node))
    };
    Table {
        generation: 1,
        nodes: ["a", "b"]
            .map(|id| Node { id: NodeId::new(id), underlay: ([192, 0, 2, 1], 2377).into() })
            .into(),
        networks: vec![Network::new(net(), [10, 50, 0, 0], 24)],
        endpoints: vec![endpoint(10, "a"), endpoint(11, "b")],
        services: vec![Service {
            network: net(),
            name: "web".into(),
            aliases: vec!["www".into()],
            vip: None,
            client_affinity: false,
            split: None,
            named: Default::default(),
            srv: Default::default(),
            subsets: Vec::new(),
            task_groups: Default::default(),
            groups: Vec::new(),
            backends: vec![[10, 50, 0, 10].into(), [10, 50, 0, 11].into()],
            draining: vec![],
            access: Access::Open,
            stack: String::new(),
        }],
        ports: vec![],
        routed_ports: vec![],
    }
}

/// Treats the input as a peer's datagrams, each with a two-byte length prefix. Checks their headers, sources and
/// destinations, and how they are coalesced.
pub fn datagrams(mut bytes: &[u8]) {
    const PEER: Slot = 0;
    let routes = Routes::new(&table(), &NodeId::new("a"));
    let mut taken = Vec::new();
    while let Some((length, rest)) = bytes.split_first_chunk() {
        let (datagram, rest) = rest.split_at(usize::from(u16::from_be_bytes(*length)).min(rest.len()));
        bytes = rest;
        if let Ok(Datagram::Packet { flags, network, packet }) = datagram::read(datagram)
            && routes.check_incoming(network, PEER, packet).is_ok()
        {
            assert_eq!(datagram[..datagram::HEADER_LEN], datagram::encode_header(flags, network));
            assert!(packet[12..16] == [10, 50, 0, 11] || packet[12..16] == GATEWAY, "it is the peer's own");
            assert_eq!(packet[16..20], [10, 50, 0, 10], "and for a task here");
            taken.push((flags, packet));
        }
    }
    let mut joined = Vec::new();
    let mut write = |head: &[u8], parts: &[&[u8]]| joined.push([head, &parts.concat()].concat());
    let mut coalescer = Coalescer::default();
    for (flags, packet) in &taken {
        coalescer.push(*flags, packet, &mut write);
    }
    coalescer.flush(&mut write);
    let payload = |packets: &[Vec<u8>]| packets.iter().map(Vec::len).sum::<usize>();
    assert!(joined.len() <= taken.len());
    assert!(payload(&joined) <= taken.iter().map(|(_, packet)| packet.len() + VIRTIO_HEADER_LEN).sum());
    // The kernel receives only packets that it could have produced itself.
    let mut again = 0;
    for packet in &joined {
        split(packet, |_, _, _| again += 1).expect("what is joined can be cut");
    }
    assert!(again >= joined.len() && again <= taken.len());
}

/// The key material. It depends on the whole input, so that the fuzzer cannot learn a sealed packet
/// in one run and pass it as a forgery in another.
fn material(bytes: &[u8], number: u32) -> [u8; KEY_MATERIAL_LEN] {
    let mut material = [0; KEY_MATERIAL_LEN];
    for (at, part) in (0u32..).zip(material.chunks_mut(8)) {
        let mut hasher = DefaultHasher::new();
        hasher.write_u32(number);
        hasher.write_u32(at);
        hasher.write(bytes);
        part.copy_from_slice(&hasher.finish().to_be_bytes()[..part.len()]);
    }
    material
}

/// Injects faults into sealed packets: one byte selects the fault, the next the packet. A packet that decrypts must
/// always have been sealed by the sender, and is accepted only once.
pub fn sealed(bytes: &[u8]) {
    let now = Instant::now();
    let mut from = PacketKeys::default();
    let mut to = PacketKeys::default();
    let mut index = 0u32;
    let mut sent: Vec<(Vec<u8>, Vec<u8>, bool)> = Vec::new();
    let mut steps = bytes;
    while let Some((&[what, which], rest)) = steps.split_first_chunk() {
        steps = rest;
        let mut arrives = None;
        match what % 6 {
            // Another key, whose offer may be lost, repeated or late.
            0 => {
                let offer = KeyOffer { index: u32::MAX - 1, salt: [0; 32] };
                let offers = [index, index.saturating_sub(1)]
                    .map(|n| KeyOffer { index: offer.index.wrapping_add(n), ..offer });
                if which & 1 == 0 {
                    to.add(Key::new(&material(bytes, index)), offers[0], now);
                    index += 1;
                }
                let taken = &offers[usize::from(which >> 1 & 1)];
                let number = taken.index.wrapping_sub(offer.index);
                from.take(taken, now, || Some(Key::new(&material(bytes, number))));
            }
            1 => {
                let packet = vec![which; usize::from(which)];
                let mut datagram = vec![];
                if from.can_seal(now) && from.seal([b"", &packet, &[]], &mut datagram) {
                    assert!(seal::is_non_quic(&datagram));
                    assert!(
                        sent.iter()
                            .all(|(other, ..)| other[..SEALED_HEADER_LEN] != datagram[..SEALED_HEADER_LEN]),
                        "a number is used twice"
                    );
                    sent.push((datagram, packet, false));
                }
            }
            2 => arrives = sent.get(usize::from(which)).map(|(datagram, ..)| datagram.clone()),
            3 => {
                arrives = sent.last().map(|(datagram, ..)| datagram.clone());
                if let Some(byte) = arrives.as_mut().and_then(|datagram| datagram.get_mut(usize::from(which)))
                {
                    *byte ^= 1;
                }
            }
            4 => arrives = Some(rest[..rest.len().min(usize::from(which))].to_vec()),
            _ => {
                to.record_quic_datagram();
                if let Some(index) = to.remove_expired_key(now + Duration::from_secs(u64::from(which))) {
                    from.drop_key(index);
                }
            }
        }
        let Some(mut datagram) = arrives else { continue };
        let original = datagram.clone();
        if let OuterPacket::Sealed { index, packet } = seal::read(&original)
            && let Some(opened) = to.open(index, packet, &mut datagram, now)
        {
            let known = sent.iter_mut().find(|(sealed, ..)| *sealed == original).expect("it was sealed");
            assert_eq!(datagram[SEALED_HEADER_LEN..SEALED_HEADER_LEN + opened.length], known.1);
            assert!(!std::mem::replace(&mut known.2, true), "it is opened once");
        }
    }
}

/// A packet from the device: checks its segmentation, its routing, and the ICMP error if it is too large.
pub fn packet(bytes: &[u8]) {
    let routes = Routes::new(&table(), &NodeId::new("a"));
    let whole = bytes.get(VIRTIO_HEADER_LEN..).unwrap_or_default();
    let slot = routes.route_outgoing(net(), whole);
    let mut cut = 0;
    let _ = split(bytes, |_, head, payload| {
        cut += payload.len();
        if let Ok(slot) = slot {
            let packet = [head, payload].concat();
            assert_eq!((slot, &packet[12..20]), (0, &whole[12..20]), "all parts go where the whole does");
            assert_eq!(packet[16..20], [10, 50, 0, 11]);
        }
    });
    assert!(cut <= bytes.len());
    if let Some(packet) = bytes.get(VIRTIO_HEADER_LEN..)
        && let Some(report) = too_big::build_icmp_error(packet, GATEWAY.into(), 1200)
    {
        assert!(report.len() <= 576 && report[12..16] == GATEWAY && report[9] == 1);
    }
}

/// A container's query to its DNS server.
pub fn question(bytes: &[u8]) {
    let names = NameTable::new(&table());
    for transport in [Transport::Udp, Transport::Tcp] {
        let Resolution::Reply(reply) =
            names.resolve(&[(net(), std::net::Ipv4Addr::UNSPECIFIED)], bytes, transport, 1)
        else {
            continue;
        };
        let read = Message::from_vec(&reply).expect("a reply is a message");
        assert_eq!(read.metadata.message_type, MessageType::Response);
        assert_eq!(reply[..2], bytes[..2], "it answers the question");
        assert!(transport == Transport::Tcp || reply.len() <= 1232);
    }
    if let Some(failure) = names::servfail_response(bytes) {
        Message::from_vec(&failure).expect("a failure is a message");
    }
}
