//! Checks with a real packet that containers can reach other machines. No address is built in: the packet goes to the
//! host's DNS server, to another node, or to a configured target.

use super::{Check, passed, skipped, unprivileged, warning};
use crate::config::EgressTarget;
use anyhow::{Context as _, Result};
use rswarm_control::model::NodeCondition;
use rswarm_control::problems::Kind;
use rswarm_netoverlay::host::{self, Egress};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

const NAME: &str = "egress";
const TIMEOUT: Duration = Duration::from_secs(2);
/// The second file lists the upstream servers when the first only points to the systemd-resolved stub.
const RESOLV_CONFS: [&str; 2] = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];

/// The result of a probe.
pub(crate) enum Probe {
    /// The packet has reached this address.
    Reached(SocketAddr),
    /// The probe was inconclusive, for this reason.
    Inconclusive(String),
    /// The packet did not get through.
    Failed(NodeCondition),
}

pub(super) async fn check(target: &EgressTarget, peers: &[SocketAddr]) -> Check {
    match probe(target, peers).await {
        Probe::Reached(addr) => passed(NAME, format!("a packet from a container network has reached {addr}")),
        Probe::Inconclusive(reason) => skipped(NAME, reason),
        Probe::Failed(condition) => warning(NAME, condition),
    }
}

pub(crate) async fn probe(target: &EgressTarget, peers: &[SocketAddr]) -> Probe {
    if let Some(reason) = unprivileged() {
        return Probe::Inconclusive(reason.into());
    }
    match target {
        EgressTarget::None => Probe::Inconclusive("the egress target is `none`".into()),
        EgressTarget::Address(name) => match resolve(name).await {
            Ok(addr) => probe_address(addr, true).await,
            Err(error) => unreachable_target(name, &format!("{error:#}")),
        },
        EgressTarget::Automatic => {
            let is_usable = |addr: &SocketAddr| addr.is_ipv4() && !addr.ip().is_loopback();
            let resolver = resolvers().await.into_iter().find(is_usable);
            let mut reason = "no DNS server or node to send a packet to".to_owned();
            for addr in resolver.into_iter().chain(peers.iter().copied().find(is_usable)) {
                match probe_address(addr, false).await {
                    Probe::Inconclusive(why) => reason = why,
                    conclusive => return conclusive,
                }
            }
            Probe::Inconclusive(format!("{reason}; specify a target with --egress-target HOST:PORT"))
        }
    }
}

/// A target that a user has chosen is expected to be reachable from the host.
async fn probe_address(addr: SocketAddr, is_chosen: bool) -> Probe {
    // Spawned, so that the probe removes its network even if the caller is canceled.
    let Ok(result) = crate::background::spawn(host::probe_egress(addr, TIMEOUT)).await else {
        return Probe::Inconclusive(format!("the probe of {addr} was interrupted"));
    };
    match result {
        Ok(Egress::Reachable) => Probe::Reached(addr),
        Ok(Egress::HostUnreachable { error }) if is_chosen => unreachable_target(&addr.to_string(), &error),
        Ok(Egress::HostUnreachable { error }) => {
            Probe::Inconclusive(format!("the host itself cannot reach {addr} ({error})"))
        }
        Ok(Egress::ContainersBlocked { by, fix, .. }) => {
            let cause = by.map(|by| format!(", because {by} blocks them")).unwrap_or_default();
            let message = format!("the host reaches {addr}, but containers do not{cause}");
            Probe::Failed(NodeCondition::new(Kind::Egress, message, fix))
        }
        Ok(Egress::Untestable { reason }) => Probe::Inconclusive(format!("cannot probe {addr}: {reason}")),
        Err(error) => Probe::Inconclusive(format!("cannot probe {addr}: {error}")),
    }
}

fn unreachable_target(target: &str, error: &str) -> Probe {
    let message = format!("the host itself cannot reach the egress target {target}: {error}");
    Probe::Failed(NodeCondition::new(
        Kind::Egress,
        message,
        "check the host's routes and DNS, or choose another target",
    ))
}

/// Resolves a name to an IPv4 address, since container networks are IPv4-only.
async fn resolve(name: &str) -> Result<SocketAddr> {
    let found = tokio::time::timeout(TIMEOUT * 2, tokio::net::lookup_host(name)).await;
    found.context("the DNS lookup timed out")??.find(SocketAddr::is_ipv4).context("it has no IPv4 address")
}

async fn resolvers() -> Vec<SocketAddr> {
    let mut found = Vec::new();
    for path in RESOLV_CONFS {
        let text = tokio::fs::read_to_string(path).await.unwrap_or_default();
        let servers =
            text.lines().filter_map(|line| line.strip_prefix("nameserver")?.split_whitespace().next());
        found.extend(
            servers.filter_map(|ip| ip.parse::<Ipv4Addr>().ok()).map(|ip| SocketAddr::from((ip, 53))),
        );
    }
    found
}
