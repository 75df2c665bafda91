//! A pod's own address, from a network on which it has another one.

use super::*;
use rswarm_netoverlay::table::PrimaryAddress;

/// Each node's container has a network of its own, and all share that of [`net`].
fn home(node: u8) -> (NetworkId, Ipv4Addr) {
    (NetworkId::new(0x60 + u32::from(node)).unwrap(), Ipv4Addr::new(10, 60 + node, 0, 10))
}

fn table_with_homes(generation: u64, primaries: &[u8]) -> Table {
    let mut table = Table { generation, ..table(2) };
    for node in 0..2 {
        let (network, address) = home(node);
        table.networks.push(Network::new(network, [10, 60 + node, 0, 0], 24));
        table.endpoints.push(Endpoint::new(network, address, id(node)));
        let shared = &mut table.endpoints[usize::from(node)];
        shared.service = Some("web".into());
        shared.primary = primaries.contains(&node).then_some(PrimaryAddress { address, prefix_len: 24 });
    }
    table
}

async fn start_pod(machine: &Machine, table: &Table) -> Netns {
    machine.overlay.apply(table.clone()).await.unwrap();
    let networks = vec![home(machine.number), (net(), task(machine.number))];
    let addresses = networks.iter().map(|(_, address)| *address).collect();
    let joined = machine.overlay.join(AttachRequest { networks, ..machine.container() }).await.unwrap();
    joined.merge_addresses(addresses).await.unwrap();
    Netns::open(&joined.netns).unwrap()
}

#[test]
fn a_pod_is_reachable_at_its_own_address_on_a_shared_network_within_its_allow_list() {
    on_a_host(|_| async {
        let ca = Arc::new(TestCa::new());
        let machines = vec![Machine::start(&ca, 0), Machine::start(&ca, 1)];
        let table = table_with_homes(1, &[1]);
        let pods = [start_pod(&machines[0], &table).await, start_pod(&machines[1], &table).await];
        machines[0].connected(1).await;
        serve(&pods[0], "zero");
        serve(&pods[1], "one");
        let mut open = dial(&pods[0], home(1).1).unwrap();
        assert_eq!(greeting(&mut open).unwrap(), format!("one {}", task(0)));
        echo(&mut open, 100_000);
        assert!(dial(&pods[1], home(0).1).is_err(), "the table has no primary address for it");

        // A running container gets the route to a new subnet.
        apply_everywhere(&machines, &table_with_homes(2, &[0, 1])).await;
        assert!(greeting(&mut dial(&pods[1], home(0).1).unwrap()).unwrap().starts_with("zero"));

        // The client's node enforces the list by itself, as it must if both pods run on it.
        let mut closed = table_with_homes(3, &[0, 1]);
        closed.services[0].access = Access::Only(Vec::new());
        machines[0].overlay.apply(closed).await.unwrap();
        assert_eq!(dial(&pods[0], home(1).1).unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
        open.write_all(b"x").unwrap();
        assert_eq!(open.read(&mut [0]).unwrap_err().kind(), io::ErrorKind::ConnectionReset);

        apply_everywhere(&machines, &table_with_homes(4, &[])).await;
        let routes = Links::open(&pods[0]).unwrap().routes(false, None).await.unwrap();
        assert!(
            routes.iter().all(|route| route.gateway.is_none() || route.destination.is_none()),
            "{routes:?}"
        );
        drop((open, pods));
        purge(machines).await;
    });
}

#[test]
fn a_udp_server_replies_from_the_address_that_was_asked_however_it_is_bound() {
    on_a_host(|_| async {
        let ca = Arc::new(TestCa::new());
        let machines = vec![Machine::start(&ca, 0), Machine::start(&ca, 1)];
        let table = table_with_homes(1, &[1]);
        let pods = [start_pod(&machines[0], &table).await, start_pod(&machines[1], &table).await];
        machines[0].connected(1).await;
        let bind = |pod: &Netns, address: Ipv4Addr| {
            let socket = pod.run(|| UdpSocket::bind((address, 0))).unwrap().unwrap();
            socket.set_read_timeout(Some(TIMEOUT)).unwrap();
            socket
        };
        for bound in [Ipv4Addr::UNSPECIFIED, home(1).1] {
            for asked in [task(1), home(1).1] {
                let server = bind(&pods[1], bound);
                let client = bind(&pods[0], Ipv4Addr::UNSPECIFIED);
                client.connect((asked, server.local_addr().unwrap().port())).unwrap();
                client.send(b"ping").unwrap();
                let (_, peer) = server.recv_from(&mut [0; 8]).unwrap();
                server.send_to(b"pong", peer).unwrap();
                assert!(client.recv(&mut [0; 8]).is_ok(), "bound to {bound}, asked at {asked}");
            }
        }
        drop(pods);
        purge(machines).await;
    });
}
