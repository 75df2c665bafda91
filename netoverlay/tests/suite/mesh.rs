//! Meshes on the loopback interface: packets, streams, identity and liveness. Socket pairs simulate the devices.

use std::{
    net::{Ipv4Addr, SocketAddr, UdpSocket},
    os::fd::OwnedFd,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use crate::testing::{SERVER_NAME, TestCa, eventually};
use bytes::Bytes;
use rswarm_netoverlay::{
    decide::{
        forward::{DropReason, Routes},
        segment::VIRTIO_HEADER_LEN,
    },
    peer::{self, Config, Event, IncomingStreams, Mesh, OpenError, Underlay},
    table::{Endpoint, Network, NetworkId, Node, NodeId, Table},
};
use rustix::net::{AddressFamily, SocketFlags, SocketType};
use tokio::sync::mpsc;

struct Member {
    mesh: Mesh,
    events: mpsc::UnboundedReceiver<Event>,
    accept: IncomingStreams,
    id: NodeId,
}

fn net() -> NetworkId {
    NetworkId::new(0x00c0_ffee & NetworkId::MAX).unwrap()
}

fn loopback() -> SocketAddr {
    "127.0.0.1:0".parse().unwrap()
}

fn start(ca: &TestCa, name: &str) -> Member {
    start_as(ca, name, name, loopback())
}

/// Starts the node `name` with the certificate of `holder`, and the Ethernet MTU.
fn start_as(ca: &TestCa, name: &str, holder: &str, listen: SocketAddr) -> Member {
    start_on(ca, name, holder, listen, 1500)
}

/// The same on a link of that MTU.
fn start_on(ca: &TestCa, name: &str, holder: &str, listen: SocketAddr, mtu: u32) -> Member {
    let keys = ca.keys(holder, peer::crypto_provider());
    let id = NodeId::new(name);
    let (mesh, events, accept) = Mesh::start(Config {
        node: id.clone(),
        listen,
        server: keys.server,
        client: keys.client,
        server_name: SERVER_NAME.into(),
        identity: Arc::new(ca.holder(NodeId::new)),
        reset_key: Some([7; 32]),
        underlay: Underlay::with_mtu(mtu, listen.ip()),
    })
    .unwrap();
    Member { mesh, events, accept, id }
}

/// One endpoint for each node: 10.50.0.10, .11, …
fn table(nodes: &[(&str, SocketAddr)]) -> Table {
    Table {
        generation: 1,
        nodes: nodes.iter().map(|(id, underlay)| Node { id: NodeId::new(id), underlay: *underlay }).collect(),
        networks: vec![Network::new(net(), [10, 50, 0, 0], 24)],
        endpoints: nodes
            .iter()
            .zip(10..)
            .map(|((id, _), last)| Endpoint::new(net(), [10, 50, 0, last], NodeId::new(id)))
            .collect(),
        ..Table::default()
    }
}

fn introduce(members: &[&Member]) {
    let nodes: Vec<_> = members.iter().map(|member| (member.id.as_str(), member.mesh.listen())).collect();
    // The lower ID dials at once. If its peer did not know it yet, it would report a connection that the peer rejects.
    let mut members = members.to_vec();
    members.sort_by(|one, other| other.id.cmp(&one.id));
    for member in members {
        member.mesh.set_routes(Routes::new(&table(&nodes), &member.id));
    }
}

/// Gives the mesh one end of a socket pair as its device; returns the other.
fn device(mesh: &Mesh) -> OwnedFd {
    let (ours, theirs) =
        rustix::net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::NONBLOCK, None)
            .unwrap();
    mesh.add_device(net(), theirs);
    ours
}

fn packet(source: [u8; 4], destination: [u8; 4], payload: &[u8]) -> Vec<u8> {
    let mut packet = vec![0; VIRTIO_HEADER_LEN + 20];
    packet[VIRTIO_HEADER_LEN] = 0x45;
    packet[VIRTIO_HEADER_LEN + 2..VIRTIO_HEADER_LEN + 4]
        .copy_from_slice(&((20 + payload.len()) as u16).to_be_bytes());
    packet[VIRTIO_HEADER_LEN + 8] = 64;
    packet[VIRTIO_HEADER_LEN + 9] = 253;
    packet[VIRTIO_HEADER_LEN + 12..VIRTIO_HEADER_LEN + 16].copy_from_slice(&source);
    packet[VIRTIO_HEADER_LEN + 16..VIRTIO_HEADER_LEN + 20].copy_from_slice(&destination);
    packet.extend_from_slice(payload);
    packet
}

async fn read(device: &OwnedFd) -> Vec<u8> {
    let mut buffer = vec![0; 2000];
    let mut length = 0;
    eventually("a packet arrives", async || match rustix::io::read(device, &mut buffer[..]) {
        Ok(read) => {
            length = read;
            true
        }
        Err(_) => false,
    })
    .await;
    buffer.truncate(length);
    buffer
}

async fn wait_for(member: &mut Member, wanted: Event) -> Instant {
    let found = async {
        loop {
            let event = member.events.recv().await.expect("the mesh runs");
            if event == wanted {
                return Instant::now();
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(10), found)
        .await
        .unwrap_or_else(|_| panic!("never came: {wanted:?}"))
}

#[tokio::test]
async fn packets_sent_before_there_is_a_connection_arrive() {
    let ca = TestCa::new();
    let a = start(&ca, "a");
    let b = start(&ca, "b");
    let at_b = device(&b.mesh);
    // A mesh executes commands in order: `b` knows `a` before `a` dials, and `a` has routes for the packet.
    let table = table(&[("a", a.mesh.listen()), ("b", b.mesh.listen())]);
    for member in [&b, &a] {
        member.mesh.set_routes(Routes::new(&table, &member.id));
    }
    let at_a = device(&a.mesh);
    let there = packet([10, 50, 0, 10], [10, 50, 0, 11], &[1; 1380]);
    rustix::io::write(&at_a, &there).unwrap();
    assert_eq!(read(&at_b).await, there);
    let back = packet([10, 50, 0, 11], [10, 50, 0, 10], b"back");
    rustix::io::write(&at_b, &back).unwrap();
    assert_eq!(read(&at_a).await, back);
}

#[tokio::test]
async fn a_packet_too_large_for_the_path_is_answered_with_the_size_that_fits() {
    let ca = TestCa::new();
    let mut a = start(&ca, "a");
    let b = start(&ca, "b");
    let at_a = device(&a.mesh);
    introduce(&[&a, &b]);
    wait_for(&mut a, Event::Connected(b.id.clone())).await;
    let mut large = packet([10, 50, 0, 10], [10, 50, 0, 11], &[1; 1600]);
    large[VIRTIO_HEADER_LEN + 6] = 0x40;
    let mut report = vec![0; 2000];
    eventually("the path is known, and the packet answered", async || {
        rustix::io::write(&at_a, &large).unwrap();
        rustix::io::read(&at_a, &mut report[..]).is_ok()
    })
    .await;
    let report = &report[VIRTIO_HEADER_LEN..];
    assert_eq!((report[9], report[12..20].to_vec()), (1, vec![10, 50, 0, 1, 10, 50, 0, 10]));
    assert_eq!(report[20..22], [3, 4], "fragmentation needed");
    let fits = u16::from_be_bytes([report[26], report[27]]);
    assert_eq!(fits, 1430);
    assert!(a.mesh.counters().dropped(DropReason::TooBig) > 0);
}

#[tokio::test]
async fn packets_are_as_large_as_the_smaller_of_two_links_allows() {
    let ca = TestCa::new();
    for (mtus, fits) in [([9000, 9000], 8930), ([9000, 1500], 1430), ([1460, 9000], 1390)] {
        let [a, b] =
            [("a", mtus[0]), ("b", mtus[1])].map(|(name, mtu)| start_on(&ca, name, name, loopback(), mtu));
        let at_a = device(&a.mesh);
        let at_b = device(&b.mesh);
        introduce(&[&a, &b]);
        for mesh in [&a.mesh, &b.mesh] {
            eventually("the path is known", async || mesh.status().await[0].packet_max == Some(fits)).await;
        }
        let largest = packet([10, 50, 0, 10], [10, 50, 0, 11], &vec![1; usize::from(fits) - 20]);
        let mut buffer = vec![0; 1 << 16];
        rustix::io::write(&at_a, &largest).unwrap();
        eventually("it arrives", async || rustix::io::read(&at_b, &mut buffer[..]).is_ok()).await;
        assert_eq!(buffer[..largest.len()], largest);
    }
}

#[tokio::test]
async fn packets_with_wrong_addresses_are_dropped_and_counted() {
    let ca = TestCa::new();
    let a = start(&ca, "a");
    let b = start(&ca, "b");
    let c = start(&ca, "c");
    let at_a = device(&a.mesh);
    let at_b = device(&b.mesh);
    introduce(&[&a, &b, &c]);
    // This node does not send packets from addresses that are not its own.
    rustix::io::write(&at_a, &packet([10, 50, 0, 12], [10, 50, 0, 11], b"not mine")).unwrap();
    rustix::io::write(&at_a, &packet([10, 50, 0, 10], [10, 50, 0, 99], b"to nobody")).unwrap();
    rustix::io::write(&at_a, b"junk").unwrap();
    eventually("they are counted", async || {
        let dropped = |reason| a.mesh.counters().dropped(reason);
        dropped(DropReason::ForeignSource) == 1
            && dropped(DropReason::NoRoute) == 1
            && dropped(DropReason::Malformed) == 1
    })
    .await;
    // A compromised node does; its peers drop them.
    let mut lie = table(&[("a", a.mesh.listen()), ("b", b.mesh.listen()), ("c", c.mesh.listen())]);
    lie.endpoints[2].node = NodeId::new("a");
    a.mesh.set_routes(Routes::new(&lie, &a.id));
    rustix::io::write(&at_a, &packet([10, 50, 0, 12], [10, 50, 0, 11], b"spoofed")).unwrap();
    eventually("the spoofed packet is dropped", async || b.mesh.counters().dropped(DropReason::Spoofed) == 1)
        .await;
    // Nor are packets accepted that use the address of one of its tasks on another network.
    let other = NetworkId::new(7).unwrap();
    let elsewhere = [10, 60, 0, 10];
    let mut both = table(&[("a", a.mesh.listen()), ("b", b.mesh.listen()), ("c", c.mesh.listen())]);
    both.networks.push(Network::new(other, [10, 60, 0, 0], 24));
    let on = |network| Endpoint { network, address: elsewhere.into(), ..both.endpoints[0].clone() };
    let lies = on(net());
    let true_one = on(other);
    lie.endpoints.push(lies);
    both.endpoints.push(true_one);
    b.mesh.set_routes(Routes::new(&both, &b.id));
    a.mesh.set_routes(Routes::new(&lie, &a.id));
    rustix::io::write(&at_a, &packet(elsewhere, [10, 50, 0, 11], b"spoofed")).unwrap();
    eventually("it is dropped, too", async || b.mesh.counters().dropped(DropReason::Spoofed) == 2).await;
    assert_eq!(b.mesh.counters().received(), 0);
    assert!(rustix::io::read(&at_b, &mut [0; 100][..]).is_err(), "nothing has come through");
}

#[tokio::test]
async fn a_foreign_certificate_is_rejected() {
    let ours = TestCa::new();
    let theirs = TestCa::new();
    let mut b = start(&ours, "b");
    let mallory = start(&theirs, "a");
    introduce(&[&b, &mallory]);
    let rejected = async {
        loop {
            if let Event::Refused { why, .. } = b.events.recv().await.unwrap() {
                return why;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(10), rejected).await.expect("the stranger is turned away");
    assert!(b.mesh.status().await.iter().all(|peer| !peer.connected));
    assert!(mallory.mesh.status().await.iter().all(|peer| !peer.connected));
}

#[tokio::test]
async fn a_node_that_is_not_the_one_expected_is_rejected() {
    let ca = TestCa::new();
    let mut a = start(&ca, "a");
    let b = start_as(&ca, "b", "c", loopback());
    let c = start(&ca, "c");
    introduce(&[&a, &b, &c]);
    let rejected = async {
        loop {
            if let Event::Refused { why, .. } = a.events.recv().await.unwrap() {
                return why;
            }
        }
    };
    let why = tokio::time::timeout(Duration::from_secs(10), rejected).await.unwrap();
    assert_eq!(why, "its certificate names c, but b was expected there");
    wait_for(&mut a, Event::Suspect(NodeId::new("b"))).await;
}

#[tokio::test]
async fn a_node_removed_from_the_table_is_disconnected() {
    let ca = TestCa::new();
    let mut a = start(&ca, "a");
    let b = start(&ca, "b");
    introduce(&[&a, &b]);
    wait_for(&mut a, Event::Connected(b.id.clone())).await;
    b.mesh.set_routes(Routes::new(&table(&[("b", b.mesh.listen())]), &b.id));
    eventually("a notices", async || {
        let status = a.mesh.status().await;
        !status[0].connected && status[0].error.is_some()
    })
    .await;
    assert!(b.mesh.status().await.is_empty());
}

#[tokio::test]
async fn streams_carry_bytes_both_ways_to_their_end() {
    let ca = TestCa::new();
    let mut a = start(&ca, "a");
    let mut b = start(&ca, "b");
    assert_eq!(a.mesh.open(b.id.clone()).await.unwrap_err(), OpenError::NotConnected);
    introduce(&[&a, &b]);
    // The node with the higher id opens streams as well, though it never dials.
    wait_for(&mut a, Event::Connected(b.id.clone())).await;
    wait_for(&mut b, Event::Connected(a.id.clone())).await;
    let data = Bytes::from((0..3_000_000u32).map(|at| (at % 251) as u8).collect::<Vec<_>>());
    let mut stream = b.mesh.open(a.id.clone()).await.unwrap();
    let sent = data.clone();
    let sending = tokio::spawn(async move {
        stream.sender.send(sent).await.unwrap();
        stream.sender.finish().await.unwrap();
        let mut back = vec![];
        while let Some(part) = stream.receiver.receive().await.unwrap() {
            back.extend_from_slice(&part);
        }
        back
    });
    let (from, mut stream) = a.accept.recv().await.unwrap();
    assert_eq!(from, b.id);
    let mut got = vec![];
    while let Some(part) = stream.receiver.receive().await.unwrap() {
        got.extend_from_slice(&part);
    }
    assert!(got == data, "{} of {} bytes", got.len(), data.len());
    stream.sender.send(Bytes::from_static(b"thanks")).await.unwrap();
    stream.sender.finish().await.unwrap();
    assert_eq!(sending.await.unwrap(), b"thanks");
}

#[tokio::test]
async fn a_stream_dropped_early_is_reset() {
    let ca = TestCa::new();
    let mut a = start(&ca, "a");
    let mut b = start(&ca, "b");
    introduce(&[&a, &b]);
    wait_for(&mut a, Event::Connected(b.id.clone())).await;
    wait_for(&mut b, Event::Connected(a.id.clone())).await;
    let mut stream = a.mesh.open(b.id.clone()).await.unwrap();
    stream.sender.send(Bytes::from_static(b"hello")).await.unwrap();
    let limit = Duration::from_secs(20);
    let (_, mut there) = tokio::time::timeout(limit, b.accept.recv()).await.expect("no stream").unwrap();
    assert_eq!(there.receiver.receive().await.unwrap().unwrap(), "hello");
    drop(stream);
    assert!(tokio::time::timeout(limit, there.receiver.receive()).await.expect("no reset").is_err());
    eventually("the other direction breaks, too", async || {
        there.sender.send(Bytes::from_static(b"anyone?")).await.is_err()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_burst_of_streams_waits_to_be_accepted() {
    let ca = TestCa::new();
    let mut a = start(&ca, "a");
    let mut b = start(&ca, "b");
    introduce(&[&a, &b]);
    wait_for(&mut a, Event::Connected(b.id.clone())).await;
    wait_for(&mut b, Event::Connected(a.id.clone())).await;
    let mut streams = Vec::new();
    for _ in 0..1000 {
        let mut stream = a.mesh.open(b.id.clone()).await.unwrap();
        stream.sender.send(Bytes::from_static(b"hello")).await.unwrap();
        streams.push(stream);
    }
    eventually("all streams are queued", async || b.accept.len() == streams.len()).await;
}

/// A network path between two nodes that can be cut. `near` dials it, `far` is behind it.
struct Wire {
    address: SocketAddr,
    cut: Arc<AtomicBool>,
    /// Longer datagrams are dropped.
    carries: Arc<AtomicUsize>,
    /// The non-QUIC datagrams from `near`.
    sealed: Arc<Mutex<Vec<Vec<u8>>>>,
    /// Datagrams to send to either end as if they came from the other.
    forged: std::sync::mpsc::Sender<(bool, Vec<u8>)>,
    stop: Arc<AtomicBool>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Wire {
    fn new(far: SocketAddr) -> Self {
        let front = UdpSocket::bind(loopback()).unwrap();
        let back = UdpSocket::bind(loopback()).unwrap();
        let address = front.local_addr().unwrap();
        let cut = Arc::new(AtomicBool::new(false));
        let stop = Arc::new(AtomicBool::new(false));
        let is_cut = cut.clone();
        let stopped = stop.clone();
        let carries = Arc::new(AtomicUsize::new(usize::MAX));
        let limit = carries.clone();
        let sealed = Arc::new(Mutex::new(Vec::new()));
        let seen = sealed.clone();
        let (forged, forgeries) = std::sync::mpsc::channel::<(bool, Vec<u8>)>();
        for socket in [&front, &back] {
            socket.set_read_timeout(Some(Duration::from_millis(1))).unwrap();
        }
        let thread = std::thread::spawn(move || {
            let mut near = None;
            let mut buffer = [0; 2000];
            while !stopped.load(Ordering::Relaxed) {
                for (to_far, datagram) in forgeries.try_iter() {
                    match near {
                        Some(near) if !to_far => front.send_to(&datagram, near).unwrap(),
                        _ => back.send_to(&datagram, far).unwrap(),
                    };
                }
                if let Ok((length, from)) = front.recv_from(&mut buffer) {
                    near = Some(from);
                    if buffer[0] & 0xc0 == 0 {
                        seen.lock().unwrap().push(buffer[..length].to_vec());
                    }
                    if !is_cut.load(Ordering::Relaxed) && length <= limit.load(Ordering::Relaxed) {
                        back.send_to(&buffer[..length], far).unwrap();
                    }
                }
                if let Ok(length) = back.recv(&mut buffer)
                    && let Some(near) = near
                    && !is_cut.load(Ordering::Relaxed)
                    && length <= limit.load(Ordering::Relaxed)
                {
                    front.send_to(&buffer[..length], near).unwrap();
                }
            }
        });
        Self { address, cut, carries, sealed, forged, stop, thread: Some(thread) }
    }

    fn cut(&self, cut: bool) {
        self.cut.store(cut, Ordering::Relaxed);
    }
}

impl Drop for Wire {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.take().unwrap().join().unwrap();
    }
}

#[tokio::test]
async fn an_unresponsive_peer_is_detected_within_a_second_and_recovers_on_its_first_packet() {
    let ca = TestCa::new();
    let mut a = start(&ca, "a");
    let mut b = start(&ca, "b");
    let wire = Wire::new(b.mesh.listen());
    let at_a = device(&a.mesh);
    let at_b = device(&b.mesh);
    let nodes = table(&[("a", a.mesh.listen()), ("b", wire.address)]);
    a.mesh.set_routes(Routes::new(&nodes, &a.id));
    b.mesh.set_routes(Routes::new(&nodes, &b.id));
    wait_for(&mut a, Event::Connected(b.id.clone())).await;
    wait_for(&mut b, Event::Connected(a.id.clone())).await;

    wire.cut(true);
    let start = Instant::now();
    let (of_b, of_a) = tokio::join!(
        wait_for(&mut a, Event::Suspect(NodeId::new("b"))),
        wait_for(&mut b, Event::Suspect(NodeId::new("a")))
    );
    let noticed = of_b.max(of_a).duration_since(start);
    assert!(noticed < Duration::from_secs(2), "noticed after {noticed:?}");
    let late = packet([10, 50, 0, 10], [10, 50, 0, 11], b"waits for better times");
    rustix::io::write(&at_a, &late).unwrap();

    wire.cut(false);
    let start = Instant::now();
    let (of_b, of_a) = tokio::join!(
        wait_for(&mut a, Event::Recovered(NodeId::new("b"))),
        wait_for(&mut b, Event::Recovered(NodeId::new("a")))
    );
    let healed = of_b.max(of_a).duration_since(start);
    assert!(healed < Duration::from_secs(2), "healed after {healed:?}");
    assert_eq!(read(&at_b).await, late);
}

#[tokio::test]
async fn a_reduced_path_mtu_is_detected_by_probing() {
    let ca = TestCa::new();
    let mut a = start(&ca, "a");
    let b = start(&ca, "b");
    let wire = Wire::new(b.mesh.listen());
    let nodes = table(&[("a", a.mesh.listen()), ("b", wire.address)]);
    a.mesh.set_routes(Routes::new(&nodes, &a.id));
    b.mesh.set_routes(Routes::new(&nodes, &b.id));
    wait_for(&mut a, Event::Connected(b.id.clone())).await;
    let carried = async || a.mesh.status().await[0].packet_max.unwrap();
    assert!(a.mesh.probe(b.id.clone()).await);
    assert!(carried().await >= 1400);
    wire.carries.store(1300, Ordering::Relaxed);
    eventually("it is noticed", async || {
        assert!(a.mesh.probe(b.id.clone()).await, "smaller packets pass");
        carried().await < 1300
    })
    .await;
    let dropped: u64 = DropReason::ALL.iter().map(|reason| b.mesh.counters().dropped(*reason)).sum();
    assert_eq!(dropped, 0, "what only fills a packet is nobody's");
    assert!(!a.mesh.ping(NodeId::new("c")).await, "nobody of that name");
}

/// Two nodes with devices and a path between them. Sends packets from a to b until one is sealed outside of QUIC.
async fn sealed_pair(ca: &TestCa) -> ([Member; 2], Wire, [OwnedFd; 2]) {
    let mut a = start(ca, "a");
    let b = start(ca, "b");
    let wire = Wire::new(b.mesh.listen());
    let devices = [device(&a.mesh), device(&b.mesh)];
    let nodes = table(&[("a", a.mesh.listen()), ("b", wire.address)]);
    a.mesh.set_routes(Routes::new(&nodes, &a.id));
    b.mesh.set_routes(Routes::new(&nodes, &b.id));
    wait_for(&mut a, Event::Connected(b.id.clone())).await;
    seal_one(&wire, &devices).await;
    ([a, b], wire, devices)
}

/// Sends packets until one that is sealed outside of QUIC arrives; returns its datagram.
async fn seal_one(wire: &Wire, devices: &[OwnedFd; 2]) -> Vec<u8> {
    let known = wire.sealed.lock().unwrap().len();
    let sent = packet([10, 50, 0, 10], [10, 50, 0, 11], b"again and again");
    eventually("a packet goes without QUIC", async || {
        rustix::io::write(&devices[0], &sent).unwrap();
        assert_eq!(read(&devices[1]).await, sent, "whichever way, it arrives");
        wire.sealed.lock().unwrap().len() > known
    })
    .await;
    wire.sealed.lock().unwrap()[known].clone()
}

#[tokio::test]
async fn a_sealed_packet_is_accepted_once_and_only_unmodified() {
    let ca = TestCa::new();
    let ([_a, b], wire, devices) = sealed_pair(&ca).await;
    let sealed = seal_one(&wire, &devices).await;
    let before = b.mesh.counters().received();
    let mut forgeries = vec![sealed.clone()];
    for at in [0, 1, 8, 9, sealed.len() - 1] {
        let mut altered = sealed.clone();
        altered[at] ^= 8;
        forgeries.push(altered);
    }
    forgeries.push(sealed[..12].to_vec());
    for forgery in &forgeries {
        wire.forged.send((true, forgery.clone())).unwrap();
    }
    let rejected =
        || b.mesh.counters().dropped(DropReason::Forged) + b.mesh.counters().dropped(DropReason::Malformed);
    eventually("all are counted", async || rejected() == forgeries.len() as u64).await;
    assert_eq!(b.mesh.counters().received(), before);
    assert!(rustix::io::read(&devices[1], &mut [0; 100][..]).is_err(), "nothing has come through");
}

#[tokio::test]
async fn a_forgotten_key_is_rotated_and_nothing_is_lost() {
    let ca = TestCa::new();
    let ([_a, _b], wire, devices) = sealed_pair(&ca).await;
    let before = seal_one(&wire, &devices).await;
    // An "unknown key" message. It makes no difference whether b or an attacker sends it.
    let unknown = [&[2], &before[1..5]].concat();
    wire.forged.send((false, unknown)).unwrap();
    eventually("another key is used", async || seal_one(&wire, &devices).await[1..5] != before[1..5]).await;
}

#[tokio::test]
async fn a_path_mtu_below_both_link_mtus_is_measured() {
    let ca = TestCa::new();
    let [a, b] = ["a", "b"].map(|name| start_on(&ca, name, name, loopback(), 9000));
    let wire = Wire::new(b.mesh.listen());
    // PPPoE on the path.
    wire.carries.store(1492 - 28, Ordering::Relaxed);
    let nodes = table(&[("a", a.mesh.listen()), ("b", wire.address)]);
    for node in [&a, &b] {
        node.mesh.set_routes(Routes::new(&nodes, &node.id));
    }
    for node in [&a, &b] {
        eventually("the path is known", async || node.mesh.status().await[0].packet_max == Some(1422)).await;
    }
}

#[tokio::test]
async fn a_reduced_path_mtu_is_detected_while_packets_are_sealed() {
    let ca = TestCa::new();
    let ([a, _b], wire, devices) = sealed_pair(&ca).await;
    wire.carries.store(1300, Ordering::Relaxed);
    let large = packet([10, 50, 0, 10], [10, 50, 0, 11], &[1; 1380]);
    eventually("it is noticed", async || {
        rustix::io::write(&devices[0], &large).unwrap();
        a.mesh.status().await[0].packet_max.unwrap() < 1300
    })
    .await;
}

#[tokio::test]
async fn a_restarted_node_is_found_again() {
    for (first, second) in [("a", "b"), ("b", "a")] {
        let ca = TestCa::new();
        let stays = start(&ca, first);
        let goes = start(&ca, second);
        let address = goes.mesh.listen();
        introduce(&[&stays, &goes]);
        let at_first = device(&stays.mesh);
        let mut stays = stays;
        wait_for(&mut stays, Event::Connected(goes.id.clone())).await;
        drop(goes);
        let goes = start_as(&ca, second, second, address);
        introduce(&[&goes, &stays]);
        let at_second = device(&goes.mesh);
        wait_for(&mut stays, Event::Connected(goes.id.clone())).await;
        let nodes =
            table(&[(goes.id.as_str(), goes.mesh.listen()), (stays.id.as_str(), stays.mesh.listen())]);
        let address = |id: &NodeId| -> Ipv4Addr {
            nodes.endpoints.iter().find(|endpoint| endpoint.node == *id).unwrap().address
        };
        let sent = packet(address(&stays.id).octets(), address(&goes.id).octets(), b"welcome back");
        rustix::io::write(&at_first, &sent).unwrap();
        assert_eq!(read(&at_second).await, sent);
    }
}
