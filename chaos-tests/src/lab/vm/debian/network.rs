//! The additional networks of Debian nodes.
//!
//! The private network (`eth1`) is a bridge in a namespace of its own, together with a [`server`]. Nothing routes
//! between it and the switch or this machine.
//!
//! The agent link (`eth2`) connects a VM's supervisor to its guest agent. Both ends are in their own namespaces, so
//! the node's firewall and routes neither see nor affect it.

use std::{
    ffi::OsString,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    os::fd::OwnedFd,
    path::Path,
    process::ExitCode,
    time::Duration,
};

use anyhow::{Context, Result, bail};
use nix::sched::{CloneFlags, unshare};
use rswarm_netoverlay::device::{link::Route, netns::Netns};

use super::server;
use crate::lab::{
    Lab, cgroups_of,
    machine::{announce_ready, close_inherited, detach_from_caller, fork_and_report},
    node::is_reachable,
    record::Record,
    switch::{network_of, with_netlink},
    switch_and_subnet,
    vm::supervisor::open_tap,
};

/// `lab-private LAB_DIRECTORY`: holds the private network and runs its server until it is killed.
pub(in crate::lab) const PRIVATE_NETWORK_COMMAND: &str = "lab-private";

/// The address of the HTTP and DNS server on the private network.
pub const PRIVATE_SERVER: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 5);
const PRIVATE_SERVER_V6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0x10, 0, 0, 0, 0, 0, 5);
const BRIDGE: &str = "private";
/// Without a fixed address, a bridge changes its own whenever a port comes or goes.
const BRIDGE_MAC: [u8; 6] = [0x52, 0x54, 0, 0x72, 0, 5];

/// The guest's end of the agent link.
pub(in crate::lab::vm) const AGENT_ADDRESS: Ipv4Addr = Ipv4Addr::new(169, 254, 0, 2);
const SUPERVISOR_ADDRESS: Ipv4Addr = Ipv4Addr::new(169, 254, 0, 1);
pub(super) const AGENT_PREFIX_LEN: u8 = 30;

/// A node's addresses on the private network. The IPv6 address ends in the same digits as the IPv4 address.
pub(super) fn private_addresses(number: u8) -> (Ipv4Addr, String) {
    let last = 10 + number;
    (Ipv4Addr::new(10, 0, 0, last), format!("fd00:10::{last}"))
}

/// Runs the hidden command [`PRIVATE_NETWORK_COMMAND`].
pub(in crate::lab) fn run(arguments: &[OsString]) -> Result<ExitCode> {
    let [directory] = arguments else { bail!("usage: {PRIVATE_NETWORK_COMMAND} LAB_DIRECTORY") };
    close_inherited()?;
    detach_from_caller()?;
    cgroups_of(Path::new(directory)).enter()?;
    unshare(CloneFlags::CLONE_NEWNET).context("cannot create a network namespace")?;
    if !fork_and_report()? {
        return Ok(ExitCode::SUCCESS);
    }
    let has_ipv6 = Path::new("/proc/sys/net/ipv6").exists();
    with_netlink(&Netns::current()?, async |links| {
        links.ensure_bridge(BRIDGE).await?;
        links.set_mac_address(BRIDGE, BRIDGE_MAC).await?;
        links.ensure_address(BRIDGE, PRIVATE_SERVER.into(), 16).await?;
        if has_ipv6 {
            let enable = format!("net/ipv6/conf/{BRIDGE}/disable_ipv6");
            links.netns().set_sysctls(&[(&enable, "0")])?;
            links.ensure_address(BRIDGE, PRIVATE_SERVER_V6.into(), 64).await?;
        }
        links.set_up("lo").await?;
        Ok(links.set_up(BRIDGE).await?)
    })?;
    let server = server::Server::bind(has_ipv6)?;
    announce_ready()?;
    server.run()
}

/// The namespace of a lab's private network.
pub(in crate::lab::vm) fn private_namespace(record: &Record) -> Result<Netns> {
    network_of(record.private_network.context("the lab has no private network")?)
}

/// Creates the TAP devices of a node's `eth1` and `eth2`, and moves the calling thread into a new namespace with the
/// agent link.
pub(in crate::lab::vm) fn plug(private: &Netns, node: &str) -> Result<[OwnedFd; 2]> {
    let private_tap = open_tap(private, node)?;
    with_netlink(private, async |links| {
        links.set_bridge(node, BRIDGE).await?;
        Ok(links.set_up(node).await?)
    })?;
    unshare(CloneFlags::CLONE_NEWNET).context("cannot create a network namespace")?;
    let namespace = Netns::current()?;
    let agent_tap = open_tap(&namespace, node)?;
    with_netlink(&namespace, async |links| {
        // The kernel reports an unreachable guest through the loopback device.
        links.set_up("lo").await?;
        links.ensure_address(node, SUPERVISOR_ADDRESS.into(), AGENT_PREFIX_LEN).await?;
        Ok(links.set_up(node).await?)
    })?;
    Ok([private_tap, agent_tap])
}

impl Lab {
    /// Whether a neighbor on a Debian node's public interface reaches the private server within `timeout` when it
    /// uses the node as its gateway. The switch plays that neighbor.
    pub fn routes_to_private_network(&self, name: &str, timeout: Duration) -> Result<bool> {
        let record = self.record()?;
        let number = record.node(name)?.number;
        let (switch, subnet) = switch_and_subnet(&record)?;
        let switch = network_of(switch)?;
        let private = private_namespace(&record)?;
        let via = |to: Ipv4Addr, gateway: Ipv4Addr, device: &str| Route {
            gateway: Some(gateway.into()),
            onlink: true,
            ..Route::direct(to.into(), 32, device)
        };
        let routes = [
            (&switch, via(PRIVATE_SERVER, subnet.node(number), name)),
            (&private, via(subnet.switch(), private_addresses(number).0, BRIDGE)),
        ];
        for (namespace, route) in &routes {
            with_netlink(namespace, async |links| Ok(links.ensure_route(route).await?))?;
        }
        let reached =
            switch.run(|| is_reachable(SocketAddr::from((PRIVATE_SERVER, server::HTTP_PORT)), timeout));
        for (namespace, route) in &routes {
            with_netlink(namespace, async |links| Ok(links.remove_route(route).await?))?;
        }
        reached?.with_context(|| format!("cannot connect to {PRIVATE_SERVER} through {name}"))
    }
}
