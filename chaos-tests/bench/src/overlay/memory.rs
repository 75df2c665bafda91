//! The memory that a node needs for each peer and each endpoint.

use super::topology::{self, TestCa};
use crate::figure::{Figure, Samples, Stat};
use anyhow::{Context, Result};
use rswarm_chaos::process;
use rswarm_netoverlay::decide::forward::Routes;
use rswarm_netoverlay::peer::Mesh;
use rswarm_netoverlay::table::{self, Table};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

/// The number of meshes, which all connect to each other.
const MESHES: usize = 9;
/// The number of endpoints in the large table.
const ENDPOINTS: u32 = 20_000;
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

/// Measures both, with meshes over the loopback device of a new namespace.
pub fn run() -> Result<Vec<Figure>> {
    let machine = topology::Machine::new()?;
    let peer = machine.block_on(per_peer())??;
    let endpoints = per_1000_endpoints()?;
    let make_figure = |metric, description, value: f64| {
        Figure::new(metric, description, Stat::Max, &[value].into_iter().collect::<Samples>(), "kB")
    };
    Ok([
        make_figure("overlay.memory.per_peer_kb", "memory for each connected peer", peer),
        make_figure(
            "overlay.memory.per_1000_endpoints_kb",
            "memory for each 1000 endpoints of the table",
            endpoints,
        ),
    ]
    .into_iter()
    .flatten()
    .collect())
}

fn private_kb() -> Result<f64> {
    Ok(process::usage(std::process::id().cast_signed())?.private_bytes as f64 / 1000.0)
}

async fn per_peer() -> Result<f64> {
    let test_ca = TestCa::new()?;
    let mut meshes = Vec::new();
    for number in 0..MESHES {
        let config = test_ca.mesh(&topology::id(number), (Ipv4Addr::LOCALHOST, 0).into())?;
        meshes.push(Mesh::start(config)?);
    }
    let before = private_kb()?;
    let nodes = meshes
        .iter()
        .enumerate()
        .map(|(number, (mesh, ..))| table::Node { id: topology::id(number), underlay: mesh.listen() });
    let table = Table { generation: 1, nodes: nodes.collect(), ..Table::default() };
    for (number, (mesh, ..)) in meshes.iter().enumerate() {
        mesh.set_routes(Routes::new(&table, &topology::id(number)));
    }
    let deadline = Instant::now() + WAIT_TIMEOUT;
    for (mesh, ..) in &meshes {
        while mesh.status().await.iter().filter(|peer| peer.connected).count() < MESHES - 1 {
            anyhow::ensure!(Instant::now() < deadline, "timed out waiting for the meshes to connect");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
    let after = private_kb()?;
    Ok((after - before) / (MESHES * (MESHES - 1)) as f64)
}

fn per_1000_endpoints() -> Result<f64> {
    let before = private_kb()?;
    let network = table::NetworkId::new(1).context("the network ID does not fit in 24 bits")?;
    let endpoints = (0..ENDPOINTS).map(|number| table::Endpoint {
        names: vec![format!("web.{number}")],
        ..table::Endpoint::new(network, 0x0a00_0100 + number, topology::id(number as usize % 2))
    });
    let table = Table {
        generation: 1,
        nodes: (0..2)
            .map(|number| table::Node { id: topology::id(number), underlay: ([10, 0, 0, 1], 1).into() })
            .collect(),
        networks: vec![table::Network::new(network, [10, 0, 0, 0], 8)],
        endpoints: endpoints.collect(),
        ..Table::default()
    };
    let routes = Routes::new(&table, &topology::id(0));
    let names = rswarm_netoverlay::decide::names::NameTable::new(&table);
    let after = private_kb()?;
    drop((table, routes, names));
    Ok((after - before) / f64::from(ENDPOINTS) * 1000.0)
}
