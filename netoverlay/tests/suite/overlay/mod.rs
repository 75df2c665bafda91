//! Complete overlays with containers in namespaces. All nodes share one test namespace that acts as their host.

mod addresses;
mod balancing;
mod firewalls;
mod gateways;
mod local;
mod persistence;
mod primary_addresses;
mod published;
mod unresponsive;

use std::{
    future::Future,
    io::{self, Read, Write},
    net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener, TcpStream, UdpSocket},
    path::PathBuf,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use crate::testing::{SERVER_NAME, TestCa, eventually};
use hickory_proto::{
    op::{Message, Query, ResponseCode},
    rr::{Name, RecordType},
};
use nix::sched::{CloneFlags, unshare};
use rswarm_netoverlay::{
    AttachRequest, Config, Event, Overlay, Sockets,
    device::{
        conntrack,
        link::Links,
        netns::Netns,
        nft::{Family, FilterSize, Nft},
    },
    ingress::PortState,
    peer,
    table::{
        Access, AllowRule, Backend, CACHED_GENERATION, Endpoint, Network, NetworkId, Node, NodeId, Protocol,
        PublishedPort, Service, Table,
    },
};
use tokio::sync::mpsc;

const CLIENT: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 9);
const VIP: Ipv4Addr = Ipv4Addr::new(10, 50, 0, 100);
const PORT: u16 = 8080;
const TIMEOUT: Duration = Duration::from_secs(3);

fn net() -> NetworkId {
    NetworkId::new(0x50).unwrap()
}

/// Runs `body` in a new namespace that acts as the host, with the addresses of three nodes and a client.
fn on_a_host<F: Future<Output = ()>>(body: impl FnOnce(Links) -> F + Send + 'static) {
    if !nix::unistd::geteuid().is_root() {
        rswarm_testing::skip!("network namespaces need root");
        return;
    }
    let host = std::thread::spawn(move || {
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        runtime.block_on(async {
            let links = Links::open(&Netns::current().unwrap()).unwrap();
            links.set_up("lo").await.unwrap();
            for address in [underlay(0), underlay(1), underlay(2), CLIENT] {
                links.ensure_address("lo", IpAddr::V4(address), 32).await.unwrap();
            }
            body(links).await;
        });
    });
    if let Err(panic) = host.join() {
        std::panic::resume_unwind(panic);
    }
}

/// Runs a shell script in the calling thread's namespace, and returns its output.
fn sh(script: &str) -> String {
    let output = std::process::Command::new("sh").args(["-ec", script]).output().unwrap();
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn underlay(node: u8) -> Ipv4Addr {
    Ipv4Addr::new(192, 0, 2, node + 1)
}

/// The address of the container on a node.
fn task(node: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 50, 0, 10 + node)
}

fn id(node: u8) -> NodeId {
    NodeId::new(format!("n{node}"))
}

/// Nodes `0..nodes` with a container each, all of them tasks of the service `web`.
fn table(nodes: u8) -> Table {
    Table {
        generation: 1,
        nodes: (0..nodes).map(|n| Node { id: id(n), underlay: (underlay(n), 2377).into() }).collect(),
        networks: vec![Network::new(net(), [10, 50, 0, 0], 24)],
        endpoints: (0..nodes)
            .map(|n| Endpoint {
                names: vec![format!("web.{}", n + 1)],
                ..Endpoint::new(net(), task(n), id(n))
            })
            .collect(),
        services: vec![Service {
            backends: (0..nodes).map(task).collect(),
            ..Service::new(net(), "web", VIP)
        }],
        routed_ports: vec![],
        ports: vec![PublishedPort {
            port: PORT,
            protocol: Protocol::Tcp,
            service: "web".into(),
            network: net(),
            target_port: 80,
            target_overrides: Default::default(),
            proxy_protocol: false,
            client_affinity: false,
            split: None,
            backends: (0..nodes).map(|n| Backend { node: id(n), address: task(n) }).collect(),
            host_ip: None,
        }],
    }
}

struct Machine {
    number: u8,
    overlay: Overlay,
    events: mpsc::UnboundedReceiver<Event>,
    ca: Arc<TestCa>,
    directory: Arc<Pins>,
}

/// A directory whose pins are removed even if the test fails.
struct Pins(tempfile::TempDir);

impl Pins {
    fn list(&self) -> Vec<PathBuf> {
        let entries = |name: &str| std::fs::read_dir(self.0.path().join(name)).into_iter().flatten();
        entries("networks").chain(entries("sandboxes")).map(|entry| entry.unwrap().path()).collect()
    }
}

impl Drop for Pins {
    fn drop(&mut self) {
        for pin in self.list() {
            Netns::remove(&pin).unwrap();
        }
    }
}

impl Machine {
    fn start(ca: &Arc<TestCa>, number: u8) -> Self {
        Self::start_in(ca, number, Arc::new(Pins(tempfile::tempdir().unwrap())), Sockets::new())
    }

    fn start_in(ca: &Arc<TestCa>, number: u8, directory: Arc<Pins>, sockets: Sockets) -> Self {
        Self::start_with(ca, number, directory, |config| config.sockets = sockets)
    }

    fn start_with(
        ca: &Arc<TestCa>,
        number: u8,
        directory: Arc<Pins>,
        adjust: impl FnOnce(&mut Config),
    ) -> Self {
        let keys = ca.keys(id(number).as_str(), peer::crypto_provider());
        let mut config = Config {
            mesh: peer::Config {
                node: id(number),
                listen: (underlay(number), 2377).into(),
                server: keys.server,
                client: keys.client,
                server_name: SERVER_NAME.into(),
                identity: Arc::new(ca.holder(NodeId::new)),
                reset_key: Some([number; 32]),
                underlay: peer::Underlay::with_mtu(1500, [127, 0, 0, 1].into()),
            },
            run_dir: directory.0.path().to_owned(),
            ingress: underlay(number).into(),
            upstreams: tokio::sync::watch::channel(vec![]).1,
            uplink: number == 2,
            sockets: Sockets::new(),
        };
        adjust(&mut config);
        let (overlay, events) = Overlay::start(config).unwrap();
        Self { number, overlay, events, ca: ca.clone(), directory }
    }

    /// Stops the daemon and starts a new one.
    async fn restart(self) -> Self {
        let sockets = self.overlay.shutdown().await;
        Self::start_in(&self.ca, self.number, self.directory.clone(), sockets)
    }

    /// Applies the table and attaches the container.
    async fn join(&self, table: &Table) -> Netns {
        self.overlay.apply(table.clone()).await.unwrap();
        Netns::open(&self.overlay.attach(self.container()).await.unwrap()).unwrap()
    }

    fn container(&self) -> AttachRequest {
        AttachRequest {
            sandbox: format!("c{}", self.number),
            networks: vec![(net(), task(self.number))],
            upstreams: Vec::new(),
        }
    }

    async fn wait_for(&mut self, wanted: impl Fn(&Event) -> bool) -> Event {
        let found = async {
            loop {
                let event = self.events.recv().await.expect("the overlay runs");
                if wanted(&event) {
                    return event;
                }
            }
        };
        tokio::time::timeout(Duration::from_secs(10), found).await.expect("the event comes")
    }

    async fn connected(&self, peers: usize) {
        eventually("all peers are connected", async || {
            let status = self.overlay.status().await.unwrap();
            status.peers.iter().filter(|peer| peer.connected).count() == peers
        })
        .await;
    }
}

/// Several machines, each with its container, all connected.
async fn cluster(nodes: u8) -> (Vec<Machine>, Vec<Netns>) {
    cluster_by(&table(nodes), nodes).await
}

async fn cluster_by(table: &Table, nodes: u8) -> (Vec<Machine>, Vec<Netns>) {
    let ca = Arc::new(TestCa::new());
    let machines: Vec<_> = (0..nodes).map(|number| Machine::start(&ca, number)).collect();
    let mut containers = vec![];
    for machine in &machines {
        containers.push(machine.join(table).await);
    }
    for machine in &machines {
        machine.connected(usize::from(nodes) - 1).await;
    }
    (machines, containers)
}

async fn apply_everywhere(machines: &[Machine], table: &Table) {
    for machine in machines {
        machine.overlay.apply(table.clone()).await.unwrap();
    }
}

async fn purge(machines: Vec<Machine>) {
    for machine in machines {
        machine.overlay.purge().await.unwrap();
        assert_eq!(machine.directory.list(), Vec::<PathBuf>::new());
    }
}

/// Greets each connection to port 80 of `container` with `name` and the client's address, then echoes its data. Runs
/// until the process exits; the listener lives as long as the namespace.
fn serve(container: &Netns, name: &str) {
    let listener = container.run(|| TcpListener::bind("0.0.0.0:80").unwrap()).unwrap();
    let name = name.to_owned();
    std::thread::spawn(move || {
        while let Ok((mut stream, from)) = listener.accept() {
            let name = name.clone();
            std::thread::spawn(move || {
                let greeting = format!("{name} {}\n", from.ip());
                if stream.write_all(greeting.as_bytes()).is_ok() {
                    let _ = io::copy(&mut stream.try_clone().unwrap(), &mut stream);
                }
            });
        }
    });
}

fn dial(from: &Netns, to: Ipv4Addr) -> io::Result<TcpStream> {
    let stream = from.run(|| TcpStream::connect_timeout(&(to, 80).into(), TIMEOUT)).unwrap()?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

/// Reads the first line.
fn greeting(stream: &mut TcpStream) -> io::Result<String> {
    let mut line = vec![];
    let mut byte = [0];
    while byte != *b"\n" {
        stream.read_exact(&mut byte)?;
        line.push(byte[0]);
    }
    Ok(String::from_utf8(line).unwrap().trim_end().to_owned())
}

fn echo(stream: &mut TcpStream, bytes: usize) {
    let sent: Vec<u8> = (0..bytes).map(|at| (at % 251) as u8).collect();
    let mut writer = stream.try_clone().unwrap();
    let copy = sent.clone();
    let writing = std::thread::spawn(move || writer.write_all(&copy).unwrap());
    let mut got = vec![0; bytes];
    stream.read_exact(&mut got).unwrap();
    writing.join().unwrap();
    assert!(got == sent, "what comes back is what was sent");
}

/// Connects from an outside client to the published port of a node; echoes some bytes if greeted.
async fn visit(node: u8, bytes: usize) -> io::Result<String> {
    let stream = tokio::task::spawn_blocking(move || {
        let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None)?;
        socket.bind(&SocketAddr::from((CLIENT, 0)).into())?;
        socket.connect_timeout(&SocketAddr::from((underlay(node), PORT)).into(), TIMEOUT)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        let mut stream = socket.into();
        let greeting = greeting(&mut stream)?;
        echo(&mut stream, bytes);
        Ok(greeting)
    });
    stream.await.unwrap()
}

/// Whether `to` replies to an ICMP echo request.
fn ping(from: &Netns, to: Ipv4Addr) -> bool {
    let socket = from
        .run(|| {
            socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::DGRAM, Some(socket2::Protocol::ICMPV4))
        })
        .unwrap()
        .unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let request = [8, 0, 0, 0, 0, 0, 0, 1, b'p', b'i', b'n', b'g'];
    socket.send_to(&request, &SocketAddr::V4(SocketAddrV4::new(to, 0)).into()).unwrap();
    let mut reply = [0; 64];
    matches!((&socket).read(&mut reply), Ok(12) if reply[0] == 0 && reply[8..12] == *b"ping")
}

fn dns_query(name: &str, kind: RecordType) -> Vec<u8> {
    let mut dns_query = Message::query();
    dns_query.add_query(Query::query(Name::from_utf8(name).unwrap(), kind));
    dns_query.to_vec().unwrap()
}

/// Sends a DNS query as a container does; the returned socket receives the response.
fn send_dns_query(from: &Netns, dns_query: &[u8]) -> UdpSocket {
    let socket = from.run(|| UdpSocket::bind("0.0.0.0:0").unwrap()).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket.connect("127.0.0.11:53").unwrap();
    socket.send(dns_query).unwrap();
    socket
}

/// The addresses of `name`, as a container's resolver finds them.
fn resolve(from: &Netns, name: &str, kind: RecordType) -> (ResponseCode, Vec<String>) {
    let dns_query = dns_query(name, kind);
    let mut reply = [0; 1500];
    let length = send_dns_query(from, &dns_query).recv(&mut reply).unwrap();
    let by_udp = Message::from_vec(&reply[..length]).unwrap();
    let stream = from.run(|| TcpStream::connect_timeout(&([127, 0, 0, 11], 53).into(), TIMEOUT)).unwrap();
    let mut stream = stream.unwrap();
    stream.write_all(&(dns_query.len() as u16).to_be_bytes()).unwrap();
    stream.write_all(&dns_query).unwrap();
    let mut length = [0; 2];
    stream.read_exact(&mut length).unwrap();
    let mut reply = vec![0; usize::from(u16::from_be_bytes(length))];
    stream.read_exact(&mut reply).unwrap();
    assert_eq!(Message::from_vec(&reply).unwrap().metadata.response_code, by_udp.metadata.response_code);
    let mut answers: Vec<_> = by_udp.answers.iter().map(|record| record.data.to_string()).collect();
    answers.sort();
    (by_udp.metadata.response_code, answers)
}

#[test]
fn containers_reach_each_other_by_address_name_and_virtual_address() {
    on_a_host(|_| async {
        let (machines, containers) = cluster(3).await;
        for (container, name) in containers.iter().zip(["zero", "one", "two"]) {
            serve(container, name);
        }
        assert!(ping(&containers[0], task(1)), "another node's container answers");
        assert!(ping(&containers[0], Ipv4Addr::new(10, 50, 0, 1)), "the gateway answers");
        let mut stream = dial(&containers[0], task(2)).unwrap();
        assert_eq!(greeting(&mut stream).unwrap(), format!("two {}", task(0)));
        echo(&mut stream, 2_000_000);

        let mut seen: Vec<_> =
            (0..3).map(|_| greeting(&mut dial(&containers[0], VIP).unwrap()).unwrap()).collect();
        seen.sort();
        // A task that connects to itself through the virtual IP sees the gateway as its client.
        assert_eq!(seen, [format!("one {}", task(0)), format!("two {}", task(0)), "zero 10.50.0.1".into()]);

        let a = |name| resolve(&containers[1], name, RecordType::A);
        assert_eq!(a("web."), (ResponseCode::NoError, vec![VIP.to_string()]));
        assert_eq!(a("tasks.web."), (ResponseCode::NoError, (0..3).map(|n| task(n).to_string()).collect()));
        assert_eq!(a("WEB.3."), (ResponseCode::NoError, vec![task(2).to_string()]));
        assert_eq!(a("example.org."), (ResponseCode::ServFail, vec![]));
        assert_eq!(resolve(&containers[1], "web.", RecordType::AAAA), (ResponseCode::NoError, vec![]));

        let status = machines[0].overlay.status().await.unwrap();
        assert!(status.packets_sent > 0 && status.packets_received > 0);
        assert_eq!(status.networks, [(net(), None)].into());
        purge(machines).await;
    });
}

#[test]
fn a_container_in_two_networks_resolves_names_in_both_and_has_egress() {
    on_a_host(|_| async {
        // The third node has an uplink.
        let machine = Machine::start(&Arc::new(TestCa::new()), 2);
        let mut table = table(3);
        let other = NetworkId::new(0x51).unwrap();
        table.networks.push(Network::new(other, [10, 51, 0, 0], 24));
        let aliases = vec!["store".into()];
        table.services.push(Service { aliases, ..Service::new(other, "db", [10, 51, 0, 100]) });
        let attach =
            AttachRequest { sandbox: "c".into(), networks: vec![(net(), task(2))], upstreams: Vec::new() };
        let rejected = machine.overlay.attach(attach).await;
        assert!(rejected.is_err_and(|error| {
            error.to_string().contains("network 000050 is not in this node's overlay table")
        }));
        machine.overlay.apply(table).await.unwrap();
        let networks = vec![(net(), task(2)), (other, [10, 51, 0, 12].into())];
        let attach = AttachRequest { sandbox: "c".into(), networks, upstreams: Vec::new() };
        let container = Netns::open(&machine.overlay.attach(attach.clone()).await.unwrap()).unwrap();
        machine.overlay.attach(attach).await.unwrap();
        for gateway in [Ipv4Addr::new(10, 50, 0, 1), Ipv4Addr::new(10, 51, 0, 1)] {
            assert!(ping(&container, gateway), "{gateway} answers");
        }
        let a = |name| resolve(&container, name, RecordType::A).1;
        assert_eq!(a("web."), [VIP.to_string()]);
        assert_eq!(a("store."), ["10.51.0.100"]);
        // A service without tasks refuses connections immediately.
        let start = Instant::now();
        assert!(dial(&container, [10, 51, 0, 100].into()).is_err());
        assert!(start.elapsed() < Duration::from_millis(900));

        let outside = TcpListener::bind((CLIENT, 80)).unwrap();
        dial(&container, CLIENT).unwrap();
        assert!(!outside.accept().unwrap().1.ip().is_loopback());
        drop(container);
        purge(vec![machine]).await;
    });
}

#[test]
fn a_container_learns_a_path_mtu_below_its_network_mtu() {
    on_a_host(|_| async {
        let mut jumbo = table(2);
        jumbo.networks[0].mtu = 9000;
        let (machines, containers) = cluster_by(&jumbo, 2).await;
        serve(&containers[1], "one");
        let mut stream = dial(&containers[0], task(1)).unwrap();
        greeting(&mut stream).unwrap();
        echo(&mut stream, 1_000_000);
        purge(machines).await;
    });
}

#[test]
fn the_throughput_between_nodes_is_measured() {
    on_a_host(|_| async {
        let (machines, _containers) = cluster(2).await;
        for (from, to) in [(0, 1), (1, 0)] {
            let begun = Instant::now();
            let measured = machines[from].overlay.throughput(id(to)).await.unwrap();
            assert!(begun.elapsed() < Duration::from_secs(3));
            assert!(measured.elapsed <= Duration::from_secs(1) && measured.bytes > 1 << 20, "{measured:?}");
            assert!(measured.bits_per_second() > 10_000_000, "{measured:?}");
        }
        assert!(machines[0].overlay.throughput(id(7)).await.is_err(), "to a node that is not there");
        purge(machines).await;
    });
}

#[test]
fn the_last_packets_of_a_task_arrive_after_its_exit_notice() {
    on_a_host(|_| async {
        let (machines, containers) = cluster(2).await;
        let listener = containers[1].run(|| TcpListener::bind("0.0.0.0:80").unwrap()).unwrap();
        serve(&containers[0], "zero");
        // One of two connections goes to the task that is about to exit.
        let from = containers[0].clone();
        let dials = [(); 2].map(|()| dial(&from, VIP).unwrap());
        let (mut last, _) = listener.accept().unwrap();
        machines[1].overlay.report_exit(vec![(net(), task(1))]).await.unwrap();
        eventually("nobody new goes there", async || {
            resolve(&containers[0], "tasks.web.", RecordType::A).1 == [task(0).to_string()]
        })
        .await;
        last.write_all(b"goodbye\n").unwrap();
        drop(last);
        let mut greetings: Vec<String> =
            dials.into_iter().map(|mut one| greeting(&mut one).unwrap()).collect();
        greetings.sort();
        assert_eq!(greetings[0], "goodbye");
        assert!(greeting(&mut dial(&from, VIP).unwrap()).unwrap().starts_with("zero"));
        let inside = Netns::open(&machines[0].directory.0.path().join("networks").join(net().to_string()));
        let tracked = conntrack::Conntrack::open(&inside.unwrap()).unwrap();
        eventually("nothing is kept of it", async || {
            !tracked.list().unwrap().iter().any(|one| one.reply.source == IpAddr::V4(task(1)))
        })
        .await;
        purge(machines).await;
    });
}

#[test]
fn an_exited_task_is_unrouted_everywhere_without_the_managers() {
    on_a_host(|_| async {
        let (machines, containers) = cluster(3).await;
        for (container, name) in containers.iter().zip(["zero", "one", "two"]) {
            serve(container, name);
        }
        // The task's node reports the exit; no new table arrives.
        machines[1].overlay.report_exit(vec![(net(), task(1))]).await.unwrap();
        for (machine, container) in machines.iter().zip(&containers) {
            eventually("its name means two tasks", async || {
                resolve(container, "tasks.web.", RecordType::A).1
                    == [task(0).to_string(), task(2).to_string()]
            })
            .await;
            for _ in 0..4 {
                let who = greeting(&mut dial(container, VIP).unwrap()).unwrap();
                assert!(!who.starts_with("one"), "node {} still uses it", machine.number);
            }
            assert!(!visit(machine.number, 10).await.unwrap().starts_with("one"));
        }
        // A node can report only its own tasks.
        machines[1].overlay.report_exit(vec![(net(), task(2))]).await.unwrap();
        assert_eq!(resolve(&containers[1], "tasks.web.", RecordType::A).1.len(), 2);

        // The managers' next table, without the task, and then one with another task at that address.
        let mut without = table(3);
        without.generation = 2;
        without.services[0].backends.remove(1);
        without.ports[0].backends.remove(1);
        let mut again = table(3);
        again.generation = 3;
        for machine in &machines {
            machine.overlay.apply(without.clone()).await.unwrap();
            machine.overlay.apply(again.clone()).await.unwrap();
        }
        assert_eq!(resolve(&containers[0], "tasks.web.", RecordType::A).1.len(), 3);
        purge(machines).await;
    });
}

#[test]
fn each_end_enforces_the_policy_whatever_table_the_other_has() {
    on_a_host(|_| async {
        let (machines, containers) = cluster(2).await;
        serve(&containers[0], "zero");
        serve(&containers[1], "one");
        // The task of node 0 belongs to the service web, that of node 1 to db, which accepts no connections.
        let output = |generation, allowed: Option<Vec<AllowRule>>| {
            let mut table = table(2);
            table.generation = generation;
            for (endpoint, service) in table.endpoints.iter_mut().zip(["web", "db"]) {
                endpoint.service = Some(service.into());
            }
            table.services[0].backends = vec![task(0)];
            let access = allowed.map_or(Access::Open, Access::Only);
            let vip = Some(Ipv4Addr::new(10, 50, 0, 101));
            let backends = vec![task(1)];
            let db = Service { name: "db".into(), vip, backends, access, ..table.services[0].clone() };
            table.services.push(db);
            table
        };
        let vip = Ipv4Addr::new(10, 50, 0, 101);
        let rejected = |to| {
            let error = dial(&containers[0], to).expect_err("it is refused");
            assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
        };
        let apply = async |zero: Table, one: Table| {
            machines[0].overlay.apply(zero).await.unwrap();
            machines[1].overlay.apply(one).await.unwrap();
        };
        apply(output(2, None), output(2, None)).await;
        let mut open = dial(&containers[0], vip).unwrap();
        greeting(&mut open).unwrap();
        for (generation, first, second) in
            [(3, Some(vec![]), None), (4, None, Some(vec![])), (5, Some(vec![]), Some(vec![]))]
        {
            apply(output(generation, first), output(generation, second)).await;
            rejected(vip);
            rejected(task(1));
            // Published ports are open to all, and so is the other direction.
            assert!(visit(0, 1000).await.is_ok());
            assert!(greeting(&mut dial(&containers[1], VIP).unwrap()).unwrap().starts_with("zero"));
        }
        open.write_all(b"x").unwrap();
        assert_eq!(open.read(&mut [0]).unwrap_err().kind(), io::ErrorKind::ConnectionReset);
        let web = vec![AllowRule { service: "web".into(), port: Some((Protocol::Tcp, 80)) }];
        apply(output(6, Some(web.clone())), output(6, Some(web))).await;
        let mut stream = dial(&containers[0], vip).unwrap();
        assert!(greeting(&mut stream).unwrap().starts_with("one"));
        echo(&mut stream, 100_000);
        purge(machines).await;
    });
}

#[test]
fn changes_by_other_programs_are_repaired() {
    on_a_host(|_| async {
        let (machines, containers) = cluster(2).await;
        serve(&containers[1], "one");
        let pin = machines[0].directory.list().into_iter().find(|pin| pin.ends_with("networks/000050"));
        let inside = Netns::open(&pin.unwrap()).unwrap();
        let links = Links::open(&inside).unwrap();
        let works = || dial(&containers[0], task(1)).is_ok_and(|mut stream| greeting(&mut stream).is_ok());
        assert!(works());

        // A route, the rules, a container's link, and finally the device itself.
        let subnet = (IpAddr::V4(Ipv4Addr::new(10, 50, 0, 0)), 24);
        for route in links.routes(false, None).await.unwrap() {
            if route.destination == Some(subnet) {
                links.remove_route(&route).await.unwrap();
            }
        }
        let nft = Nft::open(&inside).unwrap();
        nft.remove(Family::Ip, "rswarm").unwrap();
        for link in links.list().await.unwrap() {
            if link.kind == "veth" {
                links.delete(&link.name).await.unwrap();
            }
        }
        machines[0].overlay.repair().await.unwrap();
        assert!(works());
        assert!(nft.tables().unwrap().contains(&(Family::Ip, "rswarm".to_owned())));

        links.delete("ov0").await.unwrap();
        eventually("the device is made anew", async || {
            machines[0].overlay.repair().await.unwrap();
            links.find("ov0").await.unwrap().is_some()
        })
        .await;
        eventually("packets go through it", async || works()).await;
        assert_eq!(machines[0].overlay.status().await.unwrap().networks, [(net(), None)].into());
        purge(machines).await;
    });
}
