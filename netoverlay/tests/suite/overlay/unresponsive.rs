//! Nodes that are temporarily or permanently unresponsive.

use rswarm_netoverlay::device::nft::{
    Base, Chain, ChainKind, Field, Hook, Rule, Statement, Table as Filter, Value, Verdict, priority,
};

use super::*;

#[test]
fn an_unresponsive_node_leaves_the_services_and_comes_back() {
    on_a_host(|links| async move {
        let (mut machines, containers) = cluster(2).await;
        serve(&containers[0], "zero");
        serve(&containers[1], "one");
        let from = &containers[0];
        let who = |stream: io::Result<TcpStream>| greeting(&mut stream.unwrap()).unwrap()[..3].to_owned();
        let mut long = dial(from, task(1)).unwrap();
        greeting(&mut long).unwrap();

        // On a busy machine, they may have suspected each other before.
        eventually("nobody is suspect", async || {
            machines[0].overlay.status().await.unwrap().peers.iter().all(|peer| !peer.suspect)
        })
        .await;
        while machines[0].events.try_recv().is_ok() {}
        links.remove_address("lo", underlay(1).into(), 32).await.unwrap();
        for _ in 0..2 {
            let start = Instant::now();
            assert!(visit(0, 10).await.unwrap().starts_with("zero"), "a silent task is passed over");
            assert!(start.elapsed() < Duration::from_secs(1));
        }
        let suspect = |event: &Event| *event == Event::Peer(peer::Event::Suspect(id(1)));
        machines[0].wait_for(suspect).await;
        for _ in 0..10 {
            let start = Instant::now();
            assert_eq!(who(dial(from, VIP)), "zer");
            let took = start.elapsed();
            assert!(took < Duration::from_millis(900), "took {took:?}: a packet was sent to the dead node");
            assert!(visit(0, 10).await.unwrap().starts_with("zero"));
        }

        links.ensure_address("lo", underlay(1).into(), 32).await.unwrap();
        let recovered = |event: &Event| *event == Event::Peer(peer::Event::Recovered(id(1)));
        machines[0].wait_for(recovered).await;
        eventually("both answer again", async || who(dial(from, VIP)) == "one").await;
        echo(&mut long, 1000);
        purge(machines).await;
    });
}

#[test]
fn a_connection_survives_an_outage_and_closes_when_the_managers_mark_the_node_down() {
    on_a_host(|links| async move {
        let (mut machines, containers) = cluster(2).await;
        serve(&containers[0], "zero");
        serve(&containers[1], "one");
        let from = containers[0].clone();
        let try_connect = || {
            let mut stream = dial(&from, VIP).unwrap();
            greeting(&mut stream).unwrap().starts_with("one").then_some(stream)
        };
        let mut stream = (0..20).find_map(|_| try_connect()).expect("every other connection goes there");
        for is_given_up in [false, true] {
            eventually("nobody is suspect", async || {
                machines[0].overlay.status().await.unwrap().peers.iter().all(|peer| !peer.suspect)
            })
            .await;
            while machines[0].events.try_recv().is_ok() {}
            links.remove_address("lo", underlay(1).into(), 32).await.unwrap();
            machines[0].wait_for(|event| *event == Event::Peer(peer::Event::Suspect(id(1)))).await;
            stream.write_all(b"asked in the silence\n").unwrap();
            assert!((0..4).all(|_| try_connect().is_none()), "new ones go elsewhere");
            if is_given_up {
                let mut without = table(2);
                without.generation = 2;
                without.services[0].backends.retain(|one| *one != task(1));
                machines[0].overlay.apply(without).await.unwrap();
            } else {
                links.ensure_address("lo", underlay(1).into(), 32).await.unwrap();
            }
            let (response, back) =
                tokio::task::spawn_blocking(move || (greeting(&mut stream), stream)).await.unwrap();
            stream = back;
            if is_given_up {
                let why = response.expect_err("a node that is gone does not answer").kind();
                assert_eq!(why, io::ErrorKind::ConnectionReset, "and the client hears of it");
            } else {
                assert_eq!(response.unwrap(), "asked in the silence");
            }
        }
        links.ensure_address("lo", underlay(1).into(), 32).await.unwrap();
        purge(machines).await;
    });
}

#[test]
fn a_node_waits_for_packets_in_flight_but_not_from_unresponsive_nodes() {
    on_a_host(|links| async move {
        let (machines, _containers) = cluster(3).await;
        let settled = async |time_limit: Duration| {
            let started = Instant::now();
            machines[0].overlay.wait_for_in_flight(time_limit).await;
            started.elapsed()
        };
        let took = settled(TIMEOUT).await;
        assert!(took < TIMEOUT, "took {took:?}: a mark did not come back");
        // The unresponsive node is abandoned as soon as it becomes suspect, before the timeout.
        links.remove_address("lo", underlay(2).into(), 32).await.unwrap();
        let took = settled(TIMEOUT).await;
        assert!(took < TIMEOUT, "took {took:?}");
        links.ensure_address("lo", underlay(2).into(), 32).await.unwrap();
        purge(machines).await;
    });
}

#[test]
fn a_connection_under_way_to_a_leaving_task_goes_elsewhere_when_its_node_vanishes() {
    on_a_host(|links| async move {
        let (machines, containers) = cluster(2).await;
        serve(&containers[0], "zero");
        links.remove_address("lo", underlay(1).into(), 32).await.unwrap();
        let started = Instant::now();
        let dials = [(); 2].map(|()| {
            let from = containers[0].clone();
            std::thread::spawn(move || greeting(&mut dial(&from, VIP)?))
        });
        let inside = Netns::open(&machines[0].directory.0.path().join("networks").join(net().to_string()));
        let tracked = conntrack::Conntrack::open(&inside.unwrap()).unwrap();
        eventually("one is sent to the node that is gone", async || {
            tracked.list().unwrap().iter().any(|one| one.reply.source == IpAddr::V4(task(1)))
        })
        .await;
        // The managers do not know yet, and let that task leave.
        let mut leaving = table(2);
        leaving.generation = 2;
        leaving.services[0].backends.remove(1);
        leaving.services[0].draining.push(task(1));
        machines[0].overlay.apply(leaving).await.unwrap();
        for dial in dials {
            let greeting = tokio::task::spawn_blocking(move || dial.join().unwrap()).await.unwrap();
            assert!(greeting.unwrap().starts_with("zero"));
        }
        // A SYN is retransmitted after one second, and again after three.
        let took = started.elapsed();
        assert!(took < TIMEOUT, "took {took:?}");
        links.ensure_address("lo", underlay(1).into(), 32).await.unwrap();
        purge(machines).await;
    });
}

#[test]
fn a_node_that_receives_nothing_leaves_the_services_though_it_sends() {
    on_a_host(|_| async {
        let (mut machines, containers) = cluster(2).await;
        serve(&containers[0], "zero");
        serve(&containers[1], "one");
        let who = || greeting(&mut dial(&containers[0], VIP).unwrap()).unwrap()[..3].to_owned();
        eventually("both answer", async || who() == "one").await;
        while machines[0].events.try_recv().is_ok() {}

        let is = |field, node| Statement::Is(field, Value::Address(underlay(node).into()));
        let drop =
            vec![is(Field::IpSource, 0), is(Field::IpDestination, 1), Statement::Verdict(Verdict::Drop)];
        let mut deaf = Filter::new(Family::Ip, "deaf");
        let base = Base::new(ChainKind::Filter, Hook::Input, priority::FILTER);
        deaf.chains.push(Chain::base("in", base, vec![Rule(drop)]));
        let filter = Nft::open(&Netns::current().unwrap()).unwrap();
        filter.ensure_table(&deaf).unwrap();
        machines[0].wait_for(|event| *event == Event::Peer(peer::Event::Suspect(id(1)))).await;
        assert!((0..6).all(|_| who() == "zer"), "nothing new is sent to where it does not arrive");

        filter.remove(Family::Ip, "deaf").unwrap();
        machines[0].wait_for(|event| *event == Event::Peer(peer::Event::Recovered(id(1)))).await;
        eventually("both answer again", async || who() == "one").await;
        purge(machines).await;
    });
}

#[test]
fn a_connection_through_a_published_port_survives_an_outage() {
    on_a_host(|links| async move {
        let (mut machines, containers) = cluster(2).await;
        serve(&containers[1], "one");
        let mut only = table(2);
        only.generation = 2;
        only.ports[0].backends.remove(0);
        apply_everywhere(&machines, &only).await;
        let mut stream = TcpStream::connect((underlay(0), PORT)).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        assert!(greeting(&mut stream).unwrap().starts_with("one"));
        while machines[0].events.try_recv().is_ok() {}

        links.remove_address("lo", underlay(1).into(), 32).await.unwrap();
        machines[0].wait_for(|event| *event == Event::Peer(peer::Event::Suspect(id(1)))).await;
        links.ensure_address("lo", underlay(1).into(), 32).await.unwrap();
        machines[0].wait_for(|event| *event == Event::Peer(peer::Event::Recovered(id(1)))).await;
        // Connections opened while the node was unresponsive finish within this time.
        let until = Instant::now() + Duration::from_secs(2);
        while Instant::now() < until {
            echo(&mut stream, 1000);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        purge(machines).await;
    });
}
