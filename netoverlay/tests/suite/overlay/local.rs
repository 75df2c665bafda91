//! The node-local network.

use super::*;

#[test]
fn a_local_sandbox_has_egress_and_reaches_no_other_container() {
    on_a_host(|links| async move {
        serve(links.netns(), "host");
        let machine = Machine::start(&Arc::new(TestCa::new()), 2);
        let first = machine.overlay.attach_local("first").await.unwrap();
        serve(&machine.join(&table(3)).await, "web");
        let second = machine.overlay.attach_local("second").await.unwrap();
        serve(&Netns::open(&second.netns).unwrap(), "second");
        machine.overlay.repair().await.unwrap();

        let inside = Netns::open(&first.netns).unwrap();
        assert!(greeting(&mut dial(&inside, CLIENT).unwrap()).unwrap().starts_with("host"));
        for address in [second.address, task(2)] {
            let connect = || TcpStream::connect_timeout(&(address, 80).into(), Duration::from_millis(200));
            assert!(inside.run(connect).unwrap().is_err(), "{address}");
        }
        assert_eq!(resolve(&inside, "web", RecordType::A), (ResponseCode::ServFail, vec![]));

        drop((first, second));
        eventually("only the task and its network are left", async || machine.directory.list().len() == 2)
            .await;
        purge(vec![machine]).await;
    });
}

#[test]
fn a_restart_removes_local_sandboxes() {
    on_a_host(|_| async move {
        let machine = Machine::start(&Arc::new(TestCa::new()), 2);
        let sandbox = machine.overlay.attach_local("left").await.unwrap();
        machine.overlay.shutdown().await;
        drop(sandbox);
        assert_eq!(machine.directory.list().len(), 2);
        let machine = machine.restart().await;
        eventually("nothing is left", async || machine.directory.list().is_empty()).await;
        purge(vec![machine]).await;
    });
}
