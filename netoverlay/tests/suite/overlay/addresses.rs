//! IPv6, hosts with several addresses or behind NAT, default routes, and the settings of sockets.

use std::{net::Ipv6Addr, os::fd::OwnedFd};

use socket2::SockRef;

use super::*;

const ANY: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

fn ipv6(last: u16) -> IpAddr {
    Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, last).into()
}

async fn add_ipv6(links: &Links, addresses: impl Iterator<Item = u16>) {
    for address in addresses.map(ipv6) {
        links.ensure_address("lo", address, 128).await.unwrap();
        eventually("the address can be used", async || UdpSocket::bind((address, 0)).is_ok()).await;
    }
}

/// A node that listens on the wildcard address, at a port of its own.
fn start_on_wildcard(ca: &Arc<TestCa>, number: u8, ingress: IpAddr, sockets: Sockets) -> Machine {
    let pins = Arc::new(Pins(tempfile::tempdir().unwrap()));
    Machine::start_with(ca, number, pins, |config| {
        config.mesh.listen = (ANY, 2377 + u16::from(number)).into();
        config.ingress = ingress;
        config.sockets = sockets;
    })
}

fn connect(from: IpAddr, to: SocketAddr) -> TcpStream {
    let socket = socket2::Socket::new(socket2::Domain::for_address(to), socket2::Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::new(from, 0).into()).unwrap();
    socket.connect_timeout(&to.into(), TIMEOUT).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket.into()
}

#[test]
fn nodes_with_ipv4_and_ipv6_addresses_form_one_overlay() {
    on_a_host(|links| async move {
        add_ipv6(&links, 1..3).await;
        // By default, the kernel would now respond from a different address than the one that was dialed.
        sh(&format!("ip route replace local {} dev lo table local src {CLIENT}", underlay(1)));
        sh(&format!("ip -6 route replace local {} dev lo table local metric 0 src {}", ipv6(2), ipv6(1)));
        let mut table = table(3);
        table.ports.clear();
        for (number, address) in [ipv6(1), underlay(1).into(), ipv6(2)].into_iter().enumerate() {
            table.nodes[number].underlay = (address, 2377 + number as u16).into();
        }
        let ca = Arc::new(TestCa::new());
        let mut machines = vec![];
        let mut containers = vec![];
        for number in 0..3 {
            let machine = start_on_wildcard(&ca, number, ANY, Sockets::new());
            containers.push(machine.join(&table).await);
            serve(&containers[usize::from(number)], "task");
            machines.push(machine);
        }
        for (from, to) in [(0, 1), (1, 2), (2, 0)] {
            machines[from].connected(2).await;
            let mut stream = dial(&containers[from], task(to)).unwrap();
            greeting(&mut stream).unwrap();
            echo(&mut stream, 1_000_000);
        }
        purge(machines).await;
    });
}

#[test]
fn published_ports_serve_both_families_also_with_an_inherited_ipv4_socket() {
    on_a_host(|links| async move {
        add_ipv6(&links, 1..3).await;
        let inherited = TcpListener::bind((ANY, PORT)).unwrap();
        inherited.set_nonblocking(true).unwrap();
        let mut waiting = connect(CLIENT.into(), (underlay(0), PORT).into());
        let sockets = [(format!("0.0.0.0:{PORT}/tcp"), OwnedFd::from(inherited))].into();
        let machine = start_on_wildcard(&Arc::new(TestCa::new()), 0, ANY, sockets);
        let mut table = table(1);
        let ports = std::mem::take(&mut table.ports);
        let container = machine.join(&table).await;
        serve(&container, "zero");
        let udp_task = container.run(|| UdpSocket::bind("0.0.0.0:80").unwrap()).unwrap();
        udp_task.set_read_timeout(Some(TIMEOUT)).unwrap();
        let udp = PublishedPort { protocol: Protocol::Udp, ..ports[0].clone() };
        let proxied = PublishedPort { port: 9090, proxy_protocol: true, ..ports[0].clone() };
        table.ports = vec![ports[0].clone(), udp, proxied];
        machine.overlay.apply(table).await.unwrap();
        eventually("the ports are open", async || machine.overlay.status().await.unwrap().ports.len() == 3)
            .await;

        assert_eq!(greeting(&mut waiting).unwrap(), format!("zero {CLIENT}"));
        let mut client = connect(ipv6(2), (ipv6(1), PORT).into());
        assert_eq!(greeting(&mut client).unwrap(), "zero 10.50.0.1", "containers have no IPv6");
        let mut client = connect(ipv6(2), (ipv6(1), 9090).into());
        greeting(&mut client).unwrap();
        let expected = rswarm_netoverlay::decide::proxy::encode_header(
            client.local_addr().unwrap(),
            (ipv6(1), 9090).into(),
        );
        let mut header = vec![0; expected.len()];
        client.read_exact(&mut header).unwrap();
        assert_eq!(header, expected);

        let client = UdpSocket::bind((ipv6(2), 0)).unwrap();
        client.set_read_timeout(Some(TIMEOUT)).unwrap();
        // Being connected, it accepts the response only from this address.
        client.connect((ipv6(1), PORT)).unwrap();
        client.send(b"ping").unwrap();
        udp_task.send_to(b"pong!", udp_task.recv_from(&mut [0; 9]).unwrap().1).unwrap();
        assert_eq!(client.recv(&mut [0; 9]).unwrap(), 5);

        let listeners = sh(&format!("ss -Hltn sport = :{PORT}"));
        let backlogs: Vec<&str> =
            listeners.lines().filter_map(|line| line.split_whitespace().nth(2)).collect();
        assert_eq!(backlogs, ["4096", "4096"]);
        let accepted = sh(&format!("ss -Htno state established sport = :{PORT}"));
        assert_eq!(accepted.matches("keepalive").count(), 2, "{accepted}");
        let sockets = machine.overlay.shutdown().await;
        let inherited = &sockets[&format!("[::]:{PORT}/tcp")];
        assert!(SockRef::from(inherited).only_v6().unwrap());
    });
}

#[test]
fn a_host_with_ipv6_disabled_serves_ipv4_without_a_problem() {
    on_a_host(|links| async move {
        links.netns().set_sysctls(&[("net/ipv6/conf/all/disable_ipv6", "1")]).unwrap();
        let machine = start_on_wildcard(&Arc::new(TestCa::new()), 0, ANY, Sockets::new());
        serve(&machine.join(&table(1)).await, "zero");
        eventually("the port is served", async || visit(0, 100).await.is_ok()).await;
        assert_eq!(machine.overlay.problems().await, []);
        purge(vec![machine]).await;
    });
}

#[test]
fn a_node_behind_nat_takes_the_mtu_of_its_default_route() {
    on_a_host(|_| async {
        sh("ip address flush dev lo scope global");
        sh("ip link add name nic mtu 1460 up type veth peer name far && ip link set far up");
        sh("ip address add 10.0.0.2/24 dev nic && ip route add default via 10.0.0.1");
        let public = IpAddr::from([198, 51, 100, 9]);
        assert_eq!(peer::Underlay::for_address(public).await, peer::Underlay::with_mtu(1460, public));
    });
}

#[test]
fn a_container_whose_first_network_is_internal_has_egress_and_published_ports() {
    on_a_host(|_| async {
        let machine = Machine::start(&Arc::new(TestCa::new()), 2);
        let mut table = table(3);
        let open = NetworkId::new(0x51).unwrap();
        table.networks[0].internal = true;
        table.networks.push(Network::new(open, [10, 51, 0, 0], 24));
        table.ports[0].backends.retain(|backend| backend.node == id(2));
        machine.overlay.apply(table).await.unwrap();
        let networks = vec![(net(), task(2)), (open, [10, 51, 0, 12].into())];
        let attach = AttachRequest { networks, ..machine.container() };
        let container = Netns::open(&machine.overlay.attach(attach).await.unwrap()).unwrap();
        let _outside = TcpListener::bind((CLIENT, 80)).unwrap();
        dial(&container, CLIENT).unwrap();
        serve(&container, "two");
        assert_eq!(visit(2, 1000).await.unwrap(), format!("two {CLIENT}"));
        purge(vec![machine]).await;
    });
}

#[test]
fn half_closed_connections_are_tracked_for_an_hour() {
    on_a_host(|_| async {
        let (machines, _containers) = cluster(1).await;
        let network =
            Netns::open(&machines[0].directory.0.path().join("networks").join(net().to_string())).unwrap();
        for state in ["fin_wait", "close_wait"] {
            assert_eq!(
                network.sysctl(&format!("net/netfilter/nf_conntrack_tcp_timeout_{state}")).unwrap(),
                "3600"
            );
        }
        purge(machines).await;
    });
}
