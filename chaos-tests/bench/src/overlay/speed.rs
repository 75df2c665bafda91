//! Throughput and CPU time of the same traffic over a plain route, the kernel's unencrypted VXLAN as Docker uses it
//! (a bridge on each machine), the overlay, and `wireguard-go` if it is installed.

use super::flow::{Conditions, Endpoints};
use super::lossy_link::LossyLink;
use super::offload;
use super::scenarios::{self, Pinned, StreamResult};
use super::topology::{self, Machine, NetnsPins, Node, TestCa};
use super::wireguard::{self, Tunnel};
use crate::figure::{Figure, Samples, Stat};
use crate::log_progress;
use anyhow::{Context, Result};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use nix::unistd::Pid;
use rswarm_chaos::lab::Link;
use rswarm_chaos::process;
use rswarm_netoverlay::device::netns::Netns;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// How long one stream is measured.
const BULK_DURATION: Duration = Duration::from_millis(1500);
/// How long a stream flows before it is measured.
const WARM_UP: Duration = Duration::from_millis(300);
/// How long requests are sent.
const REQUEST_DURATION: Duration = Duration::from_millis(700);
const VXLAN_MTU: u32 = 1450;

/// The networks that are compared, in the order of the first round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NetworkKind {
    Route,
    Vxlan,
    Overlay,
    Wireguard,
}

impl NetworkKind {
    const ALL: [Self; 4] = [Self::Route, Self::Vxlan, Self::Overlay, Self::Wireguard];

    fn name(self) -> &'static str {
        match self {
            Self::Route => "plain route",
            Self::Vxlan => "VXLAN, plain text",
            Self::Overlay => "rswarm, encrypted",
            Self::Wireguard => "wireguard-go",
        }
    }
}

/// The results of one network.
#[derive(Default)]
struct Measurements {
    mbit: Samples,
    cpu_s_per_gb: Samples,
    p50_us: Samples,
}

/// Two nodes and what runs between them.
struct Overlay {
    endpoints: Endpoints,
    /// The threads that carry the packets, the sender's node first.
    data_threads: [Pid; 2],
    nodes: [Node; 2],
}

impl Overlay {
    /// Starts a node on each of two connected machines.
    fn start([one, two]: [Machine; 2], pins: &NetnsPins) -> Result<Self> {
        let test_ca = TestCa::new()?;
        let table = topology::table(&[underlay_address(0), underlay_address(1)])?;
        let start = |machine, number| {
            Node::start(machine, &test_ca, &topology::id(number), underlay_address(number), pins)
        };
        let (first, first_thread) = scenarios::with_data_thread(|| start(one, 0))?;
        let (second, second_thread) = scenarios::with_data_thread(|| start(two, 1))?;
        let nodes = [first, second];
        let from = nodes[0].attach(&table, "c0", topology::container_address(0))?;
        let to = nodes[1].attach(&table, "c1", topology::container_address(1))?;
        nodes.iter().try_for_each(|node| node.wait_for_peers(1))?;
        let endpoints = Endpoints { from, to, address: topology::container_address(1) };
        Ok(Self { endpoints, data_threads: [first_thread, second_thread], nodes })
    }
}

/// Two connected machines, and on each a container for each network.
struct Testbed {
    /// In the order of [`NetworkKind::ALL`]; the last may be missing.
    endpoints: Vec<Endpoints>,
    data_threads: [Pid; 2],
    tunnel: Option<Tunnel>,
    _nodes: [Node; 2],
    _lossy_link: Option<LossyLink>,
}

fn underlay_address(machine: usize) -> Ipv4Addr {
    Ipv4Addr::new(172, 30, 0, 1 + machine as u8)
}

impl Testbed {
    /// A testbed whose links have the faults of `link`. It must be dropped before `pins`.
    fn build(link: Link, pins: &NetnsPins) -> Result<Self> {
        let (machines, emulated) = joined_machines(link)?;
        let route = set_up_routing(&machines).context("plain route")?;
        let vxlan = set_up_vxlan(&machines).context("VXLAN")?;
        let has_tunnel = link.is_healthy() && wireguard::is_installed();
        let tunnel = has_tunnel.then(|| Tunnel::build(&machines, underlay_address));
        let (tunnel, tunnel_endpoints) = tunnel.transpose().context("wireguard-go")?.unzip();

        let overlay = Overlay::start(machines, pins).context("the overlay")?;
        Ok(Self {
            endpoints: [route, vxlan, overlay.endpoints].into_iter().chain(tunnel_endpoints).collect(),
            data_threads: overlay.data_threads,
            tunnel,
            _nodes: overlay.nodes,
            _lossy_link: emulated,
        })
    }

    /// The CPU seconds used so far by this process (both ends of the traffic), by the kernel's packet processing
    /// threads, and by the `wireguard-go` processes.
    fn cpu_time(&self) -> Result<f64> {
        let usage = getrusage(UsageWho::RUSAGE_SELF).context("cannot get the CPU time")?;
        let process_secs = (usage.user_time() + usage.system_time()).num_microseconds() as f64 / 1e6;
        let ticks = nix::unistd::sysconf(nix::unistd::SysconfVar::CLK_TCK)?.unwrap_or(100);
        let other_ticks =
            self.tunnel.as_ref().map_or(Ok(0), Tunnel::ticks)? + process::soft_interrupt_ticks();
        Ok(process_secs + other_ticks as f64 / ticks as f64)
    }

    /// The throughput and CPU cost of one stream over a network.
    fn stream(&self, kind: NetworkKind, conditions: &Conditions) -> Result<StreamResult> {
        let endpoints = &self.endpoints[kind as usize];
        let data_threads: &[Pid] = match kind {
            NetworkKind::Overlay => &self.data_threads,
            NetworkKind::Route | NetworkKind::Vxlan | NetworkKind::Wireguard => &[],
        };
        let _pinned = Pinned::new(data_threads, conditions)?;
        endpoints.send_bulk(WARM_UP, conditions)?;
        let before = self.cpu_time()?;
        let (bytes, elapsed) = endpoints.send_bulk(BULK_DURATION, conditions)?;
        let spent = self.cpu_time()? - before;
        Ok(StreamResult {
            mbit: bytes as f64 * 8e-6 / elapsed.as_secs_f64(),
            cpu_s_per_gb: spent / (bytes as f64 / 1e9),
        })
    }

    /// The median round-trip time over a network, in microseconds.
    fn round_trip(&self, kind: NetworkKind) -> Result<f64> {
        let trips: Samples =
            self.endpoints[kind as usize].round_trips(REQUEST_DURATION)?.into_iter().collect();
        trips.median().context("no response was received")
    }
}

/// Two connected machines, and the userspace link between them if a veth pair is not enough.
fn joined_machines(link: Link) -> Result<([Machine; 2], Option<LossyLink>)> {
    let machines = [Machine::new()?, Machine::new()?];
    if !link.is_healthy() {
        let emulated = LossyLink::connect(&machines, [0, 1].map(underlay_address), link)?;
        return Ok((machines, Some(emulated)));
    }
    let [first, second] = &machines;
    let at = |number| Some((underlay_address(number), 24));
    topology::connect_veth(
        first,
        (&first.netns, "w0", at(0)),
        (&second.netns, "w0", at(1)),
        topology::LINK_MTU,
    )?;
    machines.iter().try_for_each(|machine| offload::disable_segmentation(&machine.netns, "w0"))?;
    Ok((machines, None))
}

/// A container behind each machine, which routes its packets.
fn set_up_routing(machines: &[Machine; 2]) -> Result<Endpoints> {
    let containers = [topology::new_netns()?, topology::new_netns()?];
    let address = |machine: usize, last| Ipv4Addr::new(10, 10, machine as u8, last);
    for (number, (machine, container)) in machines.iter().zip(&containers).enumerate() {
        let local_address = Some((address(number, 1), 24));
        let peer_address = Some((address(number, 2), 24));
        topology::connect_veth(
            machine,
            (&machine.netns, "r0", local_address),
            (container, "eth0", peer_address),
            topology::LINK_MTU,
        )?;
        topology::set_default_route(machine, container, address(number, 1))?;
        topology::set_default_route(machine, &machine.netns, underlay_address(1 - number))?;
    }
    let [from, to] = containers;
    Ok(Endpoints { from, to, address: address(1, 2) })
}

/// A container behind a bridge on each machine, and VXLAN between the bridges.
fn set_up_vxlan(machines: &[Machine; 2]) -> Result<Endpoints> {
    let containers: [Netns; 2] = [topology::new_netns()?, topology::new_netns()?];
    let address = |number: usize| Ipv4Addr::new(10, 20, 0, 1 + number as u8);
    for (number, (machine, container)) in machines.iter().zip(&containers).enumerate() {
        let peer_address = Some((address(number), 24));
        topology::connect_veth(
            machine,
            (&machine.netns, "b0", None),
            (container, "eth0", peer_address),
            VXLAN_MTU,
        )?;
        machine.with_links(async move |links| {
            links.ensure_bridge("br0").await?;
            links.create_vxlan("vx0", 4097, underlay_address(number), underlay_address(1 - number)).await?;
            links.ensure_mtu("vx0", VXLAN_MTU).await?;
            for port in ["b0", "vx0"] {
                links.set_bridge(port, "br0").await?;
                links.set_up(port).await?;
            }
            Ok(())
        })?;
    }
    let [from, to] = containers;
    Ok(Endpoints { from, to, address: address(1) })
}

/// Measures each network `rounds` times, in turn.
pub fn run(rounds: usize, interrupted: &AtomicBool) -> Result<Vec<Figure>> {
    let pins = NetnsPins::new()?;
    let build = |link| Testbed::build(link, &pins).context("cannot set up two machines");
    let testbed = build(Link::default())?;
    let mut results = [(); NetworkKind::ALL.len()].map(|()| Measurements::default());
    let mut scenarios = scenarios::supported()?;
    let own_testbeds = scenarios
        .iter()
        .map(|scenario| (!scenario.link.is_healthy()).then(|| build(scenario.link)).transpose());
    let own_testbeds = own_testbeds.collect::<Result<Vec<_>>>()?;
    let kinds = testbed.endpoints.len();
    for round in 0..rounds {
        for offset in 0..kinds {
            anyhow::ensure!(!interrupted.load(Ordering::Relaxed), "interrupted");
            let kind = NetworkKind::ALL[(round + offset) % kinds];
            let StreamResult { mbit, cpu_s_per_gb } =
                testbed.stream(kind, &Conditions::default()).with_context(|| kind.name())?;
            let p50_us = testbed.round_trip(kind).with_context(|| kind.name())?;
            log_progress(&format!(
                "overlay {}/{rounds} {:18} {mbit:7.0} Mbit/s  {cpu_s_per_gb:6.3} CPU-s/GB  p50 {p50_us:6.1} us",
                round + 1,
                kind.name(),
            ));
            let results = &mut results[kind as usize];
            results.mbit.push(mbit);
            results.cpu_s_per_gb.push(cpu_s_per_gb);
            results.p50_us.push(p50_us);
        }
        for (scenario, own_testbed) in scenarios.iter_mut().zip(&own_testbeds) {
            let testbed = own_testbed.as_ref().unwrap_or(&testbed);
            anyhow::ensure!(!interrupted.load(Ordering::Relaxed), "interrupted");
            let measure = |kind: NetworkKind| {
                let stream = testbed.stream(kind, &scenario.conditions);
                let stream = stream.with_context(|| format!("{}, {}", kind.name(), scenario.name))?;
                log_progress(&format!(
                    "overlay {}/{rounds} {:18} {:7.0} Mbit/s  {:6.3} CPU-s/GB  {}",
                    round + 1,
                    kind.name(),
                    stream.mbit,
                    stream.cpu_s_per_gb,
                    scenario.name
                ));
                anyhow::Ok(stream)
            };
            // None of the networks is always the first one.
            let mut streams = [None; 2];
            for offset in 0..2 {
                let at = (round + offset) % 2;
                streams[at] = Some(measure([NetworkKind::Vxlan, NetworkKind::Overlay][at])?);
            }
            if let [Some(vxlan), Some(overlay)] = streams {
                scenario.push(overlay, vxlan);
            }
        }
    }
    let mut figures = figures(&results);
    figures.extend(scenarios.iter().flat_map(scenarios::Scenario::figures));
    Ok(figures)
}

fn figures([route, vxlan, overlay, tunnel]: &[Measurements; 4]) -> Vec<Figure> {
    let pairwise = |a: &Samples, b: &Samples, combine: fn(f64, f64) -> f64| -> Samples {
        a.iter().zip(b.iter()).map(|(a, b)| combine(a, b)).collect()
    };
    let ratio: fn(f64, f64) -> f64 = |a, b| a / b;
    let median = |metric, description, samples: &Samples, unit| {
        Figure::new(metric, description, Stat::Median, samples, unit)
    };
    let against_vxlan = pairwise(&overlay.mbit, &vxlan.mbit, ratio);
    let against_route = pairwise(&overlay.mbit, &route.mbit, ratio);
    let against_tunnel = pairwise(&overlay.mbit, &tunnel.mbit, ratio);
    let cpu_ratio = pairwise(&overlay.cpu_s_per_gb, &vxlan.cpu_s_per_gb, ratio);
    let added = pairwise(&overlay.p50_us, &vxlan.p50_us, |a, b| a - b);
    [
        median(
            "overlay.tcp1.vs_vxlan",
            "one TCP stream, encrypted / VXLAN in plain text",
            &against_vxlan,
            "x",
        )
        .map(|figure| figure.target(">=0.8")),
        median("overlay.tcp1.vs_route", "one TCP stream, encrypted / plain route", &against_route, "x"),
        median("overlay.tcp1.vs_wireguard_go", "one TCP stream, / wireguard-go", &against_tunnel, "x")
            .map(|figure| figure.target(">=8")),
        median("overlay.cpu.vs_vxlan", "CPU time per GB / VXLAN's", &cpu_ratio, "x")
            .map(|figure| figure.target("<=1.7")),
        median("overlay.rr.added_p50_us", "added round-trip time compared with VXLAN", &added, "us")
            .map(|figure| figure.target("<=60")),
        median("overlay.tcp1_mbit", "one TCP stream over the overlay", &overlay.mbit, "Mbit/s"),
        median("overlay.vxlan.tcp1_mbit", "the same over VXLAN", &vxlan.mbit, "Mbit/s"),
        median("overlay.route.tcp1_mbit", "the same over a plain route", &route.mbit, "Mbit/s"),
        median("overlay.cpu_s_per_gb", "CPU time per GB, overlay", &overlay.cpu_s_per_gb, "s"),
        median("overlay.vxlan.cpu_s_per_gb", "the same over VXLAN", &vxlan.cpu_s_per_gb, "s"),
        median("overlay.route.cpu_s_per_gb", "the same over a plain route", &route.cpu_s_per_gb, "s"),
        median("overlay.rr_p50_us", "round-trip time over the overlay", &overlay.p50_us, "us"),
        median("overlay.vxlan.rr_p50_us", "the same over VXLAN", &vxlan.p50_us, "us"),
        median("overlay.route.rr_p50_us", "the same over a plain route", &route.p50_us, "us"),
        median("overlay.wireguard_go.tcp1_mbit", "one TCP stream over wireguard-go", &tunnel.mbit, "Mbit/s"),
        median("overlay.wireguard_go.cpu_s_per_gb", "its CPU time per GB", &tunnel.cpu_s_per_gb, "s"),
        median("overlay.wireguard_go.rr_p50_us", "round-trip time over wireguard-go", &tunnel.p50_us, "us"),
    ]
    .into_iter()
    .flatten()
    .collect()
}
