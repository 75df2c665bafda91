//! Named endpoints and ordered slots, as a container sees them.

use crate::sandbox::{Sandbox, TIMEOUT};
use rswarm_netoverlay::device::netns::Netns;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpStream, UdpSocket};
use std::path::Path;

/// The network namespace of the container that has `CLIENT=1` in its environment.
pub fn client_netns(sandbox: &Sandbox) -> Netns {
    let is_client = |pid: &i32| {
        let environment = std::fs::read_to_string(format!("/proc/{pid}/environ")).unwrap_or_default();
        environment.split('\0').any(|it| it == "CLIENT=1")
    };
    let pid = sandbox.processes().into_iter().find(is_client).expect("the client runs");
    Netns::open(Path::new(&format!("/proc/{pid}/ns/net"))).expect("its namespace")
}

/// The last address in the response to an A query (RFC 1035, section 4.1).
pub fn resolve(client: &Netns, name: &str) -> Option<Ipv4Addr> {
    let mut query = vec![0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    query.extend(name.split('.').flat_map(|label| [label.len() as u8].into_iter().chain(label.bytes())));
    query.extend([0, 0, 1, 0, 1]);
    let socket = client.run(|| UdpSocket::bind("0.0.0.0:0")).ok()?.ok()?;
    socket.set_read_timeout(Some(TIMEOUT)).ok()?;
    socket.send_to(&query, "127.0.0.11:53").ok()?;
    let mut reply = [0; 512];
    let length = socket.recv(&mut reply).ok()?;
    reply[..length].last_chunk::<4>().filter(|_| reply[7] > 0).map(|octets| Ipv4Addr::from(*octets))
}

#[test]
fn containers_reach_mapped_ports_and_ordered_slots_by_name() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let service = |line: &str| node.rswarm(&Vec::from_iter(["service"].into_iter().chain(line.split(' '))));
    service("create -q --name client -e CLIENT=1 rswarm/demo").success();
    let endpoints =
        "--endpoint web=8000:80 --endpoint www=cname:web --endpoint old=none --endpoint peers=headless";
    service(&format!("create -q --name web --order slots --slots-from 0 {endpoints} rswarm/demo")).success();
    let client = client_netns(&sandbox);
    let connect = |name: &str, port: u16| {
        let to = (resolve(&client, name).ok_or(ErrorKind::NotFound)?, port).into();
        let stream = client.run(|| TcpStream::connect_timeout(&to, TIMEOUT)).expect("the namespace");
        stream.map(drop).map_err(|error| error.kind())
    };
    node.until("the mapped port accepts connections", |_| connect("web", 8000).is_ok());
    for name in ["web", "www", "web.default", "web.default.svc.cluster.local"] {
        assert_eq!(
            [connect(name, 8000), connect(name, 80)],
            [Ok(()), Err(ErrorKind::ConnectionRefused)],
            "{name}"
        );
    }
    assert_eq!([connect("peers", 80), connect("old", 80)], [Ok(()), Err(ErrorKind::ConnectionRefused)]);

    service("update -q --allow-from (none) web").success();
    node.until("nobody may connect", |_| connect("web", 8000).is_err());
    service("update -q --allow-from *:80 web").success();
    node.until("the namespace may connect", |_| connect("web", 8000).is_ok());

    let address = resolve(&client, "web-0.peers.default.svc").expect("the slot has a name");
    service("update -q --endpoint-rm missing web").rejected(1, &["no endpoint named missing"]);
    service("update -q --force --endpoint-rm web web").success();
    node.until("the name has all ports again", |_| connect("web", 80).is_ok());
    assert_eq!(resolve(&client, "web-0.web"), Some(address));
}
