//! The effect on clients when a backend's node vanishes silently: three backends on three nodes, 200 new
//! connections a second, first by the virtual IP and then by a published port.

use super::flow::{self, ConnectionResults};
use super::topology::{self, Machine, NetnsPins, Node, TestCa};
use crate::figure::{Figure, Samples, Stat};
use crate::log_progress;
use anyhow::{Context, Result};
use rswarm_netoverlay::device::netns::Netns;
use rswarm_netoverlay::table::{Backend, Protocol, PublishedPort, Service, Table};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The client's node, and one for each backend.
const NODES: usize = 4;
/// The node that vanishes.
const FAILED_NODE: usize = 2;
const CONNECT_INTERVAL: Duration = Duration::from_millis(5);
const TRIAL_DURATION: Duration = Duration::from_secs(10);
const VIP: Ipv4Addr = Ipv4Addr::new(10, 50, 0, 100);
const PORT: u16 = 8080;
const TARGET_PORT: u16 = 80;

fn underlay(machine: usize) -> Ipv4Addr {
    Ipv4Addr::new(172, 31, 0, 1 + machine as u8)
}

/// Nodes at one switch, and a client that is not a node.
struct Testbed {
    switch: Machine,
    client: Netns,
    nodes: Vec<Node>,
    containers: Vec<Netns>,
    _pins: NetnsPins,
}

impl Testbed {
    fn build() -> Result<Self> {
        let switch = Machine::new()?;
        switch.with_links(async |links| Ok(links.ensure_bridge("sw").await?))?;
        let connect_port = |peer_netns: &Netns, number: usize| {
            let port = format!("p{number}");
            let address = Some((underlay(number), 24));
            topology::connect_veth(
                &switch,
                (&switch.netns, &port, None),
                (peer_netns, "eth0", address),
                1500,
            )?;
            switch.with_links(async move |links| Ok(links.set_bridge(&port, "sw").await?))
        };
        let pins = NetnsPins::new()?;
        let test_ca = TestCa::new()?;
        let table = table()?;
        let mut nodes = Vec::new();
        let mut containers = Vec::new();
        for number in 0..NODES {
            let machine = Machine::new()?;
            connect_port(&machine.netns, number)?;
            let node = Node::start(machine, &test_ca, &topology::id(number), underlay(number), &pins)?;
            containers.push(node.attach(
                &table,
                &format!("c{number}"),
                topology::container_address(number),
            )?);
            nodes.push(node);
        }
        let client = topology::new_netns()?;
        connect_port(&client, NODES)?;
        nodes.iter().try_for_each(|node| node.wait_for_peers(NODES - 1))?;
        Ok(Self { switch, client, nodes, containers, _pins: pins })
    }

    /// Brings the failing node's switch port up or down.
    async fn set_link_state(&self, is_up: bool) -> Result<()> {
        let links = rswarm_netoverlay::device::link::Links::open(&self.switch.netns)?;
        let port = format!("p{FAILED_NODE}");
        if is_up {
            links.set_up(&port).await?
        } else {
            links.set_down(&port).await?
        }
        Ok(())
    }
}

fn table() -> Result<Table> {
    let underlays: Vec<Ipv4Addr> = (0..NODES).map(underlay).collect();
    let mut table = topology::table(&underlays)?;
    let network = table.networks[0].id;
    table.services.push(Service {
        backends: (1..NODES).map(topology::container_address).collect(),
        ..Service::new(network, "web", VIP)
    });
    table.ports.push(PublishedPort {
        port: PORT,
        protocol: Protocol::Tcp,
        service: "web".into(),
        network,
        target_port: TARGET_PORT,
        target_overrides: Default::default(),
        proxy_protocol: false,
        client_affinity: false,
        split: None,
        backends: (1..NODES)
            .map(|n| Backend { node: topology::id(n), address: topology::container_address(n) })
            .collect(),
        host_ip: None,
    });
    Ok(table)
}

/// Disconnects a node `rounds` times each for the virtual IP and the published port.
pub fn run(rounds: usize, interrupted: &AtomicBool) -> Result<Vec<Figure>> {
    let testbed = Testbed::build().context("cannot set up four machines")?;
    let backends: Result<Vec<_>> = testbed.containers[1..]
        .iter()
        .map(|container| flow::serve_greetings(container, TARGET_PORT))
        .collect();
    let backends = backends?;
    let paths: [(&str, &Netns, SocketAddr); 2] = [
        ("virtual IP", &testbed.containers[0], (VIP, TARGET_PORT).into()),
        ("published port", &testbed.client, (underlay(0), PORT).into()),
    ];
    let mut results = [(Samples::default(), Samples::default()), (Samples::default(), Samples::default())];
    for round in 0..rounds {
        for ((name, from, to), results) in paths.iter().zip(&mut results) {
            anyhow::ensure!(!interrupted.load(Ordering::Relaxed), "interrupted");
            let ConnectionResults { failed, took } = flow::connect_repeatedly(
                from,
                *to,
                CONNECT_INTERVAL,
                TRIAL_DURATION,
                testbed.set_link_state(false),
            )?;
            let attempts = failed + took.len();
            let took: Samples = took.into_iter().collect();
            let worst = took.percentile(100).context("no connection succeeded")?;
            log_progress(&format!(
                "overlay loss {}/{rounds} by {name}: {failed} of {attempts} failed, the slowest took {worst:.0} ms",
                round + 1
            ));
            results.0.push(failed as f64);
            results.1.push(worst);
            testbed.switch.block_on(testbed.set_link_state(true))??;
            testbed.nodes.iter().try_for_each(|node| node.wait_for_peers(NODES - 1))?;
        }
    }
    backends.into_iter().for_each(tokio::runtime::Runtime::shutdown_background);
    let [vip, port] = &results;
    let failed = |metric, description, samples| {
        Figure::new(metric, description, Stat::Sum, samples, "count").map(|figure| figure.target("<=0"))
    };
    let worst = |metric, description, samples| Figure::new(metric, description, Stat::Max, samples, "ms");
    let figures = [
        failed("overlay.vip_loss.failed", "failed connections to a virtual IP during a node failure", &vip.0),
        worst("overlay.vip_loss.worst_ms", "the slowest connection", &vip.1).map(|f| f.target("<=1100")),
        failed(
            "overlay.port_loss.failed",
            "failed connections to a published port during a node failure",
            &port.0,
        ),
        worst("overlay.port_loss.worst_ms", "the slowest connection", &port.1).map(|f| f.target("<=250")),
    ];
    Ok(figures.into_iter().flatten().collect())
}
