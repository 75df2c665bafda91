//! `wireguard-go`, if it is installed: the other program that carries encrypted packets between machines in
//! user space. It is configured by its socket, see "Cross-platform Userspace Implementation" on wireguard.com.

use super::flow::Endpoints;
use super::topology::{self, Machine};
use crate::machine;
use anyhow::{Context, Result, ensure};
use rswarm_chaos::process;
use rswarm_netoverlay::device::link::Route;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::Ipv4Addr;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const BINARY: &str = "wireguard-go";
const PORT: u16 = 51820;
/// The MTU inside the tunnel, for packets of 1500 bytes outside.
const MTU: u32 = 1420;
/// How long the program may take until it listens.
const WAIT_TIMEOUT: Duration = Duration::from_secs(5);
/// The private and public keys (X25519) of the two machines. They need no protection, because both machines
/// are namespaces of this one.
const KEYS: [[&str; 2]; 2] = [
    [
        "30857186219709e9bed109fb0662b94fdf0f0e4bdf37f043309b1b02c1dca656",
        "2ecc2da2cf044cfcc09fa31da4577bed8ccfa7cd7f8870131430f8f2d1a9ab4a",
    ],
    [
        "c819c4917e03691cd09a1ce3d3b273cf90c6a5bff6f5242b5daef6de27ad7442",
        "731feb9f9fe3636350f408f944e3c26166595a5976b43047817cb7b4cbbe363d",
    ],
];

pub fn is_installed() -> bool {
    machine::find_binary(BINARY).is_some()
}

/// A tunnel between two machines, which is closed when this value is dropped.
pub struct Tunnel([TunnelEnd; 2]);

impl Tunnel {
    /// Builds a tunnel between two machines that reach each other by `underlay`, with a container behind each.
    pub fn build(machines: &[Machine; 2], underlay: fn(usize) -> Ipv4Addr) -> Result<(Self, Endpoints)> {
        let start = |number: usize| -> Result<TunnelEnd> {
            let end = TunnelEnd::start(&machines[number], number)?;
            let [own, _] = KEYS[number];
            let [_, other] = KEYS[1 - number];
            end.configure(&format!(
                "private_key={own}\nlisten_port={PORT}\npublic_key={other}\nendpoint={}:{PORT}\nallowed_ip={}/24\n",
                underlay(1 - number),
                address(1 - number, 0)
            ))?;
            Ok(end)
        };
        let tunnel = Self([start(0)?, start(1)?]);
        let containers = [topology::new_netns()?, topology::new_netns()?];
        for (number, (machine, container)) in machines.iter().zip(&containers).enumerate() {
            let local_address = Some((address(number, 1), 24));
            let peer_address = Some((address(number, 2), 24));
            topology::connect_veth(
                machine,
                (&machine.netns, "g0", local_address),
                (container, "eth0", peer_address),
                MTU,
            )?;
            topology::set_default_route(machine, container, address(number, 1))?;
            let link = tunnel.0[number].link.clone();
            machine.with_links(async move |links| {
                links.set_up(&link).await?;
                let destination = Some((address(1 - number, 0).into(), 24));
                Ok(links.ensure_route(&Route { destination, dev: Some(link), ..Route::default() }).await?)
            })?;
        }
        let [from, to] = containers;
        Ok((tunnel, Endpoints { from, to, address: address(1, 2) }))
    }

    /// The CPU time that both ends of the tunnel have used so far, in clock ticks.
    pub fn ticks(&self) -> Result<u64> {
        let process_ticks =
            self.0.iter().map(|end| Ok(process::usage(i32::try_from(end.process.id())?)?.ticks));
        process_ticks.sum()
    }
}

fn address(machine: usize, last: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 30, machine as u8, last)
}

struct TunnelEnd {
    link: String,
    process: Child,
}

impl TunnelEnd {
    fn start(machine: &Machine, number: usize) -> Result<Self> {
        let link = format!("wg{number}-{}", std::process::id());
        let spawn = || {
            let mut command = Command::new(BINARY);
            command.args(["-f", &link]).env("LOG_LEVEL", "silent");
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()
        };
        let process = machine.netns.run(spawn)?.with_context(|| format!("cannot start {BINARY}"))?;
        Ok(Self { link, process })
    }

    fn socket(&self) -> PathBuf {
        format!("/var/run/wireguard/{}.sock", self.link).into()
    }

    fn configure(&self, lines: &str) -> Result<()> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        let mut socket = loop {
            match UnixStream::connect(self.socket()) {
                Ok(socket) => break socket,
                Err(error) if Instant::now() > deadline => {
                    return Err(error).with_context(|| format!("cannot connect to {BINARY}"));
                }
                Err(_) => std::thread::sleep(Duration::from_millis(10)),
            }
        };
        socket.set_read_timeout(Some(WAIT_TIMEOUT))?;
        socket.write_all(format!("set=1\n{lines}\n").as_bytes())?;
        let mut response = String::new();
        BufReader::new(socket).read_line(&mut response)?;
        ensure!(response.trim() == "errno=0", "{BINARY} rejected its configuration: {response:?}");
        Ok(())
    }
}

impl Drop for TunnelEnd {
    fn drop(&mut self) {
        let stopped = self.process.kill().and_then(|()| self.process.wait());
        if let Err(error) = stopped {
            tracing::warn!(%error, "cannot stop {BINARY}");
        }
        let _ = std::fs::remove_file(self.socket());
    }
}
