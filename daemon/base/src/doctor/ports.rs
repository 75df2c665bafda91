//! Checks that the node's ports are free, and that the host's firewall lets clients reach them.

use super::{Check, NodeFacts, failed_check, missing_privileges, passed_check, skipped_check, warning_check};
use crate::gateway::PortStatus;
use crate::sockets;
use rswarm_control::model::NodeCondition;
use rswarm_control::report::problems::Kind;
use rswarm_netoverlay::host::Firewall;
use rswarm_netoverlay::table::Protocol;
use std::net::{IpAddr, SocketAddr, UdpSocket};

const PORTS_CHECK: &str = "ports";
const FIREWALL_CHECK: &str = "firewall";

/// Checks that a daemon could listen on this address.
pub(super) fn check_port_is_free(addr: SocketAddr) -> Check {
    let port = addr.port();
    match sockets::listen_dual_stack(addr).and_then(|_| UdpSocket::bind(addr)) {
        Ok(_) => passed_check(PORTS_CHECK, format!("TCP and UDP port {port} are free")),
        Err(error) => {
            let fix = format!(
                "stop the process that `ss -tulpn sport = :{port}` shows, or choose another --listen-addr"
            );
            failed_check(
                PORTS_CHECK,
                NodeCondition::new(Kind::Port, format!("cannot listen on {addr}: {error}"), fix),
            )
        }
    }
}

pub(super) async fn check_firewall_before_joining(listen: SocketAddr) -> Vec<Check> {
    let firewall = match inspect().await {
        Ok(firewall) => firewall,
        Err(reason) => return vec![skipped_check(FIREWALL_CHECK, reason)],
    };
    let local = Some(listen.ip()).filter(|ip| !ip.is_unspecified());
    match blocked_cluster_port(&firewall, listen.port(), local) {
        // Only warn, because a single-node cluster works even if the port is blocked.
        Some(condition) => vec![warning_check(FIREWALL_CHECK, condition)],
        None => vec![port_not_blocked_check(&firewall, listen.port())],
    }
}

pub(super) async fn check_member(member: &NodeFacts) -> Vec<Check> {
    let port = member.port;
    let local = member.local_ip;
    let mut checks: Vec<Check> = port_in_use_conditions(&member.gateway)
        .into_iter()
        .map(|finding| failed_check(PORTS_CHECK, finding))
        .collect();
    checks.push(passed_check(PORTS_CHECK, format!("the daemon listens on TCP and UDP port {port}")));
    match inspect().await {
        Err(reason) => checks.push(skipped_check(FIREWALL_CHECK, reason)),
        Ok(firewall) => {
            checks.extend(
                blocked_gateway_ports(&firewall, member).map(|finding| failed_check(FIREWALL_CHECK, finding)),
            );
            checks.push(match blocked_cluster_port(&firewall, port, local) {
                Some(condition) if member.has_peers => failed_check(FIREWALL_CHECK, condition),
                Some(condition) => warning_check(FIREWALL_CHECK, condition),
                None => port_not_blocked_check(&firewall, port),
            });
        }
    }
    checks
}

/// The conditions for ports of the daemon and the gateway that the firewall blocks. The overlay checks published ports.
pub async fn firewall_conditions(member: &NodeFacts) -> Vec<NodeCondition> {
    let Ok(firewall) = inspect().await else { return Vec::new() };
    let port = member.port;
    let local = member.local_ip;
    let cluster = blocked_cluster_port(&firewall, port, local).filter(|_| member.has_peers);
    cluster.into_iter().chain(blocked_gateway_ports(&firewall, member)).collect()
}

/// The conditions for gateway ports that another process is using.
pub fn port_in_use_conditions(gateway: &PortStatus) -> Vec<NodeCondition> {
    let mut unavailable: Vec<_> = gateway.unavailable.clone().into_iter().collect();
    unavailable.sort_by_key(|(addr, _)| addr.port());
    unavailable.dedup_by_key(|(addr, _)| addr.port());
    let condition = |(addr, error): (SocketAddr, String)| {
        let fix = format!(
            "stop the process that `ss -tlpn sport = :{}` shows, or exclude the node with `rswarm node update \
             --http=false NODE`",
            addr.port()
        );
        NodeCondition::new(Kind::Port, format!("the HTTP gateway cannot listen on {addr}: {error}"), fix)
    };
    unavailable.into_iter().map(condition).collect()
}

async fn inspect() -> Result<Firewall, String> {
    if let Some(reason) = missing_privileges() {
        return Err(reason.into());
    }
    Firewall::inspect().await.map_err(|error| format!("cannot read the firewall's rules: {error}"))
}

fn blocked_cluster_port(firewall: &Firewall, port: u16, local: Option<IpAddr>) -> Option<NodeCondition> {
    let blocked = [Protocol::Tcp, Protocol::Udp].into_iter().filter_map(|protocol| {
        firewall
            .blocks_port(protocol, port, local, None)
            .map(|blocked| (format!("{port}/{protocol}"), blocked))
    });
    let (ports, blocked): (Vec<_>, Vec<_>) = blocked.unzip();
    let message =
        format!("{} blocks {}, which other nodes need", blocked.first()?.blocked_by, ports.join(" and "));
    let fixes: Vec<&str> = blocked.iter().map(|blocked| blocked.fix.as_str()).collect();
    Some(NodeCondition::new(Kind::Firewall, message, fixes.join("; ")))
}

fn blocked_gateway_ports(firewall: &Firewall, member: &NodeFacts) -> impl Iterator<Item = NodeCondition> {
    member.gateway.required_ports.iter().copied().filter_map(|port| {
        let blocked = firewall.blocks_port(Protocol::Tcp, port, None, None)?;
        let message = format!("{} blocks {port}/tcp, on which the HTTP gateway listens", blocked.blocked_by);
        Some(NodeCondition::new(Kind::Firewall, message, blocked.fix))
    })
}

fn port_not_blocked_check(firewall: &Firewall, port: u16) -> Check {
    let kinds: Vec<String> = firewall.kinds().iter().map(ToString::to_string).collect();
    match kinds.as_slice() {
        [] => passed_check(FIREWALL_CHECK, "no firewall is active on this machine"),
        _ => passed_check(
            FIREWALL_CHECK,
            format!("found {}; no rule is known to block port {port}", kinds.join(", ")),
        ),
    }
}
