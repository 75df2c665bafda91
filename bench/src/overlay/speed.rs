//! Throughput and CPU time of the same traffic over a plain route, the kernel's unencrypted VXLAN as Docker uses it
//! (a bridge on each machine), the overlay, and `wireguard-go` if it is installed.

use super::flow::{Conditions, Ends};
use super::place::{self, Machine, Node, Pins, TestCa};
use super::poor::LossyLink;
use super::steady::{self, Pinned, Stream};
use super::wire;
use super::wireguard::{self, Tunnel};
use crate::figure::{Figure, Of, Samples};
use crate::note;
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
const BULK: Duration = Duration::from_millis(1500);
/// How long a stream flows before it is measured.
const WARM: Duration = Duration::from_millis(300);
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
    ends: Ends,
    /// The threads that carry the packets, the sender's node first.
    data_threads: [Pid; 2],
    nodes: [Node; 2],
}

impl Overlay {
    /// Starts a node on each of two machines with a wire.
    fn start([one, two]: [Machine; 2], pins: &Pins) -> Result<Self> {
        let authority = TestCa::new()?;
        let table = place::table(&[wire_address(0), wire_address(1)])?;
        let start = |machine, number| {
            Node::start(machine, &authority, &place::id(number), wire_address(number), pins)
        };
        let (first, of_first) = steady::with_data_thread(|| start(one, 0))?;
        let (second, of_second) = steady::with_data_thread(|| start(two, 1))?;
        let nodes = [first, second];
        let from = nodes[0].join(&table, "c0", place::container(0))?;
        let to = nodes[1].join(&table, "c1", place::container(1))?;
        nodes.iter().try_for_each(|node| node.connected(1))?;
        let ends = Ends { from, to, address: place::container(1) };
        Ok(Self { ends, data_threads: [of_first, of_second], nodes })
    }
}

/// Two machines with a wire, and on each a container for each network.
struct Site {
    /// In the order of [`NetworkKind::ALL`]; the last may be missing.
    ends: Vec<Ends>,
    data_threads: [Pid; 2],
    tunnel: Option<Tunnel>,
    _nodes: [Node; 2],
    _poor_wire: Option<LossyLink>,
}

fn wire_address(machine: usize) -> Ipv4Addr {
    Ipv4Addr::new(172, 30, 0, 1 + machine as u8)
}

impl Site {
    /// A site whose links have the faults of `link`. It must be dropped before `pins`.
    fn build(link: Link, pins: &Pins) -> Result<Self> {
        let (machines, wire) = joined_machines(link)?;
        let route = by_route(&machines).context("plain route")?;
        let vxlan = by_vxlan(&machines).context("VXLAN")?;
        let has_tunnel = link.is_whole() && wireguard::is_installed();
        let tunnel = has_tunnel.then(|| Tunnel::build(&machines, wire_address));
        let (tunnel, by_tunnel) = tunnel.transpose().context("wireguard-go")?.unzip();

        let overlay = Overlay::start(machines, pins).context("the overlay")?;
        Ok(Self {
            ends: [route, vxlan, overlay.ends].into_iter().chain(by_tunnel).collect(),
            data_threads: overlay.data_threads,
            tunnel,
            _nodes: overlay.nodes,
            _poor_wire: wire,
        })
    }

    /// The CPU seconds used so far by this process (both ends of the traffic), by the kernel's packet processing
    /// threads, and by the `wireguard-go` processes.
    fn cpu_time(&self) -> Result<f64> {
        let usage = getrusage(UsageWho::RUSAGE_SELF).context("cannot get the CPU time")?;
        let own = (usage.user_time() + usage.system_time()).num_microseconds() as f64 / 1e6;
        let ticks = nix::unistd::sysconf(nix::unistd::SysconfVar::CLK_TCK)?.unwrap_or(100);
        let others = self.tunnel.as_ref().map_or(Ok(0), Tunnel::ticks)? + process::soft_interrupt_ticks();
        Ok(own + others as f64 / ticks as f64)
    }

    /// The throughput and CPU cost of one stream over a network.
    fn stream(&self, way: NetworkKind, conditions: &Conditions) -> Result<Stream> {
        let ends = &self.ends[way as usize];
        let data_threads: &[Pid] = match way {
            NetworkKind::Overlay => &self.data_threads,
            NetworkKind::Route | NetworkKind::Vxlan | NetworkKind::Wireguard => &[],
        };
        let _pinned = Pinned::new(data_threads, conditions)?;
        ends.bulk(WARM, conditions)?;
        let before = self.cpu_time()?;
        let (bytes, took) = ends.bulk(BULK, conditions)?;
        let spent = self.cpu_time()? - before;
        Ok(Stream {
            mbit: bytes as f64 * 8e-6 / took.as_secs_f64(),
            cpu_s_per_gb: spent / (bytes as f64 / 1e9),
        })
    }

    /// The median round-trip time over a network, in microseconds.
    fn round_trip(&self, way: NetworkKind) -> Result<f64> {
        let trips: Samples = self.ends[way as usize].round_trips(REQUEST_DURATION)?.into_iter().collect();
        trips.median().context("no response was received")
    }
}

/// Two connected machines, and the userspace link between them if a veth pair is not enough.
fn joined_machines(link: Link) -> Result<([Machine; 2], Option<LossyLink>)> {
    let machines = [Machine::new()?, Machine::new()?];
    if !link.is_whole() {
        let wire = LossyLink::lay(&machines, [0, 1].map(wire_address), link)?;
        return Ok((machines, Some(wire)));
    }
    let [one, two] = &machines;
    let at = |number| Some((wire_address(number), 24));
    place::join(one, (&one.netns, "w0", at(0)), (&two.netns, "w0", at(1)), place::WIRE_MTU)?;
    machines.iter().try_for_each(|machine| wire::make_plain(&machine.netns, "w0"))?;
    Ok((machines, None))
}

/// A container behind each machine, which routes its packets.
fn by_route(machines: &[Machine; 2]) -> Result<Ends> {
    let containers = [place::fresh()?, place::fresh()?];
    let address = |machine: usize, last| Ipv4Addr::new(10, 10, machine as u8, last);
    for (number, (machine, container)) in machines.iter().zip(&containers).enumerate() {
        let (near, far) = (Some((address(number, 1), 24)), Some((address(number, 2), 24)));
        place::join(machine, (&machine.netns, "r0", near), (container, "eth0", far), place::WIRE_MTU)?;
        place::default_route(machine, container, address(number, 1))?;
        place::default_route(machine, &machine.netns, wire_address(1 - number))?;
    }
    let [from, to] = containers;
    Ok(Ends { from, to, address: address(1, 2) })
}

/// A container behind a bridge on each machine, and VXLAN between the bridges.
fn by_vxlan(machines: &[Machine; 2]) -> Result<Ends> {
    let containers: [Netns; 2] = [place::fresh()?, place::fresh()?];
    let address = |number: usize| Ipv4Addr::new(10, 20, 0, 1 + number as u8);
    for (number, (machine, container)) in machines.iter().zip(&containers).enumerate() {
        let far = Some((address(number), 24));
        place::join(machine, (&machine.netns, "b0", None), (container, "eth0", far), VXLAN_MTU)?;
        machine.with_links(async move |links| {
            links.ensure_bridge("br0").await?;
            links.create_vxlan("vx0", 4097, wire_address(number), wire_address(1 - number)).await?;
            links.ensure_mtu("vx0", VXLAN_MTU).await?;
            for port in ["b0", "vx0"] {
                links.set_bridge(port, "br0").await?;
                links.set_up(port).await?;
            }
            Ok(())
        })?;
    }
    let [from, to] = containers;
    Ok(Ends { from, to, address: address(1) })
}

/// Measures each network `rounds` times, in turn.
pub fn run(rounds: usize, interrupted: &AtomicBool) -> Result<Vec<Figure>> {
    let pins = Pins::new()?;
    let build = |link| Site::build(link, &pins).context("cannot lay out two machines");
    let site = build(Link::default())?;
    let mut seen = [(); NetworkKind::ALL.len()].map(|()| Measurements::default());
    let mut rows = steady::rows()?;
    let own_sites = rows.iter().map(|row| (!row.link.is_whole()).then(|| build(row.link)).transpose());
    let own_sites = own_sites.collect::<Result<Vec<_>>>()?;
    let ways = site.ends.len();
    for round in 0..rounds {
        for turn in 0..ways {
            anyhow::ensure!(!interrupted.load(Ordering::Relaxed), "interrupted");
            let way = NetworkKind::ALL[(round + turn) % ways];
            let Stream { mbit, cpu_s_per_gb } =
                site.stream(way, &Conditions::default()).with_context(|| way.name())?;
            let p50_us = site.round_trip(way).with_context(|| way.name())?;
            note(&format!(
                "overlay {}/{rounds} {:18} {mbit:7.0} Mbit/s  {cpu_s_per_gb:6.3} CPU-s/GB  p50 {p50_us:6.1} us",
                round + 1,
                way.name(),
            ));
            let seen = &mut seen[way as usize];
            seen.mbit.push(mbit);
            seen.cpu_s_per_gb.push(cpu_s_per_gb);
            seen.p50_us.push(p50_us);
        }
        for (row, own_site) in rows.iter_mut().zip(&own_sites) {
            let site = own_site.as_ref().unwrap_or(&site);
            anyhow::ensure!(!interrupted.load(Ordering::Relaxed), "interrupted");
            let measure = |way: NetworkKind| {
                let stream = site.stream(way, &row.conditions);
                let stream = stream.with_context(|| format!("{}, {}", way.name(), row.name))?;
                note(&format!(
                    "overlay {}/{rounds} {:18} {:7.0} Mbit/s  {:6.3} CPU-s/GB  {}",
                    round + 1,
                    way.name(),
                    stream.mbit,
                    stream.cpu_s_per_gb,
                    row.name
                ));
                anyhow::Ok(stream)
            };
            // None of the networks is always the first one.
            let mut streams = [None; 2];
            for turn in 0..2 {
                let at = (round + turn) % 2;
                streams[at] = Some(measure([NetworkKind::Vxlan, NetworkKind::Overlay][at])?);
            }
            if let [Some(vxlan), Some(overlay)] = streams {
                row.push(overlay, vxlan);
            }
        }
    }
    let mut figures = figures(&seen);
    figures.extend(rows.iter().flat_map(steady::Row::figures));
    Ok(figures)
}

fn figures([route, vxlan, overlay, tunnel]: &[Measurements; 4]) -> Vec<Figure> {
    let each = |a: &Samples, b: &Samples, of: fn(f64, f64) -> f64| -> Samples {
        a.iter().zip(b.iter()).map(|(a, b)| of(a, b)).collect()
    };
    let ratio: fn(f64, f64) -> f64 = |a, b| a / b;
    let median = |goal, what, samples: &Samples, unit| Figure::new(goal, what, Of::Median, samples, unit);
    let against_vxlan = each(&overlay.mbit, &vxlan.mbit, ratio);
    let against_route = each(&overlay.mbit, &route.mbit, ratio);
    let against_tunnel = each(&overlay.mbit, &tunnel.mbit, ratio);
    let price = each(&overlay.cpu_s_per_gb, &vxlan.cpu_s_per_gb, ratio);
    let added = each(&overlay.p50_us, &vxlan.p50_us, |a, b| a - b);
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
        median("overlay.cpu.vs_vxlan", "processor time for a GB / VXLAN's", &price, "x")
            .map(|figure| figure.target("<=1.7")),
        median("overlay.rr.added_p50_us", "question and answer, more than by VXLAN", &added, "us")
            .map(|figure| figure.target("<=60")),
        median("overlay.tcp1_mbit", "one TCP stream by the overlay", &overlay.mbit, "Mbit/s"),
        median("overlay.vxlan.tcp1_mbit", "by VXLAN", &vxlan.mbit, "Mbit/s"),
        median("overlay.route.tcp1_mbit", "by a plain route", &route.mbit, "Mbit/s"),
        median("overlay.cpu_s_per_gb", "processor time for a GB, overlay", &overlay.cpu_s_per_gb, "s"),
        median("overlay.vxlan.cpu_s_per_gb", "by VXLAN", &vxlan.cpu_s_per_gb, "s"),
        median("overlay.route.cpu_s_per_gb", "by a plain route", &route.cpu_s_per_gb, "s"),
        median("overlay.rr_p50_us", "question and answer by the overlay", &overlay.p50_us, "us"),
        median("overlay.vxlan.rr_p50_us", "by VXLAN", &vxlan.p50_us, "us"),
        median("overlay.route.rr_p50_us", "by a plain route", &route.p50_us, "us"),
        median("overlay.wireguard_go.tcp1_mbit", "one TCP stream by wireguard-go", &tunnel.mbit, "Mbit/s"),
        median("overlay.wireguard_go.cpu_s_per_gb", "its processor time for a GB", &tunnel.cpu_s_per_gb, "s"),
        median("overlay.wireguard_go.rr_p50_us", "question and answer by it", &tunnel.p50_us, "us"),
    ]
    .into_iter()
    .flatten()
    .collect()
}
