//! State that outlives a daemon, and kernel state leaks under constant endpoint churn.

use super::*;

/// How many endpoints change in a second.
const CHANGES: u64 = 100;

#[test]
fn connections_survive_the_daemon() {
    on_a_host(|_| async {
        let (mut machines, containers) = cluster(2).await;
        serve(&containers[1], "one");
        let mut stream = dial(&containers[0], task(1)).unwrap();
        greeting(&mut stream).unwrap();
        echo(&mut stream, 100_000);
        for number in [0, 1] {
            let machine = machines.remove(0).restart().await;
            let pinned = machine.overlay.pinned_sandboxes().unwrap();
            assert_eq!(pinned, [format!("c{number}")]);
            machine.join(&table(2)).await;
            machine.connected(1).await;
            machines.push(machine);
            echo(&mut stream, 100_000);
        }
        let (code, addresses) = resolve(&containers[0], "web.", RecordType::A);
        assert_eq!((code, addresses), (ResponseCode::NoError, vec![VIP.to_string()]));

        // A network that is no longer in the table is removed, even if an earlier daemon created it.
        let machine = machines.remove(0).restart().await;
        machine.overlay.detach("c0").await.unwrap();
        machine.overlay.apply(Table { generation: 9, ..Table::default() }).await.unwrap();
        assert_eq!(machine.directory.list(), Vec::<PathBuf>::new());
        machine.overlay.shutdown().await;
        purge(machines).await;
    });
}

#[test]
fn a_container_and_its_connections_outlive_a_daemon_that_has_not_kept_the_latest_table() {
    on_a_host(|_| async {
        let (mut machines, containers) = cluster(2).await;
        containers.iter().for_each(|container| serve(container, "web"));
        let connect = |_| {
            let mut stream = dial(&containers[0], VIP).unwrap();
            greeting(&mut stream).unwrap();
            stream
        };
        let mut streams = [0; 4].map(connect);
        let before_its_service = Table { services: vec![], ports: vec![], ..table(2) };
        for cached in [Table::default(), before_its_service] {
            let zero = machines.remove(0).restart().await;
            zero.overlay.apply(Table { generation: CACHED_GENERATION, ..cached }).await.unwrap();
            zero.overlay.resume(zero.container()).await.unwrap();
            // The table that the leader sends once it is reached.
            zero.overlay.apply(table(2)).await.unwrap();
            zero.connected(1).await;
            // In another order: if the connections were balanced again, they would reach other tasks.
            streams.iter_mut().rev().for_each(|stream| echo(stream, 10_000));
            let (code, addresses) = resolve(&containers[0], "web.", RecordType::A);
            assert_eq!((code, addresses), (ResponseCode::NoError, vec![VIP.to_string()]));
            assert_eq!(zero.overlay.status().await.unwrap().networks, [(net(), None)].into());
            machines.insert(0, zero);
        }
        purge(machines).await;
    });
}

#[test]
fn no_client_is_refused_while_a_stopping_daemon_is_replaced() {
    on_a_host(|_| async {
        let mut table = table(2);
        table.ports[0].backends.truncate(1);
        let (mut machines, containers) = cluster_by(&table, 2).await;
        serve(&containers[0], "web");
        let zero = machines.remove(0);
        eventually("the port is published", async || visit(0, 10).await.is_ok()).await;
        let knock = |node| {
            let stream = TcpStream::connect((underlay(node), PORT)).unwrap();
            stream.set_read_timeout(Some(TIMEOUT)).unwrap();
            stream
        };
        let mut before = knock(0);
        greeting(&mut before).unwrap();
        before.write_all(b"the last word").unwrap();
        let served = tokio::task::spawn_blocking(move || before.read_exact(&mut [0; 13]));
        let sockets = zero.overlay.shutdown().await;
        served.await.unwrap().expect("it gets to the end");

        // The other node has no other task for its clients.
        let between = [0, 1].map(knock);
        let requested = send_dns_query(&containers[0], &dns_query("web.", RecordType::A));
        let zero = Machine::start_in(&zero.ca, 0, zero.directory.clone(), sockets);
        zero.join(&table).await;
        for mut stream in between {
            tokio::task::spawn_blocking(move || greeting(&mut stream).unwrap()).await.unwrap();
        }
        assert!(requested.recv(&mut [0; 512]).unwrap() > 12, "more than the header of an answer");
        machines.push(zero);
        purge(machines).await;
    });
}

#[test]
fn an_exited_container_does_not_answer_for_the_next_task_at_its_address() {
    on_a_host(|_| async {
        let (machines, containers) = cluster(2).await;
        let attach = async |node: usize, name: &str, address| {
            let attach = AttachRequest {
                sandbox: name.into(),
                networks: vec![(net(), address)],
                upstreams: Vec::new(),
            };
            let container = Netns::open(&machines[node].overlay.attach(attach).await.unwrap()).unwrap();
            serve(&container, name);
            container
        };
        let who = |from: &Netns| greeting(&mut dial(from, task(0)).unwrap()).unwrap();
        serve(&containers[0], "c0");
        assert!(who(&containers[1]).starts_with("c0"));

        // The container is retained after it exits, and its address is reassigned to another task on the same node.
        machines[0].overlay.retire_sandbox("c0", vec![(net(), task(0))]).await.unwrap();
        assert_eq!(
            machines[0].overlay.pinned_sandboxes().unwrap(),
            ["c0"],
            "what it has said last may be under way"
        );
        attach(0, "b0", task(0)).await;
        machines[0].overlay.repair().await.unwrap();
        assert!(who(&containers[1]).starts_with("b0"));

        // Then the address goes to a task on another node. Tasks that stay on this node reach that one.
        machines[0].overlay.retire_sandbox("b0", vec![(net(), task(0))]).await.unwrap();
        let mut moved = table(2);
        moved.generation = 2;
        moved.endpoints[0].node = id(1);
        let neighbor = Ipv4Addr::new(10, 50, 0, 20);
        moved.endpoints.push(Endpoint { address: neighbor, ..table(2).endpoints[0].clone() });
        apply_everywhere(&machines, &moved).await;
        let neighbor = attach(0, "neighbour", neighbor).await;
        attach(1, "a0", task(0)).await;
        assert!(who(&neighbor).starts_with("a0"));
        assert_eq!(machines[0].overlay.pinned_sandboxes().unwrap(), ["neighbour"]);

        // The namespace of a container that is no longer in the table is removed after a short delay, even if an
        // earlier daemon created it.
        let [zero, one] = <[Machine; 2]>::try_from(machines).ok().unwrap();
        let zero = zero.restart().await;
        moved.generation = 3;
        zero.overlay.apply(moved.clone()).await.unwrap();
        zero.overlay.retire_sandbox("neighbour", vec![(net(), [10, 50, 0, 20].into())]).await.unwrap();
        assert_eq!(zero.overlay.pinned_sandboxes().unwrap(), ["neighbour"]);
        moved.generation = 4;
        moved.endpoints.pop();
        zero.overlay.apply(moved).await.unwrap();
        eventually("it is taken away", async || zero.overlay.pinned_sandboxes().unwrap().is_empty()).await;
        purge(vec![zero, one]).await;
    });
}

/// The longest gap between responses to datagrams sent every 2 ms, until `stop`.
fn longest_pause(from: &Netns, to: Ipv4Addr, stop: Arc<AtomicBool>) -> std::thread::JoinHandle<Duration> {
    let socket = from.run(|| UdpSocket::bind("0.0.0.0:0").unwrap()).unwrap();
    socket.connect((to, 9000)).unwrap();
    socket.set_read_timeout(Some(Duration::from_millis(2))).unwrap();
    std::thread::spawn(move || {
        let mut last_received = Instant::now();
        let mut longest = Duration::ZERO;
        while !stop.load(Ordering::Relaxed) {
            let _ = socket.send(b"?");
            if socket.recv(&mut [0; 8]).is_ok() {
                longest = longest.max(last_received.elapsed());
                last_received = Instant::now();
            }
        }
        longest.max(last_received.elapsed())
    })
}

#[test]
fn packets_pause_for_half_a_second_at_most_while_a_daemon_restarts() {
    on_a_host(|_| async {
        let (mut machines, containers) = cluster(2).await;
        let echo = containers[1].run(|| UdpSocket::bind("0.0.0.0:9000").unwrap()).unwrap();
        std::thread::spawn(move || {
            let mut buffer = [0; 8];
            while let Ok((length, from)) = echo.recv_from(&mut buffer) {
                let _ = echo.send_to(&buffer[..length], from);
            }
        });
        let mut pauses = vec![];
        for _ in 0..6 {
            let stop = Arc::new(AtomicBool::new(false));
            let watch = longest_pause(&containers[0], task(1), stop.clone());
            let machine = machines.remove(0).restart().await;
            machine.join(&table(2)).await;
            machine.connected(1).await;
            machines.push(machine);
            eventually("packets go through", async || ping(&containers[0], task(1))).await;
            stop.store(true, Ordering::Relaxed);
            pauses.push(watch.join().unwrap());
        }
        pauses.sort();
        println!("pauses while a daemon restarts: {pauses:?}");
        // The fourth of six, because other load on the machine may lengthen some.
        assert!(pauses[3] <= Duration::from_millis(500), "{pauses:?}");
        purge(machines).await;
    });
}

/// How long endpoints are changed, in seconds: `CHURN_SECONDS`, by default 3.
fn churn_seconds() -> u64 {
    seconds("CHURN_SECONDS", 3)
}

fn seconds(variable: &str, default_seconds: u64) -> u64 {
    std::env::var(variable).ok().and_then(|text| text.parse().ok()).unwrap_or(default_seconds)
}

/// The size of a network's state in the kernel.
#[derive(Debug, PartialEq, Eq)]
struct Traces {
    links: usize,
    /// The addresses of the loopback.
    addresses: usize,
    routes: usize,
    filter: FilterSize,
}

async fn traces(inside: &Netns) -> Traces {
    let links = Links::open(inside).unwrap();
    let nft = Nft::open(inside).unwrap();
    assert_eq!(nft.tables().unwrap(), [(Family::Ip, "rswarm".to_owned())]);
    Traces {
        links: links.list().await.unwrap().len(),
        addresses: links.addresses("lo").await.unwrap().len(),
        routes: links.routes(false, None).await.unwrap().len(),
        filter: nft.size().unwrap(),
    }
}

#[test]
fn endpoints_that_change_all_the_time_leave_no_stale_backend_and_nothing_else() {
    on_a_host(|_| async {
        let (machines, containers) = cluster(2).await;
        serve(&containers[0], "zero");
        serve(&containers[1], "one");
        // Another service on the other node, whose endpoints change in every iteration.
        let others = |round: u64| {
            let address = |n: u64| Ipv4Addr::new(10, 50, 0, 110 + ((round + n) % 100) as u8);
            let endpoint = |n| Endpoint {
                names: vec![format!("other.{}", round + n)],
                service: Some("other".into()),
                ..Endpoint::new(net(), address(n), id(1))
            };
            let service = Service {
                name: "other".into(),
                vip: Some(Ipv4Addr::new(10, 50, 0, 101)),
                client_affinity: false,
                backends: (0..10).map(address).collect(),
                ..table(2).services[0].clone()
            };
            ((0..10).map(endpoint).collect::<Vec<_>>(), service)
        };
        let inside = {
            let pins = machines[0].directory.list();
            Netns::open(pins.iter().find(|pin| pin.ends_with("networks/000050")).unwrap()).unwrap()
        };
        // Closed connections are forgotten after a second, not after two minutes.
        let quick = ["time_wait", "close", "close_wait", "last_ack", "fin_wait"]
            .map(|state| format!("net/netfilter/nf_conntrack_tcp_timeout_{state}"));
        inside.set_sysctls(&quick.each_ref().map(|key| (key.as_str(), "1"))).unwrap();
        let before = traces(&inside).await;
        assert!(before.filter.rules > 0 && before.filter.elements > 0, "{before:?}");
        let lasting = Duration::from_secs(churn_seconds());
        // The task that serves the address, and since when.
        let served = Arc::new(Mutex::new((0u8, Instant::now())));
        let stop = Arc::new(AtomicBool::new(false));
        let caller = std::thread::spawn({
            let from = containers[0].clone();
            let served = served.clone();
            let stop = stop.clone();
            move || {
                let mut calls = 0;
                let mut failed = 0;
                let mut stale = 0;
                while !stop.load(Ordering::Relaxed) {
                    let (wanted, since) = *served.lock().unwrap();
                    let settled = since.elapsed() > Duration::from_secs(1);
                    calls += 1;
                    match dial(&from, VIP).and_then(|mut stream| greeting(&mut stream)) {
                        Ok(who) => {
                            let other = !who.starts_with(["zero", "one"][usize::from(wanted)]);
                            let same = *served.lock().unwrap() == (wanted, since);
                            stale += u32::from(settled && same && other);
                        }
                        Err(error) => {
                            println!("{error}, {:?} after a change", since.elapsed());
                            failed += 1;
                        }
                    }
                }
                (calls, failed, stale)
            }
        });
        // The sender does not wait for the overlay, so tables sent in the meantime are coalesced.
        let (table_sender, mut output) = tokio::sync::watch::channel(table(2));
        let teller = tokio::spawn({
            let served = served.clone();
            async move {
                let begun = Instant::now();
                let mut ticks = tokio::time::interval(Duration::from_millis(1000 / CHANGES));
                let mut changes = 0;
                while begun.elapsed() < lasting {
                    ticks.tick().await;
                    changes += 1;
                    let serving = (begun.elapsed().as_millis() / 1500 % 2) as u8;
                    let mut next = table(2);
                    next.generation = 1 + changes;
                    next.services[0].backends = vec![task(serving)];
                    next.services[0].draining = vec![task(1 - serving)];
                    let (endpoints, service) = others(changes);
                    next.endpoints.extend(endpoints);
                    next.services.push(service);
                    table_sender.send_replace(next);
                    let mut served = served.lock().unwrap();
                    if served.0 != serving {
                        *served = (serving, Instant::now());
                    }
                }
                (changes, begun.elapsed())
            }
        });
        let mut applied = 0;
        let mut slowest = Duration::ZERO;
        while output.changed().await.is_ok() {
            let next = output.borrow_and_update().clone();
            let begun = Instant::now();
            machines[0].overlay.apply(next).await.unwrap();
            applied += 1;
            slowest = slowest.max(begun.elapsed());
        }
        let (changes, took) = teller.await.unwrap();
        stop.store(true, Ordering::Relaxed);
        let (calls, failed, stale) = caller.join().unwrap();
        println!(
            "{changes} changes in {took:?}, put in force in {applied} steps of {slowest:?} at most; \
             {calls} connections, {failed} failed, {stale} to a stale task"
        );
        assert!(changes >= CHANGES * churn_seconds() * 9 / 10, "only {changes} changes in {took:?}");
        assert!(calls > 20, "only {calls} connections");
        assert_eq!((failed, stale), (0, 0), "of {calls}");
        let last = Table { generation: 2 + changes, ..table(2) };
        machines[0].overlay.apply(last).await.unwrap();
        assert_eq!(traces(&inside).await, before);
        let tracked = conntrack::Conntrack::open(&inside).unwrap();
        let all = tracked.list().unwrap();
        let is_led_here = |connection: &conntrack::Connection| {
            [task(0), task(1)].map(IpAddr::V4).contains(&connection.reply.source)
        };
        assert!(all.iter().all(is_led_here), "{:?}", all.iter().find(|connection| !is_led_here(connection)));
        println!("{} tracked connections are left at the end", all.len());
        eventually("nothing is tracked any more", async || tracked.list().unwrap().is_empty()).await;
        purge(machines).await;
    });
}

/// How long a connection is kept, in seconds: `LASTING_SECONDS`, by default 3.
fn lasting_seconds() -> u64 {
    seconds("LASTING_SECONDS", 3)
}

#[test]
fn a_connection_lasts_with_traffic_and_with_pauses() {
    on_a_host(|_| async {
        let (machines, containers) = cluster(2).await;
        serve(&containers[1], "one");
        let lasting = Duration::from_secs(lasting_seconds());
        let talks = {
            let from = containers[0].clone();
            move |pause: Duration| {
                let mut stream = dial(&from, task(1)).unwrap();
                assert!(greeting(&mut stream).unwrap().starts_with("one"));
                let begun = Instant::now();
                while begun.elapsed() < lasting {
                    echo(&mut stream, 100_000);
                    std::thread::sleep(pause);
                }
                echo(&mut stream, 100_000);
            }
        };
        // No pauses, short pauses, and one pause for the whole duration.
        let pauses = [Duration::ZERO, Duration::from_millis(700), lasting];
        let all = pauses.map(|pause| {
            std::thread::spawn({
                let talks = talks.clone();
                move || talks(pause)
            })
        });
        for client_thread in all {
            tokio::task::spawn_blocking(move || client_thread.join().unwrap()).await.unwrap();
        }
        for machine in &machines {
            let status = machine.overlay.status().await.unwrap();
            assert!(status.peers.iter().all(|peer| peer.connected && !peer.suspect), "{:?}", status.peers);
        }
        purge(machines).await;
    });
}
