//! A published port with a local task, beside a kernel DNAT rule and a server on the node's own network.
//!
//! The same server listens in the task's network namespace, in a namespace behind a veth and a DNAT rule (as with
//! Docker), and in the node's namespace. Clients connect from outside the node, and the three paths take turns in
//! each trial. Clients and server have one thread each, and share the CPUs with the daemon.

mod traffic;

use crate::figure::Stat::Median;
use crate::figure::{Figure, Samples, figures};
use crate::testbed::Testbed;
use crate::{demo_service, ingress_port, log_progress};
use anyhow::{Context, Result};
use rswarm_netoverlay::device::conntrack::TCP;
use rswarm_netoverlay::device::link::{Links, Route};
use rswarm_netoverlay::device::netns::Netns;
use rswarm_netoverlay::device::nft::{
    Base, Chain, ChainKind, Family, Field, Hook, Nft, Rule, Statement, Table, Target, Value, priority,
};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use traffic::{Load, Server};

pub const NODES: u8 = 1;

const SERVER_PORT: u16 = 9000;
const PUBLISHED_PORT: u16 = 9001;
const DNAT_PORT: u16 = 9002;
/// The ends of the veth behind the DNAT rule: the node's, and the server's.
const VETH_ADDRESSES: [Ipv4Addr; 2] = [Ipv4Addr::new(192, 0, 2, 0), Ipv4Addr::new(192, 0, 2, 1)];

/// A figure's name and description.
type Label = (&'static str, &'static str);

/// Each load with its unit, and the labels of its rate and of its ratios to DNAT and the host network.
const LOADS: [(Load, &str, [Label; 3]); 3] = [
    (
        Load::Bulk,
        "Gbit/s",
        [
            ("ports.throughput_gbps", "one stream through a published port"),
            ("ports.throughput_vs_dnat", "that throughput, compared with DNAT"),
            ("ports.throughput_vs_host", "that throughput, compared with the host network"),
        ],
    ),
    (
        Load::Requests,
        "1/s",
        [
            ("ports.requests_per_s", "keep-alive requests for 1 KiB, on 64 connections"),
            ("ports.requests_vs_dnat", "those requests, compared with DNAT"),
            ("ports.requests_vs_host", "those requests, compared with the host network"),
        ],
    ),
    (
        Load::Connections,
        "1/s",
        [
            ("ports.connections_per_s", "new connections with one request, 64 at a time"),
            ("ports.connections_vs_dnat", "those connections, compared with DNAT"),
            ("ports.connections_vs_host", "those connections, compared with the host network"),
        ],
    ),
];

pub async fn run(testbed: &Testbed, trials: usize) -> Result<Vec<Figure>> {
    let name = &testbed.names()[0];
    let mut spec = demo_service("ports", 1);
    spec.endpoint.ports.push(ingress_port(PUBLISHED_PORT, SERVER_PORT));
    testbed.create(name, &spec).await?;
    testbed.wait_for_replicas(name, &spec.name, 1).await?;
    let containers = testbed.with_lab(name, |lab, _| lab.containers()).await?;
    let netns_of = |pid: i32| Netns::open(Path::new(&format!("/proc/{pid}/ns/net")));
    let task = netns_of(*containers.values().next().context("the task has no process")?)?;
    let node = netns_of(testbed.daemon_pid(name)?)?;
    let address = testbed.address(name)?;
    let translated = create_dnat_target(&node).await.context("cannot set up DNAT")?;

    let listen = |netns: &Netns| Ok(netns.run(|| TcpListener::bind((Ipv4Addr::UNSPECIFIED, SERVER_PORT)))??);
    let _server = Server::start([&task, &translated, &node].into_iter().map(listen).collect::<Result<_>>()?)?;
    let paths = [PUBLISHED_PORT, DNAT_PORT, SERVER_PORT].map(|port| SocketAddr::from((address, port)));
    for path in paths {
        traffic::wait_until_served(path).await?;
    }

    let mut results = Vec::new();
    for (load, unit, [rate, vs_dnat, vs_host]) in LOADS {
        let [mut rates, mut to_dnat, mut to_host]: [Samples; 3] = Default::default();
        for trial in 1..=trials {
            let measure = move || paths.map(|path| traffic::measure(load, path));
            let [published, dnat, host] = tokio::task::spawn_blocking(measure).await?;
            let published = published?;
            let dnat = dnat?;
            let host = host?;
            log_progress(&format!(
                "{load:?}, {trial} of {trials}: published {published:.1}, DNAT {dnat:.1}, host {host:.1} {unit}"
            ));
            rates.push(published);
            to_dnat.push(published / dnat);
            to_host.push(published / host);
        }
        results.extend(figures([
            (rate.0, rate.1, Median, &rates, unit, ""),
            (vs_dnat.0, vs_dnat.1, Median, &to_dnat, "ratio", ""),
            (vs_host.0, vs_host.1, Median, &to_host, "ratio", ""),
        ]));
    }
    Ok(results)
}

/// Creates a namespace to which the node forwards [`DNAT_PORT`].
async fn create_dnat_target(node: &Netns) -> Result<Netns> {
    const LINK: &str = "dnat0";
    let target = Netns::anonymous()?;
    let node_links = Links::open(node)?;
    let target_links = Links::open(&target)?;
    let [gateway, server] = VETH_ADDRESSES.map(IpAddr::V4);
    node.set_sysctls(&[("net/ipv4/ip_forward", "1")])?;
    node_links.ensure_veth(LINK, 1500, LINK, &target_links).await?;
    for (links, address) in [(&node_links, gateway), (&target_links, server)] {
        links.ensure_address(LINK, address, 31).await?;
        links.set_up(LINK).await?;
    }
    target_links.ensure_route(&Route::default_via(gateway)).await?;
    let rule = Rule(vec![
        Statement::Is(Field::Protocol, Value::Byte(TCP)),
        Statement::Is(Field::DestinationPort, Value::Port(DNAT_PORT)),
        Statement::Dnat(Target::One(server, Some(SERVER_PORT))),
    ]);
    let mut table = Table::new(Family::Ip, "bench");
    let base = Base::new(ChainKind::Nat, Hook::Prerouting, priority::DSTNAT);
    table.chains.push(Chain::base("translate", base, vec![rule]));
    Nft::open(node)?.ensure_table(&table)?;
    Ok(target)
}
