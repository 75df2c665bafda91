//! Tests egress with real packets: from a scratch namespace with an uplink like that of a container network, and
//! from the host for comparison.

use std::{
    io,
    net::{SocketAddr, TcpStream, UdpSocket},
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant, SystemTime},
};

use super::{
    BlockedTraffic, Firewall, HostRules, firewall::iptables_egress_fix, interfaces, run_blocking_in_netns,
};
use crate::{
    device::{Result, format_error_chain, link::Links, netns::Netns},
    network::uplink::{POOL, POOL_PREFIX_LEN, Uplink},
    table::Protocol,
};

const DNS_PORT: u16 = 53;
/// A query for the root zone's NS records. Any response will do, even an error.
const DNS_QUERY: [u8; 17] = [0x72, 0x73, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 2, 0, 1];
const DNS_RETRY: Duration = Duration::from_millis(300);

/// The result of an egress probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Egress {
    /// Containers reach the target.
    Reachable,
    /// The host cannot reach the target either, so nothing is known about egress.
    HostUnreachable {
        /// The error from the host's connection attempt.
        error: String,
    },
    /// The host reaches the target, but containers do not.
    ContainersBlocked {
        /// The error from the connection attempt in the test namespace.
        error: String,
        /// The firewall or chain that is responsible, if it was found.
        by: Option<String>,
        /// A shell command that allows the traffic if the blocking firewall is known, or else general advice.
        fix: String,
    },
    /// Packets to this target would not take the normal egress path.
    Untestable {
        /// The reason why the target cannot be tested.
        reason: &'static str,
    },
}

/// Probes `target` with a DNS query if its port is 53, and otherwise with a TCP handshake. A refused connection counts
/// as reachable. Do not cancel the future: it changes the host's forwarding and firewall as a daemon would, and
/// restores them at the end.
pub async fn probe_egress(target: SocketAddr, timeout: Duration) -> Result<Egress> {
    let target = SocketAddr::new(target.ip().to_canonical(), target.port());
    if target.is_ipv6() {
        return Ok(Egress::Untestable {
            reason: "the target is an IPv6 address, and container networks are IPv4",
        });
    }
    let host = Netns::current()?;
    let is_own = interfaces::list(&Links::open(&host)?)
        .await?
        .iter()
        .any(|interface| interface.has_address(target.ip()));
    if is_own || target.ip().is_loopback() || target.ip().is_unspecified() {
        return Ok(Egress::Untestable { reason: "the target is an address of this host" });
    }
    // The uplink disappears with this namespace, even if the process is killed.
    let scratch = Netns::anonymous()?;
    let uplink = Uplink { host: host.clone(), id: unique_id() };
    let mut rules = HostRules::new(host.clone());
    let probed = async {
        uplink.ensure_transient(&Links::open(&scratch)?).await?;
        rules.sync_forwarding().await?;
        if let Err(error) = rules.sync_exceptions().await {
            tracing::debug!(error = format_error_chain(&error), "probing without firewall exceptions");
        }
        compare_host_and_container(&host, &scratch, target, timeout).await
    }
    .await;
    uplink.remove(None).await?;
    rules.sync_forwarding().await?;
    if let Err(error) = rules.sync_exceptions().await {
        tracing::debug!(error = format_error_chain(&error), "cannot remove the probe's firewall exceptions");
    }
    probed
}

async fn compare_host_and_container(
    host: &Netns,
    scratch: &Netns,
    target: SocketAddr,
    timeout: Duration,
) -> Result<Egress> {
    let from = |netns| run_blocking_in_netns(netns, move |_| Ok(try_connect(target, timeout)));
    let (from_host, from_container) = tokio::try_join!(from(host), from(scratch))?;
    let Err(error) = from_container else { return Ok(Egress::Reachable) };
    let is_rejection = |error: &io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
    if let Some(error) = from_host.as_ref().err().filter(|error| !is_rejection(error)) {
        return Ok(Egress::HostUnreachable { error: error.to_string() });
    }
    let firewall = Firewall::read(host).await?;
    let protocol = if target.port() == DNS_PORT { Protocol::Udp } else { Protocol::Tcp };
    // A firewall reject looks like a refused connection. The host's result or a matching rule tells them apart.
    let (by, fix) = match firewall.blocks_egress(protocol, target.port(), Some(target.ip())) {
        Some(BlockedTraffic { blocked_by: by, fix }) => (Some(by), fix),
        None if is_rejection(&error) && from_host.is_err() => return Ok(Egress::Reachable),
        None if firewall.has_legacy() => (None, format!("try: {}", iptables_egress_fix("iptables-legacy"))),
        None => (
            None,
            format!(
                "let the host forward packets from {POOL}/{POOL_PREFIX_LEN} and the replies; check `nft list ruleset` \
                 and `ip rule`"
            ),
        ),
    };
    Ok(Egress::ContainersBlocked { error: error.to_string(), by, fix })
}

fn try_connect(target: SocketAddr, timeout: Duration) -> io::Result<()> {
    if target.port() != DNS_PORT {
        return TcpStream::connect_timeout(&target, timeout).map(drop);
    }
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.connect(target)?;
    socket.set_read_timeout(Some(DNS_RETRY))?;
    let started = Instant::now();
    while started.elapsed() < timeout {
        socket.send(&DNS_QUERY)?;
        match socket.recv(&mut [0; 12]) {
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {}
            received => return received.map(drop),
        }
    }
    Err(io::Error::new(io::ErrorKind::TimedOut, "no response to a DNS query"))
}

fn unique_id() -> String {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    format!("probe/{}/{:?}/{}", std::process::id(), SystemTime::now(), COUNT.fetch_add(1, Ordering::Relaxed))
}
