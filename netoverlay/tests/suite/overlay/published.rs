//! Published ports: every node keeps serving them while tasks and nodes fail.

use super::*;

#[test]
fn published_ports_answer_on_every_node_and_show_the_clients_address() {
    on_a_host(|_| async {
        let (mut machines, containers) = cluster(2).await;
        // The other container refuses the connection, and is skipped.
        serve(&containers[1], "one");
        for node in [0, 1, 0, 1] {
            assert_eq!(
                visit(node, 1_000_000).await.unwrap(),
                format!("one {CLIENT}"),
                "by way of node {node}"
            );
        }

        // Another port, which another program uses.
        let taken = TcpListener::bind((underlay(0), 9090)).unwrap();
        let mut wider = table(2);
        wider.generation = 2;
        wider.ports.push(PublishedPort { port: 9090, ..wider.ports[0].clone() });
        machines[0].overlay.apply(wider.clone()).await.unwrap();
        let event = machines[0].wait_for(|event| matches!(event, Event::Port(_))).await;
        let Event::Port(event) = event else { unreachable!() };
        assert_eq!(event.port, 9090);
        assert!(
            matches!(event.state, PortState::Failed(why) if why.contains("port 9090/tcp of service web is in use"))
        );
        drop(taken);
        let event = machines[0].wait_for(|event| matches!(event, Event::Port(_))).await;
        assert!(matches!(event, Event::Port(event) if event.state == PortState::Open));

        // Once it is no longer published, the port is closed.
        let mut none = table(2);
        none.generation = 3;
        none.ports.clear();
        machines[0].overlay.apply(none).await.unwrap();
        eventually("the port is closed", async || {
            TcpStream::connect_timeout(&(underlay(0), PORT).into(), TIMEOUT).is_err()
        })
        .await;
        assert!(machines[0].overlay.apply(wider).await.is_err(), "an older table is refused");
        purge(machines).await;
    });
}

#[test]
fn a_client_of_a_published_port_stays_with_its_task_whichever_node_it_asks() {
    on_a_host(|_| async {
        let (machines, containers) = cluster(2).await;
        serve(&containers[0], "zero");
        serve(&containers[1], "one");
        let mut stays = table(2);
        stays.generation = 2;
        stays.ports[0].client_affinity = true;
        apply_everywhere(&machines, &stays).await;
        let first = visit(0, 1000).await.unwrap();
        for node in [1, 0, 1, 0, 1, 0] {
            assert_eq!(visit(node, 1000).await.unwrap(), first, "by way of node {node}");
        }
        // The client's task is removed; another task serves the client.
        let other = u8::from(first.starts_with("zero"));
        stays.generation = 3;
        stays.ports[0].backends.retain(|backend| backend.node == id(other));
        apply_everywhere(&machines, &stays).await;
        assert_ne!(visit(0, 1000).await.unwrap(), first);
        purge(machines).await;
    });
}

#[test]
fn a_task_behind_the_proxy_protocol_receives_both_addresses_first() {
    on_a_host(|_| async {
        let (machines, containers) = cluster(2).await;
        let mut proxied = table(2);
        proxied.generation = 2;
        proxied.ports[0].proxy_protocol = true;
        apply_everywhere(&machines, &proxied).await;
        for (container, name) in containers.iter().zip(["zero", "one"]) {
            let listener = container.run(|| TcpListener::bind("0.0.0.0:80").unwrap()).unwrap();
            std::thread::spawn(move || {
                while let Ok((mut stream, from)) = listener.accept() {
                    // The task sends nothing before it has read the header.
                    let mut header = [0; 28];
                    if stream.read_exact(&mut header).is_err() {
                        continue;
                    }
                    let end = |ip: usize, port: usize| {
                        let octets: [u8; 4] = header[ip..ip + 4].try_into().unwrap();
                        let port = u16::from_be_bytes([header[port], header[port + 1]]);
                        SocketAddrV4::new(octets.into(), port)
                    };
                    let source = end(16, 24);
                    let destination = end(20, 26);
                    let is_true = SocketAddr::V4(source) == from;
                    let greeting = format!("{name} {} {destination} {is_true}\n", source.ip());
                    if stream.write_all(greeting.as_bytes()).is_ok() {
                        let _ = io::copy(&mut stream.try_clone().unwrap(), &mut stream);
                    }
                }
            });
        }
        for node in [0, 1] {
            let mut seen = vec![];
            for _ in 0..2 {
                let greeting = visit(node, 1000).await.unwrap();
                let (name, rest) = greeting.split_once(' ').unwrap();
                assert_eq!(rest, format!("{CLIENT} {}:{PORT} true", underlay(node)));
                seen.push(name.to_owned());
            }
            seen.sort();
            assert_eq!(seen, ["one", "zero"], "by way of node {node}");
        }
        purge(machines).await;
    });
}

#[test]
fn published_udp_ports_respond_on_every_node_and_show_the_clients_address() {
    on_a_host(|_| async {
        let (machines, containers) = cluster(2).await;
        let mut wider = table(2);
        wider.generation = 2;
        wider.ports.push(PublishedPort { protocol: Protocol::Udp, ..wider.ports[0].clone() });
        // The first datagram of a flow must not reach a node that does not know the port yet.
        apply_everywhere(&machines, &wider).await;
        for (container, name) in containers.iter().zip(["zero", "one"]) {
            let socket = container.run(|| UdpSocket::bind("0.0.0.0:80").unwrap()).unwrap();
            std::thread::spawn(move || {
                let mut buffer = [0; 2000];
                while let Ok((length, from)) = socket.recv_from(&mut buffer) {
                    let reply = [format!("{name} {from} ").as_bytes(), &buffer[..length]].concat();
                    let _ = socket.send_to(&reply, from);
                }
            });
        }
        ports_open(&machines, 4).await;
        for node in [0, 1] {
            let mut seen = vec![];
            for _ in 0..2 {
                let client = tokio::net::UdpSocket::bind((CLIENT, 0)).await.unwrap();
                client.connect((underlay(node), PORT)).await.unwrap();
                let mut buffer = vec![0; 2000];
                let mut who = String::new();
                for payload in [&b""[..], b"?", &[b'x'; 1900]] {
                    client.send(payload).await.unwrap();
                    let received = tokio::time::timeout(TIMEOUT, client.recv(&mut buffer)).await;
                    let length = received.expect("the task answers").unwrap();
                    let (greeting, rest) = buffer[..length].split_at(length - payload.len());
                    assert_eq!(rest, payload);
                    let greeting = String::from_utf8(greeting.to_vec()).unwrap();
                    let (name, from) = greeting.trim_end().split_once(' ').unwrap();
                    assert_eq!(from, client.local_addr().unwrap().to_string(), "the task sees who calls");
                    who = name.to_owned();
                }
                seen.push(who);
            }
            seen.sort();
            assert_eq!(seen, ["one", "zero"], "by way of node {node}");
        }
        purge(machines).await;
    });
}

/// Waits until `count` ports are open, in total across all nodes.
async fn ports_open(machines: &[Machine], count: usize) {
    eventually("the ports are open", async || {
        let mut open = 0;
        for machine in machines {
            let status = machine.overlay.status().await.unwrap();
            open += status.ports.values().filter(|state| **state == PortState::Open).count();
        }
        open == count
    })
    .await;
}

/// Echoes each datagram to port 80 of `container`, with `name` appended.
fn serve_udp(container: &Netns, name: &'static str) {
    let socket = container.run(|| UdpSocket::bind("0.0.0.0:80").unwrap()).unwrap();
    std::thread::spawn(move || {
        let mut request = [0; 100];
        while let Ok((length, from)) = socket.recv_from(&mut request) {
            let _ = socket.send_to(&[&request[..length], name.as_bytes()].concat(), from);
        }
    });
}

/// Sends datagrams until a task responds; returns its name and how long that took.
fn answering_task(socket: &UdpSocket) -> (String, Duration) {
    let begun = Instant::now();
    // Distinguishes this response from late responses to an earlier call's retransmissions.
    let request = format!("{begun:?}");
    socket.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
    while begun.elapsed() < Duration::from_secs(10) {
        // This may fail, if the previous task has refused.
        let _ = socket.send(request.as_bytes());
        let mut buffer = [0; 100];
        while let Ok(length) = socket.recv(&mut buffer) {
            if let Some(name) = buffer[..length].strip_prefix(request.as_bytes()) {
                return (String::from_utf8(name.to_vec()).unwrap(), begun.elapsed());
            }
        }
    }
    panic!("nobody answers");
}

/// An outside client with a port of its own.
fn udp_client(node: u8) -> UdpSocket {
    let socket = UdpSocket::bind((CLIENT, 0)).unwrap();
    socket.connect((underlay(node), PORT)).unwrap();
    socket
}

/// Three nodes whose service is published by UDP, with client affinity.
async fn udp_affinity() -> (Vec<Machine>, Vec<Netns>, Table) {
    let (machines, containers) = cluster(3).await;
    for (container, name) in containers.iter().zip(["0", "1", "2"]) {
        serve_udp(container, name);
    }
    let mut stays = table(3);
    stays.generation = 2;
    stays.services[0].client_affinity = true;
    stays.ports[0].protocol = Protocol::Udp;
    stays.ports[0].client_affinity = true;
    apply_everywhere(&machines, &stays).await;
    ports_open(&machines, 3).await;
    (machines, containers, stays)
}

#[test]
fn a_client_by_udp_stays_with_its_task_and_moves_at_once_when_that_leaves() {
    on_a_host(|_| async {
        let (machines, containers, mut stays) = udp_affinity().await;
        // Through the published port, on every node and from several source ports.
        let clients: Vec<UdpSocket> = (0..6).map(|at| udp_client(at % 3)).collect();
        let request = |clients: Vec<UdpSocket>| async {
            let requested = move || {
                let responses: Vec<_> = clients.iter().map(answering_task).collect();
                (clients, responses)
            };
            tokio::task::spawn_blocking(requested).await.unwrap()
        };
        let (clients, responses) = request(clients).await;
        let first = responses[0].0.clone();
        assert!(responses.iter().all(|(who, _)| *who == first), "{responses:?}");
        // Through the virtual IP, from several source ports of one container.
        let callers: Vec<UdpSocket> = (0..6)
            .map(|_| {
                let socket = containers[0].run(|| UdpSocket::bind("0.0.0.0:0").unwrap()).unwrap();
                socket.connect((VIP, 80)).unwrap();
                socket
            })
            .collect();
        let (callers, responses) = request(callers).await;
        let kept = responses[0].0.clone();
        assert!(responses.iter().all(|(who, _)| *who == kept), "{responses:?}");

        // Both tasks leave the service but keep running. Open flows move too, all to the same task.
        let leaves = |who: &str, address: Ipv4Addr| address == task(who.parse().unwrap());
        stays.generation = 3;
        stays.ports[0].backends.retain(|backend| !leaves(&first, backend.address));
        stays.services[0].backends.retain(|address| !leaves(&kept, *address));
        stays.services[0].draining = vec![task(kept.parse().unwrap())];
        apply_everywhere(&machines, &stays).await;
        let (_clients, responses) = request(clients).await;
        let second = responses[0].0.clone();
        assert_ne!(second, first);
        assert!(
            responses.iter().all(|(who, took)| *who == second && *took < Duration::from_secs(1)),
            "{responses:?}"
        );
        let (_callers, responses) = request(callers).await;
        assert_ne!(responses[0].0, kept);
        assert!(
            responses.iter().all(|(who, took)| *who == responses[0].0 && *took < Duration::from_secs(1)),
            "{responses:?}"
        );
        purge(machines).await;
    });
}

#[test]
fn a_flow_of_datagrams_leaves_a_node_that_is_unresponsive() {
    on_a_host(|host| async move {
        let (machines, _containers, _) = udp_affinity().await;
        let client = udp_client(0);
        let (client, first) = tokio::task::spawn_blocking(move || {
            let first = answering_task(&client).0;
            (client, first)
        })
        .await
        .unwrap();
        // Through a node that stays.
        let gone: u8 = first.parse().unwrap();
        let client = if gone == 0 { udp_client(1) } else { client };
        let stays = usize::from(gone == 0);
        let client = tokio::task::spawn_blocking(move || {
            assert_eq!(answering_task(&client).0, first);
            client
        })
        .await
        .unwrap();
        host.remove_address("lo", underlay(gone).into(), 32).await.unwrap();
        let begun = Instant::now();
        eventually("its silence is noticed", async || {
            let status = machines[stays].overlay.status().await.unwrap();
            status.peers.iter().any(|peer| peer.suspect && peer.node == id(gone))
        })
        .await;
        let (who, _) = tokio::task::spawn_blocking(move || answering_task(&client)).await.unwrap();
        assert_ne!(who, gone.to_string());
        assert!(begun.elapsed() < Duration::from_millis(1500), "{:?}", begun.elapsed());
        purge(machines).await;
    });
}

#[test]
fn a_connection_without_data_moves_to_another_task_when_its_node_vanishes() {
    on_a_host(|links| async move {
        let (machines, containers) = cluster(3).await;
        let mut wider = table(3);
        wider.generation = 2;
        wider.ports[0].backends.remove(0);
        apply_everywhere(&machines, &wider).await;
        // One task sends nothing; the other sends a greeting.
        let mute = containers[1].run(|| TcpListener::bind("0.0.0.0:80").unwrap()).unwrap();
        serve(&containers[2], "two");
        let mut visits = vec![];
        let started = Instant::now();
        for _ in 0..2 {
            visits.push(tokio::spawn(visit(0, 1000)));
        }
        let (taken, _) = tokio::task::spawn_blocking(move || mute.accept()).await.unwrap().unwrap();
        links.remove_address("lo", underlay(1).into(), 32).await.unwrap();
        for visit in visits {
            assert!(visit.await.unwrap().unwrap().starts_with("two"));
        }
        let took = started.elapsed();
        assert!(took < TIMEOUT, "took {took:?}");
        drop(taken);
        links.ensure_address("lo", underlay(1).into(), 32).await.unwrap();
        purge(machines).await;
    });
}

#[test]
fn a_connection_that_is_reset_before_the_first_byte_moves_to_another_task() {
    on_a_host(|_| async {
        let (machines, containers) = cluster(3).await;
        // A task on the client's own node and one on another node accept each connection and reset it at once.
        let mut taken = vec![];
        for container in &containers[..2] {
            let listener = container.run(|| TcpListener::bind("0.0.0.0:80").unwrap()).unwrap();
            let (count, counted) = std::sync::mpsc::channel();
            std::thread::spawn(move || {
                while let Ok((stream, _)) = listener.accept() {
                    socket2::SockRef::from(&stream).set_linger(Some(Duration::ZERO)).unwrap();
                    let _ = count.send(());
                }
            });
            taken.push(counted);
        }
        serve(&containers[2], "two");
        for _ in 0..6 {
            assert!(visit(0, 1000).await.unwrap().starts_with("two"));
        }
        assert!(taken.iter().all(|counted| counted.try_iter().count() > 0), "both were tried");
        purge(machines).await;
    });
}
