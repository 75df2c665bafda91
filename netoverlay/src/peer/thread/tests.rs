//! Two data threads on the loopback interface, stepped under a simulated clock so that hours pass in seconds and the
//! result does not depend on the machine's load.

use std::net::{SocketAddr, UdpSocket};

use nix::{
    sched::{CpuSet, sched_getcpu, sched_setaffinity},
    unistd::Pid,
};
use quinn_proto::DatagramEvent;
use rustix::net::{AddressFamily, SocketFlags, SocketType};

use super::*;
use crate::{
    decide::forward::DropReason,
    peer::Underlay,
    table::{Endpoint as Task, Network, Node as Known, Table},
    testing::{Keys, SERVER_NAME, TestCa},
};

mod bulk;
mod stalls;

pub(super) const NAMES: [&str; 2] = ["a", "b"];
/// The maximum number of iterations without advancing the clock.
const STEPS_MAX: usize = 10_000;

pub(super) fn net() -> NetworkId {
    NetworkId::new(7).unwrap()
}

fn ethernet() -> Underlay {
    Underlay::with_mtu(1500, [127, 0, 0, 1].into())
}

fn address(node: usize) -> [u8; 4] {
    [10, 50, 0, 10 + node as u8]
}

pub(super) fn routes(underlays: [SocketAddr; 2], node: usize) -> Routes {
    let nodes = NAMES.iter().zip(underlays);
    let task = |at: usize| Task::new(net(), address(at), NodeId::new(NAMES[at]));
    let table = Table {
        generation: 1,
        nodes: nodes.map(|(id, underlay)| Known { id: NodeId::new(id), underlay }).collect(),
        networks: vec![Network::new(net(), [10, 50, 0, 0], 24)],
        endpoints: vec![task(0), task(1)],
        ..Table::default()
    };
    Routes::new(&table, &NodeId::new(NAMES[node]))
}

/// A packet from the container on `from` to the one on the other node.
pub(super) fn packet(from: usize, payload: &[u8]) -> Vec<u8> {
    let mut packet = vec![0; VIRTIO_HEADER_LEN + 20];
    let inner = &mut packet[VIRTIO_HEADER_LEN..];
    inner[0] = 0x45;
    inner[3] = 20 + payload.len() as u8;
    inner[8] = 64;
    inner[9] = 253;
    inner[12..16].copy_from_slice(&address(from));
    inner[16..20].copy_from_slice(&address(1 - from));
    packet.extend_from_slice(payload);
    packet
}

fn numbered(from: usize, number: u64) -> Vec<u8> {
    packet(from, &number.to_be_bytes())
}

fn number(packet: &[u8]) -> u64 {
    u64::from_be_bytes(*packet.last_chunk().unwrap())
}

/// The settings of a node on the loopback.
pub(super) fn config(at: usize, ca: &TestCa, reset_key: Option<[u8; 32]>) -> Config {
    let Keys { server, client } = ca.keys(NAMES[at], super::super::crypto_provider());
    Config {
        node: NodeId::new(NAMES[at]),
        listen: ([127, 0, 0, 1], 0).into(),
        server,
        client,
        server_name: SERVER_NAME.into(),
        identity: Arc::new(ca.holder(NodeId::new)),
        reset_key,
        underlay: ethernet(),
    }
}

/// Both ends of a device.
pub(super) fn device() -> (OwnedFd, OwnedFd) {
    rustix::net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::NONBLOCK, None).unwrap()
}

/// A node: the state of its data thread, driven by the test.
struct Node {
    driver: Driver,
    events: mpsc::UnboundedReceiver<Event>,
    _accept: mpsc::Receiver<(NodeId, Stream)>,
    /// The other end of its device.
    device: OwnedFd,
}

impl Node {
    fn new(at: usize, ca: &TestCa) -> Self {
        let config = config(at, ca, Some([at as u8; 32]));
        let (events, event_receiver) = mpsc::unbounded_channel();
        let (accepted, accept) = mpsc::channel(1);
        let socket = Udp::bind(config.listen).unwrap();
        let wake = Arc::new(WakeQueue::new().unwrap());
        let mut driver = Driver::new(config, socket, wake, Arc::default(), events, accepted).unwrap();
        let (device, theirs) = device();
        driver.devices.insert(net(), theirs);
        // Makes the key numbers wrap around in each test.
        driver.next_key = u32::MAX - 1;
        Self { driver, events: event_receiver, _accept: accept, device }
    }

    fn listen(&self) -> SocketAddr {
        self.driver.socket.local_addr().unwrap()
    }

    /// Runs one iteration if there is anything to do at `now`.
    fn step(&mut self, now: Instant) -> bool {
        let due = mem::take(&mut self.driver.busy) || self.driver.next_deadline().is_some_and(|at| at <= now);
        self.driver.sleep(Some(Instant::now())).unwrap();
        let ready = &self.driver.ready;
        let does = due || ready.socket || ready.eventfd || !ready.devices.is_empty();
        if does {
            assert!(self.driver.run_iteration(now));
        }
        does
    }

    fn send(&self, packet: &[u8]) {
        rustix::io::write(&self.device, packet).unwrap();
    }

    /// The numbers of the packets that have arrived at its container.
    fn arrived(&self) -> Vec<u64> {
        let mut buffer = [0; 2000];
        let read =
            || rustix::io::read(&self.device, &mut buffer[..]).ok().map(|length| number(&buffer[..length]));
        std::iter::from_fn(read).collect()
    }

    fn link(&mut self) -> &mut Link {
        let handle = self.driver.peers[0].state.current_connection().expect("connected");
        self.driver.links.get_mut(&handle).unwrap()
    }

    fn events(&mut self) -> Vec<Event> {
        std::iter::from_fn(|| self.events.try_recv().ok()).collect()
    }
}

/// Two nodes and their clock.
struct Pair {
    nodes: [Node; 2],
    now: Instant,
    /// A socket that sends to itself, to flush all earlier packets on the loopback interface.
    barrier: UdpSocket,
    sent: u64,
}

impl Pair {
    fn new(ca: &TestCa) -> Self {
        // On a single CPU, the loopback interface preserves the order of all packets.
        let mut here = CpuSet::new();
        here.set(sched_getcpu().unwrap()).unwrap();
        sched_setaffinity(Pid::this(), &here).unwrap();
        let nodes = [0, 1].map(|at| Node::new(at, ca));
        let barrier = UdpSocket::bind(("127.0.0.1", 0)).unwrap();
        barrier.connect(barrier.local_addr().unwrap()).unwrap();
        barrier.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        let mut pair = Self { nodes, now: Instant::now(), barrier, sent: 0 };
        pair.introduce();
        pair.pass(Duration::from_millis(50));
        pair
    }

    fn introduce(&mut self) {
        let underlays = [self.nodes[0].listen(), self.nodes[1].listen()];
        for (at, node) in self.nodes.iter_mut().enumerate() {
            node.driver.set_routes(routes(underlays, at), self.now);
        }
    }

    /// Runs iterations until nothing is due.
    fn settle(&mut self) {
        for _ in 0..STEPS_MAX {
            // When this has arrived, so have all packets before it.
            self.barrier.send(b"all?").unwrap();
            self.barrier.recv(&mut [0; 8]).unwrap();
            let mut any = false;
            for node in &mut self.nodes {
                any |= node.step(self.now);
            }
            if !any {
                return;
            }
        }
        panic!("they never come to rest");
    }

    /// Advances the clock by `time`, from one deadline to the next.
    fn pass(&mut self, time: Duration) {
        let until = self.now + time;
        loop {
            self.settle();
            let alarm = self.nodes.iter_mut().filter_map(|node| node.driver.next_deadline()).min();
            match alarm {
                Some(alarm) if alarm <= until => self.now = self.now.max(alarm),
                _ => break,
            }
        }
        self.now = until;
        self.settle();
    }

    /// Sends a packet from the container on that node, and returns its number.
    fn send(&mut self, from: usize) -> u64 {
        self.sent += 1;
        self.nodes[from].send(&numbered(from, self.sent));
        self.sent
    }

    /// Sends one packet each way, and checks that each arrives once.
    fn exchange(&mut self) {
        for from in [0, 1] {
            self.carry(from);
        }
    }

    fn carry(&mut self, from: usize) {
        let number = self.send(from);
        self.settle();
        assert_eq!(
            self.nodes[1 - from].arrived(),
            [number],
            "from {}, {:?}",
            NAMES[from],
            self.nodes[1 - from].driver.counters
        );
    }

    /// The count of sealed packets opened by each node.
    fn opened(&mut self) -> [u64; 2] {
        self.nodes.each_mut().map(|node| node.link().keys.decrypted_count())
    }

    /// The key that each node seals with.
    fn keys(&mut self) -> [Option<u32>; 2] {
        self.nodes.each_mut().map(|node| node.link().keys.sealing_key_index())
    }

    /// Exchanges packets until all of them are sealed.
    fn until_sealed(&mut self) {
        for _ in 0..100 {
            let before = self.opened();
            self.exchange();
            if self.opened() == before.map(|count| count + 1) {
                return;
            }
            self.pass(Duration::from_millis(50));
        }
        panic!("packets stay QUIC's");
    }

    /// Closes a node's connection to the other, and returns its handle.
    fn disconnect(&mut self, node: usize) -> ConnectionHandle {
        let driver = &mut self.nodes[node].driver;
        let handle = driver.peers[0].state.current_connection().expect("connected");
        driver.handle_input(0, Input::Reset, self.now);
        handle
    }

    /// The events of each node since the last call.
    fn take_events(&mut self) -> [Vec<Event>; 2] {
        self.nodes.each_mut().map(Node::events)
    }
}

#[test]
fn a_connection_lasts_through_traffic_and_pauses_of_any_length() {
    let mut pair = Pair::new(&TestCa::new());
    pair.until_sealed();
    assert!(pair.take_events().iter().all(|events| matches!(events[..], [Event::Connected(_)])));
    let mut sealed = pair.opened();
    let first = pair.keys();
    // Far longer than the idle timeout of QUIC, and all of it sealed without QUIC.
    for _ in 0..1500 {
        pair.exchange();
        pair.pass(Duration::from_millis(100));
    }
    assert_eq!(pair.opened(), sealed.map(|count| count + 1500), "none took the other way");
    let second = pair.keys();
    assert!(first[0] != second[0] && first[1] != second[1], "keys are changed");
    // One way only.
    sealed = pair.opened();
    for _ in 0..400 {
        pair.carry(0);
        pair.pass(Duration::from_millis(100));
    }
    assert_eq!(pair.opened()[1], sealed[1] + 400);
    // Longer than the idle timeout, the key renewal interval and the key lifetime, respectively.
    for pause in [45, 130, 660] {
        pair.pass(Duration::from_secs(pause));
        pair.until_sealed();
        sealed = pair.opened();
        for _ in 0..50 {
            pair.exchange();
            pair.pass(Duration::from_millis(20));
        }
        assert_eq!(pair.opened(), sealed.map(|count| count + 50), "after {pause} s");
    }
    assert!(
        pair.take_events().iter().all(Vec::is_empty),
        "one connection for all of it, and nobody was suspect"
    );
}

#[test]
fn a_key_is_rotated_before_its_packets_run_out_and_after() {
    let mut pair = Pair::new(&TestCa::new());
    pair.until_sealed();
    for skipped in [1 << 22, (1 << 22) + 4100, (1 << 23) - 3, (1 << 22) - 1] {
        let keys = pair.keys();
        for node in &mut pair.nodes {
            node.link().keys.skip_to(skipped);
        }
        for _ in 0..10 {
            pair.exchange();
        }
        pair.pass(Duration::from_millis(200));
        pair.until_sealed();
        let followed = pair.keys();
        assert!(keys[0] != followed[0] && keys[1] != followed[1], "after {skipped} packets");
        for node in &mut pair.nodes {
            assert_eq!(node.driver.counters.dropped(DropReason::Forged), 0);
        }
        // The earlier keys eventually expire.
        pair.pass(Duration::from_secs(5));
        pair.exchange();
        assert!(pair.nodes.iter().all(|node| node.driver.keys.len() <= 2));
    }
    assert!(pair.keys().iter().all(|key| key.is_some_and(|key| key < 16)), "{:?}", pair.keys());
}

#[test]
fn packets_in_flight_while_a_connection_is_replaced_arrive_at_most_once() {
    let mut pair = Pair::new(&TestCa::new());
    pair.until_sealed();
    for closes in [0, 1] {
        let mut arrived = vec![];
        let first = pair.sent + 1;
        for round in 0..100 {
            pair.send(0);
            pair.send(1);
            if round == 50 {
                pair.disconnect(closes);
            }
            pair.pass(Duration::from_millis(5));
            arrived.extend(pair.nodes.iter().flat_map(Node::arrived));
        }
        pair.pass(Duration::from_secs(2));
        arrived.extend(pair.nodes.iter().flat_map(Node::arrived));
        let sent = (pair.sent - first + 1) as usize;
        arrived.sort_unstable();
        let before = arrived.len();
        arrived.dedup();
        assert_eq!(arrived.len(), before, "none twice");
        assert!(sent - arrived.len() <= 2, "{} of {sent} are lost", sent - arrived.len());
        pair.until_sealed();
        let per_node = pair.take_events();
        assert!(
            per_node.iter().all(|events| events.iter().all(|event| matches!(event, Event::Connected(_)))),
            "{per_node:?}"
        );
    }
}

#[test]
fn packets_to_a_restarted_node_are_sealed_again() {
    let ca = TestCa::new();
    let mut pair = Pair::new(&ca);
    pair.until_sealed();
    for restarts in [1, 0] {
        pair.nodes[restarts] = Node::new(restarts, &ca);
        // A packet is in flight to the old instance; the new one has another address, as if the node had moved.
        pair.send(1 - restarts);
        pair.introduce();
        pair.pass(Duration::from_secs(3));
        pair.nodes.iter().for_each(|node| drop(node.arrived()));
        pair.until_sealed();
    }
}

/// Sends a barrier from the first node to the second, and returns the receiver of its result.
fn mark(pair: &mut Pair) -> mpsc::Receiver<bool> {
    let (reply, back) = mpsc::channel(1);
    pair.nodes[0].driver.send_barrier(&NodeId::new(NAMES[1]), reply);
    back
}

#[test]
fn a_barrier_comes_back_behind_all_earlier_packets_and_their_replies() {
    let mut pair = Pair::new(&TestCa::new());
    // First by QUIC, then sealed.
    for count in [3, 60, 1, 200] {
        let sent: Vec<u64> = (0..count).map(|_| pair.send(0)).collect();
        let mut back = mark(&mut pair);
        let mut steps = 0;
        while back.try_recv() != Ok(true) {
            steps += 1;
            assert!(steps < STEPS_MAX, "it never comes back");
            pair.barrier.send(b"all?").unwrap();
            pair.barrier.recv(&mut [0; 8]).unwrap();
            for node in &mut pair.nodes {
                node.step(pair.now);
            }
            // The container responds immediately.
            for number in pair.nodes[1].arrived() {
                pair.nodes[1].send(&numbered(1, number));
            }
        }
        assert_eq!(pair.nodes[0].arrived(), sent);
        pair.pass(Duration::from_millis(200));
    }
}

#[test]
fn a_barrier_waits_for_earlier_packets_but_not_forever_for_later_ones() {
    let mut pair = Pair::new(&TestCa::new());
    pair.until_sealed();
    let mut back = mark(&mut pair);
    let mut steps = 0;
    while back.try_recv() != Ok(true) {
        steps += 1;
        assert!(steps < 300, "it never comes back");
        for from in [0, 1] {
            for _ in 0..DEVICE_READS_MAX {
                pair.send(from);
            }
        }
        for node in &mut pair.nodes {
            node.step(pair.now);
            node.arrived();
        }
    }
}

#[test]
fn a_barrier_to_a_node_without_a_connection_fails_at_once() {
    let mut pair = Pair::new(&TestCa::new());
    let mut back = mark(&mut pair);
    let handle = pair.disconnect(0);
    assert_eq!(mark(&mut pair).try_recv(), Ok(false));
    pair.nodes[0].driver.barriers.remove_connection(handle);
    assert_eq!(back.try_recv(), Ok(false), "the connection it was sent on has gone");
}

/// A node running a version that predates sealed packets: it sends and receives QUIC datagrams, and ignores those
/// without a network. It greases the QUIC bit, which is the default.
struct Earlier {
    endpoint: Endpoint,
    client: ClientConfig,
    socket: Udp,
    connection: Option<(ConnectionHandle, Connection)>,
    buffer: Vec<u8>,
    arrived: Vec<u64>,
}

impl Earlier {
    fn new(at: usize, ca: &TestCa) -> Self {
        let keys = ca.keys(NAMES[at], super::super::crypto_provider());
        let (server, client) = tls::quic_configs(&keys.server, &keys.client, ethernet()).unwrap();
        Self {
            endpoint: Endpoint::new(Arc::default(), Some(server), true, None),
            client,
            socket: Udp::bind(([127, 0, 0, 1], 0).into()).unwrap(),
            connection: None,
            buffer: vec![0; DATAGRAM_MAX],
            arrived: vec![],
        }
    }

    fn dial(&mut self, to: SocketAddr, now: Instant) {
        self.connection = self.endpoint.connect(now, self.client.clone(), to, SERVER_NAME).ok();
    }

    fn send(&mut self, packet: &[u8]) {
        let datagram = [&datagram::encode_header(0, net())[..], &packet[VIRTIO_HEADER_LEN..]].concat();
        self.connection.as_mut().unwrap().1.datagrams().send(datagram.into(), true).unwrap();
    }

    fn step(&mut self, now: Instant) {
        let mut out = vec![];
        while let Some(received) = self.socket.receive(&mut self.buffer) {
            for datagram in self.buffer[..received.length].chunks(received.segment) {
                out.clear();
                match self.endpoint.handle(now, received.path.remote, None, None, datagram.into(), &mut out) {
                    Some(DatagramEvent::ConnectionEvent(_, event)) => {
                        self.connection.as_mut().unwrap().1.handle_event(event);
                    }
                    Some(DatagramEvent::NewConnection(incoming)) => {
                        out.clear();
                        self.connection = self.endpoint.accept(incoming, now, &mut out, None).ok();
                    }
                    Some(DatagramEvent::Response(transmit)) => send_transmit(&self.socket, &transmit, &out),
                    None => {}
                }
            }
        }
        let Some((handle, connection)) = &mut self.connection else { return };
        if connection.poll_timeout().is_some_and(|at| at <= now) {
            connection.handle_timeout(now);
        }
        while connection.poll().is_some() {}
        while let Some(datagram) = connection.datagrams().recv() {
            // This is how that version parsed the four-byte header: it ignored datagrams without a network.
            if datagram[1..4] != [0; 3] {
                self.arrived.push(number(&datagram));
            }
        }
        out.clear();
        while let Some(transmit) = connection.poll_transmit(now, 1, &mut out) {
            send_transmit(&self.socket, &transmit, &out);
            out.clear();
        }
        while let Some(event) = connection.poll_endpoint_events() {
            if let Some(event) = self.endpoint.handle_event(*handle, event) {
                connection.handle_event(event);
            }
        }
    }
}

#[test]
fn a_node_of_a_version_without_sealed_packets_exchanges_them_by_quic() {
    for (here, there) in [(0, 1), (1, 0)] {
        let ca = TestCa::new();
        let mut node = Node::new(here, &ca);
        let mut earlier = Earlier::new(there, &ca);
        let mut now = Instant::now();
        let mut underlays = [node.listen(); 2];
        underlays[there] = earlier.socket.local_addr().unwrap();
        node.driver.set_routes(routes(underlays, here), now);
        if there == 0 {
            earlier.dial(node.listen(), now);
        }
        let mut sent = vec![];
        let mut arrived = vec![];
        // For minutes, so that offers are repeated.
        for round in 0..20_000u64 {
            if round >= 200 && round % 50 == 0 {
                earlier.send(&numbered(there, round));
                node.send(&numbered(here, round));
                sent.push(round);
            }
            earlier.step(now);
            node.step(now);
            arrived.extend(node.arrived());
            now += Duration::from_millis(10);
        }
        for _ in 0..100 {
            earlier.step(now);
            node.step(now);
            arrived.extend(node.arrived());
            now += Duration::from_millis(10);
        }
        assert_eq!(arrived, sent);
        assert_eq!(earlier.arrived, sent);
        assert_eq!((node.link().keys.sealing_key_index(), node.link().keys.decrypted_count()), (None, 0));
        assert!(matches!(node.events()[..], [Event::Connected(_)]));
        assert!(node.driver.keys.len() <= 2, "offers do not pile up");
    }
}
