//! Table-driven and property tests for routing, and a replay of the inputs in `chaos-tests/fuzz/corpus`.

use crate::hostile;
use std::{net::Ipv4Addr, time::Instant};

use proptest::prelude::*;
use rswarm_netoverlay::{
    decide::{
        forward::{DropReason, Routes, Slot},
        released_addresses::{LINGER_PERIOD, ReleasedAddresses},
    },
    table::{Endpoint, Network, NetworkId, Node, NodeId, Table},
};

const TCP: u8 = 6;
const ICMP: u8 = 1;

fn net(number: u32) -> NetworkId {
    NetworkId::new(number).unwrap()
}

/// Nodes a, b and c. Network 1: .10 on a, .11 on b, .12 on c. Network 2, with the same subnet: .10 on b, .20
/// on a.
fn table() -> Table {
    let network = |number| Network::new(net(number), [10, 50, 0, 0], 24);
    let endpoint =
        |number, last, node: &str| Endpoint::new(net(number), [10, 50, 0, last], NodeId::new(node));
    Table {
        generation: 1,
        nodes: ["c", "a", "b"]
            .iter()
            .zip(1..)
            .map(|(id, port)| Node { id: NodeId::new(id), underlay: ([192, 0, 2, 1], port).into() })
            .collect(),
        networks: vec![network(1), network(2)],
        endpoints: vec![
            endpoint(1, 10, "a"),
            endpoint(1, 11, "b"),
            endpoint(1, 12, "c"),
            endpoint(2, 10, "b"),
            endpoint(2, 20, "a"),
        ],
        ..Table::default()
    }
}

fn packet(protocol: u8, source: u8, destination: u8, payload: &[u8]) -> Vec<u8> {
    let mut packet = vec![0; 20];
    packet[0] = 0x45;
    packet[2..4].copy_from_slice(&((20 + payload.len()) as u16).to_be_bytes());
    packet[9] = protocol;
    packet[12..16].copy_from_slice(&[10, 50, 0, source]);
    packet[16..20].copy_from_slice(&[10, 50, 0, destination]);
    packet.extend_from_slice(payload);
    packet
}

/// The routes of node a; its peers are b and c, in that order.
fn routes() -> Routes {
    Routes::new(&table(), &NodeId::new("a"))
}

const B: Slot = 0;
const C: Slot = 1;

#[test]
fn the_last_packets_of_a_task_are_routed_after_it_left_the_table() {
    let a = NodeId::new("a");
    let now = Instant::now();
    let whole = table();
    // The table of node a no longer lists network 1, where its own task was the last.
    let mut after = whole.clone();
    after.networks.retain(|network| network.id != net(1));
    after.endpoints.retain(|endpoint| endpoint.network != net(1));
    let mut former = ReleasedAddresses::default();
    former.update(&whole, now);
    former.update(&after, now);
    let routes = |former: &ReleasedAddresses| {
        let mut routes = Routes::new(&after, &a);
        routes.add_released(former, &a);
        routes
    };
    let response = packet(TCP, 10, 11, b"bye");
    assert_eq!(routes(&former).route_outgoing(net(1), &response), Ok(B));
    assert_eq!(routes(&former).check_incoming(net(1), B, &packet(TCP, 11, 10, b"ok")), Ok(()));
    assert_eq!(
        routes(&former).check_incoming(net(1), C, &packet(TCP, 11, 10, b"ok")),
        Err(DropReason::Spoofed)
    );
    assert!(former.prune(now + LINGER_PERIOD));
    assert_eq!(routes(&former).route_outgoing(net(1), &response), Err(DropReason::UnknownNetwork));
}

#[test]
fn an_outgoing_packet_goes_to_the_owner_of_its_destination() {
    let routes = routes();
    let names: Vec<_> = routes.peers.iter().map(|(id, _)| id.as_str()).collect();
    assert_eq!(names, ["b", "c"]);
    let table = [
        (1, TCP, 10, 11, Ok(B)),
        (1, TCP, 10, 12, Ok(C)),
        (2, TCP, 20, 10, Ok(B)),
        // The source belongs to a task of this node in the other network, but not in this one.
        (2, TCP, 10, 10, Err(DropReason::ForeignSource)),
        (1, TCP, 99, 11, Err(DropReason::ForeignSource)),
        (1, TCP, 10, 99, Err(DropReason::NoRoute)),
        // Local packets never leave the namespace, so a route back here would be a loop.
        (1, TCP, 10, 10, Err(DropReason::NoRoute)),
        (3, TCP, 10, 11, Err(DropReason::UnknownNetwork)),
        // The gateway may only report errors.
        (1, TCP, 1, 11, Err(DropReason::ForeignSource)),
    ];
    for (network, protocol, source, destination, expected) in table {
        let verdict = routes.route_outgoing(net(network), &packet(protocol, source, destination, &[8; 8]));
        assert_eq!(verdict, expected, "{source} to {destination} in network {network}");
    }
}

#[test]
fn an_incoming_packet_must_come_from_the_owner_of_its_source() {
    let routes = routes();
    let table = [
        (1, B, 11, 10, Ok(())),
        (1, C, 12, 10, Ok(())),
        (2, B, 10, 20, Ok(())),
        (1, C, 11, 10, Err(DropReason::Spoofed)),
        (1, B, 10, 10, Err(DropReason::Spoofed)),
        (1, B, 99, 10, Err(DropReason::Spoofed)),
        (2, C, 10, 20, Err(DropReason::Spoofed)),
        (1, B, 11, 12, Err(DropReason::NotHere)),
        (1, B, 11, 1, Err(DropReason::NotHere)),
        (3, B, 11, 10, Err(DropReason::UnknownNetwork)),
    ];
    for (network, peer, source, destination, expected) in table {
        let verdict = routes.check_incoming(net(network), peer, &packet(TCP, source, destination, &[0; 20]));
        assert_eq!(verdict, expected, "{source} to {destination} in network {network} from peer {peer}");
    }
}

#[test]
fn a_source_address_from_another_network_is_rejected() {
    let mut table = table();
    let elsewhere = Ipv4Addr::new(10, 60, 0, 5);
    table.networks.push(Network::new(net(4), [10, 60, 0, 0], 24));
    table.endpoints.push(Endpoint { network: net(4), address: elsewhere, ..table.endpoints[1].clone() });
    table.endpoints.push(Endpoint {
        network: net(4),
        address: [10, 60, 0, 6].into(),
        ..table.endpoints[0].clone()
    });
    let routes = Routes::new(&table, &NodeId::new("a"));
    let mut forged = packet(TCP, 0, 10, &[0; 20]);
    forged[12..16].copy_from_slice(&elsewhere.octets());
    assert_eq!(
        routes.check_incoming(net(1), B, &forged),
        Err(DropReason::Spoofed),
        "it is another network's"
    );
    forged[16..20].copy_from_slice(&[10, 60, 0, 6]);
    assert_eq!(routes.check_incoming(net(1), B, &forged), Err(DropReason::Spoofed));
    assert_eq!(routes.check_incoming(net(4), B, &forged), Ok(()));
    // And this node does not send it for one of its own containers.
    let mut ours = packet(TCP, 0, 11, &[0; 20]);
    ours[12..16].copy_from_slice(&[10, 60, 0, 6]);
    assert_eq!(routes.route_outgoing(net(1), &ours), Err(DropReason::ForeignSource));
}

#[test]
fn a_gateway_may_report_errors_to_other_nodes() {
    let routes = routes();
    for (kind, allowed) in [(3, true), (11, true), (12, true), (0, false), (5, false), (8, false)] {
        let report = packet(ICMP, 1, 10, &[kind, 4, 0, 0, 0, 0, 0, 0]);
        assert_eq!(routes.check_incoming(net(1), B, &report).is_ok(), allowed, "ICMP type {kind}");
        let report = packet(ICMP, 1, 11, &[kind, 4, 0, 0, 0, 0, 0, 0]);
        assert_eq!(routes.route_outgoing(net(1), &report).is_ok(), allowed, "ICMP type {kind}");
    }
}

#[test]
fn a_node_without_a_task_on_a_network_sends_nothing_into_it() {
    let routes = routes();
    let report = packet(ICMP, 1, 20, &[3, 4, 0, 0, 0, 0, 0, 0]);
    assert_eq!(routes.check_incoming(net(2), B, &report), Ok(()));
    assert_eq!(
        routes.check_incoming(net(2), C, &report),
        Err(DropReason::Spoofed),
        "not even in the gateway's name"
    );
}

#[test]
fn malformed_packets_are_dropped() {
    let routes = routes();
    let good = packet(TCP, 10, 11, &[0; 20]);
    let mut longer = good.clone();
    longer.push(0);
    let mut six = good.clone();
    six[0] = 0x65;
    let mut headerless = good.clone();
    headerless[0] = 0x44;
    for bad in [&good[..19], &good[..30], &longer, &six, &headerless, &[]] {
        assert_eq!(routes.route_outgoing(net(1), bad), Err(DropReason::Malformed));
        assert_eq!(routes.check_incoming(net(1), B, bad), Err(DropReason::Malformed));
    }
}

proptest! {
    #[test]
    fn arbitrary_packets_cannot_bypass_the_table(mut bytes in proptest::collection::vec(any::<u8>(), 0..80), peer in 0u32..3) {
        let length = bytes.len() as u16;
        if bytes.len() >= 20 {
            bytes[0] = 0x45;
            bytes[2..4].copy_from_slice(&length.to_be_bytes());
        }
        let routes = routes();
        let _ = routes.route_outgoing(net(1), &bytes);
        if routes.check_incoming(net(1), peer, &bytes).is_ok() {
            let source = Ipv4Addr::new(bytes[12], bytes[13], bytes[14], bytes[15]);
            let own = [Ipv4Addr::new(10, 50, 0, 11), Ipv4Addr::new(10, 50, 0, 12)];
            prop_assert!(own.get(peer as usize) == Some(&source) || source == Ipv4Addr::new(10, 50, 0, 1));
        }
    }
}

/// Calls `each` with the inputs that the fuzzer has kept for a target; see `chaos-tests/fuzz/README.md`.
fn replay(target: &str, each: impl Fn(&[u8])) {
    let corpus =
        std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../chaos-tests/fuzz/corpus").join(target);
    let mut count = 0;
    for file in std::fs::read_dir(&corpus).expect("the corpus is there") {
        let path = file.expect("a readable directory").path();
        println!("{}", path.display());
        each(&std::fs::read(path).expect("a readable file"));
        count += 1;
    }
    assert!(count >= 5, "{} is nearly empty", corpus.display());
}

#[test]
fn fuzz_corpus_passes() {
    replay("overlay_datagrams", hostile::datagrams);
    replay("overlay_sealed", hostile::sealed);
    replay("overlay_packet", hostile::packet);
    replay("overlay_question", hostile::question);
}

proptest! {
    #[test]
    fn parsers_survive_arbitrary_bytes(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        hostile::datagrams(&bytes);
        hostile::sealed(&bytes);
        hostile::packet(&bytes);
        hostile::question(&bytes);
    }
}
