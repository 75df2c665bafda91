//! Checks with a real packet that containers can reach other machines. No address is built in: the packet goes to the
//! host's DNS server, to another node, or to a configured target.

use super::{Check, missing_privileges, passed_check, skipped_check, warning_check};
use crate::config::EgressTarget;
use anyhow::{Context as _, Result};
use rswarm_control::model::NodeCondition;
use rswarm_control::report::problems::Kind;
use rswarm_netoverlay::host::{self, Egress};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

const CHECK_NAME: &str = "egress";
const TIMEOUT: Duration = Duration::from_secs(2);
/// DNS configuration files. The second lists the upstream servers when the first points to the systemd-resolved stub.
const RESOLV_CONFS: [&str; 2] = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];

/// The result of a probe.
pub enum ProbeResult {
    /// The packet has reached this address.
    Reached(SocketAddr),
    /// The probe was inconclusive, for this reason.
    Inconclusive(String),
    /// The packet did not get through.
    Failed(NodeCondition),
}

pub(super) async fn check(target: &EgressTarget, peers: &[SocketAddr]) -> Check {
    match probe(target, peers).await {
        ProbeResult::Reached(addr) => {
            passed_check(CHECK_NAME, format!("a packet from a container network has reached {addr}"))
        }
        ProbeResult::Inconclusive(reason) => skipped_check(CHECK_NAME, reason),
        ProbeResult::Failed(condition) => warning_check(CHECK_NAME, condition),
    }
}

/// Tests whether containers can reach the egress target.
pub async fn probe(target: &EgressTarget, peers: &[SocketAddr]) -> ProbeResult {
    if let Some(reason) = missing_privileges() {
        return ProbeResult::Inconclusive(reason.into());
    }
    match target {
        EgressTarget::None => ProbeResult::Inconclusive("the egress target is `none`".into()),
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
                    ProbeResult::Inconclusive(why) => reason = why,
                    conclusive => return conclusive,
                }
            }
            ProbeResult::Inconclusive(format!("{reason}; specify a target with --egress-target HOST:PORT"))
        }
    }
}

/// Probes an address. `is_user_configured` means that the user chose the address, so it is a failure if even the host
/// cannot reach it.
async fn probe_address(addr: SocketAddr, is_user_configured: bool) -> ProbeResult {
    // Spawned, so that the probe removes its network even if the caller is canceled.
    let Ok(result) = crate::background::spawn(host::probe_egress(addr, TIMEOUT)).await else {
        return ProbeResult::Inconclusive(format!("the probe of {addr} was interrupted"));
    };
    match result {
        Ok(Egress::Reachable) => ProbeResult::Reached(addr),
        Ok(Egress::HostUnreachable { error }) if is_user_configured => {
            unreachable_target(&addr.to_string(), &error)
        }
        Ok(Egress::HostUnreachable { error }) => {
            ProbeResult::Inconclusive(format!("the host itself cannot reach {addr} ({error})"))
        }
        Ok(Egress::ContainersBlocked { by, fix, .. }) => {
            let cause = by.map(|by| format!(", because {by} blocks them")).unwrap_or_default();
            let message = format!("the host reaches {addr}, but containers do not{cause}");
            ProbeResult::Failed(NodeCondition::new(Kind::Egress, message, fix))
        }
        Ok(Egress::Untestable { reason }) => {
            ProbeResult::Inconclusive(format!("cannot probe {addr}: {reason}"))
        }
        Err(error) => ProbeResult::Inconclusive(format!("cannot probe {addr}: {error}")),
    }
}

fn unreachable_target(target: &str, error: &str) -> ProbeResult {
    let message = format!("the host itself cannot reach the egress target {target}: {error}");
    ProbeResult::Failed(NodeCondition::new(
        Kind::Egress,
        message,
        "check the host's routes and DNS, or choose another target",
    ))
}

/// Resolves a name to an IPv4 address, since container networks are IPv4-only.
async fn resolve(name: &str) -> Result<SocketAddr> {
    let result = tokio::time::timeout(TIMEOUT * 2, tokio::net::lookup_host(name)).await;
    result
        .context("the DNS lookup timed out")??
        .find(SocketAddr::is_ipv4)
        .context("the hostname has no IPv4 address")
}

async fn resolvers() -> Vec<SocketAddr> {
    let mut results = Vec::new();
    for path in RESOLV_CONFS {
        let text = tokio::fs::read_to_string(path).await.unwrap_or_default();
        let servers =
            text.lines().filter_map(|line| line.strip_prefix("nameserver")?.split_whitespace().next());
        results.extend(
            servers.filter_map(|ip| ip.parse::<Ipv4Addr>().ok()).map(|ip| SocketAddr::from((ip, 53))),
        );
    }
    results
}
