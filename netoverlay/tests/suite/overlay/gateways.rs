//! Gateways reach tasks on other nodes without a container of their own, and their connections outlive the daemons.

use super::*;
use rswarm_netoverlay::{
    ingress::TaskConnection,
    table::{GATEWAY_SERVICE, RoutedPort},
};
use tokio::net::TcpSocket;

/// The address of a node's gateway.
fn gateway(node: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 50, 0, 250 - node)
}

/// Node 1 has a task with a route, and both nodes have a gateway.
fn routed(generation: u64) -> Table {
    let mut table = Table { generation, ..table(2) };
    let task_of_one = Endpoint { service: Some("web".into()), ..table.endpoints.remove(1) };
    let of =
        |n| Endpoint { service: Some(GATEWAY_SERVICE.into()), ..Endpoint::new(net(), gateway(n), id(n)) };
    table.endpoints = vec![task_of_one, of(0), of(1)];
    table.services[0].backends = vec![task(1)];
    let backends = vec![Backend { node: id(1), address: task(1) }];
    table.routed_ports = vec![RoutedPort { network: net(), target_port: 80, backends }];
    table.ports = Vec::new();
    table
}

/// Two machines that are connected, the second with its container.
async fn machines() -> (Machine, Machine, Netns) {
    let ca = Arc::new(TestCa::new());
    let near = Machine::start(&ca, 0);
    let far = Machine::start(&ca, 1);
    near.overlay.apply(routed(1)).await.unwrap();
    let container = far.join(&routed(1)).await;
    near.connected(1).await;
    serve(&container, "one");
    (near, far, container)
}

fn blocking(stream: tokio::net::TcpStream) -> TcpStream {
    let stream = stream.into_std().unwrap();
    stream.set_nonblocking(false).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    stream
}

#[test]
fn connections_of_a_gateway_outlive_the_daemons() {
    on_a_host(|_| async {
        let (near, far, _container) = machines().await;
        let to = SocketAddrV4::new(task(1), 80);
        let Ok(TaskConnection::Local(stream)) = near.overlay.connect_to_task(net(), to).await else {
            panic!("the connection passes through the daemon")
        };
        let mut first = blocking(stream);
        assert_eq!(greeting(&mut first).unwrap(), format!("one {}", gateway(0)));
        let spare = near.overlay.gateway_sockets(net(), 1).unwrap().remove(0);

        let sockets = near.overlay.shutdown().await;
        // Its SYN is lost, and retransmitted until the overlay is running again.
        let connecting = tokio::spawn(TcpSocket::from_std_stream(spare).connect(to.into()));
        let near = Machine::start_in(&near.ca, 0, near.directory.clone(), sockets);
        near.overlay.apply(routed(2)).await.unwrap();
        near.connected(1).await;
        let mut second = blocking(connecting.await.unwrap().unwrap());
        assert_eq!(greeting(&mut second).unwrap(), format!("one {}", gateway(0)));
        echo(&mut first, 100_000);

        let far = far.restart().await;
        far.join(&routed(2)).await;
        far.connected(1).await;
        echo(&mut first, 100_000);
        echo(&mut second, 100_000);
        purge(vec![near, far]).await;
    });
}

#[test]
fn a_guarded_task_accepts_gateways_only_at_the_port_of_its_route() {
    on_a_host(|_| async {
        let (near, far, _container) = machines().await;
        for (generation, isolated, port, is_accepted) in
            [(2, false, 80, true), (3, false, 81, false), (4, true, 80, true), (5, true, 81, false)]
        {
            let mut table = routed(generation);
            table.networks[0].isolated = isolated;
            let gateways = AllowRule { service: GATEWAY_SERVICE.into(), port: Some((Protocol::Tcp, port)) };
            table.services[0].access = Access::Only(vec![gateways]);
            far.overlay.apply(table.clone()).await.unwrap();
            near.overlay.apply(table).await.unwrap();
            let socket = near.overlay.gateway_sockets(net(), 1).unwrap().remove(0);
            let connected = TcpSocket::from_std_stream(socket).connect((task(1), 80).into()).await;
            assert_eq!(connected.is_ok(), is_accepted, "{generation}: {connected:?}");
        }
        purge(vec![near, far]).await;
    });
}

#[test]
fn sockets_of_a_gateway_lead_to_routed_ports_only() {
    on_a_host(|_| async {
        let (near, far, _container) = machines().await;
        // The task listens at port 80 all the time.
        for (generation, port, is_routed) in [(2, 80, true), (3, 81, false), (4, 80, true)] {
            let mut table = routed(generation);
            table.routed_ports[0].target_port = port;
            near.overlay.apply(table).await.unwrap();
            let socket = near.overlay.gateway_sockets(net(), 1).unwrap().remove(0);
            let connecting = TcpSocket::from_std_stream(socket).connect((task(1), 80).into());
            let connected = tokio::time::timeout(Duration::from_secs(2), connecting).await;
            assert_eq!(matches!(connected, Ok(Ok(_))), is_routed, "{generation}: {connected:?}");
        }
        purge(vec![near, far]).await;
    });
}
