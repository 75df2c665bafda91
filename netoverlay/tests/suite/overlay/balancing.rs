//! Traffic splits and port maps.

use rswarm_netoverlay::{
    decide::balance,
    table::{NamedEndpoint, Split},
};

use super::*;

/// The task of node 1 is the canary. Both protocols are published.
fn with_canary(generation: u64, percent: u8) -> Table {
    let mut table = Table { generation, ..table(2) };
    table.services[0].split = Some(Split { percent, canaries: [task(1)].into() });
    table.ports[0].split = table.services[0].split.clone();
    table.ports.push(PublishedPort { protocol: Protocol::Udp, ..table.ports[0].clone() });
    table
}

/// Each container responds on port 80 with its node's number.
fn serve_numbers(containers: &[Netns]) {
    for (number, container) in (0..).zip(containers) {
        let tcp = container.run(|| TcpListener::bind("0.0.0.0:80")).unwrap().unwrap();
        let udp = container.run(|| UdpSocket::bind("0.0.0.0:80")).unwrap().unwrap();
        std::thread::spawn(move || tcp.incoming().flatten().for_each(|mut it| drop(it.write_all(&[number]))));
        std::thread::spawn(move || {
            while let Ok((_, from)) = udp.recv_from(&mut [0]) {
                let _ = udp.send_to(&[number], from);
            }
        });
    }
}

/// How many of `count` new connections reach node 1.
fn count_canary(from: &Netns, protocol: Protocol, to: (Ipv4Addr, u16), count: usize) -> io::Result<usize> {
    // A repeated source port would continue an earlier flow.
    static NEXT_PORT: std::sync::atomic::AtomicU16 = std::sync::atomic::AtomicU16::new(10_000);
    let call = |_| {
        let mut number = [0];
        if protocol == Protocol::Tcp {
            let mut stream = TcpStream::connect_timeout(&to.into(), TIMEOUT)?;
            stream.set_read_timeout(Some(TIMEOUT))?;
            stream.read_exact(&mut number)?;
        } else {
            let socket =
                UdpSocket::bind(("0.0.0.0", NEXT_PORT.fetch_add(1, std::sync::atomic::Ordering::Relaxed)))?;
            socket.set_read_timeout(Some(TIMEOUT))?;
            socket.connect(to)?;
            socket.send(b"?")?;
            socket.recv(&mut number)?;
        }
        Ok(usize::from(number[0]))
    };
    from.run(|| (0..count).map(call).sum::<io::Result<usize>>()).unwrap()
}

#[test]
fn a_canary_gets_its_share_of_new_connections() {
    on_a_host(|_| async {
        let (machines, containers) = cluster_by(&with_canary(1, 10), 2).await;
        serve_numbers(&containers);
        let host = Netns::current().unwrap();
        let published = (underlay(0), PORT);
        for (from, to) in [(&containers[0], (VIP, 80)), (&host, published)] {
            for (protocol, count) in [(Protocol::Tcp, 500), (Protocol::Udp, 200)] {
                let permille = count_canary(from, protocol, to, count).unwrap() * 1000 / count;
                assert!((90..=110).contains(&permille), "{to:?} {protocol}: {permille}");
            }
        }
        // A blue/green switch fails no connection while the nodes disagree.
        for (generation, here, there) in [(2, 0, 100), (3, 100, 0)] {
            machines[0].overlay.apply(with_canary(generation, here)).await.unwrap();
            machines[1].overlay.apply(with_canary(generation, there)).await.unwrap();
            assert_eq!(count_canary(&host, Protocol::Tcp, published, 100).unwrap(), usize::from(here));
        }
        for (generation, percent, expected) in [(4, 1, 0), (5, 99, 100)] {
            let mut sticky = with_canary(generation, percent);
            sticky.services[0].client_affinity = true;
            apply_everywhere(&machines, &sticky).await;
            assert_eq!(count_canary(&containers[0], Protocol::Tcp, (VIP, 80), 100).unwrap(), expected);
        }
        purge(machines).await;
    });
}

#[test]
fn a_published_port_keeps_the_weight_with_affinity_and_beside_other_ports() {
    let first = |port: &PublishedPort, client: u32, rotation| {
        balance::backend_order(port, Ipv4Addr::from(client).into(), rotation, &[].into())[0].address
    };
    let mut port = with_canary(1, 10).ports.remove(0);
    for stride in [1, 2, 10, 100] {
        let count = (0..10_000).filter(|n| first(&port, 1, n * stride) == task(1)).count();
        assert!((900..=1100).contains(&count), "{stride}: {count}");
    }
    port.client_affinity = true;
    assert!((900..=1100).contains(&(0..10_000).filter(|client| first(&port, *client, 0) == task(1)).count()));
    assert!((0..1000).all(|client| first(&port, client, 0) == first(&port, client, 7)));
}

#[test]
fn a_port_map_accepts_only_its_ports_and_allow_lists_name_container_ports() {
    use Protocol::{Tcp, Udp};
    on_a_host(|_| async {
        let mut table = with_canary(1, 10);
        let vip = Ipv4Addr::new(10, 50, 0, 101);
        let ports = [((Tcp, 8000), 80), ((Udp, 8000), 80)].into();
        table.services[0].named.insert("web".into(), NamedEndpoint::Mapped(vip, ports));
        table.endpoints.iter_mut().for_each(|endpoint| endpoint.service = Some("web".into()));
        let (machines, containers) = cluster_by(&table, 2).await;
        serve_numbers(&containers);
        let call =
            |protocol, port| count_canary(&containers[0], protocol, (vip, port), 100).map_err(|it| it.kind());
        assert_eq!(resolve(&containers[0], "web.", RecordType::A).1, [vip.to_string()]);
        let refused = Err(io::ErrorKind::ConnectionRefused);
        assert_eq!(
            [call(Tcp, 8000), call(Udp, 8000), call(Tcp, 80), call(Udp, 80)],
            [Ok(10), Ok(10), refused, refused]
        );
        for (port, expected) in [(80, Ok(10)), (8000, refused)] {
            table.generation += 1;
            table.services[0].access =
                Access::Only(vec![AllowRule { service: "web".into(), port: Some((Tcp, port)) }]);
            apply_everywhere(&machines, &table).await;
            assert_eq!(call(Tcp, 8000), expected, "{port}");
            assert!(call(Udp, 8000).is_err());
        }
        purge(machines).await;
    });
}

#[test]
fn subsets_have_their_own_ports_membership_and_access() {
    use rswarm_netoverlay::table::Subset;
    on_a_host(|_| async {
        let mut table = table(2);
        let vip = Ipv4Addr::new(10, 50, 0, 101);
        let map = |target| [((Protocol::Tcp, 8000), target)].into();
        table.endpoints.iter_mut().for_each(|endpoint| endpoint.service = Some("web".into()));
        let (machines, containers) = cluster_by(&table, 2).await;
        serve_numbers(&containers);
        let only = |client: &str| Access::Only(vec![AllowRule { service: client.into(), port: None }]);
        // The client is task 0. Only port 80 is open, and the result counts the responses and those from task 1.
        for (own, subset, target, access, expected) in [
            (80, 1, Some(81), Access::Open, (10, 0)),
            (81, 1, Some(80), Access::Open, (10, 10)),
            (80, 0, None, Access::Open, (20, 20)),
            (80, 1, Some(80), only("other"), (10, 0)),
            (80, 0, Some(80), only("other"), (10, 10)),
            (80, 1, Some(80), only("web.first"), (20, 10)),
            (80, 1, Some(80), only("web.second"), (10, 0)),
        ] {
            table.generation += 1;
            let service = &mut table.services[0];
            service.named.insert("web".into(), NamedEndpoint::Mapped(vip, map(own)));
            service.task_groups =
                [("web.first".into(), [task(0)].into()), ("web.second".into(), [task(1)].into())].into();
            let named = target.map(|it| ("web".to_owned(), map(it))).into_iter().collect();
            service.subsets =
                vec![Subset { tasks: [task(subset)].into(), access, named, ..Subset::default() }];
            apply_everywhere(&machines, &table).await;
            let calls =
                (0..20).filter_map(|_| count_canary(&containers[0], Protocol::Tcp, (vip, 8000), 1).ok());
            let found = calls.fold((0, 0), |(all, second), it| (all + 1, second + it));
            assert_eq!(found, expected, "{:?}", table.services[0].subsets);
        }
        purge(machines).await;
    });
}
