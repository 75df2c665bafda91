//! This machine's IP addresses, and how they relate to its advertise address.

use crate::config;
use crate::identity::Identity;
use crate::rpc::listen;
use anyhow::{Context, Result};
use rswarm_proto::v1 as pb;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::path::Path;
use tokio::net::TcpListener;

/// The machine's current address, if its advertise address is no longer assigned to it.
pub fn changed_address(identity: &Identity) -> Option<SocketAddr> {
    let has_moved = identity.advertises_own && !is_local(&identity.advertise_addr);
    has_moved.then(|| source_address(identity)).flatten()
}

/// Binds the node's saved listen address, or the machine's current address if it changed while the daemon was down.
pub async fn bind(state_dir: &Path, identity: Identity) -> Result<(Identity, TcpListener)> {
    let addr = |identity: &Identity| {
        identity.listen_addr.parse().context("the node identity file has an invalid listen address")
    };
    let error = match listen::bind(addr(&identity)?).await {
        Ok(listener) => return Ok((identity, listener)),
        Err(error) => error,
    };
    let Some(next) = changed_address(&identity) else { return Err(error) };
    let identity = with_address(identity, next);
    let listener = listen::bind(addr(&identity)?).await?;
    identity.save(state_dir)?;
    Ok((identity, listener))
}

/// The address that a node uses to connect to itself when its advertise address may not work: behind NAT, that
/// address belongs to a router, and the port may differ.
pub fn self_connect_address(identity: &Identity) -> Option<SocketAddr> {
    let listen: SocketAddr = identity.listen_addr.parse().ok()?;
    let advertised: SocketAddr = identity.advertise_addr.parse().ok()?;
    if !listen.ip().is_unspecified() {
        return Some(listen);
    }
    let is_direct = advertised.port() == listen.port() && is_local(&identity.advertise_addr);
    (!is_direct).then(|| SocketAddr::from((Ipv4Addr::LOCALHOST, listen.port())))
}

/// Rejects an advertised address of a family that the listener does not accept.
pub fn check_family(listen: SocketAddr, advertise: SocketAddr) -> Result<()> {
    anyhow::ensure!(
        listen.ip().is_unspecified() || listen.is_ipv4() == advertise.is_ipv4(),
        "cannot advertise {advertise} while listening on {listen}, because one is IPv4 and the other IPv6; omit \
         --listen-addr to listen on both"
    );
    Ok(())
}

/// A warning about an advertised address that this machine does not have, which is right only behind NAT.
pub fn foreign_address_warning(advertise: SocketAddr) -> Option<pb::MachineCheck> {
    let ip = advertise.ip();
    let is_foreign = !(ip.is_unspecified() || ip.is_loopback() || is_local(&advertise.to_string()));
    is_foreign.then(|| pb::MachineCheck {
        name: "address".into(),
        outcome: pb::machine_check::Outcome::Warning.into(),
        message: format!("this machine does not have the advertised address {ip}"),
        fix: format!(
            "behind NAT, forward TCP and UDP port {}; otherwise run `rswarm rejoin --advertise-addr ADDRESS`",
            advertise.port()
        ),
    })
}

fn interface_addresses() -> Result<Vec<IpAddr>> {
    let interfaces = nix::ifaddrs::getifaddrs().context("cannot list this machine's addresses")?;
    let ip = |address: nix::sys::socket::SockaddrStorage| {
        let v4 = address.as_sockaddr_in().map(|address| IpAddr::V4(address.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|address| IpAddr::V6(address.ip())))
    };
    Ok(interfaces.filter_map(|interface| ip(interface.address?)).collect())
}

/// Whether an "ip:port" is an address of this machine itself.
pub fn is_local(addr: &str) -> bool {
    let (Ok(addr), Ok(local_addrs)) = (addr.parse::<SocketAddr>(), interface_addresses()) else {
        return false;
    };
    local_addrs.contains(&addr.ip())
}

/// The source address of this machine's route to the managers, or else its only address.
fn source_address(identity: &Identity) -> Option<SocketAddr> {
    let port = identity.advertise_addr.parse::<SocketAddr>().ok()?.port();
    let other_managers = identity.managers.iter().filter(|manager| manager.node != identity.node);
    let source_for = |addr: &str| {
        let addr: SocketAddr = addr.parse().ok()?;
        // Connecting a UDP socket sends nothing, but makes the kernel choose a source address.
        let socket = UdpSocket::bind((if addr.is_ipv4() { "0.0.0.0" } else { "::" }, 0)).ok()?;
        socket.connect(addr).ok()?;
        socket.local_addr().ok().map(|local| SocketAddr::new(local.ip(), port))
    };
    let source =
        other_managers.filter_map(|manager| source_for(&manager.addr)).find(|addr| !addr.ip().is_loopback());
    let source = source.or_else(|| config::advertise_addr("", port).ok());
    source.filter(|addr| addr.to_string() != identity.advertise_addr)
}

/// Returns the node identity with its advertise address changed to `next`, and the addresses that depend on it updated.
pub fn with_address(mut identity: Identity, next: SocketAddr) -> Identity {
    let before = std::mem::replace(&mut identity.advertise_addr, next.to_string());
    let ip = |addr: &str| addr.parse::<SocketAddr>().map(|addr| addr.ip());
    if let (Ok(listens), Ok(old_ip)) = (identity.listen_addr.parse::<SocketAddr>(), ip(&before))
        && listens.ip() == old_ip
        && (identity.advertises_own || next.ip().is_loopback())
    {
        identity.listen_addr = SocketAddr::new(next.ip(), listens.port()).to_string();
    }
    for manager in &mut identity.managers {
        if manager.node == identity.node {
            manager.addr.clone_from(&identity.advertise_addr);
        }
    }
    identity
}
