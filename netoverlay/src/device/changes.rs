//! Netlink notifications that a namespace's packet filter, links, IPv4 addresses or forwarding settings have changed.

use std::{io, os::fd::OwnedFd};

use rustix::net::{
    AddressFamily, Protocol, RecvFlags, SocketFlags, SocketType, bind, netlink, recv, socket_with,
};
use tokio::io::unix::AsyncFd;

use super::{Error, Result, netns::Netns};

/// The netlink multicast group for nftables changes (`NFNLGRP_NFTABLES`).
const NETFILTER_GROUPS: &[u32] = &[7];
/// The route netlink multicast groups `RTNLGRP_LINK`, `RTNLGRP_IPV4_IFADDR` and `RTNLGRP_IPV4_NETCONF`.
const ROUTE_GROUPS: &[u32] = &[1, 5, 24];

/// A netlink subscription that reports only that the network configuration changed, not how, so a buffer overflow loses
/// nothing.
#[derive(Debug)]
pub struct ChangeListener([AsyncFd<OwnedFd>; 2]);

impl ChangeListener {
    /// Subscribes in `netns`. Must be called within a tokio runtime.
    pub fn subscribe(netns: &Netns) -> Result<Self> {
        let open = |protocol, groups| {
            let socket = netns.run(|| subscribe(protocol, groups))?;
            // SAFETY: the `AsyncFd` owns the descriptor, which nothing else closes or replaces.
            let socket = socket.and_then(|socket| Ok(unsafe { AsyncFd::register(socket) }?));
            socket.map_err(|source| Error::new("subscribe to netlink notifications", netns, source))
        };
        Ok(Self([open(Some(netlink::NETFILTER), NETFILTER_GROUPS)?, open(None, ROUTE_GROUPS)?]))
    }

    /// Waits until something has changed since the previous call. Cancel-safe.
    pub async fn next(&self) {
        tokio::select! {
            () = drain(&self.0[0]) => {}
            () = drain(&self.0[1]) => {}
        }
    }
}

fn subscribe(protocol: Option<Protocol>, groups: &[u32]) -> io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, protocol)?;
    bind(&socket, &netlink::SocketAddrNetlink::new(0, groups.iter().map(|group| 1 << (group - 1)).sum()))?;
    Ok(socket)
}

async fn drain(socket: &AsyncFd<OwnedFd>) {
    // Also wake on errors: an overflow of the socket's buffer is reported as `ENOBUFS`, and means that something
    // changed.
    let interest = tokio::io::Interest::READABLE | tokio::io::Interest::ERROR;
    let Ok(mut ready) = socket.ready(interest).await else { return std::future::pending().await };
    while matches!(recv(socket, &mut [0; 1], RecvFlags::empty()), Ok(_) | Err(rustix::io::Errno::NOBUFS)) {}
    ready.clear_ready();
}
