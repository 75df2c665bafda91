//! Overlay networks on this node: one namespace per network, with its attached containers and virtual IP rules.
//!
//! A network's namespace holds its gateway address (on `lo`), one veth per container with proxy ARP, and the
//! TUN [`TUN_NAME`] that leads to the other nodes: no bridge, no flooding. Everything is found by name, so a
//! restarted daemon calls the same functions again, and only differences are changed.
//!
//! Netfilter calls block. [`Network::render`] takes about 10 ms for 100 services, including a conntrack scan, so call
//! it on a blocking thread.

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4},
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
    time::Duration,
};

use nix::sys::socket::{setsockopt, sockopt::IpBindAddressNoPort};
use socket2::{Domain, Protocol, Socket, TcpKeepalive, Type};

use crate::{
    decide::policy::Policy,
    device::{
        Error, Result,
        conntrack::{self, Conntrack},
        link::{Link, Links, Route},
        netns::Netns,
        nft::Nft,
        tun,
    },
    peer::{DATAGRAM_MAX, seal::OVERHEAD},
};

mod filter;
mod gateway_rules;
mod policy_rules;
mod sandbox;
mod socket_pool;
pub(crate) mod uplink;
mod vip_rules;

pub use crate::decide::names::DNS_SERVER;
pub use filter::Vip;
pub use gateway_rules::GatewayPorts;
pub use sandbox::{DnsSockets, Sandbox};
pub use uplink::Uplink;

/// The TUN that leads to the other nodes.
pub const TUN_NAME: &str = "ov0";

/// Marks packets for sockets bound to a client's address; see [`Network::connect_from`].
const TRANSPARENT_MARK: u32 = 1;
/// The routing table that delivers packets with `TRANSPARENT_MARK` locally.
const TRANSPARENT_TABLE: u32 = 100;
/// The default routing table.
const MAIN_TABLE: u32 = 254;
const TRANSPARENT_PRIORITY: u32 = 100;
/// A connection to a task is closed if the task or its node is unresponsive for a minute.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(15))
    .with_interval(Duration::from_secs(15))
    .with_retries(3);

/// The properties of an overlay network on a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Spec {
    /// The path at which the network namespace is bind-mounted; unique per network and node.
    pub netns_path: PathBuf,
    /// The address of the network's subnet.
    pub subnet: Ipv4Addr,
    /// The length of the subnet's prefix, in bits.
    pub prefix_len: u8,
    /// The containers' gateway and DNS server, within the subnet; the same on all nodes.
    pub gateway: Ipv4Addr,
    /// The MTU, in bytes.
    pub mtu: u32,
    /// How many queues the TUN has: one for each thread that serves it.
    pub queues: usize,
}

impl Spec {
    fn mask(&self) -> u32 {
        u32::MAX.checked_shl(32_u32.saturating_sub(self.prefix_len.into())).unwrap_or(0)
    }

    /// Whether an address is within the subnet.
    pub fn contains(&self, address: Ipv4Addr) -> bool {
        let mask = self.mask();
        u32::from(address) & mask == u32::from(self.subnet) & mask
    }

    /// The first address of the subnet. Fails if the gateway is outside the subnet.
    fn checked_subnet(&self) -> Result<Ipv4Addr> {
        let mask = self.mask();
        let first = u32::from(self.subnet) & mask;
        if self.prefix_len > 32 || u32::from(self.gateway) & mask != first {
            let source = io::Error::new(io::ErrorKind::InvalidInput, "the gateway is not within the subnet");
            let action = format!("use gateway {} in {}/{}", self.gateway, self.subnet, self.prefix_len);
            return Err(Error::new(action, format_args!("network {}", self.netns_path.display()), source));
        }
        Ok(Ipv4Addr::from(first))
    }
}

/// A container's attachment to one network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attachment {
    /// The name of the link inside the container: `eth0`, `eth1`, …
    pub link: String,
    /// The container's address.
    pub address: Ipv4Addr,
    /// Whether the container's default route uses this network. True for only one of a container's networks.
    pub default_route: bool,
}

/// The complete service configuration of a network: virtual IPs, access rules and gateway ports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backends {
    /// The complete list of virtual IPs. Any virtual IP not listed is removed.
    pub vips: Vec<Vip>,
    /// The access rules.
    pub policy: Policy,
    /// The ports that this node's gateway may reach, if it has an address here.
    pub gateway: Option<GatewayPorts>,
    /// Whether this list was cached before a restart, and so might be older than the rules in the kernel. If so,
    /// connections that have seen a reply stay open.
    pub outdated: bool,
}

/// The result of [`Network::render`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RenderOutcome {
    /// Whether the packet filter changed.
    pub changed: bool,
    /// How many conntrack entries were deleted because their backend is gone or they are no longer allowed.
    pub forgotten: usize,
}

/// An overlay network on this node.
#[derive(Debug)]
pub struct Network {
    spec: Spec,
    netns: Netns,
    links: Links,
    nft: Nft,
    conntrack: Conntrack,
    /// The services as of the last conntrack scan.
    last_swept: Mutex<Option<Backends>>,
    /// Whether the network has a TUN device. Without one, it cannot reach other nodes.
    has_tun: bool,
    sockets: socket_pool::SocketPool,
}

impl Network {
    /// Creates the network or its missing parts, and opens its TUN. The descriptors, one per queue, carry the packets
    /// for other nodes (see [`tun::open`]).
    ///
    /// Fails with `EBUSY` while another process holds the TUN, and with `InvalidInput` if the gateway is not
    /// within the subnet. In a user namespace without access to the TUN device, no descriptors are returned and the
    /// network is local to this node.
    pub async fn open_or_create(spec: Spec) -> Result<(Self, Vec<OwnedFd>)> {
        spec.checked_subnet()?;
        let netns = Netns::open_or_create(&spec.netns_path)?;
        let links = Links::open(&netns)?;
        let queues = match open_tun(&spec, &netns, &links).await {
            // Rootless mode on a host that restricts the device to root. Published ports still work.
            Err(error) if is_inside_user_namespace() && error.errno() == Some(libc::EACCES) => {
                tracing::warn!(%error, "containers on this network cannot reach containers on other nodes");
                Vec::new()
            }
            opened => opened?,
        };
        let nft = Nft::open(&netns)?;
        let conntrack = Conntrack::open(&netns)?;
        let (last_swept, sockets) = Default::default();
        let network =
            Self { spec, netns, links, nft, conntrack, last_swept, has_tun: !queues.is_empty(), sockets };
        network.repair_settings().await?;
        Ok((network, queues))
    }

    /// Corrects the namespace's settings, addresses and routes where they differ. Fails if the TUN is gone;
    /// the network must then be recreated.
    pub async fn repair_settings(&self) -> Result<()> {
        let Self { spec, netns, links, has_tun: tun, .. } = self;
        *self.last_swept.lock().unwrap_or_else(PoisonError::into_inner) = None;
        let subnet = spec.checked_subnet()?;
        netns.set_sysctls(&[
            ("net/ipv4/ip_forward", "1"),
            ("net/ipv4/conf/all/rp_filter", "0"),
            ("net/ipv4/conf/default/rp_filter", "0"),
            ("net/ipv4/conf/all/send_redirects", "0"),
            ("net/ipv4/conf/default/send_redirects", "0"),
        ])?;
        // Disable IPv6, whose neighbor discovery would only add useless traffic on the TUN. A kernel without IPv6 lacks
        // this setting.
        for scope in ["all", "default"] {
            match netns.set_sysctls(&[(&format!("net/ipv6/conf/{scope}/disable_ipv6"), "1")]) {
                Err(error) if !error.is_missing() => return Err(error),
                _ => {}
            }
        }
        // Make conntrack treat late or out-of-order packets as part of their connection. This cannot be set in a user
        // namespace, where the kernel's default applies.
        if let Err(error) = netns.set_sysctls(&[("net/netfilter/nf_conntrack_tcp_be_liberal", "1")]) {
            tracing::debug!(%error, "cannot enable nf_conntrack_tcp_be_liberal");
        }
        // Shorten the default of two minutes: thousands of connections per second would fill the conntrack table,
        // which all namespaces share. Retransmissions arrive within a few seconds.
        if let Err(error) = netns.set_sysctls(&[("net/netfilter/nf_conntrack_tcp_timeout_time_wait", "10")]) {
            tracing::debug!(%error, "cannot lower the conntrack timeout for closed connections");
        }
        // Track half-closed connections for an hour, as kube-proxy does. By default conntrack forgets them after one or
        // two minutes, and a later response through a virtual IP is lost.
        for state in ["close_wait", "fin_wait"] {
            let key = format!("net/netfilter/nf_conntrack_tcp_timeout_{state}");
            if let Err(error) = netns.set_sysctls(&[(&key, "3600")]) {
                tracing::debug!(%error, "cannot raise the conntrack timeout for half-closed connections");
            }
        }
        // Gives up on a node that acknowledges nothing after about 100 s instead of 15 minutes.
        if let Err(error) = netns.set_sysctls(&[("net/ipv4/tcp_retries2", "8")]) {
            tracing::debug!(%error, "cannot lower the TCP retransmission limit (tcp_retries2)");
        }
        links.set_up("lo").await?;
        links.ensure_address("lo", spec.gateway.into(), 32).await?;
        if *tun {
            netns.set_sysctls(&[
                (&format!("net/ipv4/conf/{TUN_NAME}/rp_filter"), "0"),
                // The gateway address is the same on all nodes, so their ICMP errors arrive from a local address.
                (&format!("net/ipv4/conf/{TUN_NAME}/accept_local"), "1"),
            ])?;
            links.ensure_mtu(TUN_NAME, spec.mtu).await?;
            links.set_up(TUN_NAME).await?;
            links.ensure_route(&Route::direct(subnet.into(), spec.prefix_len, TUN_NAME)).await?;
        }

        links.ensure_mark_rule(false, TRANSPARENT_MARK, TRANSPARENT_TABLE, TRANSPARENT_PRIORITY).await?;
        let local = Route {
            dev: Some("lo".to_owned()),
            table: Some(TRANSPARENT_TABLE),
            local: true,
            ..Route::default()
        };
        links.ensure_route(&local).await
    }

    /// Removes the network pinned at `pin`, if it exists, along with its TUN and the containers' links.
    pub async fn remove(pin: &Path) -> Result<()> {
        // Delete the links explicitly, so that an open TUN descriptor cannot keep the device and its namespace alive.
        remove_with_links(pin, |link| link.name != "lo" && !link.kind.is_empty()).await
    }

    /// The spec that the network was created with.
    pub fn spec(&self) -> &Spec {
        &self.spec
    }

    /// The overlay network's own network namespace.
    pub fn netns(&self) -> &Netns {
        &self.netns
    }

    /// The handle for managing links in the network's namespace.
    pub fn links(&self) -> &Links {
        &self.links
    }

    /// Attaches a container, or repairs its attachment. Attachments of other names are left alone. Packets
    /// that the container sends from another address are dropped.
    pub async fn attach(&self, sandbox: &Sandbox, attachment: &Attachment) -> Result<()> {
        let network_link = network_side_link(sandbox.id(), &attachment.link);
        let sandbox_link = attachment.link.as_str();
        let sandbox_links = sandbox.links();
        let created =
            self.links.ensure_veth(&network_link, self.spec.mtu, sandbox_link, sandbox_links).await?;
        self.links.set_proxy_arp(&network_link)?;
        // Strict reverse path filtering: the route back to the source must lead through this link.
        self.netns.set_sysctls(&[(&format!("net/ipv4/conf/{network_link}/rp_filter"), "1")])?;
        self.links.set_up(&network_link).await?;
        let address = IpAddr::V4(attachment.address);
        if !created {
            self.remove_stale_routes(&network_link, address).await?;
        }
        self.links.ensure_route(&Route::direct(address, 32, &network_link)).await?;

        for (old, prefix_len) in sandbox_links.addresses(sandbox_link).await? {
            if old.is_ipv4() && (old, prefix_len) != (address, self.spec.prefix_len) {
                sandbox_links.remove_address(sandbox_link, old, prefix_len).await?;
            }
        }
        sandbox_links.ensure_address(sandbox_link, address, self.spec.prefix_len).await?;
        // Cap GSO packets at what the overlay sends in one system call; larger ones only cost more. This is an
        // optimization, so tolerate kernels without the setting.
        if let Err(error) =
            sandbox_links.set_gso_max_segments(sandbox_link, segments_max(self.spec.mtu)).await
        {
            tracing::debug!(%error, "cannot limit the size of GSO packets");
        }
        sandbox_links.set_up(sandbox_link).await?;
        if attachment.default_route {
            sandbox_links.ensure_route(&Route::default_via(self.spec.gateway.into())).await?;
        }
        Ok(())
    }

    /// Removes the link `link` of container `sandbox` at both ends, if it exists. The container's namespace
    /// need not exist any more.
    pub async fn detach(&self, sandbox: &str, link: &str) -> Result<()> {
        self.links.delete(&network_side_link(sandbox, link)).await
    }

    /// The addresses of the containers attached on this node, as the kernel has them.
    pub async fn attached_addresses(&self) -> Result<BTreeSet<Ipv4Addr>> {
        let routes = self.links.routes(false, Some(MAIN_TABLE)).await?;
        Ok(routes
            .into_iter()
            .filter(|route| route.dev.as_deref().is_some_and(|dev| dev.starts_with(CONTAINER_LINK_PREFIX)))
            .filter_map(|route| match route.destination {
                Some((IpAddr::V4(address), 32)) => Some(address),
                _ => None,
            })
            .collect())
    }

    /// Atomically applies the virtual IPs and the policy. Call it on every change. It then deletes the conntrack
    /// entries of:
    ///
    /// - connections to removed backends;
    /// - after a delay, UDP flows (which never close) and unreplied connections to draining backends;
    /// - connections that the policy no longer allows, so that their next packet is rejected.
    ///
    /// The conntrack table is scanned only if an entry might need deleting, and after [`Network::repair_settings`].
    pub fn render(&self, backends: &Backends) -> Result<RenderOutcome> {
        let changed = self.nft.ensure_table(&filter::build_table(&self.spec, backends))?;
        let mut swept = self.last_swept.lock().unwrap_or_else(PoisonError::into_inner);
        // Skip the conntrack scan if possible. It covers the connections of all namespaces, and is slow if there are
        // many.
        let mut forgotten = 0;
        if swept.as_ref().is_none_or(|before| filter::revokes_connections(before, backends)) {
            *swept = None;
            let rules = filter::ConntrackRules::from_backends(&self.spec, backends);
            forgotten = self.conntrack.delete(|connection| rules.is_stale(connection))?;
        }
        *swept = Some(backends.clone());
        Ok(RenderOutcome { changed, forgotten })
    }

    /// Connects to a container of this network from the client's own address, so that the container sees the
    /// client. If another connection uses that very port, a free port of the same address is used. Dropping
    /// the future cancels the attempt; it has no timeout of its own.
    ///
    /// Replies are routed back only if the container's default route points to this network.
    pub async fn connect_from(
        &self,
        client: SocketAddrV4,
        to: SocketAddrV4,
    ) -> io::Result<tokio::net::TcpStream> {
        match self.connect_from_exactly(client, to).await {
            Err(error)
                if matches!(error.kind(), io::ErrorKind::AddrInUse | io::ErrorKind::AddrNotAvailable) =>
            {
                self.connect_from_exactly(SocketAddrV4::new(*client.ip(), 0), to).await
            }
            connected => connected,
        }
    }

    /// A nonblocking UDP socket to a container on this network, bound to the client's address so that the container
    /// sees the client. Falls back to the network's gateway address if another flow already uses the client's address.
    ///
    /// Replies are routed back only if the container's default route points to this network.
    pub fn transparent_udp_socket(
        &self,
        client: SocketAddrV4,
        to: SocketAddrV4,
    ) -> io::Result<std::net::UdpSocket> {
        let open = |from: SocketAddrV4| {
            let socket = Socket::new(Domain::IPV4, Type::DGRAM.nonblocking().cloexec(), Some(Protocol::UDP))?;
            socket.set_ip_transparent_v4(true)?;
            socket.bind(&from.into())?;
            socket.connect(&to.into())?;
            io::Result::Ok(socket.into())
        };
        let opened = self.netns.run(|| match open(client) {
            Err(error)
                if matches!(error.kind(), io::ErrorKind::AddrInUse | io::ErrorKind::AddrNotAvailable) =>
            {
                open(SocketAddrV4::new(self.spec.gateway, 0))
            }
            opened => opened,
        });
        opened.map_err(io::Error::other)?
    }

    /// Nonblocking sockets bound to `gateway_address`, this node's own address on the network. Like a container's sockets, they can
    /// reach containers on any node and do not depend on the daemon. Fails on a network that is local to this node.
    pub fn gateway_sockets(
        &self,
        gateway_address: Ipv4Addr,
        count: usize,
    ) -> io::Result<Vec<std::net::TcpStream>> {
        if !self.has_tun {
            return Err(io::ErrorKind::NetworkUnreachable.into());
        }
        let open = || {
            let socket =
                Socket::new(Domain::IPV4, Type::STREAM.nonblocking().cloexec(), Some(Protocol::TCP))?;
            socket.set_ip_transparent_v4(true)?;
            // The keepalive timeout is long enough to survive a daemon restart. `TCP_USER_TIMEOUT` would also abort an
            // upload that a task reads slowly, so unacknowledged data is bounded by `tcp_retries2` instead.
            socket.set_tcp_keepalive(&KEEPALIVE)?;
            // Defer port selection until `connect`, so that the whole ephemeral port range is available for each
            // destination.
            setsockopt(&socket, IpBindAddressNoPort, &true)?;
            socket.bind(&SocketAddrV4::new(gateway_address, 0).into())?;
            io::Result::Ok(socket.into())
        };
        self.netns.run(|| (0..count).map(|_| open()).collect()).map_err(io::Error::other)?
    }

    async fn remove_stale_routes(&self, link_name: &str, address: IpAddr) -> Result<()> {
        for route in self.links.routes(false, Some(MAIN_TABLE)).await? {
            if route.dev.as_deref() == Some(link_name) && route.destination != Some((address, 32)) {
                self.links.remove_route(&route).await?;
            }
        }
        Ok(())
    }

    async fn connect_from_exactly(
        &self,
        client: SocketAddrV4,
        to: SocketAddrV4,
    ) -> io::Result<tokio::net::TcpStream> {
        let socket = self.sockets.take(&self.netns)?;
        socket.bind(&client.into())?;
        tokio::net::TcpSocket::from_std_stream(socket.into()).connect(SocketAddr::V4(to)).await
    }
}

/// Deletes the links that `should_remove` selects, and then the namespace pinned at `pin`, if it exists.
async fn remove_with_links(pin: &Path, should_remove: fn(&Link) -> bool) -> Result<()> {
    match Netns::open(pin) {
        Ok(netns) => {
            let links = Links::open(&netns)?;
            for link in links.list().await?.iter().filter(|link| should_remove(link)) {
                links.delete(&link.name).await?;
            }
        }
        Err(error) if error.is_missing() => {}
        Err(error) => return Err(error),
    }
    Netns::remove(pin)
}

/// The prefix of the containers' links, in the network's namespace.
const CONTAINER_LINK_PREFIX: &str = "v";

/// The name of the network's end of a container's link.
fn network_side_link(sandbox: &str, link: &str) -> String {
    hashed_link_name(CONTAINER_LINK_PREFIX, &format!("{sandbox}/{link}"))
}

/// A link name of at most 15 bytes: a prefix of one or two bytes, and 13 characters that encode the 64-bit FNV-1a hash
/// of `id`. It is stable across restarts and builds.
fn hashed_link_name(prefix: &str, id: &str) -> String {
    const BASE32_ALPHABET: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";
    let hash = id.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    let letters = (0..13).map(|position| char::from(BASE32_ALPHABET[(hash >> (position * 5)) as usize & 31]));
    prefix.chars().chain(letters).collect()
}

/// The number of `mtu`-sized packets that the overlay's socket can send in one system call. A container's GSO packet
/// should fit in a single call.
fn segments_max(mtu: u32) -> u32 {
    (DATAGRAM_MAX as u32 / (mtu + OVERHEAD as u32)).clamp(1, 64)
}

async fn open_tun(spec: &Spec, netns: &Netns, links: &Links) -> Result<Vec<OwnedFd>> {
    let options = tun::Options { queues: spec.queues, ..tun::Options::default() };
    match tun::open(netns, TUN_NAME, options) {
        // The TUN was created with a different number of queues, so recreate it. Only our own routes depend on it.
        Err(error) if error.errno() == Some(libc::EINVAL) => {
            links.delete(TUN_NAME).await?;
            tun::open(netns, TUN_NAME, options)
        }
        opened => opened,
    }
}

/// Whether this process is root only inside a user namespace, not on the host.
fn is_inside_user_namespace() -> bool {
    let map = std::fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
    !map.split_whitespace().eq(["0", "0", "4294967295"])
}

/// Deletes the conntrack entries for `destination`, whatever it was translated to.
fn delete_conntrack_entries_to(netns: &Netns, destination: Ipv4Addr) -> Result<usize> {
    Conntrack::open(netns)?.delete(|connection: &conntrack::Connection| {
        connection.original.destination == IpAddr::V4(destination)
    })
}

/// Returns a closure that wraps an I/O error with the failed `action` and its `netns`.
fn error_context(action: impl Into<String>, netns: &Netns) -> impl FnOnce(io::Error) -> Error {
    let action = action.into();
    let location = netns.to_string();
    move |source| Error::new(action, location, source)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_names_fit_and_differ() {
        let names: BTreeSet<String> = (0..2000)
            .flat_map(|n| ["eth0", "eth1"].map(|link| network_side_link(&format!("task-{n}"), link)))
            .collect();
        assert_eq!(names.len(), 4000);
        assert!(names.iter().all(|name| name.len() <= crate::device::link::NAME_LEN_MAX));
        assert_eq!(network_side_link("a", "eth0"), network_side_link("a", "eth0"));
    }
}
