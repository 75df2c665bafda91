//! The virtual switch that connects a lab's nodes.
//!
//! The switch is a network namespace that routes between one veth per node and one to the host. It uses proxy ARP
//! for every reachable node, so that the nodes appear to share a segment. Each node's port has a routing table
//! with one entry for every peer that it may send to: removing an entry cuts a link in one direction. Packets
//! without an entry are silently dropped, as with a broken cable.
//!
//! A bridge would need packet filter rules on every port to cut one link. The price of routing: nodes have no
//! broadcast and no IPv6 between them, and a packet loses one hop of its TTL.

use std::{
    collections::BTreeSet,
    fs,
    future::Future,
    net::IpAddr,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow};
use rswarm_netoverlay::device::{
    link::{Links, Route, Rule},
    netns::Netns,
};

use super::{
    links::DEVICE,
    process::Process,
    record::{Cut, Subnet},
};

/// The switch's end of the veth pair to the host.
const HOST_PORT: &str = "host";

/// The name of a node's network device, inside the node.
const NODE_DEVICE: &str = "eth0";

/// Each port's table, and the rule that leads to it, have this number plus the node's.
const TABLE_BASE: u32 = 1000;

/// The rules that drop packets without an entry are numbered from here.
const BLACKHOLE_BASE: u32 = 2000;

/// How long the link of a dead switch may remain, and how often it is checked.
const LINK_REMOVAL_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// The largest packet on the wire, in bytes: Ethernet's.
const MTU: u32 = 1500;

/// A node as the switch sees it.
#[derive(Debug, Clone)]
pub(super) struct Port {
    /// The name of the node, and of its port.
    pub name: String,
    /// The node's number, from 1.
    pub number: u8,
}

/// Chooses the given subnet, or the first to which the host has no route, and claims it by creating the host's end
/// of the veth pair to `switch`.
pub(super) fn connect_host(switch: Process, fixed: Option<Subnet>) -> Result<Subnet> {
    let switch_namespace = network_of(switch)?;
    let deadline = Instant::now() + LINK_REMOVAL_TIMEOUT;
    with_netlink(&current_namespace()?, async |links| {
        loop {
            match claim_subnet(&links, &switch_namespace, fixed).await? {
                Some(subnet) => return Ok(subnet),
                // The link of a switch that has just died disappears a moment later.
                None if fixed.is_some() && Instant::now() < deadline => tokio::time::sleep(RETRY_DELAY).await,
                None => break,
            }
        }
        Err(match fixed {
            Some(subnet) => {
                anyhow!("the lab's subnet, {subnet}, now conflicts with a route on this machine")
            }
            None => anyhow!("every subnet that a lab can use conflicts with a route on this machine"),
        })
    })
}

/// Creates an unconnected link in place of the one to the host.
pub(super) fn create_detached_host_port(switch: Process) -> Result<()> {
    const UNCONNECTED_END: &str = "nowhere";
    let switch_namespace = network_of(switch)?;
    with_netlink(&switch_namespace, async |links| {
        Ok(links.create_veth(UNCONNECTED_END, MTU, HOST_PORT, &switch_namespace).await?)
    })
}

async fn claim_subnet(
    links: &Links,
    switch_namespace: &Netns,
    fixed: Option<Subnet>,
) -> Result<Option<Subnet>> {
    let routes = links.routes(false, None).await?;
    let used_subnets: Vec<_> = routes.iter().filter_map(|route| route.destination).collect();
    let free = |subnet: &Subnet| {
        used_subnets.iter().all(|used| match used {
            (IpAddr::V4(base), length) => !subnet.overlaps((*base, *length)),
            _ => true,
        })
    };
    for subnet in
        Subnet::candidates().filter(|subnet| fixed.is_none_or(|fixed| *subnet == fixed)).filter(free)
    {
        let name = subnet.host_link();
        if links.find(&name).await?.is_some() {
            continue;
        }
        match links.create_veth(&name, MTU, HOST_PORT, switch_namespace).await {
            Err(error) if error.already_exists() => continue,
            claimed => claimed?,
        }
        links.ensure_address(&name, subnet.host().into(), 24).await?;
        links.set_up(&name).await?;
        return Ok(Some(subnet));
    }
    Ok(None)
}

/// Sets up the switch's end of the link to the host.
pub(super) fn set_up_host_port(switch: Process, subnet: Subnet) -> Result<()> {
    with_netlink(&network_of(switch)?, async |links| {
        // Without an address, the switch could not resolve others.
        links.ensure_address("lo", subnet.switch().into(), 32).await?;
        links.set_up("lo").await?;
        set_up_port(&links, HOST_PORT).await?;
        Ok(links.ensure_route(&Route::direct(subnet.host().into(), 32, HOST_PORT)).await?)
    })
}

/// Removes the link between the host and a switch. This is done from the switch's side, where it cannot be confused
/// with another lab's link. Does nothing if it is gone.
pub(super) fn disconnect_host(switch: Process) -> Result<()> {
    with_netlink(&network_of(switch)?, async |links| Ok(links.delete(HOST_PORT).await?))
}

/// Connects a node to the switch.
pub(super) fn plug(switch: Process, node: Process, port: &Port, subnet: Subnet) -> Result<()> {
    let node_namespace = network_of(node)?;
    with_netlink(&network_of(switch)?, async |links| {
        links.delete(&port.name).await?;
        links.create_veth(&port.name, MTU, NODE_DEVICE, &node_namespace).await?;
        set_up_port(&links, &port.name).await
    })?;
    with_netlink(&node_namespace, async |links| {
        links.set_up("lo").await?;
        links.ensure_address(NODE_DEVICE, subnet.node(port.number).into(), 24).await?;
        Ok(links.set_up(NODE_DEVICE).await?)
    })
}

/// Makes the switch the default gateway of a node.
pub(super) fn add_default_route(node: Process, subnet: Subnet) -> Result<()> {
    let route = Route::default_via(subnet.switch().into());
    with_netlink(&network_of(node)?, async |links| Ok(links.ensure_route(&route).await?))
}

/// Sets up the switch's end of the link to a VM.
pub(super) fn set_up_vm_port(switch: Process, port: &Port) -> Result<()> {
    with_netlink(&network_of(switch)?, async |links| set_up_port(&links, &port.name).await)
}

/// Removes a node's link from the switch. Does nothing if it is gone.
pub(super) fn unplug(switch: Process, name: &str) -> Result<()> {
    with_netlink(&network_of(switch)?, async |links| Ok(links.delete(name).await?))
}

/// The faults of a switch: links that pass no packets, and, by sender and receiver, links with other faults.
pub(super) struct LinkFaults<'a> {
    pub cuts: &'a BTreeSet<Cut>,
    pub degraded: BTreeSet<(String, String)>,
}

pub(super) fn has_device(switch: Process, device: &str) -> Result<bool> {
    with_netlink(&network_of(switch)?, async |links| Ok(links.find(device).await?.is_some()))
}

/// Makes the switch forward all packets between `ports`, except on cut links. Packets on degraded links are routed
/// through the TUN device.
pub(super) fn apply_routes(
    switch: Process,
    ports: &[Port],
    faults: &LinkFaults<'_>,
    subnet: Subnet,
) -> Result<()> {
    with_netlink(&network_of(switch)?, async |links| {
        if !faults.degraded.is_empty() {
            set_up_shaper_device(&links).await?;
        }
        let has_device = links.find(DEVICE).await?.is_some();
        let route_to = |port: &Port| Route::direct(subnet.node(port.number).into(), 32, &port.name);
        for from in ports {
            links.ensure_route(&route_to(from)).await?;
            let table = TABLE_BASE + u32::from(from.number);
            let in_table = |route: Route| Route { table: Some(table), ..route };
            let host = Route::direct(subnet.host().into(), 32, HOST_PORT);
            links.ensure_route(&in_table(host)).await?;
            for to in ports.iter().filter(|to| to.number != from.number) {
                let is_degraded = faults.degraded.contains(&(from.name.clone(), to.name.clone()));
                let via_shaper = Route::direct(subnet.node(to.number).into(), 32, DEVICE);
                if !faults.cuts.contains(&Cut { from: from.name.clone(), to: to.name.clone() }) {
                    links
                        .ensure_route(&in_table(if is_degraded { via_shaper } else { route_to(to) }))
                        .await?;
                    continue;
                }
                links.remove_route(&in_table(route_to(to))).await?;
                if has_device {
                    links.remove_route(&in_table(via_shaper)).await?;
                }
            }
            let rule = Rule { input_link: Some(&from.name), ..Rule::default() };
            links.ensure_rule(&Rule { priority: table, table: Some(table), ..rule }).await?;
            links.ensure_rule(&Rule { priority: BLACKHOLE_BASE + u32::from(from.number), ..rule }).await?;
        }
        Ok(())
    })
}

/// Runs `work` with the links of a namespace, on a thread of its own, because the caller may be inside a
/// runtime already.
pub(super) fn with_netlink<T, W, F>(namespace: &Netns, work: W) -> Result<T>
where
    T: Send,
    W: FnOnce(Links) -> F + Send,
    F: Future<Output = Result<T>>,
{
    let run = || -> Result<T> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.context("cannot start a runtime for netlink")?;
        runtime.block_on(async { work(Links::open(namespace)?).await })
    };
    thread::scope(|scope| {
        scope.spawn(run).join().unwrap_or_else(|_| Err(anyhow!("the netlink thread panicked")))
    })
}

fn current_namespace() -> Result<Netns> {
    Ok(Netns::current()?)
}

pub(super) fn network_of(process: Process) -> Result<Netns> {
    let namespace = Netns::open(Path::new(&format!("/proc/{}/ns/net", process.pid)))?;
    if !process.is_alive() {
        return Err(anyhow!("process {} has exited, so its network namespace is gone", process.pid));
    }
    Ok(namespace)
}

/// Waits for the device that the switch's process creates, and sets it up.
async fn set_up_shaper_device(links: &Links) -> Result<()> {
    let deadline = Instant::now() + LINK_REMOVAL_TIMEOUT;
    while links.find(DEVICE).await?.is_none() {
        if Instant::now() > deadline {
            return Err(anyhow!("the switch did not create device {DEVICE}; see its log"));
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    links.netns().set_sysctls(&[(&format!("net/ipv4/conf/{DEVICE}/rp_filter"), "0")])?;
    Ok(links.set_up(DEVICE).await?)
}

async fn set_up_port(links: &Links, name: &str) -> Result<()> {
    links.set_proxy_arp(name)?;
    links.netns().set_sysctls(&[(&format!("net/ipv4/conf/{name}/rp_filter"), "0")])?;
    Ok(links.set_up(name).await?)
}

/// Sets the switch's global sysctls. Called by the process that holds its namespace.
pub(super) fn set_sysctls() -> Result<()> {
    for (file, value) in [
        ("ipv4/ip_forward", "1"),
        ("ipv4/conf/all/rp_filter", "0"),
        ("ipv4/conf/all/send_redirects", "0"),
        ("ipv4/conf/all/accept_redirects", "0"),
    ] {
        let file = format!("/proc/sys/net/{file}");
        fs::write(&file, value).with_context(|| format!("cannot write {file}"))?;
    }
    // A kernel without IPv6 has no such setting.
    let _ = fs::write("/proc/sys/net/ipv6/conf/all/disable_ipv6", "1");
    Ok(())
}
